"""Operator actions on jobs: cancel, run now and move.

Unlike a pump, an operator action waits for locked rows instead of skipping them.
"""

from collections.abc import Container, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Final
from uuid import UUID

from backwave_django.core.actions import ActionAnswer, ActionResult, Actor
from backwave_django.core.lifecycle.states import CANCELLABLE_STATES, JobState, describe_state
from backwave_django.store.enqueue.cancellation import cancel_and_settle
from backwave_django.store.hints import announce_due_jobs
from backwave_django.store.job_locks import LockedJob, lock_jobs
from backwave_django.store.operators.audit import audited_transaction
from backwave_django.store.sql.deadlocks import retry_after_deadlock
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

UPDATE_DUE_TIME: Final = Statement(
    "UPDATE {job} SET due_at = %(due)s, shelf = NULL WHERE id = %(job)s"
)
_UPDATE_QUEUE_AND_PRIORITY: Final = Statement(
    "UPDATE {job} SET queue = %(queue)s, priority = %(priority)s, shelf = NULL WHERE id = %(job)s"
)


def refusal_for_state(state: JobState, action: str) -> tuple[ActionResult, str]:
    """Return ``refused``, with a message that a job in ``state`` does not allow ``action``.

    ``action`` is a past participle, such as "moved".
    """
    return ActionResult.REFUSED, f"a job that is {describe_state(state)} cannot be {action}"


def action_result_for_state(
    job_id: UUID, job: LockedJob | None, allowed_states: Container[JobState], action: str
) -> ActionAnswer:
    """Return ``done`` if the job's state is in ``allowed_states``.

    Otherwise return ``refused``, or ``gone`` if there is no job.
    """
    if job is None:
        return job_gone_result(job_id)
    done = ActionResult.DONE, ""
    result, detail = done if job.state in allowed_states else refusal_for_state(job.state, action)
    return ActionAnswer(job_id=job_id, result=result, state=job.state, detail=detail)


def order_results_by_job(
    job_ids: Sequence[UUID], results: Mapping[UUID, ActionAnswer]
) -> tuple[ActionAnswer, ...]:
    """Return an operator action's ``results`` as a tuple, in the order of ``job_ids``."""
    return tuple(results[job_id] for job_id in job_ids)


def job_gone_result(job_id: UUID) -> ActionAnswer:
    """Return the result for a job that is not in the database."""
    return ActionAnswer(job_id=job_id, result=ActionResult.GONE, state=None)


@retry_after_deadlock
def cancel(
    session: Session, job_ids: Sequence[UUID], *, actor: Actor, now: datetime
) -> tuple[ActionAnswer, ...]:
    """Cancel waiting jobs; ask running ones to stop; see ``Store.cancel``."""
    with audited_transaction(session, actor, now) as audit:
        before, requested = cancel_and_settle(session, dict.fromkeys(job_ids), now=now)
        results = {}
        for job_id in dict.fromkeys(job_ids):
            job = before.get(job_id)
            results[job_id] = result = _build_cancel_result(job_id, job, requested)
            state = JobState.LEASED if job_id in requested else job and job.state
            state_before = {"state": str(state)} if state else {}
            after = {"state": str(result.state)} if result.state else {}
            audit.add_entry("cancel", ("job", str(job_id)), state_before, after, result.result)
    return order_results_by_job(job_ids, results)


def _build_cancel_result(job_id: UUID, job: LockedJob | None, requested: set[UUID]) -> ActionAnswer:
    if job_id in requested:
        return ActionAnswer(
            job_id=job_id,
            result=ActionResult.REQUESTED,
            state=JobState.LEASED,
            detail="it is running, and was asked to stop",
        )
    result = action_result_for_state(job_id, job, CANCELLABLE_STATES, "cancelled")
    return replace(result, state=JobState.CANCELLED) if result.result.changed else result


@retry_after_deadlock
def run_now(
    session: Session, job_ids: Sequence[UUID], *, actor: Actor, now: datetime
) -> tuple[ActionAnswer, ...]:
    """Make scheduled jobs due now; see ``Store.run_now``."""
    with audited_transaction(session, actor, now) as audit:
        locked = lock_jobs(session, job_ids)
        results = {}
        due = {}
        for job_id in dict.fromkeys(job_ids):
            after = job = locked.get(job_id)
            results[job_id] = result = action_result_for_state(
                job_id, job, {JobState.SCHEDULED}, "made due"
            )
            if job is not None and result.result is ActionResult.DONE:
                after = due[job_id] = job._replace(due_at=min(job.due_at, now))
            target = ("job", str(job_id))
            audit.add_entry(
                "run_now",
                target,
                _due_time_audit_values(job),
                _due_time_audit_values(after),
                result.result,
            )
        rows = [{"job": job.id, "due": job.due_at} for job in due.values()]
        session.executor.execute_many(UPDATE_DUE_TIME, rows)
        announce_due_jobs(session, [(job.queue, -job.priority) for job in due.values()])
    return order_results_by_job(job_ids, results)


def _due_time_audit_values(job: LockedJob | None) -> dict[str, object]:
    return {} if job is None else {"state": str(job.state), "due_at": job.due_at.isoformat()}


@retry_after_deadlock
def move(
    session: Session,
    job_ids: Sequence[UUID],
    *,
    queue: str | None,
    priority: int | None,
    actor: Actor,
    now: datetime,
) -> tuple[ActionAnswer, ...]:
    """Change the queue or priority of waiting jobs; see ``Store.move``."""
    with audited_transaction(session, actor, now) as audit:
        locked = lock_jobs(session, job_ids)
        results = {}
        moved = {}
        for job_id in dict.fromkeys(job_ids):
            job = locked.get(job_id)
            results[job_id] = result = action_result_for_state(
                job_id, job, CANCELLABLE_STATES, "moved"
            )
            after = job
            if job is not None and result.result is ActionResult.DONE:
                after = moved[job_id] = job._replace(
                    queue=job.queue if queue is None else queue,
                    priority=job.priority if priority is None else -priority,
                )
            target = ("job", str(job_id))
            audit.add_entry(
                "move", target, _queue_audit_values(job), _queue_audit_values(after), result.result
            )
        rows = [{"job": j.id, "queue": j.queue, "priority": j.priority} for j in moved.values()]
        session.executor.execute_many(_UPDATE_QUEUE_AND_PRIORITY, rows)
        due = [job for job in moved.values() if job.state is JobState.SCHEDULED]
        announce_due_jobs(session, [(job.queue, -job.priority) for job in due])
    return order_results_by_job(job_ids, results)


def _queue_audit_values(job: LockedJob | None) -> dict[str, object]:
    return {} if job is None else {"queue": job.queue, "priority": -job.priority}
