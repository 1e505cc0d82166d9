"""The parser that validates the dicts in ``BACKWAVE`` against their declarations.

A *section* is a dataclass, such as ``Config``, that declares the settings of one dict. Each
setting's ``read`` is its validator. A ``NestedSection`` there stands for an inner dict, such as
``MAIL``, and ``NestedSectionsByName`` for a dict of such dicts, such as ``GROUPS``.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from datetime import timedelta
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from backwave_django import api_suggestions
from backwave_django.core.durations import format_exact_duration
from backwave_django.core.errors import InvalidOption
from backwave_django.core.settings.fields import (
    NestedSection,
    NestedSectionsByName,
    Setting,
    SettingsSection,
    get_declared_settings,
    get_inheritable_values,
)

#: Users sometimes set a database's URL or settings instead of its alias.
_MAY_CONTAIN_PASSWORD: Final = re.compile(r"://|@|password", re.IGNORECASE)


class SettingProblem(Struct, frozen=True):
    """An invalid setting: the id of its check, a description, and a hint."""

    check: str
    text: str
    hint: str


class SettingPath(Struct, frozen=True):
    """The path of a setting, and the ID of the system check that reports its errors.

    An example of a path is ``BACKWAVE["MAIL"]``.
    """

    name: str
    check: str

    def for_setting(self, setting: Setting) -> SettingPath:
        """Return the path and check ID of ``setting``, which is in the dict at this path."""
        return replace(self.for_key(setting.key), check=setting.check or self.check)

    def for_key(self, name: str) -> SettingPath:
        """Return this path with ``["name"]`` appended."""
        return replace(self, name=f'{self.name}["{name}"]')


class SettingsParser:
    """A validator for the dicts in ``BACKWAVE``.

    It collects errors in ``problems`` instead of raising them.
    """

    def __init__(self, root_section: type[SettingsSection]) -> None:
        self._root_section = root_section
        self.problems: list[SettingProblem] = []

    def parse_section[S: SettingsSection](
        self,
        section: type[S],
        raw_values: object,
        location: SettingPath,
        *,
        defaults: Mapping[str, object],
    ) -> S | None:
        """Build the settings class ``section`` from the dict ``raw_values``.

        Returns ``None`` if a value is invalid. A missing value comes from ``defaults``, by
        attribute name, or otherwise from the setting's declaration.
        """
        prebuilt = section.from_shorthand(raw_values)
        if prebuilt is not None:
            return prebuilt
        if not isinstance(raw_values, Mapping):
            self._add_problem(location, raw_values, "Set a dict.")
            return None
        problems_before = len(self.problems)
        self._report_unknown_keys(
            raw_values, location, sorted(setting.key for setting in get_declared_settings(section))
        )
        values = self._parse_values(section, raw_values, location, defaults)
        if len(self.problems) > problems_before:
            return None
        try:
            return section(**values)
        except InvalidOption as error:  # a value that conflicts with another one
            setting = next(
                setting
                for setting in get_declared_settings(section)
                if setting.attribute == error.option
            )
            self.report_invalid_value(error, location.for_setting(setting))
            return None

    def _parse_values(
        self,
        section: type[SettingsSection],
        raw_values: Mapping[object, object],
        location: SettingPath,
        defaults: Mapping[str, object],
    ) -> dict[str, object]:
        """Return the valid settings in ``raw_values``, by attribute name.

        The invalid ones are added to ``problems``.
        """
        declared = get_declared_settings(section)
        values = {
            setting.attribute: defaults[setting.attribute]
            for setting in declared
            if setting.attribute in defaults
        }
        # Named sections inherit missing values from the other settings, so they are read last.
        for setting in sorted(
            declared, key=lambda setting: isinstance(setting.read, NestedSectionsByName)
        ):
            if setting.key in raw_values or isinstance(setting.read, NestedSectionsByName):
                problems_before = len(self.problems)
                value = raw_values.get(setting.key, setting.default)
                values[setting.attribute] = self._parse_value(
                    setting, value, location.for_setting(setting), values
                )
                if len(self.problems) > problems_before:
                    del values[setting.attribute]
        return values

    def _parse_value(
        self,
        setting: Setting,
        raw_value: object,
        location: SettingPath,
        sibling_values: Mapping[str, object],
    ) -> object:
        """Validate one setting and return its value.

        If the value is invalid, this records the problem and returns ``None``.
        """
        if isinstance(setting.read, NestedSection):
            default = sibling_values.get(setting.attribute) or setting.default
            assert isinstance(default, SettingsSection)
            # Derived defaults are not inherited, so that they are computed from the new values.
            inherited = get_inheritable_values(default)
            return self.parse_section(setting.read.section, raw_value, location, defaults=inherited)
        if raw_value is None and setting.is_derived:
            return None
        try:
            value = setting.read(raw_value, location.name)
        except InvalidOption as error:
            self.report_invalid_value(error, replace(location, name=error.option))
            return None
        if not isinstance(setting.read, NestedSectionsByName):
            return value
        section = setting.read.section
        return {
            name: self.parse_section(
                section, raw_section, location.for_key(name), defaults=sibling_values
            )
            for name, raw_section in value.items()
        }

    def _report_unknown_keys(
        self, raw_values: Mapping[object, object], location: SettingPath, valid_keys: Sequence[str]
    ) -> None:
        for key in raw_values:
            if key not in valid_keys:
                text = f"{location.name} has no setting {key!r}."
                advice = (
                    f"{self._advice_for_unknown_key(str(key), valid_keys)} "
                    f"Valid settings: {', '.join(valid_keys)}."
                )
                self.problems.append(SettingProblem(location.check, text, advice.strip()))

    def _advice_for_unknown_key(self, key: str, valid_keys: Sequence[str]) -> str:
        """Return advice on where an unknown key belongs or what replaces it, or ``""``."""
        name = key.upper().removeprefix("CELERY_")
        if name in valid_keys:
            return f"Use {name!r}."
        suggestions = (
            f"Set it under {path}."
            for path in _find_paths_accepting_key(name, self._root_section, "BACKWAVE")
        )
        return api_suggestions.find_suggestion(name, api_suggestions.SETTING_SUGGESTIONS) or next(
            suggestions, ""
        )

    def report_invalid_value(self, error: InvalidOption, location: SettingPath) -> None:
        """Add an invalid value to ``problems``, with the hint of ``error``."""
        # The hint "must be X" becomes "Set X." Any other hint just becomes a sentence.
        expected = error.hint.removeprefix("must be ")
        if expected == error.hint:
            advice = f"{expected[0].upper()}{expected[1:]}."
        else:
            advice = f"Set {expected}."
        self._add_problem(location, error.value, advice)

    def _add_problem(self, location: SettingPath, value: object, advice: str) -> None:
        description = format_exact_duration(value) if isinstance(value, timedelta) else repr(value)
        if _MAY_CONTAIN_PASSWORD.search(description):
            description = "not valid, and not shown because it may contain a password"
        self.problems.append(
            SettingProblem(location.check, f"{location.name} is {description}.", advice)
        )


def _find_paths_accepting_key(key: str, section: type[SettingsSection], path: str) -> Iterator[str]:
    """Yield the path of each section of ``BACKWAVE`` that accepts ``key``.

    Outer sections come first.
    """
    if any(setting.key == key for setting in get_declared_settings(section)):
        yield path
    for setting in get_declared_settings(section):
        if isinstance(setting.read, NestedSection | NestedSectionsByName):
            name = '["default"]' if isinstance(setting.read, NestedSectionsByName) else ""
            yield from _find_paths_accepting_key(
                key, setting.read.section, f'{path}["{setting.key}"]{name}'
            )
