"""Enqueueing jobs with unique keys and parents: keys first, then edges and initial states.

A job's ``pending_parents`` counts its open edges.

A duplicate is not stored, so its children wait for the holder of its unique key instead.

An edge's ``kind`` says where the parent comes from:

- NULL: the caller has named it.
- ``inherited``: it is the parent of a duplicate that the caller has named.
- ``line``: it is the job ahead in a line.
- ``gather``: it is a part, which the running child waits for with ``ctx.gather``.
"""

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, Final, NamedTuple
from uuid import UUID

from backwave_django.core.errors import UnknownParent
from backwave_django.core.lifecycle.dependencies import (
    InitialState,
    gather_cycle_error,
    has_parent_ended,
    initial_state_from_parents,
    resolve_parent_dependencies,
    sort_parents_first,
)
from backwave_django.core.lifecycle.job import EdgeMode, EnqueueResult, NewJob
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.store.endings.finish import Ending, finish_and_relink_successors
from backwave_django.store.endings.settle_queue import add_to_settle_queue
from backwave_django.store.enqueue.unique_keys import UniqueKeyResolution, resolve_unique_keys
from backwave_django.store.hints import request_early_sweep
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement, fill_sql
from backwave_django.store.sql.steps import chunked_statement, find_reachable_jobs

ParentModes = dict["UUID", EdgeMode]


class _JobStateRow(NamedTuple):
    id: UUID
    state: JobState


class _EdgeRow(NamedTuple):
    parent: UUID
    #: ``None`` if there is no edge.
    settled: bool | None


_SELECT_JOB_STATES: Final = chunked_statement(
    "SELECT id, state FROM {job} WHERE id {any:jobs}", _JobStateRow
)
_INSERT_DEPENDENCY: Final = Statement(
    """
INSERT INTO {dependency} (parent_id, child_id, mode, settled, kind)
VALUES (%(parent)s, %(child)s, %(mode)s, {false}, %(kind)s)
"""
)
# One statement for each edge could read all of the child's edges each time.
_SET_SETTLED: Final = Statement(
    """
UPDATE {dependency}{index:backwave_dependency_child}
SET settled = CASE WHEN %(is_settled)s THEN {true} ELSE {false} END
WHERE child_id = %(child)s AND parent_id {any:parents}
"""
)
_SET_INITIAL_STATE: Final = Statement(
    """
UPDATE {job} SET state = CASE WHEN state = 'cancelled' THEN state ELSE %(state)s END,
  pending_parents = %(pending)s WHERE id = %(job)s
"""
)


_LOCK_JOB: Final = Statement("SELECT j.pending_parents FROM {job} j WHERE j.id = %(job)s {lock:j}")
# The subquery forces a lookup of each edge. The job may have many more, from its earlier gathers.
# On PostgreSQL, >= and <= stand for "=". With "=", the planner may read all of the job's edges for
# each parent, because its statistics say that a child has only one.
_EDGES_FROM_PARENTS_SQL: Final = """
SELECT o.id AS parent, (SELECT d.settled FROM {dependency} d WHERE {is_edge}) AS settled
FROM {ids:parents}
"""
_SELECT_EDGES_FROM_PARENTS: Final = Statement(
    fill_sql(
        _EDGES_FROM_PARENTS_SQL,
        is_edge="(d.parent_id, d.child_id) >= (o.id, %(job)s)"
        " AND (d.parent_id, d.child_id) <= (o.id, %(job)s)",
    ),
    _EdgeRow,
    without_lateral=fill_sql(
        _EDGES_FROM_PARENTS_SQL, is_edge="d.parent_id = o.id AND d.child_id = %(job)s"
    ),
)
_SELECT_UNSETTLED_PARENTS: Final = Statement(
    "SELECT parent_id AS id FROM {dependency} WHERE child_id {any:jobs} AND settled IS NOT TRUE",
    IdRow,
)
_INSERT_GATHER_DEPENDENCIES: Final = Statement(
    """
INSERT INTO {dependency} (parent_id, child_id, mode, settled, kind)
SELECT o.id, %(job)s, 'on_any', {false}, 'gather' FROM {ids:parents} ORDER BY o.place
"""
)
_SETTLE_OLD_GATHER_DEPENDENCIES: Final = Statement(
    "UPDATE {dependency}{index:backwave_dependency_child} SET settled = {true}"
    " WHERE child_id = %(job)s AND kind = 'gather'"
    " AND settled IS NOT TRUE AND parent_id {any:parents}"
)
# Finds a gathered job that could be part of a cycle: it has a unique key, waits for parents, or has
# already run.
_SELECT_CYCLE_CANDIDATE: Final = Statement(
    "SELECT j.id FROM {job} j WHERE j.id {any:jobs}"
    " AND (j.unique_key IS NOT NULL OR j.pending_parents > 0 OR j.run > 0) LIMIT 1",
    IdRow,
)
_ADD_TO_PENDING_PARENTS: Final = Statement(
    "UPDATE {job} SET pending_parents = pending_parents + %(count)s WHERE id = %(job)s"
)


