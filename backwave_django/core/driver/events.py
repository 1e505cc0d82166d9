"""The events that a driver receives. Their names are in the past tense.

The instant of an event comes with ``step``, not with the event.

A hint may be wrong or missing. An *embedded* pump runs inside another program, such as a web
server. A batch call ends with one event, in which a job that has ended differently has its *own
end*.
"""

from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta
from typing import Final
from uuid import UUID

from msgspec import Struct

from backwave_django.core.contract import ClaimResult, ReportResult, SweepResult
from backwave_django.core.driver.commands import Command
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.lifecycle.checkpoints import FailureCounts
from backwave_django.core.lifecycle.items import ItemRecord
from backwave_django.core.lifecycle.leases import HeartbeatResult
from backwave_django.core.lifecycle.outcomes import Failure, NextCall, UnroutableReason
from backwave_django.core.lifecycle.trials import TrialResult
from backwave_django.core.limits.holds import HoldRequest
from backwave_django.core.limits.permits import PermitResult
from backwave_django.core.schedules.schedule import EnqueueRunsResult, SchedulePage


class Ticked(Struct, frozen=True, kw_only=True):
    """An event that only tells the driver that its next deadline is due, or near."""


class InboxEmpty(Struct, frozen=True, kw_only=True):
    """An event that says a pump has no other event waiting, and no unanswered database call."""


class JobsDueHinted(Struct, frozen=True, kw_only=True):
    """A wake-up notification: ``jobs`` jobs may be due in ``queue``. It may be wrong."""

    queue: str
    priority: int
    jobs: int = 1


class HintsReceived(Struct, frozen=True, kw_only=True):
    """Several wake-up notifications that arrived together, without duplicates."""

    hints: tuple[JobsDueHinted, ...]


class CancelHinted(Struct, frozen=True, kw_only=True):
    """A cancellation may have been requested for a job that this pump runs."""


class SettleHinted(Struct, frozen=True, kw_only=True):
    """A job may be waiting for parents that have ended, which only a settle sweep will notice.

    The hint ``is_urgent`` if such a job is known to exist, unless a sweep has just failed to
    settle it.
    """

    is_urgent: bool


class Claimed(Struct, frozen=True, kw_only=True):
    """An event with the database's result for a pump's claim: the leased jobs, if any."""

    answer: ClaimResult


class ItemsWithError(Struct, frozen=True):
    """Some items of a job, and the position of their error in ``CallReport.errors``."""

    indexes: tuple[int, ...]
    error: int


class JobReport(Struct, frozen=True):
    """What a call has said about the items of one job.

    ``record`` has all of the job's done items, and those that gave up in earlier calls. Each other
    item has either ``failed`` in this call, or is ``unreported``.
    """

    lease_id: UUID
    record: ItemRecord
    failed: tuple[ItemsWithError, ...] = ()
    unreported: tuple[int, ...] = ()


class CallReport(Struct, frozen=True):
    """What a function with ``batch`` has reported by ``ctx.done`` and ``ctx.fail``.

    ``jobs`` leaves out the jobs about whose items nothing is known. ``errors`` has each distinct
    error once, as the end of an attempt that has raised it. ``has_progressed`` says whether this
    call has reported any item as done.
    """

    jobs: tuple[JobReport, ...]
    errors: tuple[OwnEnd, ...]
    has_progressed: bool
    finished_at: datetime


class _AttemptEnd(Struct, frozen=True, tag=True, tag_field="kind"):
    """The base of the events that end an attempt. A job's process sends them with their kinds."""


class AttemptSucceeded(_AttemptEnd, frozen=True):
    """An event that says a job function returned. ``output`` and ``tags`` are JSON strings."""

    lease_id: UUID
    started_at: datetime
    finished_at: datetime
    output: str | None = None
    tags: str | None = None
    log: str | None = None
    items: CallReport | None = None


class UnsuccessfulAttemptEnd(_AttemptEnd, frozen=True, kw_only=True):
    """The fields of each event for a job function that ran, but did not succeed."""

    lease_id: UUID
    started_at: datetime
    finished_at: datetime
    tags: str | None = None
    output: str | None = None
    log: str | None = None
    items: CallReport | None = None


class AttemptFailed(UnsuccessfulAttemptEnd, frozen=True, kw_only=True):
    """An event that says a job function raised an exception.

    ``retry_after`` replaces the wait of the retry policy. With ``gave_up``, the job is not retried.
    ``holds`` lists limit keys under which no job may start, each with a duration.
    ``is_retry_request`` means that the function has raised ``RetryAfter``.
    """

    failure: Failure
    retry_after: timedelta | None = None
    gave_up: bool = False
    holds: tuple[HoldRequest, ...] = ()
    next_call: NextCall | None = None
    is_retry_request: bool = False


class AttemptOutputRefused(UnsuccessfulAttemptEnd, frozen=True, kw_only=True):
    """The job function returned a value that is too large to store, or is not JSON."""

    failure: Failure


