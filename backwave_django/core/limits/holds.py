"""Holds, which keep the jobs of a limit key from starting, and the outages that they add up to.

After a hold for an outage, the key *reopens* slowly: for a minute, its jobs run one at a time. So
if the vendor is still down, it gets one call and not one per slot. Other holds end at full speed,
because a slow start after each HTTP 429 would cost much of the throughput.

An operator can *lift* a hold. The key then runs at full speed, and the jobs that have met the
outage become due. If they find the vendor still down, the same outage goes on.
"""

from collections.abc import Iterable
from datetime import datetime, timedelta
from typing import Final, NamedTuple

SLOW_START: Final = timedelta(minutes=1)
#: A key that is still held this long into an outage raises an alert.
OUTAGE_ALERT_AFTER: Final = timedelta(minutes=10)
#: If no failing attempt begins or ends this soon after a hold, the next hold is a new outage.
_GAP_BETWEEN_OUTAGES: Final = timedelta(minutes=5)


class HoldRequest(NamedTuple):
    """A job's request that no job with ``key`` starts for ``delay`` after its attempt's end."""

    key: str
    delay: timedelta
    is_outage: bool = False


class Outage(NamedTuple):
    """A series of holds with ``outage=True``, the last of which ends at ``held_until``."""

    began_at: datetime
    held_until: datetime

    @property
    def slow_until(self) -> datetime:
        """When the key's jobs run at full speed again, unless one of them holds it anew."""
        return self.held_until + SLOW_START

    def is_under_way(self, *, now: datetime) -> bool:
        """Return whether the key is held for this outage, or is reopening."""
        return now < self.slow_until

    def lift(self, *, now: datetime) -> Outage:
        """Return this outage as one whose slow minute has just ended."""
        return Outage(self.began_at, now - SLOW_START)

    def is_continued_by(self, *, started_at: datetime, finished_at: datetime) -> bool:
        """Return whether an attempt that has found the vendor down belongs to this outage.

        An attempt that began after the hold counts from its start, because its call may have hung.
        """
        tried_at = started_at if started_at >= self.held_until else finished_at
        return tried_at - self.held_until < _GAP_BETWEEN_OUTAGES


def extend_outage(
    last: Outage | None, *, started_at: datetime, finished_at: datetime, until: datetime
) -> Outage:
    """Return a key's outage after an attempt has held it ``until`` then, given its ``last`` one."""
    if last is None or not last.is_continued_by(started_at=started_at, finished_at=finished_at):
        return Outage(finished_at, until)
    return Outage(last.began_at, max(last.held_until, until))


def find_awaited_outage(holds: Iterable[HoldRequest]) -> str | None:
    """Return the key whose outage an attempt waits out, unless another of its holds is longer."""
    longest = max(holds, key=lambda hold: (hold.delay, hold.is_outage), default=None)
    return longest.key if longest is not None and longest.is_outage else None
