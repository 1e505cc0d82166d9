"""The commands of a driver. Their names are imperative, and the pump runs them in order.

The pump answers each store command with one event. Until all results have arrived, the driver
issues no further store command. If one fails, the pump skips those after it, so that leases can be
renewed first. One ``StoreFaulted`` then names the failed and the skipped commands.

The other commands are local and have no result. Nothing runs after ``Exit`` or ``Halt``.
"""

from collections.abc import Mapping
from datetime import datetime, timedelta
from uuid import UUID

from msgspec import Struct, field

from backwave_django.core.contract import ClaimRequest
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import Outcome
from backwave_django.core.lifecycle.trials import TrialRequest
from backwave_django.core.limits.keys import DeclaredLimits
from backwave_django.core.limits.permits import CallWindow, PermitRequest
from backwave_django.core.schedules.schedule import DueSchedulesQuery, ScheduleDecision
from backwave_django.core.signals import CancelReason as CancelReason  # noqa: PLC0414 - part of the commands


class Claim(Struct, frozen=True, kw_only=True):
    """A command for the pump to lease due jobs. The ``Claimed`` event answers it."""

    request: ClaimRequest


class RequestPermits(Struct, frozen=True, kw_only=True):
    """A command to get permits for calls under strict rates. ``PermitsReturned`` answers it."""

    request: PermitRequest


class StartTrials(Struct, frozen=True, kw_only=True):
    """A command to record which suspects wait and which start. ``TrialsReturned`` answers it."""

    request: TrialRequest


class EndedCall(Struct, frozen=True):
    """A call of a function with ``batch``, its own outcome, and those of its jobs, for metrics."""

    leader: LeasedJob
    outcome: Outcome
    of_jobs: tuple[Outcome, ...]


class Report(Struct, frozen=True, kw_only=True):
    """A command to record the outcomes whose leases still exist. ``ReportReturned`` answers it.

    If a ``Claim`` follows directly, the pump may send both in one round trip.
    """

    outcomes: tuple[Outcome, ...]
    calls: tuple[EndedCall, ...] = ()


class Release(Struct, frozen=True, kw_only=True):
    """A command to release running jobs without using an attempt.

    The ``ReportReturned`` event answers it.
    """

    outcomes: tuple[Outcome, ...]
    calls: tuple[EndedCall, ...] = ()


class Heartbeat(Struct, frozen=True, kw_only=True):
    """A command to renew leases and store the pump's status. ``HeartbeatReturned`` answers it.

    If ``renews`` is false, the heartbeat only stores progress and asks for cancellations.
    """

    leases: tuple[UUID, ...]
    timeouts: tuple[Outcome, ...] = ()
    renews: bool = True
    is_stopping: bool = False


class ReleaseUnknownLeases(Struct, frozen=True, kw_only=True):
    """A command to release the pump's leases that are not in ``held``.

    The ``SweepReturned`` event answers it.
    """

    held: tuple[UUID, ...]


class ExpireDeadPumpLeases(Struct, frozen=True, kw_only=True):
    """A command to expire the leases of dead pumps early. ``SweepReturned`` answers it."""

    pumps: tuple[UUID, ...]


class ReleaseKilledPumpLeases(Struct, frozen=True, kw_only=True):
    """A command to release the jobs of pumps that died while stopping.

    The ``SweepReturned`` event answers it.
    """

    outage_ended_at: datetime | None
    declared: DeclaredLimits = field(default_factory=DeclaredLimits)


class ExpireLeases(Struct, frozen=True, kw_only=True):
    """A command to end expired leases and reschedule their jobs. ``SweepReturned`` answers it."""

    limit: int


class SettleJobs(Struct, frozen=True, kw_only=True):
    """A command to update the jobs whose parents have ended or whose deadlines have passed.

    The ``SweepReturned`` event answers it.
    """

    limit: int


class Purge(Struct, frozen=True, kw_only=True):
    """A command to delete rows past their retention. ``SweepReturned`` answers it."""

    limit: int


class LoadSchedules(Struct, frozen=True, kw_only=True):
    """A command to read a page of schedules, to find edited ones.

    The ``SchedulesLoaded`` event answers it.
    """

    limit: int
    after: str = ""


