"""Workflows: their insertion, and operator actions on a whole workflow."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, Final, NamedTuple
from uuid import UUID

from msgspec import Struct

from backwave_django.core.actions import ActionResult, Actor, WorkflowAnswer
from backwave_django.core.lifecycle.dependencies import parents_first
from backwave_django.core.lifecycle.job import Enqueued, IfDuplicate, NewJob
from backwave_django.core.lifecycle.states import CANCELLABLE, TERMINAL, Cause, JobState
from backwave_django.core.lifecycle.workflows import (
    NOTHING_TO_CANCEL,
    NOTHING_TO_RETRY,
    STILL_ALIVE,
    Edge,
    NewWorkflow,
    RetryScope,
    Standing,
    key_is_held,
    partly_purged,
    shared_key,
    tally,
    to_retry,
    to_start_over,
)
from backwave_django.store.enqueue.enqueue import enqueue
from backwave_django.store.hints import announce, announce_cancel
from backwave_django.store.operators.audit import audited
from backwave_django.store.operators.jobs import cancel_each, lock_jobs
from backwave_django.store.operators.requeue import Requeuer, edges_into, in_key_order
from backwave_django.store.operators.steps import forget_all
from backwave_django.store.repeats import find_repeats
from backwave_django.store.report.dependents import settle_dependents
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

_INSERT: Final = Statement(
    """
INSERT INTO {workflow} (id, name, created_at, steps, size)
VALUES (%(id)s, %(name)s, %(created_at)s, {json:steps}, %(size)s)
"""
)


class _Workflow(NamedTuple):
    """A workflow's row. ``steps`` maps names to IDs, as JSON. Old rows have no ``size``."""

    name: str
    size: int | None
    steps: str | None


class _Member(NamedTuple):
    id: UUID
    state: JobState
    cause: Cause | None


class _Original(NamedTuple):
    """The columns of a job that a workflow's restart copies."""

    id: UUID
    wire_name: str
    queue: str
    priority: int
    payload: str
    payload_version: int
    tags: str
    limit_key: str | None
    unique_key: str | None
    own_retry: str | None
    own_attempts: int | None
    own_timeout_seconds: float | None
    share: str
    about: str | None


_WORKFLOW: Final = Statement(
    "SELECT w.name, w.size, {text:w.steps} AS steps FROM {workflow} w WHERE w.id = %(id)s",
    _Workflow,
)
_MEMBERS: Final = Statement(
    "SELECT id, state, cause FROM {job} WHERE workflow = %(id)s ORDER BY id", _Member
)
_ORIGINALS: Final = Statement(
    """
SELECT j.id, j.wire_name, j.queue, j.priority, j.payload, j.payload_version, {text:j.tags} AS tags,
  j.limit_key, j.unique_key, j.own_retry, j.own_attempts, j.own_timeout_seconds,
  j.share, j.about
FROM {job} j WHERE j.workflow = %(id)s ORDER BY j.id
""",
    _Original,
)


class _Inherited(NamedTuple):
    child_id: UUID
    parent_id: UUID


_INHERITED: Final = Statement(
    "SELECT child_id, parent_id FROM {dependency} WHERE child_id {any:jobs} AND kind = 'inherited'",
    _Inherited,
)


def start_workflow(
    session: Session, workflow: NewWorkflow, jobs: Sequence[NewJob]
) -> tuple[Enqueued, ...]:
    """Insert a workflow with its jobs; see ``Store.start_workflow``."""
    with session.executor.transaction():
        answers = enqueue(session, jobs) if jobs else ()
        created = sum(answer.created for answer in answers)
        if created:
            stands_for = {job.id: answer.id for job, answer in zip(jobs, answers, strict=True)}
            steps = {name: stands_for[step] for name, step in workflow.steps.items()}
            _insert(session, workflow.id, name=workflow.name, steps=steps, size=created)
    return answers


def _insert(
    session: Session, workflow_id: UUID, *, name: str, steps: Mapping[str, UUID], size: int
) -> None:
    row = {
        "id": workflow_id,
        "name": name,
        "created_at": session.clock(),
        "steps": json.dumps({step: str(job_id) for step, job_id in steps.items()}),
        "size": size,
    }
    session.executor.execute(_INSERT, row)


def cancel_workflow(
    session: Session, workflow_id: UUID, *, actor: Actor, now: datetime
) -> WorkflowAnswer:
    """Cancel the unfinished jobs of a workflow; see ``Store.cancel_workflow``."""
    return _Action(session, workflow_id, actor, now).run("cancel", _cancel)


