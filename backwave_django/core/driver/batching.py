"""Which jobs take turns on few threads, and how long outcomes wait for each other.

Threads that all want the GIL pass it on at each call into a database driver. So small jobs that
mostly compute are *held back* until one of a few threads is free. Meanwhile a claim would only add
to those that wait, so outcomes are gathered, and each round trip carries a fuller batch.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Final
from uuid import UUID

from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.limits.keys import NO_LIMIT

#: How long outcomes wait after a claim. A batch for one thread has the shorter time.
GATHER: Final = timedelta(milliseconds=50)
GATHER_SHORT: Final = timedelta(milliseconds=15)
#: So many jobs for each thread keep it busy during a round trip.
RESERVE: Final = 3


class Batching:
    """The held-back jobs of one pump. ``threads`` says how many keep a core busy, by job type."""

    def __init__(self, *, pool_size: int) -> None:
        self._pool_size = pool_size
        self.threads: Mapping[str, int] = {}
        #: The end of the wait for outcomes; ``None`` while there is none.
        self.until: datetime | None = None
        self._held_back: set[UUID] = set()
        self._at_most_once: set[UUID] = set()
        self._reserve = 0

    def note_started(self, jobs: tuple[LeasedJob, ...]) -> None:
        """Note the ``at_most_once`` jobs, including those in a process of their own."""
        self._at_most_once.update([job.lease_id for job in jobs if job.at_most_once])

    def hold_back(self, jobs: list[LeasedJob], *, now: datetime) -> dict[UUID, int]:
        """Return the leases of those jobs that can wait, with the threads of each.

        A crash must cost such a job nothing, so it is not ``at_most_once``, and was not lost
        before. Nor does a wait suit a job with a deadline, or one under a limit.
        """
        known = self.threads
        held = {
            job.lease_id: known[job.wire_name]
            for job in jobs
            if job.wire_name in known
            and not (job.at_most_once or job.lost or job.deadline)
            and job.limit_key in {None, NO_LIMIT}
        }
        if held:
            self._held_back.update(held)
            threads = max(held.values())
            # One thread is done with its short jobs sooner than the database with a round trip.
            self._reserve = 0 if threads == 1 else self._reserve_for(threads)
            self.until = self.until or now + (GATHER_SHORT if threads == 1 else GATHER)
        return held

    def _reserve_for(self, threads: int) -> int:
        """Leave two thirds of a small pool for the batch, or each job would cost a round trip."""
        return max(threads, min(RESERVE * threads, self._pool_size // 3))

    def awaited(self) -> int:
        """Return how many more attempts should end before a report."""
        return len(self._held_back) - self._reserve if self.until else 0

    def update(self, running: Mapping[UUID, object], *, now: datetime) -> None:
        """Forget the attempts that have ended, and end the wait if it is over.

        No outcome waits beside an ``at_most_once`` job, because a crash would dead-letter that job
        although it has finished.
        """
        if self._at_most_once:
            self.until = None
            self._at_most_once.intersection_update(running)
        if self._held_back:
            self._held_back.intersection_update(running)
        if self.until and (now >= self.until or self.awaited() <= 0):
            self.until = None
