"""Finds a job's own secrets where other text quotes them: in errors, logs, outputs and spans.

Such text is often escaped, as in a URL, in JSON or in HTML, and each library escapes different
characters. So the text is decoded and searched for the plain secret, rather than searched for each
spelling of it.

A name is only a guess, as in ``key="app"``, and the payload stores such a value in plain text
anyway. So stored text loses only the declared secrets. Whatever shows or sends it masks the rest.
"""

from __future__ import annotations

import html
import json
import re
from base64 import b64encode
from bisect import bisect_left
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cached_property
from typing import Final
from urllib.parse import parse_qsl, unquote, urlsplit

from backwave_django.core.errors import UndecodablePayload
from backwave_django.jobs.declare.registry import MAIL_TYPE
from backwave_django.jobs.masking.text import (
    Finding,
    find_secrets,
    mask_text,
    mask_traceback,
    replace_findings,
)
from backwave_django.jobs.masking.values import (
    build_masked_json_regex,
    get_declared_secret_names,
    iter_masked_items,
    name_positional_arguments,
)
from backwave_django.jobs.payload.codec import decode_call
from backwave_django.jobs.payload.encryption import NoDecryptionKey, decrypt
from backwave_django.jobs.payload.extended_types import SECRET_TAG, Secret

#: A shorter value, such as ``"us"`` or ``1``, counts only if it is a whole declared secret.
_MIN_CHARS: Final = 3
#: A shorter secret is masked only as a whole word, because it is part of many other words.
_MIN_CHARS_INSIDE_WORDS: Final = 6
#: A part of a secret, such as the token in ``Bearer <token>``, counts from this length.
_MIN_PART_CHARS: Final = 12
_MAX_ESCAPE_DEPTH: Final = 3
#: The line of a traceback that says where a frame is. It names only code.
_FRAME_LOCATION_PATTERN: Final = re.compile(r'(?m)^[ |]+File "[^"\n]*", line \d+, in [\w<>.]+$')


def _build_utf8_regex(prefix: str) -> str:
    """Return a regex for the escaped bytes of one character, each of which follows ``prefix``."""
    digit = "[0-9a-f]"
    tail = f"(?:{prefix}[89ab]{digit})"
    return f"{prefix}(?i:[cd]{digit}{tail}|e{digit}{tail}{{2}}|f{digit}{tail}{{3}}|{digit}{{2}})"


def _decode_backslash_escape(escape: str) -> str:
    if escape[1] == "x":
        data = bytes.fromhex(escape.replace("\\x", ""))
        return data.decode("latin-1" if len(data) == 1 else "utf-8", "replace")
    if escape[1] == "U":
        return chr(int(escape[2:], 16))
    return "'" if escape[1] == "'" else str(json.loads(f'"{escape}"'))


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


