"""What a driver is told. Past tense: each of these has happened.

The instant of an event comes with ``step``, not with the event.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Iterable
    from datetime import datetime, timedelta
    from uuid import UUID

    from backwave_django.core.checkpoints import Setbacks
    from backwave_django.core.commands import Command
    from backwave_django.core.contract import ClaimAnswer, ReportAnswer, SweepAnswer
    from backwave_django.core.groups import DriverConfig
    from backwave_django.core.leases import BeatAnswer
    from backwave_django.core.outcomes import Failure, Unroutable
    from backwave_django.core.schedule_answers import MintAnswer, SchedulesAnswer


@dataclass(frozen=True, slots=True, kw_only=True)
class Ticked:
    """Time has passed; ``Driver.wake_at`` was reached, or nearly."""


@dataclass(frozen=True, slots=True, kw_only=True)
class InboxEmpty:
    """Nothing else waits to be told, and no round trip is in flight."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DueHinted:
    """Something may be due in ``queue`` at ``priority``. Only a hint: it may be wrong."""

    queue: str
    priority: int


@dataclass(frozen=True, slots=True, kw_only=True)
class LanesHinted:
    """Several hints at once, each of them once."""

    hints: tuple[DueHinted, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class CancelHinted:
    """A cancellation may have been requested for a job that this pump runs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Claimed:
    """The store answered a claim."""

    answer: ClaimAnswer


class AttemptSucceeded(NamedTuple):
    """The body returned. ``output`` and ``tags`` are JSON texts, here and of every other end."""

    lease_id: UUID
    started_at: datetime
    finished_at: datetime
    output: str | None = None
    tags: str | None = None
    log: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AttemptFailed:
    """The body raised. ``retry_after`` replaces the policy's wait; ``gave_up`` ends all tries."""

    lease_id: UUID
    started_at: datetime
    finished_at: datetime
    failure: Failure
    retry_after: timedelta | None = None
    gave_up: bool = False
    tags: str | None = None
    output: str | None = None
    log: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AttemptOutputRefused:
    """The body returned something that cannot be kept: over the cap, or not a JSON value."""

    lease_id: UUID
    started_at: datetime
    finished_at: datetime
    failure: Failure
    tags: str | None = None
    output: str | None = None
    log: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AttemptCancelled:
    """The body raised ``Cancelled``. What that means depends on the signal it was given."""

    lease_id: UUID
    started_at: datetime
    finished_at: datetime
    tags: str | None = None
    output: str | None = None
    log: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AttemptSnoozed:
    """The body asked to be run again after ``delay``."""

    lease_id: UUID
    started_at: datetime
    finished_at: datetime
    delay: timedelta
    tags: str | None = None
    output: str | None = None
    log: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AttemptUnroutable:
    """No body was begun: this process does not know how."""

    lease_id: UUID
    started_at: datetime
    reason: Unroutable
    failure: Failure


@dataclass(frozen=True, slots=True, kw_only=True)
class AttemptUndecodable:
    """No body was begun: the payload is no payload."""

    lease_id: UUID
    started_at: datetime
    failure: Failure


@dataclass(frozen=True, slots=True, kw_only=True)
class AttemptReleased:
    """The attempt is not used up: no body was begun, or it ended where a later one continues.

    ``ran`` says that a body may have begun.
    """

    lease_id: UUID
    started_at: datetime
    ran: bool = False
    tags: str | None = None
    log: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AttemptCrashed:
    """The body killed the process that it had to itself."""

    lease_id: UUID
    started_at: datetime
    failure: Failure


@dataclass(frozen=True, slots=True, kw_only=True)
class AttemptLost:
    """The process of an attempt ended together with others: nobody knows whose fault that was."""

    lease_id: UUID
    started_at: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class AttemptBegan:
    """The process of an attempt that has one to itself is there: its timeout runs from now on."""

    lease_id: UUID


@dataclass(frozen=True, slots=True, kw_only=True)
class AttemptCommitted:
    """An atomic body returned, and its success was committed with what it wrote."""

    lease_id: UUID


@dataclass(frozen=True, slots=True, kw_only=True)
class ProgressSaved:
    """A running body saved progress: only ``setbacks`` count against its job by now."""

    lease_id: UUID
    setbacks: Setbacks


@dataclass(frozen=True, slots=True, kw_only=True)
class JobTypeLoaded:
    """A worker imported the type of a claimed job. ``config`` includes its options.

    The job was claimed without them, so its ``AttemptReleased`` follows.
    """

    config: DriverConfig


@dataclass(frozen=True, slots=True)
class AttemptsEnded:
    """Several bodies have ended, in this order, before the driver was told of the first."""

    ends: tuple[AttemptEnded, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportReturned:
    """The store answered a report or a release."""

    answer: ReportAnswer


@dataclass(frozen=True, slots=True, kw_only=True)
class HeartbeatReturned:
    """The store answered a heartbeat."""

    answer: BeatAnswer


@dataclass(frozen=True, slots=True, kw_only=True)
class Recovered:
    """Leases whose claim was never answered are released."""

    answer: SweepAnswer


@dataclass(frozen=True, slots=True, kw_only=True)
class Disposed:
    """The leases of dead pumps are ended."""

    answer: SweepAnswer


@dataclass(frozen=True, slots=True, kw_only=True)
class Expired:
    """A sweep for lapsed leases was answered."""

    answer: SweepAnswer


@dataclass(frozen=True, slots=True, kw_only=True)
class Settled:
    """A sweep of the settle queue and of deadlines was answered."""

    answer: SweepAnswer


@dataclass(frozen=True, slots=True, kw_only=True)
class Purged:
    """A purge was answered."""

    answer: SweepAnswer


@dataclass(frozen=True, slots=True, kw_only=True)
class SchedulesLoaded:
    """The store answered with schedules, some or all of them."""

    answer: SchedulesAnswer


@dataclass(frozen=True, slots=True, kw_only=True)
class Minted:
    """The store answered a mint."""

    answer: MintAnswer


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreFaulted:
    """``commands`` got no answer. ``fatal`` when time will not heal it."""

    commands: tuple[Command, ...]
    problem: str
    fatal: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadPumpsFound:
    """The shell knows that these pumps are dead: their process is gone."""

    pumps: tuple[UUID, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class DrainRequested:
    """Finish what runs, claim nothing more."""


#: Ends whose outcome is the driver's to report.
AttemptReported: TypeAlias = (
    AttemptSucceeded
    | AttemptFailed
    | AttemptOutputRefused
    | AttemptCancelled
    | AttemptSnoozed
    | AttemptUnroutable
    | AttemptUndecodable
    | AttemptReleased
    | AttemptCrashed
    | AttemptLost
)
AttemptEnded: TypeAlias = AttemptReported | AttemptCommitted
#: What a driver hears of from others than the store and the bodies' ends.
News: TypeAlias = (
    AttemptBegan
    | ProgressSaved
    | JobTypeLoaded
    | DueHinted
    | LanesHinted
    | CancelHinted
    | DeadPumpsFound
)

StoreAnswer: TypeAlias = (
    Claimed
    | ReportReturned
    | HeartbeatReturned
    | Recovered
    | Disposed
    | Expired
    | Settled
    | Purged
    | SchedulesLoaded
    | Minted
    | StoreFaulted
)

Event: TypeAlias = (
    AttemptEnded
    | AttemptsEnded
    | News
    | Ticked
    | InboxEmpty
    | Claimed
    | ReportReturned
    | HeartbeatReturned
    | Recovered
    | Disposed
    | Expired
    | Settled
    | Purged
    | SchedulesLoaded
    | Minted
    | StoreFaulted
    | DrainRequested
)


def together(events: Iterable[Event]) -> list[Event]:
    """Return events as a pump tells them: what ended first, then the rest once each, then hints.

    All ends are one event, and so are all hints: what is to be done about each depends on the
    others, and an end must not wait while one hint after the other is followed. Progress comes
    before the ends, because it decides what a failure means. A loaded job type does too, because
    the next claim needs its options.
    """
    progress: list[Event] = []
    ends: list[AttemptEnded] = []
    hints: dict[DueHinted, None] = {}
    rest: list[Event] = []
    for event in events:
        if isinstance(event, DueHinted):
            hints[event] = None
        elif isinstance(event, AttemptEnded):
            ends.append(event)
        elif isinstance(event, ProgressSaved | JobTypeLoaded):
            progress.append(event)
        elif event not in rest:
            rest.append(event)
    if hints:
        rest.append(LanesHinted(hints=tuple(hints)))
    return [*progress, *([AttemptsEnded(tuple(ends))] if ends else ()), *rest]
