"""Helpers that clean texts and JSON values for input, storage and display.

PostgreSQL refuses a NUL, and half of a surrogate pair is no text in any encoding.
"""

import re
import shlex
from collections.abc import Iterable
from typing import Any, Final

_NUL: Final = "\0"
# These patterns are compiled at their first use, because wide ranges take a millisecond each.
_REFUSED: Final = "[\0\ud800-\udfff]"
#: Characters that move the cursor, end the line, or change the direction of the text after them.
_CONTROLS: Final = r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]"


def trim(text: str) -> str:
    """Return ``text`` without the blanks, line ends and invisible marks that copying adds."""
    return text.strip().strip("\ufeff\u200b").strip()


def same_word(text: str, words: Iterable[str]) -> str | None:
    """Return the word that ``text`` matches, ignoring blanks and case; ``None`` if not unique."""
    known, word = set(words), trim(text)
    if word in known:
        return word
    alike = [each for each in known if each.lower() == word.lower()]
    return alike[0] if len(alike) == 1 else None


def printable(text: str) -> str:
    r"""Return ``text`` for one line of a terminal or log, with controls spelled out: ``\x1b``."""
    return re.sub(_CONTROLS, lambda found: ascii(found[0])[1:-1], text)


def shell_word(text: str) -> str:
    """Return ``text`` as one word of a command that people copy, without control characters."""
    if printable(text) == text:
        return shlex.quote(text)
    quoted = text.replace("\\", "\\\\").replace("'", "\\'")
    spelled = re.sub(
        _CONTROLS,
        lambda found: "".join(f"\\x{byte:02x}" for byte in found[0].encode(errors="replace")),
        quoted,
    )
    return f"$'{spelled}'"


def flaw(text: str) -> str | None:
    """Describe the first character in ``text`` that databases refuse, or return ``None``."""
    if text.isascii() and _NUL not in text:
        return None  # nearly every text, and this is all it costs
    found = re.search(_REFUSED, text)
    if found is None:
        return None
    what = "NUL character" if found[0] == _NUL else "lone surrogate"
    return f"a {what} at index {found.start()}"


def is_storable(text: str) -> bool:
    """Return whether every supported database can store ``text``."""
    return flaw(text) is None


def make_storable(text: str) -> str:
    r"""Escape the characters in ``text`` that databases refuse, as ``\x00`` and ``\udcff``."""
    return re.sub(_REFUSED, lambda found: ascii(found[0])[1:-1], text)


def object_in(value: object) -> dict[str, Any]:
    """Return ``value`` if it is a JSON object, otherwise an empty one."""
    return value if isinstance(value, dict) else {}


def names_in(value: object) -> list[str]:
    """Return the texts in ``value`` if it is a JSON list, otherwise none."""
    return [each for each in value if isinstance(each, str)] if isinstance(value, list) else []


def without_passwords(text: str) -> str:
    """Return a database error's text without the passwords in the URLs and options it quotes."""
    text = re.sub(r"(://[^\s:/@]*:)\S*@", r"\1***@", text)
    return re.sub(r"(?i)(password\s*=\s*)('[^']*'|[^\s&\"]+)", r"\1***", text)