class AttemptCancelled(UnsuccessfulAttemptEnd, frozen=True, kw_only=True):
    """The job function raised ``Cancelled``. The outcome depends on why it was asked to stop."""


class AttemptSnoozed(UnsuccessfulAttemptEnd, frozen=True, kw_only=True):
    """The job asked to run again after ``delay``.

    ``waits`` says what it waits for, if anything. ``holds`` is as in ``AttemptFailed``.
    """

    delay: timedelta
    waits: str = ""
    holds: tuple[HoldRequest, ...] = ()


class AttemptUnroutable(_AttemptEnd, frozen=True, kw_only=True):
    """The job function did not start, because this process cannot run the job."""

    lease_id: UUID
    started_at: datetime
    reason: UnroutableReason
    failure: Failure


class AttemptUndecodable(_AttemptEnd, frozen=True, kw_only=True):
    """The job function did not start, because the payload cannot be decoded."""

    lease_id: UUID
    started_at: datetime
    failure: Failure


class AttemptReleased(_AttemptEnd, frozen=True, kw_only=True):
    """A job was released without using an attempt.

    If ``ran`` is true, its function may have begun. ``failure`` is the cause, unless that is a
    shutdown. With either of them, the release counts as an interruption.
    """

    lease_id: UUID
    started_at: datetime
    ran: bool = False
    failure: Failure | None = None
    #: Whether the database is known to refuse the writes of any job.
    is_outage: bool = False
    tags: str | None = None
    log: str | None = None
    items: CallReport | None = None
    #: A new configuration, if the worker has only just imported the job's type. The job was claimed
    #: without the options of its type, and has not begun.
    config: DriverConfig | None = None
    #: If the job's stored limit key was outdated, the worker has *rekeyed* it and the jobs behind
    #: it. This is how long that took, so that the pump can rest before it rekeys more. It is
    #: ``None`` if the remaining outdated jobs cannot wait, because they block other jobs.
    rekeying_took: timedelta | None = None
    #: If a call was not made because of some of its jobs, such as undecodable ones, their ends.
    own_ends: tuple[OwnEnd, ...] = ()


class AttemptCrashed(_AttemptEnd, frozen=True, kw_only=True):
    """The job function ran in a process of its own, and killed that process."""

    lease_id: UUID
    started_at: datetime
    failure: Failure


class AttemptLost(_AttemptEnd, frozen=True, kw_only=True):
    """The attempt's process died along with other processes, so the cause is unknown."""

    lease_id: UUID
    started_at: datetime


class AttemptBegan(Struct, frozen=True, kw_only=True):
    """A job has started after waiting for a thread or for its own process.

    Its timeout starts at the same time.
    """

    lease_id: UUID
    #: ``None`` means now.
    at: datetime | None = None


class OverdueAttemptsChecked(Struct, frozen=True, kw_only=True):
    """The pump has looked at the attempts whose timeouts are due, before they take effect.

    The attempts in ``delayed`` began late, or still wait for the database, so their timeouts start
    later. Those in ``withdrawn`` have not begun, and now never will.
    """

    delayed: tuple[AttemptBegan, ...] = ()
    withdrawn: tuple[UUID, ...] = ()


class PermitsWanted(Struct, frozen=True, kw_only=True):
    """The functions of these jobs are about to be called, and have no valid permit."""

    lease_ids: tuple[UUID, ...]


class PermitsReturned(Struct, frozen=True, kw_only=True):
    """The store's answer to a request for permits."""

    answer: PermitResult


class TrialsReturned(Struct, frozen=True, kw_only=True):
    """The store's answer to a request to start suspects."""

    answer: TrialResult


class JobTypesMeasured(Struct, frozen=True):
    """The pump has measured how many threads of each CPU-bound job type keep a core busy."""

    threads: Mapping[str, int]


class CallbacksBegan(Struct, frozen=True, kw_only=True):
    """An atomic job has committed its success, and its ``on_commit`` callbacks are running."""

    lease_id: UUID


class AttemptCommitted(_AttemptEnd, frozen=True, kw_only=True):
    """An atomic job has committed its success with its writes, and its callbacks have ended."""

    lease_id: UUID


class ProgressSaved(Struct, frozen=True, kw_only=True):
    """A running job saved progress, which changed its counts of failed and lost attempts."""

    lease_id: UUID
    failure_counts: FailureCounts


class AttemptsEnded(Struct, frozen=True):
    """The ends of several attempts that arrived together, in the order in which they ended."""

    ends: tuple[AttemptEnded, ...]


class ReportReturned(Struct, frozen=True, kw_only=True):
    """An event with the result of a report: whether each of a pump's outcomes was recorded."""

    answer: ReportResult


class HeartbeatReturned(Struct, frozen=True, kw_only=True):
    """The store answered a heartbeat.

    An atomic job deletes its own lease when it commits, so a missing lease need not be lost.
    ``may_have_committed`` has the missing leases whose atomic jobs may have just committed.
    """

    answer: HeartbeatResult
    may_have_committed: tuple[UUID, ...] = ()


