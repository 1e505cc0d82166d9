"""The pump: the loop around one driver. It runs commands and decides nothing.

One thread owns the driver, the reading end of the inbox and the connection to the store. Other
threads only put events into the inbox.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from datetime import datetime
from typing import Final
from uuid import UUID

from django.db import connections
from msgspec import Struct
from msgspec.structs import replace

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.driver.driver import Driver
from backwave_django.core.driver.recorder import FlightRecorder
from backwave_django.core.errors import StoreError, StoreUnavailable
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.leases import (
    PUMP_FINISHING_MESSAGE,
    PumpInfo,
    PumpStatus,
)
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.runner import AttemptRunner
from backwave_django.pumps.clock import Clock
from backwave_django.pumps.event_loop.loops import EventLoops
from backwave_django.pumps.identity import LOCAL_PUMP_IDS
from backwave_django.pumps.pump.health import HealthTracker
from backwave_django.pumps.pump.inbox import Inbox
from backwave_django.pumps.pump.loop import PumpLoop
from backwave_django.pumps.pump.recordings import save_recording
from backwave_django.pumps.pump.store_client import (
    PumpStore,
    StoreClient,
)
from backwave_django.pumps.pump.workers import Workers
from backwave_django.pumps.reporting.counts import AttemptCounter
from backwave_django.pumps.reporting.deferred_writes import DeferredWrites
from backwave_django.pumps.reporting.progress import ProgressBuffer

logger = SafeLogger("backwave.pump")


#: How many jobs a log line names.
_MAX_JOBS_PER_LOG_LINE: Final = 10
_WILL_BE_DEAD_LETTERED_MESSAGE: Final = "they are at_most_once and will be dead-lettered"
_MAY_RUN_AGAIN_MESSAGE: Final = "they will run again unless they are at_most_once"
#: How long a stopping pump waits for jobs whose results no longer count.
_CANCELLED_JOBS_WAIT_SECONDS: Final = 0.5


class PumpExit(Struct, frozen=True, kw_only=True):
    """How a pump ended.

    ``problem`` is empty unless an error stopped it. ``abandoned`` counts job functions that still
    run, and ``unrecorded`` counts outcomes that were not stored.
    """

    problem: str = ""
    abandoned: int = 0
    unrecorded: int = 0


class Pump:
    """A thread that claims and runs jobs, as its decision logic (``Driver``) commands.

    ``on_first_connect`` is called once, with the pump's store, when the database first responds.
    ``ended`` is called with the pump, on the pump's thread, when it has stopped. ``exit_result``
    then holds the result.
    """

    def __init__(
        self,
        *,
        name: str,
        config: DriverConfig,
        info: PumpInfo,
        open_store: Callable[[], PumpStore],
        clock: Clock,
        attempts: AttemptRunner,
        inbox: Inbox,
        progress: ProgressBuffer,
        deferred_writes: DeferredWrites,
        attempt_counter: AttemptCounter,
        loops: EventLoops,
        ended: Callable[[Pump], object],
        on_first_connect: Callable[[PumpStore, datetime], object] | None = None,
        new_workers: Callable[..., Workers] = Workers,
    ) -> None:
        self.name = name
        self.config = config
        self.info = info
        self.inbox = inbox
        self.attempts = attempts
        self.dead_lettered_by_shutdown: Final[set[UUID]] = set()
        self.exit_result: PumpExit | None = None
        self.health_tracker = HealthTracker(
            name=name, clock=clock, heartbeat_interval=config.heartbeat_interval
        )
        #: The pump's driver, once the pump has registered.
        self.driver: Driver | None = None
        self.recorder: FlightRecorder | None = None
        self._clock = clock
        self._open_store = open_store
        self._progress = progress
        self._deferred_writes = deferred_writes
        self._attempt_counter = attempt_counter
        self._on_exit = ended
        self._on_connect = on_first_connect
        self._workers = new_workers(
            name=name,
            pump_id=info.id,
            size=config.pool_size,
            attempts=attempts,
            inbox=inbox,
            loops=loops,
        )
        self._thread = threading.Thread(target=self._run_thread, name=name, daemon=True)

    def start(self) -> None:
        """Start the pump's thread.

        That thread calls the ``ended`` callback when the pump stops.
        """
        self._thread.start()

    def drain(self) -> None:
        """Ask the pump to finish its running jobs and stop. Safe in a signal handler."""
        self.inbox.put(e.DrainRequested())

    def allow_exit(self) -> None:
        """Tell an embedded pump that its process will end as soon as it has stopped."""
        self.inbox.put(e.ProcessExiting())

    def finish(self, *, when_idle: bool) -> None:
        """Ask the pump to stop claiming, now or ``when_idle``, and to end after its last job."""
        if not when_idle:
            self._workers.exits_after_running_jobs = True
        self.inbox.put(e.FinishRequested(when_idle=when_idle))

    @property
    def has_started_any_job(self) -> bool:
        """Whether the pump has begun a job."""
        return self._workers.has_started_any_job

    @property
    def executing(self) -> int:
        """How many jobs the workers are running."""
        return self._workers.executing

    @property
    def assignments(self) -> tuple[Assignment, ...]:
        """All attempts that are still running. Safe from any thread."""
        return self._workers.assignments()

    @property
    def running_jobs(self) -> list[LeasedJob]:
        """The running jobs whose results still count. Safe from any thread."""
        return [each.job for each in self.assignments if each.is_result_valid]

    @property
    def may_hold_at_most_once_job(self) -> bool:
        """Whether such a job runs, or may have an unrecorded outcome. Safe from any thread."""
        return any(job.at_most_once for job in self._workers.recent_jobs())

    def sample_stacks(self) -> None:
        """Sample long-running attempts. Call it every second, from a thread that runs no job."""
        self._workers.evidence.sample(self.assignments, now=self._clock.now())

    def join(self, *, seconds: float) -> None:
        """Wait up to ``seconds`` for the pump's thread to end."""
        self._thread.join(seconds)

    def _run_thread(self) -> None:
        LOCAL_PUMP_IDS.add(self.info.id)
        try:
            client = StoreClient(
                store=self._open_store(),
                clock=self._clock,
                info=self.info,
                health_tracker=self.health_tracker,
                status=self._build_status,
                progress=self._progress,
                deferred_writes=self._deferred_writes,
                attempt_counter=self._attempt_counter,
                on_first_connect=self._on_connect,
                evidence=self._workers.evidence,
            )
            try:
                if first_events := self._register_with_retries(client):
                    PumpLoop(
                        pump=self, client=client, workers=self._workers, clock=self._clock
                    ).run(first_events)
                else:
                    self.exit_result = PumpExit()
            except Exception as error:
                logger.exception("%s: halted by an unexpected error", self.name)
                self._halt(client, f"{type(error).__name__}: {error}")
            finally:
                self._workers.close()
                client.store.close()
        except Exception as error:
            logger.exception("%s: halted", self.name)
            self.exit_result = self.exit_result or PumpExit(
                problem=f"{type(error).__name__}: {error}"
            )
        finally:
            self.health_tracker.over = True
            LOCAL_PUMP_IDS.discard(self.info.id)
            try:
                connections.close_all()
            finally:
                self._on_exit(self)

    def _register_with_retries(self, client: StoreClient) -> list[e.Event]:
        """Add the pump to the table of pumps, retrying during an outage.

        Returns the pump's first events, or none if a shutdown is requested meanwhile.
        """
        heartbeat = c.Heartbeat(leases=())  # counts as contact for the health tracker
        deferred_events: list[e.Event] = []
        while True:
            try:
                client.start()
                registered = client.read_earlier_pumps_state(
                    heartbeat_interval=self.config.heartbeat_interval
                )
            except StoreUnavailable as error:
                client.store.drop()
                self.health_tracker.record_store_failure((heartbeat,), str(error))
            else:
                self.health_tracker.record_store_success(heartbeat)
                queues = ", ".join(self.config.queues)
                logger.info(
                    "%s: started with %d %s, serving %s",
                    self.name,
                    self.config.pool_size,
                    "slot" if self.config.pool_size == 1 else "slots",
                    queues,
                )
                return e.merge_events([registered, *deferred_events, *self.inbox.take()])
            deferred_events += self.inbox.wait(seconds=self.config.poll_interval.total_seconds())
            if any(isinstance(event, e.DrainRequested) for event in deferred_events):
                return []

    def end(self, command: c.Halt | c.Exit, *, client: StoreClient) -> None:
        """Stop the pump and record its end.

        ``Halt`` is a stop after an error, and ``Exit`` is a normal one.
        """
        match command:
            case c.Halt(reason=reason):
                logger.error("%s: halted: %s", self.name, reason)
                self._halt(client, reason)
            case c.Exit(abandoned=abandoned, unrecorded=unrecorded):
                if abandoned:
                    abandoned = min(abandoned, self._wait_and_count_running_jobs())
                if abandoned or unrecorded:
                    self.log_unfinished_jobs()
                self.exit_result = PumpExit(abandoned=abandoned, unrecorded=unrecorded)
                self._record_pump_stopped(client, problem="")

    def _wait_and_count_running_jobs(self) -> int:
        """Return how many cancelled jobs still run, after giving them a moment to stop."""
        deadline = self._clock.monotonic() + _CANCELLED_JOBS_WAIT_SECONDS
        while self._workers.assignments() and (seconds := deadline - self._clock.monotonic()) > 0:
            self.inbox.wait(seconds=seconds)
        return len(self._workers.assignments())

    def log_unfinished_jobs(self) -> None:
        """Log the jobs that still run at the exit, and those whose outcome was not recorded."""
        running = {assignment.job.job_id: assignment for assignment in self._workers.assignments()}
        jobs_by_consequence: dict[str, list[str]] = {}
        for job_id, assignment in running.items():
            name = f"{assignment.job.wire_name} {job_id}"
            if job_id in self.dead_lettered_by_shutdown:
                fate = "they were dead-lettered"
            else:
                fate = _describe_unfinished_job_fate(assignment, now=self._clock.now())
            jobs_by_consequence.setdefault(fate, []).append(name)
        for job_id in self.driver.unrecorded_job_ids if self.driver is not None else ():
            if job_id not in running:
                jobs_by_consequence.setdefault(_MAY_RUN_AGAIN_MESSAGE, []).append(str(job_id))
        for consequence, names in jobs_by_consequence.items():
            count = "1 job" if len(names) == 1 else f"{len(names)} jobs"
            listed = ", ".join(names[:_MAX_JOBS_PER_LOG_LINE])
            omitted = len(names) - _MAX_JOBS_PER_LOG_LINE
            more = f" and {omitted} more" if omitted > 0 else ""
            message = "%s: stopped without the results of %s; %s: %s%s"
            logger.warning(message, self.name, count, consequence, listed, more)

    def _halt(self, client: StoreClient, problem: str) -> None:
        """Stop immediately: cancel the jobs, let their leases expire, and record the reason."""
        self._workers.cancel_all(c.CancelReason.HALT)
        self.exit_result = PumpExit(problem=problem, abandoned=self._workers.executing)
        if self.recorder is not None:
            version = self.info.version
            save_recording(self.recorder, pump=self.name, problem=problem, version=version)
        client.store.drop()
        self._record_pump_stopped(client, problem=problem)

    def _record_pump_stopped(self, client: StoreClient, *, problem: str) -> None:
        try:
            client.retire(problem=problem, status=self._build_status())
        except StoreError as error:
            logger.warning("%s: could not record that it stopped: %s", self.name, error)

    def _build_status(self) -> PumpStatus:
        status = self.health_tracker.status(
            executing=self._workers.executing, abandoned=self._workers.abandoned
        )
        if self.driver is not None and self.driver.finishing:
            return replace(status, problem=status.problem or PUMP_FINISHING_MESSAGE)
        return status


def _describe_unfinished_job_fate(assignment: Assignment, *, now: datetime) -> str:  # noqa: PLR0911 - one case each
    """Return the log text for what happens to a job that still runs when its pump exits."""
    job = assignment.job
    if assignment.is_withdrawn:
        return "they had not begun, and will run later"
    if assignment.signals.timed_out:
        return "they had timed out, which counts as a failed attempt"
    if assignment.has_lost_lease:
        return "they had lost their leases"
    if assignment.signals.cancel_reason is c.CancelReason.OPERATOR:
        return "they had been cancelled or superseded"
    if job.deadline is not None and job.deadline <= now:
        return "they are past their deadlines and will be dead-lettered"
    if job.at_most_once:
        return _WILL_BE_DEAD_LETTERED_MESSAGE
    if job.is_exclusive:
        return "they will run again once their leases end"
    return "they will run again"
