"""Contact with the store, and the work that is due from time to time: sweeps and schedules."""

from collections import deque
from collections.abc import Iterator, Mapping
from datetime import datetime, timedelta

from msgspec.structs import replace

from backwave_django.core.bounds import (
    PURGE_BATCH,
    PURGE_INTERVAL,
    RUN_BATCH,
    SCHEDULE_BATCH,
    SWEEP_BATCH,
)
from backwave_django.core.contract import SweepAnswer
from backwave_django.core.driver.commands import (
    Dispose,
    EnqueueRuns,
    ExpireLeases,
    LoadDueSchedules,
    LoadSchedules,
    Purge,
    Settle,
    StoreCommand,
)
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.schedules.schedule import Decision, DueQuery, SchedulesAnswer, decide

EXPIRE = ExpireLeases(limit=SWEEP_BATCH)
SETTLE = Settle(limit=SWEEP_BATCH)


class ScheduleWatcher:
    """Decides when one pump reads schedules, and which.

    The pump reads the due schedules, page by page. At each ``MAINTENANCE_INTERVAL``, it also reads
    one page of all schedules, because somebody may have edited their rows.

    ``known`` maps each wire name whose runs this pump enqueues to its newest payload version. With
    ``None``, the pump leaves all schedules to other pumps.
    """

    def __init__(self, *, known: Mapping[str, int] | None) -> None:
        self._job_versions = known
        self._is_edit_check_due = False
        self._edit_check_command = LoadSchedules(limit=SCHEDULE_BATCH)
        self.load = LoadDueSchedules(query=DueQuery(limit=RUN_BATCH, known=(*sorted(known or ()),)))
        #: The next scheduled time that this pump knows of.
        self.look_at: datetime | None = None
        #: Whether the pump has read some pages of the due schedules, and not yet the last.
        self.is_paging = False

    def due(self, *, maintenance: bool, now: datetime) -> tuple[LoadDueSchedules, ...]:
        """Return the command to read due schedules, if a run or regular ``maintenance`` is due."""
        is_run_due = self.look_at is not None and self.look_at <= now
        if self._job_versions is None or not (maintenance or is_run_due):
            return ()
        self.look_at = None
        self._is_edit_check_due |= maintenance
        return () if self.is_paging else (self.load,)

    def decide(self, answer: SchedulesAnswer, *, now: datetime) -> tuple[Decision, ...]:
        """Return what to enqueue or skip for the loaded schedules, and plan the next read."""
        decisions = []
        times = [self.look_at, answer.next_at]
        for schedule in answer.schedules:
            decision = decide(schedule, now=now, known=self._job_versions)
            next_at = schedule.next_at if decision is None else decision.next_at
            if decision is not None:
                decisions.append(decision)
            # A due schedule that was left to other pumps would make this pump read schedules
            # constantly.
            if next_at is not None and next_at > now:
                times.append(next_at)
        self.look_at = min(filter(None, times), default=None)
        return tuple(decisions)

    def follow_due(
        self, last_query: DueQuery, result: SchedulesAnswer, *, now: datetime
    ) -> Iterator[StoreCommand]:
        """Yield the reads that follow a page of due schedules.

        These are the next page, and a check for edited schedules.
        """
        self.is_paging = result.full
        if result.full:
            last = result.schedules[-1]
            after = (last.next_at or now, last.name)
            yield LoadDueSchedules(
                query=replace(last_query, after=after, until=last_query.until or now)
            )
        if result.has_unsaved and self._is_edit_check_due:
            self._is_edit_check_due = False
            yield self._edit_check_command

    def follow_review(self, result: SchedulesAnswer, *, has_found: bool) -> Iterator[StoreCommand]:
        """Advance the paged check for edited schedules.

        If this page had any (``has_found``), yield the read of the next page.
        """
        self._edit_check_command = replace(
            self._edit_check_command, after=result.schedules[-1].name if result.full else ""
        )
        if result.full and has_found:
            yield self._edit_check_command


#: A store that is down is asked again at least this often, however slow the polls are.
MAX_BACKOFF = timedelta(seconds=10)


