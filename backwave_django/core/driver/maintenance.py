"""When a pump sends its heartbeats, and does its maintenance: sweeps, purges and schedules.

The driver uses three of these classes. ``HeartbeatScheduler`` times the heartbeats, and the retries
after a database error. ``MaintenanceQueue`` hands out one maintenance command at a time, with help
from ``ScheduleWatcher`` and ``MaintenanceBackoff``. ``SweepsBeforeIdleStop`` keeps a pump from
stopping as idle while a sweep could still make jobs due.

An *expiry sweep* recovers the jobs of expired leases. A *settle sweep* schedules or cancels the
children of finished jobs, and ends the jobs that have missed their deadlines.
"""

from collections import deque
from collections.abc import Iterator, Mapping
from datetime import datetime, timedelta

from msgspec.structs import replace

from backwave_django.core.bounds import (
    DUE_SCHEDULES_BATCH,
    PURGE_BATCH,
    PURGE_INTERVAL,
    SCHEDULE_EDIT_CHECK_BATCH,
    SWEEP_BATCH,
)
from backwave_django.core.contract import SweepResult
from backwave_django.core.driver.commands import (
    EnqueueRuns,
    ExpireDeadPumpLeases,
    ExpireLeases,
    LoadDueSchedules,
    LoadSchedules,
    Purge,
    ReleaseKilledPumpLeases,
    SettleJobs,
    StoreCommand,
)
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.driver.early_sweeps import EarlySweeps
from backwave_django.core.lifecycle.leases import max_database_wait
from backwave_django.core.lifecycle.shutdowns import MAX_BACKOFF_WHILE_STOPPING, TIME_TO_RECONNECT
from backwave_django.core.limits.keys import DeclaredLimits
from backwave_django.core.schedules.schedule import (
    DueSchedulesQuery,
    ScheduleDecision,
    SchedulePage,
    decide_schedule_run,
)

EXPIRE_LEASES_COMMAND = ExpireLeases(limit=SWEEP_BATCH)
SETTLE_COMMAND = SettleJobs(limit=SWEEP_BATCH)


class ScheduleWatcher:
    """Decides when one pump reads schedules, and which.

    The pump reads the due schedules, page by page. At each ``MAINTENANCE_INTERVAL``, it also reads
    one page of all schedules, because somebody may have edited their rows.

    ``known`` maps each job name whose runs this pump enqueues to its newest payload version. With
    ``None``, the pump leaves all schedules to other pumps.
    """

    def __init__(self, *, known: Mapping[str, int] | None) -> None:
        self._job_versions = known
        self._is_edit_check_due = False
        self._edit_check_command = LoadSchedules(limit=SCHEDULE_EDIT_CHECK_BATCH)
        self.load = LoadDueSchedules(
            query=DueSchedulesQuery(limit=DUE_SCHEDULES_BATCH, known=(*sorted(known or ()),))
        )
        #: The next scheduled time that this pump knows of.
        self.next_check_at: datetime | None = None
        #: Whether the pump has read some pages of the due schedules, and not yet the last.
        self.is_paging = False

    def load_command_if_due(
        self, *, maintenance: bool, now: datetime
    ) -> tuple[LoadDueSchedules, ...]:
        """Return the command to read due schedules, if a run or regular ``maintenance`` is due."""
        is_run_due = self.next_check_at is not None and self.next_check_at <= now
        if self._job_versions is None or not (maintenance or is_run_due):
            return ()
        self.next_check_at = None
        self._is_edit_check_due |= maintenance
        return () if self.is_paging else (self.load,)

    def decide_runs(self, answer: SchedulePage, *, now: datetime) -> tuple[ScheduleDecision, ...]:
        """Return what to enqueue or skip for the loaded schedules, and plan the next read."""
        decisions = []
        times = [self.next_check_at, answer.next_at]
        for schedule in answer.schedules:
            decision = decide_schedule_run(schedule, now=now, known=self._job_versions)
            next_at = schedule.next_at if decision is None else decision.next_at
            if decision is not None:
                decisions.append(decision)
            # A due schedule that was left to other pumps would make this pump read schedules
            # constantly.
            if next_at is not None and next_at > now:
                times.append(next_at)
        self.next_check_at = min(filter(None, times), default=None)
        return tuple(decisions)

    def iter_follow_up_reads(
        self, last_query: DueSchedulesQuery, result: SchedulePage, *, now: datetime
    ) -> Iterator[StoreCommand]:
        """Yield the reads that follow a page of due schedules.

        After a full page, the next one is read. All pages keep the ``until`` of the first, so that
        the paging ends even if more schedules become due. A check for edited schedules follows if
        one is due, unless all schedules were saved at run time, which that check does not read.
        """
        self.is_paging = result.full
        if result.full:
            last = result.schedules[-1]
            after = (last.next_at or now, last.name)
            yield LoadDueSchedules(
                query=replace(last_query, after=after, until=last_query.until or now)
            )
        if result.has_non_runtime_schedules and self._is_edit_check_due:
            self._is_edit_check_due = False
            yield self._edit_check_command

    def continue_edited_schedule_scan(
        self, result: SchedulePage, *, has_found: bool
    ) -> Iterator[StoreCommand]:
        """Advance the paged check for edited schedules.

        Each check reads one more page, and starts over after the last one. The next check
        usually waits for the next ``MAINTENANCE_INTERVAL``. But if this page has led to any
        decision (``has_found``), this yields the read of the next page at once.
        """
        self._edit_check_command = replace(
            self._edit_check_command, after=result.schedules[-1].name if result.full else ""
        )
        if result.full and has_found:
            yield self._edit_check_command


