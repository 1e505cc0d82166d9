"""Runs the commands of a pump's ``Driver`` on the store, and turns each answer into an event."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Final, Protocol, TypeVar
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from backwave_django.compat.outcomes import without_details
from backwave_django.conf import get_config
from backwave_django.core.contract import ReportAnswer, Store, SweepAnswer, TurnFailed
from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.driver.handover import Predecessor, look_back, take_over
from backwave_django.core.errors import ConfigurationError, StoreBroken, StoreUnavailable
from backwave_django.core.lifecycle.attempt_counts import AttemptCount
from backwave_django.core.lifecycle.leases import DIED, Beat, LeaseHealth, PumpInfo, PumpStatus
from backwave_django.core.lifecycle.outcomes import Outcome, Reported, Verdict
from backwave_django.logs import SafeLogger
from backwave_django.pumps.clock import Clock
from backwave_django.pumps.pump.health import HealthTracker
from backwave_django.pumps.reporting.counts import AttemptCounter
from backwave_django.pumps.reporting.progress import ProgressBoard

if TYPE_CHECKING:
    from backwave_django.store.report.celery_values import Success

logger = SafeLogger("backwave.pump")

_MEASUREMENTS: Final = 3
_QUICK_SECONDS: Final = 1.0


class PumpStore(Store, Protocol):
    """The database operations of one pump, on a connection that only this pump uses."""

    def close(self) -> None:
        """Close the connection permanently."""

    def drop(self) -> None:
        """Forget a connection that may be broken; the next call opens a new one."""

    def limit_lock_wait(self, seconds: float | None) -> None:
        """Wait at most ``seconds`` for a lock that a job may hold. ``None`` removes the limit."""

    def retry_unroutable(self, queues: Sequence[str], *, now: datetime) -> None:
        """Make due the jobs of ``queues`` that are waiting because no pump could run them."""

    def find_predecessors(self, *, pump_id: UUID, since: datetime) -> list[Predecessor]:
        """Return the times of the other pumps that were seen after ``since``."""

    def measure_lease_silence(self, *, pump_id: UUID) -> timedelta:
        """Return for how long other pumps have been seen since the last of all leases expired."""

    def check_environment(self, name: str | None, *, remember: bool) -> None:
        """Raise ``ConfigurationError`` if the database belongs to another environment."""

    def add_attempts(self, counts: Iterable[AttemptCount]) -> None:
        """Add ``counts`` to the stored statistics of ended attempts."""

    def write_successes(self, successes: Sequence[Success]) -> list[Success]:
        """Store the results of Celery's tasks. Return any whose rows were locked, unstored."""


class Clocked(Protocol):
    """A response that includes the database's time."""

    @property
    def clock(self) -> datetime:
        """The database's clock, read while the answer was made."""


class Turn(Struct, frozen=True, kw_only=True):
    """A report of outcomes and the claim that follows it, sent in one round trip."""

    report: c.Report
    claim: c.Claim


Answer = TypeVar("Answer", bound=Clocked)


