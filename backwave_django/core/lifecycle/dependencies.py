"""Rules for edges between jobs: initial states, satisfied edges, and the order of a graph.

Both the reference store and the databases' stores use these functions, so that a dependent's state
does not depend on where it is kept. ``None`` as a parent's state means that the parent is gone.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime
from graphlib import CycleError, TopologicalSorter
from uuid import UUID

from msgspec import Struct

from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.job import EdgeMode, NewJob
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, JobState


class InitialState(Struct, frozen=True, kw_only=True):
    """The state in which a job begins, and how many parents it waits for."""

    state: JobState
    pending: int


def has_parent_ended(parent: JobState | None) -> bool:
    """Return whether a parent in this state no longer blocks its children."""
    return parent is None or parent in TERMINAL_JOB_STATES


def is_dependency_failed(mode: EdgeMode, parent: JobState | None) -> bool:
    """Return whether a dependency can no longer be met.

    That is the case if it needs its parent to succeed, and the parent has ended otherwise.
    """
    return (
        mode is EdgeMode.ON_SUCCESS
        and has_parent_ended(parent)
        and parent is not JobState.SUCCEEDED
    )


def initial_state_from_parents(edges: Iterable[tuple[EdgeMode, JobState | None]]) -> InitialState:
    """Return a new job's state, given each parent's dependency mode and current state."""
    parents = tuple(edges)
    pending = sum(not has_parent_ended(parent) for _, parent in parents)
    if any(is_dependency_failed(mode, parent) for mode, parent in parents):
        return InitialState(state=JobState.CANCELLED, pending=pending)
    state = JobState.AWAITING if pending else JobState.SCHEDULED
    return InitialState(state=state, pending=pending)


def resolve_parent_dependencies(
    job: NewJob, *, holders: Mapping[UUID, UUID], batch: Mapping[UUID, NewJob]
) -> tuple[dict[UUID, EdgeMode], set[UUID]]:
    """Return the parents of a new job with their modes, and which of them are inherited.

    ``holders`` maps each duplicate of ``batch`` to the job that has its unique key. A child of a
    duplicate waits for that job, and inherits the duplicate's parents. An inherited parent must
    succeed if each dependency on the way to it asks for success.
    """
    direct_parents = _deduplicate_parents(job)
    edges: dict[UUID, EdgeMode] = {}
    to_visit = list(direct_parents.items())
    visited = set(direct_parents.items())
    for parent, mode in to_visit:  # The list grows meanwhile.
        stored_parent = holders.get(parent, parent)
        if edges.get(stored_parent) is not EdgeMode.ON_SUCCESS:
            edges[stored_parent] = mode
        if stored_parent == parent:
            continue
        # The parent is a duplicate, and so is not stored. The child inherits its parents.
        for grandparent, grandparent_mode in _deduplicate_parents(batch[parent]).items():
            # If the child needs no success of the duplicate, it needs none of its parents either.
            inherited_mode = grandparent_mode if mode is EdgeMode.ON_SUCCESS else mode
            edge = (grandparent, inherited_mode)
            if edge not in visited:
                visited.add(edge)
                to_visit.append(edge)
    # A job that a workflow's restart copies also lists the parents that its original had inherited.
    # Those are in ``job.inherited``, and still count as inherited.
    explicit_parents = {
        holders.get(parent, parent) for parent in direct_parents if parent not in job.inherited
    }
    return edges, edges.keys() - explicit_parents


def _deduplicate_parents(job: NewJob) -> dict[UUID, EdgeMode]:
    edges: dict[UUID, EdgeMode] = {}
    for parent, mode in job.parents:
        edges.setdefault(parent, EdgeMode(mode))
    return edges


def due_at_after_parents_end(due_at: datetime, *, now: datetime) -> datetime:
    """Return the due time of a job whose parents have ended: ``due_at``, or ``now`` if later."""
    return max(due_at, now)


def gather_cycle_error(job_id: UUID) -> InvalidOption:
    """Return the error for a ``ctx.gather()`` that would make a job wait for itself."""
    hint = "must not have this job's unique key, or wait for this job: neither would ever finish"
    return InvalidOption("calls", f"of job {job_id}", hint)


def sort_parents_first(
    ids: Sequence[UUID], *, parents: Mapping[UUID, Collection[UUID]]
) -> tuple[UUID, ...]:
    """Return ``ids`` with every parent before its children.

    The jobs without parents come first, in the order of ``ids``. The others follow in the order in
    which their last parents appear. Parents that are not in ``ids`` are ignored, and a repeated ID
    appears once. Raises ``InvalidOption`` for jobs that wait for each other in a cycle.
    """
    unique_ids = dict.fromkeys(ids)
    sorter: TopologicalSorter[UUID] = TopologicalSorter()
    # Adding all jobs before any edge keeps those without parents in the caller's order.
    for child in unique_ids:
        sorter.add(child)
    for child in unique_ids:
        sorter.add(child, *(parent for parent in parents.get(child, ()) if parent in unique_ids))
    try:
        return tuple(sorter.static_order())
    except CycleError as error:
        cycle = [str(member) for member in error.args[1]]
        raise InvalidOption(
            "parents", cycle, "these jobs have a circular dependency: remove one dependency"
        ) from error
