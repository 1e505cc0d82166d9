"""The SQL for rekeying, which gives a limit key to jobs that are older than their type's limit.

When a worker receives such a job, it reads the jobs that are queued behind it, computes their keys
from their stored arguments, and saves those. ``pumps.attempts.rekeying`` does that with these
functions. Plain and keyed jobs are in different indexes.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.bounds import UNTIL_RESUMED
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.limits.kept import has_slot_request
from backwave_django.store.claim.indexes import PLAIN_JOBS
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import lock_by_ids_sql


class NextQueuedJobRow(NamedTuple):
    """A scheduled job with the same queue, priority and limit key as a claimed job."""

    id: UUID
    wire_name: str


class StoredCall(NamedTuple):
    """A stored job's type, arguments and tags, from which its limit key is computed."""

    id: UUID
    wire_name: str
    payload: str
    payload_version: int
    tags: str


class _LockedJobRow(NamedTuple):
    id: UUID
    kept_key: str | None


def _build_following_jobs_query(*, keyed: bool, direction: str) -> Statement[NextQueuedJobRow]:
    jobs = (
        "{job} j{index:backwave_job_claim_keyed}"
        " WHERE j.state = 'scheduled' AND j.limit_key IS NOT NULL AND j.limit_key = %(key)s"
    )
    return Statement(
        f"""
SELECT j.id, j.wire_name FROM {jobs if keyed else PLAIN_JOBS}
  AND j.queue = %(queue)s AND j.priority = %(priority)s AND j.due_at >= %(due_at)s
  AND j.due_at <= %(until)s
ORDER BY j.due_at {direction}, j.id {direction} LIMIT %(limit)s
""",  # noqa: S608 - constants
        NextQueuedJobRow,
    )


SELECT_FOLLOWING_PLAIN_JOBS: Final = _build_following_jobs_query(keyed=False, direction="ASC")
SELECT_FOLLOWING_KEYED_JOBS: Final = _build_following_jobs_query(keyed=True, direction="ASC")
SELECT_LAST_PLAIN_JOBS: Final = _build_following_jobs_query(keyed=False, direction="DESC")
SELECT_LAST_KEYED_JOBS: Final = _build_following_jobs_query(keyed=True, direction="DESC")
_SELECT_STORED_CALLS: Final = Statement(
    "SELECT j.id, j.wire_name, j.payload, j.payload_version, {text:j.tags} AS tags"
    " FROM {job} j WHERE j.id {any:jobs}",
    StoredCall,
)
_TRY_LOCK_JOBS: Final = Statement(
    lock_by_ids_sql("job", among="jobs", columns=", t.kept_key"), _LockedJobRow
)
_UPDATE_LIMIT_KEY: Final = Statement(
    "UPDATE {job}{index:PRIMARY} SET limit_key = %(key)s, shelf = NULL WHERE id {any:jobs}"
)


def read_next_queued_jobs(
    session: Session, job: LeasedJob, *, limit: int
) -> list[NextQueuedJobRow]:
    """Return the next scheduled jobs with the queue, priority and limit key of a claimed one."""
    statement = (
        SELECT_FOLLOWING_PLAIN_JOBS if job.limit_key is None else SELECT_FOLLOWING_KEYED_JOBS
    )
    return session.executor.fetch(statement, _parameters(job, until=UNTIL_RESUMED, limit=limit))


def read_last_due_jobs(
    session: Session, job: LeasedJob, *, limit: int, now: datetime
) -> list[NextQueuedJobRow]:
    """Return the newest due jobs with the queue, priority and limit key of a claimed one.

    They are a sample of the backlog's far end, to find out whether it holds up other job types.
    """
    statement = SELECT_LAST_PLAIN_JOBS if job.limit_key is None else SELECT_LAST_KEYED_JOBS
    return session.executor.fetch(statement, _parameters(job, until=now, limit=limit))


def _parameters(job: LeasedJob, **bounds: object) -> dict[str, object]:
    subqueue = {"queue": job.queue, "priority": job.priority, "key": job.limit_key}
    return {**subqueue, "due_at": job.due_at, **bounds}


def read_stored_calls(session: Session, job_ids: Sequence[UUID]) -> list[StoredCall]:
    """Return the arguments and tags of jobs."""
    return session.executor.fetch(_SELECT_STORED_CALLS, {"jobs": list(job_ids)})


def set_limit_keys(session: Session, keys: Mapping[UUID, str]) -> int:
    """Give jobs these limit keys, and return how many were updated.

    Locked jobs are skipped. The state of a job does not matter, because limits count leases, and
    those keep their key.
    """
    if not keys:
        return 0
    by_key: dict[str, list[UUID]] = {}
    with session.executor.transaction():
        for row in session.executor.fetch(_TRY_LOCK_JOBS, {"jobs": list(keys)}):
            # Under a kept limit, a slot request in the key means that the job still needs a slot. A
            # job that has got one meanwhile (``kept_key``) would then wait for its own slot.
            if row.kept_key is None or not has_slot_request(keys[row.id]):
                by_key.setdefault(keys[row.id], []).append(row.id)
        for key, job_ids in by_key.items():
            session.executor.execute(_UPDATE_LIMIT_KEY, {"key": key, "jobs": job_ids})
    return sum(map(len, by_key.values()))
