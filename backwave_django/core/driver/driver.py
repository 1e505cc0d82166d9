"""The decisions of one pump: events in, commands out.

Sans I/O: the driver never waits, reads no clock and touches no thread. The pump, the simulator
and the test harness are its callers, and obey the same commands.

A step has three parts: it reacts to the event, acts on the deadlines that have passed, and decides
what to ask of the store next.

The driver's helpers have a module each, except that ``maintenance`` also has the heartbeats.
``HeldLeases`` in ``slots`` describes the stages of a lease, such as ``running`` and ``buffered``.
*Upkeep* is the work that no job waits for: maintenance, and heartbeats that only store progress.

*Callbacks* are the ``on_commit`` callbacks of atomic jobs, which keep their slots after their
leases end.
"""

from collections.abc import Iterator, Mapping
from datetime import datetime, timedelta
from typing import get_args
from uuid import UUID
from zlib import crc32

from backwave_django.core.bounds import DRAIN_CANCEL_LEAD_TIME, EXIT_GRACE, SHORT_DRAIN_GRACE
from backwave_django.core.contract import ClaimRequest, ClaimResult, ReportResult, SweepResult
from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.driver import verdicts
from backwave_django.core.driver.claims import ClaimBuilder
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.driver.in_flight import InFlightCommands
from backwave_django.core.driver.maintenance import (
    HeartbeatScheduler,
    MaintenanceQueue,
    SweepsBeforeIdleStop,
)
from backwave_django.core.driver.pacing import LockedOutcomeRetry, PollScheduler
from backwave_django.core.driver.permits import PermitDesk
from backwave_django.core.driver.rounds import RoundTimer
from backwave_django.core.driver.slots import HeldLeases, RunningAttempt, Slots
from backwave_django.core.driver.suspects import TrialScheduler
from backwave_django.core.lifecycle.items import LeasedRecord
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.leases import HeartbeatResult, RenewalStatus
from backwave_django.core.lifecycle.outcomes import ReportStatus
from backwave_django.core.lifecycle.trials import TrialResult
from backwave_django.core.limits.permits import PermitResult, StrictRate
from backwave_django.core.schedules.schedule import EnqueueRunsResult, SchedulePage


