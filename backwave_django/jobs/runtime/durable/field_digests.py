"""Checks that ``chunks()`` gets the same rows again, if they are compound, such as tuples or dicts.

Their values may change between attempts: the job updates them, or somebody corrects a line. That
must not be taken for rows that have moved. So each field has its own digest, and a loop continues
only if a *key* is unchanged: a field that differs from row to row. A counter such as that of
``enumerate`` looks like a key wherever the rows have moved, so it needs more evidence.
"""

import re
from collections import deque
from collections.abc import Iterable, Mapping, MappingView, Sequence, Set, Sized
from contextlib import suppress
from itertools import pairwise, zip_longest
from typing import Any, Final, NamedTuple
from zlib import crc32

from django.db.models import Model

#: Further fields count as one, so that a position stays small.
_MAX_FIELDS: Final = 64
_MAX_NESTING_DEPTH: Final = 2
#: How many rows on each side of a position are compared whole, and how many are searched for keys.
_NEIGHBOR_ROWS_COMPARED: Final = 8
_KEY_SEARCH_SAMPLE_ROWS: Final = 200
#: Stands for a value whose text differs in each process.
_UNSTABLE_VALUE_PLACEHOLDER: Final = "\0"
#: Sources that add no counter of their own to the rows.
_CSV_READER_NAMES: Final = frozenset({"DictReader", "reader"})
_SOURCES_WITHOUT_COUNTER: Final = _CSV_READER_NAMES | {"QuerySet._iterator"}


class RowComparison(NamedTuple):
    """Whether a resumed loop has other rows than before, or else why that cannot be ruled out."""

    rows_differ: bool = False
    uncertainty: str | None = None


class FieldDigests:
    """A digest for each field of the rows that ``ctx.chunks`` has read.

    A later attempt uses them to recognize the same rows.
    """

    def __init__(self, source: Iterable[Any]) -> None:
        self._source = source
        is_in_memory = isinstance(source, list | tuple | dict | MappingView | deque)
        self._length = len(source) if is_in_memory and isinstance(source, Sized) else None
        # Reading ahead in any other source could run its code before the chunk is committed.
        self._indexable_source = list(source) if isinstance(source, MappingView | deque) else source
        self._count = 0
        self._field_digests: list[int] = []
        self._recent_rows: deque[list[str]] = deque(maxlen=_KEY_SEARCH_SAMPLE_ROWS)

    def add(self, row: object) -> None:
        """Add the next row of the loop to the digests."""
        fields = _row_to_field_strings(row)
        pairs = zip_longest(fields, self._field_digests)
        self._field_digests = [
            _crc32_of_string(field or "", previous_digest or 0) for field, previous_digest in pairs
        ]
        self._recent_rows.append(fields)
        self._count += 1

    def state(self) -> dict[str, Any]:
        """Return the digests of the rows read so far.

        They are saved with the loop's position.
        """
        next_rows_digest = None
        if isinstance(self._indexable_source, list | tuple):
            rows = self._indexable_source[self._count : self._count + _NEIGHBOR_ROWS_COMPARED]
            next_rows_digest = _crc32_of_string(repr([_row_to_field_strings(row) for row in rows]))
        last_rows_digest = _crc32_of_string(
            repr(list(self._recent_rows)[-_NEIGHBOR_ROWS_COMPARED:])
        )
        return {
            "fields": self._field_digests,
            "last": last_rows_digest,
            "next": next_rows_digest,
            "length": self._length,
        }

    def compare_with_saved(
        self, saved: Mapping[str, Any], next_rows: Sequence[Any]
    ) -> RowComparison:
        """Compare the rows read so far with the digests that an earlier attempt has ``saved``.

        ``next_rows`` are the rows with which the loop would continue.
        """
        current = self.state()
        rows = [
            *self._recent_rows,
            *map(_row_to_field_strings, next_rows[:_KEY_SEARCH_SAMPLE_ROWS]),
        ]
        columns = list(zip_longest(*rows, fillvalue=""))
        # A key is a field whose digest is unchanged, and whose values all differ.
        key_columns = [
            column
            for column, old, new in zip(columns, saved["fields"], current["fields"], strict=False)
            if old == new and len(set(column)) == len(column)
        ]
        if isinstance(self._source, enumerate):
            key_columns = key_columns[1:]  # The first one is the counter of ``enumerate``.
        has_own_key = not all(map(_is_counter_column, key_columns))
        has_shrunk = self._length is not None and self._length < (saved["length"] or 0)
        if current["fields"] == saved["fields"]:
            # Equal digests prove nothing if the rows have no key, and either all look alike or
            # have values that cannot be compared.
            are_rows_identical = len(rows) > 1 and all(row == rows[0] for row in rows)
            if has_own_key or not (
                are_rows_identical
                or any(_UNSTABLE_VALUE_PLACEHOLDER in "".join(row) for row in rows)
            ):
                return RowComparison(rows_differ=False)
            if has_shrunk:
                return RowComparison(rows_differ=True)
            return RowComparison(uncertainty="these rows cannot be compared")
        # Some values have changed. The loop continues only if the source has not shrunk, and a key
        # or the rows around the position show that the rows are still in their places.
        has_same_neighbors = (
            current["last"] == saved["last"] or saved["next"] == current["next"] is not None
        )
        source_name = getattr(self._source, "__qualname__", type(self._source).__name__)
        # ``zip`` may pair the rows with a sequence that stays the same however they move.
        is_key_credible = has_own_key and source_name != "zip"
        has_unchanged_key = bool(key_columns) and (
            has_same_neighbors or is_key_credible or source_name in _SOURCES_WITHOUT_COUNTER
        )
        if not has_shrunk and (
            has_unchanged_key or (has_same_neighbors and source_name in _CSV_READER_NAMES)
        ):
            return RowComparison(uncertainty="values in the processed rows have changed")
        return RowComparison(rows_differ=True)


