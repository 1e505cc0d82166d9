"""Values on their way into a database and out of it.

Rows are read by the names of columns.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime, tzinfo
from enum import Enum
from functools import lru_cache
from types import NoneType
from typing import Any, Final, get_args, get_type_hints
from uuid import UUID

from backwave_django.store.sql.arrays import format_array_literal
from backwave_django.store.sql.statements import Statement

Converter = Callable[[Any], Any]

UNCONVERTED_TYPES: Final = frozenset({str, int, float, bool, type(None)})


class ValueConverter:
    """Converts values for PostgreSQL, where psycopg handles UUIDs, times, booleans and arrays."""

    #: The converter of a column, by the type of the row's field.
    converters: Mapping[type, Converter] = {}

    def __init__(self) -> None:
        self._row_factories: dict[Statement[Any], Callable[[Sequence[Any]], Any]] = {}

    def bind_parameters(
        self,
        parameters: Mapping[str, object],
        names: Sequence[str],  # noqa: ARG002 - subclasses use it
    ) -> Mapping[str, Any]:
        """Return the parameters for the driver.

        The statement uses only those in ``names``.
        """
        return parameters

    def rows[R: tuple[Any, ...]](self, statement: Statement[R], cursor: Any) -> list[R]:
        """Fetch all rows from ``cursor``, as instances of the statement's row class."""
        raw_rows: list[R] = cursor.fetchall()
        if statement.rows is tuple:
            return list(raw_rows)
        make = self._row_factories.get(statement)
        if make is None:
            # Read this only now, because psycopg builds the description again on each access.
            columns = [column[0] for column in cursor.description]
            make = self._row_factories[statement] = build_row_factory(
                statement.rows, columns, self.converters
            )
        return list(map(make, raw_rows))

    def to_aware_datetime(self, value: Any) -> datetime:
        """Return a datetime that was read from the database as an aware one, assuming UTC."""
        parsed: datetime = value
        # Without USE_TZ Django reads instants without a zone; its connection's zone is UTC then
        # only if the project says so, which a system check asks for.
        return parsed if parsed.tzinfo is not None else parsed.replace(tzinfo=UTC)


class DjangoValueConverter(ValueConverter):
    """Converts values for PostgreSQL on Django's cursors, which may return times without a zone."""

    def __init__(self) -> None:
        super().__init__()
        self.converters = {datetime: self.to_aware_datetime}

    def bind_parameters(
        self, parameters: Mapping[str, object], names: Sequence[str]
    ) -> Mapping[str, Any]:
        """Return the parameters for the driver, with lists of strings as array literals.

        psycopg would send the same untyped literal, but builds it item by item. Other lists are
        left to psycopg, which adds their types.
        """
        bound = dict(parameters)
        for name in names:
            value = parameters[name]
            if type(value) is list and value and type(value[0]) is str:
                bound[name] = format_array_literal(value)
        return bound


class StringValueConverter(ValueConverter):
    """Converts values as Django stores them: UUIDs as hex, and times as text. Lists become JSON.

    ``zone`` is the zone that Django keeps instants in: UTC, unless the database's ``TIME_ZONE``
    says otherwise.
    """

    def __init__(self, zone: tzinfo | None = None) -> None:
        super().__init__()
        self._zone = UTC if zone is None else zone
        self._is_utc = self._zone is UTC or str(self._zone) == "UTC"
        # Many rows of one statement have the same instants.
        self._format_datetime_cached = lru_cache(maxsize=64)(self._format_datetime)
        self.converters = {UUID: UUID, datetime: self.to_aware_datetime, bool: bool}

    def bind_parameters(
        self, parameters: Mapping[str, object], names: Sequence[str]
    ) -> Mapping[str, Any]:
        """Return the ``parameters`` listed in ``names``, converted for the driver."""
        write = self.to_database_value
        return {
            name: value if type(value := parameters[name]) in UNCONVERTED_TYPES else write(value)
            for name in names
        }

    def to_database_value(self, value: object) -> object:
        """Return ``value`` as the database keeps it."""
        if isinstance(value, UUID):
            return value.hex
        if isinstance(value, datetime):
            return self._format_datetime_cached(value)
        if isinstance(value, list | tuple):
            return json.dumps([self.to_database_value(item) for item in value])
        # This turns a subclass of ``str``, such as a member of an enumeration, into a plain string.
        return str(value) if isinstance(value, str) else value

    def _format_datetime(self, value: datetime) -> str:
        return str(value.astimezone(self._zone).replace(tzinfo=None))

    def to_aware_datetime(self, value: Any) -> datetime:
        """Return a stored time in UTC. ``value`` is a string, or a datetime that Django parsed."""
        if self._is_utc:
            if isinstance(value, str):
                return datetime.fromisoformat(value if value[-1:] == "Z" else value + "Z")
            parsed: datetime = value
            return parsed.replace(tzinfo=UTC)
        stored: datetime = datetime.fromisoformat(value) if isinstance(value, str) else value
        return stored.replace(tzinfo=stored.tzinfo or self._zone).astimezone(UTC)


def build_row_factory[R: tuple[Any, ...]](
    rows: type[R], columns: Sequence[str], converters: Mapping[type, Converter]
) -> Callable[[Sequence[Any]], R]:
    """Return a function that builds a row from a driver's tuple. Columns are named as the fields.

    The first field may be a named tuple itself: its columns come first.
    """
    field_types = _get_field_types(rows)
    make = _get_namedtuple_constructor(rows)
    first_type = next(iter(field_types.values()))
    # The first field is a named tuple, which takes the first ``size`` columns.
    if hasattr(first_type, "_fields"):
        _, *others = field_types.items()
        field_types = _get_field_types(first_type) | dict(others)
        size = len(first_type._fields)
        make_nested = _get_namedtuple_constructor(first_type)

        def make(row: Sequence[Any]) -> R:
            return rows(make_nested(row[:size]), *row[size:])

    assert list(field_types) == list(columns), (
        f"{rows.__name__} is read from columns {list(columns)}"
    )
    conversions = [
        (index, convert)
        for index, field_type in enumerate(field_types.values())
        if (convert := _find_column_converter(field_type, converters)) is not None
    ]

    def converted(row: Sequence[Any]) -> R:
        values = list(row)
        for index, convert in conversions:
            if values[index] is not None:
                values[index] = convert(values[index])
        return make(values)

    return converted if conversions else make


def _get_namedtuple_constructor[R: tuple[Any, ...]](rows: type[R]) -> Callable[[Sequence[Any]], R]:
    make: Callable[[Sequence[Any]], R] = rows._make  # type: ignore[attr-defined]  # of named tuples
    return make


def _get_field_types(rows: type[Any]) -> dict[str, Any]:
    hints = get_type_hints(rows)
    return {name: hints[name] for name in rows._fields}


def _find_column_converter(
    field_type: Any, converters: Mapping[type, Converter]
) -> Converter | None:
    """Return the converter from a column to type ``field_type``, which may be ``... | None``."""
    if NoneType in get_args(field_type):
        (field_type,) = [arg for arg in get_args(field_type) if arg is not NoneType]
    if isinstance(field_type, type) and issubclass(field_type, Enum):
        members = {member.value: member for member in field_type}
        # A row may contain anything. A value that this release does not know reads as the first
        # member.
        first = next(iter(field_type))
        return lambda value: members.get(value, first)
    # Subclasses count, because freezegun replaces ``datetime`` in modules with a class of its own.
    bases = (
        base for base in converters if isinstance(field_type, type) and issubclass(field_type, base)
    )
    return converters.get(field_type) or next((converters[base] for base in bases), None)