#: A store that is down is asked again at least this often, however slow the polls are.
MAX_BACKOFF = timedelta(seconds=10)


class HeartbeatScheduler:
    """Decides when a pump sends heartbeats, and when it retries after a database error.

    After an error, the pump first sends a heartbeat, then ``ReleaseUnknownLeases``, then all other
    commands. So pumps renew the leases that expired during an outage before any pump sweeps them.
    """

    def __init__(self, *, config: DriverConfig, now: datetime) -> None:
        self._interval = config.heartbeat_interval
        # If the database's time in a result is further ahead than this, a clock may have been set.
        # Leases that were renewed by the old clock may have expired, so the heartbeat is repeated.
        self._max_clock_lead = config.lease_duration / 4
        self._sent_at = now
        #: Whether the next heartbeat is a repetition because of ``_max_clock_lead``.
        self._repeated = False
        # A healthy pump hears from the store once in each interval. After a silence longer than
        # ``_max_silence``, it cannot know whether other pumps were able to renew their leases.
        # The limit is two intervals, or the longest wait for one answer if that is longer. Without
        # the latter, each slow answer to a frequent heartbeat would put off the sweeps again. It is
        # capped at the time in which a lease may expire, but stays somewhat above one interval.
        max_wait = max_database_wait(config.lease_duration)
        usual_silence = max(self._interval * 2, max_wait)
        lease_slack = config.lease_duration - config.heartbeat_interval
        self._max_silence = max(self._interval * 1.25, min(usual_silence, lease_slack))
        # When an outage ends, another pump may have just sent a call that hangs until its timeout.
        # That pump then backs off for at most half an interval, and needs time to renew its leases.
        self._time_to_renew = max_wait + self._interval
        self._max_backoff = min(MAX_BACKOFF, config.heartbeat_interval / 2)
        self._first_backoff = min(config.poll_interval, self._max_backoff)
        self._backoff = self._first_backoff
        #: Since when the store has answered without an error or a long silence.
        self._in_contact_since: datetime | None = None
        self._last_response_at: datetime | None = None
        self._outage_ended_at: datetime | None = None
        self._started_at = now
        #: Whether a heartbeat has succeeded since the last error or long silence.
        self._has_renewed_leases = False
        #: Whether a hint has come since the last heartbeat was sent, and so needs a new one.
        self._needs_another_heartbeat = False
        self.retry_at: datetime | None = None
        self.next_heartbeat_at = now
        #: Whether the pump must send ``ReleaseUnknownLeases``, because the store may have leased
        #: jobs to it in a claim whose answer never arrived.
        self.recover = False

    def record_store_error(self, *, now: datetime) -> None:
        """Record a database error, so that the pump pauses and then renews its leases first."""
        self.retry_at = now + self._backoff
        self._backoff = min(self._backoff * 2, self._max_backoff)
        self._in_contact_since = None
        self._has_renewed_leases = False
        self.next_heartbeat_at = now
        self.recover = True

    def record_result(self, *, now: datetime) -> None:
        """Record that a database call succeeded, which ends the pauses between retries."""
        has_failed = self.retry_at is not None
        self.retry_at = None
        self._backoff = self._first_backoff
        last_response_at = self._last_response_at
        if (
            self._in_contact_since is None
            or last_response_at is None
            or now - last_response_at > self._max_silence
        ):
            # A process that was stopped and continued has been out of contact, too.
            self._in_contact_since = now
            # A new pump's first contact is not the end of an outage, unless a call has failed.
            self._outage_ended_at = now if last_response_at or has_failed else None
            self._has_renewed_leases = False
        self._last_response_at = now

    def record_peer_contact_since(self, since: datetime, *, now: datetime) -> None:
        """Record that other pumps have been in contact with the store from ``since`` until now.

        A new pump learns this when it registers. It shows that there has been no outage in that
        time, so ``can_expire_leases`` need not wait as long.
        """
        self._in_contact_since = min(since, self._in_contact_since or now)
        self._last_response_at = now

    def record_shutdown(self) -> None:
        """Retry sooner from now on, because a stopping pump that stays silent seems killed."""
        self._max_backoff = min(self._max_backoff, MAX_BACKOFF_WHILE_STOPPING)
        self._first_backoff = self._backoff = min(self._first_backoff, self._max_backoff)

    def build_killed_pump_sweep(
        self, declared: DeclaredLimits, *, now: datetime
    ) -> tuple[ReleaseKilledPumpLeases, ...]:
        """Return the command that looks for killed pumps, unless this pump is too new to judge."""
        if now - self._started_at < TIME_TO_RECONNECT:
            return ()
        return (ReleaseKilledPumpLeases(outage_ended_at=self._outage_ended_at, declared=declared),)

    def record_hint(self, *, now: datetime) -> None:
        """Send a heartbeat as soon as possible, to fetch a cancellation or store a timeout."""
        self.next_heartbeat_at = min(self.next_heartbeat_at, now)
        self._needs_another_heartbeat = True

    def record_heartbeat_sent(self, *, now: datetime) -> None:
        """Record that a heartbeat was sent. A later cancellation notice causes another one."""
        self._sent_at = now
        self._needs_another_heartbeat = False

    def record_heartbeat_result(self, *, clock: datetime, now: datetime) -> None:
        """Plan the next heartbeat after a result, which gave the database's time as ``clock``."""
        self._has_renewed_leases = True
        # Repeat only once. Otherwise a lasting clock difference would repeat it forever.
        self._repeated = not self._repeated and clock - self._sent_at > self._max_clock_lead
        self.next_heartbeat_at = (
            now if self._needs_another_heartbeat or self._repeated else now + self._interval
        )

    def is_waiting_to_retry(self, *, now: datetime) -> bool:
        """Return whether the pump must still wait before it retries after a database error."""
        return self.retry_at is not None and now < self.retry_at

    def can_expire_leases(self, *, now: datetime) -> bool:
        """Return whether the pump may sweep expired leases.

        It may once all pumps have had time to renew their leases since any outage.
        """
        return (
            self._has_renewed_leases
            and self._in_contact_since is not None
            and now - self._in_contact_since >= self._time_to_renew
        )

    def shift_deadlines(self, delta: timedelta) -> None:
        """Shift the stored times after the clock was set back."""
        self.next_heartbeat_at += delta
        self._sent_at += delta
        self._started_at += delta
        self.retry_at = self.retry_at and self.retry_at + delta
        self._in_contact_since = self._in_contact_since and self._in_contact_since + delta
        self._last_response_at = self._last_response_at and self._last_response_at + delta
        self._outage_ended_at = self._outage_ended_at and self._outage_ended_at + delta


