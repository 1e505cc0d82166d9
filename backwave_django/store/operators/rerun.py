"""Reruns: a succeeded job is enqueued again as a new job, perhaps with its first steps.

The old job does not change, so its output and its dependents stay as they are. The payload and the
steps are copied as stored, so they need neither the job's code nor its secret keys.

A *bulk* action is one that covers many jobs, whose audit entries are ``part_of`` one entry. A
checkpoint whose ``run`` is 0 came from outside the job, such as an event or an oversized argument.
"""

import json
from collections.abc import Callable, Sequence
from datetime import datetime
from functools import cache, partial
from typing import Final, NamedTuple
from uuid import UUID

from msgspec.structs import replace

from backwave_django.core.actions import ActionAnswer, ActionResult, Actor
from backwave_django.core.lifecycle.checkpoints import (
    StoredCheckpoint,
    ValueKind,
    checkpoint_kind,
    checkpoints_to_delete_from_step,
    event_key,
)
from backwave_django.core.lifecycle.job import (
    NEWEST_WINS_POLICIES,
    EnqueueResult,
    IfDuplicate,
    NewJob,
)
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, JobState, describe_state
from backwave_django.core.strings import dict_or_empty
from backwave_django.jobs.tags import RERUN_OF_TAG
from backwave_django.store.checkpoints import read_checkpoints
from backwave_django.store.enqueue.enqueue import enqueue
from backwave_django.store.hints import announce_due_jobs
from backwave_django.store.job_locks import LockedJob, lock_jobs
from backwave_django.store.operators.audit import audited_transaction
from backwave_django.store.operators.jobs import job_gone_result, order_results_by_job
from backwave_django.store.operators.requeue import sort_by_unique_key
from backwave_django.store.operators.steps import find_requeue_from_step_error, name_events_ahead
from backwave_django.store.operators.workflows import build_job_copies, copy_workflow_row
from backwave_django.store.repeats import NewerJobRow, find_newer_jobs
from backwave_django.store.sql.deadlocks import retry_after_deadlock
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement


class _OriginalRow(NamedTuple):
    run: int
    workflow: UUID | None


_SELECT_ORIGINAL: Final = Statement(
    "SELECT run, workflow FROM {job} WHERE id = %(job)s", _OriginalRow
)
_SELECT_EARLIER_RERUN: Final = Statement(
    "SELECT a.id FROM {action} a WHERE a.target_kind = 'job' AND a.target = %(target)s"
    " AND a.action = 'rerun' AND a.result = 'done'"
)
_COPY_CHECKPOINT: Final = Statement(
    """
INSERT INTO {checkpoint} (job_id, name, value, version, run, saves, saved_at)
SELECT %(job)s, c.name, c.value, c.version, c.run, c.saves, c.saved_at
FROM {checkpoint} c WHERE c.id = %(id)s
"""
)
# If the old job was a part of a ``ctx.gather()``, its copy becomes a part of the same job. The new
# dependency is already settled, so that job does not wait for the copy.
_COPY_GATHER_DEPENDENCIES: Final = Statement(
    """
INSERT INTO {dependency} (parent_id, child_id, mode, settled, kind)
SELECT %(copy)s, d.child_id, d.mode, {true}, d.kind
FROM {dependency} d WHERE d.parent_id = %(job)s AND d.kind = 'gather' ORDER BY d.id
"""
)
# Finds the workflow if it has fewer jobs than it began with, because some were deleted.
_SELECT_INCOMPLETE_WORKFLOW: Final = Statement(
    "SELECT w.id FROM {workflow} w WHERE w.id = %(id)s"
    " AND w.size > (SELECT count(*) FROM {job} j WHERE j.workflow = w.id)"
)
_SET_POLICY: Final = Statement("UPDATE {job} SET if_duplicate = %(policy)s WHERE id = %(job)s")
_SET_RUN: Final = Statement("UPDATE {job} SET run = %(run)s WHERE id = %(job)s")


