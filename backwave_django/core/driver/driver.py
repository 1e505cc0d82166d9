"""The decisions of one pump: events in, commands out.

Sans I/O: the driver never waits, reads no clock and touches no thread. The pump, the simulator
and the test harness are its callers, and obey the same commands.
"""

from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import get_args
from uuid import UUID
from zlib import crc32

from backwave_django.core.bounds import DRAIN_NOTICE, EXIT_GRACE
from backwave_django.core.contract import ClaimAnswer, ReportAnswer, SweepAnswer
from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.driver import verdicts
from backwave_django.core.driver.claims import Claiming
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.driver.in_flight import InFlight
from backwave_django.core.driver.pacing import BusyRetry, Pacing
from backwave_django.core.driver.slots import HeldLeases, RunningAttempt, Slots
from backwave_django.core.driver.upkeep import OwedSweeps, StoreContact, Upkeep
from backwave_django.core.lifecycle.leases import BeatAnswer, LeaseHealth
from backwave_django.core.lifecycle.outcomes import Verdict
from backwave_django.core.schedules.schedule import RunsAnswer, SchedulesAnswer


class Driver:
    """The state machine of one pump.

    Between steps, all of this is true:

    - Running jobs, plus the jobs that an unanswered claim may bring, fit into the pool.
    - Heartbeats renew the lease of each running job, and of each unreported outcome.
    - The driver keeps an outcome until the store returns ``applied`` or ``stale``, or a heartbeat
      finds its lease lost.
    - The driver issues no store command while another is unanswered.
    - ``wake_at`` is at or before every deadline.
    """

    def __init__(self, config: DriverConfig, *, now: datetime) -> None:
        self._config = config
        self._now = now
        self._pacing = Pacing(
            interval=config.poll_interval,
            ceiling=config.max_poll_interval,
            place=crc32(config.pump_id.bytes) / 2**32,
            now=now,
        )
        self._claiming = Claiming(config)
        self._held = HeldLeases(pool_size=config.pool_size)
        self._slots = Slots(holdings=self._held, config=config)
        self._contact = StoreContact(config=config, now=now)
        self._maintenance = Upkeep(config=config, now=now)
        self._pending_sweeps = OwedSweeps(config=config)
        self._in_flight = InFlight()
        self._busy_retry = BusyRetry(ceiling=config.poll_interval)
        self._drain_ends_at: datetime | None = None
        self._has_released = False
        self._has_stopped = False

    @property
    def config(self) -> DriverConfig:
        """The settings and job types by which the next jobs are claimed and run."""
        return self._config

    @property
    def over(self) -> bool:
        """Whether the driver has told the pump to stop.

        It does so with ``Exit`` after a graceful shutdown, and with ``Halt`` after an error.
        """
        return self._has_stopped

    @property
    def draining(self) -> bool:
        """Whether a drain was requested."""
        return self._drain_ends_at is not None

    @property
    def finishing(self) -> bool:
        """Whether the pump claims no more jobs, and lets its running jobs take any time."""
        return not (self._claiming.open or self.draining)

    @property
    def resting(self) -> bool:
        """Whether this idle pump backs off, to leave new jobs to other pumps first."""
        return bool(self._pacing.resting)

    @property
    def unrecorded(self) -> tuple[UUID, ...]:
        """The IDs of the jobs whose outcomes the store has not confirmed yet."""
        return tuple(outcome.job_id for outcome in self._held.outcomes())

    @property
    def timeout_at(self) -> datetime | None:
        """A time no later than the next timeout of a running job, or ``None`` without one."""
        return self._slots.look_at

    @property
    def awaited_ends(self) -> int:
        """How many more short jobs should end before the pump wakes to record their outcomes."""
        return 0 if self.draining else self._slots.batching.awaited()

    @property
    def wake_at(self) -> datetime | None:
        """When the pump must send a ``Ticked`` event if no other comes, or ``None`` for never."""
        return None if self._has_stopped else min(self._iter_deadlines(), default=None)

    def step(self, event: e.Event, *, now: datetime) -> tuple[c.Command, ...]:
        """Process one event, and return the commands that the pump must run, in order."""
        assert not self._has_stopped, "step() after Exit or Halt"
        if now < self._now:
            self._shift_deadlines(now - self._now)
        self._now = now
        commands = (*self._handle_event(event), *self._handle_deadlines(), *self._next(event))
        assert len(self._held.running) + self._in_flight.reserved <= self._config.pool_size, (
            "more bodies than slots"
        )
        return commands

    # Reactions

    def _handle_event(self, event: e.Event) -> tuple[c.Command, ...]:  # noqa: C901, PLR0912, PLR0915 - one dispatch
        match event:
            case e.AttemptsEnded(ends=ends):
                self._on_attempts_ended(*ends)
            case e.Claimed():
                return self._on_claimed(event.answer)
            case e.ReportReturned():
                self._on_report_returned(event.answer)
            case e.Ticked() | e.InboxEmpty():
                pass  # These only bring the time, because every step checks the deadlines.
            case e.DueHinted() | e.LanesHinted():
                self._on_jobs_hinted(event)
            case e.CancelHinted():
                self._contact.note_hint(now=self._now)
            case e.HeartbeatReturned():
                return self._on_heartbeat_returned(event.answer)
            case e.Swept():
                self._on_swept(event.answer)
            case e.SchedulesLoaded():
                self._on_schedules_loaded(event.answer)
            case e.RunsEnqueued():
                self._on_runs_enqueued(event.answer)
            case e.StoreFaulted():
                return self._on_store_faulted(event)
            case e.AttemptBegan(lease_id=lease_id, at=at):
                self._slots.start_timeout_of(lease_id, at=min(at or self._now, self._now))
            case e.JobTypesMeasured(threads=threads):
                self._slots.batching.threads = threads
            case e.ProgressSaved(lease_id=lease_id, setbacks=setbacks):
                self._slots.recount(lease_id, setbacks=setbacks)
            case e.DeadPumpsFound(pumps=pumps):
                self._maintenance.first(c.Dispose(pumps=pumps))
            case e.LostJobsFound():
                self._pending_sweeps.note_lost_jobs()
            case e.Registered(reachable_since=since, purges=purges):
                self._contact.inherit(since, now=self._now)
                self._maintenance.start(purges=purges, now=self._now)
            case e.DrainRequested():
                return self._on_drain_requested()
            case e.FinishRequested(when_idle=when_idle):
                self._claiming.finish(when_idle=when_idle)
                self._pacing.ask(now=self._now)
            case _:
                self._on_attempts_ended(event)  # The type checker proves that nothing else is left.
        return ()

    def _on_attempts_ended(self, *ends: e.AttemptEnded) -> None:
        for event in ends:
            if isinstance(event, e.AttemptReleased) and event.config is not None:
                self._reconfigure(event.config)
            if isinstance(event, e.AttemptCommitted):
                self._slots.forget_committed(event.lease_id)
                self._pacing.ask(now=self._now)
            elif attempt := self._held.pop_running(event.lease_id):
                self._record_attempt_end(event, attempt)

    def _record_attempt_end(self, event: e.AttemptReported, attempt: RunningAttempt) -> None:
        if attempt.void:
            self._pacing.ask(now=self._now)
            return
        signalled = attempt.signalled
        if signalled is None and self.draining:
            signalled = c.CancelReason.DRAIN
        self._slots.record_outcome(event, attempt.job, signalled=signalled, now=self._now)

    def _on_claimed(self, result: ClaimAnswer) -> tuple[c.Command, ...]:
        request = self._in_flight.pop_answered(c.Claim).request
        self._contact.note_answer(now=self._now)
        self._pacing.note_claim(result, limit=request.limit, now=self._now)
        if self.draining:
            # The drain began while the claim was in flight, so its jobs are released without
            # starting.
            for job in result.jobs:
                self._held.buffered[job.lease_id] = verdicts.judge_release(
                    job, started_at=self._now, ran=False, now=self._now
                )
            return ()
        # The jobs of this host's dead pumps are about to be recovered, so they count as due.
        is_expiring_dead_pumps = self._in_flight.holds(c.Dispose) or self._maintenance.disposes()
        idle = (
            self._held.empty()
            and not is_expiring_dead_pumps
            and not self._maintenance.has_more_runs
        )
        if result.jobs:
            self._pending_sweeps.note_work()
        elif idle:
            idle = not self._pending_sweeps
            for sweep in self._pending_sweeps.take():
                self._maintenance.again(sweep)
        self._claiming.note_answer(result, idle=idle, now=self._now)
        return self._slots.begin(result.jobs, prompt=result.prompt, now=self._now)

    def _on_report_returned(self, result: ReportAnswer) -> None:
        self._in_flight.pop_answered(c.Report, c.Release)
        self._contact.note_answer(now=self._now)
        buffered, busy = self._held.buffered, self._held.busy
        locked_leases = [row.lease_id for row in result.rows if row.verdict is Verdict.BUSY]
        if locked_leases:
            self._busy_retry.note_busy(again=busy.keys() >= set(locked_leases), now=self._now)
        applied = False
        for row in result.rows:
            outcome = buffered.pop(row.lease_id, None) or busy.pop(row.lease_id, None)
            if row.verdict is Verdict.BUSY and outcome is not None:
                busy[row.lease_id] = outcome
            applied = applied or row.verdict is Verdict.APPLIED
        if applied and not self._in_flight.reserved:
            self._pacing.ask(now=self._now)

    def _on_heartbeat_returned(self, result: BeatAnswer) -> tuple[c.Command, ...]:
        heartbeat = self._in_flight.pop_answered(c.Heartbeat)
        self._contact.note_answer(now=self._now)
        if heartbeat.renews:
            self._contact.note_heartbeat(clock=result.clock, now=self._now)
            self._pacing.resting.peers = result.peers
        self._contact.recover = self._contact.recover or bool(result.unlisted)
        commands: tuple[c.Command, ...] = ()
        for renewal in result.renewals:
            if renewal.health is LeaseHealth.LOST:
                commands += self._slots.lose(renewal.lease_id)
            elif renewal.cancel_requested:
                commands += self._slots.signal(renewal.lease_id, c.CancelReason.OPERATOR)
        return commands + self._on_drain_requested() if result.drain_requested else commands

    def _on_swept(self, result: SweepAnswer) -> None:
        command = self._in_flight.pop_answered(*get_args(c.Sweep))
        self._maintenance.failing.note_answer(command)
        self._contact.note_answer(now=self._now)
        if isinstance(command, c.Recover):
            self._contact.recover = False
        elif result.full:
            self._maintenance.repeat(command)
        was_pending = self._pending_sweeps.note_sweep(command, result, idle=self._held.empty())
        if was_pending or (result.count and not isinstance(command, c.Purge)):
            self._pacing.ask(now=self._now)  # swept jobs may be due

    def _on_schedules_loaded(self, result: SchedulesAnswer) -> None:
        self._contact.note_answer(now=self._now)
        command = self._in_flight.pop_answered(c.LoadSchedules, c.LoadDueSchedules)
        assert isinstance(command, c.LoadSchedules | c.LoadDueSchedules)
        self._maintenance.failing.note_answer(command)
        self._maintenance.note_schedules(command, result, now=self._now)

    def _on_runs_enqueued(self, result: RunsAnswer) -> None:
        self._contact.note_answer(now=self._now)
        self._maintenance.failing.note_answer(self._in_flight.pop_answered(c.EnqueueRuns))
        if any(row.job_id is not None for row in result.rows):
            self._pacing.ask(now=self._now)

    def _on_jobs_hinted(self, event: e.DueHinted | e.LanesHinted) -> None:
        hints = event.hints if isinstance(event, e.LanesHinted) else (event,)
        served = [hint for hint in hints if hint.queue in self._config.queues]
        if not served:
            return
        if self._pacing.resting.leaves(sum(hint.jobs for hint in served)):
            self._pacing.leave_hint(now=self._now)
        else:
            self._claiming.note_hints(served)
            self._pacing.note_hint(now=self._now)

    def _reconfigure(self, config: DriverConfig) -> None:
        self._config = config
        self._slots.configure(config)
        self._claiming.take_back(config, reopen=not self.draining)

    def _on_drain_requested(self) -> tuple[c.Command, ...]:
        if self.draining:
            return ()
        self._drain_ends_at = self._now + self._config.shutdown_timeout
        self._claiming.open = False
        max_wait = max(self._config.shutdown_timeout - DRAIN_NOTICE, timedelta(0))
        return (c.SignalStopping(max_wait=max_wait),)

    def _on_store_faulted(self, event: e.StoreFaulted) -> tuple[c.Command, ...]:
        self._maintenance.is_starting = False
        for failed in event.commands[:1]:  # The others were never sent.
            if isinstance(failed, c.UpkeepCommand):
                self._maintenance.failing.note_fault(failed, now=self._now)
        for command in event.commands:
            self._in_flight.pop_faulted(command)
            if isinstance(command, c.Claim):
                self._pacing.ask(now=self._now)
            elif isinstance(command, c.Report | c.Release):
                self._has_released = False
                self._busy_retry.at = self._now if self._held.busy else None
            elif isinstance(command, c.UpkeepCommand):
                self._maintenance.note_fault(command)
        self._contact.note_fault(now=self._now)  # This asks for a heartbeat and a recovery.
        return self._halt_with_error(event.problem) if event.fatal else ()

    def _halt_with_error(self, reason: str) -> tuple[c.Command, ...]:
        self._has_stopped = True
        return (*self._slots.signal_all(c.CancelReason.HALT), c.Halt(reason=reason))

    # Deadlines

    def _handle_deadlines(self) -> tuple[c.Command, ...]:
        if self._has_stopped:
            return ()
        self._maintenance.tick(now=self._now)
        self._slots.batching.update(self._held.running, now=self._now)
        if not self._in_flight.reserved:
            self._pacing.echo(now=self._now, free=self._can_claim())
        commands = self._slots.overdue(now=self._now)
        if commands:
            self._pacing.ask(now=self._now)  # a replaced slot is a free slot
        if len(self._held.replaced) > self._config.pool_size:
            return commands + self._halt_with_error(
                "more jobs ignored their timeout than there are workers"
            )
        if self._drain_ends_at is not None:
            commands += self._overdue_drain(self._drain_ends_at)
        return commands

    def _overdue_drain(self, ends_at: datetime) -> tuple[c.Command, ...]:
        is_drained = self._held.empty() and not self._in_flight
        # A process that was suspended across the grace has not had its chance to release yet.
        may_release = not (self._has_released or self._in_flight or self._contact.retry_at)
        if is_drained or (self._now >= ends_at + EXIT_GRACE and not may_release):
            return self._exit()
        commands: tuple[c.Command, ...] = ()
        if self._now >= ends_at - DRAIN_NOTICE:
            commands += self._slots.signal_all(c.CancelReason.DRAIN)
        may_send = not self._in_flight and not self._contact.waiting(now=self._now)
        if self._now >= ends_at and may_send and not self._has_released:
            self._has_released = True
            self._slots.release(now=self._now)
            commands += self._in_flight.issue((c.Release(outcomes=self._held.outcomes()),))
        return commands

    def _exit(self) -> tuple[c.Command, ...]:
        self._has_stopped = True
        abandoned = len(self._held.running) + len(self._held.replaced)
        return (c.Exit(abandoned=abandoned, unrecorded=len(self.unrecorded)),)

    def _iter_deadlines(self) -> Iterator[datetime]:
        if self._slots.look_at is not None:
            yield self._slots.look_at
        if self._slots.batching.until is not None:
            yield self._slots.batching.until
        if self._drain_ends_at is not None:
            yield from self._iter_drain_deadlines(self._drain_ends_at)
        if self._in_flight or self._has_released:
            return
        if self._contact.retry_at is not None:
            yield self._contact.retry_at
            return
        yield (
            self._now
            if self._contact.recover or self._maintenance.pending()
            else self._maintenance.look_at
        )
        yield self._contact.beat_at
        yield from filter(None, (self._slots.news_at, self._busy_retry.at))
        if self._can_claim():
            yield self._pacing.poll_at
            if self._pacing.echo_at is not None:
                yield self._pacing.echo_at

    def _iter_drain_deadlines(self, ends_at: datetime) -> Iterator[datetime]:
        reasons = {c.CancelReason.DRAIN, c.CancelReason.OPERATOR}
        if any(attempt.signalled not in reasons for attempt in self._held.live()):
            yield ends_at - DRAIN_NOTICE
        if not self._has_released and not self._in_flight and self._now < ends_at:
            yield ends_at
        yield ends_at + EXIT_GRACE

    def _shift_deadlines(self, delta: timedelta) -> None:
        """Shift all deadlines after the clock was set back.

        Each wait keeps its length.
        """
        self._pacing.shift(delta)
        self._contact.shift(delta)
        self._maintenance.shift(delta)
        self._slots.shift(delta)
        self._busy_retry.shift(delta)
        self._drain_ends_at = self._drain_ends_at and self._drain_ends_at + delta

    # The next store commands

    def _count_free_slots(self, *, leaving: int = 0) -> int:
        return self._held.free(leaving=leaving, reserved=self._in_flight.reserved)

    def _can_claim(self) -> bool:
        return self._claiming.size(self._count_free_slots()) > 0

    def _next(self, event: e.Event) -> tuple[c.Command, ...]:
        must_wait = self._in_flight or self._contact.waiting(now=self._now) or self._has_released
        if self._has_stopped or must_wait:
            return ()
        if self.finishing and self._held.empty() and not self._maintenance.is_starting:
            return self._exit()
        if self._contact.beat_at <= self._now:
            # After a fault leases are renewed before any other command is sent.
            report = () if self._contact.recover else self._report(flush=True)
            self._contact.note_heartbeat_sent(now=self._now)
            return self._in_flight.issue((*report, c.Heartbeat(leases=self._held.leases())))
        if self._contact.recover:
            return self._in_flight.issue((c.Recover(held=self._held.held()),))
        report = self._report(flush=self._flush_due(event))
        if not isinstance(event, e.StoreAnswer) and not self._maintenance.is_starting:
            self._maintenance.resume()
        maintenance = self._maintenance.take(may_expire=self._contact.may_expire(now=self._now))
        progress_heartbeat = self._slots.news(now=self._now)
        return self._in_flight.issue(
            (*report, *self._build_claim_commands(report), *maintenance, *progress_heartbeat)
        )

    def _flush_due(self, event: e.Event) -> bool:
        """Return whether to report the buffered outcomes now, instead of waiting for more."""
        buffered = len(self._held.buffered)
        return buffered > 0 and (
            (isinstance(event, e.InboxEmpty) and not self.awaited_ends)
            or buffered >= self._config.max_outcome_batch
            or (self._pacing.poll_at <= self._now and self._can_claim())
            or not self._held.running
            or self.draining
        )

    def _report(self, *, flush: bool) -> tuple[c.Report, ...]:
        outcomes = self._held.batch(self._config.max_outcome_batch) if flush else ()
        if self._busy_retry.due(now=self._now):
            outcomes = (*outcomes, *self._held.busy.values())
        return (c.Report(outcomes=outcomes),) if outcomes else ()

    def _build_claim_commands(self, report: tuple[c.Report, ...]) -> tuple[c.Claim, ...]:
        # Outcomes in this report free their slots before the claim. Busy outcomes had no slot.
        leaving = sum(
            outcome.lease_id in self._held.buffered
            for command in report
            for outcome in command.outcomes
        )
        size = self._claiming.size(self._count_free_slots(leaving=leaving))
        if not size or not (leaving or self._pacing.poll_at <= self._now):
            return ()
        self._pacing.note_poll(now=self._now, leaving=leaving > 0)
        return self._claiming.claims(size)
