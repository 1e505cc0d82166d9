"""The proof of what ran and when: fixed-size records, each appended by one write.

Fixed size, so that counting them while a worker runs is a look at the size of the file. The clock
is CLOCK_MONOTONIC, which all processes of a machine share.
"""

import os
import struct
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

RECORD = struct.Struct("<B3xId")
START, END = 1, 2


class Entry(NamedTuple):
    """One record: a body of job number ``job`` began (``START``) or returned (``END``)."""

    kind: int
    job: int
    at: float


class Ledger:
    """The file that ``BENCH_LEDGER`` names. Opened at first use, in each process on its own."""

    def __init__(self, path: str | None = None) -> None:
        self.path = Path(path or os.environ["BENCH_LEDGER"])
        self._fd: int | None = None

    def write(self, kind: int, job: int, *others: int) -> None:
        """Append one record for each job."""
        if self._fd is None:
            self._fd = os.open(self.path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
        now = time.clock_gettime(time.CLOCK_MONOTONIC)
        os.write(self._fd, b"".join([RECORD.pack(kind, each, now) for each in (job, *others)]))

    def clear(self) -> None:
        """Empty the file."""
        self.path.write_bytes(b"")

    def count(self) -> int:
        """Return how many records were written."""
        return self.path.stat().st_size // RECORD.size

    def entries(self) -> Iterator[Entry]:
        """Iterate over all records in the order they were written."""
        return map(Entry._make, RECORD.iter_unpack(self.path.read_bytes()))

    def has_each_run_once(self, count: int) -> bool:
        """Return whether ``count`` jobs have ended, and none of them twice."""
        ends = [entry.job for entry in self.entries() if entry.kind == END]
        return len(ends) == count == len(set(ends))
