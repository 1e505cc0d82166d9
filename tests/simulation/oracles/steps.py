"""One step of the store, as the oracles see it: the request, and the state before and after."""

from dataclasses import dataclass, field
from datetime import datetime
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.core.limits.keys import LimitSpec
from tests.support.memory_store.rows import LeaseRow, OutcomeRow
from tests.support.memory_store.tables import Tables

if TYPE_CHECKING:
    from tests.simulation.cluster.nodes import Node
    from tests.simulation.oracles.observer import RunObserver

Edges = dict[tuple[UUID, UUID], bool]


class JobSnapshot(NamedTuple):
    """The state of a job at one moment."""

    state: JobState | None
    run: int
    spent: int
    lost: int
    due_at: datetime
    cause: Cause | None
    terminal_at: datetime | None
    output: str | None
    pending: int
    max_attempts: int | None
    lease: UUID | None
    cancel_requested: bool
    rows: int


def snapshot_jobs(tables: Tables) -> dict[UUID, JobSnapshot]:
    """Return a snapshot of each job, by id."""
    lease_of, outcomes = tables.lease_of, tables.outcomes
    snapshots = {}
    for job_id, job in tables.jobs.items():
        lease = lease_of.get(job_id)
        snapshots[job_id] = JobSnapshot(
            job.state,
            job.run,
            job.spent,
            job.lost,
            job.due_at,
            job.cause,
            job.terminal_at,
            job.output,
            job.pending_parents,
            job.max_attempts,
            None if lease is None else lease.id,
            lease is not None and lease.cancel_requested,
            len(outcomes.get(job_id, ())),
        )
    return snapshots


def snapshot_edges(tables: Tables) -> Edges:
    return {
        (edge.parent, edge.child): edge.settled
        for children in tables.children.values()
        for edge in children.values()
    }


def snapshot_settings(tables: Tables) -> dict[tuple[str, str], object]:
    """Return the limits and time windows that operators have set."""
    windows = {("window", name): row.window for name, row in tables.queues.items() if row.window}
    return windows | {("limit", key): limit for key, limit in tables.limits.items()}


@dataclass(kw_only=True)
class Step:
    """The effect of one call to the store.

    ``changed`` has the id of each changed job, with its snapshots before and after.
    """

    observer: RunObserver
    kind: str
    now: datetime
    node: Node | None
    request: Any
    answer: Any
    tables: Tables
    before: dict[UUID, JobSnapshot]
    after: dict[UUID, JobSnapshot]
    leases_before: dict[UUID, LeaseRow]
    edges_before: Edges
    edges: Edges
    actions_before: int
    settings_before: dict[tuple[str, str], object]
    changed: list[tuple[UUID, JobSnapshot | None, JobSnapshot]] = field(init=False)

    def __post_init__(self) -> None:
        before = self.before
        self.changed = [
            (job_id, before.get(job_id), snapshot)
            for job_id, snapshot in self.after.items()
            if before.get(job_id) != snapshot
        ]

    @property
    def leases(self) -> list[LeaseRow]:
        return list(self.tables.leases.values())

    @cached_property
    def ended_leases(self) -> list[LeaseRow]:
        """The leases that this step ended."""
        return [lease for key, lease in self.leases_before.items() if key not in self.tables.leases]

    @cached_property
    def claimed_queues(self) -> set[str]:
        return {job.queue for job in self.answer.jobs} if self.kind == "Claim" else set()

    def effective_limit(self, key: str) -> LimitSpec:
        """Return the limit of a key, as it applies to the claiming pump."""
        return self.tables.effective_limit(key, self.request.request.declared)

    @cached_property
    def newly_settled_children(self) -> set[UUID]:
        """The children of edges that this step settled."""
        before = self.edges_before
        return {
            edge[1]
            for edge, is_settled in self.edges.items()
            if is_settled and not before.get(edge, True)
        }

    @property
    def graph_changed(self) -> bool:
        return bool(self.edges) and (bool(self.changed) or self.edges != self.edges_before)

    def history(self, job_id: UUID) -> list[OutcomeRow]:
        return self.tables.outcomes.get(job_id, [])

    def rows(self, job_id: UUID) -> list[OutcomeRow]:
        """The outcomes that this step appended to a job."""
        before = self.before.get(job_id)
        return self.history(job_id)[before.rows if before else 0 :]