class SweepsBeforeIdleStop:
    """The sweeps that may still make jobs due.

    A pump that stops when idle runs them first.
    """

    def __init__(self, *, config: DriverConfig) -> None:
        self._stops_when_idle = config.stop.when_idle
        self._needs_expiry_sweep = False
        self._settle_sweeps_left = 0
        #: Whether the last sweep found rows while the pump was idle; see ``take``.
        self._has_swept = False
        # A new pump owes the same sweeps as one that has just run jobs.
        self.record_jobs_ran()

    def __bool__(self) -> bool:
        return bool(self.pending_commands())

    def pending_commands(self) -> list[StoreCommand]:
        """Return the sweeps that have yet to succeed before the pump may stop."""
        return [
            command
            for command, is_pending in (
                (EXPIRE_LEASES_COMMAND, self._needs_expiry_sweep),
                (SETTLE_COMMAND, self._settle_sweeps_left),
            )
            if is_pending
        ]

    def take(self) -> list[StoreCommand]:
        """Return the sweeps that a pump must run after an empty claim, before it stops as idle.

        If the last sweep found rows but made no job due, this returns none until the next poll.
        Those rows may be locked, and the pump would otherwise sweep them in a busy loop.
        """
        must_wait, self._has_swept = self._has_swept, False
        return [] if must_wait else self.pending_commands()

    def record_jobs_ran(self) -> None:
        """Record that jobs have run.

        A sweep must then update their children before the pump stops as idle.
        """
        # Twice, because the store may answer one sweep from what it saw a moment ago. A pump that
        # does not stop when idle needs none.
        self._settle_sweeps_left = 2 if self._stops_when_idle else 0
        self._has_swept = False

    def record_lost_jobs(self) -> None:
        """Record that leases have expired.

        A sweep must then recover their jobs before the pump stops as idle.
        """
        self._needs_expiry_sweep = self._stops_when_idle

    def record_sweep_result(
        self, command: StoreCommand, result: SweepResult, *, idle: bool
    ) -> bool:
        """Record a sweep's result. Return whether the idle pump should now claim again."""
        if command not in self.pending_commands():
            return False
        if command == EXPIRE_LEASES_COMMAND:
            self._needs_expiry_sweep = result.full
        # If the sweep has changed jobs, or the pump still holds some, more children may become
        # ready. So the count of settle sweeps starts over, just as it does after jobs have run.
        if result.count or not idle:
            self.record_jobs_ran()
            self._has_swept = idle
        elif command == SETTLE_COMMAND:
            self._settle_sweeps_left -= 1
        return idle


