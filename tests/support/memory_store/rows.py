"""The reference store's rows: the database's columns, without those that only SQL needs."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from backwave_django.core.lifecycle.items import ItemRecord

if TYPE_CHECKING:
    from collections.abc import Mapping, Set
    from datetime import datetime
    from uuid import UUID

    from backwave_django.core.lifecycle.checkpoints import Checkpoint
    from backwave_django.core.lifecycle.job import EdgeMode, NewJob
    from backwave_django.core.lifecycle.leases import PumpHealth, PumpInfo, PumpStatus
    from backwave_django.core.lifecycle.outcomes import Failure, Outcome, OutcomeKind
    from backwave_django.core.lifecycle.states import Cause, JobState
    from backwave_django.core.limits.keys import LimitSpec
    from backwave_django.core.schedules.schedule import ScheduleRow


@dataclass(slots=True, kw_only=True)
class JobRow:
    """One job. ``new`` is as it was enqueued, and the other fields are its current state."""

    new: NewJob
    created_at: datetime
    due_at: datetime
    deadline: datetime | None
    tags: str
    state: JobState | None = None
    run: int = 0
    spent: int = 0
    lost: int = 0
    crashed: int = 0
    interrupted: int = 0
    blamed: int = 0
    retrying_since: datetime | None = None
    at_most_once: bool = False
    max_attempts: int | None = None
    output: str | None = None
    progress: str | None = None
    item_record: str | None = None
    unroutable_since: datetime | None = None
    cause: Cause | None = None
    pending_parents: int = 0
    terminal_at: datetime | None = None
    shelf: int | None = None
    kept_key: str | None = None
    #: The next job in its line has taken its unique key.
    is_followed: bool = False

    @property
    def id(self) -> UUID:
        """The job's id."""
        return self.new.id

    def revive_items(self) -> None:
        """Let the items that have given up run again."""
        record = ItemRecord.decode(self.item_record)
        self.item_record = record and record.revived().encode()


@dataclass(slots=True, kw_only=True)
class LeaseRow:
    """One lease, which is the fencing token of one attempt."""

    id: UUID
    job_id: UUID
    queue: str
    limit_key: str | None
    pump_id: UUID
    run: int
    acquired_at: datetime
    expires_at: datetime
    retry: str
    cancel_requested: bool = False
    progress: tuple[int, int | None, str] | None = None
    trial: str | None = None
    pending_timeout: Outcome | None = None
    leader: UUID | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class OutcomeRow:
    """How an attempt ended. ``run`` is ``None`` if the job ended without an attempt."""

    job_id: UUID
    run: int | None
    attempt: int
    kind: OutcomeKind
    state: JobState
    cause: Cause | None
    finished_at: datetime
    pump_id: UUID | None = None
    started_at: datetime | None = None
    failure: Failure | None = None
    log: str | None = None
    next_due_at: datetime | None = None
    outage_key: str | None = None


@dataclass(slots=True, kw_only=True)
class EdgeRow:
    """``child`` waits for ``parent`` until the edge is settled."""

    parent: UUID
    child: UUID
    mode: EdgeMode
    settled: bool
    kind: str | None = None


@dataclass(slots=True, kw_only=True)
class QueueRow:
    """The pause state and the window of one queue."""

    paused: bool = False
    paused_at: datetime | None = None
    paused_until: datetime | None = None
    paused_by: str | None = None
    pause_reason: str | None = None
    window: str | None = None

    def is_paused(self, *, now: datetime) -> bool:
        """Return whether the queue is paused at ``now``."""
        return self.paused and not (self.paused_until is not None and self.paused_until <= now)


@dataclass(slots=True, kw_only=True)
class PumpRow:
    """One pump of the registry."""

    info: PumpInfo
    status: PumpStatus
    health: PumpHealth
    problem: str
    seen_at: datetime
    drain_requested: bool = False
    stopped_at: datetime | None = None
    stopping_since: datetime | None = None
    has_recorded_lock: bool = False

    def is_live(self, *, now: datetime) -> bool:
        """Return whether the pump was seen within its lease duration and has not stopped."""
        return self.stopped_at is None and now < self.seen_at + self.info.lease_duration


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkflowRow:
    """One workflow. ``size`` is how many jobs it began with."""

    name: str
    created_at: datetime
    size: int
    steps: Mapping[str, UUID]
    cancelled_at: datetime | None = None
    restarted_as: UUID | None = None
    restart_of: UUID | None = None
    deleted_state: str | None = None


class CheckpointRow(NamedTuple):
    """A saved value, with the run that wrote it and when. A job's rows keep their order."""

    checkpoint: Checkpoint
    run: int
    saved_at: datetime


class ActionRow(NamedTuple):
    """The audit log's entry for one operator action."""

    at: datetime
    actor_name: str
    source: str
    user_id: str | None
    action: str
    target_kind: str
    target: str
    reason: str
    before: Mapping[str, object]
    after: Mapping[str, object]
    result: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """The whole visible state of a store, comparable between stores.

    Rows are mappings of columns.

    - ``leases`` is keyed by job and has no lease IDs, because each store generates its own.
    - ``unsettled`` has the parents in the settle queue whose edges the next sweep can settle.
      Entries with no work left are omitted.
    - ``limits`` are those that operators have set.
    - ``buckets`` has the time at which each key's bucket is full.
    """

    jobs: Mapping[UUID, Mapping[str, object]]
    leases: Mapping[UUID, Mapping[str, object]]
    outcomes: Mapping[UUID, tuple[Mapping[str, object], ...]]
    edges: Mapping[tuple[UUID, UUID], tuple[EdgeMode, bool]]
    unsettled: Set[UUID]
    queues: Mapping[str, Mapping[str, object]]
    limits: Mapping[str, LimitSpec]
    buckets: Mapping[str, datetime]
    pumps: Mapping[UUID, Mapping[str, object]]
    actions: tuple[ActionRow, ...]
    schedules: Mapping[str, ScheduleRow] = field(default_factory=dict)
    workflows: Mapping[UUID, WorkflowRow] = field(default_factory=dict)
    checkpoints: Mapping[tuple[UUID, str], CheckpointRow] = field(default_factory=dict)
