"""Settling: when a parent ends, its children stop waiting for it.

Each edge from an ended parent is settled once, and lowers its child's ``pending_parents``. At zero,
the child is scheduled. A child that needed a success, and got none, is cancelled.

One transaction settles a limited number of edges, and skips locked children. If edges remain, their
parent goes into the settle queue, and this process's pumps are asked to sweep early.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.bounds import MAX_SETTLED_IN_REPORT
from backwave_django.core.lifecycle.batches import add_wait_after_parents
from backwave_django.core.lifecycle.dependencies import (
    due_at_after_parents_end,
    has_parent_ended,
    is_dependency_failed,
)
from backwave_django.core.lifecycle.job import EdgeMode, IfDuplicate
from backwave_django.core.lifecycle.states import REQUEUEABLE_STATES, Cause, JobState
from backwave_django.store.endings.finish import Ending, finish_and_relink_successors, finish_jobs
from backwave_django.store.endings.late_duplicates import finish_late_duplicates
from backwave_django.store.endings.lost_dependents import warn_of_lost_dependents
from backwave_django.store.endings.settle_queue import queue_parents_with_open_edges
from backwave_django.store.endings.waits import wake_jobs_whose_gather_ended
from backwave_django.store.hints import announce_due_jobs, request_early_sweep
from backwave_django.store.line_gaps import try_lock_predecessors
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import chain_statements


class _OpenEdgeRow(NamedTuple):
    """An open dependency on a parent that has ended.

    ``child`` is ``None`` if it was deleted.
    """

    id: int
    parent: UUID
    child_id: UUID
    mode: EdgeMode
    parent_state: JobState | None
    child: UUID | None


class _ParentRow(NamedTuple):
    id: UUID
    state: JobState
    owner: str | None


class _ChildJobRow(NamedTuple):
    id: UUID
    state: JobState
    pending_parents: int
    due_at: datetime
    queue: str
    priority: int
    run: int
    if_duplicate: str | None
    deadline: datetime | None
    batch_key: str | None


# These texts force a lookup of edges by parent, and of jobs by key, whatever the statistics say.
# Parents keep their given order, and children go by ID. On PostgreSQL, >= and <= stand for "=".
# With "=", the planner could scan all edges in child order, and would keep that plan as they grow.
_EDGE_COLUMNS_SQL: Final = """
SELECT d.id, o.id AS parent, d.child_id, d.mode,
  (SELECT p.state FROM {job} p WHERE p.id = o.id) AS parent_state,
  (SELECT c.id FROM {job} c WHERE c.id = d.child_id) AS child
"""
SELECT_OPEN_EDGES: Final = Statement(
    _EDGE_COLUMNS_SQL  # noqa: S608 - constants
    + """
FROM {ids:parents} CROSS JOIN LATERAL (
  SELECT e.id, e.child_id, e.mode FROM {dependency} e
  WHERE e.parent_id >= o.id AND e.parent_id <= o.id AND {open:e}
  ORDER BY e.parent_id, e.child_id LIMIT %(limit)s) d
ORDER BY o.place, d.child_id LIMIT %(limit)s
""",
    _OpenEdgeRow,
    without_lateral=_EDGE_COLUMNS_SQL
    + """
FROM {ids:parents} CROSS JOIN {dependency} d ON d.parent_id = o.id AND {open:d}
ORDER BY o.place, d.child_id LIMIT %(limit)s
""",
    stepwise=_EDGE_COLUMNS_SQL
    + """
FROM {ids:parents} {join_in_order} {dependency} d{index:backwave_dependency_open}
  ON d.parent_id = o.id AND {open:d}
ORDER BY o.place, d.child_id LIMIT %(limit)s
""",
)
_TRY_LOCK_PARENTS: Final = Statement(
    "SELECT j.id, j.state, j.owner FROM {job} j{index:PRIMARY} WHERE j.id {any:parents}"
    " ORDER BY j.id {skip_locked_no_key:j}",
    _ParentRow,
)
_TRY_LOCK_CHILDREN: Final = Statement(
    """
SELECT j.id, j.state, j.pending_parents, j.due_at, j.queue, j.priority, j.run, j.if_duplicate,
  j.deadline, j.batch_key
