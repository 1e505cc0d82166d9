"""The slots of a pump: running attempts, their timeouts, and outcomes that wait for the store.

``HeldLeases`` records the stage of each lease, and ``Slots`` starts, times out and stops attempts.
The lease of a batch call's leader stands for all its jobs, and ``HeldCalls`` adds the followers to
what goes to the store.
"""

from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from itertools import islice
from uuid import UUID

from msgspec import Struct

from backwave_django.core.bounds import MAX_BATCH, TIMEOUT_GRACE_PERIOD
from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.driver import verdicts
from backwave_django.core.driver.callbacks import CallbackWait
from backwave_django.core.driver.calls import HeldCalls
from backwave_django.core.driver.commands import CancelReason
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.driver.short_jobs import ShortJobTracker
from backwave_django.core.lifecycle.checkpoints import FailureCounts
from backwave_django.core.lifecycle.crashes import CrashSuspectTracker, ProcessKind
from backwave_django.core.lifecycle.interruptions import NOT_BEGUN_FAILURE
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import (
    Outcome,
    OutcomeKind,
    ReportedOutcome,
    ReportStatus,
)
from backwave_django.core.lifecycle.trials import TrialLimits
from backwave_django.core.limits.permits import StrictRate
from backwave_django.core.limits.refunds import Charge


class RunningAttempt(Struct):
    """A job function that occupies a slot.

    ``discarded`` means that its result will be discarded, because its lease is lost or the pump has
    already decided its outcome, as after a timeout. An atomic job that has committed has no result
    to report either. Such an attempt keeps its slot until it ends, or until the slot is given to
    another job.
    """

    job: LeasedJob
    started_at: datetime
    timeout_at: datetime | None = None
    #: Why the function was last asked to stop, if it was.
    signalled: CancelReason | None = None
    discarded: bool = False
    #: After a timeout, when the slot goes to another job if the function is still running.
    replace_at: datetime | None = None
    #: The timeout of a held-back job, until its start is known.
    unstarted_timeout: timedelta | None = None
    #: Whether the job function is certain never to begin.
    is_withdrawn: bool = False
    has_own_process: bool = False


class WaitingSuspect(Struct):
    """A job that occupies a slot until its trial.

    ``is_wait_recorded`` means that its lease records the wait, so the pump's death would not count
    as the job's loss.
    """

    job: LeasedJob
    strict_rates: tuple[StrictRate, ...]
    claimed_at: datetime
    #: What the claim has counted against normal rates.
    charges: tuple[Charge, ...]
    limits: TrialLimits = TrialLimits(at_once=1, processes=0)
    is_wait_recorded: bool = False


class WithheldOutcome(Struct):
    """The timeout of a function that is still running. It is reported at ``until`` regardless.

    Unless it ``is_awaited``, a pump that has nothing else to do reports it and exits.
    """

    outcome: Outcome
    until: datetime
    is_exclusive: bool
    is_awaited: bool


