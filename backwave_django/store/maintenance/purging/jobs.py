"""Purges a batch of old jobs: deletes those that nothing needs, and postpones the others."""

from datetime import datetime, timedelta
from typing import Final

from backwave_django.core.bounds import PURGE_BATCH
from backwave_django.store.job_deletion import EndedJob, delete_jobs
from backwave_django.store.maintenance.purging.candidates import (
    PurgeScanPosition,
    choose_jobs_to_purge,
    find_purge_candidates,
)
from backwave_django.store.maintenance.purging.needed_jobs import find_jobs_still_needed
from backwave_django.store.maintenance.purging.targets import PurgeTarget
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

# Locks the jobs and checks again that they have ended, because an operator may have requeued one
# meanwhile. It tests ``terminal_at``, because for a condition on the state, SQLite would read all
# ended jobs.
_TRY_LOCK_ENDED_JOBS: Final = Statement(
    "SELECT j.id, j.workflow FROM {job} j{index:PRIMARY}"
    " WHERE j.id {any:jobs} AND j.terminal_at IS NOT NULL ORDER BY j.id {skip_locked:j}",
    EndedJob,
)
_POSTPONE_PURGE: Final = Statement(
    "UPDATE {job}{index:PRIMARY} SET kept_until = %(until)s WHERE id {any:jobs}"
)


def has_jobs_to_purge(session: Session, target: PurgeTarget, *, now: datetime) -> bool:
    """Return whether a purge has work to do among a target's jobs. This only reads."""
    rows = find_purge_candidates(session, target, set(), since=None, limit=PURGE_BATCH, now=now)
    jobs = [EndedJob(row.id, row.workflow) for row in rows]
    if len(jobs) >= PURGE_BATCH:  # Even if these must stay, no purge has looked at them.
        return True
    return len(find_jobs_still_needed(session, jobs, {}, now=now)) < len(jobs)


def purge_jobs(
    session: Session, targets: list[PurgeTarget], *, limit: int, postpone_all: bool, now: datetime
) -> tuple[int, int]:
    """Delete old jobs.

    Return how many were deleted, and how many stay for a day because others need them. With
    ``postpone_all``, all of them stay.
    """
    scan = session.get_state(PurgeScanPosition)
    chosen = choose_jobs_to_purge(session, targets, scan, limit=limit, now=now)
    if not chosen:
        return 0, 0
    locked = session.executor.fetch(_TRY_LOCK_ENDED_JOBS, {"jobs": chosen})
    needed = find_jobs_still_needed(session, locked, scan.findings.is_needed, now=now)
    kept = {job.id for job in locked} if postpone_all else needed
    if kept:
        session.executor.execute(
            _POSTPONE_PURGE, {"jobs": sorted(kept), "until": now + timedelta(days=1)}
        )
    unneeded = [job for job in locked if job.id not in kept]
    return delete_jobs(session, unneeded, may_wait=False), len(kept)
