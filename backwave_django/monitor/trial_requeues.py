"""How the jobs of a trial requeue have fared.

In a *trial requeue*, an operator requeues only the first few jobs of a failure, and a follow-up job
requeues the rest if those succeed. That is unrelated to the trial of a suspect. Trials have no
table, so this module reconstructs them from the audit log.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.workflows import REQUEUE_REST_JOB_TYPE
from backwave_django.models import Dependency, Job, OperatorAction
from backwave_django.monitor.failures import FailureGroupSummary

#: The number of jobs that a trial requeues first, to see whether the rest would succeed.
TRIAL_REQUEUE_SIZE: Final = 10
#: The maximum number of recent actions on many jobs that are searched for a trial.
_MAX_BULK_ACTIONS_SEARCHED: Final = 50


class TrialRequeueResult(NamedTuple):
    """The results of a trial requeue."""

    at: datetime
    actor_name: str
    succeeded: int
    failed: int
    cancelled: int
    #: The number of jobs that have not run since the requeue.
    waiting: int
    #: The job that requeues the rest.
    rest: Job | None

    @property
    def number(self) -> int:
        """The number of jobs in the trial, without deleted ones."""
        return self.succeeded + self.failed + self.cancelled + self.waiting


def read_trial_requeues(
    rows: Sequence[FailureGroupSummary],
) -> dict[str, TrialRequeueResult]:
    """Return the trial requeue of each failure, by the failure's key.

    A failure is included only if its last requeue was a trial.
    """
    alias = get_config().database
    audit_log = OperatorAction.objects.using(alias)
    last_requeues: dict[tuple[str, str], OperatorAction] = {}
    # These entries summarize bulk actions. ``before`` has the filters, and ``after`` has the number
    # of jobs with each result. The source "trial" marks the requeue of a trial's remaining jobs.
    bulk_actions = audit_log.filter(target_kind="jobs", target="").order_by("-pk")
    for action in bulk_actions[:_MAX_BULK_ACTIONS_SEARCHED]:
        if action.action == "requeue" and action.source != "trial":
            type_and_fingerprint = (
                action.before.get("type", ""),
                action.before.get("fingerprint", ""),
            )
            last_requeues.setdefault(type_and_fingerprint, action)
    keys = {(row.wire_name, row.fingerprint): row.key for row in rows}
    # Any bulk requeue of so few jobs counts as a trial, however many it has left out.
    trials = {
        keys[type_and_fingerprint]: action
        for type_and_fingerprint, action in last_requeues.items()
        if type_and_fingerprint in keys and 0 < action.after.get("done", 0) <= TRIAL_REQUEUE_SIZE
    }
    if not trials:
        return {}
    job_entries = audit_log.filter(
        part_of__in=[action.pk for action in trials.values()], result="done"
    )
    job_ids_by_action: dict[int | None, list[UUID]] = defaultdict(list)
    for action_id, job_id in job_entries.values_list("part_of_id", "target"):
        job_ids_by_action[action_id].append(UUID(job_id))
    ids = [job_id for job_ids in job_ids_by_action.values() for job_id in job_ids]
    jobs = Job.objects.using(alias).only("state", "failed_at").in_bulk(ids)
    edges = Dependency.objects.using(alias).filter(
        parent_id__in=ids, child__wire_name=REQUEUE_REST_JOB_TYPE
    )
    # A job may have been in several trials. The last one replaces the others here.
    child_rows = edges.order_by("pk").values_list("parent_id", "child_id", "child__state")
    follow_up_jobs = {parent: Job(pk=child, state=state) for parent, child, state in child_rows}
    return {
        key: _summarize_trial(
            action,
            [jobs[job_id] for job_id in job_ids_by_action[action.pk] if job_id in jobs],
            follow_up_jobs,
        )
        for key, action in trials.items()
    }


def _summarize_trial(
    action: OperatorAction, jobs: Sequence[Job], follow_up_jobs: Mapping[UUID, Job]
) -> TrialRequeueResult:
    succeeded = sum(job.state == JobState.SUCCEEDED for job in jobs)
    others = [job for job in jobs if job.state not in {JobState.SUCCEEDED, JobState.CANCELLED}]
    failed = sum(job.failed_at is not None and job.failed_at > action.at for job in others)
    follow_up_job = follow_up_jobs.get(jobs[0].pk) if jobs else None
    return TrialRequeueResult(
        at=action.at,
        actor_name=action.actor_name,
        succeeded=succeeded,
        failed=failed,
        cancelled=len(jobs) - succeeded - len(others),
        waiting=len(others) - failed,
        rest=follow_up_job,
    )
