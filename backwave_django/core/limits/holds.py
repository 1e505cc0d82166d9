"""Holds, which keep the jobs of a limit key from starting, and the outages that they add up to.

After a hold for an outage, the key *reopens* slowly: for a minute, its jobs run one at a time. So
if the vendor is still down, it gets one call and not one per slot. Other holds end at full speed,
because a slow start after each HTTP 429 would cost much of the throughput.
"""

from datetime import datetime, timedelta
from typing import Final, NamedTuple

SLOW_START: Final = timedelta(minutes=1)
#: A key that is still held this long into an outage raises an alert.
OUTAGE_ALERT_AFTER: Final = timedelta(minutes=10)
#: A hold that begins this long after the last one has ended belongs to a new outage.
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


def extend_outage(last: Outage | None, *, at: datetime, until: datetime) -> Outage:
    """Return a key's outage after a hold from ``at`` to ``until``, given its ``last`` outage."""
    if last is None or at - last.held_until >= _GAP_BETWEEN_OUTAGES:
        return Outage(at, until)
    return Outage(last.began_at, max(last.held_until, until))
