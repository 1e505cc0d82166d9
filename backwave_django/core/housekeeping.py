"""The rule by which housekeeping and other optional work avoid delaying jobs.

*Housekeeping* rewrites many waiting jobs, so that later claims are cheap. There are three kinds:

- *Shelving* takes jobs that a limit blocks out of the index that polls read.
- *Parking* postpones the jobs of a paused type to the end of the pause.
- *Rekeying* gives a limit key to jobs that were stored before their type had that limit.

While a pump is starting jobs, it does such work in small batches, and rests for nine times as long
after each. It also scans a large backlog in small pages. A pump that has started nothing for a
while delays nobody, and works at full speed.
"""

from datetime import datetime, timedelta
from enum import StrEnum
from typing import Final, NamedTuple

#: Roughly what it costs to read a job from an index.
_READ_TIME_PER_JOB: Final = timedelta(microseconds=1)


class Pace(NamedTuple):
    """How long to pause after optional work, so that it takes only a fraction of the time.

    ``max_pause`` keeps work that was held up, as by a lock, from being put off for too long.
    """

    pause_per_work: int
    min_pause: timedelta = timedelta(0)
    max_pause: timedelta = timedelta(seconds=30)

    def pause_after(self, work: timedelta) -> timedelta:
        """Return the pause after work that has taken so long."""
        return min(max(self.pause_per_work * work, self.min_pause), self.max_pause)

    def pause_after_reading(self, job_count: int) -> timedelta:
        """Return the pause after a scan that was not timed, because it spanned many claims."""
        return self.pause_after(job_count * _READ_TIME_PER_JOB)


_PACE: Final = Pace(9, min_pause=timedelta(milliseconds=100), max_pause=timedelta(seconds=5))
#: A pump counts as busy for this long after it starts a job. A full batch takes a fraction of that.
BUSY_PERIOD: Final = timedelta(seconds=2)


class Housekeeping(StrEnum):
    """How much housekeeping may be done now."""

    FULL = "full"
    BRIEF = "brief"
    NONE = "none"


class HousekeepingBudget:
    """Tells one pump when it may do how much housekeeping."""

    def __init__(self) -> None:
        self._busy_until: datetime | None = None
        #: ``None`` until there has been anything to do.
        self.rests_until: datetime | None = None

    def record_start(self, *, now: datetime) -> None:
        """Note that a job has started."""
        self._busy_until = now + BUSY_PERIOD

    def record_work(self, took: timedelta, *, now: datetime) -> None:
        """Note a batch that has just ended."""
        # A short batch does not shorten a rest that has already begun.
        rest = max(_PACE.pause_after(took), (self.rests_until or now) - now)
        self.rests_until = now + min(rest, _PACE.max_pause)

    def allowance(self, *, now: datetime) -> Housekeeping:
        """Return what may be done now."""
        if self._busy_until is None or now >= self._busy_until:
            return Housekeeping.FULL
        if self.rests_until is None:
            return Housekeeping.BRIEF
        rest_left = self.rests_until - now
        # A longer rest means that the clock was set back.
        is_resting = timedelta(0) < rest_left <= _PACE.max_pause
        return Housekeeping.NONE if is_resting else Housekeeping.BRIEF
