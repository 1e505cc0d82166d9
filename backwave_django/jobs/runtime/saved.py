"""Reads the values that a job's earlier attempts saved.

It uses few statements and a bounded amount of memory.
"""

from collections.abc import Sequence
from functools import cached_property
from itertools import islice
from typing import Final, Protocol

from backwave_django.core.lifecycle.checkpoints import INPUT_PREFIX, SavedValue

#: One statement reads at most this many values, and stops after this many characters.
_MAX_VALUES_PER_READ: Final = 1_000
_MOST_CHARS: Final = 4 * 1024 * 1024
#: Values that were read ahead, but never asked for, are dropped beyond this size.
_MAX_PREFETCHED_CHARS: Final = 3 * _MOST_CHARS


class Source(Protocol):
    """Reads the checkpoints of one job."""

    def read(self, names: Sequence[str] | None = None) -> Sequence[SavedValue]:
        """Return the checkpoints in ``names``, oldest first.

        With ``None``, this lists all checkpoints, without their values.
        """


class SavedValues:
    """A read-ahead cache of the checkpoints that a job's earlier attempts have saved.

    A replay asks for them in about the order in which they were saved. So each statement also
    reads the values that follow, and each value is dropped once it was asked for.
    """

    def __init__(self, source: Source) -> None:
        self._source = source
        self._ahead: dict[str, SavedValue] = {}
        self._unread: dict[str, SavedValue] = {}

    @cached_property
    def rows(self) -> dict[str, SavedValue]:
        """All checkpoints by name, oldest first, without their values."""
        rows_by_name = {row.name: row for row in self._source.read()}
        self._unread = {name: row for name, row in rows_by_name.items() if row.size}
        return rows_by_name

    def take(self, name: str) -> SavedValue | None:
        """Return a checkpoint with its value, or ``None``."""
        row = self.rows.get(name)
        if row is None or not row.size:
            return row
        if name not in self._ahead:
            self._prefetch_from(row)
        return self._ahead.pop(name, None)

    def _prefetch_from(self, first: SavedValue) -> None:
        if sum(row.size for row in self._ahead.values()) > _MAX_PREFETCHED_CHARS:
            self._ahead.clear()
        later_rows = (
            row
            for row in self._unread.values()
            if row.id > first.id and not row.name.startswith(INPUT_PREFIX)
        )
        names, size = [first.name], first.size
        for row in islice(later_rows, _MAX_VALUES_PER_READ):
            if (size := size + row.size) > _MOST_CHARS:
                break
            names.append(row.name)
        self._ahead |= {row.name: row for row in self._source.read(names)}
        for name in names:
            self._unread.pop(name, None)
