"""A reference model that checks the driver's invariants under any sequence of events.

The model measures elapsed time, not clock readings. Setting the clock back adds no elapsed time,
and must not make any wait longer.
"""

from collections import Counter
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from uuid import UUID

from backwave_django.core.bounds import DRAIN_CANCEL_LEAD_TIME, EXIT_GRACE
from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.driver.driver import Driver
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.leases import RenewalStatus
from backwave_django.core.lifecycle.outcomes import OutcomeKind, ReportStatus
from tests.support.core.drivers import SECOND, T0

ZERO = timedelta(0)

OUTCOME_KIND_BY_EVENT: dict[type[e.AttemptEnded], OutcomeKind] = {
    e.AttemptSucceeded: OutcomeKind.SUCCEEDED,
    e.AttemptFailed: OutcomeKind.FAILED,
    e.AttemptOutputRefused: OutcomeKind.OUTPUT_REFUSED,
    e.AttemptSnoozed: OutcomeKind.SNOOZED,
    e.AttemptUnroutable: OutcomeKind.UNROUTABLE,
    e.AttemptUndecodable: OutcomeKind.UNDECODABLE,
    e.AttemptReleased: OutcomeKind.RELEASED,
    e.AttemptCrashed: OutcomeKind.CRASHED,
}


@dataclass
class ModelAttempt:
    """An attempt that occupies a slot.

    If it is ``discarded``, its result no longer counts. ``began`` is ``None`` while the attempt
    waits for its own process.
    """

    job: LeasedJob
    began: timedelta | None
    signalled: c.CancelReason | None = None
    discarded: bool = False


