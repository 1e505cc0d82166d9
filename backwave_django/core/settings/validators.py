"""The kinds of values that settings take.

A reader takes a value and the name under which it was given. It returns the value in the form that
the code uses, and accepts that form as input too. For a wrong value, it raises an ``InvalidOption``
that says what is valid. Environment variables are texts, so a reader also takes a text that has one
meaning: ``"20"``, ``"true"``.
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

_NUMBER: Final = re.compile(rf"[-+]?{DIGITS}(\.\d+)?")
_TRUE: Final = ("true", "yes", "on", "1")
_FALSE: Final = ("false", "no", "off", "0")


class DottedPath(str):
    """The import path of a function. A system check verifies that it can be imported."""

    __slots__ = ()


def whole(*, minimum: int = 1, maximum: int | None = None) -> Reader[int]:
    """Return a validator for a setting that is a whole number from ``minimum`` to ``maximum``."""
    bounds = f", {minimum:,} or more" if maximum is None else f" from {minimum:,} to {maximum:,}"

    def read(value: object, name: str) -> int:
        found = _as_number(value)
        if type(found) is int and minimum <= found <= (found if maximum is None else maximum):
            return found
        raise refusal(name, value, f"a whole number{bounds}")

    return read


def number(*, minimum: float, maximum: float | None = None) -> Reader[float]:
    """Return a validator for a setting that is a finite number from ``minimum`` to ``maximum``."""
    bounds = f", {minimum:g} or more" if maximum is None else f" from {minimum:g} to {maximum:g}"

    def read(value: object, name: str) -> float:
        given = _as_number(value)
        if isinstance(given, int | float) and not isinstance(given, bool):
            with suppress(OverflowError):  # a whole number that no float holds
                found = float(given)
                if isfinite(found) and minimum <= found <= (found if maximum is None else maximum):
                    return found
        raise refusal(name, value, f"a number{bounds}")

    return read


def _as_number(value: object) -> object:
    """Convert a text that spells a number. Return any other value unchanged."""
    found = _NUMBER.fullmatch(trim(value)) if isinstance(value, str) else None
    if found is None:
        return value
    return (float if found[1] else int)(found[0].replace(",", ""))


def duration(*, minimum: timedelta = ZERO) -> Reader[timedelta]:
    """Return a validator for a setting that is a timedelta, seconds or a text like ``5 min``."""
    return lambda value, name: as_duration(value, option=name, minimum=minimum)


def flag(value: object, name: str) -> bool:
    """Read ``True`` or ``False``, or a word such as ``"yes"``."""
    if isinstance(value, bool):
        return value
    if isinstance(value, str) and (word := same_word(value, _TRUE + _FALSE)):
        return word in _TRUE
    raise refusal(name, value, "True or False")


def one_of(*words: str) -> Reader[str]:
    """Return a validator for a setting that is one of ``words``, in any letter case."""

    def read(value: object, name: str) -> str:
        if isinstance(value, str) and (word := same_word(value, words)) is not None:
            return word
        raise refusal(name, value, format_choices(words))

    return read


def text(*, maximum: int) -> Reader[str]:
    """Return a validator that strips a text setting, and accepts 1 to ``maximum`` characters."""

    def read(value: object, name: str) -> str:
        if isinstance(value, str) and 1 <= len(trim(value)) <= maximum:
            return trim(value)
        raise refusal(name, value, f"a text of 1 to {maximum} characters")

    return read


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

    def read_optional(value: object, name: str) -> T | None:
        if value is None:
            return None
        try:
            return read(value, name)
        except InvalidOption as error:
            if isinstance(value, str) and same_word(value, ["none"]):
                return None
            raise InvalidOption(name, value, f"{error.hint}, or None") from None

    return read_optional


def by_name(read: Reader[T], *, named: Reader[str], example: str) -> Reader[Mapping[str, T]]:
    """Return a validator for a dict, which checks values with ``read`` and keys with ``named``."""

    def read_all(value: object, name: str) -> Mapping[str, T]:
        if not isinstance(value, Mapping):
            raise refusal(name, value, f"a dict, such as {example}")
        found = (read(each, f'{name}["{key}"]') for key, each in value.items())
        keys = names(value, named=named, within=name)
        return MappingProxyType(dict(zip(keys, found, strict=True)))

    return read_all


def names(given: Mapping[object, object], *, named: Reader[str], within: str) -> list[str]:
    """Return a dict's keys, validated by ``named``. Raises if two become the same name."""
    found = [named(key, f"A name in {within}") for key in given]
    if len(set(found)) < len(found):
        raise refusal(within, list(given), "a dict that has each name once")
    return found


def refusal(name: str, value: object, valid: str) -> InvalidOption:
    """Return the error for an invalid value. Its message ends with "must be ``valid``"."""
    return InvalidOption(name, value, f"must be {valid}")


def format_choices(words: Sequence[str]) -> str:
    """Return the words quoted and joined for a message: ``"a" or "b"``."""
    return " or ".join(f'"{word}"' for word in words)
