"""Purges a batch of old jobs: deletes those that nothing needs, and postpones the others."""

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.bounds import PURGE_BATCH
from backwave_django.core.lifecycle.type_retention import JobPeriods
from backwave_django.store.job_deletion import (
    IS_SIMPLE_SUCCESS_SQL,
    EndedJob,
    delete_isolated_jobs,
    delete_jobs,
    find_jobs_with_related_rows,
)
from backwave_django.store.maintenance.purging.candidates import (
    PurgeCandidate,
    PurgePass,
    find_purge_candidates,
)
from backwave_django.store.maintenance.purging.needed_jobs import (
    find_jobs_still_needed,
    find_jobs_with_saved_handles,
)
from backwave_django.store.maintenance.purging.targets import PurgeTarget
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement, fill_sql


class _LockedJobRow(NamedTuple):
    id: UUID
    workflow: UUID | None
    is_simple_success: bool


# Locks the jobs and checks their ends again. Meanwhile, an operator may have requeued one, and it
# may even have ended anew. For a condition on the state, SQLite would read all ended jobs.
_TRY_LOCK_ENDED_JOBS: Final = Statement(
    fill_sql(
        """
SELECT j.id, j.workflow, {is_simple_success} AS is_simple_success FROM {job} j{index:PRIMARY}
WHERE j.id {any:jobs} AND j.terminal_at <= %(latest)s ORDER BY j.id {skip_locked:j}
""",
        is_simple_success=IS_SIMPLE_SUCCESS_SQL,
    ),
    _LockedJobRow,
)
_POSTPONE_PURGE: Final = Statement(
    "UPDATE {job}{index:PRIMARY} SET kept_until = %(until)s WHERE id {any:jobs}"
)


def has_jobs_to_purge(
    session: Session, target: PurgeTarget, periods: JobPeriods, *, now: datetime
) -> bool:
    """Return whether a purge has work to do among a target's jobs. This only reads."""
    rows = find_purge_candidates(session, target, set(), limit=PURGE_BATCH, now=now)
    jobs = [EndedJob(row.id, row.workflow) for row in rows]
    if len(jobs) >= PURGE_BATCH:  # Even if these must stay, no purge has looked at them.
        return True
    return len(find_jobs_still_needed(session, jobs, {}, periods, now=now)) < len(jobs)


def purge_jobs(
    session: Session,
    chosen: Sequence[PurgeCandidate],
    periods: JobPeriods,
    *,
    postpone_all: bool,
    now: datetime,
) -> tuple[int, int]:
    """Delete the ``chosen`` jobs, in the caller's transaction.

    Return how many were deleted, and how many stay for a day because others need them. With
    ``postpone_all``, all of them stay.
    """
    # References to a job are written under its lock. So only a later statement is sure to see them.
    locked = session.executor.fetch(
        _TRY_LOCK_ENDED_JOBS,
        {"jobs": [job.id for job in chosen], "latest": max(job.terminal_at for job in chosen)},
    )
    if postpone_all:
        _postpone_purge(session, [job.id for job in locked], now=now)
        return 0, len(locked)
    isolated, others = _separate_isolated_jobs(session, locked)
    deleted = delete_isolated_jobs(session, isolated)
    if not others:
        return deleted, 0
    known = session.get_state(PurgePass).is_needed
    needed = find_jobs_still_needed(session, others, known, periods, now=now)
    _postpone_purge(session, sorted(needed), now=now)
    unneeded = [job for job in others if job.id not in needed]
    return deleted + delete_jobs(session, unneeded, may_wait=False), len(needed)


def _separate_isolated_jobs(
    session: Session, jobs: Sequence[_LockedJobRow]
) -> tuple[list[UUID], list[EndedJob]]:
    """Return the IDs of the successes that nothing refers to, and all other jobs."""
    simple = [job.id for job in jobs if job.is_simple_success]
    referenced = set[UUID]()
    if simple:
        referenced |= find_jobs_with_related_rows(session, simple)
        referenced |= find_jobs_with_saved_handles(session, simple)
    isolated = []
    others = []
    for job in jobs:
        if job.is_simple_success and job.id not in referenced:
            isolated.append(job.id)
        else:
            others.append(EndedJob(job.id, job.workflow))
    return isolated, others


def _postpone_purge(session: Session, job_ids: list[UUID], *, now: datetime) -> None:
    if job_ids:
        until = now + timedelta(days=1)
        session.executor.execute(_POSTPONE_PURGE, {"jobs": job_ids, "until": until})