class LoadDueSchedules(Struct, frozen=True, kw_only=True):
    """A command to read the schedules whose runs are due. ``SchedulesLoaded`` answers it."""

    query: DueSchedulesQuery


class EnqueueRuns(Struct, frozen=True, kw_only=True):
    """A command to enqueue or skip the due runs of schedules. ``RunsEnqueued`` answers it."""

    decisions: tuple[ScheduleDecision, ...]


class Execute(Struct, frozen=True, kw_only=True):
    """A command to start an attempt of each job. Each attempt sends one event when it ends.

    - ``own_process``: these leases get a process each, and ``AttemptBegan`` reports its start. A
      pump that cannot start processes runs them on threads.
    - ``pooled``: the ``own_process`` leases whose process comes from the pump's pool.
    - ``held_back``: short jobs that may queue for a thread, with the most threads for such jobs.
    - ``timed``: the ``held_back`` leases that have a timeout. ``AttemptBegan`` must report their
      start before the next ``Ticked``.
    - ``need_permits``: these leases send ``PermitsWanted`` when their functions are about to be
      called, and wait for ``AnswerPermit``.
    """

    jobs: tuple[LeasedJob, ...]
    own_process: frozenset[UUID] = frozenset()
    pooled: frozenset[UUID] = frozenset()
    held_back: Mapping[UUID, int] = {}
    timed: tuple[UUID, ...] = ()
    need_permits: frozenset[UUID] = frozenset()


class AnswerPermit(Struct, frozen=True, kw_only=True):
    """Let a job's function be called within ``window``. After that, the job must ask again.

    ``None`` means that the job must be released instead.
    """

    lease_id: UUID
    window: CallWindow | None


class SignalStopping(Struct, frozen=True, kw_only=True):
    """Notify every running job function that the pump is draining.

    ``max_wait`` is how long job functions may continue before they are asked to stop.
    """

    max_wait: timedelta


class SignalCancel(Struct, frozen=True, kw_only=True):
    """Ask a running job function to stop, and let it see why."""

    lease_id: UUID
    reason: CancelReason


class AbandonAttempt(Struct, frozen=True, kw_only=True):
    """Abandon a running job function whose lease is lost. Its result will be discarded."""

    lease_id: UUID


class ReplaceSlot(Struct, frozen=True, kw_only=True):
    """Give the slot of a job function that ignores its timeout to another job."""

    lease_id: UUID


class WarnOfOverlap(Struct, frozen=True, kw_only=True):
    """Log that a timed-out job's lease ends, although its function is still running."""

    lease_id: UUID


class Halt(Struct, frozen=True, kw_only=True):
    """A command to stop the pump immediately because of an error. No command follows."""

    reason: str


class Exit(Struct, frozen=True, kw_only=True):
    """Stop this pump after a graceful shutdown. No command follows.

    ``abandoned`` counts job functions that are still running. ``unrecorded`` counts outcomes that
    the store has not confirmed.
    """

    abandoned: int
    unrecorded: int


Sweep = (
    ReleaseUnknownLeases
    | ExpireDeadPumpLeases
    | ReleaseKilledPumpLeases
    | ExpireLeases
    | SettleJobs
    | Purge
)
ScheduleCommand = LoadSchedules | LoadDueSchedules | EnqueueRuns
MaintenanceCommand = (
    ExpireDeadPumpLeases
    | ReleaseKilledPumpLeases
    | ExpireLeases
    | SettleJobs
    | Purge
    | ScheduleCommand
)
StoreCommand = (
    Claim
    | RequestPermits
    | StartTrials
    | Report
    | Release
    | Heartbeat
    | ReleaseUnknownLeases
    | MaintenanceCommand
)
#: The commands about job functions that are running.
AttemptCommand = (
    AnswerPermit | SignalStopping | SignalCancel | AbandonAttempt | ReplaceSlot | WarnOfOverlap
)
LocalCommand = Execute | AttemptCommand | Halt | Exit
Command = StoreCommand | LocalCommand
