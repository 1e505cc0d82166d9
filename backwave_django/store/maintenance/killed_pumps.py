"""The sweep for pumps that were killed while stopping; see ``core.lifecycle.shutdowns``.

The server frees the shutdown lock of a stopping pump when its process dies. If the lock is free and
the heartbeats have ceased, other pumps end its leases before they expire. The pump may still be
alive, so ``at_most_once`` and exclusive jobs keep theirs.
"""

from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.contract import SweepResult
from backwave_django.core.durations import clamp_seconds_to_duration
from backwave_django.core.lifecycle.leases import PUMP_DIED_MESSAGE
from backwave_django.core.lifecycle.shutdowns import (
    StrandedJob,
    is_silent_without_excuse,
    may_take_over,
)
from backwave_django.core.limits.keys import DeclaredLimits, queue_and_limit_keys
from backwave_django.store.claim.capacity import LimitUsage
from backwave_django.store.maintenance.leases import SELECT_LEASES_OF_PUMPS
from backwave_django.store.maintenance.lost_attempts import end_leases_as_expired, pair_with_jobs
from backwave_django.store.maintenance.shutdown_locks import read_shutdown_lock
from backwave_django.store.pumps import retire
from backwave_django.store.sql.rows import ANY_LEASE
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement


class _StoppingPumpRow(NamedTuple):
    id: UUID
    seen_at: datetime
    lease_seconds: float
    shutdown_lock_server: str


_SELECT_PUMPS_WITH_LOCKS: Final = Statement(
    "SELECT p.id, p.seen_at, p.lease_seconds, p.shutdown_lock_server FROM {pump} p"
    " WHERE p.shutdown_lock_server IS NOT NULL",
    _StoppingPumpRow,
)
_FORGET_LOCK: Final = Statement("UPDATE {pump} SET shutdown_lock_server = NULL WHERE id = %(pump)s")


def release_killed_pump_leases(
    session: Session, *, outage_ended_at: datetime | None, declared: DeclaredLimits, now: datetime
) -> SweepResult:
    """End the leases of killed pumps early; see ``Store.release_killed_pump_leases``."""
    count = 0
    for pump in session.executor.fetch(_SELECT_PUMPS_WITH_LOCKS, {}):
        if _was_killed(session, pump, outage_ended_at=outage_ended_at, now=now):
            result = _take_over_leases(session, pump.id, declared=declared, now=now)
            count += result.count
            # ``full`` means that some leases were locked, and are left for the next sweep.
            if not result.full:
                retire(session, pump_id=pump.id, problem=PUMP_DIED_MESSAGE, now=now)
        elif now - pump.seen_at >= clamp_seconds_to_duration(pump.lease_seconds):
            # Its leases have expired by now, so later sweeps need not check its lock.
            session.executor.execute(_FORGET_LOCK, {"pump": pump.id})
    return SweepResult(count=count, full=False, clock=session.clock())


def _was_killed(
    session: Session, pump: _StoppingPumpRow, *, outage_ended_at: datetime | None, now: datetime
) -> bool:
    """Return whether a pump has gone silent, and has lost its lock although the server lives on."""
    if not is_silent_without_excuse(seen_at=pump.seen_at, outage_ended_at=outage_ended_at, now=now):
        return False
    lock = read_shutdown_lock(session, pump.id)
    return lock.is_free and lock.server == pump.shutdown_lock_server


def _take_over_leases(
    session: Session, pump_id: UUID, *, declared: DeclaredLimits, now: datetime
) -> SweepResult:
    """End those leases of a seemingly killed pump that may end early.

    The result is ``full`` if some of them remain, because their rows were locked.
    """
    leases = session.executor.fetch(SELECT_LEASES_OF_PUMPS, {"pumps": [pump_id]})
    jobs = {
        lease: StrandedJob(lease.queue, job.limit_key, job.at_most_once, job.runs_alone)
        for lease, job in pair_with_jobs(session, leases)
    }
    keys = {key for job in jobs.values() for key in queue_and_limit_keys(job.queue, job.limit_key)}
    chosen = LimitUsage(session, keys).operator_limits
    leases = [
        lease for lease, job in jobs.items() if may_take_over(job, chosen=chosen, declared=declared)
    ]
    count, clock = end_leases_as_expired(session, leases, fence=ANY_LEASE, now=now)
    return SweepResult(count=count, full=count < len(leases), clock=clock)