class Driver:
    """The state machine of one pump.

    Between steps, all of this is true:

    - Running and waiting jobs, plus those that an unanswered claim may bring, fit into the pool.
      The exception is a claim while callbacks hold every slot, whose jobs never start.
    - Heartbeats renew the lease of each job in a slot, and of each unreported outcome.
    - The driver keeps an outcome until the store returns ``applied`` or ``stale``, or a heartbeat
      finds its lease lost.
    - The driver issues no store command while another is unanswered.
    - However slow the store is, the pump gets to read its inbox; see ``rounds``.
    - ``wake_at`` is at or before every deadline.

    A pump stops in one of these ways:

    ============  ==============================  ==============================================
    State         Begins with                     Ends with
    ============  ==============================  ==============================================
    finishing     a stop condition, such as       ``Exit``, once its jobs have ended, however
                  idleness (``_on_claimed``)      long they take (``_is_finished``)
    draining      a request to shut down          ``Exit``, once its jobs have ended, or after
                                                  it has released them (``_advance_drain``)
    awaiting      nothing else left to do; see    ``Exit``, once they have ended, or after the
    callbacks     ``callbacks``                   shutdown timeout (``_is_finished``)
    halted        an error                        ``Halt``, at once
    ============  ==============================  ==============================================
    """

    def __init__(self, config: DriverConfig, *, now: datetime) -> None:
        self._config = config
        self._now = now
        #: Decides when to poll for jobs.
        self._pacing = PollScheduler(
            interval=config.poll_interval,
            ceiling=config.max_poll_interval,
            phase=crc32(config.pump_id.bytes) / 2**32,
            now=now,
        )
        #: Builds the claims, and decides when to stop claiming.
        self._claiming = ClaimBuilder(config)
        #: Every lease that the pump holds, by its stage.
        self._held = HeldLeases(pool_size=config.pool_size)
        self._slots = Slots(holdings=self._held, config=config)
        self._trials = TrialScheduler(self._held, now=now)
        #: Keeps in contact with the store, by heartbeats and by retries after errors.
        self._contact = HeartbeatScheduler(config=config, now=now)
        self._maintenance = MaintenanceQueue(config=config, now=now)
        #: The sweeps that must still run before the pump may stop for lack of jobs.
        self._pending_sweeps = SweepsBeforeIdleStop(config=config)
        self._in_flight = InFlightCommands()
        self._permits = PermitDesk()
        self._busy_retry = LockedOutcomeRetry(ceiling=config.poll_interval)
        self._drain_ends_at: datetime | None = None
        #: Since when the process has been ready to end with this pump.
        self._may_exit_since = None if config.stop.is_embedded else now
        self._rounds = RoundTimer(now=now)
        self._is_drain_cut_short = False
        #: Whether a sweep has seen the lock that a stopping pump holds to show that it is alive.
        #: Only then is it worth looking for pumps that were killed during their shutdown.
        self._has_seen_shutdown_locks = False
        #: Whether the last round of the shutdown, which releases the running jobs, has been sent.
        self._has_released = False
        self._has_stopped = False

    @property
    def config(self) -> DriverConfig:
        """The settings and job types by which the next jobs are claimed and run."""
        return self._config

    @property
    def has_stopped(self) -> bool:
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
    def is_backing_off(self) -> bool:
        """Whether this idle pump backs off, to leave new jobs to other pumps first."""
        return bool(self._pacing.contention_backoff)

    @property
    def unrecorded_job_ids(self) -> tuple[UUID, ...]:
        """The IDs of the jobs whose outcomes the store has not confirmed yet."""
        list_job_ids = self._held.calls.list_job_ids
        return tuple(job_id for each in self._held.outcomes() for job_id in list_job_ids(each))

    @property
    def has_left_leases(self) -> bool:
        """Whether the shutdown has left the leases of running exclusive jobs to expire."""
        return bool(self._held.left_to_expire)

    @property
    def records_of_left_leases(self) -> list[LeasedRecord]:
        """The done items of the jobs whose leases were left. No outcome will store them."""
        return self._held.calls.list_interim_records(self._held.left_to_expire)

    @property
    def timeout_at(self) -> datetime | None:
        """A time no later than the next timeout of a running job, or ``None`` without one."""
        return self._slots.next_check_at

    @property
    def ends_before_report(self) -> int:
        """How many more short jobs should end before the pump wakes to record their outcomes."""
        return 0 if self.draining else self._slots.short_jobs.jobs_left_before_report()

    @property
    def wake_at(self) -> datetime | None:
        """When the pump must send a ``Ticked`` event if no other comes, or ``None`` for never."""
        return None if self._has_stopped else min(self._iter_deadlines(), default=None)

    def find_overdue_leases(self, *, now: datetime) -> list[UUID]:
        """Return the leases of the attempts that a step at ``now`` would time out."""
        return [
            lease_id
            for lease_id, attempt in self._held.running.items()
            if attempt.timeout_at is not None and attempt.timeout_at <= now
        ]

    def record_interim_reports(self, reports: Mapping[UUID, e.CallReport]) -> None:
        """Note the items that running calls have done so far, by the leases of their leaders.

        This is no event, because a step would act on deadlines before the ends in the inbox.
        """
        for lease_id, report in reports.items():
            self._held.calls.record_interim_report(lease_id, report)

    def step(self, event: e.Event, *, now: datetime) -> tuple[c.Command, ...]:
        """Process one event, and return the commands that the pump must run, in order."""
        assert not self._has_stopped, "step() after Exit or Halt"
        if now < self._now:
            self._shift_deadlines(now - self._now)
        self._now = now
        self._rounds.record_event(event, now=now)
        commands = (
            *self._handle_event(event),
            *self._handle_deadlines(),
            *self._issue_store_commands(event),
        )
        reserved = 0 if self._is_blocked_by_callbacks() else self._in_flight.reserved
        assert len(self._held.running) + reserved <= self._config.pool_size, (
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
            case e.JobsDueHinted() | e.HintsReceived():
                self._on_jobs_hinted(event)
            case e.CancelHinted():
                self._contact.record_hint(now=self._now)
            case e.SettleHinted(is_urgent=is_urgent):
                self._maintenance.early_sweeps.record_hint(is_urgent=is_urgent, now=self._now)
            case e.HeartbeatReturned():
                self._held.callbacks.record_doubts(event.may_have_committed, now=self._now)
                return self._on_heartbeat_returned(event.answer)
            case e.SweepReturned():
                self._on_sweep_returned(event.answer)
            case e.SchedulesLoaded():
                self._on_schedules_loaded(event.answer)
            case e.RunsEnqueued():
                self._on_runs_enqueued(event.answer)
            case e.StoreFaulted():
                return self._on_store_faulted(event)
            case e.AttemptBegan(lease_id=lease_id, at=at):
                self._slots.start_timeout(lease_id, at=min(at or self._now, self._now))
            case e.OverdueAttemptsChecked():
                self._slots.correct_overdue_attempts(event)
            case e.PermitsWanted(lease_ids=lease_ids):
                self._on_permits_wanted(lease_ids)
            case e.PermitsReturned():
                return self._on_permits_returned(event.answer)
            case e.TrialsReturned():
                return self._on_trials_returned(event.answer)
            case e.JobTypesMeasured(threads=threads):
                self._slots.short_jobs.threads = threads
            case e.ProgressSaved(lease_id=lease_id, failure_counts=failure_counts):
                self._slots.update_failure_counts(lease_id, failure_counts=failure_counts)
            case e.CallbacksBegan(lease_id=lease_id):
                self._slots.record_commit(lease_id)
            case e.DeadPumpsFound(pumps=pumps):
                self._maintenance.queue_command_first(c.ExpireDeadPumpLeases(pumps=pumps))
            case e.LostJobsFound():
                self._pending_sweeps.record_lost_jobs()
            case e.Registered(reachable_since=since, purges=purges):
                self._contact.record_peer_contact_since(since, now=self._now)
                self._maintenance.start(purges=purges, now=self._now)
            case e.FirstStartEnded():
                self._claiming.awaits_first_process = False
            case e.DrainRequested():
                return self._on_drain_requested()
            case e.ProcessExiting():
                self._may_exit_since = self._now
            case e.DrainCutShort():
                self._is_drain_cut_short = True
            case e.FinishRequested(when_idle=when_idle):
                self._claiming.stop_claiming(when_idle=when_idle)
                self._pacing.request_poll(now=self._now)
            case _:
                self._on_attempts_ended(event)  # The type checker proves that nothing else is left.
        return ()

    def _on_attempts_ended(self, *ends: e.AttemptEnded) -> None:
        for event in ends:
            if self._held.callbacks:
                self._held.callbacks.record_end(event.lease_id)
                self._pending_sweeps.record_jobs_ran()  # A callback may have cancelled a parent.
            if self._trials.running:
                self._trials.record_end(event.lease_id, now=self._now)
            if self._permits:
                self._settle_permit(event)
            if self._config.batch_sizes:
                self._held.calls.record_report(event)
            if isinstance(event, e.AttemptReleased) and event.config is not None:
                self._reconfigure(event.config)
            if isinstance(event, e.AttemptCommitted):
                self._slots.forget_committed(event.lease_id)
                self._pacing.request_poll(now=self._now)
            elif attempt := self._held.pop_running(event.lease_id):
                self._record_attempt_end(event, attempt)

    def _settle_permit(self, event: e.AttemptEnded) -> None:
        """Forget an ended attempt's permit, and refund its rates if its function never began."""
        if isinstance(event, e.AttemptReleased) and not event.ran:
            self._permits.refund(event.lease_id, now=self._now)
        self._permits.forget(event.lease_id)

    def _record_attempt_end(self, event: e.ReportableAttemptEnd, attempt: RunningAttempt) -> None:
        # The lease is lost, or a timeout or the shutdown has already decided the outcome.
        if attempt.discarded:
            self._pacing.request_poll(now=self._now)
            return
        if isinstance(event, e.AttemptReleased) and event.rekeying_took is not None:
            self._claiming.record_rekeying(attempt.job, event.rekeying_took, now=self._now)
        if not isinstance(event, e.AttemptSucceeded):  # The job may soon be due again.
            next_call = event.next_call if isinstance(event, e.AttemptFailed) else None
            # A failure may name a ``next_call``, which moves the job to another queue or priority.
            place = next_call or attempt.job
            if next_call is None or next_call.queue in self._config.queues:
                self._claiming.announce(place.queue, -place.priority)
        signalled = attempt.signalled
        if signalled is None and self.draining:
            signalled = c.CancelReason.DRAIN
        self._slots.record_outcome(event, attempt.job, signalled=signalled, now=self._now)

    def _on_claimed(self, result: ClaimResult) -> tuple[c.Command, ...]:
        request = self._in_flight.pop_completed(c.Claim).request
        self._contact.record_result(now=self._now)
        self._pacing.record_claim_result(result, limit=request.limit, now=self._now)
        self._permits.record_charges(result.charges)
        if self._config.batch_sizes:
            self._hold_calls(request, result)
        self._pacing.poll_by(self._claiming.record_housekeeping(result, now=self._now))
        has_no_slot = bool(result.jobs) and self._is_blocked_by_callbacks()
        if self.draining or has_no_slot:
            # The drain began while the claim was in flight, or the claim was only to show whether
            # any job is left. So its jobs are released without starting.
            self._held.callbacks.is_blocking_jobs = has_no_slot
            for job in result.jobs:
                self._permits.refund(job.lease_id, now=self._now)
                self._held.buffered[job.lease_id] = verdicts.outcome_for_release(
                    job, started_at=self._now, ran=False, now=self._now
                )
            return ()
        # The jobs of this host's dead pumps are about to be recovered, so they count as due.
        is_expiring_dead_pumps = (
            self._in_flight.has_pending(c.ExpireDeadPumpLeases)
            or self._maintenance.has_dead_pump_expiry_queued()
        )
        has_no_work = (
            self._held.is_empty()
            and not is_expiring_dead_pumps
            and not self._maintenance.has_more_due_schedules
        )
        if not result.jobs and self._can_never_become_idle():
            return self._halt_with_error("maintenance keeps failing, so jobs may be left undone")
        # A sweep can make more jobs due, so a pump that stops when idle must run its sweeps first.
        is_idle = has_no_work and not result.jobs and not self._pending_sweeps
        if result.jobs:
            self._pending_sweeps.record_jobs_ran()
        elif has_no_work:
            for sweep in self._pending_sweeps.take():
                self._maintenance.queue_command(sweep)
        self._claiming.record_result(
            result, idle=is_idle, has_callbacks=bool(self._held.callbacks), now=self._now
        )
        jobs = self._release_jobs_of_closed_owners(result.jobs)
        # A job that was lost with its last process may kill this one too. It waits in its slot for
        # a trial; see ``core.lifecycle.trials``.
        if suspects := self._slots.find_suspects(jobs):
            self._trials.add(suspects, result, on_loop=self._config.on_loop, now=self._now)
            jobs = tuple(job for job in jobs if job.lease_id not in self._held.waiting)
        return self._start_attempts(jobs, result.strict_rates, urgent=result.start_immediately)

    def _hold_calls(self, request: ClaimRequest, result: ClaimResult) -> None:
        """Record a claim's calls. A job from before its type had ``batch`` is a call too."""
        for job in result.jobs:
            if job.wire_name in self._config.batch_sizes:
                self._held.calls.add(job)
        # The search has charged some jobs under their rates before they became followers.
        leaders = {job.lease_id for job in result.jobs}
        for lease_id in result.charges:
            if lease_id not in leaders:
                self._permits.refund(lease_id, now=self._now)
        self._claiming.follower_budget.record_result(request, result)

    def _release_jobs_of_closed_owners(self, jobs: tuple[LeasedJob, ...]) -> tuple[LeasedJob, ...]:
        """Give back the jobs whose owners are closed, and return the others.

        The store cancels them, unless meanwhile they got ``even_if_closed`` or the owner reopened.
        """
        closed = [job for job in jobs if job.is_owner_closed]
        if not closed:
            return jobs
        for job in closed:
            self._permits.refund(job.lease_id, now=self._now)
            self._claiming.announce(job.queue, -job.priority)
            release = verdicts.outcome_for_release(
                job, started_at=self._now, ran=False, now=self._now
            )
            self._held.buffered[job.lease_id] = release._replace(is_owner_closed=True)
        return tuple(job for job in jobs if not job.is_owner_closed)

    def _on_trials_returned(self, result: TrialResult) -> tuple[c.Command, ...]:
        request = self._in_flight.pop_completed(c.StartTrials).request
        self._contact.record_result(now=self._now)
        jobs, rates, without_process = self._trials.record_result(request, result, now=self._now)
        return self._start_attempts(jobs, rates, without_process=without_process)

    def _start_attempts(
        self,
        jobs: tuple[LeasedJob, ...],
        strict_rates: Mapping[UUID, tuple[StrictRate, ...]],
        *,
        urgent: frozenset[UUID] = frozenset(),
        without_process: frozenset[UUID] = frozenset(),
    ) -> tuple[c.Command, ...]:
        commands = self._slots.start_attempts(
            jobs,
            start_immediately=urgent,
            need_permits=frozenset(strict_rates),
            without_process=without_process,
            now=self._now,
        )
        if jobs and strict_rates:
            execute = commands[0]
            self._permits.expect(execute, strict_rates, lease_duration=self._config.lease_duration)
        return commands

    def _can_never_become_idle(self) -> bool:
        """Return whether only failing maintenance keeps a pump from stopping as idle."""
        return (
            self._config.stop.when_idle
            and self._held.is_empty()
            and not self._held.callbacks
            and not self._in_flight.reserved
            and self._maintenance.is_stuck_on(self._pending_sweeps.pending_commands())
        )

    def _on_permits_wanted(self, lease_ids: tuple[UUID, ...]) -> None:
        self._permits.record_wanted(lease_ids, now=self._now)
        # The wait for a permit does not count towards a job's timeout.
        for lease_id in lease_ids:
            self._slots.suspend_timeout(lease_id)

    def _on_permits_returned(self, result: PermitResult) -> tuple[c.Command, ...]:
        request = self._in_flight.pop_completed(c.RequestPermits).request
        self._contact.record_result(now=self._now)
        answers = self._permits.record_result(request.applications, result, now=self._now)
        for answer in answers:
            assert answer.window is not None
            self._slots.start_timeout(answer.lease_id, at=max(self._now, answer.window.valid_from))
        return answers

    def _must_stop_waiting(self, lease_id: UUID) -> bool:
        """Return whether an attempt should no longer wait for its permit."""
        attempt = self._held.running.get(lease_id)
        return attempt is None or bool(attempt.signalled or attempt.discarded) or self.draining

    def _on_report_returned(self, result: ReportResult) -> None:
        self._in_flight.pop_completed(c.Report, c.Release)
        self._contact.record_result(now=self._now)
        locked_leases = [row.lease_id for row in result.rows if row.verdict is ReportStatus.BUSY]
        if locked_leases:
            self._busy_retry.record_locked_rows(
                is_repeat=self._held.busy.keys() >= set(locked_leases), now=self._now
            )
        self._held.end_reported(result.rows)
        applied = any(row.verdict is ReportStatus.APPLIED for row in result.rows)
        # A recorded outcome frees its slot. Poll for it, unless a claim is already on its way.
        if applied and not self._in_flight.reserved:
            self._pacing.request_poll(now=self._now)

    def _on_heartbeat_returned(self, result: HeartbeatResult) -> tuple[c.Command, ...]:
        heartbeat = self._in_flight.pop_completed(c.Heartbeat)
        self._contact.record_result(now=self._now)
        if heartbeat.renews:
            self._contact.record_heartbeat_result(clock=result.clock, now=self._now)
            self._pacing.contention_backoff.peers = result.peers
        # The store may have leases in this pump's name that the pump does not know of. A recovery
        # releases them.
        self._contact.recover = self._contact.recover or bool(result.unlisted)
        commands: tuple[c.Command, ...] = ()
        for renewal in self._held.calls.merge_renewals(result.renewals):
            if renewal.health is RenewalStatus.LOST:
                commands += self._slots.handle_lost_lease(renewal.lease_id)
            elif renewal.cancel_requested:
                self._held.release_waiting([renewal.lease_id], now=self._now)
                commands += self._slots.request_cancel(renewal.lease_id, c.CancelReason.OPERATOR)
        if result.drain_requested:
            commands += self._on_drain_requested()
        return commands

    def _on_sweep_returned(self, result: SweepResult) -> None:
        command = self._in_flight.pop_completed(*get_args(c.Sweep))
        self._maintenance.failing.record_result(command)
        self._contact.record_result(now=self._now)
        self._has_seen_shutdown_locks |= result.has_shutdown_locks
        if isinstance(command, c.ReleaseUnknownLeases):
            self._contact.recover = False
        elif result.full and isinstance(command, c.Purge):
            self._maintenance.rest_before_next_purge(now=self._now)
        elif result.full:
            self._maintenance.defer_unfinished_command(command)
        was_pending = self._pending_sweeps.record_sweep_result(
            command, result, idle=self._held.is_empty()
        )
        if was_pending or (result.count and not isinstance(command, c.Purge)):
            self._pacing.request_poll(now=self._now)  # swept jobs may be due

    def _on_schedules_loaded(self, result: SchedulePage) -> None:
        self._contact.record_result(now=self._now)
        command = self._in_flight.pop_completed(c.LoadSchedules, c.LoadDueSchedules)
        assert isinstance(command, c.LoadSchedules | c.LoadDueSchedules)
        self._maintenance.failing.record_result(command)
        self._maintenance.handle_loaded_schedules(command, result, now=self._now)

    def _on_runs_enqueued(self, result: EnqueueRunsResult) -> None:
        self._contact.record_result(now=self._now)
        self._maintenance.failing.record_result(self._in_flight.pop_completed(c.EnqueueRuns))
        if any(row.job_id is not None for row in result.rows):
            self._pacing.request_poll(now=self._now)

    def _on_jobs_hinted(self, event: e.JobsDueHinted | e.HintsReceived) -> None:
        hints = event.hints if isinstance(event, e.HintsReceived) else (event,)
        served = [hint for hint in hints if hint.queue in self._config.queues]
        if not served:
            return
        for hint in served:
            self._claiming.announce(hint.queue, hint.priority)
        if self._pacing.contention_backoff.should_leave_to_peers(sum(hint.jobs for hint in served)):
            self._pacing.defer_hint_to_peers(now=self._now)
        else:
            self._claiming.record_hints(served)
            self._pacing.record_hint(now=self._now)

    def _reconfigure(self, config: DriverConfig) -> None:
        self._config = config
        self._slots.configure(config)
        self._claiming.reconfigure_after_release(config)

    def _on_drain_requested(self) -> tuple[c.Command, ...]:
        if self.draining:
            return ()
        self._drain_ends_at = self._now + self._config.shutdown_timeout
        # The wait for callbacks counts from this request, unless the pump was already stopping.
        if not self._expects_no_jobs():
            self._held.callbacks.cancel_countdown()
        self._claiming.stop_claiming(when_idle=False)
        self._contact.record_shutdown()
        self._slots.request_progress_heartbeat(now=self._now)
        self._held.release_waiting(list(self._held.waiting), now=self._now)
        max_wait = max(self._config.shutdown_timeout - DRAIN_CANCEL_LEAD_TIME, timedelta(0))
        return (c.SignalStopping(max_wait=max_wait),)

    def _on_store_faulted(self, event: e.StoreFaulted) -> tuple[c.Command, ...]:
        # A pump does not exit before its first round of maintenance is over. If the store is
        # failing, that could take for ever.
        self._maintenance.is_starting = False
        # Only the first command counts as failing. The pump may not even have sent the others.
        if event.commands and isinstance(event.commands[0], c.MaintenanceCommand):
            self._maintenance.failing.record_store_error(event.commands[0], now=self._now)
        for command in event.commands:
            self._in_flight.pop_failed(command)
            if isinstance(command, c.Claim):
                self._pacing.request_poll(now=self._now)
            elif isinstance(command, c.Report | c.Release):
                # If this was the last release of a shutdown, it has to be sent again.
                self._has_released = False
                self._busy_retry.at = self._now if self._held.busy else None
            elif isinstance(command, c.MaintenanceCommand):
                self._maintenance.record_store_error(command)
        self._contact.record_store_error(now=self._now)  # This asks for a heartbeat and a recovery.
        return self._halt_with_error(event.problem) if event.fatal else ()

    def _halt_with_error(self, reason: str) -> tuple[c.Command, ...]:
        self._has_stopped = True
        return (*self._slots.request_cancel_all(c.CancelReason.HALT), c.Halt(reason=reason))

    # Deadlines

    def _handle_deadlines(self) -> tuple[c.Command, ...]:
        if self._has_stopped:
            return ()
        self._maintenance.queue_due_commands(now=self._now)
        self._slots.short_jobs.update(self._held.running, self._held.buffered, now=self._now)
        if not self._in_flight.reserved:
            self._pacing.start_follow_up_poll(now=self._now, free=self._can_claim())
        commands = self._enforce_timeouts()
        if len(self._held.replaced) > self._config.pool_size:
            return commands + self._halt_with_error(
                "more jobs ignored their timeout than the pump has slots"
            )
        # Suspects that never got their trial give back what the claim counted against their rates.
        while self._held.never_started:
            self._permits.refund(self._held.never_started.pop(), now=self._now)
        if self._permits:
            commands += self._permits.refuse_hopeless(self._must_stop_waiting, now=self._now)
        self._give_up_on_timed_out_functions()
        self._update_wait_for_callbacks()
        if self._drain_ends_at is not None:
            commands += self._cut_drain_short_if_asked(self._drain_ends_at)
            commands += self._advance_drain(self._drain_ends_at)
        return commands

    def _enforce_timeouts(self) -> tuple[c.Command, ...]:
        commands = self._slots.enforce_timeouts(now=self._now)
        if commands:
            self._pacing.request_poll(now=self._now)  # a replaced slot is a free slot
            # A report would end the lease, which a job keeps while its function runs. So a
            # heartbeat writes its timeout into the lease, in case this pump ends first.
            # A timeout that has finished exactly now is one that this step has caused.
            if any(each.finished_at == self._now for each in self._held.pending_timeouts()):
                self._contact.record_hint(now=self._now)
        return commands

    def _give_up_on_timed_out_functions(self) -> None:
        """Report the timeouts of functions that still run, once nothing else delays the exit."""
        held = self._held
        if held.withheld and (self.draining or self._expects_no_jobs()) and held.is_empty():
            for lease_id in tuple(held.withheld):
                held.buffer_withheld(lease_id)

    def _update_wait_for_callbacks(self) -> None:
        """Count down the shutdown timeout while only callbacks keep the pump from stopping."""
        callbacks = self._held.callbacks
        # The announcement of a commit may be waiting in the inbox.
        if callbacks and not self._rounds.must_read_inbox:
            callbacks.drop_expired_doubts(now=self._now)
        if not (callbacks and self._held.is_empty()):
            callbacks.cancel_countdown()
        elif not self.draining and (self._expects_no_jobs() or self._may_be_out_of_work()):
            callbacks.start_countdown(until=self._now + self._config.shutdown_timeout)

    def _expects_no_jobs(self) -> bool:
        """Return whether the pump has stopped claiming, or stops when idle and has found no job."""
        return not self._claiming.open or self._claiming.is_out_of_work

    def _is_blocked_by_callbacks(self) -> bool:
        """Return whether callbacks are running, and no slot is free."""
        is_full = len(self._held.running) == self._config.pool_size
        return is_full and bool(self._held.callbacks.committed)

    def _may_be_out_of_work(self) -> bool:
        """Return whether a pump that stops when idle cannot tell if any job is left.

        Only a claim could show that, but callbacks keep the pump from having a free slot.
        """
        return (
            self._claiming.awaits_idleness
            and self._is_blocked_by_callbacks()
            and not self._held.callbacks.is_blocking_jobs
        )

    def _cut_drain_short_if_asked(self, ends_at: datetime) -> tuple[c.Command, ...]:
        """After ``DrainCutShort``, ask the jobs to stop now, but let ``at_most_once`` ones end.

        Those could not run again, so the drain keeps its deadline until none of them is left.
        """
        if not self._is_drain_cut_short:
            return ()
        jobs = [attempt.job for attempt in self._held.iter_active_attempts()]
        # An outcome that waits for the store may be that of an ``at_most_once`` job.
        if not (any(job.at_most_once for job in jobs) or self._held.buffered or self._held.busy):
            self._drain_ends_at = min(ends_at, self._now + SHORT_DRAIN_GRACE)
        return tuple(
            command
            for job in jobs
            if not job.at_most_once
            for command in self._slots.request_cancel(job.lease_id, c.CancelReason.DRAIN)
        )

    def _advance_drain(self, ends_at: datetime) -> tuple[c.Command, ...]:
        """Take the shutdown through its stages, and exit as soon as nothing is left to do.

        Shortly before ``ends_at``, the running jobs are asked to stop. At the release time, their
        leases are given back, and the wait for callbacks ends. ``EXIT_GRACE`` later, the pump exits
        even without the store's answer.
        """
        release_at = self._get_release_time(ends_at)
        is_time_up = release_at and self._now >= release_at
        has_refunds = self._permits.refunds and not self._has_released
        has_callbacks = self._held.callbacks and not is_time_up
        is_drained = self._held.is_empty() and not (self._in_flight or has_refunds or has_callbacks)
        if is_drained:
            return self._exit_gracefully()
        is_grace_over = release_at and self._now >= release_at + EXIT_GRACE
        # After a slow round or a suspension, the pump has not had its chance to release yet. So it
        # exits only if it has tried, or if the store is not answering.
        is_unanswered = self._in_flight and not self._rounds.must_read_inbox
        # The store is not answering if a command is pending, or if an error awaits its retry.
        if is_grace_over and (self._has_released or is_unanswered or self._contact.retry_at):
            return self._exit_gracefully()
        commands: tuple[c.Command, ...] = ()
        if self._now >= ends_at - DRAIN_CANCEL_LEAD_TIME:
            commands += self._slots.request_cancel_all(c.CancelReason.DRAIN)
        # Releasing a job whose end is still in the inbox would make it run again.
        is_due = is_time_up and not self._rounds.may_have_missed_ends
        if is_due and self._may_begin_round():
            commands += self._release_leases()
        return commands

    def _release_leases(self) -> tuple[c.Command, ...]:
        """Return the last round of a shutdown, which gives up on the jobs that still run."""
        self._has_released = True
        timeouts = self._held.pending_timeouts()
        self._slots.release_running_attempts(now=self._now)
        refunds = self._permits.build_last_request(now=self._now)
        calls = self._held.calls
        unrecorded = self._held.outcomes()
        outcomes = tuple(each for outcome in unrecorded for each in calls.expand(outcome))
        release = c.Release(outcomes=outcomes, calls=calls.list_ended(unrecorded))
        commands = self._in_flight.issue((release, *refunds))
        if left := calls.with_followers(self._held.left_to_expire):
            # Unless a heartbeat has recorded the shutdown, these jobs would count as lost.
            timeouts = tuple(each for each in timeouts if each.lease_id in left)
            heartbeat = c.Heartbeat(leases=left, timeouts=timeouts, renews=False, is_stopping=True)
            commands += self._in_flight.issue((heartbeat,))
        return commands

    def _get_release_time(self, drain_ends_at: datetime) -> datetime | None:
        """Return when to give up on the running jobs, or ``None`` while the process lives on."""
        if self._may_exit_since is None:
            return None
        return max(drain_ends_at, self._may_exit_since)

    def _exit_gracefully(self) -> tuple[c.Command, ...]:
        self._has_stopped = True
        abandoned = len(self._held.running) + len(self._held.replaced)
        return (c.Exit(abandoned=abandoned, unrecorded=len(self.unrecorded_job_ids)),)

    def _iter_deadlines(self) -> Iterator[datetime]:
        """Yield each time at which a step has something to do, even if no event comes."""
        if self._slots.next_check_at is not None:
            yield self._slots.next_check_at
        if self._slots.short_jobs.until is not None:
            yield self._slots.short_jobs.until
        if self._drain_ends_at is not None:
            yield from self._iter_drain_deadlines(self._drain_ends_at)
        can_ask = not (self._in_flight or self._contact.retry_at or self._has_released)
        if self._permits:
            yield from self._permits.iter_deadlines(can_ask=can_ask)
        if not (self._in_flight or self._has_released):
            yield from self._iter_round_deadlines()

    def _iter_round_deadlines(self) -> Iterator[datetime]:
        """Yield the times at which ``_issue_store_commands`` has a reason to begin a round."""
        if self._contact.retry_at is not None:
            yield self._contact.retry_at
            return
        if self._contact.recover or self._rounds.must_read_inbox:
            yield self._now
        if self._has_time_for_upkeep():
            maintenance = self._maintenance
            yield self._now if maintenance.has_due_commands() else maintenance.next_check_at
            if self._slots.next_progress_at is not None:
                yield self._slots.next_progress_at
        yield self._contact.next_heartbeat_at
        yield from self._held.callbacks.iter_deadlines(now=self._now)
        if self._held.waiting:
            yield self._trials.check_at
        if self._busy_retry.at is not None:
            yield self._busy_retry.at
        if self._can_claim():
            yield self._pacing.poll_at
            if self._pacing.follow_up_poll_at is not None:
                yield self._pacing.follow_up_poll_at

    def _iter_drain_deadlines(self, ends_at: datetime) -> Iterator[datetime]:
        reasons = {c.CancelReason.DRAIN, c.CancelReason.OPERATOR}
        if any(attempt.signalled not in reasons for attempt in self._held.iter_active_attempts()):
            yield ends_at - DRAIN_CANCEL_LEAD_TIME
        if release_at := self._get_release_time(ends_at):
            if not self._has_released and not self._in_flight and self._now < release_at:
                yield release_at
            yield release_at + EXIT_GRACE

    def _shift_deadlines(self, delta: timedelta) -> None:
        """Shift all deadlines after the clock was set back.

        Each wait keeps its length.
        """
        self._pacing.shift_deadlines(delta)
        self._contact.shift_deadlines(delta)
        self._maintenance.shift_deadlines(delta)
        self._slots.shift_deadlines(delta)
        self._trials.shift_deadlines(delta)
        self._busy_retry.shift_deadlines(delta)
        self._permits.shift_deadlines(delta)
        self._rounds.shift_deadlines(delta)
        if self._may_exit_since is not None:
            self._may_exit_since += delta
        if self._drain_ends_at is not None:
            self._drain_ends_at += delta

    # The next store commands

    def _count_free_slots(self, *, leaving: int = 0) -> int:
        """Return the free slots, including those of ``leaving`` jobs whose report is being sent."""
        if self._held.callbacks.has_run_out(now=self._now) and self._may_be_out_of_work():
            # Pretend to have one slot, so that a claim can show whether any job is left.
            return 1 - self._in_flight.reserved
        return self._held.count_free_slots(leaving=leaving, reserved=self._in_flight.reserved)

    def _can_claim(self) -> bool:
        return self._claiming.claimable_count(self._count_free_slots()) > 0

    def _may_begin_round(self) -> bool:
        return not (
            self._in_flight
            or self._rounds.must_read_inbox
            or self._contact.is_waiting_to_retry(now=self._now)
            or self._has_released
        )

    def _is_finished(self) -> bool:
        """Return whether a pump that stops by itself has nothing left to wait for."""
        if self._held.callbacks:
            return self._held.callbacks.has_run_out(now=self._now) and self._expects_no_jobs()
        has_work = not self._held.is_empty() or self._permits.refunds
        return self.finishing and not (has_work or self._maintenance.is_starting)

    def _issue_store_commands(self, event: e.Event) -> tuple[c.Command, ...]:
        """Return the next round, or ``Exit`` if the pump has finished.

        There are three kinds of round, in order of urgency: a heartbeat, without which leases would
        expire, the recovery after a store error, and one for all other work.
        """
        if self._has_stopped or not self._may_begin_round():
            return ()
        if self._is_finished():
            return self._exit_gracefully()
        if self._contact.next_heartbeat_at <= self._now:
            # After a fault leases are renewed before any other command is sent.
            report = () if self._contact.recover else self._build_report_command(flush=True)
            self._contact.record_heartbeat_sent(now=self._now)
            heartbeat = c.Heartbeat(
                leases=self._held.leases_to_renew(),
                timeouts=self._held.pending_timeouts(),
                is_stopping=self.draining,
            )
            return self._in_flight.issue((*report, heartbeat))
        if self._contact.recover:
            # A claim whose answer never arrived may have leased jobs that this pump knows nothing
            # of.
            return self._in_flight.issue(
                (c.ReleaseUnknownLeases(held=self._held.all_known_leases()),)
            )
        permits = self._permits.build_request(now=self._now) if self._permits else ()
        trials = (
            self._trials.build_request(self._config, now=self._now) if self._held.waiting else ()
        )
        # The next suspect may kill the pump, so the outcomes go first.
        report = self._build_report_command(
            flush=bool(trials) or self._should_flush_outcomes(event)
        )
        # Maintenance that has left work undone continues only after an event from the inbox, so
        # that a long sweep cannot keep the pump from reading its inbox.
        if not isinstance(event, e.StoreResultEvent) and not self._maintenance.is_starting:
            self._maintenance.requeue_deferred_commands()
        upkeep: tuple[c.StoreCommand, ...] = ()
        if self._has_time_for_upkeep():
            upkeep = self._take_maintenance_command()
            upkeep += self._slots.progress_heartbeat_if_due(
                is_stopping=self.draining, now=self._now
            )
        # A pump reads its inbox only when no command is pending, and a search may take many claims.
        # So the result of one claim does not lead straight to the next.
        is_between_claims = self._pacing.is_searching and isinstance(event, e.StoreResultEvent)
        claims = () if is_between_claims else self._build_claim_commands(report)
        # The commands run in this order. Jobs sit in their slots until their permits arrive, the
        # report frees the slots that the claims fill, and no job in a slot waits for the upkeep.
        return self._in_flight.issue((*permits, *report, *trials, *claims, *upkeep))

    def _has_time_for_upkeep(self) -> bool:
        """Return false if a slow round could outlast the shutdown, and so its last outcomes."""
        if self._drain_ends_at is None or not self._rounds.is_store_slow:
            return True
        release_at = self._get_release_time(self._drain_ends_at)
        # ``time_away`` is how long the store has just taken. The next round may take twice that.
        return release_at is None or self._now + 2 * self._rounds.time_away < release_at

    def _take_maintenance_command(self) -> tuple[c.StoreCommand, ...]:
        if self._has_seen_shutdown_locks:
            self._has_seen_shutdown_locks = False
            if sweep := self._contact.build_killed_pump_sweep(self._config.declared, now=self._now):
                return sweep
        return self._maintenance.take(
            can_expire_leases=self._contact.can_expire_leases(now=self._now)
        )

    def _should_flush_outcomes(self, event: e.Event) -> bool:
        """Return whether to report the buffered outcomes now, instead of waiting for more."""
        buffered = len(self._held.buffered)
        return buffered > 0 and (
            (isinstance(event, e.InboxEmpty) and not self.ends_before_report)
            or buffered >= self._config.max_outcome_batch
            or (self._pacing.poll_at <= self._now and self._can_claim())
            or not self._held.running
            or self.draining
            or self._rounds.is_store_slow
        )

    def _build_report_command(self, *, flush: bool) -> tuple[c.Report, ...]:
        outcomes = self._held.oldest_outcomes(self._config.max_outcome_batch) if flush else ()
        calls: tuple[c.EndedCall, ...] = ()
        if self._config.batch_sizes:
            calls = self._held.list_calls_among(outcomes)
        if self._busy_retry.should_retry_now(now=self._now):
            outcomes = (*outcomes, *self._held.busy.values())
        return (c.Report(outcomes=outcomes, calls=calls),) if outcomes else ()

    def _build_claim_commands(self, report: tuple[c.Report, ...]) -> tuple[c.Claim, ...]:
        # Outcomes in this report free their slots before the claim. Busy outcomes had no slot.
        reported = report[0].outcomes if report else ()
        leaving = [each.lease_id for each in reported if each.lease_id in self._held.buffered]
        size = self._claiming.claimable_count(self._count_free_slots(leaving=len(leaving)))
        # A report is a round trip anyway, so a claim goes with it even if no poll is due.
        is_time_to_claim = leaving or self._pacing.poll_at <= self._now
        if not (size and is_time_to_claim):
            return ()
        self._pacing.record_poll(now=self._now, leaving=bool(leaving))
        return self._claiming.build_claims(
            size,
            is_idle=self._held.is_empty(),
            followers=self._held.calls.count_followers(leaving=leaving),
            now=self._now,
        )
