"""The commands of a driver. Their names are imperative, and the pump runs them in order.

The pump answers each store command with one event. Until all answers have arrived, the driver
issues no further store command. If one fails, the pump skips those after it, so that leases can be
renewed first. One ``StoreFaulted`` then names the failed and the skipped commands.

The other commands are local and have no answer. Nothing runs after ``Exit`` or ``Halt``.
"""

from collections.abc import Mapping
from datetime import timedelta
from typing import TypeAlias
from uuid import UUID

from msgspec import Struct

from backwave_django.core.contract import ClaimRequest
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import Outcome
from backwave_django.core.schedules.schedule import Decision, DueQuery
from backwave_django.core.signals import CancelReason as CancelReason  # noqa: PLC0414 - part of the commands


class Claim(Struct, frozen=True, kw_only=True):
    """Lease due jobs. Answered by ``Claimed``."""

    request: ClaimRequest


class Report(Struct, frozen=True, kw_only=True):
    """Apply each outcome whose lease still exists. Answered by ``ReportReturned``.

    When a ``Claim`` follows in the same tuple the pump may merge the two.
    """

    outcomes: tuple[Outcome, ...]


class Release(Struct, frozen=True, kw_only=True):
    """Release leases of running jobs without using an attempt. Answered by ``ReportReturned``."""

    outcomes: tuple[Outcome, ...]


class Heartbeat(Struct, frozen=True, kw_only=True):
    """Renew these leases. Answered by ``HeartbeatReturned``. The pump adds status and progress.

    If ``renews`` is false, the heartbeat only stores progress and asks for cancellations.
    """

    leases: tuple[UUID, ...]
    renews: bool = True


class Recover(Struct, frozen=True, kw_only=True):
    """Release the pump's leases that are missing from ``held``. Answered by ``Swept``."""

    held: tuple[UUID, ...]


class Dispose(Struct, frozen=True, kw_only=True):
    """End the leases of dead pumps. Answered by ``Swept``."""

    pumps: tuple[UUID, ...]


class ExpireLeases(Struct, frozen=True, kw_only=True):
    """Sweep expired leases. Answered by ``Swept``."""

    limit: int


class Settle(Struct, frozen=True, kw_only=True):
    """Settle dependents, and end jobs whose deadline has passed. Answered by ``Swept``."""

    limit: int


class Purge(Struct, frozen=True, kw_only=True):
    """Delete rows past their retention. Answered by ``Swept``."""

    limit: int


class LoadSchedules(Struct, frozen=True, kw_only=True):
    """Read schedules after the name ``after`` to find edits. Answered by ``SchedulesLoaded``."""

    limit: int
    after: str = ""


class LoadDueSchedules(Struct, frozen=True, kw_only=True):
    """Read schedules whose runs are due. Answered by ``SchedulesLoaded``."""

    query: DueQuery


class EnqueueRuns(Struct, frozen=True, kw_only=True):
    """Enqueue or skip the due runs of schedules, as decided. Answered by ``RunsEnqueued``."""

    decisions: tuple[Decision, ...]


class Execute(Struct, frozen=True, kw_only=True):
    """Give each job to a free worker. Each is answered by one event that ends the attempt.

    - ``own_process``: these leases get a process each, and ``AttemptBegan`` reports its start. A
      pump that cannot start processes runs them like the others.
    - ``held_back``: each of these may wait until fewer than its number of threads run such jobs.
    - ``timed``: these held-back leases have a timeout. ``AttemptBegan`` must report their start
      before the next ``Ticked``.
    """

    jobs: tuple[LeasedJob, ...]
    own_process: frozenset[UUID] = frozenset()
    held_back: Mapping[UUID, int] = {}
    timed: tuple[UUID, ...] = ()


class SignalStopping(Struct, frozen=True, kw_only=True):
    """Notify every running job function that the pump is draining.

    ``max_wait`` is how long job functions may continue before they are asked to stop.
    """

    max_wait: timedelta


class SignalCancel(Struct, frozen=True, kw_only=True):
    """Ask a running job function to stop, and let it see why."""

    lease_id: UUID
    reason: CancelReason


class Abandon(Struct, frozen=True, kw_only=True):
    """Abandon a running job function whose lease is lost. Its result will be discarded."""

    lease_id: UUID


class ReplaceSlot(Struct, frozen=True, kw_only=True):
    """Give the slot of a job function that ignores its timeout to a new worker."""

    lease_id: UUID


class Halt(Struct, frozen=True, kw_only=True):
    """Stop this pump because of an error. No command follows."""

    reason: str


class Exit(Struct, frozen=True, kw_only=True):
    """Stop this pump after a graceful shutdown. No command follows.

    ``abandoned`` counts job functions that are still running. ``unrecorded`` counts outcomes that
    the store has not confirmed.
    """

    abandoned: int
    unrecorded: int


Sweep: TypeAlias = Recover | Dispose | ExpireLeases | Settle | Purge
ScheduleCommand: TypeAlias = LoadSchedules | LoadDueSchedules | EnqueueRuns
UpkeepCommand: TypeAlias = Dispose | ExpireLeases | Settle | Purge | ScheduleCommand
StoreCommand: TypeAlias = Claim | Report | Release | Heartbeat | Recover | UpkeepCommand
LocalCommand: TypeAlias = (
    Execute | SignalStopping | SignalCancel | Abandon | ReplaceSlot | Halt | Exit
)
Command: TypeAlias = StoreCommand | LocalCommand
