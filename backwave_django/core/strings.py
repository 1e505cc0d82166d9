"""Helpers that clean strings and JSON values for input, storage and display.

PostgreSQL rejects NUL characters, and a lone surrogate is invalid in every encoding.
"""

import json
import re
import shlex
from collections.abc import Iterable
from hashlib import blake2b
from typing import Any, Final

from backwave_django.core.bounds import MAX_ABOUT_CHARS

#: Enough for the longest valid name or key.
_MAX_QUOTED_CHARS: Final = 600
_NUL: Final = "\0"
# These patterns are compiled at their first use, because wide ranges take a millisecond each.
_UNSTORABLE_CHARS_PATTERN: Final = "[\0\ud800-\udfff]"
#: Characters that move the cursor, end the line, or change the direction of the text after them.
_CONTROL_CHARS_PATTERN: Final = r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]"


def strip_invisible(text: str) -> str:
    """Strip whitespace, byte order marks and zero-width spaces, which copying often adds."""
    return text.strip().strip("\ufeff\u200b").strip()


def match_ignoring_case(text: str, words: Iterable[str]) -> str | None:
    """Return the one of ``words`` that ``text`` matches, ignoring case and outer whitespace.

    Return ``None`` if there is no match, or more than one.
    """
    candidates = set(words)
    word = strip_invisible(text)
    if word in candidates:
        return word
    matches = [candidate for candidate in candidates if candidate.lower() == word.lower()]
    return matches[0] if len(matches) == 1 else None


def escape_control_chars(text: str) -> str:
    r"""Escape the control characters in ``text``, as in ``\x1b``.

    The result is safe to print as one line of a terminal or log.
    """
    return re.sub(_CONTROL_CHARS_PATTERN, lambda match: ascii(match[0])[1:-1], text)


def quote_start(value: object) -> str:
    """Return the ``repr`` of ``value`` for a message, or only its start if it is very long."""
    try:
        text = repr(value[:_MAX_QUOTED_CHARS] if type(value) is str else value)
    except RecursionError:
        return f"<deeply nested {type(value).__name__}>"
    return text if len(text) <= _MAX_QUOTED_CHARS else f"{text[:_MAX_QUOTED_CHARS]}…"


def quote_for_shell(text: str) -> str:
    """Quote ``text`` as one shell argument, for a command that people copy.

    Control characters are escaped.
    """
    if escape_control_chars(text) == text:
        return shlex.quote(text)
    quoted = text.replace("\\", "\\\\").replace("'", "\\'")
    escaped = re.sub(
        _CONTROL_CHARS_PATTERN,
        lambda match: "".join(f"\\x{byte:02x}" for byte in match[0].encode(errors="replace")),
        quoted,
    )
    return f"$'{escaped}'"


def describe_unstorable_char(text: str) -> str | None:
    """Describe the first character in ``text`` that databases refuse, or return ``None``."""
    if text.isascii() and _NUL not in text:
        return None  # nearly every string, and this is all it costs
    match = re.search(_UNSTORABLE_CHARS_PATTERN, text)
    if match is None:
        return None
    description = "NUL character" if match[0] == _NUL else "lone surrogate"
    return f"a {description} at index {match.start()}"


def is_storable(text: str) -> bool:
    """Return whether every supported database can store ``text``."""
    return describe_unstorable_char(text) is None


def shorten_with_hash(name: object, *, maximum: int = MAX_ABOUT_CHARS) -> str:
    """Return ``name`` as a string of at most ``maximum`` characters, using a hash if necessary."""
    text = name.decode(errors="surrogateescape") if isinstance(name, bytes) else str(name)
    if len(text) <= maximum and is_storable(text):
        return text
    digest = blake2b(text.encode(errors="surrogatepass"), digest_size=16).hexdigest()
    return f"{text[: maximum - len(digest)]}{digest}" if is_storable(text) else digest


def make_storable(text: str) -> str:
    r"""Escape the characters in ``text`` that databases refuse, as ``\x00`` and ``\udcff``."""
    if text.isascii() and "\0" not in text:
        return text
    return re.sub(_UNSTORABLE_CHARS_PATTERN, lambda match: ascii(match[0])[1:-1], text)


def to_ascii(text: str) -> str:
    r"""Escape characters such as ``€`` as ``\u20ac``, for a database whose encoding lacks them.

    These are the escapes of JSON, so a JSON document keeps its value.
    """
    return re.sub(r"[^\x00-\x7f\ud800-\udfff]", lambda match: json.dumps(match[0])[1:-1], text)


def dict_or_empty(value: object) -> dict[str, Any]:
    """Return ``value`` if it is a JSON object, otherwise an empty one."""
    return value if isinstance(value, dict) else {}


def strings_in_list(value: object) -> list[str]:
    """Return the strings in ``value`` if it is a JSON list, otherwise none."""
    return [item for item in value if isinstance(item, str)] if isinstance(value, list) else []


def mask_passwords(text: str) -> str:
    """Return a database error message without the passwords in the URLs and options it quotes."""
    # The first pattern matches ``://user:password@``, and the second ``password=value``.
    text = re.sub(r"(://[^\s:/@]*:)\S*@", r"\1***@", text)
    return re.sub(r"(?i)(password\s*=\s*)('[^']*'|[^\s&\"]+)", r"\1***", text)