class HeldLeases:
    """The running attempts and unrecorded outcomes of one pump.

    A lease moves from ``running`` to ``buffered`` when its attempt ends, and on to ``busy`` if the
    store finds its row locked. After a timeout or a release, the job function may still be running.
    Only then does a lease stay in ``running`` while its outcome waits to be recorded. The lease of
    a suspect begins in ``waiting``.

    A timeout is ``withheld`` until its function has ended. The job keeps its lease meanwhile, even
    after it has lost its slot, so neither its retry nor the next job under its limit can start.
    """

    def __init__(self, *, pool_size: int) -> None:
        self._pool_size = pool_size
        self.waiting: dict[UUID, WaitingSuspect] = {}
        #: Leases that have just left ``waiting`` without a start, and whose rates need a refund.
        self.never_started: list[UUID] = []
        self.running: dict[UUID, RunningAttempt] = {}
        self.withheld: dict[UUID, WithheldOutcome] = {}
        self.buffered: dict[UUID, Outcome] = {}
        self.busy: dict[UUID, Outcome] = {}
        #: Leases of job functions that run on although their slots were given to others.
        self.replaced: set[UUID] = set()
        #: Leases of exclusive jobs that were still running at the end of the shutdown.
        self.left_to_expire: list[UUID] = []
        #: The atomic jobs whose leases have ended, but whose callbacks may be running.
        self.callbacks = CallbackWait()
        #: The other jobs for which a lease above stands, if it leads the call of a batch.
        self.calls = HeldCalls()

    def pop_running(self, lease_id: UUID) -> RunningAttempt | None:
        """Remove and return an ended attempt, or ``None`` if it has already lost its slot.

        Its timeout is no longer withheld.
        """
        if self.withheld:
            self.buffer_withheld(lease_id)
        attempt = self.running.pop(lease_id, None)
        if attempt is None:
            self.replaced.discard(lease_id)
        return attempt

    def drop_outcome(self, lease_id: UUID, *, has_succeeded: bool = False) -> None:
        """Forget the unrecorded outcome of a lease that has ended, if there is one."""
        for outcomes in (self.withheld, self.buffered, self.busy):
            outcomes.pop(lease_id, None)
        self.calls.remove(lease_id, has_succeeded=has_succeeded)

    def buffer_withheld(self, lease_id: UUID) -> None:
        """Let the next report record the withheld outcome of a lease, if it has one."""
        if withheld := self.withheld.pop(lease_id, None):
            self.buffered[lease_id] = withheld.outcome

    def pending_timeouts(self) -> tuple[Outcome, ...]:
        """Return the withheld timeouts, which go into the leases in case this pump ends first.

        A call with followers is left out, because its timeout would count against its leader alone.
        """
        timeouts = (each.outcome for each in self.withheld.values())
        return tuple(each for each in timeouts if not self.calls.is_shared(each.lease_id))

    def release_waiting(
        self, lease_ids: Iterable[UUID], *, due_at: datetime | None = None, now: datetime
    ) -> None:
        """Release those of these jobs that are waiting. By default, they keep their due times."""
        for lease_id in lease_ids:
            if suspect := self.waiting.pop(lease_id, None):
                self.never_started.append(lease_id)
                job = suspect.job._replace(due_at=due_at or suspect.job.due_at)
                self.buffered[lease_id] = verdicts.outcome_for_release(
                    job, started_at=now, ran=False, now=now
                )

    def count_free_slots(self, *, leaving: int = 0, reserved: int = 0) -> int:
        """Return how many jobs the pump has room to claim.

        ``leaving`` is the number of buffered outcomes that are reported just before the claim, and
        so free their slots. ``reserved`` slots are set aside for claims that are still unanswered.

        An unrecorded outcome keeps its slot, so the pump claims nothing more while the database is
        down. Up to ``pool_size`` outcomes whose rows another transaction has locked take no slot,
        so a locked row does not stop the pump.
        """
        busy_in_slots = max(0, len(self.busy) - self._pool_size)
        unreported = len(self.buffered) - leaving + busy_in_slots
        taken = len(self.running) + len(self.waiting) + unreported + reserved
        return max(0, self._pool_size - taken)

    def leases_to_renew(self) -> tuple[UUID, ...]:
        """Return the leases to renew: those of the jobs in slots, and of unconfirmed outcomes."""
        active = [lease_id for lease_id, attempt in self.running.items() if not attempt.discarded]
        leases = (*active, *self.waiting, *self.withheld, *self.buffered, *self.busy)
        return self.calls.with_followers(leases)

    def all_known_leases(self) -> tuple[UUID, ...]:
        """Return every lease that this pump knows of.

        This includes the leases of jobs whose result will be discarded.
        """
        left = self.calls.with_followers(self.left_to_expire)
        return tuple(dict.fromkeys((*self.running, *self.leases_to_renew(), *left)))

    def iter_active_attempts(self) -> Iterator[RunningAttempt]:
        """Iterate over the running attempts whose result will not be discarded."""
        return (attempt for attempt in self.running.values() if not attempt.discarded)

    def oldest_outcomes(self, size: int) -> tuple[Outcome, ...]:
        """Return the oldest ``size`` unrecorded outcomes, except those whose rows were locked.

        A call counts as one, and brings the outcomes of all its jobs, until the report is large.
        """
        oldest = islice(self.buffered.values(), size)
        if not self.calls:
            return tuple(oldest)
        outcomes: list[Outcome] = []
        for outcome in oldest:
            if len(outcomes) >= MAX_BATCH:
                break
            outcomes += self.calls.expand(outcome)
        return tuple(outcomes)

    def list_calls_among(self, outcomes: Iterable[Outcome]) -> tuple[c.EndedCall, ...]:
        """Return the calls whose outcomes are among these, which ``oldest_outcomes`` returned."""
        # Only a call's leader is buffered, with the outcome of the call as a whole.
        buffered = (self.buffered.get(each.lease_id) for each in outcomes)
        return self.calls.list_ended(filter(None, buffered))

    def end_reported(self, rows: Iterable[ReportedOutcome]) -> None:
        """Forget the reported outcomes, except those whose rows were locked.

        A call is buffered as the one outcome of its leader, but the store answers for each of its
        jobs, the leader first. The leader's row ends the call. Each of its jobs whose row was
        locked then waits in ``busy`` with an outcome of its own.
        """
        of_calls: dict[UUID, Outcome] = {}  # The outcome of each job of those calls, by its lease.
        for row in rows:
            outcome = self.buffered.pop(row.lease_id, None) or self.busy.pop(row.lease_id, None)
            if outcome is not None and self.calls:
                of_calls |= {each.lease_id: each for each in self.calls.expand(outcome)}
                self.calls.remove(row.lease_id)
            if row.verdict is ReportStatus.BUSY:
                outcome = of_calls.get(row.lease_id, outcome)
                if outcome is not None:
                    self.busy[row.lease_id] = outcome

    def outcomes(self) -> tuple[Outcome, ...]:
        """Return every outcome that the store has not confirmed yet."""
        withheld = (each.outcome for each in self.withheld.values())
        return (*self.buffered.values(), *self.busy.values(), *withheld)

    def is_empty(self) -> bool:
        """Return whether the pump has no outcome to wait for, now or from a running attempt."""
        awaited = self.withheld and any(each.is_awaited for each in self.withheld.values())
        has_outcomes = self.buffered or self.busy or awaited
        return not (has_outcomes or self.waiting or any(self.iter_active_attempts()))


