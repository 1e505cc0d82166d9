"""Superseding: a new job joins the line of its key, and cancels all jobs ahead of it.

A line has the order of the commits, so of concurrent enqueues, the last to commit is left.
"""

from collections.abc import Collection, Sequence
from datetime import datetime
from typing import Final
from uuid import UUID

from backwave_django.core.lifecycle.job import EnqueueResult, NewJob
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, Cause, JobState
from backwave_django.logs import warn_of_mistake
from backwave_django.store.endings.finish import Ending
from backwave_django.store.endings.settling import end_jobs
from backwave_django.store.enqueue.cancellation import cancel_and_settle, lock_leases
from backwave_django.store.enqueue.dependencies import read_job_states
from backwave_django.store.enqueue.lines import LastJobWithKeyRow, join_lines, read_last_jobs
from backwave_django.store.parts import find_parts
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement
from backwave_django.store.sql.steps import find_reachable_jobs

_OTHER_TYPE_WARNING: Final = (
    "%s has superseded a job of %s; all job types share their unique keys, so begin each key with "
    "the name of its job type, or cancel the other job yourself first if you want this"
)
_SELECT_PREDECESSORS: Final = Statement(
    "SELECT parent_id AS id FROM {dependency}"
    " WHERE child_id {any:jobs} AND kind = 'line' AND settled IS NOT TRUE",
    IdRow,
)


def enqueue_and_supersede(session: Session, jobs: Sequence[NewJob]) -> tuple[EnqueueResult, ...]:
    """Insert jobs that cancel the others with their unique key, in the open transaction.

    Raises ``UniqueKeyHoldersChanged``.
    """
    newest = {job.unique_key: job.id for job in jobs if job.unique_key is not None}
    # Two enqueues that each locked some of a line's rows would deadlock.
    session.database.take_supersede_lock(session.executor, newest)
    last_by_key = read_last_jobs(session, jobs)
    # Joining a line locks its last job. A report locks a lease before its job, so to avoid a
    # deadlock, we first lock the leases of any jobs in these lines that may be running.
    busy = [last.id for last in last_by_key.values() if not _waits_alone(last)]
    lock_leases(session, [*busy, *_find_jobs_ahead(session, busy)])
    results, lasts, now = join_lines(session, jobs, last_by_key)
    # In the usual case, each new job has a key of its own, and at most one waiting job ahead of it.
    # Otherwise, whole lines are cancelled, and their running jobs are asked to stop.
    if len(newest) == len(jobs) and all(map(_waits_alone, lasts)):
        older = sorted(last.id for last in lasts)  # ``join_lines`` has locked them.
        end_jobs(session, dict.fromkeys(older, Ending.cancellation(Cause.SUPERSEDED)), now=now)
        if any(last.run for last in lasts):  # A job that has never run has no parts.
            _cancel_parts(session, older, now=now)
    elif older := _find_jobs_ahead(session, newest.values()):
        cancel_and_settle(session, older, cause=Cause.SUPERSEDED, now=now)
        _cancel_parts(session, older, now=now)
    if not older:
        return results
    types_by_key = {job.unique_key: job.wire_name for job in jobs}
    for last in lasts:
        if last.wire_name != types_by_key[last.unique_live]:
            warn_of_mistake(_OTHER_TYPE_WARNING, types_by_key[last.unique_live], last.wire_name)
    states = read_job_states(session, (job.id for job in jobs))
    return tuple(result._replace(state=states[result.id]) for result in results)


def _cancel_parts(session: Session, job_ids: Sequence[UUID], *, now: datetime) -> None:
    """Cancel the unfinished parts that these jobs have gathered."""
    parts = find_parts(session, job_ids)
    if unfinished := [part.id for part in parts if part.state not in TERMINAL_JOB_STATES]:
        cancel_and_settle(session, unfinished, cause=Cause.SUPERSEDED, now=now)


def _waits_alone(last: LastJobWithKeyRow) -> bool:
    """Return whether a job is not running, and has no job ahead of it."""
    return last.state is JobState.SCHEDULED and not last.pending_parents


def _find_jobs_ahead(session: Session, job_ids: Collection[UUID]) -> list[UUID]:
    return sorted(find_reachable_jobs(session.executor, _SELECT_PREDECESSORS, list(job_ids)))