@retry_after_deadlock
def rerun(
    session: Session,
    job_ids: Sequence[UUID],
    *,
    from_step: str | None = None,
    new_id: Callable[[], UUID],
    actor: Actor,
    now: datetime,
) -> tuple[ActionAnswer, ...]:
    """Enqueue a copy of each succeeded job; see ``Store.rerun``."""
    with audited_transaction(session, actor, now) as audit:
        locked = lock_jobs(session, job_ids)
        results = {}
        is_incomplete = cache(partial(_is_workflow_incomplete, session))
        for job_id in sort_by_unique_key(list(dict.fromkeys(job_ids)), locked):
            job = locked.get(job_id)
            if job is None:
                answer = job_gone_result(job_id)
            elif refusal := _find_refusal(
                session, job, from_step, is_incomplete, is_bulk=bool(actor.part_of)
            ):
                answer = ActionAnswer(
                    job_id=job_id, result=ActionResult.REFUSED, state=job.state, detail=refusal
                )
            elif newer := _find_winning_job(session, job, is_bulk=bool(actor.part_of)):
                answer = _refuse_outdated(job, newer)
            else:
                answer = _build_result(job, _enqueue_copy(session, job, from_step, new_id, now=now))
            values = {"rerun_as": answer.rerun_as, "from_step": from_step}
            after = {name: str(value) for name, value in values.items() if value}
            audit.add_entry("rerun", ("job", str(job_id)), {}, after, answer.result)
            results[job_id] = answer
        # A hint has the user's priority, and a row has its negation.
        due = (job for job in locked.values() if results[job.id].rerun_as)
        announce_due_jobs(session, [(job.queue, -job.priority) for job in due])
    return order_results_by_job(job_ids, results)


def _is_workflow_incomplete(session: Session, workflow: UUID) -> bool:
    return bool(session.executor.fetch(_SELECT_INCOMPLETE_WORKFLOW, {"id": workflow}))


def _find_refusal(
    session: Session,
    job: LockedJob,
    from_step: str | None,
    is_incomplete: Callable[[UUID], bool],
    *,
    is_bulk: bool,
) -> str | None:
    """Return why a job cannot be rerun, or ``None``.

    A bulk action skips the jobs that have been rerun before, so repeating it enqueues nothing
    twice. An operator can still rerun such a job by itself.
    """
    if job.state is not JobState.SUCCEEDED:
        return f"only a succeeded job can be rerun, and this one is {describe_state(job.state)}"
    if is_bulk and session.executor.fetch(_SELECT_EARLIER_RERUN, {"target": str(job.id)}):
        return "it has been rerun before"
    (original,) = session.executor.fetch(_SELECT_ORIGINAL, {"job": job.id})
    if original.workflow and is_incomplete(original.workflow):
        return "jobs of its workflow have been deleted, and it may need their outputs"
    return None if from_step is None else find_requeue_from_step_error(session, job.id, from_step)


def _find_winning_job(session: Session, job: LockedJob, *, is_bulk: bool) -> NewerJobRow | None:
    """Return a newer job with the same unique key whose arguments a rerun must not undo, if any."""
    newer = find_newer_jobs(session, [job.id]).get(job.id) if job.unique_key else None
    if newer is None or not newer.is_same_call:
        return newer
    # Equal arguments are not outdated, but a bulk action repeats them only once.
    return newer if is_bulk and newer.newer_state is JobState.SUCCEEDED else None


def _refuse_outdated(job: LockedJob, newer: NewerJobRow) -> ActionAnswer:
    """Return a conflict if the newer job is unfinished, and else a refusal that points to it."""
    if newer.newer_state not in TERMINAL_JOB_STATES:
        return _build_conflict(job, holder=newer.newer_id)
    action = "rerun" if newer.newer_state is JobState.SUCCEEDED else "requeue"
    detail = f"job {newer.newer_id} has the same key and is newer: {action} that one"
    return ActionAnswer(job_id=job.id, result=ActionResult.REFUSED, state=job.state, detail=detail)


def _build_result(job: LockedJob, copy: EnqueueResult) -> ActionAnswer:
    if copy.created:
        return ActionAnswer(
            job_id=job.id, result=ActionResult.DONE, state=job.state, rerun_as=copy.id
        )
    return _build_conflict(job, holder=copy.id)


