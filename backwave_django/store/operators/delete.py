"""The operator action that deletes ended jobs, with everything that belongs to them."""

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from typing import Final
from uuid import UUID

from backwave_django.core.actions import ActionAnswer, ActionResult, Actor
from backwave_django.core.lifecycle.states import TERMINAL
from backwave_django.store.operators.audit import audited
from backwave_django.store.operators.jobs import Locked, answer_for, answers_to, lock_jobs
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.upkeep.purge import (
    CHILDREN_HAVE_ENDED,
    EndedJob,
    delete_jobs,
    find_unfinished,
)

_NEEDED: Final = "others that have not ended depend on it, or belong to its workflow"
# Asked for ended states, SQLite would read all ended jobs.
_ENDED: Final = Statement(
    "SELECT j.id, j.workflow FROM {job} j WHERE j.id {any:jobs} AND j.terminal_at IS NOT NULL AND "  # noqa: S608 - constants
    + CHILDREN_HAVE_ENDED,
    EndedJob,
)


def delete(
    session: Session, job_ids: Sequence[UUID], *, actor: Actor, now: datetime
) -> tuple[ActionAnswer, ...]:
    """Delete ended jobs; see ``Store.delete``."""
    with audited(session, actor, now) as audit:
        found = lock_jobs(session, job_ids)
        ended = session.executor.fetch(_ENDED, {"jobs": list(found)}) if found else []
        unfinished = find_unfinished(session, (job.workflow for job in ended))
        unneeded = [job for job in ended if job.workflow not in unfinished]
        free = {job.id for job in unneeded}
        answers = {}
        for job_id in dict.fromkeys(job_ids):
            job = found.get(job_id)
            answers[job_id] = answer = _answer(job_id, job, unneeded=job_id in free)
            if answer.result is not ActionResult.DONE:
                before = {} if job is None else {"state": str(job.state)}
                audit.note("delete", ("job", str(job_id)), before, {}, answer.result)
            elif actor.part_of is None:  # else the entry on the whole action counts it
                audit.note("delete", ("job", ""), {}, {}, answer.result)
        delete_jobs(session, unneeded)
    return answers_to(job_ids, answers)


def _answer(job_id: UUID, job: Locked | None, *, unneeded: bool) -> ActionAnswer:
    if unneeded:
        return ActionAnswer(job_id=job_id, result=ActionResult.DONE, state=None)
    answer = answer_for(job_id, job, TERMINAL, "deleted")
    return (
        replace(answer, result=ActionResult.REFUSED, detail=_NEEDED)
        if answer.result.changed
        else answer
    )
