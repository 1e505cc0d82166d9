"""Workflows: their insertion, and operator actions on a whole workflow.

A *retry* requeues jobs of the workflow itself. A *restart* enqueues a copy of the whole workflow.

``core.lifecycle.workflow_seals`` has the rules for sealing a workflow, and for lifting its seal.
"""

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final, NamedTuple
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from backwave_django.core.actions import ActionResult, Actor, WorkflowAnswer
from backwave_django.core.errors import UnknownParent
from backwave_django.core.lifecycle.checkpoints import requeue_start_audit_fields
from backwave_django.core.lifecycle.dependencies import sort_parents_first
from backwave_django.core.lifecycle.job import EnqueueResult, IfDuplicate, NewJob
from backwave_django.core.lifecycle.states import (
    CANCELLABLE_STATES,
    REQUEUEABLE_STATES,
    TERMINAL_JOB_STATES,
    Cause,
    JobState,
)
from backwave_django.core.lifecycle.workflow_seals import (
    ONLY_REOPENED,
    PARTS_NOT_ENDED,
    choose_time_of_seal,
    find_restart_refusal,
    find_retry_refusal,
)
from backwave_django.core.lifecycle.workflows import (
    NOTHING_TO_CANCEL,
    PARENT_DELETED,
    Edge,
    NewWorkflow,
    RetryScope,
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
from backwave_django.core.strings import dict_or_empty
from backwave_django.jobs.tags import STEP_DELAY_TAG
from backwave_django.store.enqueue.cancellation import cancel_and_settle
from backwave_django.store.enqueue.enqueue import enqueue, enqueue_in_transaction
from backwave_django.store.hints import announce_due_jobs
from backwave_django.store.job_columns import COPIED_COLUMNS_SQL, CopiedJobRow
from backwave_django.store.job_locks import LockedJob, lock_jobs, take_write_lock
from backwave_django.store.operators.audit import audited_transaction
from backwave_django.store.operators.requeue import Requeuer, read_parent_edges, sort_by_unique_key
from backwave_django.store.operators.steps import delete_saved_progress
from backwave_django.store.parts import Part, find_parts
from backwave_django.store.repeats import find_jobs_already_done
from backwave_django.store.sql.deadlocks import retry_after_deadlock
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement
from backwave_django.store.sql.steps import chunked_statement
from backwave_django.store.workflow_seals import (
    lift_seals,
    read_seal,
    seal_cancelled,
    seal_restarted,
)

_INSERT_WORKFLOW: Final = Statement(
    """
INSERT INTO {workflow} (id, name, created_at, steps, size)
VALUES (%(id)s, %(name)s, %(created_at)s, {json:steps}, %(size)s)
"""
)


class _WorkflowRow(NamedTuple):
    """A workflow's row.

    ``steps`` maps names to IDs, as JSON. Old rows have no ``size``.
    """

    name: str
    size: int | None
    steps: str | None


class _WorkflowJobRow(NamedTuple):
    id: UUID
    state: JobState
    cause: Cause | None
    ended_before_seal: bool | None


_SELECT_WORKFLOW: Final = Statement(
    "SELECT w.name, w.size, {text:w.steps} AS steps FROM {workflow} w WHERE w.id = %(id)s",
    _WorkflowRow,
)
_SELECT_WORKFLOW_JOBS: Final = Statement(
    """
SELECT j.id, j.state, j.cause,
  j.terminal_at < (SELECT w.cancelled_at FROM {workflow} w WHERE w.id = %(id)s) AS ended_before_seal
FROM {job} j WHERE j.workflow = %(id)s ORDER BY j.id
""",
    _WorkflowJobRow,
)
_SELECT_JOBS_TO_COPY: Final = chunked_statement(
    f"SELECT {COPIED_COLUMNS_SQL} FROM {{job}} j WHERE j.id {{any:jobs}}",  # noqa: S608 - names of columns
    CopiedJobRow,
)


class _InheritedEdgeRow(NamedTuple):
    child_id: UUID
    parent_id: UUID


# A job whose parent was dropped as a duplicate *inherits* the parents of that duplicate.
_SELECT_INHERITED_EDGES: Final = Statement(
    "SELECT child_id, parent_id FROM {dependency} WHERE child_id {any:jobs} AND kind = 'inherited'",
    _InheritedEdgeRow,
)
_SELECT_JOBS_UNDER_WAY: Final = Statement(
    """
SELECT j.id FROM {job} j{index:PRIMARY} WHERE j.id {any:jobs} AND j.run > 0
  AND (SELECT 1 FROM {checkpoint} c WHERE c.job_id = j.id LIMIT 1) IS NOT NULL
""",
    IdRow,
)


def start_workflow(
    session: Session, workflow: NewWorkflow, jobs: Sequence[NewJob]
) -> tuple[EnqueueResult, ...]:
    """Insert a workflow with its jobs; see ``Store.start_workflow``."""

    def insert_workflow(results: Sequence[EnqueueResult]) -> None:
        # Only new jobs have a creation time. If all jobs were duplicates, there is no workflow.
        if times := [result.created_at for result in results if result.created_at]:
            stored_ids = {job.id: result.id for job, result in zip(jobs, results, strict=True)}
            steps = {name: stored_ids[step] for name, step in workflow.steps.items()}
            _insert_workflow_row(
                session,
                workflow.id,
                name=workflow.name,
                steps=steps,
                size=len(times),
                now=max(times),
            )

    return enqueue_in_transaction(session, jobs, finish=insert_workflow) if jobs else ()


def _insert_workflow_row(
    session: Session,
    workflow_id: UUID,
    *,
    name: str,
    steps: Mapping[str, UUID],
    size: int,
    now: datetime,
) -> None:
    row = {
        "id": workflow_id,
        "name": name,
        "created_at": now,
        "steps": json.dumps({step: str(job_id) for step, job_id in steps.items()}),
        "size": size,
    }
    session.executor.execute(_INSERT_WORKFLOW, row)


@retry_after_deadlock
def cancel_workflow(
    session: Session, workflow_id: UUID, *, stops_parts: bool = False, actor: Actor, now: datetime
) -> WorkflowAnswer:
    """Cancel the unfinished jobs of a workflow; see ``Store.cancel_workflow``.

    With ``stops_parts``, the caller goes on to cancel unfinished parts, so the action is ``done``
    even if none of the workflow's own jobs is left to cancel.
    """
    cancel = partial(_cancel_unfinished_jobs, stops_parts=stops_parts)
    return _WorkflowAction(session, workflow_id, actor, now).run("cancel", cancel)


@retry_after_deadlock
def seal_workflows_of_parts(session: Session, parts: Sequence[Part], *, now: datetime) -> None:
    """Seal the workflows of these parts as cancelled, without cancelling any job."""
    with session.executor.transaction():
        take_write_lock(session)
        lock_jobs(session, (part.id for part in parts if part.state in TERMINAL_JOB_STATES))
        seal_cancelled(session, {part.workflow for part in parts if part.workflow}, now=now)


def lift_seals_of_parts(session: Session, parts: Sequence[Part]) -> None:
    """Undo ``seal_workflows_of_parts``, without requeuing any job."""
    lift_seals(session, {part.workflow for part in parts if part.workflow})


@retry_after_deadlock
def retry_workflow(
    session: Session,
    /,
    workflow_id: UUID,
    *,
    scope: RetryScope,
    from_beginning: bool = False,
    **options: Any,
) -> WorkflowAnswer:
    """Requeue the failed jobs of a workflow; see ``Store.retry_workflow``."""
    action = _WorkflowAction(session, workflow_id, **options)
    return action.run(
        "retry",
        lambda running_action: _requeue_failed_jobs(
            running_action, scope, from_beginning=from_beginning
        ),
        scope=scope.value,
        **requeue_start_audit_fields(from_beginning=from_beginning, from_step=None),
    )


@retry_after_deadlock
def restart_workflow(
    session: Session, /, workflow_id: UUID, *, new_id: Callable[[], UUID], **options: Any
) -> WorkflowAnswer:
    """Insert a copy of an ended workflow; see ``Store.restart_workflow``."""
    return _WorkflowAction(session, workflow_id, **options).run(
        "restart", lambda action: _restart_as_copy(action, new_id)
    )


class _WorkflowActionRefused(Exception):
    """Raised to roll back an action on a workflow, and to return ``answer`` instead."""

    def __init__(self, answer: WorkflowAnswer) -> None:
        super().__init__(answer.detail)
        self.answer = answer


class _WorkflowAction(Struct):
    """One operator action on one workflow."""

    session: Session
    workflow_id: UUID
    actor: Actor
    now: datetime
    #: Whether a job runs again even if another job with its unique key has succeeded since.
    repeat_succeeded: bool = True

    def run(
        self, name: str, act: Callable[[_WorkflowAction], WorkflowAnswer], **audit_fields: object
    ) -> WorkflowAnswer:
        """Call ``act`` unless the workflow is gone, and write the result to the audit log."""
        with audited_transaction(self.session, self.actor, self.now) as audit:
            before = self.read_job_states()
            exists = self.session.executor.fetch(_SELECT_WORKFLOW, {"id": self.workflow_id})
            answer = self._run_in_savepoint(act) if exists else self.build_result(ActionResult.GONE)
            after = _state_counts_for_audit(self.read_job_states()) | audit_fields
            if answer.restarted_as is not None:
                after["restarted_as"] = str(answer.restarted_as)
            target = ("workflow", str(self.workflow_id))
            audit.add_entry(name, target, _state_counts_for_audit(before), after, answer.result)
        return answer

    def _run_in_savepoint(
        self, perform: Callable[[_WorkflowAction], WorkflowAnswer]
    ) -> WorkflowAnswer:
        try:
            with self.session.executor.transaction():
                return perform(self)
        except _WorkflowActionRefused as refusal:
            return refusal.answer

    def read_job_states(self) -> dict[UUID, StateAndCause]:
        """Return the state and cause of each job of the workflow."""
        members = self.session.executor.fetch(_SELECT_WORKFLOW_JOBS, {"id": self.workflow_id})
        return {
            member.id: StateAndCause(member.state, member.cause, bool(member.ended_before_seal))
            for member in members
        }

    def build_result(
        self, result: ActionResult, detail: str = "", *, jobs: Sequence[UUID] = (), **fields: Any
    ) -> WorkflowAnswer:
        """Return the action's result for this workflow, with the ``jobs`` that it changed."""
        return WorkflowAnswer(
            workflow_id=self.workflow_id, result=result, detail=detail, jobs=tuple(jobs), **fields
        )

    def find_jobs_to_skip(self, job_ids: Sequence[UUID]) -> tuple[set[UUID], str]:
        """Return the jobs to skip because their unique key has since succeeded.

        The second value is a message about them for the operator.
        """
        ids = set() if self.repeat_succeeded else find_jobs_already_done(self.session, job_ids)
        jobs = "1 job" if len(ids) == 1 else f"{len(ids):,} jobs"
        return ids, f"skipped {jobs} whose unique key has succeeded since" if ids else ""

    def raise_if_parts_are_unfinished(self, job_ids: Sequence[UUID]) -> None:
        """Refuse to start jobs afresh while their parts may still do the same work."""
        if any(part.state not in TERMINAL_JOB_STATES for part in find_parts(self.session, job_ids)):
            raise _WorkflowActionRefused(self.build_result(ActionResult.REFUSED, PARTS_NOT_ENDED))

    def raise_if_key_has_succeeded(self, job_ids: Sequence[UUID]) -> None:
        """Raise a conflict if one of these jobs would have to be skipped after all."""
        repeats, _detail = self.find_jobs_to_skip(job_ids)
        if repeats:
            raise self.conflict_error(min(repeats), "that has just succeeded")

    def raise_if_unique_key_shared(self, keys: Iterable[tuple[UUID, str | None]]) -> None:
        """Raise a conflict if two jobs share a unique key, as only one may be unfinished."""
        shared = find_duplicate_unique_key(keys)
        if shared is not None:
            raise self.conflict_error(*shared)

    def conflict_error(self, job_id: UUID, holder: UUID | str) -> _WorkflowActionRefused:
        """Return the exception for a job whose unique key another job, ``holder``, has."""
        return _WorkflowActionRefused(
            self.build_result(ActionResult.CONFLICT, unique_key_conflict_message(job_id, holder))
        )


def _state_counts_for_audit(members: Mapping[UUID, StateAndCause]) -> dict[str, object]:
    counts = count_by_state(member.state for member in members.values())
    return {str(state): count for state, count in counts.items()}


def _cancel_unfinished_jobs(action: _WorkflowAction, *, stops_parts: bool) -> WorkflowAnswer:
    """Cancel the waiting members, ask the running ones to stop, and seal the workflow."""
    session = action.session
    members = action.read_job_states()
    retryable = [job_id for job_id, member in members.items() if is_retryable(member)]
    unsuccessful = [job_id for job_id, job in members.items() if job.state in REQUEUEABLE_STATES]
    # A requeue may have come just before these locks, and its jobs must then be cancelled too.
    states = {job_id: member.state for job_id, member in members.items()}
    locked = lock_jobs(session, unsuccessful).values()
    states |= {job.id: job.state for job in locked}
    # A retry recognizes the steps that an operator had cancelled earlier by their times, and leaves
    # them alone. So the seal's time must be after theirs.
    earlier = [job.terminal_at for job in locked if job.cause is Cause.OPERATOR and job.terminal_at]
    now = choose_time_of_seal(earlier, now=action.now)
    unfinished = [job_id for job_id, state in states.items() if state not in TERMINAL_JOB_STATES]
    # ``before`` has the jobs as they were when locked, and ``requested`` those that are running.
    before, requested = cancel_and_settle(session, unfinished, now=now)
    cancelled = sorted(job.id for job in before.values() if job.state in CANCELLABLE_STATES)
    # A running job may have failed while we waited for its lock.
    retryable += [
        job.id for job in before.values() if is_retryable(StateAndCause(job.state, job.cause))
    ]
    # Even with nothing left to cancel, the seal keeps failed jobs from being requeued.
    needs_seal = retryable and read_seal(session, action.workflow_id) is None
    if not (cancelled or requested or needs_seal):
        if stops_parts:
            return action.build_result(ActionResult.DONE)
        return action.build_result(ActionResult.REFUSED, NOTHING_TO_CANCEL)
    seal_cancelled(session, [action.workflow_id], now=now)
    result = ActionResult.REQUESTED if requested and not cancelled else ActionResult.DONE
    return action.build_result(result, jobs=sorted({*cancelled, *requested}))


def _requeue_failed_jobs(
    action: _WorkflowAction, scope: RetryScope, *, from_beginning: bool
) -> WorkflowAnswer:
    session = action.session
    member_ids = list(action.read_job_states())
    edges = read_parent_edges(session, member_ids)
    all_edges: list[Edge] = [edge for parent_edges in edges.values() for edge in parent_edges]
    # Lock the parents too. If one ended meanwhile, its requeued child would wait for it for ever.
    jobs = lock_jobs(session, {*member_ids, *(edge.parent for edge in all_edges)})
    members = action.read_job_states()
    seal = read_seal(session, action.workflow_id)
    if refusal := find_retry_refusal(seal, {member.state for member in members.values()}):
        return action.build_result(ActionResult.REFUSED, refusal)
    is_cancelled = seal is not None
    outside = {job.id: job.state for job in jobs.values() if job.id not in members}
    choose = partial(select_jobs_to_retry, scope=scope, is_cancelled=is_cancelled)
    chosen = choose(members, all_edges, outside)
    repeats, detail = action.find_jobs_to_skip(chosen)
    # Treat the jobs to skip as if newer jobs had replaced them, and choose again without them.
    members |= dict.fromkeys(repeats, StateAndCause(JobState.CANCELLED, Cause.SUPERSEDED))
    if repeats:
        chosen = choose(members, all_edges, outside)
    # A step that was cancelled before its workflow needs its own requeue, which the seal forbids.
    if not chosen and has_step_cancelled_by_itself(members.values()):
        lift_seals(session, [action.workflow_id])
        return action.build_result(ActionResult.DONE, detail or ONLY_REOPENED)
    if not chosen:
        detail = detail or nothing_to_retry_message(members.values(), is_cancelled=is_cancelled)
        return action.build_result(ActionResult.REFUSED, detail)
    action.raise_if_unique_key_shared((job_id, jobs[job_id].unique_key) for job_id in chosen)
    if from_beginning:
        action.raise_if_parts_are_unfinished(chosen)
    states = _reschedule_all(action, chosen, jobs, edges)
    lift_seals(session, [action.workflow_id])
    # Another job may have succeeded with one of the keys since the first check. That can no longer
    # happen now that our jobs hold them, so check once more.
    action.raise_if_key_has_succeeded(
        [job_id for job_id in chosen if jobs[job_id].cause is not Cause.SUCCEEDED]
    )
    afresh = select_jobs_losing_checkpoints(chosen, members, all_edges, scope=scope)
    delete_saved_progress(session, sorted(chosen) if from_beginning else afresh)
    due = (jobs[job_id] for job_id in chosen if states[job_id] is JobState.SCHEDULED)
    announce_due_jobs(session, [(job.queue, -job.priority) for job in due])
    return action.build_result(ActionResult.DONE, detail, jobs=sorted(chosen))


def _reschedule_all(
    action: _WorkflowAction,
    chosen: Sequence[UUID],
    jobs: dict[UUID, LockedJob],
    edges: dict[UUID, list[Edge]],
) -> Mapping[UUID, JobState]:
    """Requeue the ``chosen`` jobs, or raise a conflict. Return the new states of all ``jobs``."""
    states = {job.id: job.state for job in jobs.values()}
    requeuer = Requeuer(action.session, action.now, jobs, edges, states)
    parents = {
        child: [edge.parent for edge in parent_edges] for child, parent_edges in edges.items()
    }
    keeping_due_time = _find_jobs_keeping_due_time(
        action.session, [jobs[job_id] for job_id in chosen]
    )
    for job_id in sort_parents_first(sort_by_unique_key(chosen, jobs), parents=parents):
        holder = requeuer.reschedule(jobs[job_id], keeps_due=job_id in keeping_due_time)
        if holder is not None:
            raise action.conflict_error(job_id, holder)
    requeuer.write()
    return requeuer.states


def _find_jobs_keeping_due_time(session: Session, retried: Iterable[LockedJob]) -> set[UUID]:
    """Return the retried jobs that keep their due time, instead of becoming due now.

    Those are the cancelled ones, except if they have saved steps. The due time of such a job may be
    the timeout of a wait that has ended since. If the wait goes on, the job returns to it by
    itself.
    """
    cancelled = [job.id for job in retried if job.state is JobState.CANCELLED]
    if not cancelled:
        return set()
    under_way = session.executor.fetch(_SELECT_JOBS_UNDER_WAY, {"jobs": cancelled})
    return set(cancelled) - {job.id for job in under_way}


def _restart_as_copy(action: _WorkflowAction, new_id: Callable[[], UUID]) -> WorkflowAnswer:
    session = action.session
    # Lock the members, so that a retry at the same time cannot requeue them, and read them again.
    locked = lock_jobs(session, action.read_job_states())
    members = action.read_job_states()
    ((_name, size, _steps),) = session.executor.fetch(_SELECT_WORKFLOW, {"id": action.workflow_id})
    size = len(members) if size is None else size
    seal = read_seal(session, action.workflow_id)
    if detail := find_restart_refusal(seal, {member.state for member in members.values()}):
        return action.build_result(ActionResult.REFUSED, detail)
    action.raise_if_parts_are_unfinished(list(members))
    if len(members) < size:
        return action.build_result(
            ActionResult.REFUSED, partly_purged_message(size - len(members), size)
        )
    # Another step took the place of a superseded one.
    to_copy = [job_id for job_id in locked if members[job_id].cause is not Cause.SUPERSEDED]
    action.raise_if_unique_key_shared(
        (job_id, locked[job_id].unique_key) for job_id in sorted(to_copy)
    )
    new_workflow_id = new_id()
    ids = {job_id: new_id() for job_id in sorted(to_copy)}
    copies = build_job_copies(session, ids, workflow=new_workflow_id, now=action.now)
    jobs = [
        _keep_delay(copy, locked[job_id], now=action.now)
        for job_id, copy in zip(ids, copies, strict=True)
    ]
    try:
        results = enqueue(session, jobs)
    except UnknownParent:
        refusal = action.build_result(ActionResult.REFUSED, PARENT_DELETED)
        raise _WorkflowActionRefused(refusal) from None
    for job_id, result in zip(ids, results, strict=True):
        if not result.created:
            raise action.conflict_error(job_id, result.id)
    # A restart copies the whole workflow, so it is refused where a retry would skip a job.
    _repeats, detail = action.find_jobs_to_skip(to_copy)
    if detail:
        raise _WorkflowActionRefused(
            action.build_result(ActionResult.CONFLICT, f"a restart would have {detail}")
        )
    copy_workflow_row(session, action.workflow_id, ids, to=new_workflow_id)
    seal_restarted(session, action.workflow_id, copy_id=new_workflow_id, now=action.now)
    return action.build_result(
        ActionResult.DONE, jobs=sorted(ids.values()), restarted_as=new_workflow_id
    )


def _keep_delay(copy: NewJob, original: LockedJob, *, now: datetime) -> NewJob:
    """Return the copy of a step with its original delay, or its due time if it has never run."""
    if STEP_DELAY_TAG in copy.tags:
        seconds = dict_or_empty(json.loads(copy.tags)).get(STEP_DELAY_TAG)
        if isinstance(seconds, int | float):
            return replace(copy, due_at=now + timedelta(seconds=seconds))
    return replace(copy, due_at=max(original.due_at, now)) if original.run == 0 else copy


def copy_workflow_row(
    session: Session, workflow_id: UUID, ids: Mapping[UUID, UUID], *, to: UUID
) -> None:
    """Insert a workflow ``to`` for the copies ``ids``. Its other steps are the original jobs."""
    for name, _size, steps in session.executor.fetch(_SELECT_WORKFLOW, {"id": workflow_id}):
        new_ids = {str(job_id): copy_id for job_id, copy_id in ids.items()}
        old_steps = json.loads(steps or "{}")
        new_steps = {step: new_ids.get(job_id, job_id) for step, job_id in old_steps.items()}
        _insert_workflow_row(
            session, to, name=name, steps=new_steps, size=len(ids), now=session.clock()
        )


def build_job_copies(
    session: Session, ids: Mapping[UUID, UUID], *, workflow: UUID | None, now: datetime
) -> list[NewJob]:
    """Return unsaved copies of jobs. ``ids`` maps the ID of each job to that of its copy."""
    edges = read_parent_edges(session, list(ids), declared=True)
    rows = session.executor.fetch(_SELECT_JOBS_TO_COPY, {"jobs": list(ids)})
    originals = {job.id: job for job in rows}
    inherited: dict[UUID, set[UUID]] = {}
    for child, parent in session.executor.fetch(_SELECT_INHERITED_EDGES, {"jobs": list(ids)}):
        inherited.setdefault(child, set()).add(ids.get(parent, parent))
    return [
        NewJob(
            # The stored priority is negated, and a ``NewJob`` has the user's.
            **originals[job_id]
            ._replace(id=copy_id, priority=-originals[job_id].priority)
            ._asdict(),
            due_at=now,
            if_duplicate=IfDuplicate.ALLOW,
            parents=tuple((ids.get(e.parent, e.parent), e.mode) for e in edges.get(job_id, ())),
            inherited=frozenset(inherited.get(job_id, ())),
            workflow=workflow,
            is_copy=True,
        )
        for job_id, copy_id in ids.items()
    ]