def retry_workflow(
    session: Session, workflow_id: UUID, *, scope: RetryScope, **by: Any
) -> WorkflowAnswer:
    """Requeue the failed jobs of a workflow; see ``Store.retry_workflow``."""
    action = _Action(session, workflow_id, **by)
    return action.run("retry", lambda it: _retry(it, scope), scope=scope.value)


def restart_workflow(
    session: Session, workflow_id: UUID, *, new_id: Callable[[], UUID], **by: Any
) -> WorkflowAnswer:
    """Insert a copy of an ended workflow; see ``Store.restart_workflow``."""
    return _Action(session, workflow_id, **by).run("restart", lambda it: _restart(it, new_id))


class _CannotBeDone(Exception):
    """Raised to roll back an action on a workflow, and to return ``answer`` instead."""

    def __init__(self, answer: WorkflowAnswer) -> None:
        super().__init__(answer.detail)
        self.answer = answer


class _Action(Struct):
    """One operator action on one workflow."""

    session: Session
    workflow_id: UUID
    actor: Actor
    now: datetime
    repeat_succeeded: bool = True

    def run(
        self, name: str, act: Callable[[_Action], WorkflowAnswer], **more: object
    ) -> WorkflowAnswer:
        """Call ``act`` unless the workflow is gone, and write the result to the operator log."""
        with audited(self.session, self.actor, self.now) as audit:
            before = self.members()
            known = self.session.executor.fetch(_WORKFLOW, {"id": self.workflow_id})
            answer = self._attempt(act) if known else self.answer(ActionResult.GONE)
            after = _view(self.members()) | more
            if answer.restarted_as is not None:
                after["restarted_as"] = str(answer.restarted_as)
            target = ("workflow", str(self.workflow_id))
            audit.note(name, target, _view(before), after, answer.result)
        return answer

    def _attempt(self, act: Callable[[_Action], WorkflowAnswer]) -> WorkflowAnswer:
        try:
            with self.session.executor.transaction():
                return act(self)
        except _CannotBeDone as refusal:
            return refusal.answer

    def members(self) -> dict[UUID, Standing]:
        """Return the state and cause of each job of the workflow."""
        members = self.session.executor.fetch(_MEMBERS, {"id": self.workflow_id})
        return {member.id: Standing(member.state, member.cause) for member in members}

    def answer(
        self, result: ActionResult, detail: str = "", *, jobs: Sequence[UUID] = (), **more: Any
    ) -> WorkflowAnswer:
        """Return the action's result for this workflow, with the ``jobs`` that it changed."""
        return WorkflowAnswer(
            workflow_id=self.workflow_id, result=result, detail=detail, jobs=tuple(jobs), **more
        )

    def repeats(self, job_ids: Sequence[UUID]) -> tuple[set[UUID], str]:
        """Return the jobs to skip because their unique key has since succeeded, and a message."""
        ids = set() if self.repeat_succeeded else find_repeats(self.session, job_ids)
        jobs = "1 job" if len(ids) == 1 else f"{len(ids):,} jobs"
        return ids, f"skipped {jobs} whose unique key has succeeded since" if ids else ""

    def refuse_shared_key(self, keys: Iterable[tuple[UUID, str | None]]) -> None:
        """Raise a conflict if two jobs share a unique key, as only one may be unfinished."""
        shared = shared_key(keys)
        if shared is not None:
            raise self.conflict(*shared)

    def conflict(self, job_id: UUID, holder: UUID | str) -> _CannotBeDone:
        """Return the exception for a job whose unique key another job, ``holder``, has."""
        return _CannotBeDone(self.answer(ActionResult.CONFLICT, key_is_held(job_id, holder)))


def _view(members: Mapping[UUID, Standing]) -> dict[str, object]:
    counts = tally(member.state for member in members.values())
    return {str(state): count for state, count in counts.items()}


def _cancel(action: _Action) -> WorkflowAnswer:
    session, now = action.session, action.now
    alive = [job_id for job_id, member in action.members().items() if member.state not in TERMINAL]
    before, asked = cancel_each(session, alive, now=now)
    done = sorted(job.id for job in before.values() if job.state in CANCELLABLE)
    settle_dependents(session, done, now=now)
    if asked:
        announce_cancel(session)
    if not done and not asked:
        return action.answer(ActionResult.REFUSED, NOTHING_TO_CANCEL)
    result = ActionResult.DONE if done else ActionResult.REQUESTED
    return action.answer(result, jobs=sorted({*done, *asked}))


