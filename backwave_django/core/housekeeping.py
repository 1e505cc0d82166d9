"""The rule by which housekeeping yields to jobs.

Shelving, parking and rewriting limit keys change many rows, so that later claims are cheap. While a
worker is starting jobs, it does such work in small batches, and rests for nine times as long after
each. It also scans a large backlog in small pages. A worker that has started nothing for a while
delays nobody, and works at full speed.
"""

from datetime import datetime, timedelta
from enum import StrEnum
from typing import Final

REST_PER_WORK: Final = 9
#: Even a batch that was held up by a lock is followed by the next one this soon.
MAX_REST: Final = timedelta(seconds=5)
_MIN_REST: Final = timedelta(milliseconds=100)
#: A worker counts as busy for this long after a start, which is several times a full batch.
BUSY_PERIOD: Final = timedelta(seconds=2)
#: Beside a batch of keys, a start takes a few milliseconds longer: at most a fifth of this.
_QUIET_TIME_PER_START: Final = timedelta(milliseconds=20)


class Housekeeping(StrEnum):
    """How much housekeeping may be done now."""

    FULL = "full"
    BRIEF = "brief"
    NONE = "none"


class HousekeepingBudget:
    """Tells one worker when it may do how much housekeeping."""

    def __init__(self) -> None:
        self._busy_until: datetime | None = None
        #: ``None`` until there has been anything to do.
        self.rests_until: datetime | None = None

    def record_start(self, *, now: datetime) -> None:
        """Note that a job has started."""
        self._busy_until = now + BUSY_PERIOD

    def record_work(self, took: timedelta, *, now: datetime) -> None:
        """Note a batch that has just ended."""
        rest = max(REST_PER_WORK * took, _MIN_REST, (self.rests_until or now) - now)
        self.rests_until = now + min(rest, MAX_REST)

    def allowance(self, *, now: datetime, is_urgent: bool = False) -> Housekeeping:
        """Return what may be done now. If a job ``is_urgent``, only overdue work delays it."""
        if self._busy_until is None or now >= self._busy_until:
            return Housekeeping.FULL
        if self.rests_until is None:
            return Housekeeping.BRIEF
        rest_left = self.rests_until - now
        # A longer rest means that the clock was set back.
        is_resting = (-BUSY_PERIOD if is_urgent else timedelta(0)) < rest_left <= MAX_REST
        return Housekeeping.NONE if is_resting else Housekeeping.BRIEF


class RekeyingRest:
    """The jobs that a pump passes over while it rests from rewriting their limit keys.

    Any of them may turn out to be free to start. And a batch runs on a worker thread, where it only
    delays jobs that need its slot or its CPU time. So the rest ends early if the pump has idle
    slots, and starts few jobs.
    """

    def __init__(self) -> None:
        #: The queues, priorities and limit keys of these jobs.
        self.outdated: frozenset[tuple[str, int, str | None]] = frozenset()
        self._quiet_at: datetime | None = None
        self._has_idle_slots = False

    @property
    def ends_early_at(self) -> datetime | None:
        """When the rest ends unless more jobs start, or ``None`` if it takes its full time."""
        return self._quiet_at if self._has_idle_slots else None

    def record_batch(self, outdated: tuple[str, int, str | None], *, now: datetime) -> None:
        """Begin a rest, or extend it."""
        self.outdated = frozenset((*self.outdated, outdated))
        self._quiet_at, self._has_idle_slots = now + _QUIET_TIME_PER_START, False

    def record_claim(self, *, started: int, limit: int) -> None:
        """Note that a claim for ``limit`` jobs has ``started`` so many."""
        if self._quiet_at is not None:
            self._quiet_at += started * _QUIET_TIME_PER_START
            self._has_idle_slots = started < limit

    def end_if_over(self, allowance: Housekeeping, *, now: datetime) -> None:
        """Stop passing over jobs if the pump has rested for long enough."""
        early_at = self.ends_early_at
        if allowance is not Housekeeping.NONE or (early_at is not None and early_at <= now):
            self.outdated, self._quiet_at = frozenset(), None
