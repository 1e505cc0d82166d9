"""Ends the jobs that have not started by their deadline."""

from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.outcomes import DEADLINE_FAILURE, OutcomeKind
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.jobs.tags import ROW_RUN_TAG
from backwave_django.store.endings.failure_groups import record_failures_of_jobs
from backwave_django.store.endings.finish import Ending
from backwave_django.store.endings.settling import end_jobs
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import chain_statements, lock_by_ids_sql
lazy from backwave_django.store.ledger import count_expired_runs


class _JobPastDeadlineRow(NamedTuple):
    id: UUID
    run: int
    spent: int
    fingerprint: str | None
    tags: str


_JOBS_PAST_DEADLINE_SQL: Final = """
SELECT j.id, j.run, j.spent, j.fingerprint, {text:j.tags} AS tags
FROM {job} j{index:backwave_job_deadline}
WHERE j.state = 'scheduled' AND j.deadline IS NOT NULL AND j.deadline <= %(now)s
ORDER BY j.deadline, j.id LIMIT %(limit)s
"""
TRY_LOCK_JOBS_PAST_DEADLINE: Final = Statement(
    _JOBS_PAST_DEADLINE_SQL + "{skip_locked:j}",
    _JobPastDeadlineRow,
    stepwise=chain_statements(
        _JOBS_PAST_DEADLINE_SQL,
        lock_by_ids_sql(
            "job",
            columns=", t.run, t.spent, t.fingerprint, {text:t.tags} AS tags",
            extra_condition="AND t.state = 'scheduled' AND t.deadline <= %(now)s",
        ),
        rows=_JobPastDeadlineRow,
    ),
)
_MARK_JOBS_FAILED: Final = Statement(
    """
UPDATE {job}{index:PRIMARY} SET fingerprint = COALESCE(fingerprint, %(fingerprint)s),
  failed_at = %(now)s WHERE id {any:jobs}
"""
)


def expire_jobs_past_deadline(session: Session, *, limit: int, now: datetime) -> int:
    """End up to ``limit`` jobs in the open transaction, and return how many."""
    jobs = session.executor.fetch(TRY_LOCK_JOBS_PAST_DEADLINE, {"now": now, "limit": limit})
    if dead_letters := [job for job in jobs if job.run]:
        _record_deadline_failures(session, dead_letters, now=now)
    endings = {
        job.id: Ending(
            kind=OutcomeKind.EXPIRED,
            # Only a job that has never run expires. One that was waiting for a retry is
            # dead-lettered.
            state=JobState.DEAD_LETTERED if job.run else JobState.EXPIRED,
            cause=Cause.EXPIRED,
        )
        for job in jobs
    }
    end_jobs(session, endings, now=now)
    if tags := [job.tags for job in jobs if not job.run and ROW_RUN_TAG in job.tags]:
        count_expired_runs(session, tags, now=now)
    return len(jobs)


def has_jobs_past_deadline(session: Session, *, now: datetime) -> bool:
    """Return whether another job could be expired now."""
    return bool(session.executor.fetch(TRY_LOCK_JOBS_PAST_DEADLINE, {"now": now, "limit": 1}))


def _record_deadline_failures(
    session: Session, jobs: Sequence[_JobPastDeadlineRow], *, now: datetime
) -> None:
    """Mark dead letters as having failed now, because alerts find them by their failure.

    A job whose last attempt has failed keeps that failure's fingerprint.
    """
    fingerprint = DEADLINE_FAILURE.fingerprint
    failures = {job.id: (fingerprint, DEADLINE_FAILURE) for job in jobs if job.fingerprint is None}
    record_failures_of_jobs(session, failures, now=now)
    parameters = {"jobs": [job.id for job in jobs], "fingerprint": fingerprint, "now": now}
    session.executor.execute(_MARK_JOBS_FAILED, parameters)
