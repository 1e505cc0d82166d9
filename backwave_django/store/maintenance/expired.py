"""The sweep for leases that their pump has not renewed in time.

``lost_attempts`` decides what becomes of their jobs. The check for expired leases also notices rows
that were deleted by hand, so this sweep runs those of ``orphaned_jobs`` and ``jobless_leases`` too.
"""

from datetime import datetime
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from backwave_django.core.contract import SweepResult
from backwave_django.store.maintenance.due import Sweep, get_cached_pending_sweeps
from backwave_django.store.maintenance.jobless_leases import delete_jobless_leases
from backwave_django.store.maintenance.leases import SELECT_LEASES_SQL, LeaseRow
from backwave_django.store.maintenance.lost_attempts import end_leases_as_expired
from backwave_django.store.maintenance.orphaned_jobs import reschedule_orphaned_jobs
from backwave_django.store.pumps import list_running_pumps
from backwave_django.store.sql.rows import LeaseConditions
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

# ``{spared}`` is a table ``s`` of the running pumps. Their leases are left alone unless they
# expired by ``s.until``; see ``_find_expired_leases``.
_EXPIRED_LEASES_SQL: Final = (
    SELECT_LEASES_SQL  # noqa: S608 - constants
    + """{index:backwave_lease_expires}
WHERE l.expires_at <= %(now)s AND NOT EXISTS (
  SELECT 1 FROM {spared} WHERE s.pump = l.pump_id AND l.expires_at > s.until)
"""
)
SELECT_EXPIRED_LEASES: Final = Statement(
    _EXPIRED_LEASES_SQL + "ORDER BY l.expires_at, l.job_id LIMIT %(limit)s", LeaseRow
)
# The index has only this order. For any other, each batch of a backlog would sort all of it.
_SELECT_MORE_EXPIRED_LEASES: Final = Statement(
    _EXPIRED_LEASES_SQL + "ORDER BY l.expires_at LIMIT %(limit)s", LeaseRow
)


class _LastLeaseSweep(Struct):
    """Whether the last sweep has ended a whole batch of expired leases."""

    was_full: bool = False


def expire_leases(session: Session, *, limit: int, now: datetime) -> SweepResult:
    """End expired leases, and reschedule leased jobs without one; see ``Store.expire_leases``."""
    last_sweep = session.get_state(_LastLeaseSweep)
    count = 0
    # The check for work reads all leases, so it is not repeated for each batch of a backlog.
    if last_sweep.was_full:
        expired = _find_expired_leases(session, _SELECT_MORE_EXPIRED_LEASES, limit=limit, now=now)
        count, clock = end_leases_as_expired(
            session, expired, fence=LeaseConditions(expired_by=now), now=now
        )
        if count == limit:
            return SweepResult(count=count, full=True, clock=clock)
    result = _expire_leases_if_pending(session, limit=limit - count, now=now)
    last_sweep.was_full = result.full
    return replace(result, count=count + result.count)


def _expire_leases_if_pending(session: Session, *, limit: int, now: datetime) -> SweepResult:
    pending = get_cached_pending_sweeps(session, Sweep.EXPIRE, now=now)
    deleted = delete_jobless_leases(session, limit=limit) if pending.jobless else 0
    if not (pending.has_expired_leases or pending.orphaned):
        return SweepResult(count=deleted, full=deleted >= limit, clock=pending.clock)
    expired = _find_expired_leases(session, SELECT_EXPIRED_LEASES, limit=limit, now=now)
    count, clock = end_leases_as_expired(
        session, expired, fence=LeaseConditions(expired_by=now), now=now
    )
    if pending.orphaned and len(expired) < limit:
        count += reschedule_orphaned_jobs(session, limit=limit - len(expired), now=now)
    has_ended_full_batch = count == limit
    has_deleted_full_batch = deleted == limit
    return SweepResult(
        count=count + deleted, full=has_ended_full_batch or has_deleted_full_batch, clock=clock
    )


def _find_expired_leases(
    session: Session, query: Statement[LeaseRow], *, limit: int, now: datetime
) -> list[LeaseRow]:
    running = list_running_pumps(session, now=now)
    # A running pump may still renew its leases, for one further duration.
    grace_cutoffs = [now - pump.lease_duration for pump in running]
    parameters = {"now": now, "pumps": [pump.id for pump in running], "untils": grace_cutoffs}
    return session.executor.fetch(query, {**parameters, "limit": limit})
