"""The settle sweep, which updates waiting children and ends overdue jobs in one transaction.

Reports usually settle the parents that they end. The sweep finds the rest in the ``SettleQueue``
table, and by looking for parents that were deleted.
"""

from datetime import datetime

from backwave_django.core.contract import SweepResult
from backwave_django.store.endings.settle_queue import add_to_settle_queue
from backwave_django.store.endings.sweep import (
    find_deleted_parents,
    find_settle_rows_of_ended_parents,
    update_children_of_queued_parents,
)
from backwave_django.store.maintenance.deadlines import (
    expire_jobs_past_deadline,
    has_jobs_past_deadline,
)
from backwave_django.store.maintenance.due import Sweep, get_cached_pending_sweeps
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.write_lock import yield_to_other_writers


def settle(session: Session, *, limit: int, now: datetime) -> SweepResult:
    """Update the children of ended parents, and end jobs past deadlines; see ``Store.settle``."""
    pending = get_cached_pending_sweeps(session, Sweep.SETTLE, now=now)
    # ``linked`` means that some job waits for another, and ``late`` that a job is past its
    # deadline.
    deleted_parents = find_deleted_parents(session, limit=limit) if pending.linked else []
    is_queued = pending.last_queued is not None
    last_row_id = pending.last_queued or 0
    unsettled_rows = []
    if is_queued and not deleted_parents:
        unsettled_rows = find_settle_rows_of_ended_parents(
            session, last_row_id=last_row_id, limit=limit
        )
    if not (unsettled_rows or pending.late or deleted_parents):
        return SweepResult(
            count=0, full=False, clock=pending.clock, has_shutdown_locks=pending.has_shutdown_locks
        )
    with session.executor.transaction():
        if deleted_parents:
            # A deleted parent counts as ended, so once it is queued, it is settled like the others.
            add_to_settle_queue(session, deleted_parents)
            unsettled_rows = find_settle_rows_of_ended_parents(
                session, last_row_id=last_row_id, limit=limit
            )
        settled = 0
        if unsettled_rows:
            settled = update_children_of_queued_parents(
                session, unsettled_rows, limit=limit, now=now
            )
        # Settling may have freed jobs that are late already.
        expired = expire_jobs_past_deadline(session, limit=limit, now=now)
        # Each expired job has released the next job in its line, which may be late too. Without
        # this check, such a line would take one sweep interval for each job.
        has_more = expired > 0 and has_jobs_past_deadline(session, now=now)
    full = limit in {settled, expired} or has_more
    if full:
        yield_to_other_writers(session)
    return SweepResult(
        count=settled + expired,
        full=full,
        clock=session.clock(),
        has_shutdown_locks=pending.has_shutdown_locks,
    )
