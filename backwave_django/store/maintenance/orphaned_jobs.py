"""The sweep for jobs that are in the state ``leased``, but whose lease somebody has deleted."""

from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.interruptions import (
    LEASE_GONE_FAILURE,
    MAX_BLAMELESS_INTERRUPTIONS,
    MAX_INTERRUPTIONS,
    Interruption,
    decide_after_interruption,
)
from backwave_django.core.lifecycle.outcomes import (
    OutcomeKind,
)
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.lifecycle.states import JobState
from backwave_django.store.hints import announce_jobs_in_any_queue
from backwave_django.store.maintenance.lost_attempts import log_dead_letter
from backwave_django.store.report.dependents import settle_dependents
from backwave_django.store.report.failure_groups import record_failures_of_jobs
from backwave_django.store.report.history import INSERT_OUTCOME, build_outcome_row
from backwave_django.store.report.observers import enqueue_observers_for_jobs
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement, fill_sql
from backwave_django.store.sql.steps import chain_statements, lock_by_ids_sql


class _OrphanedJobRow(NamedTuple):
    id: UUID
    spent: int


#: Whether the job ``j`` is an orphan. With ``NOT EXISTS``, PostgreSQL would read all leases for
#: each job if its statistics are from a time without any.
IS_ORPHANED_SQL: Final = (
    "j.state = 'leased' AND (SELECT l.job_id FROM {lease} l WHERE l.job_id = j.id) IS NULL"
)
_ORPHANED_JOBS_SQL: Final = f"""
SELECT j.id, j.spent FROM {{job}} j{{hint}} WHERE {IS_ORPHANED_SQL}
ORDER BY j.id LIMIT %(limit)s
"""  # noqa: S608 - constants
TRY_LOCK_ORPHANED_JOBS: Final = Statement(
    fill_sql(_ORPHANED_JOBS_SQL, hint="") + "{skip_locked:j}",
    _OrphanedJobRow,
    stepwise=chain_statements(
        # With old statistics, MariaDB would read all jobs in the order of their IDs.
        fill_sql(_ORPHANED_JOBS_SQL, hint="{index:backwave_job_ended}"),
        lock_by_ids_sql("job", columns=", t.spent"),
        rows=_OrphanedJobRow,
    ),
)


class _InterruptedJobRow(NamedTuple):
    id: UUID
    wire_name: str
    at_most_once: bool
    interrupted: int
    blamed: int
    deadline: datetime | None


# Checked again under the lock: a claim may have committed meanwhile.
_SELECT_STILL_ORPHANED_JOBS: Final = Statement(
    f"""
SELECT j.id, j.wire_name, j.at_most_once, COALESCE(j.interrupted, 0) AS interrupted,
  COALESCE(j.blamed, 0) AS blamed, j.deadline
FROM {{job}} j{{index:PRIMARY}} WHERE j.id {{any:jobs}} AND {IS_ORPHANED_SQL}
""",  # noqa: S608 - constants
    _InterruptedJobRow,
)
_RELEASE_ORPHANED_JOB: Final = Statement(
    """
UPDATE {job}{index:PRIMARY}
SET state = %(state)s, cause = %(cause)s, due_at = %(due)s, shelf = NULL,
  interrupted = %(interrupted)s, blamed = %(blamed)s, terminal_at = %(terminal_at)s,
  unique_live = CASE WHEN %(is_over)s THEN NULL ELSE unique_live END,
  fingerprint = COALESCE(%(fingerprint)s, fingerprint),
  failed_at = COALESCE(%(failed_at)s, failed_at)
WHERE id = %(job)s
"""
)


def reschedule_orphaned_jobs(session: Session, *, limit: int, now: datetime) -> int:
    """Release leased jobs that have no lease, which counts as an interruption.

    Return how many.
    """
    with session.executor.transaction():
        spent = dict(session.executor.fetch(TRY_LOCK_ORPHANED_JOBS, {"limit": limit}))
        if not spent:
            return 0
        jobs = session.executor.fetch(_SELECT_STILL_ORPHANED_JOBS, {"jobs": list(spent)})
        rows = {job.id: _build_orphan_row(job, spent=spent[job.id], now=now) for job in jobs}
        session.executor.execute_many(_RELEASE_ORPHANED_JOB, list(rows.values()))
        session.executor.execute_many(INSERT_OUTCOME, list(rows.values()))
        failure = (LEASE_GONE_FAILURE.fingerprint, LEASE_GONE_FAILURE)
        failing = {job_id: failure for job_id, row in rows.items() if row["failed_at"]}
        record_failures_of_jobs(session, failing, now=now)
        if rows:
            announce_jobs_in_any_queue(session)
        if ended := [job_id for job_id, row in rows.items() if row["is_over"]]:
            enqueue_observers_for_jobs(session, ended, among=(JobState.DEAD_LETTERED,), now=now)
            settle_dependents(session, ended, now=now)
    for job in jobs:
        if job.at_most_once:
            log_dead_letter(job.id, job.wire_name, "its lease was deleted")
    return len(rows)


def _build_orphan_row(job: _InterruptedJobRow, *, spent: int, now: datetime) -> dict[str, object]:
    """Return the column values for a job without a lease, and for its outcome."""
    # The job's retry policy was lost with its lease, so the default policy applies.
    interruption = Interruption(
        job_id=job.id,
        due_at=now,
        earlier=job.interrupted,
        earlier_blamed=job.blamed,
        must_not_restart=job.at_most_once,
        retry=Retry(),
        failure=LEASE_GONE_FAILURE,
        deadline=job.deadline,
    )
    next_state, failure = decide_after_interruption(interruption, now=now)
    blamed_in_current_series = min(job.blamed, job.interrupted)
    return build_outcome_row(
        job=job.id,
        spent=spent,
        kind=OutcomeKind.RELEASED,
        state=next_state.state,
        cause=next_state.cause,
        finished=now,
        failure=failure,
        next_due=next_state.due_at,
    ) | {
        "due": next_state.due_at or now,
        "interrupted": min(job.interrupted + 1, MAX_INTERRUPTIONS + MAX_BLAMELESS_INTERRUPTIONS),
        # This interruption counts as blamed.
        "blamed": min(blamed_in_current_series + 1, MAX_INTERRUPTIONS),
        "terminal_at": None if next_state.due_at else now,
        "is_over": next_state.due_at is None,
        "failed_at": failure and now,
    }