class StoreClient:
    """Runs one pump's database commands and returns events. Only the pump's thread uses it."""

    def __init__(
        self,
        *,
        store: PumpStore,
        clock: Clock,
        info: PumpInfo,
        vitals: HealthTracker,
        status: Callable[[], PumpStatus],
        progress: ProgressBoard,
        tally: AttemptCounter,
        greeting: Callable[[PumpStore, datetime], object] | None = None,
    ) -> None:
        self.store = store
        self._clock = clock
        self._info = info
        self._vitals = vitals
        self._status = status
        self._progress = progress
        self._tally = tally
        self._on_connect = greeting
        self._history = get_config().history
        #: The results of Celery's tasks whose rows were locked, by lease. Their outcomes wait.
        self._locked: dict[UUID, Success] = {}

    def start(self) -> None:
        """Register the pump, and retry jobs that no pump could run. Raises ``StoreError``."""
        self.register()
        self.store.retry_unroutable(self._info.queues, now=self._clock.now())
        if self._on_connect is not None:
            self._on_connect(self.store, self._clock.now())
            self._on_connect = None

    def take_over(self, *, heartbeat_interval: timedelta) -> e.Registered:
        """Return what this pump learns from the pumps before it. Raises ``StoreError``."""
        info, now = self._info, self._clock.now()
        since = now - look_back(heartbeat_interval)
        others = self.store.find_predecessors(pump_id=info.id, since=since)
        return take_over(
            others,
            started_at=info.started_at,
            heartbeat_interval=heartbeat_interval,
            lease_silence=self.store.measure_lease_silence(pump_id=info.id),
            now=now,
        )

    def register(self) -> None:
        """Write this pump's row in the table of pumps. Raises ``StoreError``.

        A running pump does this again if its row is missing, as after a restore. So this is also
        where it finds that the database now belongs to another environment.
        """
        try:
            self.store.check_environment(get_config().environment, remember=True)
        except ConfigurationError as error:
            raise StoreBroken(str(error)) from None
        sent_at = self._clock.mark()
        database_clock = self.store.register(self._info, now=self._clock.now())
        received_at = self._clock.mark()
        if not self._clock.observe(database_clock, sent_at=sent_at, received_at=received_at):
            self._measure()

    def ask(self, command: c.StoreCommand) -> e.Event:
        """Run one database command, and return the event for its answer or its failure."""
        try:
            event = self._execute(command)
        except (StoreUnavailable, StoreBroken) as error:
            return self._fault((command,), error)
        self._vitals.note_answer(command)
        return event

    def turn(
        self, turn: Turn
    ) -> tuple[e.ReportReturned | e.StoreFaulted, e.Claimed | e.StoreFaulted | None]:
        """Record outcomes and claim jobs in one round trip. Return an event for each of the two.

        If both fail, the first event covers both, and the second is ``None``.
        """
        report, claim = turn.report, turn.claim
        try:
            outcomes = self._prepare_report(report.outcomes)
            sent_at, now = self._clock.mark(), self._clock.now()
            reported, claimed = self.store.turn(outcomes, claim.request, now=now)
            self._observe_clock(claimed, sent_at=sent_at)
        except TurnFailed as error:
            self._vitals.note_answer(report)
            return (
                self._report_returned(report, error.answer),
                self._fault((claim,), error.fault),
            )
        except (StoreUnavailable, StoreBroken) as error:
            return self._fault((report, claim), error), None
        self._vitals.note_answer(report)
        self._vitals.note_answer(claim)
        return self._report_returned(report, reported), e.Claimed(answer=claimed)

    def retire(self, *, problem: str, status: PumpStatus | None = None) -> None:
        """Record in the table of pumps that this pump has ended. Raises ``StoreError``."""
        self.store.retire(
            pump_id=self._info.id, problem=problem, status=status, now=self._clock.now()
        )
        self._count_attempts()

    def _prepare_report(self, outcomes: Sequence[Outcome]) -> Sequence[Outcome]:
        """Store the results of Celery's tasks, and return the outcomes that are ready to report.

        An outcome is left out if its result could not be stored.
        """
        if self._progress.results or self._locked:
            self._write_results(outcomes)
            outcomes = [each for each in outcomes if each.lease_id not in self._locked]
        return without_details(self._progress.attach(outcomes), history=self._history)

    def _write_results(self, outcomes: Sequence[Outcome]) -> None:
        """Store new results of Celery's tasks, and retry those of ``outcomes`` that met a lock."""
        new = self._progress.results or []
        count = len(new)  # Workers may append more meanwhile.
        again = [self._locked[each.lease_id] for each in outcomes if each.lease_id in self._locked]
        locked = self.store.write_successes([*again, *new[:count]])
        del new[:count]
        for each in again:
            self._locked.pop(each.lease_id, None)
        self._locked |= {each.lease_id: each for each in locked}

    def _report_returned(
        self, report: c.Report | c.Release, answer: ReportAnswer
    ) -> e.ReportReturned:
        """Return the event for ``answer``, marking unsent outcomes as busy so they are retried."""
        if self._locked:
            waiting = [each.lease_id for each in report.outcomes if each.lease_id in self._locked]
            busy = [Reported(lease_id, Verdict.BUSY) for lease_id in waiting]
            answer = replace(answer, rows=(*answer.rows, *busy))
        return e.ReportReturned(answer=answer)

    def _execute(self, command: c.StoreCommand) -> e.Event:
        sent_at, now = self._clock.mark(), self._clock.now()
        store = self.store
        match command:
            case c.Claim():
                claimed = store.claim(command.request, now=now)
                return e.Claimed(answer=self._observe_clock(claimed, sent_at=sent_at))
            case c.Report() | c.Release():
                reported = store.report(self._prepare_report(command.outcomes), now=now)
                self._observe_clock(reported, sent_at=sent_at)
                return self._report_returned(command, reported)
            case c.Heartbeat():
                return self._beat(command, now=now, sent_at=sent_at)
            case c.LoadSchedules() | c.LoadDueSchedules() | c.EnqueueRuns():
                return self._execute_schedules(command, now=now, sent_at=sent_at)
            case _:
                swept = self._sweep(command, now=now)
                return e.Swept(answer=self._observe_clock(swept, sent_at=sent_at))

    def _sweep(self, command: c.Sweep, *, now: datetime) -> SweepAnswer:
        store = self.store
        match command:
            case c.Recover():
                return store.recover(pump_id=self._info.id, held=command.held, now=now)
            case c.Dispose():
                answer = store.dispose(pumps=command.pumps, now=now)
                for pump_id in command.pumps:
                    # Retire them last: while their leases exist, the next node must find them too.
                    store.retire(pump_id=pump_id, problem=DIED, now=now)
                return answer
            case c.ExpireLeases():
                return store.expire_leases(limit=command.limit, now=now)
            case c.Settle():
                return store.settle(limit=command.limit, now=now)
            case c.Purge():
                return store.purge(limit=command.limit, now=now)

    def _execute_schedules(
        self, command: c.ScheduleCommand, *, now: datetime, sent_at: float
    ) -> e.Event:
        if isinstance(command, c.LoadDueSchedules):
            due = self.store.load_due_schedules(command.query, now=now)
            if not due.schedules:
                self._vitals.note_no_due_schedules()
            return e.SchedulesLoaded(answer=self._observe_clock(due, sent_at=sent_at))
        if isinstance(command, c.LoadSchedules):
            loaded = self.store.load_schedules(after=command.after, limit=command.limit)
            return e.SchedulesLoaded(answer=self._observe_clock(loaded, sent_at=sent_at))
        enqueued = self.store.enqueue_runs(command.decisions, now=now)
        return e.RunsEnqueued(answer=self._observe_clock(enqueued, sent_at=sent_at))

    def _beat(self, command: c.Heartbeat, *, now: datetime, sent_at: float) -> e.Event:
        beat = Beat(
            pump_id=self._info.id,
            leases=command.leases,
            lease_duration=self._info.lease_duration,
            # The rates of a status count from the one before, so only ask for one that is stored.
            status=self._status() if command.renews else PumpStatus(),
            progress=self._progress.take(),
            logs=self._progress.take_logs(),
            renews=command.renews,
        )
        try:
            answer = self._observe_clock(self.store.heartbeat(beat, now=now), sent_at=sent_at)
            if not answer.registered:
                self.register()
        except (StoreUnavailable, StoreBroken):
            self._progress.put_back(beat.progress, beat.logs)
            raise
        if not answer.stored:
            self._progress.put_back(beat.progress, beat.logs)
        if command.renews:
            self._progress.keep_only(command.leases)
            for lease_id in self._locked.keys() - command.leases:
                del self._locked[lease_id]
            self._count_attempts()
        return e.HeartbeatReturned(answer=answer)

    def _count_attempts(self) -> None:
        """Store the counts of ended attempts. Keep them if the database is unavailable."""
        counts = self._tally.take()
        if not counts:
            return
        try:
            self.store.add_attempts(counts)
        except StoreUnavailable as error:
            self.store.drop()
            self._tally.put_back(counts)
            logger.debug("could not store the counts of attempts, retrying: %s", error)
        except StoreBroken:
            logger.exception("could not store the counts of %d attempts", len(counts))

    def _observe_clock(self, answer: Answer, *, sent_at: float) -> Answer:
        """Adjust the pump's clock to the time in ``answer``, and return ``answer``."""
        received_at = self._clock.mark()
        self._vitals.count_call(seconds=received_at - sent_at)
        if not self._clock.observe(answer.clock, sent_at=sent_at, received_at=received_at):
            self._measure()
        return answer

    def _measure(self) -> None:
        """Read the database's clock again and follow it, after a suspend or a clock change."""
        before = self._clock.now()
        for _ in range(_MEASUREMENTS):
            sent_at = self._clock.mark()
            database_clock = self.store.register(self._info, now=self._clock.now())
            received_at = self._clock.mark()
            self._clock.adopt(database_clock, sent_at=sent_at, received_at=received_at)
            if received_at - sent_at < _QUICK_SECONDS:
                break
        self._vitals.clock_moved(self._clock.now() - before)

    def _fault(self, commands: tuple[c.StoreCommand, ...], error: Exception) -> e.StoreFaulted:
        # Maintenance backs off instead. If the tables are broken, the next heartbeat fails too.
        fatal = not (
            isinstance(error, StoreUnavailable) or isinstance(commands[0], c.UpkeepCommand)
        )
        if not fatal:
            self.store.drop()
        self._vitals.note_fault(commands, str(error))
        return e.StoreFaulted(commands=commands, problem=str(error), fatal=fatal)


def merge_turns(commands: Sequence[c.Command]) -> list[c.Command | Turn]:
    """Return ``commands``, joining each ``Report`` and a ``Claim`` after it into one round trip."""
    plan: list[c.Command | Turn] = []
    for command in commands:
        last = plan[-1] if plan else None
        if isinstance(command, c.Claim) and isinstance(last, c.Report):
            plan[-1] = Turn(report=last, claim=command)
        else:
            plan.append(command)
    return plan


def lost_leases(event: e.Event) -> tuple[UUID, ...]:
    """Return the IDs of the leases that the database's answer in ``event`` reports as lost."""
    match event:
        case e.ReportReturned(answer=answer):
            return tuple(row.lease_id for row in answer.rows if row.verdict is Verdict.STALE)
        case e.HeartbeatReturned(answer=answer):
            lost = LeaseHealth.LOST
            return tuple(one.lease_id for one in answer.renewals if one.health is lost)
        case _:
            return ()
