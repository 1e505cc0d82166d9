"""The operator action that gives waiting jobs another queue or priority."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Final
from uuid import UUID

from backwave_django.core.actions import ActionAnswer, ActionResult, Actor
from backwave_django.core.lifecycle.states import CANCELLABLE, JobState
from backwave_django.store.hints import announce
from backwave_django.store.operators.audit import Audit
from backwave_django.store.operators.jobs import (
    Locked,
    answer_not_found,
    answer_refused,
    answers_to,
    lock_jobs,
)
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

_MOVE: Final = Statement(
    "UPDATE {job} SET queue = %(queue)s, priority = %(priority)s WHERE id = %(job)s"
)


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
    with session.executor.transaction():
        found = lock_jobs(session, job_ids)
        audit = Audit(session, actor, now)
        answers, moved = {}, {}
        for job_id in dict.fromkeys(job_ids):
            job = found.get(job_id)
            answers[job_id] = answer = _answer(job_id, job)
            after = job
            if job is not None and answer.result is ActionResult.DONE:
                after = moved[job_id] = job._replace(
                    queue=job.queue if queue is None else queue,
                    priority=job.priority if priority is None else -priority,
                )
            target = ("job", str(job_id))
            audit.note("move", target, _view(job), _view(after), answer.result)
        rows = [{"job": j.id, "queue": j.queue, "priority": j.priority} for j in moved.values()]
        session.executor.execute_many(_MOVE, rows)
        audit.write()
        due = [job for job in moved.values() if job.state is JobState.SCHEDULED]
        announce(session, [(job.queue, -job.priority) for job in due])
    return answers_to(job_ids, answers)


def _answer(job_id: UUID, job: Locked | None) -> ActionAnswer:
    if job is None:
        return answer_not_found(job_id)
    if job.state in CANCELLABLE:
        return ActionAnswer(job_id=job_id, result=ActionResult.DONE, state=job.state)
    result, detail = answer_refused(job.state, "moved")
    return ActionAnswer(job_id=job_id, result=result, state=job.state, detail=detail)


def _view(job: Locked | None) -> dict[str, object]:
    return {} if job is None else {"queue": job.queue, "priority": -job.priority}
