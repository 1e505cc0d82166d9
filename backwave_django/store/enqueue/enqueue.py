"""Enqueueing: new jobs go into the caller's transaction, which this code never commits."""

from collections.abc import Sequence

from backwave_django.core.lifecycle.job import EnqueueResult, IfDuplicate, NewJob
from backwave_django.core.lifecycle.states import JobState
from backwave_django.store.enqueue.dependencies import enqueue_with_keys_and_parents
from backwave_django.store.enqueue.lines import enqueue_behind_same_key
from backwave_django.store.enqueue.supersede import enqueue_and_supersede
from backwave_django.store.hints import announce_due_jobs
from backwave_django.store.insert import insert_simple_jobs
from backwave_django.store.sql.session import Session


def enqueue(session: Session, jobs: Sequence[NewJob]) -> tuple[EnqueueResult, ...]:
    """Insert ``jobs``; see ``Store.enqueue``."""
    if not jobs:
        return ()
    may_need_sweep = False
    if any(job.unique_key is not None or job.parents for job in jobs):
        results = _enqueue_unique_or_dependent(session, jobs)
        may_need_sweep = _has_job_awaiting_stored_parent(jobs, results)
    else:
        results = tuple(
            EnqueueResult(job.id, created=True, state=JobState.SCHEDULED, created_at=created_at)
            for job, created_at in zip(jobs, insert_simple_jobs(session, jobs), strict=True)
        )
    # A job that is due later wakes no pump. The job of a schedule is always due.
    announce_due_jobs(
        session,
        [
            (job.queue, job.priority)
            for job, result in zip(jobs, results, strict=True)
            if result.created and (job.due_at is None or job.schedule is not None)
        ],
        may_need_sweep=may_need_sweep,
    )
    return results


def _has_job_awaiting_stored_parent(
    jobs: Sequence[NewJob], results: Sequence[EnqueueResult]
) -> bool:
    new = {result.id: result.state for result in results if result.created}
    awaiting = (job for job in jobs if new.get(job.id) is JobState.AWAITING)
    return any(parent not in new for job in awaiting for parent, _mode in job.parents)


def _enqueue_unique_or_dependent(
    session: Session, jobs: Sequence[NewJob]
) -> tuple[EnqueueResult, ...]:
    if any(job.if_duplicate is IfDuplicate.SUPERSEDE and job.unique_key for job in jobs):
        return enqueue_and_supersede(session, jobs)
    if any(job.if_duplicate is IfDuplicate.WAIT and job.unique_key for job in jobs):
        return enqueue_behind_same_key(session, jobs)
    return enqueue_with_keys_and_parents(session, jobs)
