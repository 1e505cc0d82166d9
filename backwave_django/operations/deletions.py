"""Cancels the unfinished jobs of a deletion, and says in its results what that has caused."""

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace
from typing import Final
from uuid import UUID

from backwave_django.conf import get_config
from backwave_django.core.actions import ActionAnswer, ActionResult
from backwave_django.core.lifecycle.job import EdgeMode
from backwave_django.core.lifecycle.states import JobState
from backwave_django.logs import warn_of_mistake
from backwave_django.models import Dependency, Job
from backwave_django.operations.arguments import iter_batches

#: Jobs that could start are locked first, and leases last, because heartbeats need those.
_CANCEL_ORDER: Final = (JobState.SCHEDULED, JobState.AWAITING, JobState.LEASED)
_CALL_AGAIN: Final = "it is running, and was asked to stop: call delete again once it has stopped"
_STARTED_FIRST: Final = "it had started before it could be cancelled"
_CANCELS_DEPENDENTS: Final = "the jobs that need its success are cancelled too"
_DEPENDENT_WARNING: Final = (
    "%s job %s is cancelled, because operations.delete() cancels a job whose success it needs: "
    'enqueue it with after_mode="on_any", or delete it in the same call'
)


def cancel_unfinished(
    job_ids: Collection[UUID], cancel: Callable[[Sequence[UUID]], Iterable[ActionAnswer]]
) -> dict[UUID, ActionAnswer]:
    """Cancel those jobs that are unfinished, in the caller's transaction. Return their results."""
    jobs = Job.objects.using(get_config().database)
    rows = jobs.values_list("pk", "state")
    states = dict(row for batch in iter_batches(job_ids) for row in rows.filter(pk__in=batch))
    unfinished = [job for state in _CANCEL_ORDER for job in sorted(states) if states[job] == state]
    # Locking is much quicker than cancelling, during which the later jobs would start.
    lockable = jobs.select_for_update().exclude(state=JobState.LEASED.value).order_by("pk")
    for batch in iter_batches(job for job in unfinished if states[job] == JobState.SCHEDULED):
        # This query only takes the locks.
        list(lockable.filter(pk__in=batch).values_list("pk"))
    dependents = find_dependents(unfinished, besides=job_ids)
    return {
        answer.job_id: _add_dependents(answer, dependents.get(answer.job_id, {}))
        for answer in cancel(unfinished)
    }


def find_dependents(
    job_ids: Iterable[UUID], *, besides: Collection[UUID]
) -> dict[UUID, dict[UUID, str]]:
    """Return, for each job, the IDs and job names of those that are waiting for its success."""
    edges = Dependency.objects.using(get_config().database).filter(mode=EdgeMode.ON_SUCCESS.value)
    rows = edges.values_list("parent_id", "child_id", "child__wire_name", "child__state")
    dependents: dict[UUID, dict[UUID, str]] = {}
    for batch in iter_batches(job_ids):
        for parent, child, wire_name, state in rows.filter(parent_id__in=batch):
            if state == JobState.AWAITING and child not in besides:
                dependents.setdefault(parent, {})[child] = wire_name
    return dependents


def _add_dependents(answer: ActionAnswer, dependents: dict[UUID, str]) -> ActionAnswer:
    if not (dependents and answer.result.changed):
        return answer
    for job_id, wire_name in dependents.items():
        warn_of_mistake(_DEPENDENT_WARNING, wire_name, job_id)
    state = JobState.CANCELLED if answer.result is ActionResult.DONE else JobState.AWAITING
    results = (ActionAnswer(job_id=job, result=answer.result, state=state) for job in dependents)
    return replace(answer, dependents=tuple(results))


def merge_answers(deleted: ActionAnswer, cancelled: ActionAnswer | None) -> ActionAnswer:
    """Return the result of a job's deletion, with what its cancellation has found or caused."""
    if cancelled is None:
        return deleted
    if cancelled.result is ActionResult.REQUESTED and deleted.state is JobState.LEASED:
        deleted = replace(deleted, result=ActionResult.REQUESTED, detail=_CALL_AGAIN)
    details = [deleted.detail] if deleted.detail else []
    has_run = cancelled.state not in {JobState.CANCELLED, JobState.EXPIRED, None}
    # A result has no state if its job no longer exists.
    if has_run and deleted.state is None:
        details.append(_STARTED_FIRST)
    if cancelled.dependents:
        details.append(_CANCELS_DEPENDENTS)
    return replace(deleted, detail="; ".join(details), dependents=cancelled.dependents)
