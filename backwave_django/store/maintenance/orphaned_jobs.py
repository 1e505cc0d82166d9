"""The sweep for jobs that are in the state ``leased``, but whose lease somebody has deleted."""

from collections.abc import Mapping, Sequence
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
from backwave_django.core.lifecycle.outcomes import Failure, OutcomeKind
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.lifecycle.states import JobState
from backwave_django.store.endings.failure_groups import record_failures_of_jobs
from backwave_django.store.endings.finish import Ending
from backwave_django.store.endings.history import INSERT_OUTCOME, build_outcome_row
from backwave_django.store.endings.settling import end_jobs
from backwave_django.store.hints import announce_jobs_in_any_queue
from backwave_django.store.maintenance.lost_attempts import log_dead_letter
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
SET state = 'scheduled', cause = NULL, due_at = %(due)s, shelf = NULL,
  interrupted = %(interrupted)s, blamed = %(blamed)s,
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
        _release_or_end_jobs(session, jobs, spent, now=now)
    for job in jobs:
        if job.at_most_once:
            log_dead_letter(job.id, job.wire_name, "its lease was deleted")
    return len(jobs)


def _release_or_end_jobs(
    session: Session,
    jobs: Sequence[_InterruptedJobRow],
    spent: Mapping[UUID, int],
    *,
    now: datetime,
) -> None:
    """Schedule the jobs again, and then end those that may not run again."""
    rows = []
    rescheduled_rows = []
    endings = {}
    for job in jobs:
        next_state, failure = decide_after_interruption(_build_interruption(job, now), now=now)
        row = _build_orphan_row(job, next_state.due_at, failure, spent=spent[job.id], now=now)
        rows.append(row)
        if next_state.cause is None:
            rescheduled_rows.append(row)
        else:
            endings[job.id] = Ending(
                kind=OutcomeKind.RELEASED,
                state=next_state.state,
                cause=next_state.cause,
                failure=failure,
            )
    # Even the jobs that will end are released first. That counts their interruption, and
    # ``end_jobs`` takes only jobs that are not running. It also inserts their outcomes itself.
    session.executor.execute_many(_RELEASE_ORPHANED_JOB, rows)
    session.executor.execute_many(INSERT_OUTCOME, rescheduled_rows)
    lease_gone = (LEASE_GONE_FAILURE.fingerprint, LEASE_GONE_FAILURE)
    failing = {job.id: lease_gone for job, row in zip(jobs, rows, strict=True) if row["failed_at"]}
    record_failures_of_jobs(session, failing, now=now)
    if jobs:
        announce_jobs_in_any_queue(session)
    end_jobs(session, endings, now=now)


def _build_interruption(job: _InterruptedJobRow, now: datetime) -> Interruption:
    # The job's retry policy was lost with its lease, so the default policy applies.
    return Interruption(
        job_id=job.id,
        due_at=now,
        earlier=job.interrupted,
        earlier_blamed=job.blamed,
        must_not_restart=job.at_most_once,
        retry=Retry(),
        failure=LEASE_GONE_FAILURE,
        deadline=job.deadline,
    )


def _build_orphan_row(
    job: _InterruptedJobRow,
    due_at: datetime | None,
    failure: Failure | None,
    *,
    spent: int,
    now: datetime,
) -> dict[str, object]:
    """Return the column values for a job that is scheduled again, and for its outcome."""
    blamed_in_current_series = min(job.blamed, job.interrupted)
    return build_outcome_row(
        job=job.id,
        spent=spent,
        kind=OutcomeKind.RELEASED,
        state=JobState.SCHEDULED,
        cause=None,
        finished=now,
        failure=failure,
        next_due=due_at,
    ) | {
        "due": due_at or now,
        "interrupted": min(job.interrupted + 1, MAX_INTERRUPTIONS + MAX_BLAMELESS_INTERRUPTIONS),
        # This interruption counts as blamed.
        "blamed": min(blamed_in_current_series + 1, MAX_INTERRUPTIONS),
        "failed_at": failure and now,
    }
