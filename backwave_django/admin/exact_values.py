"""Converts a form's JSON to the annotated types, but never to another value.

Whatever JSON has no form for passes unchanged, because only the job function can judge it. That
includes dataclasses, enums and models, which ``operations.json_arguments`` converts afterwards.
Tuples and sets stay lists, and the keys of an object stay strings.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, NotRequired, Required, is_typeddict
from uuid import UUID

from django import forms

from backwave_django.core.durations import as_duration
from backwave_django.core.errors import InvalidOption
from backwave_django.core.settings.validators import validate_bool
lazy from backwave_django.jobs.payload.typed.annotations import (
    resolve_annotations,
    split_generic,
    unwrap_alias,
)


class DurationField(forms.DurationField):
    """A field that accepts durations such as ``30m`` as well as Django's formats."""

    def to_python(self, value: Any) -> timedelta | None:
        """Return the duration that the text stands for."""
        try:
            return as_duration(value, option="")
        except InvalidOption:
            return super().to_python(value)


class DecimalField(forms.DecimalField):
    """A field for which ``1.00`` is not the same as ``1.0``."""

    def has_changed(self, initial: Any, data: Any) -> bool:
        """Return whether the digits differ from those that were shown."""
        return super().has_changed(initial, data) or (
            initial is not None and str(self.to_python(initial)) != str(self.to_python(data))
        )


#: The field that reads each type from text.
FIELD_CLASS_BY_TYPE: Final[Mapping[object, Callable[..., forms.Field]]] = {
    int: forms.IntegerField,
    float: forms.FloatField,
    Decimal: DecimalField,
    UUID: forms.UUIDField,
    date: forms.DateField,
    datetime: forms.DateTimeField,
    time: forms.TimeField,
    timedelta: DurationField,
}


class InexactValue(Exception):
    """Raised for a value that is not of the annotated type, and can't become it unharmed."""


def convert_exactly(value: Any, annotation: Any) -> Any:
    """Return a value as the annotated type. Raises ``InexactValue``."""
    if (target := unwrap_alias(annotation)) is not annotation:
        return convert_exactly(value, target)
    origin, parameters = split_generic(NoneType if annotation is None else annotation)
    if origin in {Annotated, Required, NotRequired}:
        return convert_exactly(value, parameters[0])
    if origin is UnionType:
        return _convert_to_union(value, parameters)
    if origin is Literal:
        return _check_literal(value, parameters)
    if origin in {NoneType, str, bool, *FIELD_CLASS_BY_TYPE}:
        return _convert_scalar(value, origin)
    return _convert_container(value, origin, parameters)


def _convert_to_union(value: Any, members: Collection[Any]) -> Any:
    """Return the value as it is if a member allows that, or else as the first that it can be."""
    if type(value) is int and float in members:
        return value
    candidates = []
    for member in members:
        with suppress(InexactValue):
            candidates.append(convert_exactly(value, member))
    if not candidates:
        raise InexactValue
    # Unlike ==, repr() tells 1 from True.
    return value if repr(value) in map(repr, candidates) else candidates[0]


def _check_literal(value: Any, allowed: Collection[Any]) -> Any:
    is_allowed = any(type(each) is type(value) and each == value for each in allowed)
    if is_allowed or any(isinstance(each, Enum) for each in allowed):
        return value
    raise InexactValue


def _convert_scalar(value: Any, cls: type) -> Any:
    if type(value) is cls:
        return value
    if cls is str and type(value) is int:  # Any other number would lose its spelling.
        return str(value)
    if cls in {NoneType, str} or value is None or isinstance(value, list | dict):
        raise InexactValue
    try:
        if cls is bool:
            return validate_bool(str(value), "")
        converted = FIELD_CLASS_BY_TYPE[cls]().clean(str(value))
    except forms.ValidationError, InvalidOption:
        raise InexactValue from None
    if cls is float and type(value) is int and converted != value:
        raise InexactValue
    return converted


def _convert_container(value: Any, origin: Any, parameters: tuple[Any, ...]) -> Any:
    if is_typeddict(origin):
        types = resolve_annotations(origin)
        return _convert_values(value, lambda key: types.get(key, Any))
    is_standard = getattr(origin, "__module__", "") in {
        "builtins",
        "collections",
        "collections.abc",
    }
    if not (is_standard and isinstance(origin, type) and issubclass(origin, Iterable)):
        return value
    if issubclass(origin, bytes | bytearray):
        return value
    if issubclass(origin, Mapping):
        return _convert_values(value, lambda _key: parameters[1] if parameters[1:] else Any)
    if isinstance(value, list):
        return _convert_items(value, origin, parameters)
    if not isinstance(value, origin):  # A string is a ``Sequence[str]``, for example.
        raise InexactValue
    _convert_items(list(value), origin, parameters)
    return value


def _convert_values(value: Any, get_type: Callable[[str], Any]) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise InexactValue
    return {key: convert_exactly(item, get_type(key)) for key, item in value.items()}


def _convert_items(items: list[Any], origin: type, parameters: tuple[Any, ...]) -> list[Any]:
    if not parameters:
        return items
    if origin is not tuple or parameters[-1] is ...:
        return [convert_exactly(item, parameters[0]) for item in items]
    if len(items) != len(parameters):
        raise InexactValue
    return list(map(convert_exactly, items, parameters, strict=True))
