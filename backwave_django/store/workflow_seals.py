"""What a workflow remembers of operators: that it was cancelled or restarted, or has lost a job.

A workflow is sealed by setting ``cancelled_at`` in its row. ``core.lifecycle.workflow_seals`` has
the rules.

A requeue reads the seal only after it has locked its jobs, and a cancellation locks the workflow's
unsuccessful jobs before it sets the seal. So either the requeue sees the seal, or the cancellation
sees the requeued job.
"""

from collections.abc import Collection, Iterable
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.workflow_seals import WorkflowSeal
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement


class _MemberRow(NamedTuple):
    id: UUID
    workflow: UUID
    restarted_as: UUID | None


class _SealRow(NamedTuple):
    restarted_as: UUID | None


# A restarted workflow may be stored without ``cancelled_at``, which release 2.0 could clear.
_SELECT_JOBS_OF_SEALED_WORKFLOWS: Final = Statement(
    """
SELECT j.id, j.workflow,
  (SELECT w.restarted_as FROM {workflow} w WHERE w.id = j.workflow) AS restarted_as
FROM {job} j{index:PRIMARY} WHERE j.id {any:jobs}
  AND (SELECT w.cancelled_at IS NOT NULL OR w.restarted_as IS NOT NULL
    FROM {workflow} w WHERE w.id = j.workflow)
""",
    _MemberRow,
)
_SELECT_SEAL: Final = Statement(
    "SELECT restarted_as FROM {workflow}"
    " WHERE id = %(flow)s AND (cancelled_at IS NOT NULL OR restarted_as IS NOT NULL)",
    _SealRow,
)
# MySQL assigns from left to right, so ``was_cancelled`` must come first.
_SEAL_RESTARTED: Final = Statement(
    """
UPDATE {workflow} SET was_cancelled = (cancelled_at IS NOT NULL),
  cancelled_at = COALESCE(cancelled_at, %(now)s), restarted_as = %(copy)s
WHERE id = %(flow)s
"""
)
_LINK_TO_ORIGINAL: Final = Statement(
    "UPDATE {workflow} SET restart_of = %(flow)s WHERE id = %(copy)s"
)
# If several pumps stop the jobs of a closed owner, the seal must be as early as the first of them.
_SEAL_CANCELLED: Final = Statement(
    "UPDATE {workflow}{index:PRIMARY} SET cancelled_at = %(now)s"
    " WHERE id {any:flows} AND (cancelled_at IS NULL OR cancelled_at > %(now)s)"
)
_SELECT_UNSEALED_WORKFLOWS_OF_OWNER: Final = Statement(
    """
SELECT w.id FROM {workflow} w WHERE w.id {any:flows}
  AND (w.cancelled_at IS NULL OR w.cancelled_at > %(now)s)
  AND (SELECT 1 FROM {job} j{index:backwave_job_workflow}
    WHERE j.workflow = w.id AND COALESCE(j.owner, '') <> %(owner)s LIMIT 1) IS NULL
""",
    IdRow,
)
_LIFT_SEALS: Final = Statement(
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


def read_seals_by_job(session: Session, job_ids: Collection[UUID]) -> dict[UUID, WorkflowSeal]:
    """Return the seal of each job's workflow. Jobs without one are left out."""
    rows = session.executor.fetch(_SELECT_JOBS_OF_SEALED_WORKFLOWS, {"jobs": list(job_ids)})
    return {row.id: WorkflowSeal(row.workflow, row.restarted_as) for row in rows}


def read_seal(session: Session, workflow_id: UUID) -> WorkflowSeal | None:
    """Return the seal of a workflow, or ``None``."""
    rows = session.executor.fetch(_SELECT_SEAL, {"flow": workflow_id})
    return WorkflowSeal(workflow_id, rows[0].restarted_as) if rows else None


def seal_restarted(session: Session, workflow_id: UUID, *, copy_id: UUID, now: datetime) -> None:
    """Seal a workflow as restarted, and link it with its copy. Its jobs must be locked."""
    parameters = {"flow": workflow_id, "copy": copy_id, "now": now}
    session.executor.execute(_SEAL_RESTARTED, parameters)
    session.executor.execute(_LINK_TO_ORIGINAL, parameters)


def seal_cancelled(session: Session, workflow_ids: Collection[UUID], *, now: datetime) -> None:
    """Seal workflows as cancelled. The caller must have locked their unsuccessful jobs."""
    if workflow_ids:
        session.executor.execute(_SEAL_CANCELLED, {"flows": sorted(workflow_ids), "now": now})


def seal_cancelled_if_wholly_owned(
    session: Session, workflow_ids: Collection[UUID], *, owner: str, now: datetime
) -> None:
    """Seal those of these workflows whose jobs all have this closed owner.

    This needs no lock on their failed jobs, because the closing also stops a requeued job.
    """
    parameters = {"flows": sorted(workflow_ids), "owner": owner, "now": now}
    rows = session.executor.fetch(_SELECT_UNSEALED_WORKFLOWS_OF_OWNER, parameters)
    seal_cancelled(session, [row.id for row in rows], now=now)


def lift_seals(session: Session, workflow_ids: Collection[UUID]) -> None:
    """Let requeues include the jobs of these workflows again, unless they were restarted."""
    if workflow_ids:
        session.executor.execute(_LIFT_SEALS, {"flows": sorted(workflow_ids)})


def record_deleted_states(session: Session, deleted: Iterable[tuple[UUID, JobState]]) -> None:
    """Let workflows remember the states of their deleted jobs that did not succeed."""
    workflows_by_state: dict[JobState, set[UUID]] = {}
    for workflow_id, state in deleted:
        workflows_by_state.setdefault(state, set()).add(workflow_id)
    for state, workflow_ids in sorted(workflows_by_state.items()):
        parameters = {"flows": sorted(workflow_ids), "state": state.value}
        session.executor.execute(_RECORD_DELETED_STATE, parameters)
