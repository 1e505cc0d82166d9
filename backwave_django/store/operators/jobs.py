"""Operator actions on jobs: cancel, run now and move.

Unlike a pump, an operator action waits for locked rows instead of skipping them.
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.actions import ActionAnswer, ActionResult, Actor
from backwave_django.core.lifecycle.states import CANCELLABLE, Cause, JobState
from backwave_django.store.enqueue.lines import cancel_in_line
from backwave_django.store.hints import announce, announce_cancel
from backwave_django.store.operators.audit import audited
from backwave_django.store.report.dependents import cancel_rows, settle_dependents
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import in_turn, lock_found


class _LeaseRow(NamedTuple):
    id: UUID
    job_id: UUID


_SELECT_LEASES_SQL: Final = (
    "SELECT l.id, l.job_id FROM {lease} l WHERE l.job_id {any:jobs} ORDER BY l.id"
)
_LOCK_LEASES, _TRY_LOCK_LEASES = (
    Statement(
        f"{_SELECT_LEASES_SQL} {{{how}:l}}",
        _LeaseRow,
        stepwise=in_turn(
            _SELECT_LEASES_SQL, lock_found("lease", how=how, columns=", t.job_id"), rows=_LeaseRow
        ),
    )
    for how in ("lock", "skip_locked")
)
_SET_CANCEL_REQUESTED: Final = Statement(
    "UPDATE {lease} SET cancel_requested = {true} WHERE id {any:leases}"
)
MAKE_DUE: Final = Statement("UPDATE {job} SET due_at = %(due)s WHERE id = %(job)s")
_UPDATE_QUEUE_AND_PRIORITY: Final = Statement(
    "UPDATE {job} SET queue = %(queue)s, priority = %(priority)s WHERE id = %(job)s"
)


class _ClaimedMeanwhile(Exception):
    """A pump claimed a job during its cancellation and has locked the new lease: try again."""


class Locked(NamedTuple):
    """The row of a job that this transaction has locked."""

    id: UUID
    state: JobState
    spent: int
    queue: str
    priority: int
    due_at: datetime
    unique_key: str | None
    cause: Cause | None


_LOCK_JOBS: Final = Statement(
    """
SELECT j.id, j.state, j.spent, j.queue, j.priority, j.due_at, j.unique_key, j.cause
FROM {job} j{index:PRIMARY} WHERE j.id {any:jobs} ORDER BY j.id {lock:j}
""",
    Locked,
)


def lock_jobs(session: Session, ids: Iterable[UUID]) -> dict[UUID, Locked]:
    """Lock jobs in the order of their ids, waiting for other transactions."""
    job_ids = sorted(set(ids))
    if not job_ids:
        return {}
    return {job.id: job for job in session.executor.fetch(_LOCK_JOBS, {"jobs": job_ids})}


def answer_refused(state: JobState, action: str) -> tuple[ActionResult, str]:
    """Return ``refused``, with a message that a job in ``state`` does not allow ``action``.

    ``action`` is a past participle, such as "moved".
    """
    return ActionResult.REFUSED, f"a job that is {state} cannot be {action}"


def answer_for(
    job_id: UUID, job: Locked | None, allowed_states: Container[JobState], action: str
) -> ActionAnswer:
    """Return ``done`` if the job's state is in ``allowed_states``.

    Otherwise return ``refused``, or ``gone`` if there is no job.
    """
    if job is None:
        return answer_not_found(job_id)
    done = ActionResult.DONE, ""
    result, detail = done if job.state in allowed_states else answer_refused(job.state, action)
    return ActionAnswer(job_id=job_id, result=result, state=job.state, detail=detail)


def answers_to(
    job_ids: Sequence[UUID], results: Mapping[UUID, ActionAnswer]
) -> tuple[ActionAnswer, ...]:
    """Return an operator action's ``results`` as a tuple, in the order of ``job_ids``."""
    return tuple(results[job_id] for job_id in job_ids)


def answer_not_found(job_id: UUID) -> ActionAnswer:
    """Return the result for a job that is not in the database."""
    return ActionAnswer(job_id=job_id, result=ActionResult.GONE, state=None)


def cancel(
    session: Session, job_ids: Sequence[UUID], *, actor: Actor, now: datetime
) -> tuple[ActionAnswer, ...]:
    """Cancel waiting jobs; ask running ones to stop; see ``Store.cancel``."""
    with audited(session, actor, now) as audit:
        before, requested = cancel_each(session, dict.fromkeys(job_ids), now=now)
        cancelled = [job.id for job in before.values() if job.state in CANCELLABLE]
        settle_dependents(session, cancelled, now=now)
        results = {}
        for job_id in dict.fromkeys(job_ids):
            job = before.get(job_id)
            results[job_id] = result = _build_cancel_result(job_id, job, requested)
            state = JobState.LEASED if job_id in requested else job and job.state
            state_before = {"state": str(state)} if state else {}
            after = {"state": str(result.state)} if result.state else {}
            audit.note("cancel", ("job", str(job_id)), state_before, after, result.result)
        if requested:
            announce_cancel(session)
    return answers_to(job_ids, results)