@dataclass
class DriverModel:
    """A driver with the state that it is expected to track. Events go through ``send_event``."""

    config: DriverConfig
    now: datetime = T0
    elapsed: timedelta = ZERO
    in_flight: list[c.StoreCommand] = field(default_factory=list)
    attempts: dict[UUID, ModelAttempt] = field(default_factory=dict)
    replaced: set[UUID] = field(default_factory=set)
    unreported: dict[UUID, OutcomeKind] = field(default_factory=dict)
    busy: set[UUID] = field(default_factory=set)
    let_go: set[UUID] = field(default_factory=set)
    lost: set[UUID] = field(default_factory=set)
    to_execute: tuple[LeasedJob, ...] = ()
    #: The commands that must come first after a fault: a heartbeat, then the release of leases.
    required_commands: list[type[c.StoreCommand]] = field(default_factory=list)
    last_heartbeat_at: timedelta | None = None
    contact_since: timedelta | None = None
    drain_started_at: timedelta | None = None
    has_sent_release: bool = False
    end: c.Exit | c.Halt | None = None
    offered: Counter[str] = field(default_factory=Counter)

    def __post_init__(self) -> None:
        self.driver = Driver(self.config, now=self.now)

    def pass_time(self, span: timedelta) -> None:
        """Move the clock; a negative span sets it back."""
        self.now += span
        self.elapsed += max(span, ZERO)

    def send_event(self, event: e.Event) -> tuple[c.Command, ...]:
        """Send an event to the driver, then check and return its commands."""
        self._apply_event(event)
        commands = self.driver.step(event, now=self.now)
        self._check_order(commands)
        for command in commands:
            assert self.end is None, "something follows the end"
            self._apply_command(command)
        if self.end is None:
            self._check_invariants(event, commands)
        return commands

    # The effects of events

    def _apply_event(self, event: e.Event) -> None:  # noqa: C901, PLR0912 - one case per event
        match event:
            case e.Claimed(answer=answer):
                self._pop_completed_command(c.Claim)
                if self.drain_started_at is None:
                    self.to_execute = answer.jobs
                else:
                    self.unreported |= {job.lease_id: OutcomeKind.RELEASED for job in answer.jobs}
            case e.ReportReturned(answer=report):
                self._pop_completed_command(c.Report, c.Release)
                for row in report.rows:
                    self._record_report_status(row.lease_id, row.verdict)
            case e.HeartbeatReturned(answer=heartbeat):
                self._pop_completed_command(c.Heartbeat)
                self.last_heartbeat_at = self.elapsed
                for renewal in heartbeat.renewals:
                    if renewal.health is RenewalStatus.LOST:
                        self._record_lost_lease(renewal.lease_id)
            case e.StoreFaulted(commands=commands):
                self._record_store_fault(commands)
            case e.SweepReturned():
                self.in_flight.pop(0)
                self._record_store_contact()
            case e.AttemptBegan(lease_id=lease_id):
                self.attempts[lease_id].began = self.elapsed
            case e.AttemptsEnded(ends=ends):
                for attempt_end in ends:
                    self._record_attempt_end(attempt_end)
            case _ if isinstance(event, e.AttemptEnded):
                self._record_attempt_end(event)
            case _:
                return  # ticks and hints require nothing by themselves

    def _record_attempt_end(self, event: e.AttemptEnded) -> None:
        self.replaced.discard(event.lease_id)
        attempt = self.attempts.pop(event.lease_id, None)
        if isinstance(event, e.AttemptCommitted):
            self._forget_outcome(event.lease_id)
            return
        if attempt is None or attempt.discarded:
            return
        kind = OUTCOME_KIND_BY_EVENT.get(type(event), OutcomeKind.CANCELLED)
        stopping = self.drain_started_at is not None and attempt.signalled is None
        if isinstance(event, e.AttemptCancelled) and (
            stopping or attempt.signalled is c.CancelReason.DRAIN
        ):
            kind = OutcomeKind.RELEASED
        self.unreported[event.lease_id] = kind

    def _pop_completed_command(self, *kinds: type[c.StoreCommand]) -> None:
        assert isinstance(self.in_flight.pop(0), kinds)
        self._record_store_contact()

    def _record_store_contact(self) -> None:
        self.contact_since = self.elapsed if self.contact_since is None else self.contact_since

    def _record_report_status(self, lease_id: UUID, verdict: ReportStatus) -> None:
        if lease_id not in self.unreported:
            return
        if verdict is ReportStatus.BUSY:
            self.busy.add(lease_id)
        else:
            self._forget_outcome(lease_id)

    def _record_lost_lease(self, lease_id: UUID) -> None:
        self._forget_outcome(lease_id)
        attempt = self.attempts.get(lease_id)
        if attempt is not None and not attempt.discarded:
            self.lost.add(lease_id)

    def _forget_outcome(self, lease_id: UUID) -> None:
        self.unreported.pop(lease_id, None)
        self.busy.discard(lease_id)

    def _record_store_fault(self, commands: tuple[c.Command, ...]) -> None:
        for command in commands:
            assert command == self.in_flight.pop(0)
            self.has_sent_release = self.has_sent_release and not isinstance(command, c.Release)
        self.required_commands = [c.Heartbeat, c.ReleaseUnknownLeases]
        self.last_heartbeat_at = self.contact_since = None

    # The effects of commands

    def _check_order(self, commands: tuple[c.Command, ...]) -> None:
        store_commands = [command for command in commands if isinstance(command, c.StoreCommand)]
        assert not (store_commands and self.in_flight), "a store command while one is in flight"
        assert not (store_commands and self.has_sent_release), (
            "a store command after the last words"
        )
        for command in store_commands:
            if isinstance(command, c.Release):
                continue  # a drain's final release may be sent at any time
            if self.required_commands == [c.ReleaseUnknownLeases] and isinstance(
                command, c.Heartbeat
            ):
                continue  # a cancellation was hinted meanwhile
            if self.required_commands:
                assert isinstance(command, self.required_commands.pop(0)), (
                    "not in order after a fault"
                )

    def _apply_command(self, command: c.Command) -> None:
        match command:
            case c.Execute(jobs=jobs, own_process=own_process_leases):
                assert jobs == self.to_execute
                self.to_execute = ()
                for job in jobs:
                    began = None if job.lease_id in own_process_leases else self.elapsed
                    self.attempts[job.lease_id] = ModelAttempt(job, began)
            case c.SignalCancel(lease_id=lease_id, reason=reason):
                self._check_cancel_signal(self.attempts[lease_id], reason)
            case c.AbandonAttempt(lease_id=lease_id):
                self.lost.remove(lease_id)
                self.attempts[lease_id].discarded = True
            case c.ReplaceSlot(lease_id=lease_id):
                del self.attempts[lease_id]
                self.replaced.add(lease_id)
            case c.WarnOfOverlap(lease_id=lease_id):
                self.let_go.add(lease_id)
            case c.Exit() | c.Halt():
                self._check_exit_or_halt(command)
            case c.SignalStopping():
                self.drain_started_at = (
                    self.elapsed if self.drain_started_at is None else self.drain_started_at
                )
            case _:
                self._check_store_command(command)

    def _check_cancel_signal(self, attempt: ModelAttempt, reason: c.CancelReason) -> None:
        assert not attempt.discarded
        assert attempt.signalled is not reason, "the same signal twice"
        attempt.signalled = reason
        if reason is c.CancelReason.TIMEOUT:
            assert attempt.began is not None, "timed out before its process was there"
            assert self.elapsed - attempt.began >= self.config.timeouts[attempt.job.wire_name]
            attempt.discarded = True
            self.unreported[attempt.job.lease_id] = OutcomeKind.TIMED_OUT

    def _check_store_command(self, command: c.StoreCommand) -> None:
        match command:
            case c.Report(outcomes=outcomes):
                assert self._withheld().isdisjoint(outcome.lease_id for outcome in outcomes)
                self._check_outcomes(
                    {outcome.lease_id: outcome.kind for outcome in outcomes}, len(outcomes)
                )
            case c.Release(outcomes=outcomes):
                self.has_sent_release = True
                self.let_go.update(self.unreported)
                for attempt in self.attempts.values():
                    if not attempt.discarded:
                        attempt.discarded = True
                        self.unreported[attempt.job.lease_id] = OutcomeKind.RELEASED
                self._check_outcomes(
                    {outcome.lease_id: outcome.kind for outcome in outcomes}, len(self.unreported)
                )
            case c.Heartbeat() | c.ReleaseUnknownLeases():
                self._check_leases(command)
            case c.ExpireLeases():
                assert self.last_heartbeat_at is not None
                assert self.contact_since is not None
                assert self.elapsed - self.contact_since >= self.config.heartbeat_interval
            case c.Claim(request=request):
                assert self.drain_started_at is None
                self.offered[request.queues[0]] += request.limit
            case _:
                pass  # maintenance may come at any time
        self.in_flight.append(command)

    def _withheld(self) -> set[UUID]:
        """Return the leases whose outcomes must wait, because their functions still run."""
        timed_out = {lease for lease, kind in self.unreported.items() if kind == "timed_out"}
        return (timed_out & {*self.attempts, *self.replaced}) - self.let_go

    def _check_leases(self, command: c.Heartbeat | c.ReleaseUnknownLeases) -> None:
        """Check a command's leases. Those of discarded attempts are held, but not renewed."""
        if isinstance(command, c.ReleaseUnknownLeases):
            assert Counter(command.held) == Counter(set(self.attempts) | set(self.unreported))
            return
        live = {lease for lease, attempt in self.attempts.items() if not attempt.discarded}
        assert Counter(command.leases) == Counter(live | set(self.unreported))

    def _check_outcomes(self, reported: dict[UUID, OutcomeKind], count: int) -> None:
        assert len(reported) == count, "an outcome twice, or one left out"
        assert reported.items() <= self.unreported.items()

    def _check_exit_or_halt(self, command: c.Exit | c.Halt) -> None:
        self.end = command
        if isinstance(command, c.Exit):
            assert self.drain_started_at is not None
            assert command.unrecorded == len(self.unreported)
            assert command.abandoned == len(self.attempts) + len(self.replaced)
            exit_deadline = self.drain_started_at + self.config.shutdown_timeout + EXIT_GRACE
            if self.elapsed < exit_deadline:
                assert not self.unreported
                assert not self.in_flight
                assert all(attempt.discarded for attempt in self.attempts.values())

    # Invariants between steps

    def _check_invariants(self, event: e.Event, commands: tuple[c.Command, ...]) -> None:
        assert not self.to_execute, "claimed and not executed"
        assert not self.lost, "lost and not abandoned"
        claims = [
            command.request.limit for command in self.in_flight if isinstance(command, c.Claim)
        ]
        assert len(self.attempts) + sum(claims) <= self.config.pool_size, "more bodies than slots"
        if any(isinstance(command, c.Claim) for command in commands):
            assert sum(claims) == self._expected_claim_size(), "a claim of the wrong size"
        wait = self._time_until_wakeup()
        if isinstance(event, e.Ticked) and not self.in_flight and not commands:
            assert wait > ZERO, "a tick changed nothing and is wanted again at once"
        if isinstance(event, e.InboxEmpty) and not self.in_flight and not self.has_sent_release:
            ready = set(self.unreported) - self.busy - self._withheld()
            assert not ready or self.required_commands, "an outcome stayed behind"
        assert wait <= self._max_wait(), "woken too late"

    def _expected_claim_size(self) -> int:
        leaving = {
            outcome.lease_id
            for command in self.in_flight
            if isinstance(command, c.Report)
            for outcome in command.outcomes
        }
        waiting = len(set(self.unreported) - self.busy - self._withheld() - leaving)
        waiting += max(0, len(self.busy) - self.config.pool_size)
        free = self.config.pool_size - len(self.attempts) - waiting
        return min(free, self.config.max_claim_batch)

    def _time_until_wakeup(self) -> timedelta:
        wake_at = self.driver.wake_at
        return timedelta.max if wake_at is None else max(wake_at - self.now, ZERO)

    def _max_wait(self) -> timedelta:
        """Return the longest wait that misses no deadline, in elapsed time."""
        deadlines = [timedelta.max, *self._timeout_deadlines(), *self._drain_deadlines()]
        if not self.in_flight and not self.has_sent_release:
            if self.required_commands:
                deadlines.append(self.elapsed + max(10 * SECOND, self.config.poll_interval))
            else:
                last_heartbeat = (
                    self.elapsed if self.last_heartbeat_at is None else self.last_heartbeat_at
                )
                deadlines.append(last_heartbeat + self.config.heartbeat_interval)
                deadlines.append(self.elapsed + self.config.maintenance_interval)
        return (
            max(min(deadlines) - self.elapsed, ZERO)
            if min(deadlines) < timedelta.max
            else timedelta.max
        )

    def _timeout_deadlines(self) -> list[timedelta]:
        timeouts = self.config.timeouts
        return [
            attempt.began + timeouts[attempt.job.wire_name]
            for attempt in self.attempts.values()
            if attempt.began is not None
            and not attempt.discarded
            and attempt.job.wire_name in timeouts
        ]

    def _drain_deadlines(self) -> list[timedelta]:
        if self.drain_started_at is None:
            return []
        end = self.drain_started_at + self.config.shutdown_timeout
        deadlines = [end + EXIT_GRACE]
        stop_reasons = {c.CancelReason.DRAIN, c.CancelReason.OPERATOR}
        if any(
            not attempt.discarded and attempt.signalled not in stop_reasons
            for attempt in self.attempts.values()
        ):
            deadlines.append(end - DRAIN_CANCEL_LEAD_TIME)
        return deadlines
