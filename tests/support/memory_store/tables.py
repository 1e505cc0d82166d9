"""The tables of the reference store, and the primitive changes to their rows.

The invariants of rows are asserted here, so that no store operation can bypass them.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from backwave_django.core.claim.memory import ClaimCache
from backwave_django.core.lifecycle.job import EdgeMode
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, JobState
from backwave_django.core.lifecycle.type_retention import RuleKey, TypeRule
from backwave_django.core.lifecycle.workflow_seals import WorkflowSeal
from backwave_django.core.limits.holds import Outage
from backwave_django.core.limits.keys import DeclaredLimits, LimitTable, resolve_limit
from tests.support.core.transitions import is_legal_transition
from tests.support.memory_store.rows import OutcomeRow, QueueRow

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from datetime import datetime
    from uuid import UUID

    from backwave_django.core.claim.tuning import ClaimTuning
    from backwave_django.core.lifecycle.owners import ClosedOwner
    from backwave_django.core.lifecycle.states import Cause
    from backwave_django.core.limits.buckets import RateBucket
    from backwave_django.core.limits.capacity import Reservation
    from backwave_django.core.limits.keys import LimitSpec
    from backwave_django.core.schedules.schedule import ScheduleRow
    from backwave_django.core.store_settings import StoreSettings
    from tests.support.memory_store.rows import (
        ActionRow,
        CheckpointRow,
        EdgeRow,
        JobRow,
        LeaseRow,
        PumpRow,
        WorkflowRow,
    )

UNFINISHED_STATES = frozenset(JobState) - TERMINAL_JOB_STATES
NO_DECLARED_LIMITS = DeclaredLimits()


@dataclass(slots=True, kw_only=True)
class Tables:
    """Rows by ID, and the indexes that keep the store's operations short.

    These invariants hold between calls:

    - A job is in ``by_state`` under its own state only.
    - A lease exists exactly while its job is leased.
    - An unfinished job with a unique key holds it in ``live_keys``, or has a successor in its line.
    - A job's ``pending_parents`` counts its unsettled incoming edges.
    """

    clock: Callable[[], datetime]
    ids: Callable[[], UUID]
    settings: StoreSettings
    tuning: ClaimTuning
    jobs: dict[UUID, JobRow] = field(default_factory=dict)
    by_state: dict[JobState, dict[UUID, JobRow]] = field(
        default_factory=lambda: {state: {} for state in JobState}
    )
    live_keys: dict[str, UUID] = field(default_factory=dict)
    leases: dict[UUID, LeaseRow] = field(default_factory=dict)
    lease_of: dict[UUID, LeaseRow] = field(default_factory=dict)
    outcomes: dict[UUID, list[OutcomeRow]] = field(default_factory=dict)
    checkpoints: dict[UUID, dict[str, CheckpointRow]] = field(default_factory=dict)
    children: dict[UUID, dict[UUID, EdgeRow]] = field(default_factory=dict)
    parents: dict[UUID, dict[UUID, EdgeRow]] = field(default_factory=dict)
    settle_queue: dict[UUID, None] = field(default_factory=dict)
    #: How often an edge was left to the sweep. The simulator sends a hint when this grows.
    skipped_edges: int = 0
    queues: dict[str, QueueRow] = field(default_factory=dict)
    #: The end of each job type's last pause. ``None`` means "until it is resumed".
    type_pauses: dict[str, datetime | None] = field(default_factory=dict)
    limits: dict[str, LimitSpec] = field(default_factory=dict)
    #: Each key or pattern whose limit or hold was changed, in the order of the changes.
    limit_changes: list[str] = field(default_factory=list)
    last_shelf: int = 0
    buckets: dict[str, RateBucket] = field(default_factory=dict)
    holds: dict[str, datetime] = field(default_factory=dict)
    outages: dict[str, Outage] = field(default_factory=dict)
    reservations: dict[str, Reservation] = field(default_factory=dict)
    #: When the jobs with each queue and stored limit key last used a reservation.
    reservation_use_times: dict[tuple[str, str], datetime] = field(default_factory=dict)
    pumps: dict[UUID, PumpRow] = field(default_factory=dict)
    #: The pumps that hold their shutdown locks.
    shutdown_locks: set[UUID] = field(default_factory=set)
    actions: list[ActionRow] = field(default_factory=list)
    schedules: dict[str, ScheduleRow] = field(default_factory=dict)
    workflows: dict[UUID, WorkflowRow] = field(default_factory=dict)
    closed_owners: dict[str, ClosedOwner] = field(default_factory=dict)
    unobserved_outcomes: list[OutcomeRow] = field(default_factory=list)
    held: set[UUID] = field(default_factory=set)
    claim_cache: ClaimCache = field(default_factory=ClaimCache)
    #: Until when a pump skips a job type, at a version, and leaves it to other pumps.
    skipped_types_until: dict[tuple[UUID, str, int], datetime] = field(default_factory=dict)
    held_schedules: set[str] = field(default_factory=set)
    retention_rules: dict[tuple[str, RuleKey], TypeRule] = field(default_factory=dict)

    def state_of(self, job_id: UUID) -> JobState | None:
        """Return the job's state, or ``None`` when it is gone."""
        job = self.jobs.get(job_id)
        return None if job is None else job.state

    def move(
        self, job: JobRow, state: JobState, *, at: datetime, cause: Cause | None = None
    ) -> None:
        """Change a job's state, and assert that the transition is legal."""
        is_terminal = state in TERMINAL_JOB_STATES
        assert is_legal_transition(job.state, state), f"legal-transition: {job.state} to {state}"
        assert (cause is not None) == is_terminal, f"terminal-stamped: {state} with cause {cause}"
        if job.kept_key is not None and job.terminal_at is not None:  # It is being requeued.
            self.limit_changes.append(job.kept_key)
            job.kept_key = None
        if job.state is None:
            self.jobs[job.id] = job
        else:
            del self.by_state[job.state][job.id]
        self.by_state[state][job.id] = job
        job.state, job.cause, job.shelf = state, cause, None
        job.terminal_at = at if is_terminal else None
        self._update_key_holder(job, live=not is_terminal)

    def _update_key_holder(self, job: JobRow, *, live: bool) -> None:
        key = job.new.unique_key
        if key is None:
            return
        holder = self.live_keys.get(key)
        job.is_followed &= live
        if job.is_followed:
            return
        if live:
            assert holder in {None, job.id}, f"unique-key-holds: {key!r} is held by {holder}"
            self.live_keys[key] = job.id
        elif holder == job.id:
            del self.live_keys[key]

    def add_lease(self, lease: LeaseRow) -> None:
        """Store a new lease."""
        assert lease.job_id not in self.lease_of, f"no-double-lease: {lease.job_id}"
        self.leases[lease.id] = self.lease_of[lease.job_id] = lease

    def drop_lease(self, lease: LeaseRow) -> None:
        """Delete a lease. Any later outcome for it is stale."""
        del self.leases[lease.id]
        del self.lease_of[lease.job_id]

    def add_edge(self, edge: EdgeRow) -> None:
        """Store a new edge."""
        self.children.setdefault(edge.parent, {})[edge.child] = edge
        self.parents.setdefault(edge.child, {})[edge.parent] = edge

    def drop_edge(self, edge: EdgeRow) -> None:
        """Delete an edge."""
        del self.children[edge.parent][edge.child]
        del self.parents[edge.child][edge.parent]

    def open_edges(self, parent_id: UUID) -> list[EdgeRow]:
        """Return the unsettled edges out of a job, by child."""
        edges = self.children.get(parent_id, {})
        return [edges[child] for child in sorted(edges) if not edges[child].settled]

    def deleted_parents(self) -> list[UUID]:
        """Return the jobs that are gone while others wait for them."""
        return [parent for parent in self.children.keys() - self.jobs if self.open_edges(parent)]

    def append(self, row: OutcomeRow) -> None:
        """Add an outcome to a job's history, and queue it for the observers if it ends the job."""
        is_late_duplicate = row.state is JobState.SUCCEEDED and row.run is None
        is_observed = row.state in self.settings.observers.states and not is_late_duplicate
        if row.cause is not None and is_observed:
            self.unobserved_outcomes.append(row)
        rows = self.outcomes.setdefault(row.job_id, [])
        taken = {other.run for other in rows if other.run is not None}
        assert row.run not in taken, f"one-outcome-per-run: run {row.run} of {row.job_id}"
        rows.append(row)

    def end_unleased_job(
        self,
        job: JobRow,
        state: JobState,
        *,
        cause: Cause,
        at: datetime,
        kind: OutcomeKind = OutcomeKind.CANCELLED,
    ) -> None:
        """End a job that has no lease, and record its outcome."""
        self.append(
            OutcomeRow(
                job_id=job.id,
                run=None,
                attempt=job.spent + 1,
                kind=kind,
                state=state,
                cause=cause,
                finished_at=at,
            )
        )
        self.move(job, state, at=at, cause=cause)

    def unlocked_jobs(self, *states: JobState) -> Iterator[JobRow]:
        """Yield the jobs in ``states`` that no other transaction has locked."""
        for state in states:
            for job in tuple(self.by_state[state].values()):
                if not self.is_held(job.id):
                    yield job

    def is_held(self, *row_ids: UUID) -> bool:
        """Return whether another transaction has locked one of these rows."""
        return not self.held.isdisjoint(row_ids)

    def queue(self, name: str) -> QueueRow:
        """Return a queue's row, which is created on first use."""
        return self.queues.setdefault(name, QueueRow())

    def paused_types(self, *, now: datetime) -> set[str]:
        """Return the names of the job types that are paused at ``now``."""
        return {name for name, until in self.type_pauses.items() if until is None or until > now}

    def current_outage(self, key: str, *, now: datetime) -> Outage | None:
        """Return the outage of ``key``, if one is under way."""
        outage = self.outages.get(key)
        return outage if outage and outage.is_under_way(now=now) else None

    def effective_limit(self, key: str, declared: DeclaredLimits = NO_DECLARED_LIMITS) -> LimitSpec:
        """Return a key's limit. An operator's limit overrides the one that a pump declares."""
        return resolve_limit(key, chosen=LimitTable(self.limits), declared=declared.limits).limit

    def runs_alone(self, job: JobRow) -> bool:
        """Return whether a job has a unique key, or a schedule with ``no_overlap``."""
        schedule = self.schedules.get(job.new.schedule)
        return job.new.unique_key is not None or bool(schedule and schedule.spec.no_overlap)

    def is_owner_closed(self, job: JobRow) -> bool:
        """Return whether a job must not run, because its owner is closed."""
        return job.new.owner in self.closed_owners and job.new.exemption is None

    def seal_of(self, workflow_id: UUID | None) -> WorkflowSeal | None:
        """Return the seal of a workflow that was cancelled or restarted."""
        row = self.workflows.get(workflow_id)
        if row is None or row.cancelled_at is None:
            return None
        return WorkflowSeal(workflow_id, row.restarted_as)

    def change_workflow(self, workflow_id, **values) -> None:
        """Set columns of a workflow's row."""
        self.workflows[workflow_id] = replace(self.workflows[workflow_id], **values)

    def delete_job(self, job: JobRow) -> None:
        """Delete a job with its history, and its edges except those that needed its success."""
        assert job.state in TERMINAL_JOB_STATES, f"purge of a live job: {job.id} is {job.state}"
        if job.kept_key is not None:
            self.limit_changes.append(job.kept_key)
        del self.jobs[job.id]
        del self.by_state[job.state][job.id]
        self.outcomes.pop(job.id, None)
        self.checkpoints.pop(job.id, None)
        is_success = job.state is JobState.SUCCEEDED
        for child, edge in list(self.children.get(job.id, {}).items()):
            if is_success or edge.mode is not EdgeMode.ON_SUCCESS:
                del self.parents[child][job.id], self.children[job.id][child]
        workflow = self.workflows.get(job.new.workflow)
        if workflow and not is_success and workflow.deleted_state in {None, JobState.CANCELLED}:
            self.change_workflow(job.new.workflow, deleted_state=job.state)
        for parent in self.parents.pop(job.id, {}):
            del self.children[parent][job.id]