def _crc32_of_string(text: str, previous_digest: int = 0) -> int:
    return crc32(f"{text}\0".encode(errors="replace"), previous_digest)


def _is_counter_column(column: Sequence[str]) -> bool:
    """Return whether the numbers in a column change by the same amount from row to row."""
    with suppress(ValueError):
        numbers = [int(re.sub(r"\D", "", text)) for text in column]  # also of "INV-7"
        return len({b - a for a, b in pairwise(numbers)}) <= 1
    return False


def _row_to_field_strings(row: object) -> list[str]:
    """Return a row's fields as strings.

    Rows that are nested in a tuple, as ``zip`` produces them, are flattened.
    """
    fields: list[str] = []
    for member in _get_member_values(row) or [row]:
        inner = _get_member_values(member) if isinstance(row, tuple) else None
        fields += map(_to_stable_string, inner or [member])
    if len(fields) > _MAX_FIELDS:
        fields[_MAX_FIELDS:] = [" ".join(fields[_MAX_FIELDS:])]
    return fields


def _get_member_values(value: Any) -> Sequence[Any] | None:
    """Return the values in a container or an object, in a stable order.

    Returns ``None`` for a scalar.
    """
    if isinstance(value, str | int | float | None):
        return None
    if isinstance(value, list | tuple):
        return value
    if isinstance(value, Model):
        # A default that is computed, such as a UUID, differs in each attempt.
        concrete_fields = value._meta.concrete_fields  # noqa: SLF001 - Django's API
        fields = [
            field
            for field in concrete_fields
            if not (field.has_default() and callable(field.default))
        ]
        return [vars(value).get(field.attname) for field in fields] if value._state.adding else None  # noqa: SLF001 - Django's API
    if isinstance(value, Mapping):
        return [value[key] for key in sorted(value, key=str)]
    value_type: Any = type(value)
    # An object without a ``repr()`` of its own, or a dataclass or the like, is read by its
    # attributes.
    if value_type.__repr__ is object.__repr__ or hasattr(value_type, "__match_args__"):
        names = getattr(value, "__dict__", ()) or getattr(value, "__slots__", ())
        return [getattr(value, name, None) for name in sorted(names)]
    return None


def _to_stable_string(value: Any, depth: int = 0) -> str:
    if isinstance(value, str | int | float | None):
        return str(value)
    if depth > _MAX_NESTING_DEPTH:
        return _UNSTABLE_VALUE_PLACEHOLDER
    if isinstance(value, Set):
        return str(sorted(_to_stable_string(member, depth + 1) for member in value))
    if (members := _get_member_values(value)) is not None and (members or isinstance(value, Sized)):
        return f"({' '.join(_to_stable_string(member, depth + 1) for member in members)})"
    if isinstance(value, Model):
        return f"row {value.pk}"
    text = _UNSTABLE_VALUE_PLACEHOLDER
    with suppress(Exception):  # The job itself may never ask for this text.
        # The text of a queryset would cost a query.
        text = _UNSTABLE_VALUE_PLACEHOLDER if hasattr(type(value), "values_list") else repr(value)
    return _UNSTABLE_VALUE_PLACEHOLDER if " at 0x" in text else text
