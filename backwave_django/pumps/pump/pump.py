"""The pump: a thread that claims and runs jobs, as its decision logic (``Driver``) commands.

Each class of a pump belongs to one kind of thread:

==========================  =====================================================================
The node, on any thread     ``Pump`` starts the pump, asks it to stop, and reads its state.
The pump's thread           ``PumpThread`` registers it, and ``PumpLoop`` runs the commands of its
                            driver, through ``StoreClient`` and ``Dispatcher``.
Worker threads, and tasks   ``Worker`` runs the jobs.
==========================  =====================================================================

What they share is in ``PumpState``. Other threads reach the driver only through the pump's inbox.
"""

import threading
from collections.abc import Callable
from datetime import datetime

from backwave_django.core.driver import events as e
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.driver.driver import Driver
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.leases import PumpInfo
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.runner import AttemptRunner
from backwave_django.pumps.clock import Clock
from backwave_django.pumps.event_loop.loops import EventLoops
from backwave_django.pumps.pump.dispatcher import Dispatcher
from backwave_django.pumps.pump.inbox import Inbox
from backwave_django.pumps.pump.state import PumpExit, PumpState
from backwave_django.pumps.pump.store_client import PumpStore
from backwave_django.pumps.pump.thread import PumpThread
from backwave_django.pumps.pump.unfinished_jobs import log_unfinished_jobs
from backwave_django.pumps.reporting.counts import AttemptCounter
from backwave_django.pumps.reporting.deferred_writes import DeferredWrites
from backwave_django.pumps.reporting.progress import ProgressBuffer


class Pump:
    """A node's handle on one pump. It only sends requests and reads, so any thread may use it.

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
        new_dispatcher: Callable[..., Dispatcher] = Dispatcher,
    ) -> None:
        self.name = name
        self.config = config
        self.info = info
        self.inbox = inbox
        self.attempts = attempts
        self._state = PumpState(name=name, config=config, info=info, inbox=inbox, clock=clock)
        self.health_tracker = self._state.health_tracker
        pump_thread = PumpThread(
            self._state,
            dispatcher=new_dispatcher(self._state, attempts=attempts, loops=loops),
            open_store=open_store,
            progress=progress,
            deferred_writes=deferred_writes,
            attempt_counter=attempt_counter,
            on_first_connect=on_first_connect,
            on_exit=lambda: ended(self),
        )
        self._thread = threading.Thread(target=pump_thread.run, name=name, daemon=True)

    def start(self) -> None:
        """Start the pump's thread.

        That thread calls the ``ended`` callback when the pump stops.
        """
        self._thread.start()

    def allow_claims(self) -> None:
        """Tell a pump that awaits its first process that this start has succeeded or failed."""
        self.inbox.put(e.FirstStartEnded())

    def drain(self) -> None:
        """Ask the pump to finish its running jobs and stop. Safe in a signal handler."""
        self.inbox.put(e.DrainRequested())

    def allow_exit(self) -> None:
        """Tell an embedded pump that its process will end as soon as it has stopped."""
        self.inbox.put(e.ProcessExiting())

    def finish(self, *, when_idle: bool) -> None:
        """Ask the pump to stop claiming, now or ``when_idle``, and to end after its last job."""
        if not when_idle:
            self._state.has_unread_finish_request = True
        self.inbox.put(e.FinishRequested(when_idle=when_idle))

    @property
    def driver(self) -> Driver | None:
        """The pump's driver, once the pump has registered. Other threads may only read it."""
        return self._state.driver

    @property
    def exit_result(self) -> PumpExit | None:
        """How the pump has ended, or ``None`` while it runs."""
        return self._state.exit_result

    @property
    def has_started_any_job(self) -> bool:
        """Whether the pump has begun a job."""
        return self._state.has_started_any_job

    @property
    def executing(self) -> int:
        """How many jobs the workers are running."""
        return self._state.assignments.executing

    @property
    def assignments(self) -> tuple[Assignment, ...]:
        """All attempts that are still running."""
        return self._state.assignments.list_all()

    @property
    def running_jobs(self) -> list[LeasedJob]:
        """The running jobs whose results still count."""
        return [each.job for each in self.assignments if each.is_result_valid]

    @property
    def may_hold_at_most_once_job(self) -> bool:
        """Whether an ``at_most_once`` job runs, or may have an unrecorded outcome."""
        return any(job.at_most_once for job in self._state.assignments.recent_jobs())

    def sample_stacks(self) -> None:
        """Sample long-running attempts. Call it every second, from a thread that runs no job."""
        self._state.evidence.sample(self.assignments, now=self._state.clock.now())

    def log_unfinished_jobs(self) -> None:
        """Log the jobs that the pump leaves behind, because it has not stopped in time."""
        log_unfinished_jobs(self._state)

    def join(self, *, seconds: float) -> None:
        """Wait up to ``seconds`` for the pump's thread to end."""
        self._thread.join(seconds)
