"""Runs the commands of a pump's ``Driver`` on the store, and turns each result into an event.

On the way out, reports and heartbeats get what the driver does not know of: each attempt's progress
and its evidence. On the way back, each response corrects the pump's clock and updates its health. A
failed call becomes a ``StoreFaulted`` event.
"""

from collections.abc import Callable, Iterable, Sequence
from datetime import datetime, timedelta
from typing import Final, Protocol
from uuid import UUID

from django.conf import settings
from msgspec import Struct
from msgspec.structs import replace

from backwave_django.conf import get_config
from backwave_django.core.contract import ClaimFailedAfterReport, ReportResult, Store, SweepResult
from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.driver.handover import (
    EarlierPump,
    build_registered_event,
    earlier_pump_lookback,
)
from backwave_django.core.errors import ConfigurationError, StoreBroken, StoreUnavailable
from backwave_django.core.lifecycle.attempt_counts import AttemptCount
from backwave_django.core.lifecycle.leases import (
    DEBUG_KEY,
    ENVIRONMENT_KEY,
    PUMP_DIED_MESSAGE,
    HeartbeatRequest,
    PumpInfo,
    PumpStatus,
    RenewalStatus,
)
from backwave_django.core.lifecycle.outcomes import (
    Outcome,
    OutcomeKind,
    ReportedOutcome,
    ReportStatus,
    strip_failure_details,
)
from backwave_django.logs import SafeLogger
from backwave_django.pumps.clock import Clock
from backwave_django.pumps.pump.evidence import EvidenceCollector
from backwave_django.pumps.pump.health import HealthTracker
from backwave_django.pumps.reporting.counts import AttemptCounter
from backwave_django.pumps.reporting.deferred_writes import DeferredWrites
from backwave_django.pumps.reporting.progress import ProgressBuffer
from backwave_django.store.declared_retention import RetentionRecorder
from backwave_django.store.sql.faults import is_access_error, is_privilege_error

logger = SafeLogger("backwave.pump")

_MAX_CLOCK_MEASUREMENTS: Final = 3
_MAX_CLOCK_ROUND_TRIP_SECONDS: Final = 1.0


class PumpStore(Store, Protocol):
    """The database operations of one pump, on a connection that only this pump uses."""

    def close(self) -> None:
        """Close the connection permanently."""

    def drop(self) -> None:
        """Forget a connection that may be broken; the next call opens a new one."""

    def limit_lock_wait(self, seconds: float | None) -> None:
        """Wait at most ``seconds`` for a lock that a job may hold.

        ``None`` removes the limit.
        """

    def may_hold_shutdown_lock(self) -> bool:
        """Return false once it is certain that this pump gets no shutdown lock."""

    def make_unroutable_jobs_due(self, queues: Sequence[str], *, now: datetime) -> None:
        """Make due the jobs of ``queues`` that are waiting because no pump could run them."""

    def list_recently_seen_pumps(self, *, pump_id: UUID, since: datetime) -> list[EarlierPump]:
        """Return the times of the other pumps that were seen after ``since``."""

    def measure_time_since_leases_expired(self, *, pump_id: UUID) -> timedelta:
        """Return for how long other pumps have been sending heartbeats since all leases expired."""

    def check_environment(self, name: str | None, *, remember: bool) -> bool:
        """Raise ``ConfigurationError`` if the database belongs to another environment.

        Returns whether ``name`` is still to be stored.
        """

    def add_attempt_counts(self, counts: Iterable[AttemptCount]) -> None:
        """Add ``counts`` to the stored statistics of ended attempts."""


class ResponseWithClock(Protocol):
    """A response that includes the database's time."""

    @property
    def clock(self) -> datetime:
        """The database's clock, read while the response was built."""


class ReportAndClaim(Struct, frozen=True, kw_only=True):
    """A report of outcomes and the claim that follows it, sent in one round trip."""

    report: c.Report
    claim: c.Claim


