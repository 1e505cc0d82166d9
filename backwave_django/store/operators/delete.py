"""The operator action that deletes ended jobs, with everything that belongs to them."""

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from uuid import UUID

from backwave_django.core.actions import STILL_NEEDED, ActionAnswer, ActionResult, Actor
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES
from backwave_django.store.job_deletion import delete_jobs, find_deletable_jobs
from backwave_django.store.job_locks import LockedJob, lock_jobs
from backwave_django.store.operators.audit import audited_transaction
from backwave_django.store.operators.jobs import action_result_for_state, order_results_by_job
from backwave_django.store.operators.shared_calls import clear_shared_calls
from backwave_django.store.sql.deadlocks import retry_after_deadlock
from backwave_django.store.sql.session import Session


@retry_after_deadlock
def delete(
    session: Session, job_ids: Sequence[UUID], *, actor: Actor, now: datetime
) -> tuple[ActionAnswer, ...]:
    """Delete ended jobs; see ``Store.delete``."""
    with audited_transaction(session, actor, now) as audit:
        locked = lock_jobs(session, job_ids)
        unneeded = find_deletable_jobs(session, list(locked))
        deletable_ids = {job.id for job in unneeded}
        results = {}
        for job_id in dict.fromkeys(job_ids):
            job = locked.get(job_id)
            results[job_id] = result = _build_delete_result(
                job_id, job, unneeded=job_id in deletable_ids
            )
            if result.result is not ActionResult.DONE:
                before = {} if job is None else {"state": str(job.state)}
                audit.add_entry("delete", ("job", str(job_id)), before, {}, result.result)
            elif actor.part_of is None:  # In a bulk action, that action's own entry counts the job.
                audit.add_entry("delete", ("job", ""), {}, {}, result.result)
        clear_shared_calls(session, list(deletable_ids))
        delete_jobs(session, unneeded)
    return order_results_by_job(job_ids, results)


def find_needed_jobs(session: Session, ended_ids: Sequence[UUID]) -> set[UUID]:
    """Return those of these ended jobs that ``delete`` would now refuse. No locks."""
    return set(ended_ids) - {job.id for job in find_deletable_jobs(session, ended_ids)}


def _build_delete_result(job_id: UUID, job: LockedJob | None, *, unneeded: bool) -> ActionAnswer:
    """Return the result for one job. An ended job that others still need is refused."""
    if unneeded:
        return ActionAnswer(job_id=job_id, result=ActionResult.DONE, state=None)
    result = action_result_for_state(job_id, job, TERMINAL_JOB_STATES, "deleted")
    if result.result.changed:
        return replace(result, result=ActionResult.REFUSED, detail=STILL_NEEDED)
    return result
