"""How a sweep reads leases, and ends them with outcomes that no pump has reported."""

from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.bounds import MAX_DEFAULT_BATCH_SIZE
from backwave_django.core.lifecycle.crashes import NextState
from backwave_django.core.lifecycle.outcomes import Outcome, OutcomeKind, ReportStatus
from backwave_django.core.lifecycle.states import JobState
from backwave_django.store.hints import announce_jobs_in_any_queue
from backwave_django.store.report.report import record_outcomes
from backwave_django.store.sql.rows import LeaseConditions
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement


class LeaseRow(NamedTuple):
    """A lease to end.

    It is read without a lock, because ending it checks that it still exists.
    """

    id: UUID
    job_id: UUID
    acquired_at: datetime
    retry: str
    queue: str
    pump_id: UUID
    trial: str | None
    progress_done: int | None
    progress_total: int | None
    progress_message: str | None
    progress_data: str | None
    pending_timeout: str | None
    log: str | None
    stack: str | None
    sampled_at: datetime | None
    leader: UUID | None


SELECT_LEASES_SQL: Final = (
    "SELECT l.id, l.job_id, l.acquired_at, l.retry, l.queue, l.pump_id, l.trial,"
    " l.progress_done, l.progress_total, l.progress_message, l.progress_data, l.pending_timeout,"
    " l.log, l.stack, l.sampled_at, l.leader FROM {lease} l"
)
SELECT_LEASES_OF_PUMPS: Final = Statement(
    SELECT_LEASES_SQL + " WHERE l.pump_id {any:pumps} ORDER BY l.expires_at, l.job_id", LeaseRow
)


def end_leases_with_outcomes(
    session: Session, outcomes: Sequence[Outcome], *, fence: LeaseConditions, now: datetime
) -> tuple[dict[UUID, JobState | None], datetime]:
    """Record the outcomes, in batches that commit one by one.

    Return the jobs' new states by the IDs of the leases that ended, and the database's time.
    """
    clock = now if outcomes else session.clock()
    ended: dict[UUID, JobState | None] = {}
    for start in range(0, len(outcomes), MAX_DEFAULT_BATCH_SIZE):
        batch = outcomes[start : start + MAX_DEFAULT_BATCH_SIZE]
        rows, clock = record_outcomes(session, batch, fence=fence, now=now)
        applied = {row.lease_id: row.state for row in rows if row.verdict is ReportStatus.APPLIED}
        if applied and any(each.due_at is not None and each.due_at <= now for each in batch):
            announce_jobs_in_any_queue(session)  # This pump may serve other queues, or be full.
        ended |= applied
    return ended, clock


def build_outcome(
    lease: LeaseRow, kind: OutcomeKind, next_state: NextState, *, now: datetime
) -> Outcome:
    """Return an outcome that ends ``lease`` now, and puts its job into ``next_state``."""
    return Outcome(
        lease_id=lease.id,
        job_id=lease.job_id,
        kind=kind,
        started_at=lease.acquired_at,
        finished_at=now,
        leader=lease.leader,
        **next_state._asdict(),
    )
