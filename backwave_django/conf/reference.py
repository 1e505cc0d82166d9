"""The documentation of the settings, for the reference and the help of ``runpumps``."""

import re
from collections.abc import Iterator
from datetime import timedelta
from operator import attrgetter
from textwrap import wrap
from typing import Final

from backwave_django.core.settings.fields import (
    Derived,
    Section,
    Setting,
    format_value,
    settings_of,
)

_LINK: Final = re.compile(r"\[([^]]*)\]\([^)]*\)")
_ASIDE: Final = re.compile(rf" \({_LINK.pattern}\)")
_WIDTH: Final = 80
_GAP: Final = " " * 6


def listing(section: type[Section], *, around: type[Section] | None = None) -> str:
    """Return the settings of a class, with defaults and meanings, as text for ``--help``."""
    lines: list[str] = []
    for each, value in defaults_of(section, around):
        lines.append(f"  {each.key} (default: {_plain(value)})")
        lines += wrap(_plain(each.meaning), _WIDTH, initial_indent=_GAP, subsequent_indent=_GAP)
    return "\n".join(lines)


def defaults_of(
    section: type[Section], around: type[Section] | None
) -> Iterator[tuple[Setting, str]]:
    """Yield each setting of a section with its default as text, sorted by key.

    If the enclosing section ``around`` has the same setting, the default is that section's value.
    """
    shared = {each.key for each in settings_of(around)} if around else set()
    for each in sorted(settings_of(section), key=attrgetter("key")):
        yield each, "the project's" if each.key in shared else _format_default(each.default)


def _format_default(value: object) -> str:
    match value:
        case Derived(words=words):
            return words
        case Section():
            return "see below"
        case timedelta():
            return format_value(value)
        case _:
            return f"`{format_value(value)}`"


def _plain(markdown: str) -> str:
    return _LINK.sub(r"\1", _ASIDE.sub("", markdown)).replace("`", "")