class StoreContact:
    """Decides when a pump sends heartbeats, and when it retries after a database error.

    After an error, the pump first sends a heartbeat, then ``Recover``, then all other commands. So
    pumps renew the leases that expired during an outage before any pump sweeps them.
    """

    def __init__(self, *, config: DriverConfig, now: datetime) -> None:
        self._interval = config.heartbeat_interval
        # A healthy pump hears from the store once in each interval. After a silence longer than
        # ``left``, it cannot know whether other pumps were able to renew their leases.
        lease_slack = config.lease_duration - config.heartbeat_interval
        # If the database's time in a result is further ahead than this, a clock may have been set.
        # Leases that were renewed by the old clock may have expired, so the heartbeat is repeated.
        self._max_clock_lead = config.lease_duration / 4
        self._sent_at = now
        self._repeated = False
        self._max_silence = max(self._interval * 1.25, min(self._interval * 2, lease_slack))
        # After an outage, a pump sweeps one interval later. By then all other pumps must have
        # noticed that the outage is over, and have renewed their leases.
        self._max_backoff = min(MAX_BACKOFF, config.heartbeat_interval / 2)
        self._first_backoff = min(config.poll_interval, self._max_backoff)
        self._backoff = self._first_backoff
        self._unbroken_since: datetime | None = None
        self._last_response_at: datetime | None = None
        self._has_renewed_leases = False
        self._needs_another_heartbeat = False
        self.retry_at: datetime | None = None
        self.beat_at = now
        self.recover = False

    def note_fault(self, *, now: datetime) -> None:
        """Record a database error, so that the pump pauses and then renews its leases first."""
        self.retry_at = now + self._backoff
        self._backoff = min(self._backoff * 2, self._max_backoff)
        self._unbroken_since = None
        self._has_renewed_leases = False
        self.beat_at = now
        self.recover = True

    def note_answer(self, *, now: datetime) -> None:
        """Record that a database call succeeded, which ends the pauses between retries."""
        self.retry_at = None
        self._backoff = self._first_backoff
        last_response_at = self._last_response_at
        if (
            self._unbroken_since is None
            or last_response_at is None
            or now - last_response_at > self._max_silence
        ):
            # A process that was stopped and continued has been out of contact, too.
            self._unbroken_since = now
            self._has_renewed_leases = False
        self._last_response_at = now

    def inherit(self, since: datetime, *, now: datetime) -> None:
        """Record that other pumps have been in contact with the store from ``since`` until now."""
        self._unbroken_since = min(since, self._unbroken_since or now)
        self._last_response_at = now

    def note_hint(self, *, now: datetime) -> None:
        """Bring the next heartbeat forward, because it may return a cancellation."""
        self.beat_at = min(self.beat_at, now)
        self._needs_another_heartbeat = True

    def note_heartbeat_sent(self, *, now: datetime) -> None:
        """Record that a heartbeat was sent. A later cancellation notice causes another one."""
        self._sent_at = now
        self._needs_another_heartbeat = False

    def note_heartbeat(self, *, clock: datetime, now: datetime) -> None:
        """Plan the next heartbeat after a result, which gave the database's time as ``clock``."""
        self._has_renewed_leases = True
        # Repeat only once. Otherwise a lasting clock difference would repeat it forever.
        self._repeated = not self._repeated and clock - self._sent_at > self._max_clock_lead
        self.beat_at = (
            now if self._needs_another_heartbeat or self._repeated else now + self._interval
        )

    def waiting(self, *, now: datetime) -> bool:
        """Return whether the pump must still wait before it retries after a database error."""
        return self.retry_at is not None and now < self.retry_at

    def may_expire(self, *, now: datetime) -> bool:
        """Return whether the pump may sweep expired leases.

        It may once all pumps have had time to renew their leases since any outage.
        """
        return (
            self._has_renewed_leases
            and self._unbroken_since is not None
            and now - self._unbroken_since >= self._interval
        )

    def shift(self, delta: timedelta) -> None:
        """Shift the stored times after the clock was set back."""
        self.beat_at += delta
        self._sent_at += delta
        self.retry_at = self.retry_at and self.retry_at + delta
        self._unbroken_since = self._unbroken_since and self._unbroken_since + delta
        self._last_response_at = self._last_response_at and self._last_response_at + delta


