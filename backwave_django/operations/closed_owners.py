"""Keeps operator actions from starting the work of closed owners.

Pumps cancel the jobs of a closed owner, except those with an ``exemption``, such as
``even_if_closed=True``. So a requeue would report success for a job that never runs, and would turn
a dead letter into a cancelled job without its failure. These checks take no lock: if an owner is
closed at the same moment, its jobs are cancelled like any others.
"""

from collections.abc import Iterable, Sequence
from typing import Any, Final
from uuid import UUID

from django.db.models import OuterRef

from backwave_django.conf import get_config
from backwave_django.core.actions import OWNER_CLOSED, ActionAnswer, ActionResult
from backwave_django.core.lifecycle.states import JobState
from backwave_django.models import Job
from backwave_django.models.owner import ClosedOwner
from backwave_django.monitor.jobs.filters import has_rows_condition
from backwave_django.operations.arguments import STATES, create_audit_log_entry, iter_slices
from backwave_django.operations.slices import SliceAction

#: The actions on jobs that lead to a start.
STARTING_ACTIONS: Final = frozenset({"requeue", "rerun", "run_now"})


def find_jobs_of_closed_owners(
    job_ids: Iterable[UUID], *, action: str | None = None
) -> dict[UUID, JobState]:
    """Return the state of each job that may not run, because its owner is closed.

    With an ``action``, this leaves out the jobs in states to which that action does not apply.
    """
    is_closed = has_rows_condition(ClosedOwner.objects.filter(pk=OuterRef("owner")))
    jobs = Job.objects.using(get_config().database).filter(is_closed, exemption=None)
    # The state is compared in Python, so that no planner reads the index of a whole state.
    return {
        job_id: JobState(state)
        for id_slice in iter_slices(job_ids)
        for job_id, state in jobs.filter(pk__in=id_slice).values_list("pk", "state")
        if action is None or state in STATES[action]
    }


def skip_jobs_of_closed_owners(
    action: str, apply_action: SliceAction, job_ids: Sequence[UUID], **options: Any
) -> tuple[ActionAnswer, ...]:
    """Apply an action to a slice of jobs, and refuse it for those of closed owners."""
    closed = find_jobs_of_closed_owners(job_ids, action=action)
    others = [job_id for job_id in job_ids if job_id not in closed]
    answers = {answer.job_id: answer for answer in apply_action(others, **options)}
    actor = options["actor"]
    refused = ActionResult.REFUSED
    for job_id, state in closed.items():
        entry = {"target": str(job_id), "result": refused.value, "part_of_id": actor.part_of}
        create_audit_log_entry(action, "job", actor, at=options["now"], **entry)
        answers[job_id] = ActionAnswer(
            job_id=job_id, result=refused, state=state, detail=OWNER_CLOSED
        )
    return tuple(answers[job_id] for job_id in job_ids)
