"""Sections of settings by themselves; ``tests/conf/test_conf.py`` reads the project's."""

from dataclasses import dataclass
from datetime import timedelta
from types import MappingProxyType

import pytest

from backwave_django.core.errors import InvalidOption
from backwave_django.core.settings.fields import (
    NestedSection,
    SettingsSection,
    format_value,
    setting,
)
from backwave_django.core.settings.validators import (
    allow_none,
    choice_validator,
    dict_validator,
    duration_validator,
    number_validator,
    string_validator,
    validate_bool,
)


@dataclass(frozen=True, kw_only=True)
class Oven(SettingsSection):
    hot: bool = setting(validate_bool, default=False, meaning="Whether it is on.")
    bake: timedelta = setting(duration_validator(), timedelta(minutes=5), meaning="How long.")
    mode: str = setting(choice_validator("air", "grill"), "air", meaning="How.")


@dataclass(frozen=True, kw_only=True)
class Kitchen(SettingsSection):
    oven: Oven = setting(NestedSection(Oven), Oven(), meaning="The oven.")
    chef: str | None = setting(allow_none(string_validator(maximum=5)), None, meaning="Who cooks.")
    prices: object = setting(
        dict_validator(
            number_validator(minimum=0), named=string_validator(maximum=5), example='{"soup": 4}'
        ),
        MappingProxyType({}),
        meaning="What it costs.",
    )


@pytest.mark.parametrize(
    ("value", "written"),
    [
        (timedelta(minutes=5), "5 min"),
        ("air", '"air"'),
        (("a", "b"), '["a", "b"]'),
        (3, "3"),
        (None, "None"),
        ({"soup": 4.5}, '{"soup": 4.5}'),
        (Oven(hot=True), '{"HOT": True, "BAKE": 5 min, "MODE": "air"}'),
    ],
)
def test_values_are_written_as_in_settings(value, written):
    assert format_value(value) == written


def test_a_section_says_what_was_changed():
    kitchen = Kitchen(oven=Oven(bake=timedelta(seconds=90)), chef="Ann")
    assert kitchen.formatted_values(changed=True) == {
        "OVEN": '{"BAKE": 90 s}',
        "CHEF": '"Ann"',
    }
    assert Kitchen().formatted_values(changed=True) == {}


@pytest.mark.parametrize(
    ("values", "problem"),
    [
        ({"oven": 3}, "an Oven"),
        ({"chef": "Annabelle"}, "a string of 1 to 5 characters, or None"),
        ({"prices": [4]}, 'a dict, such as {"soup": 4}'),
        ({"prices": {"soup": -1}}, "a number, 0 or more"),
        ({"prices": {"soup": 10**400}}, "a number, 0 or more"),
    ],
)
def test_a_wrong_value_is_refused_with_what_is_valid(values, problem):
    with pytest.raises(InvalidOption) as caught:
        Kitchen(**values)
    assert problem.removeprefix("an ").removeprefix("a ") in str(caught.value)
