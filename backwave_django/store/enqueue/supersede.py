"""Superseding: a new job joins the line of its key, and cancels all jobs ahead of it.

A line has the order of the commits, so of concurrent enqueues, the last to commit is left.
"""

from collections.abc import Collection, Sequence
from typing import Final
from uuid import UUID

from backwave_django.core.lifecycle.job import EnqueueResult, NewJob
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, Cause
from backwave_django.logs import warn_of_mistake
from backwave_django.store.enqueue.cancellation import cancel_and_settle, lock_leases
from backwave_django.store.enqueue.dependencies import read_job_states
from backwave_django.store.enqueue.lines import SELECT_LAST_IN_LINE, enqueue_behind_same_key
from backwave_django.store.enqueue.unique_keys import UniqueKeyHoldersChanged
from backwave_django.store.job_locks import take_write_lock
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
    """Insert jobs that cancel the others with their unique key; see ``Store.enqueue``."""
    return session.run_transaction_with_retries(
        lambda _last_try: _try_supersede(session, jobs), retry_on=UniqueKeyHoldersChanged
    )


def _try_supersede(session: Session, jobs: Sequence[NewJob]) -> tuple[EnqueueResult, ...]:
    take_write_lock(session)
    newest = {job.unique_key: job.id for job in jobs if job.unique_key is not None}
    # Two enqueues that each locked some of a line's rows would deadlock.
    session.database.take_supersede_lock(session.executor, newest)
    lasts = session.executor.fetch(SELECT_LAST_IN_LINE, {"keys": sorted(newest)})
    holders = [row.id for row in lasts]
    # Joining a line locks its last job, and a report of that job locks its lease first.
    lock_leases(session, [*holders, *_find_jobs_ahead(session, holders)])
    results = enqueue_behind_same_key(session, jobs)
    if not (older := _find_jobs_ahead(session, newest.values())):
        return results
    now = session.clock()
    cancel_and_settle(session, older, cause=Cause.SUPERSEDED, now=now)
    parts = [
        part.id for part in find_parts(session, older) if part.state not in TERMINAL_JOB_STATES
    ]
    if parts:
        cancel_and_settle(session, parts, cause=Cause.SUPERSEDED, now=now)
    types_by_key = {job.unique_key: job.wire_name for job in jobs}
    for last in lasts:
        if last.wire_name != types_by_key[last.unique_live]:
            warn_of_mistake(_OTHER_TYPE_WARNING, types_by_key[last.unique_live], last.wire_name)
    states = read_job_states(session, (job.id for job in jobs))
    return tuple(result._replace(state=states[result.id]) for result in results)


def _find_jobs_ahead(session: Session, job_ids: Collection[UUID]) -> list[UUID]:
    return sorted(find_reachable_jobs(session.executor, _SELECT_PREDECESSORS, list(job_ids)))
