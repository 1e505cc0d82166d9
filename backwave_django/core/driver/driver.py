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
    - The driver keeps an outcome until the store answers ``applied`` or ``stale``, or a heartbeat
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
        self._upkeep = Upkeep(config=config, now=now)
        self._owed = OwedSweeps(config=config)
        self._in_flight = InFlight()
        self._busy_retry = BusyRetry(ceiling=config.poll_interval)
        self._drain_ends_at: datetime | None = None
        self._has_released = False
        self._over = False

    @property
    def config(self) -> DriverConfig:
        """The settings and job types by which the next jobs are claimed and run."""
        return self._config

    @property
    def over(self) -> bool:
        """Whether the pump has been told to stop, normally (``Exit``) or by an error (``Halt``)."""
        return self._over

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
        """Whether this idle pump delays its polls, to leave new jobs to other pumps first."""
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
        return None if self._over else min(self._deadlines(), default=None)

    def step(self, event: e.Event, *, now: datetime) -> tuple[c.Command, ...]:
        """Process one event, and return the commands that the pump must run, in order."""
        assert not self._over, "step() after Exit or Halt"
        if now < self._now:
            self._shift(now - self._now)
        self._now = now
        commands = (*self._react(event), *self._overdue(), *self._next(event))
        assert len(self._held.running) + self._in_flight.reserved <= self._config.pool_size, (
            "more bodies than slots"
        )
        return commands

    # Reactions

    def _react(self, event: e.Event) -> tuple[c.Command, ...]:  # noqa: C901, PLR0912, PLR0915 - one dispatch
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
                self._upkeep.first(c.Dispose(pumps=pumps))
            case e.LostJobsFound():
                self._owed.note_lost_jobs()
            case e.Registered(reachable_since=since, purges=purges):
                self._contact.inherit(since, now=self._now)
                self._upkeep.start(purges=purges, now=self._now)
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
                self._judge(event, attempt)

    def _judge(self, event: e.AttemptReported, attempt: RunningAttempt) -> None:
        if attempt.void:
            self._pacing.ask(now=self._now)
            return
        signalled = attempt.signalled
        if signalled is None and self.draining:
            signalled = c.CancelReason.DRAIN
        self._slots.record_outcome(event, attempt.job, signalled=signalled, now=self._now)

    def _on_claimed(self, answer: ClaimAnswer) -> tuple[c.Command, ...]:
        asked = self._in_flight.pop_answered(c.Claim).request
        self._contact.note_answer(now=self._now)
        self._pacing.note_claim(answer, limit=asked.limit, now=self._now)
        if self.draining:
            # The drain began while the claim was in flight, so its jobs are released without
            # starting.
            for job in answer.jobs:
                self._held.buffered[job.lease_id] = verdicts.judge_release(
                    job, started_at=self._now, ran=False, now=self._now
                )
            return ()
        # The jobs of this host's dead pumps are about to be recovered, so they count as due.
        disposing = self._in_flight.holds(c.Dispose) or self._upkeep.disposes()
        idle = self._held.empty() and not disposing and not self._upkeep.has_more_runs
        if answer.jobs:
            self._owed.note_work()
        elif idle:
            idle = not self._owed
            for sweep in self._owed.take():
                self._upkeep.again(sweep)
        self._claiming.note_answer(answer, idle=idle, now=self._now)
        return self._slots.begin(answer.jobs, prompt=answer.prompt, now=self._now)

    def _on_report_returned(self, answer: ReportAnswer) -> None:
        self._in_flight.pop_answered(c.Report, c.Release)
        self._contact.note_answer(now=self._now)
        buffered, busy = self._held.buffered, self._held.busy
        refused = [row.lease_id for row in answer.rows if row.verdict is Verdict.BUSY]
        if refused:
            self._busy_retry.note_busy(again=busy.keys() >= set(refused), now=self._now)
        applied = False
        for row in answer.rows:
            outcome = buffered.pop(row.lease_id, None) or busy.pop(row.lease_id, None)
            if row.verdict is Verdict.BUSY and outcome is not None:
                busy[row.lease_id] = outcome
            applied = applied or row.verdict is Verdict.APPLIED
        if applied and not self._in_flight.reserved:
            self._pacing.ask(now=self._now)

    def _on_heartbeat_returned(self, answer: BeatAnswer) -> tuple[c.Command, ...]:
        asked = self._in_flight.pop_answered(c.Heartbeat)
        self._contact.note_answer(now=self._now)
        if asked.renews:
            self._contact.note_heartbeat(clock=answer.clock, now=self._now)
            self._pacing.resting.peers = answer.peers
        self._contact.recover = self._contact.recover or bool(answer.unlisted)
        commands: tuple[c.Command, ...] = ()
        for renewal in answer.renewals:
            if renewal.health is LeaseHealth.LOST:
                commands += self._slots.lose(renewal.lease_id)
            elif renewal.cancel_requested:
                commands += self._slots.signal(renewal.lease_id, c.CancelReason.OPERATOR)
        return commands + self._on_drain_requested() if answer.drain_requested else commands

    def _on_swept(self, answer: SweepAnswer) -> None:
        command = self._in_flight.pop_answered(*get_args(c.Sweep))
        self._upkeep.failing.note_answer(command)
        self._contact.note_answer(now=self._now)
        if isinstance(command, c.Recover):
            self._contact.recover = False
        elif answer.full:
            self._upkeep.repeat(command)
        was_owed = self._owed.note_sweep(command, answer, idle=self._held.empty())
        if was_owed or (answer.count and not isinstance(command, c.Purge)):
            self._pacing.ask(now=self._now)  # swept jobs may be due

    def _on_schedules_loaded(self, answer: SchedulesAnswer) -> None:
        self._contact.note_answer(now=self._now)
        asked = self._in_flight.pop_answered(c.LoadSchedules, c.LoadDueSchedules)
        assert isinstance(asked, c.LoadSchedules | c.LoadDueSchedules)
        self._upkeep.failing.note_answer(asked)
        self._upkeep.note_schedules(asked, answer, now=self._now)

    def _on_runs_enqueued(self, answer: RunsAnswer) -> None:
        self._contact.note_answer(now=self._now)
        self._upkeep.failing.note_answer(self._in_flight.pop_answered(c.EnqueueRuns))
        if any(row.job_id is not None for row in answer.rows):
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
        self._upkeep.is_starting = False
        for failed in event.commands[:1]:  # The others were never sent.
            if isinstance(failed, c.UpkeepCommand):
                self._upkeep.failing.note_fault(failed, now=self._now)
        for command in event.commands:
            self._in_flight.pop_faulted(command)
            if isinstance(command, c.Claim):
                self._pacing.ask(now=self._now)
            elif isinstance(command, c.Report | c.Release):
                self._has_released = False
                self._busy_retry.at = self._now if self._held.busy else None
            elif isinstance(command, c.UpkeepCommand):
                self._upkeep.note_fault(command)
        self._contact.note_fault(now=self._now)  # This asks for a heartbeat and a recovery.
        return self._halt(event.problem) if event.fatal else ()

    def _halt(self, reason: str) -> tuple[c.Command, ...]:
        self._over = True
        return (*self._slots.signal_all(c.CancelReason.HALT), c.Halt(reason=reason))

    # Deadlines

    def _overdue(self) -> tuple[c.Command, ...]:
        if self._over:
            return ()
        self._upkeep.tick(now=self._now)
        self._slots.batching.update(self._held.running, now=self._now)
        if not self._in_flight.reserved:
            self._pacing.echo(now=self._now, free=self._can_claim())
        commands = self._slots.overdue(now=self._now)
        if commands:
            self._pacing.ask(now=self._now)  # a replaced slot is a free slot
        if len(self._held.replaced) > self._config.pool_size:
            return commands + self._halt("more jobs ignored their timeout than there are workers")
        if self._drain_ends_at is not None:
            commands += self._overdue_drain(self._drain_ends_at)
        return commands

    def _overdue_drain(self, ends_at: datetime) -> tuple[c.Command, ...]:
        landed = self._held.empty() and not self._in_flight
        # A process that was suspended across the grace has not had its chance to release yet.
        may_release = not (self._has_released or self._in_flight or self._contact.retry_at)
        if landed or (self._now >= ends_at + EXIT_GRACE and not may_release):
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
        self._over = True
        abandoned = len(self._held.running) + len(self._held.replaced)
        return (c.Exit(abandoned=abandoned, unrecorded=len(self.unrecorded)),)

    def _deadlines(self) -> Iterator[datetime]:
        if self._slots.look_at is not None:
            yield self._slots.look_at
        if self._slots.batching.until is not None:
            yield self._slots.batching.until
        if self._drain_ends_at is not None:
            yield from self._drain_deadlines(self._drain_ends_at)
        if self._in_flight or self._has_released:
            return
        if self._contact.retry_at is not None:
            yield self._contact.retry_at
            return
        yield self._now if self._contact.recover or self._upkeep.pending() else self._upkeep.look_at
        yield self._contact.beat_at
        yield from filter(None, (self._slots.news_at, self._busy_retry.at))
        if self._can_claim():
            yield self._pacing.poll_at
            if self._pacing.echo_at is not None:
                yield self._pacing.echo_at

    def _drain_deadlines(self, ends_at: datetime) -> Iterator[datetime]:
        reasons = {c.CancelReason.DRAIN, c.CancelReason.OPERATOR}
        if any(attempt.signalled not in reasons for attempt in self._held.live()):
            yield ends_at - DRAIN_NOTICE
        if not self._has_released and not self._in_flight and self._now < ends_at:
            yield ends_at
        yield ends_at + EXIT_GRACE

    def _shift(self, delta: timedelta) -> None:
        """Shift all deadlines after the clock was set back, so that each wait keeps its length."""
        self._pacing.shift(delta)
        self._contact.shift(delta)
        self._upkeep.shift(delta)
        self._slots.shift(delta)
        self._busy_retry.shift(delta)
        self._drain_ends_at = self._drain_ends_at and self._drain_ends_at + delta

    # The next store commands

    def _free(self, *, leaving: int = 0) -> int:
        return self._held.free(leaving=leaving, reserved=self._in_flight.reserved)

    def _can_claim(self) -> bool:
        return self._claiming.size(self._free()) > 0

    def _next(self, event: e.Event) -> tuple[c.Command, ...]:
        waiting = self._in_flight or self._contact.waiting(now=self._now) or self._has_released
        if self._over or waiting:
            return ()
        if self.finishing and self._held.empty() and not self._upkeep.is_starting:
            return self._exit()
        if self._contact.beat_at <= self._now:
            # After a fault leases are renewed before any other command is sent.
            report = () if self._contact.recover else self._report(flush=True)
            self._contact.note_heartbeat_sent(now=self._now)
            return self._in_flight.issue((*report, c.Heartbeat(leases=self._held.leases())))
        if self._contact.recover:
            return self._in_flight.issue((c.Recover(held=self._held.held()),))
        report = self._report(flush=self._flush_due(event))
        if not isinstance(event, e.StoreAnswer) and not self._upkeep.is_starting:
            self._upkeep.resume()
        maintenance = self._upkeep.take(may_expire=self._contact.may_expire(now=self._now))
        news = self._slots.news(now=self._now)
        return self._in_flight.issue((*report, *self._claims(report), *maintenance, *news))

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

    def _claims(self, report: tuple[c.Report, ...]) -> tuple[c.Claim, ...]:
        # Outcomes in this report free their slots before the claim. Busy outcomes had no slot.
        leaving = sum(
            outcome.lease_id in self._held.buffered for one in report for outcome in one.outcomes
        )
        size = self._claiming.size(self._free(leaving=leaving))
        if not size or not (leaving or self._pacing.poll_at <= self._now):
            return ()
        self._pacing.note_poll(now=self._now, leaving=leaving > 0)
        return self._claiming.claims(size)
