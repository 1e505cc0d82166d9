"""Reads the values that a job's earlier attempts saved.

A job may have thousands of checkpoints, so they are read in batches, with few statements and
a bounded amount of memory.
"""

from collections.abc import Sequence
from functools import cached_property
from itertools import islice
from typing import Final, Protocol

from backwave_django.core.lifecycle.checkpoints import StoredCheckpoint, ValueKind, checkpoint_kind

#: One statement reads at most this many values, and stops after this many characters.
_MAX_VALUES_PER_READ: Final = 1_000
_MAX_CHARS_PER_READ: Final = 4 * 1024 * 1024
#: Values that were read ahead, but never asked for, are dropped beyond this size.
_MAX_PREFETCHED_CHARS: Final = 3 * _MAX_CHARS_PER_READ


class CheckpointReader(Protocol):
    """Reads the checkpoints of one job."""

    def read(self, names: Sequence[str] | None = None) -> Sequence[StoredCheckpoint]:
        """Return the checkpoints in ``names``, oldest first.

        With ``None``, this lists all checkpoints, without their values.
        """


class CheckpointReadCache:
    """A read-ahead cache of the checkpoints that a job's earlier attempts have saved.

    A replay asks for them in about the order in which they were saved. So each statement also
    reads the values that follow, and each value is dropped once it was asked for.
    """

    def __init__(self, source: CheckpointReader) -> None:
        self._source = source
        self._prefetched: dict[str, StoredCheckpoint] = {}
        #: The rows whose values have not been fetched yet.
        self._unread: dict[str, StoredCheckpoint] = {}

    @cached_property
    def rows(self) -> dict[str, StoredCheckpoint]:
        """All checkpoints by name, oldest first, without their values."""
        rows_by_name = {row.name: row for row in self._source.read()}
        self._unread = {name: row for name, row in rows_by_name.items() if row.size}
        return rows_by_name

    def take(self, name: str) -> StoredCheckpoint | None:
        """Return a checkpoint with its value, or ``None``. The value leaves the cache."""
        row = self.rows.get(name)
        if row is None or not row.size:
            return row
        if name not in self._prefetched:
            self._prefetch_from(row)
        return self._prefetched.pop(name, None)

    def _prefetch_from(self, first: StoredCheckpoint) -> None:
        if sum(row.size for row in self._prefetched.values()) > _MAX_PREFETCHED_CHARS:
            self._prefetched.clear()
        # Read ahead the rows that were saved later. The pieces of an input that was too large for a
        # payload are stored as checkpoints too, and are left out.
        later_rows = (
            row
            for row in self._unread.values()
            if row.id > first.id and checkpoint_kind(row.name) is not ValueKind.INPUT
        )
        names = [first.name]
        size = first.size
        for row in islice(later_rows, _MAX_VALUES_PER_READ):
            if (size := size + row.size) > _MAX_CHARS_PER_READ:
                break
            names.append(row.name)
        self._prefetched |= {row.name: row for row in self._source.read(names)}
        for name in names:
            self._unread.pop(name, None)
