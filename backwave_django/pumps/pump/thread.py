"""The life of a pump's thread, from its registration to the record that it has stopped."""

from collections.abc import Callable
from datetime import datetime
from functools import partial
from typing import Final

from django.db import connections
from msgspec.structs import replace

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.errors import StoreError, StoreUnavailable
from backwave_django.core.lifecycle.leases import PUMP_FINISHING_MESSAGE, PumpStatus
from backwave_django.logs import SafeLogger
from backwave_django.pumps.identity import LOCAL_PUMP_IDS
from backwave_django.pumps.pump.dispatcher import Dispatcher
from backwave_django.pumps.pump.loop import PumpLoop
from backwave_django.pumps.pump.state import PumpExit, PumpState
from backwave_django.pumps.pump.store_client import PumpStore, StoreClient
from backwave_django.pumps.pump.unfinished_jobs import log_unfinished_jobs
from backwave_django.pumps.reporting.counts import AttemptCounter
from backwave_django.pumps.reporting.deferred_writes import DeferredWrites
from backwave_django.pumps.reporting.progress import ProgressBuffer

logger = SafeLogger("backwave.pump")

#: How long a stopping pump waits for jobs whose results no longer count.
_CANCELLED_JOBS_WAIT_SECONDS: Final = 0.5


class PumpThread:
    """What a pump's thread does before and after its loop. No other thread calls its methods."""

    def __init__(
        self,
        pump: PumpState,
        *,
        dispatcher: Dispatcher,
        open_store: Callable[[], PumpStore],
        progress: ProgressBuffer,
        deferred_writes: DeferredWrites,
        attempt_counter: AttemptCounter,
        on_first_connect: Callable[[PumpStore, datetime], object] | None,
        on_exit: Callable[[], object],
    ) -> None:
        self._pump = pump
        self._dispatcher = dispatcher
        self._open_store = open_store
        self._progress = progress
        self._deferred_writes = deferred_writes
        self._attempt_counter = attempt_counter
        self._on_connect = on_first_connect
        self._on_exit = on_exit

    def run(self) -> None:
        """Register the pump, run its loop, and record how it has stopped."""
        LOCAL_PUMP_IDS.add(self._pump.info.id)
        try:
            client = StoreClient(
                store=self._open_store(),
                clock=self._pump.clock,
                info=self._pump.info,
                health_tracker=self._pump.health_tracker,
                status=self._build_status,
                progress=self._progress,
                deferred_writes=self._deferred_writes,
                attempt_counter=self._attempt_counter,
                on_first_connect=self._on_connect,
                evidence=self._pump.evidence,
            )
            try:
                if first_events := self._register_with_retries(client):
                    loop = PumpLoop(
                        self._pump,
                        client=client,
                        dispatcher=self._dispatcher,
                        end=partial(self._end, client=client),
                    )
                    loop.run(first_events)
                else:
                    self._pump.exit_result = PumpExit()
            except Exception as error:
                logger.exception("%s: halted by an unexpected error", self._pump.name)
                self._halt(client, f"{type(error).__name__}: {error}")
            finally:
                self._dispatcher.close()
                client.store.close()
        except Exception as error:
            logger.exception("%s: halted", self._pump.name)
            self._pump.exit_result = self._pump.exit_result or PumpExit(
                problem=f"{type(error).__name__}: {error}"
            )
        finally:
            self._pump.health_tracker.over = True
            LOCAL_PUMP_IDS.discard(self._pump.info.id)
            try:
                connections.close_all()
            finally:
                self._on_exit()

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
                    heartbeat_interval=self._pump.config.heartbeat_interval
                )
            except StoreUnavailable as error:
                client.store.drop()
                self._pump.health_tracker.record_store_failure((heartbeat,), str(error))
            else:
                self._pump.health_tracker.record_store_success(heartbeat)
                queues = ", ".join(self._pump.config.queues)
                logger.info(
                    "%s: started with %d %s, serving %s",
                    self._pump.name,
                    self._pump.config.pool_size,
                    "slot" if self._pump.config.pool_size == 1 else "slots",
                    queues,
                )
                return e.merge_events([registered, *deferred_events, *self._pump.inbox.take()])
            deferred_events += self._pump.inbox.wait(
                seconds=self._pump.config.poll_interval.total_seconds()
            )
            if any(isinstance(event, e.DrainRequested) for event in deferred_events):
                return []

    def _end(self, command: c.Halt | c.Exit, *, client: StoreClient) -> None:
        """Stop the pump and record its end.

        ``Halt`` is a stop after an error, and ``Exit`` is a normal one.
        """
        match command:
            case c.Halt(reason=reason):
                logger.error("%s: halted: %s", self._pump.name, reason)
                self._halt(client, reason)
            case c.Exit(abandoned=abandoned, unrecorded=unrecorded):
                if abandoned:
                    abandoned = min(abandoned, self._wait_and_count_running_jobs())
                if abandoned or unrecorded:
                    log_unfinished_jobs(self._pump)
                self._pump.exit_result = PumpExit(abandoned=abandoned, unrecorded=unrecorded)
                self._record_pump_stopped(client, problem="")

    def _wait_and_count_running_jobs(self) -> int:
        """Return how many cancelled jobs still run, after giving them a moment to stop."""
        deadline = self._pump.clock.monotonic() + _CANCELLED_JOBS_WAIT_SECONDS
        while (
            self._pump.assignments.list_all()
            and (seconds := deadline - self._pump.clock.monotonic()) > 0
        ):
            self._pump.inbox.wait(seconds=seconds)
        return len(self._pump.assignments.list_all())

    def _halt(self, client: StoreClient, problem: str) -> None:
        """Stop immediately: cancel the jobs, let their leases expire, and record the reason."""
        self._dispatcher.cancel_all(c.CancelReason.HALT)
        self._pump.exit_result = PumpExit(
            problem=problem, abandoned=self._pump.assignments.executing
        )
        client.store.drop()
        self._record_pump_stopped(client, problem=problem)

    def _record_pump_stopped(self, client: StoreClient, *, problem: str) -> None:
        try:
            client.retire(problem=problem, status=self._build_status())
        except StoreError as error:
            logger.warning("%s: could not record that it stopped: %s", self._pump.name, error)

    def _build_status(self) -> PumpStatus:
        status = self._pump.health_tracker.status(
            executing=self._pump.assignments.executing, abandoned=self._pump.assignments.abandoned
        )
        if self._pump.driver is not None and self._pump.driver.finishing:
            return replace(status, problem=status.problem or PUMP_FINISHING_MESSAGE)
        return status
