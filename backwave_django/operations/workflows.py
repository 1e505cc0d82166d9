"""Operator actions on workflows: cancel, retry and restart.

The parts that a job gathers form a workflow of their own, so these actions also seal those
workflows, or lift their seals; see ``core.lifecycle.workflow_seals``.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import Any
from uuid import UUID

from backwave_django import monitor
from backwave_django.core.actions import (
    OWNER_CLOSED,
    ActionResult,
    Actor,
    WorkflowAnswer,
    join_details,
)
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.states import REQUEUEABLE_STATES, JobState
from backwave_django.core.lifecycle.workflows import RetryScope
from backwave_django.jobs.ids import new_id
from backwave_django.logs import SafeLogger
from backwave_django.operations.arguments import (
    OTHER_TENANT_WARNING,
    create_audit_log_entry,
    run_in_write_transaction,
    to_actor,
    to_time,
    warn_code_of_leftovers,
)
from backwave_django.operations.bulk import find_parts, on_jobs
from backwave_django.operations.requeues import keep_or_drop_events
from backwave_django.store import default_store
from backwave_django.store.pooled import releases_pooled_connection
lazy from backwave_django.monitor.gathered_workflows import find_seal_above, read_gatherers
lazy from backwave_django.monitor.workflows import read_workflow_job_states
lazy from backwave_django.operations.cancellations import count_waiting_dependents
lazy from backwave_django.operations.closed_owners import find_jobs_of_closed_owners
lazy from backwave_django.operations.parts import find_current_parts

logger = SafeLogger("backwave.job")


@releases_pooled_connection
def cancel_workflow(
    workflow_id: UUID,
    *,
    with_parts: bool = False,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> WorkflowAnswer:
    """Cancel the waiting jobs of a workflow and request its running jobs to stop.

    Requeues then skip its jobs, until the workflow is retried.
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    store = default_store()
    member_ids = monitor.read_workflow_job_ids(workflow_id)
    dependents = count_waiting_dependents(member_ids)  # Afterwards, they no longer wait.
    stops_parts = with_parts and bool(find_parts(member_ids))
    answer = _apply_to_current_tenant_workflow(
        store.cancel_workflow, workflow_id, stops_parts=stops_parts, actor=actor, now=now
    )
    if answer.result is ActionResult.GONE:
        return answer
    if dependents and answer.jobs:
        detail = f"jobs outside the workflow that are cancelled with it: {dependents:,}"
        answer = replace(answer, detail=detail)
    if with_parts or answer.result.changed:
        # A part that keeps running may fail later, and no requeue must then run it again.
        all_parts = store.find_parts(member_ids)
        unsuccessful = [part for part in all_parts if part.state is not JobState.SUCCEEDED]
        store.seal_workflows_of_parts(unsuccessful, now=now)
    part_ids = find_parts(member_ids)  # This has only the parts that can still be cancelled.
    return _add_parts(answer, "cancel", part_ids, with_parts=with_parts, actor=actor, now=now)