class OwedSweeps:
    """The sweeps that may still make jobs due.

    A pump that stops when idle runs them first.
    """

    def __init__(self, *, config: DriverConfig) -> None:
        self._stops_when_idle = config.stop.when_idle
        self._needs_expiry_sweep = False
        self._settle_sweeps_left = 0
        self._has_swept = False
        self.note_work()

    def __bool__(self) -> bool:
        return bool(self._commands())

    def _commands(self) -> list[StoreCommand]:
        return [
            command
            for command, is_pending in (
                (EXPIRE, self._needs_expiry_sweep),
                (SETTLE, self._settle_sweeps_left),
            )
            if is_pending
        ]

    def take(self) -> list[StoreCommand]:
        """Return the sweeps that a pump must run after an empty claim, before it stops as idle.

        If the last sweep found rows but made no job due, this returns none until the next poll.
        Those rows may be locked, and the pump would otherwise sweep them in a busy loop.
        """
        must_wait, self._has_swept = self._has_swept, False
        return [] if must_wait else self._commands()

    def note_work(self) -> None:
        """Record that jobs have run.

        A sweep must then update their children before the pump stops as idle.
        """
        # Twice, because the store may answer one sweep from what it saw a moment ago.
        self._settle_sweeps_left = 2 * self._stops_when_idle
        self._has_swept = False

    def note_lost_jobs(self) -> None:
        """Record that leases have expired.

        A sweep must then recover their jobs before the pump stops as idle.
        """
        self._needs_expiry_sweep = self._stops_when_idle

    def note_sweep(self, command: StoreCommand, result: SweepAnswer, *, idle: bool) -> bool:
        """Record a sweep's result. Return whether the idle pump should now claim again."""
        if command not in self._commands():
            return False
        if command == EXPIRE:
            self._needs_expiry_sweep = result.full
        if result.count or not idle:
            self.note_work()
            self._has_swept = idle
        elif command == SETTLE:
            self._settle_sweeps_left -= 1
        return idle


#: The pause after a failed maintenance command doubles this many times.
_MAX_BACKOFF_DOUBLINGS = 4


class FailingCommands:
    """Exponential backoff for each kind of maintenance command that fails.

    A command that runs into a timeout keeps the pump from claiming jobs for that long.
    """

    def __init__(self, *, every: timedelta) -> None:
        self._every = every
        self._failures: dict[str, int] = {}
        self._until: dict[str, datetime] = {}

    def note_fault(self, command: StoreCommand, *, now: datetime) -> None:
        """Record that a command has failed.

        The first failure may be an outage, so only a purge backs off after it.
        """
        kind = type(command).__name__
        failures = self._failures[kind] = self._failures.get(kind, 0) + 1
        if isinstance(command, Purge):
            self._until[kind] = now + PURGE_INTERVAL * 2 ** min(
                failures - 1, _MAX_BACKOFF_DOUBLINGS
            )
        elif failures > 1:
            self._until[kind] = now + self._every * 2 ** min(failures - 2, _MAX_BACKOFF_DOUBLINGS)

    def note_answer(self, command: StoreCommand) -> None:
        """Record a success, which ends the backoff."""
        self._failures.pop(type(command).__name__, None)

    def waits(self, command: StoreCommand, *, now: datetime) -> bool:
        """Return whether ``command`` must not be sent yet."""
        return now < self._until.get(type(command).__name__, now)

    def shift(self, delta: timedelta) -> None:
        """Shift the stored times after the clock was set back."""
        self._until = {kind: until + delta for kind, until in self._until.items()}


