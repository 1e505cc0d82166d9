"""What a new pump takes over from earlier pumps, so that short-lived ones still do maintenance.

A pump recovers expired leases only after the database has been reachable for long enough to renew
them, and it purges once a minute. A process that is recycled every few seconds never gets that far
by itself. But each heartbeat and each stop in the table of pumps proves that the database took a
write at that time. An outage that can expire a live pump's leases leaves a gap in those times.

If cron starts the pumps, the times have gaps even without an outage. So there is a second proof:
after all leases had expired, two pumps wrote more than a heartbeat interval apart, and still nobody
has renewed or taken a lease. This is safe after an outage too. The first write then comes when the
database is back, so live pumps have had the time between the two writes to renew their leases.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final, NamedTuple

from backwave_django.core.driver.events import Registered
from backwave_django.core.lifecycle.leases import max_database_wait

#: The first pump that starts in each period of this length purges at once.
_PURGE_PERIOD_SECONDS: Final = 10


class EarlierPump(NamedTuple):
    """The times in another pump's row."""

    started_at: datetime
    seen_at: datetime
    stopped_at: datetime | None


def earlier_pump_lookback(*, heartbeat_interval: timedelta, lease_duration: timedelta) -> timedelta:
    """Return how recently a pump must have been seen to matter to one that is starting."""
    return 4 * heartbeat_interval + max_database_wait(lease_duration)


def build_registered_event(
    others: Sequence[EarlierPump],
    *,
    started_at: datetime,
    heartbeat_interval: timedelta,
    lease_silence: timedelta = timedelta(0),
    now: datetime,
) -> Registered:
    """Return what a pump that has started at ``started_at`` learns from the rows of ``others``.

    ``lease_silence`` is the time between the first and the last pump that was seen after all leases
    had expired.
    """
    write_times = [
        written_at
        for pump in others
        for written_at in (pump.seen_at, pump.stopped_at)
        if written_at and written_at < now
    ]
    reachable_since = now
    # Go back in time from write to write, until a gap is longer than heartbeats can explain.
    for written_at in sorted(write_times, reverse=True):
        if reachable_since - written_at > heartbeat_interval * 1.25:
            break
        reachable_since = written_at
    # This is the second proof of the module's docstring.
    if lease_silence >= heartbeat_interval * 1.5:
        reachable_since = min(reachable_since, now - lease_silence)
    earlier_periods = {
        _purge_period_index(pump.started_at) for pump in others if pump.started_at < started_at
    }
    return Registered(
        # A write has the time at which it was sent. It may have waited for the end of an outage.
        reachable_since=min(reachable_since + heartbeat_interval / 2, now),
        purges=_purge_period_index(started_at) not in earlier_periods,
    )


def _purge_period_index(instant: datetime) -> float:
    return instant.timestamp() // _PURGE_PERIOD_SECONDS
