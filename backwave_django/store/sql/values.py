"""Values on their way into a database and out of it. Rows are read by the names of columns."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime, tzinfo
from enum import Enum
from functools import lru_cache
from types import NoneType
from typing import Any, Final, TypeVar, get_args, get_type_hints
from uuid import UUID

from backwave_django.store.sql.statements import Statement

R = TypeVar("R", bound=tuple[Any, ...])
Converter = Callable[[Any], Any]

_PLAIN: Final = frozenset({str, int, float, bool, type(None)})


class Values:
    """Converts values for PostgreSQL, where psycopg handles UUIDs, times, booleans and arrays."""

    #: The converter of a column, by the type of the row's field.
    converters: Mapping[type, Converter] = {}

    def __init__(self) -> None:
        self._makers: dict[Statement[Any], Callable[[Sequence[Any]], Any]] = {}

    def bound(self, parameters: Mapping[str, object], names: Sequence[str]) -> Mapping[str, Any]:  # noqa: ARG002 - others pick them
        """Return the parameters for the driver. The statement uses only those in ``names``."""
        return parameters

    def rows(self, statement: Statement[R], cursor: Any) -> list[R]:
        """Fetch all rows from ``cursor``, as instances of the statement's row class."""
        found: list[R] = cursor.fetchall()
        if statement.rows is tuple:
            return list(found)
        make = self._makers.get(statement)
        if make is None:
            # Read this only now, because psycopg builds the description again on each access.
            columns = [each[0] for each in cursor.description]
            make = self._makers[statement] = row_maker(statement.rows, columns, self.converters)
        return list(map(make, found))

    def instant(self, value: Any) -> datetime:
        """Return a datetime that was read from the database as an aware one, assuming UTC."""
        found: datetime = value
        # Without USE_TZ Django reads instants without a zone; its connection's zone is UTC then
        # only if the project says so, which a system check asks for.
        return found if found.tzinfo is not None else found.replace(tzinfo=UTC)


class DjangosValues(Values):
    """Converts values for PostgreSQL on Django's cursors, which may return times without a zone."""

    def __init__(self) -> None:
        super().__init__()
        self.converters = {datetime: self.instant}


class TextValues(Values):
    """Converts values as Django stores them: UUIDs as hex, and times as text. Lists become JSON.

    ``zone`` is the zone that Django keeps instants in: UTC, unless the database's ``TIME_ZONE``
    says otherwise.
    """

    def __init__(self, zone: tzinfo | None = None) -> None:
        super().__init__()
        self._zone = UTC if zone is None else zone
        self._utc = self._zone is UTC or str(self._zone) == "UTC"
        # Many rows of one statement have the same instants.
        self._instant = lru_cache(maxsize=64)(self._write_instant)
        self.converters = {UUID: UUID, datetime: self.instant, bool: bool}

    def bound(self, parameters: Mapping[str, object], names: Sequence[str]) -> Mapping[str, Any]:
        """Return the ``parameters`` listed in ``names``, converted for the driver."""
        write = self.write
        return {
            name: value if type(value := parameters[name]) in _PLAIN else write(value)
            for name in names
        }

    def write(self, value: object) -> object:
        """Return ``value`` as the database keeps it."""
        if isinstance(value, UUID):
            return value.hex
        if isinstance(value, datetime):
            return self._instant(value)
        if isinstance(value, list | tuple):
            return json.dumps([self.write(each) for each in value])
        return str(value) if isinstance(value, str) else value

    def _write_instant(self, value: datetime) -> str:
        return str(value.astimezone(self._zone).replace(tzinfo=None))

    def instant(self, value: Any) -> datetime:
        """Return a stored time in UTC. ``value`` is a text, or a datetime that Django parsed."""
        if self._utc:
            if isinstance(value, str):
                return datetime.fromisoformat(value if value[-1:] == "Z" else value + "Z")
            parsed: datetime = value
            return parsed.replace(tzinfo=UTC)
        found: datetime = datetime.fromisoformat(value) if isinstance(value, str) else value
        return found.replace(tzinfo=found.tzinfo or self._zone).astimezone(UTC)


def row_maker(
    rows: type[R], columns: Sequence[str], converters: Mapping[type, Converter]
) -> Callable[[Sequence[Any]], R]:
    """Return a function that builds a row from a driver's tuple. Columns are named as the fields.

    The first field may be a named tuple itself: its columns come first.
    """
    kinds, make = _kinds(rows), _make_of(rows)
    first = next(iter(kinds.values()))
    if hasattr(first, "_fields"):
        _, *others = kinds.items()
        kinds, size, begin = _kinds(first) | dict(others), len(first._fields), _make_of(first)

        def make(row: Sequence[Any]) -> R:
            return rows(begin(row[:size]), *row[size:])

    assert list(kinds) == list(columns), f"{rows.__name__} is read from columns {list(columns)}"
    found = [
        (place, convert)
        for place, kind in enumerate(kinds.values())
        if (convert := _converter(kind, converters)) is not None
    ]

    def converted(row: Sequence[Any]) -> R:
        values = list(row)
        for place, convert in found:
            if values[place] is not None:
                values[place] = convert(values[place])
        return make(values)

    return converted if found else make


def _make_of(rows: type[R]) -> Callable[[Sequence[Any]], R]:
    make: Callable[[Sequence[Any]], R] = rows._make  # type: ignore[attr-defined]  # of named tuples
    return make


def _kinds(rows: type[Any]) -> dict[str, Any]:
    hints = get_type_hints(rows)
    return {name: hints[name] for name in rows._fields}


def _converter(kind: Any, converters: Mapping[type, Converter]) -> Converter | None:
    """Return the converter from a column to type ``kind``, which may be ``... | None``."""
    if NoneType in get_args(kind):
        (kind,) = [each for each in get_args(kind) if each is not NoneType]
    if isinstance(kind, type) and issubclass(kind, Enum):
        members = {member.value: member for member in kind}
        # A row may contain anything. A value that this release does not know reads as the first
        # member.
        first = next(iter(kind))
        return lambda value: members.get(value, first)
    # Subclasses count, because freezegun replaces ``datetime`` in modules with a class of its own.
    bases = (base for base in converters if isinstance(kind, type) and issubclass(kind, base))
    return converters.get(kind) or next((converters[base] for base in bases), None)