def cancel_each(
    session: Session, job_ids: Iterable[UUID], *, now: datetime
) -> tuple[dict[UUID, Locked], set[UUID]]:
    """Cancel waiting jobs, and ask running jobs to stop.

    Return the rows that were locked, as they were before, and the IDs of the running jobs.
    """
    ids = list(job_ids)
    # This is rolled back when a job was claimed meanwhile and its lease is locked. Waiting for that
    # lease while we hold jobs would deadlock, because all other transactions lock leases first.
    return session.retry_atomic(
        lambda last_try: _try_cancel_jobs(session, ids, now=now, last_try=last_try),
        again_on=_ClaimedMeanwhile,
    )


def _try_cancel_jobs(
    session: Session, job_ids: Sequence[UUID], *, now: datetime, last_try: bool
) -> tuple[dict[UUID, Locked], set[UUID]]:
    requested = _request_cancel_of_running_jobs(session, job_ids, _LOCK_LEASES)
    locked = lock_jobs(session, [job_id for job_id in job_ids if job_id not in requested])
    claimed = {job.id for job in locked.values() if job.state is JobState.LEASED}
    requested |= _request_cancel_of_running_jobs(session, sorted(claimed), _TRY_LOCK_LEASES)
    if claimed - requested and not last_try:
        raise _ClaimedMeanwhile
    waiting = [job.id for job in locked.values() if job.state in CANCELLABLE]
    if any(job.state is JobState.AWAITING and job.unique_key for job in locked.values()):
        cancel_in_line(session, waiting, cause=Cause.OPERATOR, now=now)
    else:
        cancel_rows(session, waiting, cause=Cause.OPERATOR, now=now)
    return locked, requested


def _request_cancel_of_running_jobs(
    session: Session, job_ids: Sequence[UUID], lock_statement: Statement[_LeaseRow]
) -> set[UUID]:
    locked = session.executor.fetch(lock_statement, {"jobs": list(job_ids)}) if job_ids else []
    if locked:
        session.executor.execute(_SET_CANCEL_REQUESTED, {"leases": [lease.id for lease in locked]})
    return {lease.job_id for lease in locked}


def _build_cancel_result(job_id: UUID, job: Locked | None, requested: set[UUID]) -> ActionAnswer:
    if job_id in requested:
        return ActionAnswer(
            job_id=job_id,
            result=ActionResult.REQUESTED,
            state=JobState.LEASED,
            detail="it is running, and was asked to stop",
        )
    result = answer_for(job_id, job, CANCELLABLE, "cancelled")
    return replace(result, state=JobState.CANCELLED) if result.result.changed else result


def run_now(
    session: Session, job_ids: Sequence[UUID], *, actor: Actor, now: datetime
) -> tuple[ActionAnswer, ...]:
    """Make scheduled jobs due now; see ``Store.run_now``."""
    with audited(session, actor, now) as audit:
        locked = lock_jobs(session, job_ids)
        results, due = {}, {}
        for job_id in dict.fromkeys(job_ids):
            after = job = locked.get(job_id)
            results[job_id] = result = answer_for(job_id, job, {JobState.SCHEDULED}, "made due")
            if job is not None and result.result is ActionResult.DONE:
                after = due[job_id] = job._replace(due_at=min(job.due_at, now))
            target = ("job", str(job_id))
            audit.note(
                "run_now",
                target,
                _due_time_audit_values(job),
                _due_time_audit_values(after),
                result.result,
            )
        rows = [{"job": job.id, "due": job.due_at} for job in due.values()]
        session.executor.execute_many(MAKE_DUE, rows)
        announce(session, [(job.queue, -job.priority) for job in due.values()])
    return answers_to(job_ids, results)


def _due_time_audit_values(job: Locked | None) -> dict[str, object]:
    return {} if job is None else {"state": str(job.state), "due_at": job.due_at.isoformat()}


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
    with audited(session, actor, now) as audit:
        locked = lock_jobs(session, job_ids)
        results, moved = {}, {}
        for job_id in dict.fromkeys(job_ids):
            job = locked.get(job_id)
            results[job_id] = result = answer_for(job_id, job, CANCELLABLE, "moved")
            after = job
            if job is not None and result.result is ActionResult.DONE:
                after = moved[job_id] = job._replace(
                    queue=job.queue if queue is None else queue,
                    priority=job.priority if priority is None else -priority,
                )
            target = ("job", str(job_id))
            audit.note(
                "move", target, _queue_audit_values(job), _queue_audit_values(after), result.result
            )
        rows = [{"job": j.id, "queue": j.queue, "priority": j.priority} for j in moved.values()]
        session.executor.execute_many(_UPDATE_QUEUE_AND_PRIORITY, rows)
        due = [job for job in moved.values() if job.state is JobState.SCHEDULED]
        announce(session, [(job.queue, -job.priority) for job in due])
    return answers_to(job_ids, results)


def _queue_audit_values(job: Locked | None) -> dict[str, object]:
    return {} if job is None else {"queue": job.queue, "priority": -job.priority}
