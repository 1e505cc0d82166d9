"""Enqueueing: resolve unique keys, then insert jobs and edges, parents before their children."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from backwave_django.core.errors import UnknownParent
from backwave_django.core.lifecycle.batches import add_batch_wait
from backwave_django.core.lifecycle.dependencies import (
    has_parent_ended,
    initial_state_from_parents,
    resolve_parent_dependencies,
    sort_parents_first,
)
from backwave_django.core.lifecycle.job import EdgeMode, EnqueueResult, IfDuplicate
from backwave_django.core.lifecycle.policy_groups import group_by_policy
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, Cause, JobState
from backwave_django.core.lifecycle.workflows import FAILED_STATES
from tests.support.memory_store.lines import (
    cancel_and_relink,
    enqueue_in_key_order,
    is_in_line,
    open_line_edges,
    release_key,
)
from tests.support.memory_store.owned_keys import check_owners, find_marked_keys, pass_on_marks
from tests.support.memory_store.rows import EdgeRow, JobRow
from tests.support.memory_store.superseding import enqueue_and_supersede

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import datetime
    from uuid import UUID

    from backwave_django.core.lifecycle.job import NewJob
    from tests.support.memory_store.tables import Tables


@dataclass(slots=True, kw_only=True)
class _UniqueKeyPlan:
    """The effect of unique keys on a batch, decided before anything is written.

    ``holders`` maps each duplicate to the job that holds its key. ``superseded`` are the unfinished
    holders, in the store or in this batch, that a replacing job cancels.
    """

    holders: dict[UUID, UUID] = field(default_factory=dict)
    superseded: set[UUID] = field(default_factory=set)
    taken: dict[str, UUID] = field(default_factory=dict)
    #: By key, the stopping job for which the new job must wait.
    ahead: dict[str, UUID] = field(default_factory=dict)
    awaited: set[UUID]

    def resolve(self, job_id: UUID) -> UUID:
        return self.holders.get(job_id, job_id)


def enqueue(tables: Tables, jobs: Sequence[NewJob]) -> tuple[EnqueueResult, ...]:
    """Insert ``jobs``; see the contract."""
    _raise_if_parents_unknown(tables, {job.id: job for job in jobs})
    check_owners(tables, jobs, _find_blocking_ended_job)
    by_job: dict[UUID, EnqueueResult] = {}
    for group in group_by_policy(jobs):
        marked_keys = find_marked_keys(tables, group)
        results = _insert_jobs(tables, group)
        pass_on_marks(tables, group, results, marked_keys)
        by_job.update(zip((job.id for job in group), results, strict=True))
    return tuple(by_job[job.id] for job in jobs)


def _insert_jobs(tables: Tables, jobs: Sequence[NewJob]) -> tuple[EnqueueResult, ...]:
    batch = {job.id: job for job in jobs}
    assert len(batch) == len(jobs), "a job id comes twice"
    assert tables.jobs.keys().isdisjoint(batch), "a job id is taken"
    if any(job.if_duplicate is IfDuplicate.SUPERSEDE and job.unique_key for job in jobs):
        return enqueue_and_supersede(tables, jobs)
    if any(job.if_duplicate is IfDuplicate.WAIT and job.unique_key for job in jobs):
        now = tables.clock()
        return tuple(enqueue_in_key_order(tables, job, at=now) for job in jobs)
    keys = _plan_unique_keys(tables, jobs)
    edges = {
        job.id: resolve_parent_dependencies(job, holders=keys.holders, batch=batch)[0]
        for job in jobs
        if job.id not in keys.holders
    }
    order = sort_parents_first(tuple(edges), parents=edges)
    at = tables.clock()
    for key, ahead in keys.ahead.items():
        if key in keys.taken and tables.live_keys.get(key) == ahead:
            release_key(tables, ahead)
    for holder in sorted(keys.superseded - batch.keys()):
        _supersede(tables, tables.jobs[holder], at=at)
    for job_id in order:
        _insert_job(tables, batch[job_id], edges[job_id], keys, at=at)
    return tuple(_build_enqueue_result(tables, keys, job.id) for job in jobs)


def _raise_if_parents_unknown(tables: Tables, batch: dict[UUID, NewJob]) -> None:
    named = dict.fromkeys(parent for job in batch.values() for parent, _ in job.parents)
    missing = [parent for parent in named if parent not in batch and parent not in tables.jobs]
    if missing:
        raise UnknownParent(missing)


def _plan_unique_keys(tables: Tables, jobs: Sequence[NewJob]) -> _UniqueKeyPlan:
    keys = _UniqueKeyPlan(awaited={parent for job in jobs for parent, _ in job.parents})
    for job in jobs:
        if job.unique_key is not None:
            holder = _find_holder_or_supersede(tables, job, job.unique_key, keys)
            if holder is None:
                keys.taken[job.unique_key] = job.id
            else:
                keys.holders[job.id] = holder
                if job.id in keys.awaited:
                    keys.awaited.add(holder)
    return keys


def _find_holder_or_supersede(
    tables: Tables, job: NewJob, key: str, keys: _UniqueKeyPlan
) -> UUID | None:
    """Return the job of which ``job`` is a duplicate, or ``None``. Record a superseded holder."""
    live = keys.taken.get(key) or tables.live_keys.get(key)
    if live is None:
        return _find_blocking_ended_job(tables, key, job.if_duplicate)
    lease = tables.lease_of.get(live)
    if lease and lease.cancel_requested and job.if_duplicate is not IfDuplicate.REJECT:
        keys.ahead[key] = live
        return _find_blocking_ended_job(tables, key, job.if_duplicate)
    if (
        job.if_duplicate is IfDuplicate.REPLACE
        and _is_replaceable(tables, live)
        and live not in keys.awaited
    ):
        keys.superseded.add(live)
        for edge in open_line_edges(tables, [live]):
            keys.ahead[key] = edge.parent
        return None
    return live


def _is_replaceable(tables: Tables, holder: UUID) -> bool:
    """Return whether a holder may be replaced: it was never claimed, and no job waits for it."""
    row = tables.jobs.get(holder)
    keeps_place = row and row.new.if_duplicate != IfDuplicate.REPLACE and is_in_line(tables, holder)
    is_awaited = tables.children.get(holder) or keeps_place
    return not is_awaited and (row is None or row.run == 0)


def _find_blocking_ended_job(tables: Tables, key: str, policy: IfDuplicate) -> UUID | None:
    if policy is IfDuplicate.REJECT_AFTER_FAILURE:
        last = _find_blocking_ended_job(tables, key, IfDuplicate.REJECT)
        return last if last is not None and tables.jobs[last].state in FAILED_STATES else None
    blocking = {
        IfDuplicate.ALLOW_AFTER_FAILURE: frozenset({JobState.SUCCEEDED}),
        IfDuplicate.REJECT: TERMINAL_JOB_STATES,
    }.get(policy, frozenset())
    holders = (
        job.id
        for state in blocking
        for job in tables.by_state[state].values()
        if job.new.unique_key == key
    )
    return max(holders, default=None)


def _supersede(tables: Tables, row: JobRow, *, at: datetime) -> None:
    tables.end_unleased_job(row, JobState.CANCELLED, cause=Cause.SUPERSEDED, at=at)


def _insert_job(
    tables: Tables, job: NewJob, edges: dict[UUID, EdgeMode], keys: _UniqueKeyPlan, *, at: datetime
) -> None:
    ahead, kinds = keys.ahead.get(job.unique_key or ""), {}
    if ahead and ahead not in edges and job.id not in keys.superseded:
        edges[ahead], kinds[ahead] = EdgeMode.ON_ANY, "line"
    states = {parent: tables.state_of(parent) for parent in edges}
    initial = initial_state_from_parents((mode, states[parent]) for parent, mode in edges.items())
    row = JobRow(
        new=job,
        created_at=at,
        due_at=add_batch_wait(job.due_at or at, job.batch_key),
        deadline=job.deadline,
        tags=job.tags,
        pending_parents=initial.pending,
    )
    for parent, mode in edges.items():
        has_ended = has_parent_ended(states[parent])
        tables.add_edge(
            EdgeRow(
                parent=parent, child=job.id, mode=mode, settled=has_ended, kind=kinds.get(parent)
            )
        )
        if not has_ended:
            tables.settle_queue[parent] = None
    if job.id in keys.superseded:
        _supersede(tables, row, at=at)
    elif initial.state is JobState.CANCELLED:
        tables.move(row, JobState.AWAITING, at=at)
        cancel_and_relink(tables, [row], cause=Cause.PARENT, at=at)
    else:
        tables.move(row, initial.state, at=at)


def _build_enqueue_result(tables: Tables, keys: _UniqueKeyPlan, job_id: UUID) -> EnqueueResult:
    holder = keys.resolve(job_id)
    row = tables.jobs[holder]
    assert row.state is not None
    created = holder == job_id
    return EnqueueResult(holder, created, row.state, row.created_at if created else None)
