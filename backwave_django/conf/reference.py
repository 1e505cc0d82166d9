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

_MARKDOWN_LINK: Final = re.compile(r"\[([^]]*)\]\([^)]*\)")
_PARENTHESIZED_LINK: Final = re.compile(rf" \({_MARKDOWN_LINK.pattern}\)")
_HELP_WIDTH: Final = 80
_HELP_INDENT: Final = " " * 6


def listing(section: type[Section], *, around: type[Section] | None = None) -> str:
    """Format the settings of a section for ``--help``.

    Each setting is listed with its default and its description.
    """
    lines: list[str] = []
    for setting, default in defaults_of(section, around):
        lines.append(f"  {setting.key} (default: {_strip_markdown(default)})")
        lines += wrap(
            _strip_markdown(setting.meaning),
            _HELP_WIDTH,
            initial_indent=_HELP_INDENT,
            subsequent_indent=_HELP_INDENT,
        )
    return "\n".join(lines)


def defaults_of(
    section: type[Section], around: type[Section] | None
) -> Iterator[tuple[Setting, str]]:
    """Yield each setting of a section with its formatted default, sorted by key.

    If the enclosing section ``around`` has the same setting, the default is that
    section's value.
    """
    inherited_keys = {setting.key for setting in settings_of(around)} if around else set()
    for setting in sorted(settings_of(section), key=attrgetter("key")):
        yield (
            setting,
            "the project's" if setting.key in inherited_keys else _format_default(setting.default),
        )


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


def _strip_markdown(markdown: str) -> str:
    return _MARKDOWN_LINK.sub(r"\1", _PARENTHESIZED_LINK.sub("", markdown)).replace("`", "")