_SELECT_DECLARED_PARENTS: Final = Statement(
    "SELECT parent_id AS id FROM {dependency}"
    " WHERE child_id {any:jobs} AND COALESCE(kind, 'inherited') = 'inherited'",
    IdRow,
)


def ancestors_of(session: Session, job_id: UUID) -> set[UUID]:
    """Return a job's named and inherited parents, their parents, and so on.

    Lines and gathers do not count. Each generation takes one statement.
    """
    return find_reachable_jobs(session.executor, _SELECT_DECLARED_PARENTS, [job_id])


def await_jobs(session: Session, job_id: UUID, gathered: Sequence[UUID]) -> None:
    """Make a running job wait for the unfinished ``gathered`` jobs, and for no other parts.

    An earlier attempt may have left edges. So this adds the missing ones, reopens those of requeued
    parts, and settles those of parts that the job no longer gathers. Raises ``InvalidOption`` if a
    gathered job is the job itself, or waits for it.
    """
    executor = session.executor
    job = {"job": job_id}
    with executor.transaction():
        # Under this lock, no other transaction settles an edge into the job. The statement returns
        # one row, or none if the job is gone.
        pending_parents = sum(count for (count,) in executor.fetch(_LOCK_JOB, job))
        states = read_job_states(session, gathered)
        unfinished = [
            parent_id for parent_id, state in states.items() if not has_parent_ended(state)
        ]
        _raise_if_gather_cycle(session, job_id, unfinished)
        parts = list(dict.fromkeys(gathered))
        settled = dict(executor.fetch(_SELECT_EDGES_FROM_PARENTS, job | {"parents": parts}))
        # A part may have an edge from an earlier attempt. If it has none, ``settled`` has ``None``.
        already_open_count = sum(is_settled is False for is_settled in settled.values())
        new = [part for part in parts if part in states and settled[part] is None]
        opened_count = _link_parts(session, job_id, new, unfinished, settled)
        if opened_count:
            request_early_sweep(session, is_urgent=False)
        dropped_count = 0
        if pending_parents > already_open_count:
            # The job has open edges from other jobs too, which it no longer gathers.
            dropped_count = _settle_other_gathers(session, job_id, parts)
        executor.execute(_ADD_TO_PENDING_PARENTS, job | {"count": opened_count - dropped_count})
        # A part may end before we commit, and its report cannot see these edges.
        add_to_settle_queue(session, sorted(unfinished))


def _link_parts(
    session: Session,
    job_id: UUID,
    new: Sequence[UUID],
    unfinished: Sequence[UUID],
    settled: Mapping[UUID, bool | None],
) -> int:
    """Give each ``new`` part an edge, and open those of ``unfinished`` parts.

    Return how many more parents the job then waits for.
    """
    if new:
        session.executor.execute(_INSERT_GATHER_DEPENDENCIES, {"job": job_id, "parents": new})
    already_ended = sorted(set(new).difference(unfinished))
    set_edges_settled(session, {job_id: already_ended}, is_settled=True)
    # A part that is unfinished although its edge is settled has been requeued since.
    requeued = [part for part in unfinished if settled[part]]
    set_edges_settled(session, {job_id: requeued}, is_settled=False)
    return len(new) - len(already_ended) + len(requeued)