class StoreClient:
    """Runs one pump's database commands and returns events.

    Only the pump's thread uses it.
    """

    def __init__(
        self,
        *,
        store: PumpStore,
        clock: Clock,
        info: PumpInfo,
        health_tracker: HealthTracker,
        status: Callable[[], PumpStatus],
        progress: ProgressBuffer,
        attempt_counter: AttemptCounter,
        deferred_writes: DeferredWrites | None = None,
        on_first_connect: Callable[[PumpStore, datetime], object] | None = None,
        evidence: EvidenceCollector | None = None,
    ) -> None:
        self.store = store
        self._clock = clock
        self._environment = get_config().environment
        debug = str(bool(settings.DEBUG))
        named = {} if self._environment is None else {ENVIRONMENT_KEY: self._environment}
        self._info = replace(info, settings={**info.settings, **named, DEBUG_KEY: debug})
        self._health = health_tracker
        self._get_status = status
        self._evidence = evidence or EvidenceCollector()
        self._progress = progress
        self._attempt_counter = attempt_counter
        self._on_connect = on_first_connect
        self._history = get_config().history
        self._must_store_environment = False
        #: Since when each kind of command has been refused for lack of a privilege or a table.
        self._refused_since: dict[type[c.StoreCommand], float] = {}
        self._deferred_writes = deferred_writes or DeferredWrites()
        self._retention_recorder: RetentionRecorder | None = None

    def start(self) -> None:
        """Register the pump, and retry jobs that no pump could run. Raises ``StoreError``."""
        self.register()
        self._retention_recorder = RetentionRecorder()
        self._record_retention_of_new_types()
        self.store.make_unroutable_jobs_due(self._info.queues, now=self._clock.now())
        if self._on_connect is not None:
            self._on_connect(self.store, self._clock.now())
            self._on_connect = None

    def _record_retention_of_new_types(self) -> None:
        """Tell other pumps how long to keep our jobs. A task may be imported at its first job."""
        if self._retention_recorder is not None:
            self._retention_recorder.record_new_types(self.store, now=self._clock.now())

    def read_earlier_pumps_state(self, *, heartbeat_interval: timedelta) -> e.Registered:
        """Return what this pump learns from the pumps before it. Raises ``StoreError``."""
        info = self._info
        now = self._clock.now()
        since = now - earlier_pump_lookback(
            heartbeat_interval=heartbeat_interval, lease_duration=info.lease_duration
        )
        predecessors = self.store.list_recently_seen_pumps(pump_id=info.id, since=since)
        return build_registered_event(
            predecessors,
            started_at=info.started_at,
            heartbeat_interval=heartbeat_interval,
            lease_silence=self.store.measure_time_since_leases_expired(pump_id=info.id),
            now=now,
        )

    def register(self) -> None:
        """Write this pump's row in the table of pumps. Raises ``StoreError``.

        A running pump does this again if its row is missing, as after a restore. So this is also
        where it finds that the database now belongs to another environment.
        """
        self._check_environment()
        if self._must_store_environment:
            logger.warning(
                "the database gets its name once all pumps without ENVIRONMENT have stopped"
            )
        sent_at = self._clock.monotonic()
        database_clock = self.store.register(self._info, now=self._clock.now())
        received_at = self._clock.monotonic()
        if not self._clock.try_adjust_to_database_time(
            database_clock, sent_at=sent_at, received_at=received_at
        ):
            self._resync_clock()

    def _check_environment(self) -> None:
        """Check that the database belongs to our environment, and store its name if it has none.

        The name cannot be stored while pumps without ``ENVIRONMENT`` are running, so heartbeats
        then try again. Raises ``StoreBroken`` if the database belongs to another environment.
        """
        try:
            self._must_store_environment = self.store.check_environment(
                self._environment, remember=True
            )
        except ConfigurationError as error:
            raise StoreBroken(str(error)) from None

    def run_command(self, command: c.StoreCommand) -> e.Event:
        """Run one database command, and return the event for its result or its failure."""
        try:
            event = self._execute_command(command)
        except (StoreUnavailable, StoreBroken) as error:
            return self._handle_store_error((command,), error)
        self._record_success(command)
        return event

    def run_report_and_claim(
        self, request: ReportAndClaim
    ) -> tuple[e.ReportReturned | e.StoreFaulted, e.Claimed | e.StoreFaulted | None]:
        """Record outcomes and claim jobs in one round trip. Return an event for each of the two.

        If both fail, the first event covers both, and the second is ``None``.
        """
        report = request.report
        claim = request.claim
        try:
            outcomes = self._outcomes_ready_to_report(report.outcomes)
            sent_at = self._clock.monotonic()
            now = self._clock.now()
            reported, claimed = self.store.report_and_claim(outcomes, claim.request, now=now)
            self._sync_clock_from_response(claimed, sent_at=sent_at)
        except ClaimFailedAfterReport as error:
            self._record_success(report)
            return (
                self._build_report_event(report, error.answer),
                self._handle_store_error((claim,), error.fault),
            )
        except (StoreUnavailable, StoreBroken) as error:
            return self._handle_store_error((report, claim), error), None
        self._record_success(report)
        self._record_success(claim)
        return self._build_report_event(report, reported), e.Claimed(answer=claimed)

    def retire(self, *, problem: str, status: PumpStatus | None = None) -> None:
        """Record in the table of pumps that this pump has ended. Raises ``StoreError``."""
        self.store.retire(
            pump_id=self._info.id, problem=problem, status=status, now=self._clock.now()
        )
        self._flush_attempt_counts()
        self._record_retention_of_new_types()

    def _outcomes_ready_to_report(self, outcomes: Sequence[Outcome]) -> Sequence[Outcome]:
        """Store the values that jobs have left for the pump to write, and return the outcomes.

        An example is the result of a Celery task. An outcome is left out until its value is stored.
        Otherwise, if the pump died in between, the job would have succeeded without a result.
        """
        # A pump releases the job for which it has just imported a type with a retention.
        if any(outcome.kind is OutcomeKind.RELEASED for outcome in outcomes):
            self._record_retention_of_new_types()
        ready = self._deferred_writes.flush(self.store, outcomes)
        return self._add_evidence(self._progress.attach_progress(ready))

    def _add_evidence(self, outcomes: Sequence[Outcome]) -> Sequence[Outcome]:
        return strip_failure_details(self._evidence.attach(outcomes), history=self._history)

    def _build_report_event(
        self, report: c.Report | c.Release, result: ReportResult
    ) -> e.ReportReturned:
        """Count the calls of a report, and return the event for its result.

        Outcomes that were not sent are marked as busy, so that they are retried.
        """
        for call in report.calls:
            self._attempt_counter.count_call(call)
        if waiting := self._deferred_writes.waiting_leases:
            busy = [
                ReportedOutcome(outcome.lease_id, ReportStatus.BUSY)
                for outcome in report.outcomes
                if outcome.lease_id in waiting
            ]
            result = replace(result, rows=(*result.rows, *busy))
        return e.ReportReturned(answer=result)

    def _execute_command(self, command: c.StoreCommand) -> e.Event:
        sent_at = self._clock.monotonic()
        now = self._clock.now()
        store = self.store
        match command:
            case c.Claim():
                claimed = store.claim(command.request, now=now)
                return e.Claimed(answer=self._sync_clock_from_response(claimed, sent_at=sent_at))
            case c.RequestPermits():
                permits = store.grant_permits(command.request, now=now)
                self._sync_clock_from_response(permits, sent_at=sent_at)
                return e.PermitsReturned(answer=permits)
            case c.StartTrials():
                trials = store.start_trials(command.request, now=now)
                self._sync_clock_from_response(trials, sent_at=sent_at)
                return e.TrialsReturned(answer=trials)
            case c.Report() | c.Release():
                reported = store.report(self._outcomes_ready_to_report(command.outcomes), now=now)
                self._sync_clock_from_response(reported, sent_at=sent_at)
                return self._build_report_event(command, reported)
            case c.Heartbeat():
                return self._send_heartbeat(command, now=now, sent_at=sent_at)
            case c.LoadSchedules() | c.LoadDueSchedules() | c.EnqueueRuns():
                return self._execute_schedule_command(command, now=now, sent_at=sent_at)
            case _:
                swept = self._run_sweep(command, now=now)
                return e.SweepReturned(
                    answer=self._sync_clock_from_response(swept, sent_at=sent_at)
                )

    def _run_sweep(self, command: c.Sweep, *, now: datetime) -> SweepResult:
        store = self.store
        match command:
            case c.ReleaseUnknownLeases():
                return store.release_unknown_leases(
                    pump_id=self._info.id, held=command.held, now=now
                )
            case c.ExpireDeadPumpLeases():
                result = store.expire_dead_pump_leases(pumps=command.pumps, now=now)
                for pump_id in command.pumps:
                    # Retire them last: while their leases exist, the next node must find them too.
                    store.retire(pump_id=pump_id, problem=PUMP_DIED_MESSAGE, now=now)
                return result
            case c.ReleaseKilledPumpLeases():
                return store.release_killed_pump_leases(
                    outage_ended_at=command.outage_ended_at, declared=command.declared, now=now
                )
            case c.ExpireLeases():
                return store.expire_leases(limit=command.limit, now=now)
            case c.SettleJobs():
                return store.settle(limit=command.limit, now=now)
            case c.Purge():
                return store.purge(limit=command.limit, now=now)

    def _execute_schedule_command(
        self, command: c.ScheduleCommand, *, now: datetime, sent_at: float
    ) -> e.Event:
        if isinstance(command, c.LoadDueSchedules):
            due = self.store.load_due_schedules(command.query, now=now)
            if not due.schedules:
                self._health.clear_scheduling_error()
            return e.SchedulesLoaded(answer=self._sync_clock_from_response(due, sent_at=sent_at))
        if isinstance(command, c.LoadSchedules):
            loaded = self.store.load_schedules(after=command.after, limit=command.limit)
            return e.SchedulesLoaded(answer=self._sync_clock_from_response(loaded, sent_at=sent_at))
        enqueued = self.store.enqueue_runs(command.decisions, now=now)
        return e.RunsEnqueued(answer=self._sync_clock_from_response(enqueued, sent_at=sent_at))

    def _send_heartbeat(self, command: c.Heartbeat, *, now: datetime, sent_at: float) -> e.Event:
        request = HeartbeatRequest(
            pump_id=self._info.id,
            leases=command.leases,
            lease_duration=self._info.lease_duration,
            # Building a status resets its rate counters, and only a renewing heartbeat stores one.
            status=self._get_status() if command.renews else PumpStatus(),
            progress=self._progress.take(),
            logs=self._progress.take_logs(),
            stacks=self._evidence.take_stacks(renews_leases=command.renews),
            timeouts=tuple(self._add_evidence(command.timeouts)),
            in_transaction=frozenset(
                each.lease_id
                for each in command.timeouts
                if self._evidence.find_own_transaction(each.lease_id)
            ),
            renews=command.renews,
            is_stopping=command.is_stopping,
        )
        try:
            result = self._sync_clock_from_response(
                self.store.heartbeat(request, now=now), sent_at=sent_at
            )
            if not result.registered:
                self.register()
            # A heartbeat also requests a drain if the database belongs to another environment. The
            # check would then raise, and halt a pump that should drain.
            elif self._must_store_environment and command.renews and not result.drain_requested:
                self._check_environment()
            if command.renews:
                self._record_retention_of_new_types()
        except StoreUnavailable, StoreBroken:
            self._put_back(request)
            raise
        # The heartbeat has worked, but could not write the progress, the log lines or the stacks.
        if not result.stored:
            self._put_back(request)
        if command.renews:
            self._progress.keep_only(command.leases)
            self._evidence.keep_only(command.leases)
            self._deferred_writes.keep_only(command.leases)
            self._flush_attempt_counts()
        return e.HeartbeatReturned(answer=result)

    def _put_back(self, request: HeartbeatRequest) -> None:
        self._progress.put_back(request.progress, request.logs)
        self._evidence.put_back(request.stacks)

    def _flush_attempt_counts(self) -> None:
        """Store the counts of ended attempts. Keep them if the database is unavailable."""
        counts = self._attempt_counter.take()
        if not counts:
            return
        try:
            self.store.add_attempt_counts(counts)
        except StoreUnavailable as error:
            self.store.drop()
            self._attempt_counter.put_back(counts)
            logger.debug("could not store the counts of attempts, retrying: %s", error)
        except StoreBroken:
            logger.exception("could not store the counts of %d attempts", len(counts))

    def _sync_clock_from_response[ResponseT: ResponseWithClock](
        self, response: ResponseT, *, sent_at: float
    ) -> ResponseT:
        """Adjust the pump's clock to the time in ``response``, and return ``response``."""
        received_at = self._clock.monotonic()
        self._health.record_database_call(seconds=received_at - sent_at)
        if not self._clock.try_adjust_to_database_time(
            response.clock, sent_at=sent_at, received_at=received_at
        ):
            self._resync_clock()
        return response

    def _resync_clock(self) -> None:
        """Read the database's clock again and follow it, after a suspend or a clock change.

        The store has no call that only reads the clock. Registering returns the time, and is safe
        to repeat. A slow response says little about when the clock was read, so it is tried again.
        """
        before = self._clock.now()
        for _ in range(_MAX_CLOCK_MEASUREMENTS):
            sent_at = self._clock.monotonic()
            database_clock = self.store.register(self._info, now=self._clock.now())
            received_at = self._clock.monotonic()
            self._clock.set_to_database_time(
                database_clock, sent_at=sent_at, received_at=received_at
            )
            if received_at - sent_at < _MAX_CLOCK_ROUND_TRIP_SECONDS:
                break
        self._health.log_clock_shift(self._clock.now() - before)

    def _handle_store_error(
        self, commands: tuple[c.StoreCommand, ...], error: Exception
    ) -> e.StoreFaulted:
        # A fatal error halts the pump. A failed maintenance command only backs off, because if the
        # tables are broken, the next heartbeat fails too.
        fatal = not (
            isinstance(error, StoreUnavailable)
            or isinstance(commands[0], c.MaintenanceCommand)
            or self._may_be_credential_rotation(commands[0], error)
        )
        if not fatal:
            self.store.drop()
        self._health.record_store_failure(commands, str(error))
        return e.StoreFaulted(commands=commands, problem=str(error), fatal=fatal)

    def _may_be_credential_rotation(self, command: c.StoreCommand, error: Exception) -> bool:
        """Return whether ``error`` may only mean that the database user has been replaced.

        If so, the pump reconnects instead of halting. It does that once for a missing table. For a
        missing privilege, it keeps trying for a lease duration, because the new credentials may
        reach this process only after the old ones were revoked.
        """
        if not is_access_error(error):
            return False
        now = self._clock.monotonic()
        if type(command) not in self._refused_since:
            self._refused_since[type(command)] = now
            return True
        refused_for = now - self._refused_since[type(command)]
        return is_privilege_error(error) and refused_for < self._info.lease_duration.total_seconds()

    def _record_success(self, command: c.StoreCommand) -> None:
        self._health.record_store_success(command)
        if self._refused_since:
            self._refused_since.pop(type(command), None)


def merge_reports_with_claims(commands: Sequence[c.Command]) -> list[c.Command | ReportAndClaim]:
    """Return ``commands`` with adjacent reports and claims merged.

    Each ``Report`` and the ``Claim`` directly after it then take one round trip.
    """
    merged: list[c.Command | ReportAndClaim] = []
    for command in commands:
        previous = merged[-1] if merged else None
        if isinstance(command, c.Claim) and isinstance(previous, c.Report):
            merged[-1] = ReportAndClaim(report=previous, claim=command)
        else:
            merged.append(command)
    return merged


def extract_lost_lease_ids(event: e.Event) -> tuple[UUID, ...]:
    """Return the IDs of the leases that the store's result in ``event`` reports as lost."""
    match event:
        case e.ReportReturned(answer=answer):
            return tuple(row.lease_id for row in answer.rows if row.verdict is ReportStatus.STALE)
        case e.HeartbeatReturned(answer=answer):
            lost = RenewalStatus.LOST
            return tuple(renewal.lease_id for renewal in answer.renewals if renewal.health is lost)
        case _:
            return ()