#: The pause after a failed maintenance command doubles this many times.
_MAX_BACKOFF_DOUBLINGS = 4
#: A heartbeat has to succeed between two tries, so an outage fails a command only once.
_FAILURES_BEYOND_AN_OUTAGE = 3


class MaintenanceBackoff:
    """Exponential backoff for each kind of maintenance command that fails.

    A command that runs into a timeout keeps the pump from claiming jobs for that long.
    """

    def __init__(self, *, every: timedelta) -> None:
        self._every = every
        self._failures: dict[str, int] = {}
        self._backoff_until: dict[str, datetime] = {}

    def record_store_error(self, command: StoreCommand, *, now: datetime) -> None:
        """Record that a command has failed.

        The first failure may be an outage, so only a purge backs off after it.
        """
        kind = type(command).__name__
        failures = self._failures[kind] = self._failures.get(kind, 0) + 1
        if isinstance(command, Purge):
            doublings = min(failures - 1, _MAX_BACKOFF_DOUBLINGS)
            self._backoff_until[kind] = now + PURGE_INTERVAL * 2**doublings
        elif failures > 1:
            doublings = min(failures - 2, _MAX_BACKOFF_DOUBLINGS)
            self._backoff_until[kind] = now + self._every * 2**doublings

    def record_result(self, command: StoreCommand) -> None:
        """Record a success, which ends the backoff."""
        self._failures.pop(type(command).__name__, None)

    def keeps_failing(self, command: StoreCommand) -> bool:
        """Return whether ``command`` has failed so often in a row that it is no outage."""
        return self._failures.get(type(command).__name__, 0) >= _FAILURES_BEYOND_AN_OUTAGE

    def should_postpone(self, command: StoreCommand, *, now: datetime) -> bool:
        """Return whether ``command`` must not be sent yet."""
        return now < self._backoff_until.get(type(command).__name__, now)

    def shift_deadlines(self, delta: timedelta) -> None:
        """Shift the stored times after the clock was set back."""
        self._backoff_until = {kind: until + delta for kind, until in self._backoff_until.items()}


