"""Dismisses failed jobs, and enqueues the corrections that take their place."""

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from typing import Final
from uuid import UUID

from backwave_django.core.actions import KEY_SUCCEEDED, OUTDATED, ActionAnswer, ActionResult, Actor
from backwave_django.core.lifecycle.job import IfDuplicate, NewJob
from backwave_django.core.lifecycle.workflows import FAILED_STATES
from backwave_django.store.dismissals import Dismissal, read_dismissals, save_dismissal
from backwave_django.store.enqueue.enqueue import enqueue
from backwave_django.store.hints import announce_due_jobs
from backwave_django.store.job_locks import LockedJob, lock_jobs
from backwave_django.store.operators.audit import audited_transaction
from backwave_django.store.operators.jobs import action_result_for_state, order_results_by_job
from backwave_django.store.operators.rerun import copy_checkpoints, enqueue_without_replacing
from backwave_django.store.repeats import find_jobs_already_done, find_outdated_failures
from backwave_django.store.sql.deadlocks import retry_after_deadlock
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement

#: The policies under which a key's earlier jobs keep a new one from being enqueued.
_ONCE_ONLY_POLICIES: Final = frozenset({IfDuplicate.ALLOW_AFTER_FAILURE, IfDuplicate.REJECT})
_SELECT_NEWER_SUCCESS: Final = Statement(
    "SELECT s.id FROM {job} s{index:backwave_job_unique_last}"
    " WHERE s.unique_key = %(key)s AND s.id > %(job)s AND (s.state = 'succeeded') IS TRUE LIMIT 1",
    IdRow,
)


@retry_after_deadlock
def dismiss(
    session: Session, job_ids: Sequence[UUID], *, actor: Actor, now: datetime
) -> tuple[ActionAnswer, ...]:
    """Dismiss failed jobs, and audit that. A job that is dismissed already is ``refused``."""
    with audited_transaction(session, actor, now) as audit:
        locked = lock_jobs(session, job_ids)
        dismissed = read_dismissals(session, locked)
        results = {}
        for job_id in dict.fromkeys(job_ids):
            answer = action_result_for_state(job_id, locked.get(job_id), FAILED_STATES, "dismissed")
            if job_id in dismissed:
                detail = "it has been dismissed already"
                answer = replace(answer, result=ActionResult.REFUSED, detail=detail)
            audit.add_entry("dismiss", ("job", str(job_id)), {}, {}, answer.result)
            results[job_id] = answer
        done = [job_id for job_id, answer in results.items() if answer.result.changed]
        save_dismissal(session, done, Dismissal(at=now, actor_name=actor.name, reason=actor.reason))
    return order_results_by_job(job_ids, results)


class _KeyConflict(Exception):
    """Raised to roll back a correction that its unique key forbids. The argument says why."""


def enqueue_correction(
    session: Session, job: LockedJob, correction: NewJob, *, actor: Actor, now: datetime
) -> ActionAnswer:
    """Enqueue a ``correction`` and dismiss the failed ``job``, in the caller's transaction.

    The result is ``conflict``, and nothing changes, if either job's unique key forbids that.
    """
    try:
        with session.executor.transaction():
            _take_unique_key(session, job, correction)
    except _KeyConflict as conflict:
        return ActionAnswer(
            job_id=job.id, result=ActionResult.CONFLICT, state=job.state, detail=str(conflict)
        )
    copy_checkpoints(session, job.id, to=correction.id, from_step=None)
    dismissal = Dismissal(
        at=now, actor_name=actor.name, reason=actor.reason, corrected_as=correction.id
    )
    save_dismissal(session, [job.id], dismissal)
    announce_due_jobs(session, [(correction.queue, correction.priority)])
    return ActionAnswer(
        job_id=job.id, result=ActionResult.DONE, state=job.state, corrected_as=correction.id
    )


def _take_unique_key(session: Session, job: LockedJob, correction: NewJob) -> None:
    """Insert the ``correction`` of a ``job``. Raises ``_KeyConflict``."""
    has_other_key = correction.unique_key not in {None, job.unique_key}
    policy = "debounce" if correction.debounce else correction.if_duplicate.value
    if has_other_key and policy in _ONCE_ONLY_POLICIES:
        # This is other work than the failed job's, and it may have been done long ago.
        (result,) = enqueue(session, [correction])
    else:
        result = enqueue_without_replacing(
            session, correction, policy=policy if correction.unique_key else None
        )
    if not result.created:
        raise _KeyConflict(f"job {result.id} holds its unique key")

    # Look for successes only now. Before, the key's holder could still have succeeded unseen.
    if job.unique_key is not None and find_jobs_already_done(session, [job.id]):
        raise _KeyConflict(KEY_SUCCEEDED)
    if job.unique_key is not None and find_outdated_failures(session, [job.id]):
        raise _KeyConflict(OUTDATED)
    if has_other_key and policy != IfDuplicate.WAIT:
        parameters = {"key": correction.unique_key, "job": job.id}
        if session.executor.fetch(_SELECT_NEWER_SUCCESS, parameters):
            raise _KeyConflict(KEY_SUCCEEDED)