FROM {job} j{index:PRIMARY} WHERE j.id {any:children} ORDER BY j.id {skip_locked:j}
""",
    _ChildJobRow,
)
# We have locked the children, so any transaction that marked an edge before us has committed. IS
# NOT TRUE keeps the planner from scanning the index of open edges, whose condition differs.
_MARK_EDGES_SETTLED: Final = Statement(
    "UPDATE {dependency} SET settled = {true}"
    " WHERE id {any:edges} AND settled IS NOT TRUE RETURNING id",
    stepwise=chain_statements(
        "SELECT id FROM {dependency}{index:PRIMARY} WHERE id {any:edges} AND settled IS NOT TRUE"
        " {lock}",
        "UPDATE {dependency}{index:PRIMARY} SET settled = {true} WHERE id {any:found}",
    ),
)
_DECREMENT_PENDING_PARENTS: Final = Statement(
    "UPDATE {job}{index:PRIMARY} SET pending_parents = pending_parents - %(settled)s"
    " WHERE id {any:jobs}"
)
_SCHEDULE_CHILDREN: Final = Statement(
    "UPDATE {job}{index:PRIMARY}"
    " SET state = 'scheduled', pending_parents = 0, due_at = %(due)s, shelf = NULL"
    " WHERE id {any:jobs}"
)


def end_jobs(session: Session, endings: Mapping[UUID, Ending], *, now: datetime) -> None:
    """End locked jobs that neither run nor wait in line, and settle their children."""
    finish_jobs(session, endings, now=now)
    settle_dependents(session, list(endings), now=now)


def cancel_jobs(
    session: Session, jobs: Sequence[UUID], *, cause: Cause, now: datetime, may_wait: bool
) -> None:
    """Cancel locked jobs that do not run, but may wait in line, and settle their children.

    Unless it ``may_wait`` for a lock, this raises ``PredecessorsBusy`` before it changes anything.
    """
    endings = dict.fromkeys(jobs, Ending.cancellation(cause))
    finish_and_relink_successors(session, endings, now=now, may_wait=may_wait)
    settle_dependents(session, jobs, now=now)


def settle_dependents(
    session: Session,
    parents: Sequence[UUID],
    *,
    now: datetime,
    bound: int = MAX_SETTLED_IN_REPORT,
    is_retry: bool = False,
) -> None:
    """Schedule or cancel the children of ended ``parents``.

    Cancellations cascade, and at most ``bound`` edges are settled in all. A sweep passes
    ``is_retry``. If it can settle nothing, its request for another sweep is not urgent.
    """
    generation = list(parents)
    while generation:
        # Read one edge more than may be settled, to find out whether any will be left.
        open_edges = session.executor.fetch(
            SELECT_OPEN_EDGES, {"parents": generation, "limit": bound + 1}
        )
        edges = open_edges[:bound]
        bound -= len(edges)
        failed = _lock_failed_parents(session, edges)
        edges = _keep_edges_of_ended_parents(edges, failed)
        locked = _lock_children(session, edges)
        # An edge can be settled if we have locked its child, or if the child was deleted.
        available = [edge for edge in edges if edge.child is None or edge.child in locked]
        settled = _mark_edges_settled(session, available)
        warn_of_lost_dependents(session, _find_edges_broken_by_owners(settled, failed), now=now)
        if len(available) < len(open_edges):
            # Some parents have more edges than may be settled here, have a locked child, or are
            # being requeued.
            queue_parents_with_open_edges(session, generation)
            request_early_sweep(session, is_urgent=bool(available) or not is_retry)
        generation = _schedule_or_cancel_children(session, settled, locked, now=now)


def _lock_failed_parents(session: Session, edges: Sequence[_OpenEdgeRow]) -> dict[UUID, _ParentRow]:
    """Lock the parents that could be requeued, and return those that have not changed meanwhile.

    A requeue also restores the children that its job has cancelled. It must therefore wait for
    their cancellation, or else prevent it.
    """
    states = {e.parent: e.parent_state for e in edges if e.parent_state in REQUEUEABLE_STATES}
    if not states:
        return {}
    rows = session.executor.fetch(_TRY_LOCK_PARENTS, {"parents": sorted(states)})
    return {parent.id: parent for parent in rows if parent.state is states[parent.id]}


def _keep_edges_of_ended_parents(
    edges: Sequence[_OpenEdgeRow], failed: Mapping[UUID, _ParentRow]
) -> list[_OpenEdgeRow]:
    """Return the edges whose parents have ended, and cannot be requeued before the commit."""
    ended = [edge for edge in edges if has_parent_ended(edge.parent_state)]
    return [
        edge
        for edge in ended
        if edge.parent_state not in REQUEUEABLE_STATES or edge.parent in failed
    ]


def _find_edges_broken_by_owners(
    edges: Sequence[_OpenEdgeRow], failed: Mapping[UUID, _ParentRow]
) -> list[int]:
    """Return the edges that needed the success of a cancelled job with an owner."""
    owned = {job.id for job in failed.values() if job.owner and job.state is JobState.CANCELLED}
    return [edge.id for edge in edges if edge.parent in owned and edge.mode is EdgeMode.ON_SUCCESS]


def _lock_children(session: Session, edges: Sequence[_OpenEdgeRow]) -> dict[UUID, _ChildJobRow]:
    children = sorted({edge.child for edge in edges if edge.child is not None})
    if not children:
        return {}
    rows = session.executor.fetch(_TRY_LOCK_CHILDREN, {"children": children})
    # Cancelling a child that waits in line also changes the job ahead of it.
    to_cancel = _find_children_to_cancel(edges)
    busy = try_lock_predecessors(
        session, [row.id for row in rows if row.if_duplicate and row.id in to_cancel]
    )
    return {row.id: row for row in rows if row.id not in busy}


def _find_children_to_cancel(edges: Sequence[_OpenEdgeRow]) -> set[UUID]:
    return {edge.child_id for edge in edges if is_dependency_failed(edge.mode, edge.parent_state)}


def _mark_edges_settled(session: Session, edges: Sequence[_OpenEdgeRow]) -> list[_OpenEdgeRow]:
    """Mark edges as settled. Return those that were still open and whose child exists."""
    if not edges:
        return []
    rows = session.executor.fetch(_MARK_EDGES_SETTLED, {"edges": [edge.id for edge in edges]})
    marked = {edge_id for (edge_id,) in rows}
    return [edge for edge in edges if edge.id in marked and edge.child is not None]


def _schedule_or_cancel_children(
    session: Session,
    edges: Sequence[_OpenEdgeRow],
    locked: Mapping[UUID, _ChildJobRow],
    *,
    now: datetime,
) -> list[UUID]:
    """Schedule or cancel children whose parents have ended.

    Return the IDs of those that have ended as a result.
    """
    settled = Counter(edge.child_id for edge in edges)
    to_cancel = _find_children_to_cancel(edges)
    awaiting = [locked[child] for child in settled if locked[child].state is JobState.AWAITING]
    ready = [
        child
        for child in awaiting
        if child.id not in to_cancel and child.pending_parents == settled[child.id]
    ]
    # Under the default policy, a job that has never run may have been waiting for a cancelled job
    # with its key. If that job has succeeded after all, this one must not run.
    once_per_key = [
        child.id
        for child in ready
        if child.if_duplicate == IfDuplicate.ALLOW_AFTER_FAILURE and not child.run
    ]
    duplicates = finish_late_duplicates(session, once_per_key, now=now)
    ready = [child for child in ready if child.id not in duplicates]
    due = {child.id: _compute_due_time(child, now=now) for child in ready}
    not_ready = {child: count for child, count in settled.items() if child not in due}
    session.executor.execute_many(
        _DECREMENT_PENDING_PARENTS, _group_job_ids_by_value("settled", not_ready)
    )
    # A child that is already scheduled is gathering parts, and sleeps until another wait ends.
    gathering = [child for child in settled if locked[child].state is JobState.SCHEDULED]
    wake_jobs_whose_gather_ended(session, gathering, now=now)
    session.executor.execute_many(_SCHEDULE_CHILDREN, _group_job_ids_by_value("due", due))
    announce_due_jobs(
        session, [(child.queue, -child.priority) for child in ready if due[child.id] <= now]
    )
    cancelled = [child.id for child in awaiting if child.id in to_cancel]
    endings = dict.fromkeys(cancelled, Ending.cancellation(Cause.PARENT))
    # Only a job with a unique key has ``if_duplicate``, and only such a job can be in a line.
    if any(locked[child].if_duplicate for child in cancelled):
        finish_and_relink_successors(session, endings, now=now, may_wait=True)
    else:
        finish_jobs(session, endings, now=now)
    return cancelled + duplicates


def _compute_due_time(child: _ChildJobRow, *, now: datetime) -> datetime:
    earliest = add_wait_after_parents(
        now,
        child.batch_key,
        run=child.run,
        if_duplicate=child.if_duplicate,
        deadline=child.deadline,
    )
    return due_at_after_parents_end(child.due_at, now=earliest)


def _group_job_ids_by_value(name: str, values: Mapping[UUID, object]) -> list[dict[str, object]]:
    """Return one dict of parameters for each distinct value, with the jobs that have it."""
    jobs: dict[object, list[UUID]] = {}
    for job, value in values.items():
        jobs.setdefault(value, []).append(job)
    return [{name: value, "jobs": job_ids} for value, job_ids in jobs.items()]