#: Enough for a pump to read its inbox between two batches of a purge.
_MIN_PURGE_REST = timedelta(milliseconds=1)


class MaintenanceQueue:
    """A pump's queue of due sweeps, purges and schedule checks. Each round trip carries one.

    A command waits in one of three places:

    - ``_due``, if it can be sent next.
    - ``_repeated``, if it has left work undone. It then goes to the end of ``_due``, so that no
      other command starves.
    - ``_postponed``, if its kind has failed and is backing off.
    """

    def __init__(self, *, config: DriverConfig, now: datetime) -> None:
        self._every = config.maintenance_interval
        self._purges = config.purges
        self._due: deque[StoreCommand] = deque()
        self._repeated: deque[StoreCommand] = deque()
        self.due_at = now
        self._purge_at = now + PURGE_INTERVAL
        self._schedules = ScheduleWatcher(known=config.job_versions)
        self.early_sweeps = EarlySweeps(now=now)
        self.failing = MaintenanceBackoff(every=self._every)
        self._postponed: list[StoreCommand] = []
        #: Whether the pump has yet to send some of the maintenance that was due at its start. Even
        #: a pump that runs only one job sends all of that before it exits.
        self.is_starting = False
        self._now = now

    def start(self, *, purges: bool, now: datetime) -> None:
        """Begin a new pump's first round of maintenance, with a purge if ``purges``."""
        self.is_starting = True
        self.due_at = now
        if purges:
            self._purge_at = now

    def queue_due_commands(self, *, now: datetime) -> None:
        """Queue the sweeps, purges and schedule checks that have become due."""
        self._now = now
        # Those whose backoff is not over yet end up in ``_postponed`` again.
        if self._postponed:
            postponed, self._postponed = self._postponed, []
            for command in postponed:
                self.queue_command(command)
        for load_command in self._schedules.load_command_if_due(
            maintenance=now >= self.due_at, now=now
        ):
            self.queue_command(load_command)
        if now >= self.due_at:
            self.due_at = now + self._every
            self.queue_command(EXPIRE_LEASES_COMMAND)
            self.queue_command(SETTLE_COMMAND)
        if SETTLE_COMMAND not in self._due and self.early_sweeps.take_if_due(now=now):
            self.queue_command(SETTLE_COMMAND)
        if self._purges and now >= self._purge_at:
            self._purge_at = now + PURGE_INTERVAL
            self.queue_command(Purge(limit=PURGE_BATCH))

    def queue_command(self, command: StoreCommand) -> None:
        """Queue a maintenance command, unless it is already queued. A failing one waits."""
        if self.failing.should_postpone(command, now=self._now):
            self._postponed += [] if command in self._postponed else [command]
        elif command not in self._due:
            self._due.append(command)

    def defer_unfinished_command(self, command: StoreCommand) -> None:
        """Set aside a maintenance command that left work undone.

        ``requeue_deferred_commands`` queues it again.
        """
        self._repeated.append(command)

    def rest_before_next_purge(self, *, now: datetime) -> None:
        """Continue an unfinished purge after a rest that is as long as its last batch took.

        A pump can neither claim nor report during a batch. So however large the backlog is, jobs
        have the pump for half of the time. Purging a job costs much less than running it.
        """
        # The batch began at the last step, because a pump runs one command at a time.
        rest = max(now - self._now, _MIN_PURGE_REST)
        self._purge_at = now + min(rest, PURGE_INTERVAL)

    def requeue_deferred_commands(self) -> None:
        """Queue the unfinished maintenance commands again.

        Call this once other events have had their turn.
        """
        while self._repeated:
            self.queue_command(self._repeated.popleft())

    def queue_command_first(self, command: ExpireDeadPumpLeases | EnqueueRuns) -> None:
        """Put a maintenance command at the front of the queue, unless it is already queued."""
        if command not in self._due:
            self._due.appendleft(command)

    def handle_loaded_schedules(
        self, command: LoadSchedules | LoadDueSchedules, result: SchedulePage, *, now: datetime
    ) -> None:
        """Queue the commands that follow from a page of schedules.

        Enqueueing the due runs goes to the front of the queue, and further reads go to the end.
        """
        schedules = self._schedules
        decisions = schedules.decide_runs(result, now=now)
        runs = EnqueueRuns(decisions=decisions)
        # During a backoff, the runs are dropped here. A later read finds them again.
        if decisions and not self.failing.should_postpone(runs, now=now):
            self.queue_command_first(runs)
        if isinstance(command, LoadDueSchedules):
            reads = schedules.iter_follow_up_reads(command.query, result, now=now)
        else:
            reads = schedules.continue_edited_schedule_scan(result, has_found=bool(decisions))
        for read in reads:
            # It replaces a read that was queued meanwhile, which would go through the same rows.
            self._due = deque(queued for queued in self._due if type(queued) is not type(read))
            self.defer_unfinished_command(read)

    def record_store_error(self, command: StoreCommand) -> None:
        """Queue a failed maintenance command again.

        For ``EnqueueRuns``, read the schedules again instead.
        """
        if isinstance(command, ReleaseKilledPumpLeases):
            return  # It predates this outage. The next round builds a new one.
        if not isinstance(command, EnqueueRuns):
            self.queue_command(command)
        elif not self._schedules.is_paging:
            self.queue_command(self._schedules.load)

    @property
    def has_more_due_schedules(self) -> bool:
        """Whether further pages of due schedules are still to be read."""
        return self._schedules.is_paging

    def is_stuck_on(self, sweeps: list[StoreCommand]) -> bool:
        """Return whether one of ``sweeps``, or the read of further due schedules, keeps failing.

        The driver asks this for a pump that stops when idle, which would wait for them forever.
        """
        reads = [self._schedules.load] if self._schedules.is_paging else []
        return any(map(self.failing.keeps_failing, (*sweeps, *reads)))

    def take(self, *, can_expire_leases: bool) -> tuple[StoreCommand, ...]:
        """Return the next maintenance command, if there is one.

        Unless ``can_expire_leases`` is true, ``ExpireLeases`` is dropped. The next round of
        maintenance queues it again.
        """
        while self._due:
            command = self._due.popleft()
            self.is_starting = self.is_starting and bool(self._due)
            if self.failing.should_postpone(command, now=self._now):
                # The command was queued before another of its kind failed. It is now treated as
                # if it had failed too, and so waits for the end of the backoff.
                self.record_store_error(command)
            elif can_expire_leases or not isinstance(command, ExpireLeases):
                return (command,)
        return ()

    @property
    def next_check_at(self) -> datetime:
        """When the next sweep, purge or schedule check is due."""
        next_check_at = min(self.due_at, self._purge_at) if self._purges else self.due_at
        times = (next_check_at, self._schedules.next_check_at, self.early_sweeps.due_at)
        return min(filter(None, times))

    def has_dead_pump_expiry_queued(self) -> bool:
        """Return whether the leases of dead pumps are still to be ended."""
        return any(isinstance(command, ExpireDeadPumpLeases) for command in self._due)

    def has_due_commands(self) -> bool:
        """Return whether a maintenance command is due."""
        return bool(self._due or self._repeated)

    def shift_deadlines(self, delta: timedelta) -> None:
        """Shift the stored times after the clock was set back."""
        self.due_at += delta
        self._purge_at += delta
        self.early_sweeps.shift_deadlines(delta)
        self.failing.shift_deadlines(delta)