@releases_pooled_connection
def retry_workflow(
    workflow_id: UUID,
    *,
    scope: RetryScope,
    from_beginning: bool = False,
    repeat_succeeded: bool = False,
    drop_events: bool = False,
    with_parts: bool = False,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> WorkflowAnswer:
    """Requeue the failed jobs of a workflow, or resume a cancelled one; see ``RetryScope``."""
    actor = to_actor(actor, reason)
    now = to_time(now)
    # Jobs that repeat their saved steps may wait for their events again.
    repeats_steps = from_beginning or scope == RetryScope.FAILED_AND_BELOW
    if drop_events and not repeats_steps:
        hint = "needs the scope 'failed_and_below', or from_beginning"
        raise InvalidOption("drop_events", drop_events, hint)
    options: dict[str, Any] = {"repeat_succeeded": repeat_succeeded, "actor": actor, "now": now}

    def retry() -> WorkflowAnswer:
        started = monitor.find_started_at_most_once_members(workflow_id)
        answer = _apply_to_current_tenant_workflow(
            partial(_start_unless_stopped, "retry", default_store().retry_workflow),
            workflow_id,
            scope=scope,
            from_beginning=from_beginning,
            **options,
        )
        answer = _warn_of_second_starts(answer, len(started & {*answer.jobs}), actor=actor)
        if repeats_steps:
            kept = keep_or_drop_events(answer.jobs, drop=drop_events, actor=actor, now=now)
            answer = replace(answer, kept_events=tuple(sorted(set().union(*kept.values()))))
        default_store().lift_seals_of_parts(find_current_parts(answer.jobs))
        parts = find_parts(answer.jobs, action="requeue")
        part_options = options | {"lifts_seals": True, "include_dismissed": True}
        return _add_parts(answer, "requeue", parts, with_parts=with_parts, **part_options)

    return run_in_write_transaction(retry)


def _add_parts(
    answer: WorkflowAnswer, action: str, parts: Iterable[UUID], *, with_parts: bool, **options: Any
) -> WorkflowAnswer:
    """Apply ``action`` to the parts of a workflow's jobs, or report that they were left out."""
    if with_parts:
        results = on_jobs(action, parts, with_parts=True, **options)
        answer = replace(answer, parts=tuple(results))
    else:
        answer = replace(answer, parts_left=tuple(parts))
    warn_code_of_leftovers(answer, subject=f"workflow {answer.workflow_id}", actor=options["actor"])
    return answer


@releases_pooled_connection
def restart_workflow(
    workflow_id: UUID,
    *,
    repeat_succeeded: bool = False,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> WorkflowAnswer:
    """Enqueue all jobs of an ended workflow again, as a new workflow with new IDs.

    The original can then never run again.
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    store = default_store()
    answer = _apply_to_current_tenant_workflow(
        partial(_start_unless_stopped, "restart", partial(store.restart_workflow, new_id=new_id)),
        workflow_id,
        repeat_succeeded=repeat_succeeded,
        actor=actor,
        now=now,
    )
    if answer.restarted_as is not None:
        # The copy gathers its own parts, so the requeue of an old one would repeat that work.
        parts = store.find_parts(monitor.read_workflow_job_ids(workflow_id))
        ended = [part for part in parts if part.state in REQUEUEABLE_STATES]
        store.seal_workflows_of_parts(ended, now=now)
    started = monitor.find_started_at_most_once_members(workflow_id)
    return _warn_of_second_starts(answer, len(started), actor=actor)


def _start_unless_stopped(
    action: str, start: Callable[..., WorkflowAnswer], workflow_id: UUID, **options: Any
) -> WorkflowAnswer:
    """Retry or restart a workflow, unless a workflow above it or its owner was stopped."""
    if refusal := find_refusal_to_start(action, workflow_id):
        refused = ActionResult.REFUSED
        entry = {"target": str(workflow_id), "result": refused.value}
        create_audit_log_entry(action, "workflow", options["actor"], at=options["now"], **entry)
        return WorkflowAnswer(workflow_id=workflow_id, result=refused, detail=refusal)
    answer = start(workflow_id, **options)
    if count := len(find_jobs_of_closed_owners(answer.jobs)):
        warning = f"jobs that will be cancelled, because their owners are closed: {count:,}"
        return replace(answer, detail=join_details(answer.detail, warning))
    return answer


def find_refusal_to_start(action: str, workflow_id: UUID) -> str:
    """Return what outside a workflow forbids its ``retry`` or ``restart``, or an empty string."""
    # If these jobs are the parts of a job, that job's own workflow may have been stopped.
    if seal := find_seal_above(read_gatherers([workflow_id]).get(workflow_id)):
        return seal.refusal_for_parts
    to_run = [
        job_id
        for job_id, state in read_workflow_job_states(workflow_id).items()
        if action == "restart" or state in REQUEUEABLE_STATES
    ]
    if to_run and len(find_jobs_of_closed_owners(to_run)) == len(to_run):
        return OWNER_CLOSED
    return ""


def _warn_of_second_starts(answer: WorkflowAnswer, count: int, *, actor: Actor) -> WorkflowAnswer:
    """Warn that ``count`` jobs with ``at_most_once`` start again. For code, log that too."""
    if not (count and answer.jobs):
        return answer
    warning = f"jobs with at_most_once whose work may already be done: {count:,}"
    if actor.source == "code":
        logger.warning("workflow %s runs again, and has %s", answer.workflow_id, warning)
    return replace(answer, detail=join_details(answer.detail, warning))


def _apply_to_current_tenant_workflow(
    apply_action: Callable[..., WorkflowAnswer], workflow_id: UUID, **options: Any
) -> WorkflowAnswer:
    """Apply an action, unless the workflow is another tenant's. Then report it as gone."""
    if not default_store().other_tenants_job_ids(workflow=workflow_id):
        return apply_action(workflow_id, **options)
    logger.warning(OTHER_TENANT_WARNING, "workflow", workflow_id)
    return WorkflowAnswer(workflow_id=workflow_id, result=ActionResult.GONE)