class JobSecrets:
    """The secrets in one job's arguments: the declared ones, and those that are masked by name.

    The payload is read only when it is needed.
    """

    def __init__(self, wire_name: str, payload: str) -> None:
        self._wire_name = wire_name
        self._payload = payload

    @property
    def hides_variables(self) -> bool:
        """Whether error reports must leave out all local variables.

        Variables hold a declared secret or the body of a mail in too many forms to find them all.
        """
        return (
            SECRET_TAG in self._payload
            or self._wire_name == MAIL_TYPE
            or bool(get_declared_secret_names(self._wire_name))
        )

    @property
    def is_empty(self) -> bool:
        """Whether the job has no secret that other text could quote."""
        return not self._strings

    def mask_quotes(self, text: str) -> str:
        """Return ``text`` with the job's secrets masked, also where they are escaped."""
        return self._mask_strings(text, self._strings)

    def mask_for_storage(self, text: str, *, max_chars: int) -> str:
        """Return ``text`` without the declared secrets, before it is cut to ``max_chars``.

        A text that must be cut also loses the long values that are masked by name, because a part
        of one could not be recognized later.
        """
        secrets = self._declared_strings
        if len(text) > max_chars:
            secrets |= {each for each in self._strings if len(each) >= _MIN_PART_CHARS}
        return self._mask_strings(text, secrets)

    def _mask_strings(self, text: str, secrets: frozenset[str]) -> str:
        if not (text and secrets):
            return text
        locations = [match.span() for match in _FRAME_LOCATION_PATTERN.finditer(text)]
        findings = (
            Finding("", start, end, ())
            for start, end in self._find(secrets, text, depth=0, seen={text})
            if not any(first <= start and end <= last for first, last in locations)
        )
        return replace_findings(text, findings)

    def mask_traceback(self, text: str) -> str:
        """Mask a traceback like any text, but do not take its source lines for secrets."""
        return mask_traceback(self.mask_quotes(text))

    def mask(self, text: str) -> str:
        """Mask the job's secrets in ``text``, and whatever else looks like a secret there."""
        return mask_text(self.mask_quotes(text))

    def _find(
        self, secrets: frozenset[str], text: str, *, depth: int, seen: set[str]
    ) -> Iterator[tuple[int, int]]:
        searched = text.replace("+", " ")  # A query may spell a space as a plus sign.
        for secret in secrets:
            start = searched.find(secret)
            while start >= 0:
                end = start + len(secret)
                is_in_word = text[start - 1 : start].isalnum() or text[end : end + 1].isalnum()
                if len(secret) >= _MIN_CHARS_INSIDE_WORDS or not is_in_word:
                    yield start, end
                start = searched.find(secret, end)
        if depth == _MAX_ESCAPE_DEPTH:
            return
        for regex, decoder in _DECODERS.items():
            decoded, locate = _decode_escapes(text, regex, decoder)
            if decoded not in seen:
                seen.add(decoded)
                for start, end in self._find(secrets, decoded, depth=depth + 1, seen=seen):
                    yield locate(start), locate(end)

    @cached_property
    def _call(self) -> tuple[dict[str, object], bool]:
        """The arguments by name, and whether any is positional."""
        try:
            args, kwargs = decode_call(self._payload)
        except UndecodablePayload:
            return {}, False
        return name_positional_arguments(self._wire_name, args) | kwargs, bool(args)

    @cached_property
    def _declared_strings(self) -> frozenset[str]:
        """The forms of the declared secrets, and of the body of a mail."""
        if not self.hides_variables:
            return frozenset()
        arguments, names = self._call[0], get_declared_secret_names(self._wire_name)
        values = [
            _decrypt_if_possible(value)
            for name, value in arguments.items()
            if name in names or isinstance(value, Secret)
        ]
        whole = {str(value) for value in values if type(value) in {str, int}}
        if self._wire_name == MAIL_TYPE and isinstance(mail := arguments.get("message"), dict):
            values.append(mail.get("body"))
        return _collect_forms(values) | {text.replace("+", " ") for text in whole if text.strip()}

    @cached_property
    def _strings(self) -> frozenset[str]:
        """The forms of all secrets, including those that are masked by name."""
        arguments, has_positional = self._call
        if has_positional or re.search(build_masked_json_regex(), self._payload, re.IGNORECASE):
            values = [value for _name, value in iter_masked_items(arguments)]
            return self._declared_strings | _collect_forms(values)
        return self._declared_strings


def _collect_forms(values: list[object]) -> frozenset[str]:
    return frozenset(
        form.replace("+", " ")
        for text in _iter_strings(values)
        for form in _iter_forms(text)
        if len(form.strip()) >= _MIN_CHARS
    )


def _decrypt_if_possible(value: object) -> object:
    try:
        return decrypt(value)
    except (NoDecryptionKey, UndecodablePayload):
        return None


def _iter_strings(value: object) -> Iterator[str]:
    """Yield the strings and numbers in a secret value, as a message would quote them."""
    match value:
        case Secret() | bool() | None:
            pass
        case dict():
            yield from _iter_strings(list(value.values()))
        case list() | tuple():
            for item in value:
                yield from _iter_strings(item)
        case bytes():
            yield from (repr(value)[2:-1], value.decode(errors="replace"), value.hex())
            yield b64encode(value).decode().rstrip("=")
        case _:
            yield str(value)


def _iter_forms(secret: str) -> Iterator[str]:
    """Yield a secret, the parts of it that are often quoted alone, and its forms in Base64."""
    yield secret.strip()
    for finding in find_secrets(secret):
        yield from finding.values
    parts = secret.split()
    if "://" in secret:
        with suppress(ValueError):
            url = urlsplit(secret)
            parts += [url.path, url.query, *(value for _name, value in parse_qsl(url.query))]
    yield from (part for part in parts if len(part) >= _MIN_PART_CHARS)
    data = secret.encode(errors="replace")
    if len(data) >= _MIN_CHARS_INSIDE_WORDS:
        # In HTTP's basic authentication, the secret may start anywhere in a group of three bytes.
        for skipped in range(3):
            whole_groups = data[skipped : len(data) - (len(data) - skipped) % 3]
            if len(whole_groups) >= _MIN_CHARS_INSIDE_WORDS:
                yield b64encode(whole_groups).decode()


def _decode_escapes(
    text: str, regex: str, decoder: Callable[[str], str]
) -> tuple[str, Callable[[int], int]]:
    """Return ``text`` decoded, and a function that maps an index in that to one in ``text``."""
    indexes, shifts = [], [0]

    def decode(match: re.Match[str]) -> str:
        character = decoder(match[0])
        indexes.append(match.start() - shifts[-1])
        shifts.append(shifts[-1] + len(match[0]) - len(character))
        return character

    return re.sub(regex, decode, text), lambda index: index + shifts[bisect_left(indexes, index)]
