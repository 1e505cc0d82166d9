"""What a workflow remembers of operators: that it was cancelled or restarted, or has lost a job.

Cancelling or restarting a workflow *marks* it, by setting ``cancelled_at`` in its row. A requeue
refuses the jobs of a marked workflow, so that requeuing the failures of an outage does not start
the workflow again. A retry of a cancelled workflow *lifts* the mark.

A requeue reads the mark only after it has locked its jobs, and a cancellation locks the workflow's
unsuccessful jobs before it sets the mark. So either the requeue sees the mark, or the cancellation
sees the requeued job.
"""

from collections.abc import Collection, Iterable
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.workflow_marks import WorkflowMark
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement


class _MemberRow(NamedTuple):
    id: UUID
    workflow: UUID
    restarted_as: UUID | None


class _MarkRow(NamedTuple):
    restarted_as: UUID | None


# A restarted workflow may be stored without ``cancelled_at``, which release 2.0 could clear.
_SELECT_JOBS_OF_MARKED_WORKFLOWS: Final = Statement(
    """
SELECT j.id, j.workflow,
  (SELECT w.restarted_as FROM {workflow} w WHERE w.id = j.workflow) AS restarted_as
FROM {job} j{index:PRIMARY} WHERE j.id {any:jobs}
  AND (SELECT w.cancelled_at IS NOT NULL OR w.restarted_as IS NOT NULL
    FROM {workflow} w WHERE w.id = j.workflow)
""",
    _MemberRow,
)
_SELECT_MARK: Final = Statement(
    "SELECT restarted_as FROM {workflow}"
    " WHERE id = %(flow)s AND (cancelled_at IS NOT NULL OR restarted_as IS NOT NULL)",
    _MarkRow,
)
# MySQL assigns from left to right, so ``was_cancelled`` must come first.
_MARK_RESTARTED: Final = Statement(
    """
UPDATE {workflow} SET was_cancelled = (cancelled_at IS NOT NULL),
  cancelled_at = COALESCE(cancelled_at, %(now)s), restarted_as = %(copy)s
WHERE id = %(flow)s
"""
)
_LINK_TO_ORIGINAL: Final = Statement(
    "UPDATE {workflow} SET restart_of = %(flow)s WHERE id = %(copy)s"
)
# If several pumps stop the jobs of a closed owner, the mark must be as early as the first of them.
_MARK_CANCELLED: Final = Statement(
    "UPDATE {workflow}{index:PRIMARY} SET cancelled_at = %(now)s"
    " WHERE id {any:flows} AND (cancelled_at IS NULL OR cancelled_at > %(now)s)"
)
_SELECT_UNMARKED_WORKFLOWS_OF_OWNER: Final = Statement(
    """
SELECT w.id FROM {workflow} w WHERE w.id {any:flows}
  AND (w.cancelled_at IS NULL OR w.cancelled_at > %(now)s)
  AND (SELECT 1 FROM {job} j{index:backwave_job_workflow}
    WHERE j.workflow = w.id AND COALESCE(j.owner, '') <> %(owner)s LIMIT 1) IS NULL
""",
    IdRow,
)
_LIFT_MARKS: Final = Statement(
    "UPDATE {workflow}{index:PRIMARY} SET cancelled_at = NULL"
    " WHERE id {any:flows} AND restarted_as IS NULL"
)
# The column keeps the worst state of the deleted jobs, so only "cancelled" is ever overwritten.
_RECORD_DELETED_STATE: Final = Statement(
    """
UPDATE {workflow}{index:PRIMARY} SET deleted_state = %(state)s
WHERE id {any:flows} AND COALESCE(deleted_state, 'cancelled') = 'cancelled'
"""
)


def read_marks_by_job(session: Session, job_ids: Collection[UUID]) -> dict[UUID, WorkflowMark]:
    """Return the mark of each job's workflow. Jobs without one are left out."""
    rows = session.executor.fetch(_SELECT_JOBS_OF_MARKED_WORKFLOWS, {"jobs": list(job_ids)})
    return {row.id: WorkflowMark(row.workflow, row.restarted_as) for row in rows}


def read_mark(session: Session, workflow_id: UUID) -> WorkflowMark | None:
    """Return the mark of a workflow, or ``None``."""
    rows = session.executor.fetch(_SELECT_MARK, {"flow": workflow_id})
    return WorkflowMark(workflow_id, rows[0].restarted_as) if rows else None


def mark_restarted(session: Session, workflow_id: UUID, *, copy_id: UUID, now: datetime) -> None:
    """Mark a workflow as restarted, and link it with its copy. Its jobs must be locked."""
    parameters = {"flow": workflow_id, "copy": copy_id, "now": now}
    session.executor.execute(_MARK_RESTARTED, parameters)
    session.executor.execute(_LINK_TO_ORIGINAL, parameters)


def mark_cancelled(session: Session, workflow_ids: Collection[UUID], *, now: datetime) -> None:
    """Mark workflows as cancelled. The caller must have locked their unsuccessful jobs."""
    if workflow_ids:
        session.executor.execute(_MARK_CANCELLED, {"flows": sorted(workflow_ids), "now": now})


def mark_cancelled_if_wholly_owned(
    session: Session, workflow_ids: Collection[UUID], *, owner: str, now: datetime
) -> None:
    """Mark those of these workflows whose jobs all have this closed owner.

    This needs no lock on their failed jobs, because the closing also stops a requeued job.
    """
    parameters = {"flows": sorted(workflow_ids), "owner": owner, "now": now}
    rows = session.executor.fetch(_SELECT_UNMARKED_WORKFLOWS_OF_OWNER, parameters)
    mark_cancelled(session, [row.id for row in rows], now=now)


def lift_marks(session: Session, workflow_ids: Collection[UUID]) -> None:
    """Let requeues include the jobs of these workflows again, unless they were restarted."""
    if workflow_ids:
        session.executor.execute(_LIFT_MARKS, {"flows": sorted(workflow_ids)})


def record_deleted_states(session: Session, deleted: Iterable[tuple[UUID, JobState]]) -> None:
    """Let workflows remember the states of their deleted jobs that did not succeed."""
    workflows_by_state: dict[JobState, set[UUID]] = {}
    for workflow_id, state in deleted:
        workflows_by_state.setdefault(state, set()).add(workflow_id)
    for state, workflow_ids in sorted(workflows_by_state.items()):
        parameters = {"flows": sorted(workflow_ids), "state": state.value}
        session.executor.execute(_RECORD_DELETED_STATE, parameters)
