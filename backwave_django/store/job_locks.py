"""Locks on the rows of jobs, for operations that wait for them instead of skipping them."""

from collections.abc import Iterable
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement
from backwave_django.store.sql.steps import chunked_statement, lock_by_ids_sql


class LockedJob(NamedTuple):
    """The row of a job that this transaction has locked."""

    id: UUID
    state: JobState
    spent: int
    queue: str
    priority: int
    due_at: datetime
    unique_key: str | None
    cause: Cause | None
    if_duplicate: str | None
    run: int
    terminal_at: datetime | None


_LOCK_JOBS: Final = Statement(
    """
SELECT j.id, j.state, j.spent, j.queue, j.priority, j.due_at, j.unique_key, j.cause, j.if_duplicate,
  j.run, j.terminal_at
FROM {job} j{index:PRIMARY} WHERE j.id {any:jobs} ORDER BY j.id {lock:j}
""",
    LockedJob,
)


def lock_jobs(session: Session, ids: Iterable[UUID]) -> dict[UUID, LockedJob]:
    """Lock jobs in the order of their ids, waiting for other transactions."""
    job_ids = sorted(set(ids))
    if not job_ids:
        return {}
    return {job.id: job for job in session.executor.fetch(_LOCK_JOBS, {"jobs": job_ids})}


def take_write_lock(session: Session) -> None:
    """Make the open transaction the writer, on a database that allows only one."""
    if session.database.take_write_lock is not None:
        session.executor.execute(session.database.take_write_lock, {})


_SELECT_JOBS_SQL: Final = (
    "SELECT j.id FROM {job} j{index:PRIMARY} WHERE j.id {any:jobs} ORDER BY j.id "
)
_LOCK_JOB_IDS: Final = chunked_statement(
    _SELECT_JOBS_SQL + "{lock:j}",
    IdRow,
    stepwise=lock_by_ids_sql("job", among="jobs", lock_mode="lock"),
)
_TRY_LOCK_JOB_IDS: Final = chunked_statement(_SELECT_JOBS_SQL + "{skip_locked:j}", IdRow)


def lock_job_ids(session: Session, ids: Iterable[UUID], *, may_wait: bool) -> set[UUID]:
    """Lock jobs, and return their IDs. Unless it ``may_wait``, this skips those that are locked."""
    statement = _LOCK_JOB_IDS if may_wait else _TRY_LOCK_JOB_IDS
    return {row.id for row in session.executor.fetch(statement, {"jobs": sorted(ids)})}