def _settle_other_gathers(session: Session, job_id: UUID, parts: Sequence[UUID]) -> int:
    """Stop a job from waiting for any parts but these. Return how many edges that settles."""
    rows = session.executor.fetch(_SELECT_UNSETTLED_PARENTS, {"jobs": [job_id]})
    others = sorted({row.id for row in rows}.difference(parts))
    return session.executor.execute(
        _SETTLE_OLD_GATHER_DEPENDENCIES, {"job": job_id, "parents": others}
    )


def _raise_if_gather_cycle(session: Session, job_id: UUID, parents: Sequence[UUID]) -> None:
    """Raise ``InvalidOption`` if the job would wait for itself, directly or through others."""
    # Two jobs that gather each other at the same moment would each miss the other's new edge.
    if parents and session.executor.fetch(_SELECT_CYCLE_CANDIDATE, {"jobs": list(parents)}):
        session.database.take_gather_cycle_lock(session.executor)
    if job_id in parents or job_id in find_reachable_jobs(
        session.executor, _SELECT_UNSETTLED_PARENTS, parents
    ):
        raise gather_cycle_error(job_id)


def enqueue_with_keys_and_parents(
    session: Session, jobs: Sequence[NewJob], *, last_try: bool
) -> tuple[EnqueueResult, ...]:
    """Insert a batch in which some jobs have a unique key or a parent, in the open transaction.

    ``resolve_unique_keys`` inserts the jobs that are not duplicates. This then gives them their
    edges and initial states.

    Raises ``UniqueKeyHoldersChanged`` if another transaction has changed who holds a key, and the
    caller then tries again. With ``last_try``, a holder that has only just appeared is accepted.
    """
    clock = session.clock()
    parent_states = _read_existing_parent_states(session, jobs)
    keys = resolve_unique_keys(session, jobs, clock=clock, last_try=last_try)
    batch = {job.id: job for job in jobs}
    edges: dict[UUID, ParentModes] = {}
    kinds: dict[tuple[UUID, UUID], str] = {}
    for job in jobs:
        is_duplicate = job.id in keys.holders
        if not is_duplicate:
            edges[job.id], inherited = resolve_parent_dependencies(
                job, holders=keys.holders, batch=batch
            )
            kinds |= {(parent, job.id): "inherited" for parent in inherited}
            if (ahead := keys.predecessors.get(job.id)) and ahead not in edges[job.id]:
                edges[job.id][ahead] = EdgeMode.ON_ANY
                kinds[ahead, job.id] = "line"
    order = sort_parents_first(
        tuple(edges), parents={child: tuple(parent_modes) for child, parent_modes in edges.items()}
    )
    keys.states = parent_states | keys.states
    _insert_dependencies(session, edges, kinds)
    new_jobs = [batch[job_id] for job_id in order]
    states = _initialize_states_from_parents(session, edges, new_jobs, keys, clock=clock)
    return tuple(_build_enqueue_result(job, keys, states, clock=clock) for job in jobs)


def _read_existing_parent_states(session: Session, jobs: Sequence[NewJob]) -> dict[UUID, JobState]:
    """Return the states of parents outside of the batch.

    Raises ``UnknownParent``.
    """
    batch = {job.id for job in jobs}
    parents = dict.fromkeys(parent for job in jobs for parent, _ in job.parents)
    outside = [parent for parent in parents if parent not in batch]
    states = read_job_states(session, outside)
    missing = [parent for parent in outside if parent not in states]
    if missing:
        raise UnknownParent(missing)
    return states


def read_job_states(session: Session, ids: Iterable[UUID]) -> dict[UUID, JobState]:
    """Return the state of each job by its ID. Jobs that do not exist are left out."""
    job_ids = list(ids)
    if not job_ids:
        return {}
    return dict(session.executor.fetch(_SELECT_JOB_STATES, {"jobs": job_ids}))


