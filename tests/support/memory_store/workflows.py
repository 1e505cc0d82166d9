"""Inserting workflows, and the operator actions on a whole workflow."""

from __future__ import annotations

import json
from copy import replace
from datetime import timedelta
from typing import TYPE_CHECKING

from backwave_django.core.actions import ActionResult, WorkflowAnswer
from backwave_django.core.errors import UnknownParent
from backwave_django.core.lifecycle.dependencies import has_parent_ended, initial_state_from_parents
from backwave_django.core.lifecycle.job import IfDuplicate
from backwave_django.core.lifecycle.states import (
    CANCELLABLE_STATES,
    Cause,
    JobState,
)
from backwave_django.core.lifecycle.workflow_seals import (
    ONLY_REOPENED,
    choose_time_of_seal,
    find_restart_refusal,
    find_retry_refusal,
)
from backwave_django.core.lifecycle.workflows import (
    NOTHING_TO_CANCEL,
    PARENT_DELETED,
    Edge,
    StateAndCause,
    count_by_state,
    find_duplicate_unique_key,
    has_step_cancelled_by_itself,
    is_retryable,
    nothing_to_retry_message,
    partly_purged_message,
    select_jobs_losing_checkpoints,
    select_jobs_to_retry,
    unique_key_conflict_message,
)
from backwave_django.jobs.tags import STEP_DELAY_TAG
from tests.support.memory_store.enqueueing import enqueue
from tests.support.memory_store.lease_endings import settle_dependents
from tests.support.memory_store.lines import cancel_and_relink
from tests.support.memory_store.rows import ActionRow, WorkflowRow
from tests.support.memory_store.waits import (
    delete_checkpoints,
    non_gather_edges_into,
    settle_gather_edges,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from datetime import datetime
    from uuid import UUID

    from backwave_django.core.actions import Actor
    from backwave_django.core.lifecycle.job import EnqueueResult, NewJob
    from backwave_django.core.lifecycle.workflows import NewWorkflow, RetryScope
    from tests.support.memory_store.rows import JobRow
    from tests.support.memory_store.tables import Tables


def start_workflow(
    tables: Tables, workflow: NewWorkflow, jobs: Sequence[NewJob]
) -> tuple[EnqueueResult, ...]:
    """Insert a workflow with its jobs; see the contract."""
    results = enqueue(tables, jobs)
    created = sum(result.created for result in results)
    if created:
        stored_ids = {job.id: result.id for job, result in zip(jobs, results, strict=True)}
        tables.workflows[workflow.id] = WorkflowRow(
            name=workflow.name,
            created_at=tables.clock(),
            size=created,
            steps={name: stored_ids[step] for name, step in workflow.steps.items()},
        )
    return results


class WorkflowActions:
    """The operator actions on one workflow, for one actor at one instant."""

    def __init__(self, tables: Tables, workflow_id: UUID, *, actor: Actor, now: datetime) -> None:
        self._tables = tables
        self._id = workflow_id
        self._actor = actor
        self._now = now
        members = (job for job in tables.jobs.values() if job.new.workflow == workflow_id)
        self._members = sorted(members, key=lambda job: job.id)

    def cancel(self) -> WorkflowAnswer:
        """Cancel waiting jobs and ask running ones to stop. Then update their dependents."""
        return self._run_and_audit("cancel", self._cancel)

    def retry(self, scope: RetryScope) -> WorkflowAnswer:
        """Requeue the workflow's failed jobs in place."""
        return self._run_and_audit("retry", lambda: self._retry(scope), scope=scope.value)

    def restart(self, new_id: Callable[[], UUID]) -> WorkflowAnswer:
        """Insert a copy of the whole workflow."""
        return self._run_and_audit("restart", lambda: self._restart(new_id))

    def _cancel(self) -> WorkflowAnswer:
        tables = self._tables
        waiting = [job for job in self._members if job.state in CANCELLABLE_STATES]
        running = [lease for job in self._members if (lease := tables.lease_of.get(job.id))]
        earlier = [job.terminal_at for job in self._members if job.cause is Cause.OPERATOR]
        now = choose_time_of_seal(earlier, now=self._now)
        cancel_and_relink(tables, waiting, cause=Cause.OPERATOR, at=now)
        for lease in running:
            lease.cancel_requested = True
        settle_dependents(tables, [job.id for job in waiting], now=now)
        affected = [*(job.id for job in waiting), *(lease.job_id for lease in running)]
        is_sealed = tables.workflows[self._id].cancelled_at is not None
        may_come_back = any(map(is_retryable, self._states().values()))
        if not affected and (is_sealed or not may_come_back):
            return self._build_result(ActionResult.REFUSED, NOTHING_TO_CANCEL)
        if not is_sealed or tables.workflows[self._id].cancelled_at > now:
            tables.change_workflow(self._id, cancelled_at=now)
        result = ActionResult.REQUESTED if running and not waiting else ActionResult.DONE
        return self._build_result(result, jobs=sorted(affected))

    def _retry(self, scope: RetryScope) -> WorkflowAnswer:
        tables = self._tables
        seal = tables.seal_of(self._id)
        if refusal := find_retry_refusal(seal, {job.state for job in self._members}):
            return self._build_result(ActionResult.REFUSED, refusal)
        is_cancelled = seal is not None
        edges = self._edges()
        member_ids = {job.id for job in self._members}
        outside = {
            edge.parent: state
            for edge in edges
            if edge.parent not in member_ids and (state := tables.state_of(edge.parent)) is not None
        }
        members = self._states()
        chosen = select_jobs_to_retry(
            members, edges, outside, scope=scope, is_cancelled=is_cancelled
        )
        if not chosen and has_step_cancelled_by_itself(members.values()):
            tables.change_workflow(self._id, cancelled_at=None)
            return self._build_result(ActionResult.DONE, ONLY_REOPENED)
        if not chosen:
            return self._build_result(
                ActionResult.REFUSED,
                nothing_to_retry_message(members.values(), is_cancelled=is_cancelled),
            )
        retried = [tables.jobs[job_id] for job_id in chosen]
        conflict = self._find_unique_key_conflict(retried)
        if conflict is not None:
            return self._build_result(ActionResult.CONFLICT, unique_key_conflict_message(*conflict))
        for job in retried:
            self._reschedule(job)
        tables.change_workflow(self._id, cancelled_at=None)
        for job_id in select_jobs_losing_checkpoints(chosen, members, edges, scope=scope):
            delete_checkpoints(tables, job_id)
        return self._build_result(ActionResult.DONE, jobs=sorted(chosen))

    def _find_unique_key_conflict(self, jobs: Sequence[JobRow]) -> tuple[UUID, UUID] | None:
        """Return a job whose unique key is taken, and the holder, which may be one of ``jobs``."""
        shared = find_duplicate_unique_key((job.id, job.new.unique_key) for job in jobs)
        if shared is not None:
            return shared
        held = ((job.id, self._tables.live_keys.get(job.new.unique_key or "")) for job in jobs)
        return next(((job_id, holder) for job_id, holder in held if holder is not None), None)

    def _reschedule(self, job: JobRow) -> None:
        edges = non_gather_edges_into(self._tables, job.id)
        settle_gather_edges(self._tables, job.id)
        states = {edge.parent: self._tables.state_of(edge.parent) for edge in edges}
        for edge in edges:
            edge.settled = has_parent_ended(states[edge.parent])
        initial = initial_state_from_parents((edge.mode, states[edge.parent]) for edge in edges)
        is_under_way = job.run > 0 and self._tables.checkpoints.get(job.id)
        keeps_due = job.state is JobState.CANCELLED and not is_under_way
        due_at = max(job.due_at, self._now) if keeps_due else self._now
        self._tables.move(job, initial.state, at=self._now)
        job.pending_parents = initial.pending
        job.lost = job.crashed = job.interrupted = job.blamed = 0
        job.spent, job.due_at, job.deadline, job.unroutable_since = 0, due_at, None, None
        job.output = job.progress = None
        job.revive_items()

    def _restart(self, new_id: Callable[[], UUID]) -> WorkflowAnswer:
        tables = self._tables
        row = tables.workflows[self._id]
        if refusal := find_restart_refusal(
            tables.seal_of(self._id), {job.state for job in self._members}
        ):
            return self._build_result(ActionResult.REFUSED, refusal)
        if len(self._members) < row.size:
            detail = partly_purged_message(row.size - len(self._members), row.size)
            return self._build_result(ActionResult.REFUSED, detail)
        # Another step took the place of a superseded one.
        to_copy = [job for job in self._members if job.cause is not Cause.SUPERSEDED]
        conflict = self._find_unique_key_conflict(to_copy)
        if conflict is not None:
            return self._build_result(ActionResult.CONFLICT, unique_key_conflict_message(*conflict))
        new_workflow_id = new_id()
        ids = {job.id: new_id() for job in to_copy}
        copies = [
            copy_job(tables, job, ids, new_workflow_id, now=self._find_due_time_of_copy(job))
            for job in to_copy
        ]
        try:
            enqueue(tables, copies)
        except UnknownParent:
            return self._build_result(ActionResult.REFUSED, PARENT_DELETED)
        tables.workflows[new_workflow_id] = WorkflowRow(
            name=row.name,
            created_at=tables.clock(),
            size=len(to_copy),
            steps={name: ids.get(step, step) for name, step in row.steps.items()},
            restart_of=self._id,
        )
        tables.change_workflow(
            self._id, cancelled_at=row.cancelled_at or self._now, restarted_as=new_workflow_id
        )
        return self._build_result(
            ActionResult.DONE, jobs=sorted(ids.values()), restarted_as=new_workflow_id
        )

    def _find_due_time_of_copy(self, job: JobRow) -> datetime:
        if seconds := json.loads(job.tags).get(STEP_DELAY_TAG):
            return self._now + timedelta(seconds=seconds)
        return max(job.due_at, self._now) if job.run == 0 else self._now

    def _states(self) -> dict[UUID, StateAndCause]:
        row = self._tables.workflows[self._id]

        def ended_before_seal(job):
            return bool(row.cancelled_at and job.terminal_at and job.terminal_at < row.cancelled_at)

        return {
            job.id: StateAndCause(_require_state(job), job.cause, ended_before_seal(job))
            for job in self._members
        }

    def _edges(self) -> list[Edge]:
        return [
            Edge(edge.parent, edge.child, edge.mode)
            for job in self._members
            for edge in self._tables.parents.get(job.id, {}).values()
        ]

    def _build_result(
        self,
        result: ActionResult,
        detail: str = "",
        *,
        jobs: Sequence[UUID] = (),
        restarted_as: UUID | None = None,
    ) -> WorkflowAnswer:
        return WorkflowAnswer(
            workflow_id=self._id,
            result=result,
            detail=detail,
            jobs=tuple(jobs),
            restarted_as=restarted_as,
        )

    def _run_and_audit(
        self, action: str, act: Callable[[], WorkflowAnswer], **audit_fields: object
    ) -> WorkflowAnswer:
        """Run an action unless the workflow is gone, and write its result to the audit log."""
        before = self._state_counts()
        exists = self._id in self._tables.workflows
        answer = act() if exists else self._build_result(ActionResult.GONE)
        after = self._state_counts() | audit_fields
        if answer.restarted_as is not None:
            after["restarted_as"] = str(answer.restarted_as)
        actor = self._actor
        self._tables.actions.append(
            ActionRow(
                self._now,
                actor.name,
                actor.source,
                actor.user_id,
                action,
                "workflow",
                str(self._id),
                actor.reason,
                before,
                after,
                answer.result.value,
            )
        )
        return answer

    def _state_counts(self) -> dict[str, object]:
        counts = count_by_state(_require_state(job) for job in self._members)
        return {str(state): count for state, count in counts.items()}


def _require_state(job: JobRow) -> JobState:
    assert job.state is not None
    return job.state


def copy_job(
    tables: Tables, job: JobRow, ids: Mapping[UUID, UUID], workflow: UUID | None, *, now: datetime
) -> NewJob:
    """Return an unsaved copy of a job. ``ids`` maps the ID of each job to that of its copy."""
    edges = [edge for edge in tables.parents.get(job.id, {}).values() if not edge.kind]
    return replace(
        job.new,
        id=ids[job.id],
        workflow=workflow,
        due_at=now,
        deadline=None,
        tags=job.tags,
        if_duplicate=IfDuplicate.ALLOW,
        parents=tuple((ids.get(edge.parent, edge.parent), edge.mode) for edge in edges),
        schedule=None,
        debounce=None,
        trace=None,
    )