class Upkeep:
    """A pump's queue of due sweeps, purges and schedule checks. Each round trip carries one.

    A command that leaves work undone goes to the end of the queue, so no other command starves.
    """

    def __init__(self, *, config: DriverConfig, now: datetime) -> None:
        self._every = config.maintenance_interval
        self._purges = config.purges
        self._due: deque[StoreCommand] = deque()
        self._repeated: deque[StoreCommand] = deque()
        self.due_at = now
        self._purge_at = now + PURGE_INTERVAL
        self._schedules = ScheduleWatcher(known=config.job_versions)
        self.failing = FailingCommands(every=self._every)
        #: The commands that wait for the end of a backoff.
        self._postponed: list[StoreCommand] = []
        #: Whether the first round is unfinished. Even a pump that runs one job does that round.
        self.is_starting = False
        self._now = now

    def start(self, *, purges: bool, now: datetime) -> None:
        """Begin a new pump's first round of maintenance, with a purge if ``purges``."""
        self.is_starting = True
        self.due_at = now
        if purges:
            self._purge_at = now

    def tick(self, *, now: datetime) -> None:
        """Queue the sweeps, purges and schedule checks that have become due."""
        self._now = now
        if self._postponed:
            postponed, self._postponed = self._postponed, []
            for command in postponed:
                self.again(command)
        for load_command in self._schedules.due(maintenance=now >= self.due_at, now=now):
            self.again(load_command)
        if now >= self.due_at:
            self.due_at = now + self._every
            self.again(EXPIRE)
            self.again(SETTLE)
        if self._purges and now >= self._purge_at:
            self._purge_at = now + PURGE_INTERVAL
            self.again(Purge(limit=PURGE_BATCH))

    def again(self, command: StoreCommand) -> None:
        """Queue a maintenance command, unless it is already queued. A failing one waits."""
        if self.failing.waits(command, now=self._now):
            self._postponed += [] if command in self._postponed else [command]
        elif command not in self._due:
            self._due.append(command)

    def repeat(self, command: StoreCommand) -> None:
        """Set aside a maintenance command that left work undone, until ``resume`` queues it."""
        self._repeated.append(command)

    def resume(self) -> None:
        """Queue the unfinished maintenance commands again.

        Call this once other events have had their turn.
        """
        while self._repeated:
            self.again(self._repeated.popleft())

    def first(self, command: Dispose | EnqueueRuns) -> None:
        """Put a maintenance command at the front of the queue, unless it is already queued."""
        if command not in self._due:
            self._due.appendleft(command)

    def note_schedules(
        self, command: LoadSchedules | LoadDueSchedules, result: SchedulesAnswer, *, now: datetime
    ) -> None:
        """Queue the commands that follow from a page of schedules.

        Enqueueing the due runs goes to the front of the queue, and further reads go to the end.
        """
        schedules = self._schedules
        decisions = schedules.decide(result, now=now)
        runs = EnqueueRuns(decisions=decisions)
        if decisions and not self.failing.waits(runs, now=now):  # A later read finds them again.
            self.first(runs)
        if isinstance(command, LoadDueSchedules):
            reads = schedules.follow_due(command.query, result, now=now)
        else:
            reads = schedules.follow_review(result, has_found=bool(decisions))
        for read in reads:
            # It replaces a read that was queued meanwhile, which would go through the same rows.
            self._due = deque(queued for queued in self._due if type(queued) is not type(read))
            self.repeat(read)

    def note_fault(self, command: StoreCommand) -> None:
        """Queue a failed maintenance command again.

        For ``EnqueueRuns``, read the schedules again instead.
        """
        if not isinstance(command, EnqueueRuns):
            self.again(command)
        elif not self._schedules.is_paging:
            self.again(self._schedules.load)

    @property
    def has_more_runs(self) -> bool:
        """Whether further pages of due schedules are still to be read."""
        return self._schedules.is_paging

    def take(self, *, may_expire: bool) -> tuple[StoreCommand, ...]:
        """Return the next maintenance command, if there is one.

        ``ExpireLeases`` is skipped unless ``may_expire`` is true.
        """
        while self._due:
            command = self._due.popleft()
            self.is_starting = self.is_starting and bool(self._due)
            if self.failing.waits(command, now=self._now):
                self.note_fault(command)  # It was queued before the failure.
            elif may_expire or not isinstance(command, ExpireLeases):
                return (command,)
        return ()

    @property
    def look_at(self) -> datetime:
        """When the next sweep, purge or schedule check is due."""
        look_at = min(self.due_at, self._purge_at) if self._purges else self.due_at
        return min(look_at, self._schedules.look_at or look_at)

    def disposes(self) -> bool:
        """Return whether the leases of dead pumps are still to be ended."""
        return any(isinstance(command, Dispose) for command in self._due)

    def pending(self) -> bool:
        """Return whether a maintenance command is due."""
        return bool(self._due or self._repeated)

    def shift(self, delta: timedelta) -> None:
        """Shift the stored times after the clock was set back."""
        self.due_at += delta
        self._purge_at += delta
        self.failing.shift(delta)
