"""Validators for the kinds of values that settings take.

A validator takes a value and the name under which it was given. It returns the value in the form
that the code uses, and accepts that form as input too. For a wrong value, it raises an
``InvalidOption`` that says what is valid. Environment variables are strings, so a validator also
accepts a string that has only one meaning, such as ``"20"`` or ``"true"``.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from math import isfinite
from types import MappingProxyType
from typing import Final, TypeAlias, TypeVar

from backwave_django.core.durations import DIGITS, ZERO, as_duration
from backwave_django.core.errors import InvalidOption
from backwave_django.core.texts import same_word, trim

T = TypeVar("T")
Reader: TypeAlias = Callable[[object, str], T]

_NUMBER_PATTERN: Final = re.compile(rf"[-+]?{DIGITS}(\.\d+)?")
_TRUE_WORDS: Final = ("true", "yes", "on", "1")
_FALSE_WORDS: Final = ("false", "no", "off", "0")


class DottedPath(str):
    """The import path of a function. A system check verifies that it can be imported."""

    __slots__ = ()


def whole(*, minimum: int = 1, maximum: int | None = None) -> Reader[int]:
    """Return a validator for an integer from ``minimum`` to ``maximum``."""
    bounds = f", {minimum:,} or more" if maximum is None else f" from {minimum:,} to {maximum:,}"

    def validate(value: object, name: str) -> int:
        parsed = _parse_numeric_string(value)
        if type(parsed) is int and minimum <= parsed <= (parsed if maximum is None else maximum):
            return parsed
        raise refusal(name, value, f"a whole number{bounds}")

    return validate


def number(*, minimum: float, maximum: float | None = None) -> Reader[float]:
    """Return a validator for a finite number from ``minimum`` to ``maximum``."""
    bounds = f", {minimum:g} or more" if maximum is None else f" from {minimum:g} to {maximum:g}"

    def validate(value: object, name: str) -> float:
        parsed = _parse_numeric_string(value)
        if isinstance(parsed, int | float) and not isinstance(parsed, bool):
            with suppress(OverflowError):  # an integer that no float holds
                as_float = float(parsed)
                if isfinite(as_float) and minimum <= as_float <= (
                    as_float if maximum is None else maximum
                ):
                    return as_float
        raise refusal(name, value, f"a number{bounds}")

    return validate


def _parse_numeric_string(value: object) -> object:
    """Convert a string that spells a number. Return any other value unchanged."""
    match = _NUMBER_PATTERN.fullmatch(trim(value)) if isinstance(value, str) else None
    if match is None:
        return value
    return (float if match[1] else int)(match[0].replace(",", ""))


def duration(*, minimum: timedelta = ZERO) -> Reader[timedelta]:
    """Return a validator for a timedelta, a number of seconds or a string like ``5 min``."""
    return lambda value, name: as_duration(value, option=name, minimum=minimum)


def flag(value: object, name: str) -> bool:
    """Read ``True`` or ``False``, or a word such as ``"yes"``."""
    if isinstance(value, bool):
        return value
    if isinstance(value, str) and (word := same_word(value, _TRUE_WORDS + _FALSE_WORDS)):
        return word in _TRUE_WORDS
    raise refusal(name, value, "True or False")


def one_of(*words: str) -> Reader[str]:
    """Return a validator for a setting that is one of ``words``, in any letter case."""

    def validate(value: object, name: str) -> str:
        if isinstance(value, str) and (word := same_word(value, words)) is not None:
            return word
        raise refusal(name, value, format_choices(words))

    return validate


def text(*, maximum: int) -> Reader[str]:
    """Return a validator for a string of 1 to ``maximum`` characters.

    The validator strips the string first.
    """

    def validate(value: object, name: str) -> str:
        if isinstance(value, str) and 1 <= len(trim(value)) <= maximum:
            return trim(value)
        raise refusal(name, value, f"a text of 1 to {maximum} characters")

    return validate


def dotted_path(value: object, name: str) -> DottedPath:
    """Read the import path of a function, without importing it."""
    if isinstance(value, str) and trim(value):
        return DottedPath(trim(value))
    raise refusal(name, value, 'a dotted path, such as "shop.services.register"')


def dotted_paths(value: object, name: str) -> tuple[DottedPath, ...]:
    """Read a list of import paths."""
    if isinstance(value, list | tuple):
        return tuple(dotted_path(path, f"A path in {name}") for path in value)
    raise refusal(name, value, 'a list of dotted paths, such as ["shop.jobs.middleware"]')


def optional(read: Reader[T]) -> Reader[T | None]:
    """Return a validator that accepts ``None``, and whatever the validator ``read`` accepts."""

    def validate_optional(value: object, name: str) -> T | None:
        if value is None:
            return None
        try:
            return read(value, name)
        except InvalidOption as error:
            if isinstance(value, str) and same_word(value, ["none"]):
                return None
            raise InvalidOption(name, value, f"{error.hint}, or None") from None

    return validate_optional


def by_name(read: Reader[T], *, named: Reader[str], example: str) -> Reader[Mapping[str, T]]:
    """Return a validator for a dict.

    It checks the values with ``read``, and the keys with ``named``.
    """

    def validate_mapping(value: object, name: str) -> Mapping[str, T]:
        if not isinstance(value, Mapping):
            raise refusal(name, value, f"a dict, such as {example}")
        values = (read(item, f'{name}["{key}"]') for key, item in value.items())
        keys = names(value, named=named, within=name)
        return MappingProxyType(dict(zip(keys, values, strict=True)))

    return validate_mapping


def names(given: Mapping[object, object], *, named: Reader[str], within: str) -> list[str]:
    """Return a dict's keys, validated by ``named``. Raises if two become the same name."""
    keys = [named(key, f"A name in {within}") for key in given]
    if len(set(keys)) < len(keys):
        raise refusal(within, list(given), "a dict that has each name once")
    return keys


def refusal(name: str, value: object, valid: str) -> InvalidOption:
    """Return the error for an invalid value. Its message ends with "must be ``valid``"."""
    return InvalidOption(name, value, f"must be {valid}")


def format_choices(words: Sequence[str]) -> str:
    """Return the words quoted and joined for a message: ``"a" or "b"``."""
    return " or ".join(f'"{word}"' for word in words)