class Slots:
    """Starts, times out and stops a pump's attempts, by returning commands for the pump.

    ``next_check_at`` is at or before the next timeout or slot replacement. An early value costs
    only one check. ``next_progress_at`` is when to store progress and ask for cancellations next.
    """

    def __init__(self, *, holdings: HeldLeases, config: DriverConfig) -> None:
        self._held = holdings
        self._config = config
        self._suspect_tracker = CrashSuspectTracker(
            config.own_process, on_loop=config.on_loop, uses_processes=config.uses_processes
        )
        self.next_check_at: datetime | None = None
        self.next_progress_at: datetime | None = None
        self.short_jobs = ShortJobTracker(pool_size=config.pool_size)

    def configure(self, config: DriverConfig) -> None:
        """Use the job types of ``config`` from now on."""
        self._config = config
        self._suspect_tracker.configure(config.own_process, on_loop=config.on_loop)

    def find_suspects(self, jobs: tuple[LeasedJob, ...]) -> list[LeasedJob]:
        """Return the jobs that must wait for a trial."""
        return [job for job in jobs if job.lost and self._suspect_tracker.needs_trial(job)]

    def start_attempts(
        self,
        jobs: tuple[LeasedJob, ...],
        *,
        start_immediately: frozenset[UUID],
        need_permits: frozenset[UUID],
        without_process: frozenset[UUID],
        now: datetime,
    ) -> tuple[c.Execute, ...]:
        """Give each job a slot, and return the command that starts these jobs.

        Short jobs that mostly compute are held back; see ``short_jobs``. The jobs whose leases are
        in ``start_immediately`` never are. The suspects in ``without_process`` run where they would
        without their losses.
        """
        if not jobs:
            return ()
        if self.next_progress_at is None and self._config.progress_interval is not None:
            self.next_progress_at = now + self._config.progress_interval
        own_process: list[UUID] = []
        pooled: list[UUID] = []
        in_process: list[LeasedJob] = []
        for job in jobs:
            attempt = RunningAttempt(job, now)
            self._held.running[job.lease_id] = attempt
            # A suspect may share the pump's process if no process was left for its trial. Only
            # suspects have losses, so the first test spares other jobs the lookup.
            may_share = job.lost > 0 and job.lease_id in without_process
            if kind := self._suspect_tracker.choose_process(job, may_share=may_share, now=now):
                attempt.has_own_process = True
                own_process.append(job.lease_id)
                if kind is ProcessKind.POOLED:
                    pooled.append(job.lease_id)
            else:
                in_process.append(job)
        self.short_jobs.track_at_most_once_jobs(jobs)
        may_wait = in_process
        if start_immediately:
            may_wait = [job for job in in_process if job.lease_id not in start_immediately]
        # This maps the lease of each held-back job to the number of threads that it may share.
        held_back = self.short_jobs.choose_thread_limits(may_wait, now=now)
        # The timeout of a job with its own process starts later, with the ``AttemptBegan`` event.
        timed = self._start_or_defer_timeouts(in_process, held_back=held_back, now=now)
        return (
            c.Execute(
                jobs=jobs,
                own_process=frozenset(own_process),
                pooled=frozenset(pooled),
                held_back=held_back,
                timed=timed,
                need_permits=need_permits,
            ),
        )

    def _start_or_defer_timeouts(
        self, jobs: list[LeasedJob], *, held_back: Mapping[UUID, int], now: datetime
    ) -> tuple[UUID, ...]:
        """Start the timeouts of the jobs that are not ``held_back``.

        A held-back job must not time out while it is only waiting for a thread. Return the leases
        of those that have a timeout, so that the pump tells the driver when they begin.
        """
        not_started = []
        for job in jobs:
            if (timeout := self._config.resolve_timeout(job)) is None:
                continue
            attempt = self._held.running[job.lease_id]
            if job.lease_id in held_back:
                attempt.unstarted_timeout = timeout
                not_started.append(job.lease_id)
            else:
                attempt.timeout_at = now + timeout
            self._schedule_timeout_check(now + timeout)
        return tuple(not_started)

    def start_timeout(self, lease_id: UUID, *, at: datetime) -> None:
        """Start the timeout of a job function that began at ``at``."""
        attempt = self._held.running.get(lease_id)
        if attempt is None:
            return
        timeout = self._config.resolve_timeout(attempt.job)
        if timeout is not None:
            attempt.unstarted_timeout = None
            attempt.timeout_at = at + timeout
            self._schedule_timeout_check(attempt.timeout_at)

    def suspend_timeout(self, lease_id: UUID) -> None:
        """Stop the timeout of an attempt that waits, until ``start_timeout`` starts it again."""
        if attempt := self._held.running.get(lease_id):
            attempt.timeout_at = None

    def correct_overdue_attempts(self, event: e.OverdueAttemptsChecked) -> None:
        """Keep attempts from timing out for the time before their functions began."""
        for began in event.delayed:
            assert began.at is not None, "the pump knows when each wait ended"
            self.start_timeout(began.lease_id, at=began.at)
        for lease_id in event.withdrawn:
            self._held.running[lease_id].is_withdrawn = True

    def record_outcome(
        self,
        event: e.ReportableAttemptEnd,
        job: LeasedJob,
        *,
        signalled: c.CancelReason | None,
        now: datetime,
    ) -> None:
        """Decide the outcome of an ended attempt, and buffer it for the next report."""
        outcome = verdicts.decide_outcome(event, job=job, signalled=signalled, now=now)
        if outcome.kind is OutcomeKind.CRASHED:
            self._suspect_tracker.note_crash(job.wire_name, now=now)
        self._held.buffered[event.lease_id] = outcome
        if self._config.batch_sizes:
            self._held.calls.record_end(event)

    def request_cancel(self, lease_id: UUID, reason: c.CancelReason) -> tuple[c.Command, ...]:
        """Return the command that asks a job to stop, if one is needed.

        An operator's cancellation takes precedence over a shutdown.
        """
        attempt = self._held.running.get(lease_id)
        if attempt is None or attempt.discarded or attempt.signalled is reason:
            return ()
        if attempt.signalled is c.CancelReason.OPERATOR and reason is c.CancelReason.DRAIN:
            return ()
        attempt.signalled = reason
        return (c.SignalCancel(lease_id=lease_id, reason=reason),)

    def request_cancel_all(self, reason: c.CancelReason) -> tuple[c.Command, ...]:
        """Return commands that ask all jobs to stop, except those whose result is discarded."""
        leases = [attempt.job.lease_id for attempt in self._held.iter_active_attempts()]
        return tuple(command for lease in leases for command in self.request_cancel(lease, reason))

    def handle_lost_lease(self, lease_id: UUID) -> tuple[c.Command, ...]:
        """Drop any outcome of a lost lease, and return the commands that stop its job."""
        if self._held.waiting.pop(lease_id, None):
            self._held.never_started.append(lease_id)
        self._held.drop_outcome(lease_id)
        # This returns no command if the attempt is not running, or is already being discarded.
        commands = self.request_cancel(lease_id, c.CancelReason.LEASE_LOST)
        if not commands:
            return ()
        self._held.running[lease_id].discarded = True
        return (*commands, c.AbandonAttempt(lease_id=lease_id))

    def record_commit(self, lease_id: UUID) -> None:
        """Let an atomic job that has committed run its callbacks, without a lease or an outcome."""
        self._held.drop_outcome(lease_id, has_succeeded=True)
        self._held.callbacks.committed.add(lease_id)
        if attempt := self._held.running.get(lease_id):  # It may have lost its slot.
            attempt.discarded = True

    def forget_committed(self, lease_id: UUID) -> None:
        """Forget an atomic job that has committed its success, and any other outcome for it."""
        self._held.drop_outcome(lease_id, has_succeeded=True)
        self._held.pop_running(lease_id)

    def update_failure_counts(self, lease_id: UUID, *, failure_counts: FailureCounts) -> None:
        """Give a running job the failure counts that it has stored by saving progress."""
        attempt = self._held.running.get(lease_id)
        if attempt is not None:
            attempt.job = attempt.job._replace(**failure_counts._asdict())

    def release_running_attempts(self, *, now: datetime) -> None:
        """Release the leases of the running attempts, and discard their later results.

        The leases of exclusive jobs are left to expire instead. Their functions may still be
        running, and a release would let the next job start beside them.
        """
        left = self._held.left_to_expire
        for lease_id, withheld in self._held.withheld.items():
            if withheld.is_exclusive:
                left.append(lease_id)
            else:
                self._held.buffered[lease_id] = withheld.outcome
        self._held.withheld.clear()
        for attempt in tuple(self._held.iter_active_attempts()):
            attempt.discarded = True
            if attempt.job.is_exclusive:
                left.append(attempt.job.lease_id)
            else:
                self._held.buffered[attempt.job.lease_id] = verdicts.outcome_for_release(
                    attempt.job, started_at=attempt.started_at, ran=True, now=now
                )

    def enforce_timeouts(self, *, now: datetime) -> tuple[c.Command, ...]:
        """Return the commands that time out overdue jobs.

        They also free the slots of jobs that keep running after their timeout.
        """
        if self.next_check_at is None or now < self.next_check_at:
            return ()
        self.next_check_at = None
        commands: list[c.Command] = []
        for lease_id, attempt in tuple(self._held.running.items()):
            if attempt.replace_at is not None and attempt.replace_at <= now:
                del self._held.running[lease_id]
                self._held.replaced.add(lease_id)
                self._suspect_tracker.note_ignored_timeout(attempt.job.wire_name, now=now)
                commands.append(c.ReplaceSlot(lease_id=lease_id))
                continue
            if attempt.timeout_at is not None and attempt.timeout_at <= now:
                commands += self._time_out_attempt(attempt, now=now)
            self._schedule_timeout_check(attempt.timeout_at)
            self._schedule_timeout_check(attempt.replace_at)
            # A held-back job may begin at any moment, so check again after a whole timeout.
            if attempt.unstarted_timeout is not None:
                self._schedule_timeout_check(now + attempt.unstarted_timeout)
        return (*commands, *self._stop_withholding_overdue(now=now))

    def _stop_withholding_overdue(self, *, now: datetime) -> Iterator[c.WarnOfOverlap]:
        """Report the timeouts whose functions have not ended in time, and warn of each."""
        for lease_id, withheld in tuple(self._held.withheld.items()):
            if now < withheld.until:
                self._schedule_timeout_check(withheld.until)
                continue
            self._held.buffer_withheld(lease_id)
            yield c.WarnOfOverlap(lease_id=lease_id)

    def request_progress_heartbeat(self, *, now: datetime) -> None:
        """Bring the next progress heartbeat forward, if one is planned."""
        if self.next_progress_at is not None:
            self.next_progress_at = now

    def progress_heartbeat_if_due(
        self, *, is_stopping: bool, now: datetime
    ) -> tuple[c.Heartbeat, ...]:
        """Return a heartbeat that stores progress and reads cancellations, if one is due."""
        interval = self._config.progress_interval
        if interval is None or self.next_progress_at is None or now < self.next_progress_at:
            return ()
        oldest = next(self._held.iter_active_attempts(), None)
        if oldest is None:
            self.next_progress_at = None
            return ()
        # A start in the future means that the clock was set back.
        # Otherwise, no heartbeat is needed until the oldest job has run for a whole interval.
        if oldest.started_at <= now < oldest.started_at + interval and not is_stopping:
            self.next_progress_at = oldest.started_at + interval
            return ()
        self.next_progress_at = now + interval
        active = (attempt.job.lease_id for attempt in self._held.iter_active_attempts())
        leases = self._held.calls.with_followers(active)
        return (c.Heartbeat(leases=leases, renews=False, is_stopping=is_stopping),)

    def shift_deadlines(self, delta: timedelta) -> None:
        """Shift the stored times after the clock was set back."""
        if self.next_check_at is not None:
            self.next_check_at += delta
        if self.next_progress_at is not None:
            self.next_progress_at += delta
        self.short_jobs.until = None
        for withheld in self._held.withheld.values():
            withheld.until += delta
        self._held.callbacks.shift_deadlines(delta)
        for attempt in self._held.running.values():
            if attempt.timeout_at is not None:
                attempt.timeout_at += delta
            if attempt.replace_at is not None:
                attempt.replace_at += delta

    def _time_out_attempt(self, attempt: RunningAttempt, *, now: datetime) -> tuple[c.Command, ...]:
        """Ask an overdue attempt to stop, decide its outcome, and return the commands for the pump.

        It gets no outcome if it has committed, or if its result is already being discarded. If its
        function never began, it is released. Otherwise the outcome is a timeout, which is withheld.
        """
        job = attempt.job
        attempt.timeout_at = None
        attempt.replace_at = now + TIMEOUT_GRACE_PERIOD
        if job.lease_id in self._held.callbacks.committed:
            # The success stands, but a process that hangs in a callback must still be killed.
            return (c.SignalCancel(lease_id=job.lease_id, reason=c.CancelReason.TIMEOUT),)
        commands = self.request_cancel(job.lease_id, c.CancelReason.TIMEOUT)
        timeout = self._config.resolve_timeout(job)
        assert timeout is not None, "without a timeout there is no time for it"
        if not commands:  # Its result is already being discarded, as after a lost lease.
            return ()
        attempt.discarded = True
        if attempt.is_withdrawn:
            self._held.buffered[job.lease_id] = verdicts.outcome_for_release(
                job, started_at=attempt.started_at, ran=False, failure=NOT_BEGUN_FAILURE, now=now
            )
            return commands
        outcome = verdicts.outcome_for_timeout(
            job,
            after=timeout,
            final=job.at_most_once or job.wire_name in self._config.no_retry_on_timeout,
            started_at=attempt.started_at,
            now=now,
        )
        self._withhold(outcome, attempt, now=now)
        return commands

    def _withhold(self, timeout: Outcome, attempt: RunningAttempt, *, now: datetime) -> None:
        """Keep the lease, because reporting would let the retry start beside the function.

        A function that never returns must not block the retry and other jobs for ever. They wait
        for one lease duration, as they would for a pump that had frozen.
        """
        wait = self._config.lease_duration
        if attempt.has_own_process:  # It is killed within the grace period.
            wait = max(wait, TIMEOUT_GRACE_PERIOD)
        is_exclusive = attempt.job.is_exclusive
        # A pump that stops by itself waits only if the retry or the next job could then run.
        # Otherwise its exit ends the function, unless other pumps keep the process alive.
        next_poll_at = now + self._config.poll_interval
        has_prompt_retry = timeout.due_at is not None and timeout.due_at <= next_poll_at
        is_awaited = (
            not self._config.exit_ends_process
            or has_prompt_retry
            or is_exclusive
            or attempt.has_own_process
        )
        self._held.withheld[timeout.lease_id] = WithheldOutcome(
            timeout, now + wait, is_exclusive, is_awaited
        )

    def _schedule_timeout_check(self, deadline: datetime | None) -> None:
        if deadline is not None and (self.next_check_at is None or deadline < self.next_check_at):
            self.next_check_at = deadline
