"""The documentation of the settings, for the reference and the help of ``runpumps``."""

import re
from collections.abc import Iterator
from datetime import timedelta
from operator import attrgetter
from textwrap import wrap
from typing import Final

from backwave_django.core.settings.fields import (
    DerivedDefault,
    Setting,
    SettingsSection,
    format_value,
    get_declared_settings,
)

_MARKDOWN_LINK: Final = re.compile(r"\[([^]]*)\]\([^)]*\)")
_PARENTHESIZED_LINK: Final = re.compile(rf" \({_MARKDOWN_LINK.pattern}\)")
_HELP_WIDTH: Final = 80
_HELP_INDENT: Final = " " * 6


def format_settings_help(
    section: type[SettingsSection], *, parent_section: type[SettingsSection] | None = None
) -> str:
    """Format the settings of a section for ``--help``.

    Each setting is listed with its default and its description.
    """
    lines: list[str] = []
    for setting, default in iter_settings_with_defaults(section, parent_section):
        lines.append(f"  {setting.key} (default: {_strip_markdown(default)})")
        lines += wrap(
            _strip_markdown(setting.meaning),
            _HELP_WIDTH,
            initial_indent=_HELP_INDENT,
            subsequent_indent=_HELP_INDENT,
        )
    return "\n".join(lines)


def iter_settings_with_defaults(
    section: type[SettingsSection], parent_section: type[SettingsSection] | None
) -> Iterator[tuple[Setting, str]]:
    """Yield each setting of a section with its formatted default, sorted by key.

    If the enclosing section ``parent_section`` has the same setting, the default is that
    section's value.
    """
    inherited_keys = set()
    if parent_section:
        inherited_keys = {setting.key for setting in get_declared_settings(parent_section)}
    for setting in sorted(get_declared_settings(section), key=attrgetter("key")):
        yield (
            setting,
            "the project's" if setting.key in inherited_keys else _format_default(setting.default),
        )


def _format_default(value: object) -> str:
    match value:
        case DerivedDefault(words=words):
            return words
        case SettingsSection():
            return "see below"
        case timedelta():
            return format_value(value)
        case _:
            return f"`{format_value(value)}`"


def _strip_markdown(markdown: str) -> str:
    """Drop backticks and the links in parentheses, and replace other links by their text."""
    return _MARKDOWN_LINK.sub(r"\1", _PARENTHESIZED_LINK.sub("", markdown)).replace("`", "")