class SweepReturned(Struct, frozen=True, kw_only=True):
    """An event with the database's result for one maintenance command, such as a purge."""

    answer: SweepResult


class SchedulesLoaded(Struct, frozen=True, kw_only=True):
    """An event with a page of schedules that the pump has read from the database."""

    answer: SchedulePage


class RunsEnqueued(Struct, frozen=True, kw_only=True):
    """An event that says which scheduled runs the store has enqueued or skipped."""

    answer: EnqueueRunsResult


class StoreFaulted(Struct, frozen=True, kw_only=True):
    """An event that says the database ``commands`` have failed.

    If ``fatal`` is true, a retry will not help.
    """

    commands: tuple[Command, ...]
    problem: str
    fatal: bool = False


class DeadPumpsFound(Struct, frozen=True, kw_only=True):
    """The pump has found that the processes of these other pumps no longer exist."""

    pumps: tuple[UUID, ...]


class Registered(Struct, frozen=True, kw_only=True):
    """The pump has registered, and has read the records of the pumps that started before it.

    These show that the database has been reachable since ``reachable_since``. ``purges`` says
    whether this pump begins with a purge. It does not if another pump has only just started, and so
    has just purged.
    """

    reachable_since: datetime
    purges: bool


class FirstStartEnded(Struct, frozen=True, kw_only=True):
    """The first process of the pump's pool has started, or has failed to, so claims may begin."""


class LostJobsFound(Struct, frozen=True, kw_only=True):
    """The pump has seen expired leases, or leased jobs without a lease."""


class DrainRequested(Struct, frozen=True, kw_only=True):
    """A drain was requested: finish the running jobs and claim no more."""


class ProcessExiting(Struct, frozen=True, kw_only=True):
    """The process around an embedded pump is only waiting for that pump to stop."""


class DrainCutShort(Struct, frozen=True, kw_only=True):
    """The drain must interrupt its jobs now, and keep waiting only for ``at_most_once`` ones."""


class FinishRequested(Struct, frozen=True, kw_only=True):
    """The pump must stop claiming, now or once it is idle. Running jobs may take any time."""

    when_idle: bool


#: Ends whose outcome the driver must report.
ReportableAttemptEnd = (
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
#: The end of one job of a call, which differs from that of the others.
type OwnEnd = ReportableAttemptEnd
#: For ``isinstance``, which would otherwise build a union for each attempt.
SUCCESS_EVENTS: Final = (AttemptSucceeded, AttemptCommitted)
#: The events of a function that has returned or raised, which may have a ``CallReport``.
EVENTS_WITH_ITEMS: Final = (AttemptSucceeded, UnsuccessfulAttemptEnd, AttemptReleased)
AttemptEnded = ReportableAttemptEnd | AttemptCommitted
StoreResultEvent = (
    Claimed
    | PermitsReturned
    | TrialsReturned
    | ReportReturned
    | HeartbeatReturned
    | SweepReturned
    | SchedulesLoaded
    | RunsEnqueued
    | StoreFaulted
)
Event = (
    AttemptEnded
    | AttemptsEnded
    | StoreResultEvent
    | AttemptBegan
    | OverdueAttemptsChecked
    | PermitsWanted
    | JobTypesMeasured
    | ProgressSaved
    | CallbacksBegan
    | JobsDueHinted
    | HintsReceived
    | CancelHinted
    | SettleHinted
    | DeadPumpsFound
    | LostJobsFound
    | Registered
    | FirstStartEnded
    | Ticked
    | InboxEmpty
    | DrainRequested
    | ProcessExiting
    | DrainCutShort
    | FinishRequested
)


def merge_events(events: Iterable[Event]) -> list[Event]:
    """Merge a pump's events, in this order: progress, attempts' ends, others, notifications.

    Progress comes first, because it decides whether a failure uses the last attempt. A commit
    counts as progress, because it decides whether the pump may exit after the ends.

    All ends become one event, so that the pump decides about them together. All wake-up
    notifications become one event too, so that they cause one claim, and so do all wishes for
    permits. Other events lose their duplicates.
    """
    progress: list[Event] = []
    ends: list[AttemptEnded] = []
    hints: dict[JobsDueHinted, None] = {}
    permits: list[UUID] = []
    other_events: list[Event] = []
    for event in events:
        if isinstance(event, JobsDueHinted):
            hints[event] = None
        elif isinstance(event, AttemptEnded):
            ends.append(event)
        elif isinstance(event, ProgressSaved | CallbacksBegan):
            progress.append(event)
        elif isinstance(event, PermitsWanted):
            permits += event.lease_ids
        elif event not in other_events:
            other_events.append(event)
    other_events += [PermitsWanted(lease_ids=tuple(permits))] if permits else []
    if hints:
        other_events.append(HintsReceived(hints=tuple(hints)))
    return [*progress, *([AttemptsEnded(tuple(ends))] if ends else ()), *other_events]
