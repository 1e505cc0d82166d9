"""Finds and masks the secrets inside a string.

A string may contain JSON, the ``repr()`` of a dictionary, URLs, a query or a connection string,
often in the middle of a sentence or cut off. So it is not parsed as a whole. Patterns only locate
the names, the standard library decodes what is escaped, and all other text stays as it is.

For example, ``mask_text`` turns ``GET /?page=2&token=abc`` into ``GET /?page=2&token=********``.
``find_secrets`` does the search, and returns a ``Finding`` for each secret.
"""

import json
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple
from urllib.parse import unquote_plus

from backwave_django.jobs.masking.names import is_secret, may_contain_secret_name
from backwave_django.jobs.masking.urls import find_url_credentials
from backwave_django.jobs.payload.extended_types import MASK

#: Text that is escaped more often than this is masked without being read.
_MAX_ESCAPE_DEPTH: Final = 8
#: A text without these has no names, no credentials and no escapes.
_SEPARATOR_PATTERN: Final = re.compile(r"""[=@"']""")
#: Whitespace, also in the ``repr()`` of an indented document, where line breaks are escaped.
_SPACE: Final = r"(?:\s|\\++[nrt])*+"
#: A value that is only a number: it ends at a separator, and is not the start of a longer value.
_NUMBER_PATTERN: Final = re.compile(
    rf"\d{{1,12}}(?:\.\d++)?(?=\.?(?:[\s;&)]|{_SPACE}[\]}}]|\Z)|,(?!\w++(?!=)))"
)
#: A name up to the start of its value: a ``key`` as in ``{"name": ``, a ``pair`` as in ``("name",
#: ``, or a ``parameter`` as in ``name=``.
_NAME_PATTERN: Final = re.compile(
    rf"""(?x)
      (?: \A | [{{,] ) {_SPACE} b? (?P<key> "(?>(?:[^"\\\n]++|\\.)*)" | '[^'\n]*+' ) \s*+ : {_SPACE}
    | [\[(] {_SPACE} b? (?P<pair> "[\w-]++" | '[\w-]++' ) \s*+ , {_SPACE}
    | (?<![\w.%\[\]-]) (?P<parameter> [\w.%\[\]-]++ ) (?: [ ]++=[ ]*+ | = ) (?!=)
    """
)
#: An escaped quote in the ``repr()`` of JSON. Its backslash is doubled, so it looks like the end of
#: the string, but no separator follows.
_INNER_QUOTE: Final = r'(?<=\\)"(?![\s,:)\]}\\]|\Z)'
#: A string in JSON or in Python. If it was cut off, it extends to the end.
_QUOTED: Final = rf""""(?>(?:[^"\\]++|\\.|""|{_INNER_QUOTE})*)"?|'(?>(?:[^'\\]++|\\.|'')*)'?"""
_QUOTED_PATTERN: Final = re.compile(f"(?s)b?(?:{_QUOTED})")
#: An opening or a closing bracket. Strings match too, so that the brackets in them are skipped.
_BRACKET_PATTERN: Final = re.compile(rf"(?s){_QUOTED}|(?P<open>[\[{{(<])|(?P<close>[\]}})>])")
#: The start of a list, a dictionary, a tuple or the ``repr()`` of an object.
_CONTAINER_START_PATTERN: Final = re.compile(r"[\w.]*\(|[\[{<]")
#: A string in double quotes where a key or a value can begin.
_JSON_STRING_PATTERN: Final = re.compile(r'(?:\A|[:,=\[(])\s*+"(?P<content>(?:[^"\\]++|\\.)*)')
#: The quote that closes the string around a value.
_CLOSING_QUOTE: Final = r"""["'](?:[\s,:)\]}]|\Z)"""
_PERCENT_ENCODED_PATTERN: Final = re.compile(r"[\w.~+*/%-]*")
#: A value of an ODBC connection string, such as ``{a;b}``, in which ``}}`` stands for a brace.
_ODBC_BRACES_PATTERN: Final = re.compile(r"\{(?>(?:[^}]++|\}\})*)\}")
_SCALAR_PATTERN: Final = re.compile(r"[^\s,)\]}]*")
#: A value in ``?a=1&b=2``.
_QUERY_VALUE_PATTERN: Final = re.compile(rf"(?:(?!{_CLOSING_QUOTE})[^\s&])*")
#: A value in ``a=1;b=2``, where it may contain spaces.
_SEMICOLON_VALUE_PATTERN: Final = re.compile(rf"(?:(?!{_CLOSING_QUOTE})[^;\n])*")
#: A value that is followed by ``;name=``, which shows that semicolons are the separators.
_SEMICOLON_AHEAD_PATTERN: Final = re.compile(r"[^;=\n]{0,200}=*;[\w ]+=")
#: A value in ``a=1 b=2``, where a backslash escapes a space.
_SPACED_VALUE_PATTERN: Final = re.compile(
    rf"(?:[ ]++(?![\w.-]++=))?(?:\\.|(?!{_CLOSING_QUOTE}|[&,][\w.\[\]-]++=|,\s)\S)*"
)
#: A ``File "..."`` line of a traceback and its source lines, which are indented further. Inside an
#: exception group, the margin is wider and has a bar. A ``SyntaxError`` names no function, so its
#: text, which may be data, counts as a message.
FRAME_PATTERN: Final = re.compile(
    r'(?m)^(?P<margin>[ |]+)File "(?P<path>[^"\n]*)", line \w+, in (?P<function>.*)\n'
    r"(?P<source>(?:(?P=margin)  .*\n)*)"
)


