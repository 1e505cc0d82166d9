"""Cancels the waiting jobs of closed owners, and asks the running ones to stop.

A job is *exempt* if it must run anyway, for example with ``even_if_closed=True``. A duplicate's
enqueue may make a stored job exempt at any time; see ``store.enqueue.owned_keys``. So this module
decides under each job's lock. It skips locked rows, because pumps call it, and must not wait.
"""

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.owners import ClosedOwner, Exemption
from backwave_django.core.lifecycle.states import CANCELLABLE_STATES, Cause, JobState
from backwave_django.logs import warn_once
from backwave_django.store.closed_owners import read_closed_owners
from backwave_django.store.endings.settling import cancel_jobs
from backwave_django.store.hints import announce_cancel_request
from backwave_django.store.lease_locks import TRY_LOCK_LEASES, request_cancel
from backwave_django.store.line_gaps import try_lock_predecessors
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.workflow_seals import seal_cancelled_if_wholly_owned

_LATE_JOB_WARNING: Final = (
    "a job of %s was enqueued after its owner was closed, and is cancelled; if it must still run, "
    "pass even_if_closed=True"
)


class _LockedJobRow(NamedTuple):
    id: UUID
    state: JobState
    wire_name: str
    owner: str
    exemption: Exemption | None
    workflow: UUID | None
    if_duplicate: str | None
    created_at: datetime


_TRY_LOCK_JOBS: Final = Statement(
    """
SELECT j.id, j.state, j.wire_name, j.owner, j.exemption, j.workflow, j.if_duplicate, j.created_at
FROM {job} j{index:PRIMARY} WHERE j.id {any:jobs} ORDER BY j.id {skip_locked:j}
""",
    _LockedJobRow,
)


def stop_jobs(session: Session, job_ids: Sequence[UUID], *, now: datetime) -> set[UUID]:
    """Stop those of these jobs whose owners are closed, unless they are exempt.

    Return the jobs that were skipped, because another transaction has locked one of their rows.
    """
    if not job_ids:
        return set()
    # Leases come before jobs, as in every transaction that locks both.
    leases = session.executor.fetch(TRY_LOCK_LEASES, {"jobs": list(job_ids)})
    lease_by_job = {lease.job_id: lease.id for lease in leases}
    locked = session.executor.fetch(_TRY_LOCK_JOBS, {"jobs": list(job_ids)})
    closed = read_closed_owners(session, {job.owner for job in locked})
    to_stop = [job for job in locked if job.owner in closed and not job.exemption]

    running = {job.id for job in to_stop if job.state is JobState.LEASED}
    if requested := running & lease_by_job.keys():
        request_cancel(session, [lease_by_job[job_id] for job_id in requested])
        announce_cancel_request(session)
    waiting = [job for job in to_stop if job.state in CANCELLABLE_STATES]
    cancelled = _cancel_waiting_jobs(session, waiting, now=now)

    stopped = [job for job in to_stop if job.id in requested or job.id in cancelled]
    _seal_workflows(session, stopped, now=now)
    _warn_of_late_jobs(stopped, closed)
    not_locked = set(job_ids) - {job.id for job in locked}
    return not_locked | (running - requested) | ({job.id for job in waiting} - cancelled)


def _cancel_waiting_jobs(
    session: Session, jobs: Sequence[_LockedJobRow], *, now: datetime
) -> set[UUID]:
    """Cancel locked jobs, except those behind a locked job in their line. Return their IDs."""
    # Only a job with an ``if_duplicate`` policy can be in a line.
    busy = try_lock_predecessors(session, [job.id for job in jobs if job.if_duplicate])
    free = [job.id for job in jobs if job.id not in busy]
    if free:
        # The jobs ahead are locked by now, so this waits only if a line has just changed.
        cancel_jobs(session, free, cause=Cause.OPERATOR, now=now, may_wait=True)
    return set(free)


def _seal_workflows(session: Session, jobs: Collection[_LockedJobRow], *, now: datetime) -> None:
    """Seal each of the jobs' workflows as cancelled, if all its jobs have the closed owner."""
    workflows_by_owner: dict[str, set[UUID]] = {}
    for job in jobs:
        if job.workflow is not None:
            workflows_by_owner.setdefault(job.owner, set()).add(job.workflow)
    for owner, workflow_ids in workflows_by_owner.items():
        seal_cancelled_if_wholly_owned(session, workflow_ids, owner=owner, now=now)


def _warn_of_late_jobs(jobs: Collection[_LockedJobRow], closed: Mapping[str, ClosedOwner]) -> None:
    for job in jobs:
        if closed[job.owner].was_closed_before(created_at=job.created_at, job_id=job.id):
            warn_once(_LATE_JOB_WARNING, job.wire_name)
