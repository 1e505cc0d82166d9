"""Helpers that clean strings and JSON values for input, storage and display.

PostgreSQL rejects NUL characters, and a lone surrogate is invalid in every encoding.
"""

import json
import re
import shlex
from collections.abc import Container, Iterable
from hashlib import blake2b
from typing import Any, Final

from backwave_django.core.bounds import MAX_ABOUT_CHARS

CELERY_JOB_PREFIX: Final = "celery:"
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
    text = repr(value)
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


def escape_task_name(task_name: str) -> str:
    """Return the stored name of a Celery task's jobs, which may still be too long.

    A task's name may contain any character, but a job's may not. So the task ``mail:send`` is
    stored as ``celery:mail:3a:send``, and shown as ``celery:mail:send``.
    """
    escaped = re.sub(r"[^A-Za-z0-9_.-]", lambda match: f":{ord(match[0]):x}:", task_name)
    return CELERY_JOB_PREFIX + escaped


def readable_job_name(wire_name: str) -> str:
    """Return a stored job name as it is shown. Names with control characters stay escaped."""
    task_name = _unescape_task_name(wire_name)
    return CELERY_JOB_PREFIX + task_name if task_name and task_name.isprintable() else wire_name


def stored_job_name(text: str, known: Container[str]) -> str:
    """Return the stored form of a job name, or of a prefix with ``*``, in either spelling.

    A name such as ``celery:v:1:send`` could be both, so the ``known`` names decide first.
    """
    if not text.startswith(CELERY_JOB_PREFIX) or text in known:
        return text
    # The text stays as it is if it is a valid stored name, unless its escaped form is known.
    # Otherwise, it is escaped, and keeps any ``*`` at its end.
    name = text.removesuffix("*")
    escaped = escape_task_name(name.removeprefix(CELERY_JOB_PREFIX))
    if escaped not in known and _unescape_task_name(name):
        return text
    wildcard = text.removeprefix(name)
    return escaped + wildcard


def _unescape_task_name(wire_name: str) -> str | None:
    if not wire_name.startswith(CELERY_JOB_PREFIX):
        return None
    escaped = wire_name.removeprefix(CELERY_JOB_PREFIX)
    task_name = re.sub(r":([0-9a-f]{1,5}):", lambda match: chr(int(match[1], 16)), escaped)
    # A name that ``escape_task_name`` could not have produced is not an escaped name.
    return task_name if escape_task_name(task_name) == wire_name else None
