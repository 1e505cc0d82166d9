"""Validators for the kinds of values that settings take.

A validator takes a value and the name under which it was given. It returns the value in the form
that the code uses, and accepts that form as input too. For a wrong value, it raises an
``InvalidOption`` that says what is valid. Environment variables are strings, so a validator also
accepts a string that has only one meaning, such as ``"20"`` or ``"true"``.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from math import inf, isfinite
from typing import Final

from backwave_django.core.durations import GROUPED_DIGITS_PATTERN, ZERO, as_duration
from backwave_django.core.errors import InvalidOption
from backwave_django.core.strings import match_ignoring_case, strip_invisible

type Validator[T] = Callable[[object, str], T]

_NUMBER_PATTERN: Final = re.compile(rf"[-+]?{GROUPED_DIGITS_PATTERN}(\.\d+)?")
_TRUE_WORDS: Final = ("true", "yes", "on", "1")
_FALSE_WORDS: Final = ("false", "no", "off", "0")


class DottedPath(str):
    """The import path of a function. A system check verifies that it can be imported."""

    __slots__ = ()


def integer_validator(*, minimum: int = 1, maximum: int | None = None) -> Validator[int]:
    """Return a validator for an integer from ``minimum`` to ``maximum``."""
    bounds = f", {minimum:,} or more" if maximum is None else f" from {minimum:,} to {maximum:,}"
    highest = inf if maximum is None else maximum

    def validate(value: object, name: str) -> int:
        parsed = _parse_numeric_string(value)
        if type(parsed) is int and minimum <= parsed <= highest:
            return parsed
        raise invalid_value_error(name, value, f"an integer{bounds}")

    return validate


def number_validator(*, minimum: float, maximum: float | None = None) -> Validator[float]:
    """Return a validator for a finite number from ``minimum`` to ``maximum``."""
    bounds = f", {minimum:g} or more" if maximum is None else f" from {minimum:g} to {maximum:g}"
    highest = inf if maximum is None else maximum

    def validate(value: object, name: str) -> float:
        parsed = _parse_numeric_string(value)
        if isinstance(parsed, int | float) and not isinstance(parsed, bool):
            with suppress(OverflowError):  # an integer that no float holds
                as_float = float(parsed)
                if isfinite(as_float) and minimum <= as_float <= highest:
                    return as_float
        raise invalid_value_error(name, value, f"a number{bounds}")

    return validate


def _parse_numeric_string(value: object) -> object:
    """Convert a string that spells a number. Return any other value unchanged."""
    match = _NUMBER_PATTERN.fullmatch(strip_invisible(value)) if isinstance(value, str) else None
    if match is None:
        return value
    # The pattern's only group is the fractional part.
    return (float if match[1] else int)(match[0].replace(",", ""))


def duration_validator(*, minimum: timedelta = ZERO) -> Validator[timedelta]:
    """Return a validator for a timedelta, a number of seconds or a string like ``5 min``."""
    return lambda value, name: as_duration(value, option=name, minimum=minimum)


def validate_bool(value: object, name: str) -> bool:
    """Read ``True`` or ``False``, or a word such as ``"yes"``."""
    if isinstance(value, bool):
        return value
    if isinstance(value, str) and (word := match_ignoring_case(value, _TRUE_WORDS + _FALSE_WORDS)):
        return word in _TRUE_WORDS
    raise invalid_value_error(name, value, "True or False")


def choice_validator(*words: str) -> Validator[str]:
    """Return a validator for a setting that is one of ``words``, in any letter case."""

    def validate(value: object, name: str) -> str:
        if isinstance(value, str) and (word := match_ignoring_case(value, words)) is not None:
            return word
        raise invalid_value_error(name, value, format_choices(words))

    return validate


def string_validator(*, maximum: int) -> Validator[str]:
    """Return a validator for a string of 1 to ``maximum`` characters.

    The validator strips the string first.
    """

    def validate(value: object, name: str) -> str:
        if isinstance(value, str) and 1 <= len(strip_invisible(value)) <= maximum:
            return strip_invisible(value)
        raise invalid_value_error(name, value, f"a string of 1 to {maximum} characters")

    return validate


def validate_dotted_path(value: object, name: str) -> DottedPath:
    """Read the import path of a function, without importing it."""
    if isinstance(value, str) and strip_invisible(value):
        return DottedPath(strip_invisible(value))
    raise invalid_value_error(name, value, 'a dotted path, such as "shop.services.register"')


def validate_dotted_paths(value: object, name: str) -> tuple[DottedPath, ...]:
    """Read a list of import paths."""
    if isinstance(value, list | tuple):
        return tuple(validate_dotted_path(path, f"A path in {name}") for path in value)
    raise invalid_value_error(
        name, value, 'a list of dotted paths, such as ["shop.jobs.middleware"]'
    )


def allow_none[T](read: Validator[T]) -> Validator[T | None]:
    """Return a validator that accepts ``None``, and whatever the validator ``read`` accepts."""

    def validate_optional(value: object, name: str) -> T | None:
        if value is None:
            return None
        try:
            return read(value, name)
        except InvalidOption as error:
            if isinstance(value, str) and match_ignoring_case(value, ["none"]):
                return None
            raise InvalidOption(name, value, f"{error.hint}, or None") from None

    return validate_optional


def dict_validator[T](
    read: Validator[T], *, named: Validator[str], example: str
) -> Validator[Mapping[str, T]]:
    """Return a validator for a dict.

    It checks the values with ``read``, and the keys with ``named``.
    """

    def validate_mapping(value: object, name: str) -> Mapping[str, T]:
        if not isinstance(value, Mapping):
            raise invalid_value_error(name, value, f"a dict, such as {example}")
        values = (read(item, f'{name}["{key}"]') for key, item in value.items())
        keys = validate_dict_keys(value, named=named, within=name)
        return frozendict(zip(keys, values, strict=True))

    return validate_mapping


def validate_dict_keys(
    mapping: Mapping[object, object], *, named: Validator[str], within: str
) -> list[str]:
    """Return a dict's keys, validated by ``named``. Raises if two become the same name."""
    keys = [named(key, f"A name in {within}") for key in mapping]
    if len(set(keys)) < len(keys):
        raise invalid_value_error(within, list(mapping), "a dict that has each name once")
    return keys


def invalid_value_error(name: str, value: object, valid: str) -> InvalidOption:
    """Return the error for an invalid value. Its message ends with "must be ``valid``"."""
    return InvalidOption(name, value, f"must be {valid}")


def format_choices(words: Sequence[str]) -> str:
    """Return the words quoted and joined for a message: ``"a" or "b"``."""
    return " or ".join(f'"{word}"' for word in words)
