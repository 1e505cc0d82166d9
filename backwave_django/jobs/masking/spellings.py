"""Finds known secrets in a text, however it spells them.

Such text is often escaped, as in a URL, in JSON or in HTML, and each library escapes different
characters. So the text is decoded and searched for the plain secret, rather than searched for each
spelling of it.

Each decoding shortens the text, so a match must be traced back to the original. Take the secret
``top/secret``, which was quoted twice::

    text           k=top%252Fsecret&x    the match is [2:16], and is masked here
    decoded once   k=top%2Fsecret&x      the match is [2:14]
    decoded twice  k=top/secret&x        the secret is found at [2:12]

``_decode_escapes`` returns each decoded text with a function that maps its indexes one line up.
"""

import html
import json
import re
from base64 import b64decode
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from string import ascii_letters, digits, whitespace
from typing import Final
from urllib.parse import parse_qsl, unquote, urlsplit

from backwave_django.jobs.masking.string_set import StringSet
from backwave_django.jobs.masking.text import Finding, find_secrets, replace_findings
from backwave_django.jobs.payload.extended_types import MASK

#: A shorter value, such as ``"us"`` or ``1``, counts only if it is a whole declared secret.
_MIN_CHARS: Final = 3
#: A shorter secret is masked only as a whole word, because it is part of many other words.
_MIN_CHARS_INSIDE_WORDS: Final = 6
#: A part of a secret, such as the token in ``Bearer <token>``, counts from this length.
MIN_PART_CHARS: Final = 12
_MAX_ESCAPE_DEPTH: Final = 3
#: Quoting a secret twice makes it up to this many times as long.
_MAX_ENCODED_GROWTH: Final = 5
_BASE64_RUN_PATTERN: Final = re.compile("[A-Za-z0-9+/]{8,}")
#: Turns each character that is not a digit of Base64 into its zero.
_TO_BASE64_DIGITS: Final = bytes(
    byte if chr(byte) in f"{ascii_letters}{digits}+/" else ord("A") for byte in range(256)
)
#: The line of a traceback that says where a frame is. It names only code.
_FRAME_LOCATION_PATTERN: Final = re.compile(r'(?m)^[ |]+File "[^"\n]*", line \d+, in [\w<>.]+$')


def _build_utf8_regex(prefix: str) -> str:
    """Return a regex for the escaped bytes of one character, each of which follows ``prefix``."""
    digit = "[0-9a-f]"
    # In UTF-8, the first byte says whether one, two or three continuation bytes follow.
    tail = f"(?:{prefix}[89ab]{digit})"
    return f"{prefix}(?i:[cd]{digit}{tail}|e{digit}{tail}{{2}}|f{digit}{tail}{{3}}|{digit}{{2}})"


def _decode_backslash_escape(escape: str) -> str:
    if escape[1] == "x":
        data = bytes.fromhex(escape.replace("\\x", ""))
        return data.decode("latin-1" if len(data) == 1 else "utf-8", "replace")
    if escape[1] == "U":
        return chr(int(escape[2:], 16))
    return "'" if escape[1] == "'" else str(json.loads(f'"{escape}"'))


#: A Unicode escape of JSON or Python, including a surrogate pair, or the escape of a quote, a slash
#: or a control character.
_BACKSLASH_ESCAPE: Final = (
    r"\\u(?i:d[89ab][0-9a-f]{2}\\u)?(?i:[0-9a-f]{4})|\\U00(?:0[0-9a-f]|10)[0-9a-f]{4}"
    r"""|\\["'\\/bfnrt]"""
)
#: For each kind of escaping, the regex for one escaped character and its decoder.
_DECODERS: Final[dict[str, Callable[[str], str]]] = {
    _build_utf8_regex("%"): unquote,
    # In the repr() of a string, \xe9 is a character. In that of bytes, it may be part of one.
    rf"\\x[0-9a-f]{{2}}|{_BACKSLASH_ESCAPE}": _decode_backslash_escape,
    _build_utf8_regex(r"\\x") + f"|{_BACKSLASH_ESCAPE}": _decode_backslash_escape,
    r"&(?:amp|lt|gt|quot|apos|#\d{1,6}|#x[0-9a-fA-F]{1,5});": html.unescape,
}
_UNFINISHED_ESCAPE_PATTERN: Final = re.compile(r"(?:%\w?|\\(?:x\w?|u\w{0,3})?|&#?\w{0,6})\Z")


