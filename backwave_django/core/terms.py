"""The terms of the storage contract: what its verbs take, and what they answer."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import timedelta
from enum import StrEnum
from typing import TYPE_CHECKING

from backwave_django.core.bounds import MAX_BATCH
from backwave_django.core.kinds import duration
from backwave_django.core.limits import Declared
from backwave_django.core.observing import NOBODY
from backwave_django.core.retention import Retention
from backwave_django.core.retries import RetryTable
from backwave_django.core.settings import Nested, Section, setting

if TYPE_CHECKING:
    from datetime import datetime
    from uuid import UUID

    from backwave_django.core.jobs import LeasedJob
    from backwave_django.core.observing import Observers
    from backwave_django.core.outcomes import Reported
    from backwave_django.core.states import JobState


@dataclass(frozen=True, kw_only=True)
class StoreSettings(Section):
    """The settings that a store obeys, and who observes the ends of its jobs."""

    unroutable_grace: timedelta = setting(
        duration(),
        timedelta(minutes=5),
        check="E023",
        meaning="How long jobs of an unknown type, version or arguments wait for a pump that can "
        "run them before they are quarantined.",
    )
    retention: Retention = setting(
        Nested(Retention),
        Retention(),
        check="E020",
        meaning="How long ended jobs and records are kept. `None` keeps everything.",
    )
    observers: Observers = NOBODY


@dataclass(frozen=True, slots=True, kw_only=True)
class ClaimRequest:
    """Lease at most ``limit`` due jobs of ``queues``, in that order, for ``pump_id``.

    ``hinted`` names (queue, priority) lanes that a wake-up hint spoke of; ``key_cursor`` and
    ``share_cursor`` are where the rotations over limit keys and over shares go on. They only steer
    where a store looks first. ``declared``
    is what the pump's code and settings say of limits and windows.
    """

    pump_id: UUID
    queues: tuple[str, ...]
    limit: int
    lease_duration: timedelta
    retries: RetryTable = field(default_factory=RetryTable)
    declared: Declared = field(default_factory=Declared)
    hinted: tuple[tuple[str, int], ...] = ()
    key_cursor: str = ""
    share_cursor: str = ""

    @property
    def size(self) -> int:
        """How many jobs one claim takes at most."""
        return min(self.limit, MAX_BATCH)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClaimAnswer:
    """The leased jobs in claim order.

    ``short`` says that the store looked everywhere and found less than it was asked for.
    ``next_due`` is advice: the earliest of ``now`` when due work was withheld (a cap, a lock, the
    batch size, an unsettled deadline); the instant of the next token where a rate withholds it;
    the opening of a closed queue in which jobs are scheduled; future due times in served, unpaused
    queues; ``None`` when there is nothing to wait for.
    """

    jobs: tuple[LeasedJob, ...]
    short: bool
    next_due: datetime | None
    clock: datetime
    key_cursor: str = ""
    share_cursor: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportAnswer:
    """One row per reported outcome, in order."""

    rows: tuple[Reported, ...]
    clock: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class SweepAnswer:
    """How many rows a maintenance command handled; ``full`` asks for another turn."""

    count: int
    full: bool
    clock: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class Actor:
    """Who asked for an operator action, and from where.

    ``source`` is ``admin``, ``command``, ``api``, ``code`` or ``trial``; ``user_id`` is the key of
    a user as text, when there is one. ``part_of`` is the entry of the operator log that sums up
    an action on many jobs.
    """

    name: str
    source: str = "code"
    user_id: str | None = None
    reason: str = ""
    part_of: int | None = None


class ActionResult(StrEnum):
    """What came of an operator action on one job."""

    DONE = "done"
    #: The job runs: its body was asked to stop and decides itself when it does.
    REQUESTED = "requested"
    #: The job is in a state that the action does not apply to.
    REFUSED = "refused"
    #: A live job holds the same unique key.
    CONFLICT = "conflict"
    #: The job is not in the database.
    GONE = "gone"

    @property
    def changed(self) -> bool:
        """Whether the action changed anything."""
        return self in {ActionResult.DONE, ActionResult.REQUESTED}


@dataclass(frozen=True, slots=True, kw_only=True)
class ActionAnswer:
    """The result for one job, with the state it is in now and a sentence for a person.

    ``dependents`` has the results for the jobs that a requeue took along with this one.
    """

    job_id: UUID
    result: ActionResult
    state: JobState | None
    detail: str = ""
    dependents: tuple[ActionAnswer, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleAnswer:
    """The result of an operator action on one schedule, with a sentence for a person."""

    name: str
    result: ActionResult
    detail: str = ""
    job_id: UUID | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkflowAnswer:
    """The result of an operator action on one workflow, with a sentence for a person.

    ``jobs`` are those that it moved; ``restarted_as`` is the workflow that a restart made.
    """

    workflow_id: UUID
    result: ActionResult
    detail: str = ""
    jobs: tuple[UUID, ...] = ()
    restarted_as: UUID | None = None
