"""The rules for a pump that is killed while it shuts down, as most platforms do in a deploy.

1. A pump is *stopping* once a heartbeat has said so. A pump that only finishes its jobs, as after
   ``--max-jobs``, is not: that can take hours, and is when it most likely runs out of memory.
2. If the leases of a stopping pump end without a report, its attempts count as interrupted by the
   shutdown. They are not lost, so their jobs do not become suspects.
3. Other pumps end those leases early only with evidence of its death. Silence is none, because a
   job may hold the GIL. So a stopping pump holds a *shutdown lock* on a spare connection, which the
   database frees when the process dies.
4. A free lock is not enough either, because a live pump can lose a connection. The pump must also
   have been silent for a while, with no failover, restart or outage since its last heartbeat.
5. Even then, the pump may be alive. So an ``at_most_once`` job keeps its lease, because a mistake
   would discard its only result. So does an exclusive job, because a mistake would break its lock.
"""

from datetime import datetime, timedelta
from typing import Final, NamedTuple

from backwave_django.core.lifecycle.exclusivity import is_exclusive
from backwave_django.core.limits.keys import (
    UNLIMITED,
    DeclaredLimits,
    LimitTable,
    job_limit_keys,
    queue_key,
    resolve_limit,
)

#: How long a stopping pump without its lock must be silent. Together with the default
#: ``MAINTENANCE_INTERVAL``, this lets its jobs resume within 15 s.
SILENCE_OF_KILLED_PUMP: Final = timedelta(seconds=8)
#: A stopping pump retries this often during an outage, so that it is soon heard from afterwards.
MAX_BACKOFF_WHILE_STOPPING: Final = timedelta(seconds=1)
#: A new pump cannot know whether an outage has just ended. So it gives the others this long.
TIME_TO_RECONNECT: Final = timedelta(seconds=4)


def is_silent_without_excuse(
    *, seen_at: datetime, outage_ended_at: datetime | None, now: datetime
) -> bool:
    """Return whether a stopping pump's heartbeats have ended, and no known outage explains that."""
    was_seen_since_outage = outage_ended_at is None or seen_at > outage_ended_at
    return was_seen_since_outage and now - seen_at >= SILENCE_OF_KILLED_PUMP


class StrandedJob(NamedTuple):
    """A job whose pump seems to have been killed."""

    queue: str
    limit_key: str | None
    at_most_once: bool
    runs_alone: bool


def may_take_over(job: StrandedJob, *, chosen: LimitTable, declared: DeclaredLimits) -> bool:
    """Return whether a job's lease may end early, given the operators' and the declared limits."""
    keys = job_limit_keys(job.limit_key)
    of_queue, *of_keys = (
        resolve_limit(key, chosen=chosen, declared=declared.limits).limit
        for key in (queue_key(job.queue), *keys)
    )
    # A key for which this pump knows no limit may have one in the code of the other pump.
    if job.at_most_once or UNLIMITED in of_keys:
        return False
    return not is_exclusive(runs_alone=job.runs_alone, limits=[of_queue, *of_keys])