class KnownSecrets:
    """Masks the secrets that it was given, in a time that grows only with the text."""

    def __init__(self, forms: Collection[str]) -> None:
        # ``_words`` has the short secrets, which are masked only as whole words. ``_strings`` has
        # the others, which are masked anywhere.
        self._words = StringSet(min_chars=1)
        self._strings = StringSet(min_chars=_MIN_CHARS_INSIDE_WORDS)
        self.update(forms)

    def __bool__(self) -> bool:
        return bool(self._strings or self._words)

    def update(self, forms: Collection[str]) -> None:
        """Add the forms of more secrets; see ``list_forms``."""
        # ``_find`` reads each plus sign in a text as a space, so the secrets must be spelled alike.
        if "+" in "".join(forms):
            forms = [form.replace("+", " ") for form in forms]
        words = {form for form in forms if len(form) < _MIN_CHARS_INSIDE_WORDS}
        self._words.update(words)
        self._strings.update(set(forms) - words if words else forms)

    def mask(self, text: str) -> str:
        """Return ``text`` with the secrets masked, except in the locations of a traceback."""
        if self._is_too_short(text):
            return text
        if text in self._strings:
            return MASK
        if not (spans := list(self._find(text, depth=0, seen={text}))):
            return text
        locations = [match.span() for match in _FRAME_LOCATION_PATTERN.finditer(text)]
        findings = (
            Finding("", start, end, ())
            for start, end in spans
            if not _is_inside_any(locations, start=start, end=end)
        )
        return replace_findings(text, findings)

    def append_masked(self, masked: str, text: str) -> str:
        """Mask ``text``, and append it to a text that is already masked.

        An encoded secret may have begun in the last word, so that word is searched again, but only
        as far back as the longest secret could reach.
        """
        start = max(len(masked) - _MAX_ENCODED_GROWTH * self._strings.longest, 0)
        start = max(masked.rfind(" ", start) + 1, start)
        return masked[:start] + self.mask(masked[start:] + text)

    def mask_unfinished(self, text: str) -> str:
        """Mask the secrets in ``text``, including one in the middle of which it breaks off."""
        end = self.find_safe_end(text)
        # Ordinary words often end with the first letter or two of a secret.
        return self.mask(text) if len(text) - end < _MIN_CHARS else self.mask(text[:end]) + MASK

    def find_safe_end(self, text: str) -> int:
        """Return how much of a text that arrives in pieces can be masked now, whatever follows.

        The rest may be the beginning of a secret, either plain or escaped once.
        """
        if not self:
            return len(text)
        end = self._find_beginning(text)
        # Look for an escaped beginning too. The text may break off inside an escape, as in ``%2``,
        # which cannot be decoded yet and is left out.
        if not text.endswith("\n") and _may_have_escapes(text):
            whole_escapes = _UNFINISHED_ESCAPE_PATTERN.sub("", text)
            for regex, decoder in _DECODERS.items():
                decoded, locate = _decode_escapes(whole_escapes, regex, decoder)
                if (start := self._find_beginning(decoded)) < len(decoded):
                    end = min(end, locate(start))
        if 0 < end < len(text) and not self._is_too_short(text):
            # That beginning may lie inside a complete secret, which a cut would split into two
            # unmasked halves. So cut before that secret instead.
            for start, stop in sorted(self._find(text, depth=0, seen={text}), reverse=True):
                if start < end < stop:
                    end = start
        return end

    def _is_too_short(self, text: str) -> bool:
        return len(text) < self._strings.shortest and len(text) < self._words.shortest

    def _find_beginning(self, text: str) -> int:
        """Return where an unfinished secret begins at the end of ``text``, or else its length."""
        searched = text.replace("+", " ")
        return min(self._strings.find_beginning(searched), self._words.find_beginning(searched))

    def _find(self, text: str, *, depth: int, seen: set[str]) -> Iterator[tuple[int, int]]:
        """Yield the start and the end of each secret, also in the decoded versions of ``text``.

        ``depth`` is how often the text has been decoded, and ``seen`` has the texts already
        searched.
        """
        searched = text.replace("+", " ")  # A query may spell a space as a plus sign.
        yield from self._strings.find(searched)
        # Base64 takes four characters for three bytes, so a shorter run cannot hold any secret.
        min_run = self._strings.shortest * 4 // 3
        if len(text) >= min_run and any(
            len(run) >= min_run for run in _BASE64_RUN_PATTERN.findall(text)
        ):
            yield from self._find_in_base64(text)
        for start, end in self._words.find(searched):
            if not (text[start - 1 : start].isalnum() or text[end : end + 1].isalnum()):
                yield start, end
        if depth == _MAX_ESCAPE_DEPTH or not _may_have_escapes(text):
            return
        for regex, decoder in _DECODERS.items():
            decoded, locate = _decode_escapes(text, regex, decoder)
            if decoded not in seen:
                seen.add(decoded)
                for start, end in self._find(decoded, depth=depth + 1, seen=seen):
                    yield locate(start), locate(end)

    def _find_in_base64(self, text: str) -> Iterator[tuple[int, int]]:
        """Yield the spans of the secrets that ``text`` has in Base64.

        All of ``text`` is decoded four times, because a group of four digits may start anywhere.
        Each span is scaled back from bytes to digits, and rounded outwards.
        """
        encoded = text.encode("ascii", "replace").translate(_TO_BASE64_DIGITS)
        for offset in range(4):
            padded = encoded[offset:] + b"A" * ((offset - len(encoded)) % 4)
            decoded = b64decode(padded).decode("latin-1").replace("+", " ")
            for start, end in self._strings.find(decoded):
                yield offset + start * 4 // 3, offset + (end * 4 + 2) // 3


