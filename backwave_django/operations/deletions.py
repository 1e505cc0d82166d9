"""The first step of ``operations.delete(unfinished=True)``: cancel the jobs that are unfinished.

Only finished jobs can be deleted. So ``delete`` calls ``cancel_unfinished``, deletes what it can,
and then combines each job's two results with ``merge_answers``.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace
from typing import Final
from uuid import UUID

from backwave_django.conf import get_config
from backwave_django.core.actions import ActionAnswer, ActionResult
from backwave_django.core.lifecycle.states import JobState
from backwave_django.logs import warn_of_mistake
from backwave_django.models import Job
from backwave_django.operations.arguments import iter_slices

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
    states = dict(row for id_slice in iter_slices(job_ids) for row in rows.filter(pk__in=id_slice))
    unfinished = [job for state in _CANCEL_ORDER for job in sorted(states) if states[job] == state]
    # While the first jobs are being cancelled, a pump could claim the later ones. So lock all the
    # scheduled jobs first, which is much quicker than cancelling them.
    lockable = jobs.select_for_update().exclude(state=JobState.LEASED.value).order_by("pk")
    for id_slice in iter_slices(job for job in unfinished if states[job] == JobState.SCHEDULED):
        # This query only takes the locks.
        list(lockable.filter(pk__in=id_slice).values_list("pk"))
    answers = [_omit_dependents(answer, job_ids) for answer in cancel(unfinished)]
    dependents = (dependent.job_id for answer in answers for dependent in answer.dependents)
    for id_slice in iter_slices(dependents):
        for wire_name, job_id in jobs.filter(pk__in=id_slice).values_list("wire_name", "pk"):
            warn_of_mistake(_DEPENDENT_WARNING, wire_name, job_id)
    return {answer.job_id: answer for answer in answers}


def _omit_dependents(answer: ActionAnswer, job_ids: Collection[UUID]) -> ActionAnswer:
    """Return a result without those of its dependents that are among ``job_ids``."""
    others = (dependent for dependent in answer.dependents if dependent.job_id not in job_ids)
    return replace(answer, dependents=tuple(others))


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
