"""Finds the unfinished rows of a queryset that ``ctx.chunks`` cannot read by primary key.

Such a loop resumes at an offset, which is wrong once finished rows have left the query, as with
``filter(sent=False)``. So its saved position also describes the rows that are still to do, by their
number and checksums. A later attempt looks for exactly that sequence of rows.
"""

from collections.abc import Iterator, Sequence
from itertools import accumulate
from typing import Any, NamedTuple
from zlib import crc32

from django.db.models import QuerySet


class UnpageableRows:
    """The rows of a queryset from ``ctx.track()``, which are read all at once."""

    def __init__(self, queryset: QuerySet[Any]) -> None:
        self.queryset = queryset

    def __iter__(self) -> Iterator[Any]:
        return iter(self.queryset)

    def __len__(self) -> int:
        return len(self.queryset)


class Remainder(NamedTuple):
    """The number of the rows after an offset, their checksum, and the checksum of the first."""

    length: int
    digest: int
    first_digest: int


class RemainingRows:
    """Checksums of the rows after each offset. ``identities`` has a string for each row."""

    def __init__(self, identities: Sequence[str], *, query_digest: int) -> None:
        self._identities = identities
        self._query_digest = query_digest
        #: The checksum of the last n rows, by n.
        self._digests = list(accumulate(reversed(identities), _add_row, initial=query_digest))

    def after(self, offset: int) -> Remainder:
        """Describe the rows from ``offset`` on."""
        count = len(self._identities) - offset
        first_digest = _add_row(0, self._identities[offset]) if count else 0
        return Remainder(count, self._digests[count], first_digest)

    def find(self, description: Sequence[int] | None, *, expected_at: int) -> slice | None:
        """Return where the rows are that ``after`` has described, or ``None`` if they changed."""
        if description is None:
            return None
        count, digest, first = description
        if not count:
            return slice(0, 0) if digest == self._query_digest else None
        last_start = len(self._identities) - count
        # Rows may be equal, as with values("status"), so only the likeliest starts are tried: the
        # saved offset, the start that puts the rows at the end, and the first match of the first
        # row.
        starts = (n for n, row in enumerate(self._identities) if _add_row(0, row) == first)
        for start in (expected_at, last_start, next(starts, -1)):
            found = slice(start, start + count)
            if 0 <= start <= last_start and self.only(found).after(0).digest == digest:
                return found
        return None

    def only(self, rows: slice) -> RemainingRows:
        """Return the checksums of a part of the rows."""
        return RemainingRows(self._identities[rows], query_digest=self._query_digest)


def _add_row(digest: int, identity: str) -> int:
    return crc32(f"{identity}\0".encode(errors="replace"), digest)