class Finding(NamedTuple):
    """A secret in a string: its name, where it is, and the text to show instead."""

    name: str
    start: int
    end: int
    #: The secret itself, without quotes. One finding has several if it is an escaped document.
    values: tuple[str, ...]
    replacement: str = MASK


def mask_text(text: str) -> str:
    """Return ``text`` with the credentials of URLs and the values of secret names masked."""
    findings = find_secrets(text)
    return replace_findings(text, findings) if findings else text


def mask_traceback(text: str) -> str:
    """Mask a formatted traceback or stack, and leave its source lines as they are.

    This is for text that has no exception, such as what an earlier release has stored. A message
    can pass for a frame here, so an exception goes through ``format_with_masked_messages``.
    """
    return mask_outside_frames(text, FRAME_PATTERN.finditer(text), mask_text)


def mask_outside_frames(
    text: str, frames: Iterable[re.Match[str]], mask: Callable[[str], str]
) -> str:
    """Apply ``mask`` to the parts of ``text`` before, between and after ``frames``."""
    pieces = []
    position = 0
    for frame in frames:
        pieces += [_mask_lines(text[position : frame.start()], mask), frame[0]]
        position = frame.end()
    return "".join([*pieces, _mask_lines(text[position:], mask)])


def _mask_lines(lines: str, mask: Callable[[str], str]) -> str:
    # The mask of an unclosed string would swallow the last line break.
    content = lines.removesuffix("\n")
    return mask(content) + lines[len(content) :]


def replace_findings(text: str, findings: Iterable[Finding]) -> str:
    """Return ``text`` with each finding replaced. Findings that overlap share one mask."""
    pieces = []
    position = 0
    for finding in sorted(findings, key=lambda finding: (finding.start, -finding.end)):
        if finding.start >= position:
            pieces += [text[position : finding.start], finding.replacement]
        position = max(position, finding.end)
    return "".join([*pieces, text[position:]]) if pieces else text


def find_secrets(text: str, depth: int = 0) -> list[Finding]:
    """Return the secrets in ``text``, in no particular order. They may overlap.

    ``depth`` counts the layers of escapes that were decoded to get ``text``.
    """
    if depth > _MAX_ESCAPE_DEPTH:
        return [Finding("…", 0, len(text), ())]
    if not _SEPARATOR_PATTERN.search(text):
        return []
    # A percent sign or a backslash may be an escape that hides a secret name.
    may_have_names = "%" in text or "\\" in text or may_contain_secret_name(text)
    findings = list(_find_named_values(text, depth)) if may_have_names else []
    for start, end in find_url_credentials(text):
        user, _colon, password = text[start:end].partition(":")
        values = (text[start:end], password or user)
        findings.append(Finding("password", start, end, (*values, *map(unquote_plus, values))))
    if "\\" in text:
        findings += _find_in_escaped_strings(text, depth)
    return findings


def _find_named_values(text: str, depth: int) -> Iterator[Finding]:
    """Yield the values of secret names, and any percent-encoded value that has a secret inside."""
    position = 0
    while match := _NAME_PATTERN.search(text, position):
        position = match.end()
        quoted_name = match["key"] or match["pair"]
        name = _unescape(quoted_name[1:-1]) if quoted_name else unquote_plus(match["parameter"])
        # The value matters only if it is a number: ``tokens=5`` is a quantity, and no secret.
        digits = _NUMBER_PATTERN.match(text, position)
        number = float(digits[0]) if digits else None
        if is_secret(name, number):
            finding = _read_value(text, name, match)
            if finding.end > finding.start:
                yield finding
            position = finding.end
        elif not quoted_name and (escaped := _match_percent_encoded(text, position)):
            for inner in find_secrets(unquote_plus(escaped), depth + 1):
                yield Finding(inner.name, position, position + len(escaped), inner.values)
            position += len(escaped)


