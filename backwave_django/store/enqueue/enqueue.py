"""Enqueueing: new jobs go into the caller's transaction, which this code never commits.

An enqueue that needs several statements gets its savepoint here. If it loses a race for a unique
key, it is rolled back as a whole, which releases its locks, and starts again.

This module only chooses the path for a batch.
"""

from collections.abc import Callable, Sequence
from typing import Final
from uuid import UUID

from backwave_django.core.errors import KeyOfOtherJobType, KeyOfOtherOwner, StoreUnavailable
from backwave_django.core.lifecycle.job import LINE_POLICIES, EnqueueResult, IfDuplicate, NewJob
from backwave_django.core.lifecycle.policy_groups import group_by_policy
from backwave_django.core.lifecycle.states import JobState
from backwave_django.logs import SafeLogger
from backwave_django.store.enqueue.dependencies import enqueue_with_keys_and_parents
from backwave_django.store.enqueue.fallback_keys import replaces_holder, with_fallback_key
from backwave_django.store.enqueue.lines import join_lines, read_last_jobs
from backwave_django.store.enqueue.owned_keys import mark_holders
from backwave_django.store.enqueue.supersede import enqueue_and_supersede
from backwave_django.store.enqueue.unique_keys import (
    UniqueKeyHoldersChanged,
    find_ended_holder_of_same_type,
)
from backwave_django.store.hints import announce_due_jobs
from backwave_django.store.insert import insert_simple_jobs
from backwave_django.store.job_locks import take_write_lock
from backwave_django.store.sql.session import DEFAULT_MAX_TRIES, Session

logger = SafeLogger("backwave.job")

type Results = tuple[EnqueueResult, ...]

#: The limit on tries for jobs that join a line, as ``wait`` and ``supersede`` do. It can be this
#: high because a try fails only if another transaction has joined the line, so some enqueue always
#: succeeds.
_MAX_TRIES_IN_LINE: Final = 10_000


def enqueue(session: Session, jobs: Sequence[NewJob]) -> Results:
    """Insert ``jobs``; see ``Store.enqueue``."""
    if not jobs:
        return ()
    if not any(job.unique_key is not None or job.parents for job in jobs):
        results = _enqueue_simple_jobs(session, jobs)
    elif len(jobs) == 1 and (result := session.database.try_enqueue_in_one_query(session, jobs[0])):
        # PostgreSQL has a shortcut for one job with a unique key.
        results = (result,)
    elif len(jobs) == 1 and jobs[0].is_after_commit:
        return _enqueue_after_commit(session, jobs[0])
    else:
        return enqueue_in_transaction(session, jobs)
    _announce_new_jobs(session, jobs, results)
    return results


def _enqueue_after_commit(session: Session, job: NewJob) -> Results:
    """Insert a job whose caller has already committed, so that an error would lose the work.

    If a job of another type or owner has its key, it gets a key of its own; see ``fallback_keys``.
    """
    try:
        return enqueue_in_transaction(session, [job])
    except (KeyOfOtherJobType, KeyOfOtherOwner) as error:
        if isinstance(error, KeyOfOtherOwner) and not replaces_holder(job):
            raise
        message = "%s cannot have its unique key, so it is deduplicated under a key of its own"
        logger.exception(message, job.wire_name)
    if holder := find_ended_holder_of_same_type(session, job):
        return (holder,)
    return enqueue_in_transaction(session, [with_fallback_key(job)])


def enqueue_in_transaction(
    session: Session, jobs: Sequence[NewJob], *, finish: Callable[[Results], None] | None = None
) -> Results:
    """Insert jobs of any kind. ``finish`` gets the results, and writes in the same transaction."""
    policies = {job.if_duplicate for job in jobs if job.unique_key is not None}

    def try_enqueue(*, last_try: bool) -> Results:
        take_write_lock(session)  # The caller's transaction may only have read so far.
        by_job: dict[UUID, EnqueueResult] = {}
        for group in group_by_policy(jobs):
            of_group = _enqueue_group(session, group, last_try=last_try)
            by_job.update(zip((job.id for job in group), of_group, strict=True))
        results = tuple(by_job[job.id] for job in jobs)
        if finish is not None:
            finish(results)
        return results

    tries = DEFAULT_MAX_TRIES if policies.isdisjoint(LINE_POLICIES) else _MAX_TRIES_IN_LINE
    try:
        results = session.run_transaction_with_retries(
            lambda last_try: try_enqueue(last_try=last_try),
            retry_on=UniqueKeyHoldersChanged,
            tries=tries,
        )
    except UniqueKeyHoldersChanged as changed:
        raise StoreUnavailable(
            f"the jobs that hold these unique keys keep changing: {changed}"
        ) from changed
    # A stored parent may end before the caller commits. Its pump cannot see the new child then, so
    # the child would wait for the next sweep, a pump's periodic check for finished parents.
    may_need_sweep = _awaits_stored_parent(jobs, results)
    _announce_new_jobs(session, jobs, results, may_need_sweep=may_need_sweep)
    return results


def _enqueue_group(session: Session, jobs: Sequence[NewJob], *, last_try: bool) -> Results:
    """Insert jobs whose policies take the same path."""
    policies = {job.if_duplicate for job in jobs if job.unique_key is not None}
    if IfDuplicate.SUPERSEDE in policies:
        results = enqueue_and_supersede(session, jobs)
    elif IfDuplicate.WAIT in policies:
        results = join_lines(session, jobs, read_last_jobs(session, jobs)).results
    elif policies or any(job.parents for job in jobs):
        results = enqueue_with_keys_and_parents(session, jobs, last_try=last_try)
    else:
        results = _enqueue_simple_jobs(session, jobs)
    # A duplicate with ``even_if_closed`` passes that option on to its holder.
    if changed_keys := mark_holders(session, jobs, results):
        raise UniqueKeyHoldersChanged(changed_keys)
    return results


def _enqueue_simple_jobs(session: Session, jobs: Sequence[NewJob]) -> Results:
    return tuple(
        EnqueueResult(job.id, created=True, state=JobState.SCHEDULED, created_at=created_at)
        for job, created_at in zip(jobs, insert_simple_jobs(session, jobs), strict=True)
    )


def _announce_new_jobs(
    session: Session, jobs: Sequence[NewJob], results: Results, *, may_need_sweep: bool = False
) -> None:
    """Wake the pumps after the commit. With ``may_need_sweep``, also ask for an early sweep."""
    # A job that is due later wakes pumps only for a sweep. The job of a schedule is always due.
    levels = [
        (job.queue, job.priority)
        for job, result in zip(jobs, results, strict=True)
        if result.created and (job.due_at is None or job.schedule is not None or may_need_sweep)
    ]
    announce_due_jobs(session, levels, may_need_sweep=may_need_sweep)


def _awaits_stored_parent(jobs: Sequence[NewJob], results: Results) -> bool:
    """Return whether a new job waits for a parent that is not part of the batch."""
    new = {result.id: result.state for result in results if result.created}
    awaiting = (job for job in jobs if new.get(job.id) is JobState.AWAITING)
    return any(parent not in new for job in awaiting for parent, _mode in job.parents)