def _insert_dependencies(
    session: Session, edges: Mapping[UUID, ParentModes], kinds: Mapping[tuple[UUID, UUID], str]
) -> None:
    rows = [
        {
            "parent": parent,
            "child": child,
            "mode": mode.value,
            "kind": kinds.get((parent, child)),
        }
        for child, parent_modes in edges.items()
        for parent, mode in parent_modes.items()
    ]
    session.executor.execute_many(_INSERT_DEPENDENCY, rows)


def _initialize_states_from_parents(
    session: Session,
    edges: Mapping[UUID, ParentModes],
    jobs: Sequence[NewJob],
    keys: UniqueKeyResolution,
    *,
    clock: datetime,
) -> dict[UUID, JobState]:
    """Set each new job's initial state from its parents, which come before it in ``jobs``.

    Return the states of both, by ID.
    """
    # Read the states of the parents outside the batch again, now that the edges are written. The
    # report of a parent that ends from here on cannot see these edges, so the unfinished parents go
    # into the settle queue below.
    outside = {parent for parent_modes in edges.values() for parent in parent_modes} - edges.keys()
    # A new job may have replaced a holder since its state was read, so read the holders again if
    # there are new jobs. A job that was purged meanwhile keeps its state in ``keys.states``.
    holders = keys.holders.values() if edges else ()
    states = keys.states | read_job_states(session, outside.union(holders))
    corrections: dict[UUID, InitialState] = {}
    for job in jobs:
        initial = initial_state_from_parents(
            (mode, states.get(parent)) for parent, mode in edges[job.id].items()
        )
        states[job.id] = JobState.CANCELLED if job.id in keys.replaced else initial.state
        # The insert has stored the job as awaiting each parent that it names. Its row needs a
        # correction only if that was wrong.
        if edges[job.id] and initial != InitialState(
            state=JobState.AWAITING, pending=len(job.parents)
        ):
            corrections[job.id] = initial
    _write_initial_states(session, edges, corrections, states, keys, clock=clock)
    unfinished = {
        parent
        for parent_modes in edges.values()
        for parent in parent_modes
        if not has_parent_ended(states.get(parent))
    }
    add_to_settle_queue(session, sorted(unfinished))
    return states


def _write_initial_states(
    session: Session,
    edges: Mapping[UUID, ParentModes],
    initial_states: Mapping[UUID, InitialState],
    states: Mapping[UUID, JobState],
    keys: UniqueKeyResolution,
    *,
    clock: datetime,
) -> None:
    """Settle the edges from ended parents, and store ``initial_states``."""
    ended_parents = {
        child: [parent for parent in parent_modes if has_parent_ended(states.get(parent))]
        for child, parent_modes in edges.items()
    }
    set_edges_settled(session, ended_parents, is_settled=True)
    # A job that a later one of the batch has replaced is already cancelled.
    to_cancel = [
        job_id
        for job_id, initial in initial_states.items()
        if initial.state is JobState.CANCELLED and job_id not in keys.replaced
    ]
    changed: list[dict[str, Any]] = [
        {
            "job": job_id,
            # A job to be cancelled is awaiting for now, and gets its proper ending below.
            "state": JobState.AWAITING.value if job_id in to_cancel else initial.state.value,
            "pending": initial.pending,
        }
        for job_id, initial in initial_states.items()
    ]
    session.executor.execute_many(_SET_INITIAL_STATE, changed)
    if to_cancel:
        # These jobs are new, so the initial states of their children already allow for this.
        endings = dict.fromkeys(to_cancel, Ending.cancellation(Cause.PARENT))
        finish_and_relink_successors(session, endings, now=clock, may_wait=True)


def set_edges_settled(
    session: Session, parents_by_child: Mapping[UUID, list[UUID]], *, is_settled: bool
) -> None:
    """Settle or open the edges from these parents to each child."""
    rows = [
        {"child": child, "parents": parents, "is_settled": is_settled}
        for child, parents in parents_by_child.items()
        if parents
    ]
    session.executor.execute_many(_SET_SETTLED, rows)


def _build_enqueue_result(
    job: NewJob, keys: UniqueKeyResolution, states: Mapping[UUID, JobState], *, clock: datetime
) -> EnqueueResult:
    holder = keys.holders.get(job.id, job.id)
    created = holder == job.id
    return EnqueueResult(holder, created, states[holder], clock if created else None)