def _retry(action: _Action, scope: RetryScope) -> WorkflowAnswer:
    session = action.session
    known = list(action.members())
    edges = edges_into(session, known)
    flat: list[Edge] = [edge for found in edges.values() for edge in found]
    # Parents too: one that ends while we look would leave a job waiting forever.
    jobs = lock_jobs(session, {*known, *(edge.parent for edge in flat)})
    members = action.members()
    outside = {job.id: job.state for job in jobs.values() if job.id not in members}
    chosen = to_retry(members, flat, outside, scope=scope)
    repeats, detail = action.repeats(chosen)
    members |= dict.fromkeys(repeats, Standing(JobState.CANCELLED, Cause.SUPERSEDED))
    if not (chosen := to_retry(members, flat, outside, scope=scope) if repeats else chosen):
        return action.answer(ActionResult.REFUSED, detail or NOTHING_TO_RETRY)
    action.refuse_shared_key((job_id, jobs[job_id].unique_key) for job_id in chosen)
    requeuer = Requeuer(
        session, action.now, jobs, edges, {job.id: job.state for job in jobs.values()}
    )
    parents = {child: [edge.parent for edge in found] for child, found in edges.items()}
    for job_id in parents_first(in_key_order(chosen, jobs), parents=parents):
        holder = requeuer.reschedule(jobs[job_id], keeps_due=jobs[job_id].cause is Cause.PARENT)
        if holder is not None:
            raise action.conflict(job_id, holder)
    requeuer.write()
    # Only now that the jobs hold their keys can no other job succeed with one.
    for job_id in action.repeats([j for j in chosen if jobs[j].cause is not Cause.SUCCEEDED])[0]:
        raise action.conflict(job_id, "that has just succeeded")
    forget_all(session, to_start_over(chosen, members, flat, scope=scope))
    due = (jobs[job_id] for job_id in chosen if requeuer.states[job_id] is JobState.SCHEDULED)
    announce(session, [(job.queue, -job.priority) for job in due])
    return action.answer(ActionResult.DONE, detail, jobs=sorted(chosen))


def _restart(action: _Action, new_id: Callable[[], UUID]) -> WorkflowAnswer:
    session = action.session
    # A retry that runs at the same time moves all members or none: the second action waits.
    locked = lock_jobs(session, action.members())
    members = action.members()
    ((name, size, steps),) = session.executor.fetch(_WORKFLOW, {"id": action.workflow_id})
    size = len(members) if size is None else size
    if any(member.state not in TERMINAL for member in members.values()):
        return action.answer(ActionResult.REFUSED, STILL_ALIVE)
    if len(members) < size:
        return action.answer(ActionResult.REFUSED, partly_purged(size - len(members), size))
    # Another step took the place of a superseded one.
    again = [job_id for job_id in locked if members[job_id].cause is not Cause.SUPERSEDED]
    action.refuse_shared_key((job_id, locked[job_id].unique_key) for job_id in sorted(again))
    new = new_id()
    ids = {job_id: new_id() for job_id in sorted(again)}
    jobs = _copies(action, ids, new)
    for job_id, answer in zip(ids, enqueue(session, jobs), strict=True):
        if not answer.created:
            raise action.conflict(job_id, answer.id)
    if detail := action.repeats(again)[1]:
        raise _CannotBeDone(action.answer(ActionResult.CONFLICT, f"a restart would have {detail}"))
    named = json.loads(steps or "{}")
    by_text = {str(job_id): again_as for job_id, again_as in ids.items()}
    kept = {step: by_text.get(job_id, job_id) for step, job_id in named.items()}
    _insert(session, new, name=name, steps=kept, size=len(ids))
    return action.answer(ActionResult.DONE, jobs=sorted(ids.values()), restarted_as=new)


def _copies(action: _Action, ids: Mapping[UUID, UUID], workflow: UUID) -> list[NewJob]:
    session = action.session
    edges = edges_into(session, list(ids), declared=True)
    found = session.executor.fetch(_ORIGINALS, {"id": action.workflow_id})
    originals = {job.id: job for job in found}
    inherited: dict[UUID, set[UUID]] = {}
    for child, parent in session.executor.fetch(_INHERITED, {"jobs": list(ids)}):
        inherited.setdefault(child, set()).add(ids.get(parent, parent))
    return [
        NewJob(
            **originals[job_id]._replace(id=new, priority=-originals[job_id].priority)._asdict(),
            due_at=action.now,
            if_duplicate=IfDuplicate.ALLOW,
            parents=tuple((ids.get(e.parent, e.parent), e.mode) for e in edges.get(job_id, ())),
            inherited=frozenset(inherited.get(job_id, ())),
            workflow=workflow,
        )
        for job_id, new in ids.items()
    ]