def list_forms(secrets: Iterable[str]) -> list[str]:
    """Return the strings to search for, in order to find these secrets."""
    forms = list(secrets)
    if _may_have_other_forms("".join(forms)):
        forms = [form.strip() for secret in forms for form in _iter_forms(secret)]
    return [form for form in forms if len(form) >= _MIN_CHARS]


def _may_have_other_forms(text: str) -> bool:
    """Return whether ``_iter_forms`` is worth calling: a plain token has no form but itself."""
    return not text.isascii() or any(mark in text for mark in ("://", *"=@\"'", *whitespace))


def _iter_forms(secret: str) -> Iterator[str]:
    """Yield a secret, and the parts of it that are often quoted alone."""
    yield secret
    for finding in find_secrets(secret):
        yield from finding.values
    parts = secret.split()
    if "://" in secret:
        with suppress(ValueError):
            url = urlsplit(secret)
            parts += [url.path, url.query, *(value for _name, value in parse_qsl(url.query))]
    yield from (part for part in parts if MIN_PART_CHARS <= len(part) < len(secret))
    if not secret.isascii():
        yield secret.strip().encode(errors="replace").decode("latin-1")  # as Base64 is decoded


def _is_inside_any(spans: list[tuple[int, int]], *, start: int, end: int) -> bool:
    """Return whether one of the sorted ``spans`` contains all from ``start`` to ``end``."""
    begun_count = bisect_right(spans, start, key=lambda span: span[0])
    if begun_count == 0:
        return False
    _, span_end = spans[begun_count - 1]
    return end <= span_end


def _may_have_escapes(text: str) -> bool:
    return "%" in text or "\\" in text or "&" in text


def _decode_escapes(
    text: str, regex: str, decoder: Callable[[str], str]
) -> tuple[str, Callable[[int], int]]:
    """Return ``text`` decoded, and a function that maps an index in that to one in ``text``."""
    # ``indexes`` has the place of each decoded character in the result. ``shifts[n]`` is how much
    # shorter the text has become through the first n escapes. For ``a%2Fb%2Fc``, they are [1, 3]
    # and [0, 2, 4]. So ``c``, which follows two escapes, maps from index 4 to index 4 + 4.
    indexes = []
    shifts = [0]

    def decode(match: re.Match[str]) -> str:
        character = decoder(match[0])
        indexes.append(match.start() - shifts[-1])
        shifts.append(shifts[-1] + len(match[0]) - len(character))
        return character

    def locate(index: int) -> int:
        escapes_before = bisect_left(indexes, index)
        return index + shifts[escapes_before]

    return re.sub(regex, decode, text), locate