def _match_percent_encoded(text: str, start: int) -> str:
    """Return the value at ``start`` if it is percent-encoded, as a URL inside a URL is."""
    value = _match(_PERCENT_ENCODED_PATTERN, text, start)
    return value if "%" in value else ""


def _read_value(text: str, name: str, name_match: re.Match[str]) -> Finding:
    """Return the value that follows a name, which may be empty."""
    start = name_match.end()
    if quoted := _match(_QUOTED_PATTERN, text, start):
        # Skip the opening quote, and the ``b`` of a bytes literal.
        content_start = start + (2 if quoted[0] == "b" else 1)
        quote = text[content_start - 1]
        # A string that was cut off has no closing quote.
        content = text[content_start : start + len(quoted)].removesuffix(quote)
        return Finding(name, content_start, content_start + len(content), (_unescape(content),))
    if name_match["parameter"] is None:
        return _read_unquoted_item(text, name, name_match)
    return _read_unquoted_parameter(text, name, name_match)


def _read_unquoted_item(text: str, name: str, name_match: re.Match[str]) -> Finding:
    """Return the value of a key or a pair, as in ``{"pin": 1234}`` or ``("token", ["a", "b"])``."""
    start = name_match.end()
    end = _find_end_of_container(text, start) or start + len(_match(_SCALAR_PATTERN, text, start))
    # Each string inside a container counts as a secret of its own.
    strings = (_unescape(item.strip("\"'")) for item in _QUOTED_PATTERN.findall(text[start:end]))
    # The mask gets the quotes of the name, so that JSON stays valid.
    quote = (name_match["key"] or name_match["pair"])[0]
    return Finding(name, start, end, (text[start:end], *strings), f"{quote}{MASK}{quote}")


def _read_unquoted_parameter(text: str, name: str, name_match: re.Match[str]) -> Finding:
    """Return the value after ``name=``, as in ``password=abc`` or ``PWD={a;b}``."""
    start = name_match.end()
    odbc_end = start + len(_match(_ODBC_BRACES_PATTERN, text, start))
    end = max(_find_end_of_container(text, start), odbc_end)
    has_brackets = end > start
    # A password may contain brackets by chance, so it goes on after them, unless a space follows.
    if not has_brackets or text[end : end + 1].strip():
        end += len(_match(_choose_value_pattern(text, name_match), text, end))
    value = text[start:end].strip()
    return Finding(name, start, end, (value, unquote_plus(value)))


def _choose_value_pattern(text: str, name_match: re.Match[str]) -> re.Pattern[str]:
    """Return the pattern for an unquoted value, by the separator between it and its neighbours."""
    before = text[max(0, name_match.start() - 20) : name_match.start()]
    if before.endswith(("?", "&")):
        return _QUERY_VALUE_PATTERN
    if re.search(r";[\w ]*\Z", before) or _SEMICOLON_AHEAD_PATTERN.match(text, name_match.end()):
        return _SEMICOLON_VALUE_PATTERN
    return _SPACED_VALUE_PATTERN


def _find_end_of_container(text: str, start: int) -> int:
    """Return the end of the list, dictionary or object at ``start``, or 0 if there is none."""
    if not _CONTAINER_START_PATTERN.match(text, start):
        return 0
    depth = 0
    for token in _BRACKET_PATTERN.finditer(text, start):
        depth += bool(token["open"]) - bool(token["close"])
        if token["close"] and not depth:
            return token.end()
    return len(text)


def _find_in_escaped_strings(text: str, depth: int) -> Iterator[Finding]:
    """Find the secrets in JSON strings with escapes, such as a document inside a document."""
    for match in _JSON_STRING_PATTERN.finditer(text):
        content = _unescape(match["content"])
        if content != match["content"] and (findings := find_secrets(content, depth + 1)):
            masked = json.dumps(replace_findings(content, findings), ensure_ascii=False)[1:-1]
            values = tuple(value for finding in findings for value in finding.values)
            yield Finding(findings[0].name, *match.span("content"), values, masked)


def _unescape(content: str) -> str:
    """Decode the content of a JSON string, or return it unchanged if it is not valid."""
    if "\\" not in content:
        return content
    try:
        return str(json.loads(f'"{content}"', strict=False))
    except ValueError:
        return content


def _match(pattern: re.Pattern[str], text: str, start: int) -> str:
    match = pattern.match(text, start)
    return match[0] if match else ""
