"""Reads numbers, dates and the like in the spellings that people type, as Django's forms do."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cache
from typing import Any, Final
from uuid import UUID

from django import forms

from backwave_django.core.durations import as_duration
from backwave_django.core.errors import InvalidOption
from backwave_django.core.settings.validators import validate_bool
from backwave_django.jobs.payload.documents import WrittenFloat
from backwave_django.jobs.payload.typed.type_forms import unfreeze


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
    unfreeze(date): forms.DateField,
    unfreeze(datetime): forms.DateTimeField,
    time: forms.TimeField,
    timedelta: DurationField,
}
SPELLED_TYPES: Final = frozenset({str, bool, *FIELD_CLASS_BY_TYPE})


@cache
def _get_field(cls: Any) -> forms.Field:
    return FIELD_CLASS_BY_TYPE[cls]()


def read_scalar(value: Any, cls: Any) -> Any:
    """Convert a value to ``cls``, which is one of ``SPELLED_TYPES``.

    Returns ``None`` if the value is invalid, or if converting it would change its meaning. A
    datetime without an offset is in the current time zone.
    """
    if type(value) is cls:
        return value
    if cls is str:  # Any number but an integer would lose its spelling.
        return str(value) if type(value) is int else None
    if value is None or isinstance(value, list | tuple | dict):
        return None
    # JSON such as ``1e3`` is read as a float, but may stand for an exact integer.
    if cls is int and type(value) is WrittenFloat and Decimal(value.text) == int(value):
        return int(value)
    try:
        if cls is bool:
            return validate_bool(str(value), "")
        converted = _get_field(cls).clean(str(value))
    except forms.ValidationError, InvalidOption:
        if cls is time and type(value) is str:  # Django's field takes no offset from UTC.
            with suppress(ValueError):
                return time.fromisoformat(value) if ":" in value else None
        return None
    has_lost_digits = cls is float and type(value) is int and converted != value
    return None if has_lost_digits else converted
