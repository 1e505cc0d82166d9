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
from typing import Any, Final
from zlib import crc32

from django.db.models import Model

#: Further fields count as one, so that a position stays small.
_MOST_FIELDS: Final = 64
_MOST_DEPTH: Final = 2
#: How many rows on each side of a position are compared whole, and how many are searched for keys.
_NEAR: Final = 8
_SAMPLE: Final = 200
#: Stands for a value whose text differs in each process.
_OPAQUE: Final = "\0"
#: Sources that add no counter of their own to the rows.
_FILES: Final = frozenset({"DictReader", "reader"})
_DIRECT: Final = _FILES | {"QuerySet._iterator"}


class Fingerprint:
    """Checksums of the rows that ``ctx.chunks`` has read, to recognize them in a later attempt."""

    def __init__(self, source: Iterable[Any]) -> None:
        self._source = source
        is_held = isinstance(source, list | tuple | dict | MappingView | deque)
        self._length = len(source) if is_held and isinstance(source, Sized) else None
        # Reading ahead in any other source could run its code before the chunk is committed.
        self._listed = list(source) if isinstance(source, MappingView | deque) else source
        self._count = 0
        self._fields: list[int] = []
        self._recent: deque[list[str]] = deque(maxlen=_SAMPLE)

    def add(self, row: object) -> None:
        """Add the next row of the loop to the checksums."""
        fields = _fields_of(row)
        pairs = zip_longest(fields, self._fields)
        self._fields = [_digest(text or "", before or 0) for text, before in pairs]
        self._recent.append(fields)
        self._count += 1

    def state(self) -> dict[str, Any]:
        """Return the checksums of the rows read so far, to be saved with the loop's position."""
        ahead = None
        if isinstance(self._listed, list | tuple):
            rows = self._listed[self._count : self._count + _NEAR]
            ahead = _digest(repr([_fields_of(row) for row in rows]))
        last = _digest(repr(list(self._recent)[-_NEAR:]))
        return {"fields": self._fields, "last": last, "next": ahead, "length": self._length}

    def doubt(self, saved: Mapping[str, Any], following: Sequence[Any]) -> str | None:
        """Compare the rows read so far with the checksums that an earlier attempt has ``saved``.

        Returns ``""`` if they are the same rows, ``None`` if they are not, and otherwise the reason
        why that is uncertain. ``following`` are the rows with which the loop would continue.
        """
        now = self.state()
        rows = [*self._recent, *map(_fields_of, following[:_SAMPLE])]
        columns = list(zip_longest(*rows, fillvalue=""))
        keys = [
            column
            for column, old, new in zip(columns, saved["fields"], now["fields"], strict=False)
            if old == new and len(set(column)) == len(column)
        ][isinstance(self._source, enumerate) :]
        has_own_key = not all(map(_is_counter, keys))
        has_shrunk = self._length is not None and self._length < (saved["length"] or 0)
        if now["fields"] == saved["fields"]:
            is_alike = len(rows) > 1 and all(row == rows[0] for row in rows)
            if has_own_key or not (is_alike or any(_OPAQUE in "".join(row) for row in rows)):
                return ""
            return None if has_shrunk else "these rows cannot be compared"
        is_in_place = now["last"] == saved["last"] or saved["next"] == now["next"] is not None
        kind = getattr(self._source, "__qualname__", type(self._source).__name__)
        is_likely = has_own_key and kind != "zip"
        is_keyed = bool(keys) and (is_in_place or is_likely or kind in _DIRECT)
        if not has_shrunk and (is_keyed or (is_in_place and kind in _FILES)):
            return "values in the processed rows have changed"
        return None


def _digest(text: str, before: int = 0) -> int:
    return crc32(f"{text}\0".encode(errors="replace"), before)


def _is_counter(column: Sequence[str]) -> bool:
    with suppress(ValueError):
        numbers = [int(re.sub(r"\D", "", text)) for text in column]  # also of "INV-7"
        return len({b - a for a, b in pairwise(numbers)}) <= 1
    return False


def _fields_of(row: object) -> list[str]:
    """Return a row's fields as texts. Rows nested in a tuple, as by ``zip``, are flattened."""
    fields: list[str] = []
    for member in _members(row) or [row]:
        inner = _members(member) if isinstance(row, tuple) else None
        fields += map(_text, inner or [member])
    if len(fields) > _MOST_FIELDS:
        fields[_MOST_FIELDS:] = [" ".join(fields[_MOST_FIELDS:])]
    return fields


def _members(value: Any) -> Sequence[Any] | None:
    """Return the values in a container or object, in a stable order, or ``None`` for a scalar."""
    if isinstance(value, str | int | float | None):
        return None
    if isinstance(value, list | tuple):
        return value
    if isinstance(value, Model):
        # A default that is computed, such as a UUID, differs in each attempt.
        known = value._meta.concrete_fields  # noqa: SLF001 - Django's API
        fields = [each for each in known if not (each.has_default() and callable(each.default))]
        return [vars(value).get(each.attname) for each in fields] if value._state.adding else None  # noqa: SLF001 - Django's API
    if isinstance(value, Mapping):
        return [value[key] for key in sorted(value, key=str)]
    kind: Any = type(value)
    if kind.__repr__ is object.__repr__ or hasattr(kind, "__match_args__"):
        names = getattr(value, "__dict__", ()) or getattr(value, "__slots__", ())
        return [getattr(value, name, None) for name in sorted(names)]
    return None


def _text(value: Any, depth: int = 0) -> str:
    if isinstance(value, str | int | float | None):
        return str(value)
    if depth > _MOST_DEPTH:
        return _OPAQUE
    if isinstance(value, Set):
        return str(sorted(_text(each, depth + 1) for each in value))
    if (members := _members(value)) is not None and (members or isinstance(value, Sized)):
        return f"({' '.join(_text(each, depth + 1) for each in members)})"
    if isinstance(value, Model):
        return f"row {value.pk}"
    text = _OPAQUE
    with suppress(Exception):  # The job itself may never ask for this text.
        # The text of a queryset would cost a query.
        text = _OPAQUE if hasattr(type(value), "values_list") else repr(value)
    return _OPAQUE if " at 0x" in text else text
