"""Workflows: their stored values, their status, and the members that a retry requeues.

A workflow is a named set of jobs, its *members*, which may depend on each other. All members are
inserted together, and none is added later. The workflow's status follows from their states.
``workflow_seals`` says what a cancellation or a restart forbids afterwards.
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from enum import StrEnum
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct, field

from backwave_django.core.lifecycle.job import EdgeMode
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, Cause, JobState
lazy from backwave_django.core.lifecycle.dependencies import (
    is_dependency_failed,
    sort_parents_first,
)

#: An operator can requeue a few jobs as a trial. A job of this type then requeues the rest. If a
#: failure cancels that job, requeuing the failed job does not bring it back.
REQUEUE_REST_JOB_TYPE: Final = "backwave.requeue_rest"
#: The job type that publishes the task of an entry in Celery's ``beat_schedule``.
CELERY_BEAT_JOB_TYPE: Final = "backwave.celery_beat"


class NewWorkflow(Struct, frozen=True, kw_only=True):
    """A workflow to be inserted with its jobs.

    ``steps`` maps step names to job IDs.
    """

    id: UUID
    name: str
    steps: Mapping[str, UUID] = field(default_factory=dict)


class WorkflowStatus(StrEnum):
    """The status of a workflow, which follows from the states of its jobs.

    ``FAILING``: a job failed or was cancelled, and others are unfinished. ``FAILED``: all jobs have
    finished, and one was dead-lettered, quarantined or expired. ``CANCELLED``: all jobs have
    finished, none failed, and one was cancelled. A job that did not succeed still counts after it
    has been deleted.

    >>> backwave.chain(add.s(1, 2), add.s(3, 4)).enqueue().status
    <WorkflowStatus.RUNNING: 'running'>
    """

    RUNNING = "running"
    FAILING = "failing"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    CANCELLED = "cancelled"


#: Ends that somebody has to look at.
FAILED_STATES = frozenset({JobState.DEAD_LETTERED, JobState.QUARANTINED, JobState.EXPIRED})


def workflow_status_from_counts(
    counts: Mapping[JobState, int], *, deleted_state: JobState | None = None
) -> WorkflowStatus | None:
    """Return a workflow's status, given its number of jobs in each state.

    ``deleted_state`` is the worst state among its deleted jobs. Return ``None`` if it has no jobs.
    """
    present = {state for state, count in counts.items() if count}
    if not present:
        return None
    if deleted_state is not None:
        present.add(deleted_state)
    failed = bool(present & FAILED_STATES)
    cancelled = JobState.CANCELLED in present
    if not present <= TERMINAL_JOB_STATES:
        return WorkflowStatus.FAILING if failed or cancelled else WorkflowStatus.RUNNING
    if failed:
        return WorkflowStatus.FAILED
    return WorkflowStatus.CANCELLED if cancelled else WorkflowStatus.SUCCEEDED


class RetryScope(StrEnum):
    """The jobs that a retry of a workflow requeues.

    ``FAILED``: the failed jobs, and those that were cancelled because of them.
    ``FAILED_AND_BELOW``: also all jobs after them, including successful ones.
    In a cancelled workflow, both also include the jobs that this cancellation has ended.

    >>> flow = backwave.chain(divide.s(1, 0), add.s(3, 4)).enqueue()
    >>> attempts = harness.run_until_idle()
    >>> len(flow.retry(backwave.RetryScope.FAILED, actor="maria").jobs)
    2
    """

    FAILED = "failed"
    FAILED_AND_BELOW = "failed_and_below"


class StateAndCause(Struct, frozen=True):
    """The state of a workflow's job, and its cause if the job has ended.

    ``ended_before_seal`` means that the job had already ended when its workflow was cancelled.
    """

    state: JobState
    cause: Cause | None
    ended_before_seal: bool = False


def is_retryable(member: StateAndCause) -> bool:
    """Return whether a job has failed or was cancelled by a parent, so that it may come back."""
    return member.state in FAILED_STATES or member.cause is Cause.PARENT


class Edge(NamedTuple):
    """A dependency: ``child`` waits, or waited, for ``parent``."""

    parent: UUID
    child: UUID
    mode: EdgeMode


def select_jobs_to_retry(
    members: Mapping[UUID, StateAndCause],
    edges: Sequence[Edge],
    outside: Mapping[UUID, JobState],
    *,
    scope: RetryScope,
    is_cancelled: bool = False,
) -> tuple[UUID, ...]:
    """Return the jobs of a workflow that a retry requeues, parents before their children.

    ``outside`` holds the states of parents outside the workflow. A job that was cancelled by a
    failed parent is requeued only if all the failed parents that it needs are requeued. If the
    workflow ``is_cancelled``, the jobs that this has ended are requeued too.
    """
    edges_by_child: dict[UUID, list[Edge]] = {}
    for edge in edges:
        edges_by_child.setdefault(edge.child, []).append(edge)
    ordered = sort_parents_first(
        sorted(members),
        parents={
            child: [parent_edge.parent for parent_edge in parent_edges]
            for child, parent_edges in edges_by_child.items()
        },
    )
    retried: set[UUID] = set()
    for job_id in ordered:
        parent_edges = edges_by_child.get(job_id, ())
        has_failed_parent = any(
            is_dependency_failed(
                parent_edge.mode, _look_up_job_state(parent_edge.parent, members, outside)
            )
            for parent_edge in parent_edges
            if parent_edge.parent not in retried
        )
        has_retried_parent = any(parent_edge.parent in retried for parent_edge in parent_edges)
        if not has_failed_parent and _should_retry_member(
            members[job_id],
            has_retried_parent=has_retried_parent,
            scope=scope,
            is_cancelled=is_cancelled,
        ):
            retried.add(job_id)
    return tuple(job_id for job_id in ordered if job_id in retried)


def _is_retried_in_any_scope(member: StateAndCause, *, is_cancelled: bool) -> bool:
    """Return whether a retry requeues a job regardless of its scope, if the parents allow that."""
    # What the workflow's cancellation has ended comes back, unless a newer job has replaced it.
    if is_cancelled and member.state is JobState.CANCELLED and not member.ended_before_seal:
        return member.cause is not Cause.SUPERSEDED
    return is_retryable(member)


def _should_retry_member(
    member: StateAndCause, *, has_retried_parent: bool, scope: RetryScope, is_cancelled: bool
) -> bool:
    if _is_retried_in_any_scope(member, is_cancelled=is_cancelled):
        return True
    has_ended = member.state in TERMINAL_JOB_STATES and member.cause is not Cause.SUPERSEDED
    return has_ended and has_retried_parent and scope is RetryScope.FAILED_AND_BELOW


def find_requeued_parent(
    edges: Sequence[Edge], states: Mapping[UUID, JobState | None], *, requeued: Container[UUID]
) -> UUID | None:
    """Return the requeued parent that brings a cancelled child back with it, or ``None``.

    ``edges`` are the child's dependencies. It stays cancelled if another required parent has
    failed.
    """
    if any(is_dependency_failed(edge.mode, states.get(edge.parent)) for edge in edges):
        return None
    required_parents = (edge.parent for edge in edges if edge.mode is EdgeMode.ON_SUCCESS)
    return next((parent for parent in required_parents if parent in requeued), None)


def _look_up_job_state(
    job_id: UUID, members: Mapping[UUID, StateAndCause], outside: Mapping[UUID, JobState]
) -> JobState | None:
    member = members.get(job_id)
    return outside.get(job_id) if member is None else member.state


def count_by_state(states: Iterable[JobState]) -> dict[JobState, int]:
    """Count how often each state occurs, in the order of ``JobState``."""
    counts = dict.fromkeys(JobState, 0)
    for state in states:
        counts[state] += 1
    return {state: count for state, count in counts.items() if count}


#: Messages for an action that had nothing to do, or could not be done.
NOTHING_TO_CANCEL = "all jobs of the workflow have finished"
NOTHING_TO_RETRY = "no job of the workflow has failed"
PARENT_DELETED = "a job that had to succeed first was deleted without having succeeded"


def failed_parents_message(parents: Mapping[UUID, JobState | None]) -> str:
    """Return why a job cannot be requeued, given the states of its failed parents."""
    if None in parents.values():
        return PARENT_DELETED
    return f"requeue its parent first: {', '.join(sorted(map(str, parents)))}"


def has_step_cancelled_by_itself(members: Iterable[StateAndCause]) -> bool:
    """Return whether an operator had cancelled one of the jobs before the whole workflow.

    A retry leaves such a job alone, so only its own requeue brings it back.
    """
    return any(member.ended_before_seal and member.cause is Cause.OPERATOR for member in members)


def nothing_to_retry_message(
    members: Iterable[StateAndCause], *, is_cancelled: bool = False
) -> str:
    """Return why a retry has found no job to requeue."""
    if any(_is_retried_in_any_scope(member, is_cancelled=is_cancelled) for member in members):
        return "its remaining jobs need the success of a job that was cancelled, failed or deleted"
    return NOTHING_TO_RETRY


def partly_purged_message(count: int, size: int) -> str:
    """Return the message for a workflow that was partly purged."""
    return f"{count:,} of its {size:,} jobs were deleted, or purged after their retention period"


def unique_key_conflict_message(job_id: UUID, holder: UUID | str) -> str:
    """Return the message for a unique key that another job holds."""
    return f"job {holder} holds the unique key of job {job_id}"


def find_duplicate_unique_key(keys: Iterable[tuple[UUID, str | None]]) -> tuple[UUID, UUID] | None:
    """Return the first job that repeats a unique key, and the earlier job with that key.

    Return ``None`` if no key is repeated.
    """
    first_job_by_key: dict[str, UUID] = {}
    for job_id, key in keys:
        if key is not None and first_job_by_key.setdefault(key, job_id) != job_id:
            return job_id, first_job_by_key[key]
    return None


def select_jobs_losing_checkpoints(
    retried_ids: Iterable[UUID],
    members: Mapping[UUID, StateAndCause],
    edges: Iterable[Edge],
    *,
    scope: RetryScope,
) -> list[UUID]:
    """Return the retried jobs that lose their checkpoints, and so start from the beginning.

    These are the jobs that had succeeded. With ``failed_and_below``, they also include each job
    whose parent is retried.
    """
    retried = set(retried_ids)
    downstream = {
        edge.child for edge in edges if edge.parent in retried and scope is not RetryScope.FAILED
    }
    return sorted(
        job_id
        for job_id in retried
        if job_id in downstream or members[job_id].state is JobState.SUCCEEDED
    )