def _build_conflict(job: LockedJob, *, holder: UUID) -> ActionAnswer:
    detail = f"job {holder} holds its unique key"
    return ActionAnswer(job_id=job.id, result=ActionResult.CONFLICT, state=job.state, detail=detail)


def _enqueue_copy(
    session: Session,
    job: LockedJob,
    from_step: str | None,
    new_id: Callable[[], UUID],
    *,
    now: datetime,
) -> EnqueueResult:
    """Enqueue a copy of ``job``, with the rows that it needs.

    If another job holds the unique key, nothing is copied, and the result names that job.
    """
    (original,) = session.executor.fetch(_SELECT_ORIGINAL, {"job": job.id})
    # In a workflow of its own, the copy still finds the outputs of earlier steps by their names.
    ids = {job.id: new_id()}
    workflow = original.workflow and new_id()
    (copy,) = build_job_copies(session, ids, workflow=workflow, now=now)
    tags = dict_or_empty(json.loads(copy.tags)) | {RERUN_OF_TAG: str(job.id)}
    keeps_policy = job.if_duplicate in {IfDuplicate.WAIT, *NEWEST_WINS_POLICIES}
    policy = job.if_duplicate if keeps_policy else None
    result = enqueue_without_replacing(session, replace(copy, tags=json.dumps(tags)), policy=policy)
    if not result.created:
        return result
    if original.workflow and workflow:
        copy_workflow_row(session, original.workflow, ids, to=workflow)
    session.executor.execute(_COPY_GATHER_DEPENDENCIES, {"copy": copy.id, "job": job.id})
    copy_checkpoints(session, job.id, to=copy.id, from_step=from_step)
    if from_step is not None:
        # The copy continues the old job's ``run`` counter, because a replay compares the runs that
        # have saved its steps. That also keeps a debounce from overwriting the copy's arguments.
        session.executor.execute(_SET_RUN, {"job": copy.id, "run": original.run})
    return result


def enqueue_without_replacing(
    session: Session, copy: NewJob, *, policy: str | None
) -> EnqueueResult:
    """Enqueue a job that repeats an ended one, and store it with the ``if_duplicate`` ``policy``.

    It must neither be blocked by the job that it repeats, nor cancel or overwrite a newer job. So
    it is enqueued under a policy that does neither, and gets its own afterwards.
    """
    harmless = IfDuplicate.WAIT if policy == IfDuplicate.WAIT else IfDuplicate.ALLOW
    (result,) = enqueue(session, [replace(copy, if_duplicate=harmless, debounce=None)])
    if result.created and policy not in {None, harmless}:
        session.executor.execute(_SET_POLICY, {"job": copy.id, "policy": policy})
    return result


def copy_checkpoints(session: Session, job_id: UUID, *, to: UUID, from_step: str | None) -> None:
    """Give a new job the checkpoints that it needs to start at ``from_step``, or afresh."""
    kept = _select_kept_checkpoints(read_checkpoints(session, job_id=job_id), from_step)
    session.executor.execute_many(_COPY_CHECKPOINT, [{"job": to, "id": row.id} for row in kept])


def _select_kept_checkpoints(
    saved: Sequence[StoredCheckpoint], from_step: str | None
) -> list[StoredCheckpoint]:
    """Return what a job was enqueued with, and its steps and events before ``from_step``."""
    if from_step is None:
        # The other rows from outside are about the old job's work, such as its events, or who has
        # received its email. The copy starts afresh, so it must not see them.
        return [row for row in saved if row.is_from_enqueue]
    # The copy lacks the same steps that a requeue from ``from_step`` would delete.
    first_dropped_id, dropped_names = checkpoints_to_delete_from_step(from_step, saved)
    kept = [
        row
        for row in saved
        if row.is_from_outside or (row.id < first_dropped_id and row.name not in dropped_names)
    ]
    # The copy gets neither the events for waits that it has yet to begin, nor the old job's last
    # wait.
    later_events = set(map(event_key, name_events_ahead(kept)))
    return [
        row
        for row in kept
        if row.name not in later_events and checkpoint_kind(row.name) is not ValueKind.WAITING
    ]
