"""The reader that validates the sections of ``BACKWAVE`` against their declarations."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from datetime import timedelta
from typing import Final, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from backwave_django.core import habits
from backwave_django.core.durations import in_words
from backwave_django.core.errors import InvalidOption
from backwave_django.core.settings.fields import Nested, NestedByName, Section, Setting, settings_of

S = TypeVar("S", bound=Section)

#: Users sometimes set a database's URL or settings instead of its alias.
_SECRET: Final = re.compile(r"://|@|password", re.IGNORECASE)


class Problem(Struct, frozen=True):
    """An invalid setting: the id of its check, a description, and a hint."""

    check: str
    text: str
    hint: str


class Place(Struct, frozen=True):
    """Where a value is, such as ``BACKWAVE["MAIL"]``, and the ID of the check that reports it."""

    name: str
    check: str

    def below(self, setting: Setting) -> Place:
        """Return the path and check ID of ``setting``, which is in the dict at this path."""
        return replace(self.named(setting.key), check=setting.check or self.check)

    def named(self, name: str) -> Place:
        """Return this path with ``["name"]`` appended."""
        return replace(self, name=f'{self.name}["{name}"]')


class Reader:
    """Validates the dicts in ``BACKWAVE``. It collects errors in ``problems`` and raises none."""

    def __init__(self, top: type[Section]) -> None:
        self._top = top
        self.problems: list[Problem] = []

    def section(
        self, section: type[S], given: object, place: Place, *, defaults: Mapping[str, object]
    ) -> S | None:
        """Build the settings class ``section`` from the dict ``given``, or return ``None``.

        ``None`` means that a value is invalid. Missing values come from ``defaults``, by attribute,
        or otherwise from the declaration.
        """
        ready = section.standing_for(given)
        if ready is not None:
            return ready
        if not isinstance(given, Mapping):
            self._note(place, given, "Set a dict.")
            return None
        before = len(self.problems)
        self._refuse_unknown(given, place, sorted(each.key for each in settings_of(section)))
        values = self._values(section, given, place, defaults)
        if len(self.problems) > before:
            return None
        try:
            return section(**values)
        except InvalidOption as error:  # a value that conflicts with another one
            each = next(each for each in settings_of(section) if each.attribute == error.option)
            self.refuse(error, place.below(each))
            return None

    def _values(
        self,
        section: type[Section],
        given: Mapping[object, object],
        place: Place,
        defaults: Mapping[str, object],
    ) -> dict[str, object]:
        """Return the valid settings in ``given`` by attribute name, and record the invalid ones."""
        declared = settings_of(section)
        values = {
            each.attribute: defaults[each.attribute]
            for each in declared
            if each.attribute in defaults
        }
        # Named sections inherit missing values from the other settings, so they are read last.
        for each in sorted(declared, key=lambda each: isinstance(each.read, NestedByName)):
            if each.key in given or isinstance(each.read, NestedByName):
                before = len(self.problems)
                value = given.get(each.key, each.default)
                values[each.attribute] = self._value(each, value, place.below(each), values)
                if len(self.problems) > before:
                    del values[each.attribute]
        return values

    def _value(
        self, setting: Setting, given: object, place: Place, others: Mapping[str, object]
    ) -> object:
        """Validate one setting and return its value, or record the problem and return ``None``."""
        if isinstance(setting.read, Nested):
            default = others.get(setting.attribute) or setting.default
            assert isinstance(default, Section)
            return self.section(setting.read.section, given, place, defaults=default.values())
        if given is None and setting.is_derived:
            return None
        try:
            value = setting.read(given, place.name)
        except InvalidOption as error:
            self.refuse(error, replace(place, name=error.option))
            return None
        if not isinstance(setting.read, NestedByName):
            return value
        section = setting.read.section
        return {
            name: self.section(section, each, place.named(name), defaults=others)
            for name, each in value.items()
        }

    def _refuse_unknown(
        self, given: Mapping[object, object], place: Place, valid: Sequence[str]
    ) -> None:
        for key in given:
            if key not in valid:
                text = f"{place.name} has no setting {key!r}."
                advice = f"{self._next_step(str(key), valid)} Valid settings: {', '.join(valid)}."
                self.problems.append(Problem(place.check, text, advice.strip()))

    def _next_step(self, key: str, valid: Sequence[str]) -> str:
        """Return advice on where an unknown key belongs or what replaces it, or ``""``."""
        name = key.upper().removeprefix("CELERY_")
        if name in valid:
            return f"Use {name!r}."
        homes = (f"Set it under {home}." for home in _homes(name, self._top, "BACKWAVE"))
        return habits.advice_for(name, habits.SETTINGS) or next(homes, "")

    def refuse(self, error: InvalidOption, place: Place) -> None:
        """Add an invalid value to ``problems``, with the hint of ``error``."""
        valid = error.hint.removeprefix("must be ")
        advice = f"Set {valid}." if valid != error.hint else f"{valid[0].upper()}{valid[1:]}."
        self._note(place, error.value, advice)

    def _note(self, place: Place, value: object, advice: str) -> None:
        shown = in_words(value) if isinstance(value, timedelta) else repr(value)
        if _SECRET.search(shown):
            shown = "not valid, and not shown because it may contain a password"
        self.problems.append(Problem(place.check, f"{place.name} is {shown}.", advice))


def _homes(key: str, section: type[Section], path: str) -> Iterator[str]:
    """Yield each place in ``BACKWAVE`` where the setting ``key`` is valid, outer ones first."""
    if any(each.key == key for each in settings_of(section)):
        yield path
    for each in settings_of(section):
        if isinstance(each.read, Nested | NestedByName):
            name = '["default"]' if isinstance(each.read, NestedByName) else ""
            yield from _homes(key, each.read.section, f'{path}["{each.key}"]{name}')
