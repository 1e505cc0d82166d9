"""A node: one process and its pumps, from their registration to the exit code.

``Node`` builds and starts the pumps. It then checks them every second, restarts those that have
halted, and reports their health, until they have all ended or a shutdown has timed out.

``plan.prefork`` is set if this process is a child in Celery's prefork pool. A process *retires* by
finishing its running jobs and exiting, so that its supervisor replaces it.
"""

import os
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from datetime import datetime
from functools import partial
from queue import Empty, SimpleQueue
from typing import Final
from uuid import UUID

from django.conf import settings
from django.db import connections
from django.db.utils import Error as DatabaseError

from backwave_django import private_apis
from backwave_django.alerting import checking_alerts_in_background
from backwave_django.conf import Config, GroupSettings, get_alert_recipient, get_config
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.driver.events import DeadPumpsFound, LostJobsFound
from backwave_django.core.errors import ConfigurationError, StoreError
from backwave_django.jobs.declare.registry import ShutdownNotifier, registry
from backwave_django.jobs.declare.retained_types import has_types_with_retention
from backwave_django.jobs.runtime import services
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.environment import InheritedEnvironment
from backwave_django.pumps.attempts.expense_writer import get_writer
from backwave_django.pumps.attempts.setup import (
    build_attempt_runner,
    import_urlconf,
    load_middleware,
)
from backwave_django.pumps.clock import SystemClock
from backwave_django.pumps.event_loop.executor import SyncCallExecutor, SyncCallThreads
from backwave_django.pumps.event_loop.loops import EventLoops
from backwave_django.pumps.forks import default_sigterm_in_forks
from backwave_django.pumps.identity import get_process_identity, memory_bytes
from backwave_django.pumps.integrations.sentry import SentryTracker
from backwave_django.pumps.joblog import install_job_log_capture
from backwave_django.pumps.node.abandoned_jobs import abandon_running_jobs
from backwave_django.pumps.node.job_processes import tend_job_processes
from backwave_django.pumps.node.notifications import forward_hints_to_pumps
from backwave_django.pumps.node.restarts import RestartBackoff
from backwave_django.pumps.node.shutdown import (
    EXIT_DRAINED,
    EXIT_HALTED,
    EXIT_JOBS_ABANDONED,
    GracefulShutdown,
    StopSignals,
)
from backwave_django.pumps.node.systemd import StatusReporter, SystemdNotifier
from backwave_django.pumps.own_process.client import OwnProcessRunner
from backwave_django.pumps.plans import NodePlan, build_driver_config, pump_info
from backwave_django.pumps.pump.dead_pumps import dead_pumps, has_lost_jobs
from backwave_django.pumps.pump.dispatcher import Dispatcher
from backwave_django.pumps.pump.inbox import Inbox
from backwave_django.pumps.pump.main_thread import MainThread, MainThreadDispatcher
from backwave_django.pumps.pump.pump import Pump
from backwave_django.pumps.pump.store_client import PumpStore
from backwave_django.pumps.reporting.attempt_log import AttemptEnd, AttemptLogger, AttemptObserver
from backwave_django.pumps.reporting.counts import AttemptCounter
from backwave_django.pumps.reporting.deferred_writes import DeferredWrites
from backwave_django.pumps.reporting.postponements import PostponementWatcher
from backwave_django.pumps.reporting.progress import ProgressBuffer
from backwave_django.pumps.reporting.tracing import TracingObserver
from backwave_django.pumps.sessions.async_connections import AsyncAttemptConnections
from backwave_django.pumps.sessions.connections import AttemptConnections
from backwave_django.pumps.sessions.pool import SessionPools
from backwave_django.pumps.sessions.threads import close_connections_on_thread_exit
from backwave_django.store import default_store
from backwave_django.store.declared_schedules import sync_schedules_at_pump_start
from backwave_django.store.opening import open_pump_store, with_declarations

logger = SafeLogger("backwave.pump")

#: How often pumps may halt within a time before their process ends.
MAX_HALTS: Final = 5
HALT_WINDOW_SECONDS: Final = 600.0
#: How often the main thread checks its pumps when nothing happens.
_POLL_INTERVAL_SECONDS: Final = 1.0
_JOIN_TIMEOUT_SECONDS: Final = 5.0


class Node:
    """The pumps of one process. Call ``run`` once, on the main thread so that it gets signals.

    Without ``own_processes``, all attempts run in this process. ``manager`` receives the status
    reports instead of systemd. With ``main_thread``, one job runs at a time, on the main thread,
    and the node supervises its pumps from another. Any thread may ask it to stop or to retire.
    """

    def __init__(
        self,
        plan: NodePlan,
        *,
        config: Config,
        own_processes: OwnProcessRunner | None = None,
        manager: StatusReporter | None = None,
        main_thread: MainThread | None = None,
    ) -> None:
        import_urlconf()
        self._plan = plan
        self._config = config
        self._own_processes = own_processes
        self._main_thread = main_thread
        self._identity = get_process_identity()
        self._ended_pumps: SimpleQueue[Pump] = SimpleQueue()
        # Each value of the ``CONNECTIONS`` setting has its own pools. A persistent session may keep
        # a job's state, which must not reach a group that has chosen another value.
        self._sessions = {each.connections: SessionPools(each.connections) for each in plan.groups}
        self._loops = EventLoops()
        self._environment = InheritedEnvironment()
        self._middleware = load_middleware(config.middleware)
        first_pump = (plan.groups[0], 1)  # Only this one creates the declared schedules.
        self._pump_factories = [
            partial(self._build_pump, group, number, is_first=(group, number) == first_pump)
            for group in plan.groups
            for number in range(1, group.pumps + 1)
        ]
        #: The current pumps. A restart after a halt puts a new ``Pump`` at the same index.
        self.pumps: list[Pump] = [build() for build in self._pump_factories]
        self._restart_backoff = RestartBackoff(
            maximum=MAX_HALTS, window_seconds=HALT_WINDOW_SECONDS
        )
        self._scheduled_restarts: list[tuple[float, Pump]] = []
        self._has_given_up = self._is_retiring = self._ends_when_idle = False
        self._clock = SystemClock()
        self._manager = manager or SystemdNotifier()
        self._shutdown = GracefulShutdown(self.pumps, clock=self._clock)
        #: Asks all pumps to finish their running jobs and stop. Safe in a signal handler.
        self.drain = self._shutdown.begin
        self.drain_for_reload = self._shutdown.begin_reload

    def run(self) -> int:
        """Run until all pumps have ended permanently; return the exit code."""
        private_apis.log_missing_apis()
        install_job_log_capture()
        close_connections_on_thread_exit()
        if self._plan.finds_dead_pumps:
            self._notify_pumps_of_dead_peers()
        worker_context = registry.worker_lifecycle(is_main=self._plan.prefork is None)
        # A second stop signal does not end a prefork child at once. Its supervisor decides that.
        on_repeat = None if self._plan.prefork is None else self.drain
        with default_sigterm_in_forks(), worker_context as announce_shutdown, ExitStack() as stack:
            signals = StopSignals(
                on_first=self.drain, on_repeat=on_repeat, ends_process=self._plan.ends_process
            )
            stack.enter_context(signals)
            self._environment.capture(SentryTracker())
            self._start_hint_and_alert_threads(stack)
            # Report before any job starts, because the first one may already freeze this process.
            self._manager.report_alive()
            for pump in self.pumps:
                self._start_pump(pump)
            remaining = set(self.pumps)
            supervise = partial(self._supervise_pumps, remaining, signals, announce_shutdown)
            if self._main_thread is None:
                supervise()
            else:
                self._main_thread.run_work_while_supervising(supervise)
            # Supervision is over, and ``remaining`` now has only the pumps that are stuck.
            signals.ignore()
            for pump in set(self.pumps) - remaining:
                pump.join(seconds=_JOIN_TIMEOUT_SECONDS)
            self._report_status()
            self._loops.close()
            for sessions in self._sessions.values():
                sessions.close()
            get_writer(os.getpid()).close()
            if self._own_processes is not None:
                self._own_processes.close()
        return self._exit_code(has_stuck_pumps=bool(remaining))

    def _start_pump(self, pump: Pump) -> None:
        """Start a pump, and first the process that it may have to wait for before it claims."""
        if self._own_processes is not None and pump.config.awaits_first_process:
            pool = self._own_processes.by_pump[pump.name].pool
            logger.info("%s: starting its first process, and claiming no job until then", pump.name)
            pool.keep_a_process(on_first_start_ended=pump.allow_claims)
        pump.start()

    def _supervise_pumps(
        self, remaining: set[Pump], signals: StopSignals, announce_shutdown: ShutdownNotifier
    ) -> None:
        """Supervise the pumps in ``remaining`` until they have ended, or a shutdown times out."""
        while (remaining or self._scheduled_restarts) and self._shutdown.should_wait(remaining):
            self._wait_for_pump_exit(remaining)
            signals.log_first_signal()
            remaining.update(self._restart_due_pumps())
            self._stop_if_requested_or_oversized()
            if self._shutdown.is_requested:
                announce_shutdown()
            if not self._plan.is_debugging:  # A breakpoint in an async job blocks its loop.
                self._loops.warn_if_blocked()
            for pump in remaining:
                pump.sample_stacks()
            if self._own_processes is not None:
                tend_job_processes(self._own_processes, self.pumps)
            self._report_status()
        if self._plan.ends_process:
            abandon_running_jobs(self.pumps, using=self._config.database)

    def _wait_for_pump_exit(self, remaining: set[Pump]) -> None:
        """Wait up to a second for a pump to end, and remove that pump from ``remaining``."""
        try:
            pump = self._ended_pumps.get(timeout=_POLL_INTERVAL_SECONDS)
        except Empty:
            for sessions in self._sessions.values():
                sessions.close_idle()
        else:
            remaining.discard(pump)
            self._on_pump_ended(pump)

    def _start_hint_and_alert_threads(self, stack: ExitStack) -> None:
        """Start the enabled threads for notifications and alerts. They end with ``stack``."""
        # In Celery's prefork pool, the main process listens for notifications for all its children.
        listens = self._config.hints and self._plan.prefork is None
        stack.enter_context(forward_hints_to_pumps(self._config, self.pumps, listens=listens))
        if get_alert_recipient() is not None and self._plan.checks_alerts:
            stack.enter_context(checking_alerts_in_background())

    @property
    def is_draining(self) -> bool:
        """Whether the pumps were asked to stop."""
        return self._shutdown.is_requested

    @property
    def is_done(self) -> bool:
        """Whether the pumps ended as planned, as by ``--drain``, and need no new process."""
        # A process that retires needs a replacement, except under ``--max-jobs``. There, the
        # replacement would count its jobs from zero, so the command might never end.
        has_max_jobs = self._plan.stop.max_jobs is not None
        return not self._shutdown.is_requested and (has_max_jobs or not self._is_retiring)

    def are_pools_ready(self) -> bool:
        """Return whether each group of processes can run a job. Safe from any thread."""
        return self._own_processes is None or self._own_processes.are_pools_ready

    def end_when_idle(self) -> None:
        """Let each pump stop once it is idle, or has run its ``max_jobs``.

        Safe to call from any thread.
        """
        self._ends_when_idle = True
        for pump in self.pumps:
            pump.finish(when_idle=True)

    def retire(self) -> None:
        """Start no more jobs, and end the process after the running ones.

        No shutdown timeout applies.
        """
        self._is_retiring = True
        for pump in self.pumps:
            pump.health_tracker.draining = True
            pump.finish(when_idle=False)

    def pids(self) -> tuple[int, ...]:
        """Return a tuple with only this process's ID."""
        return (self._identity.pid,)

    def _on_pump_ended(self, pump: Pump) -> None:
        """Schedule the restart of a pump that an error stopped.

        After too many errors, this shuts the process down instead.
        """
        if self._shutdown.is_requested or self._is_retiring:
            return
        # A pump that has ended without an error has met a stop condition, and is not restarted.
        if pump.exit_result is not None and not pump.exit_result.problem:
            if self._plan.stop.max_jobs is not None:
                self.end_when_idle()  # Idle pumps might never reach ``max_jobs``.
            return
        if self._main_thread is not None and pump.executing:
            return  # A new pump would have no thread, so the supervisor replaces this process.
        now = self._clock.monotonic()
        delay = self._restart_backoff.record_failure_and_get_delay(at=now)
        if delay is None:
            message = "pumps halted %d times in %d minutes, shutting down this process"
            logger.error(message, MAX_HALTS, HALT_WINDOW_SECONDS // 60)
            self._has_given_up = True
            self.drain()
        else:
            logger.info("%s: starting again in %d s", pump.name, delay)
            self._scheduled_restarts.append((now + delay, pump))

    def _stop_if_requested_or_oversized(self) -> None:
        """End this process if an operator has shut a pump down, or if it has grown too large."""
        if self._shutdown.is_requested:
            return
        # This process has not asked for a drain, so the request came from the database. Either an
        # operator has made it, or the database now belongs to another environment.
        if any(pump.driver is not None and pump.driver.draining for pump in self.pumps):
            if problem := _find_environment_problem():
                logger.error("shutting down this process: %s", problem)
                self._has_given_up = True  # A replacement would be refused.
            else:
                logger.info("an operator has shut down a pump, shutting down this process")
            self.drain()
        elif any(pump.has_started_any_job for pump in self.pumps):
            # Before the first job, retiring is no use, because a new process would be as large.
            self._retire_if_over_memory_limit()

    def _retire_if_over_memory_limit(self) -> None:
        """Retire this process if it is above its memory limit. Safe from any thread."""
        limit = self._plan.max_memory
        if limit is None or self._is_retiring or self._shutdown.is_requested:
            return
        size = memory_bytes()
        if size > limit:
            self.retire()
            message = "this process has grown to %d MB, finishing its jobs to be replaced"
            logger.warning(message, size // 2**20)

    def _restart_due_pumps(self) -> list[Pump]:
        """Replace the halted pumps whose restart delay is over, and return the new ones."""
        now = self._clock.monotonic()
        if self._shutdown.is_requested or self._is_retiring:
            self._scheduled_restarts.clear()
        started = []
        due = [(at, halted) for at, halted in self._scheduled_restarts if at <= now]
        for at, halted in due:
            self._scheduled_restarts.remove((at, halted))
            index = self.pumps.index(halted)
            pump = self.pumps[index] = self._pump_factories[index]()
            self._start_pump(pump)
            if self._shutdown.is_requested:  # a signal came before the pump was in the list
                pump.drain()
            elif self._ends_when_idle:
                pump.finish(when_idle=True)
            started.append(pump)
        return started

    def _report_status(self) -> None:
        """Report health to systemd.

        This also logs how many log lines the rate limit has suppressed.
        """
        self._manager.report_alive()
        self._manager.report_pools(are_ready=self.are_pools_ready())
        if self._shutdown.is_requested:
            self._manager.stopping()
        elif all(pump.health_tracker.is_healthy() for pump in self.pumps):
            self._manager.ready()
        for pump in self.pumps:
            pump.attempts.attempt_logger.log_suppressed_count()

    def _exit_code(self, *, has_stuck_pumps: bool) -> int:
        if self._has_given_up:
            return EXIT_HALTED
        if (
            self._plan.stop.when_idle
            and self._own_processes
            and self._own_processes.has_put_job_back
        ):
            logger.error("jobs were left in their queues, because no process for them could start")
            return EXIT_HALTED
        endings = [pump.exit_result for pump in self.pumps if pump.exit_result is not None]
        has_unfinished_work = any(
            exit_result.problem or exit_result.abandoned or exit_result.unrecorded
            for exit_result in endings
        )
        return EXIT_JOBS_ABANDONED if has_stuck_pumps or has_unfinished_work else EXIT_DRAINED

    def _build_driver_config(self, group: GroupSettings, *, pump_id: UUID) -> DriverConfig:
        config = build_driver_config(
            group,
            pump_id=pump_id,
            stop=self._plan.stop,
            purges=self._config.retention.deletes_anything or has_types_with_retention(),
        )
        if self._plan.is_debugging:
            config = replace(config, is_debugging=True)
        if self._main_thread is not None:  # A timeout on the main thread makes the pump exit.
            config = replace(config, exit_ends_process=True)
        # With ``exit_ends_process``, a pump may exit without waiting for a function that has timed
        # out, because the end of the process stops that function. But here, other pumps may keep
        # the process alive, so the pump must wait. Under ``call_command`` (``ends_process`` is
        # false), the setting is left as it is, so that a test of a hung job stays quick.
        if self._plan.ends_process and sum(each.pumps for each in self._plan.groups) > 1:
            config = replace(config, exit_ends_process=False)
        if not all(getattr(middleware, "async_capable", False) for middleware in self._middleware):
            config = replace(config, on_loop=frozenset())  # async jobs run on threads then
        return config

    def _build_pump(self, group: GroupSettings, number: int, *, is_first: bool) -> Pump:
        clock = SystemClock()
        inbox = Inbox()
        attempt_counter = AttemptCounter()
        progress = ProgressBuffer()
        deferred_writes = DeferredWrites()
        if self._config.services is not None:
            services.build_registry()  # an invalid registry ends the command, not the first job
        processes = self._own_processes
        main_thread = self._main_thread
        info = pump_info(group, self._identity, now=clock.now())
        name = f"backwave-{group.name}-{number}"
        attempt_connections = AttemptConnections(
            self._sessions[group.connections], slots=group.pool_size * group.pumps
        )
        config = self._build_driver_config(group, pump_id=info.id)
        threads = SyncCallThreads(name=name, maximum=min(group.async_threads, group.pool_size))
        run_in_process = None
        if processes is not None:
            run_in_process = processes.add_pump(
                name,
                group,
                pump_id=info.id,
                max_memory=self._plan.max_memory,
                clock=clock,
                progress=progress,
            ).run
            # A worker that runs only briefly may never need a process.
            is_brief = self._plan.stop.once or self._plan.stop.when_idle
            config = replace(config, awaits_first_process=group.uses_processes and not is_brief)
        observers = [attempt_counter, TracingObserver(group=group.name)]
        if self._plan.max_memory is not None:
            observers.append(_AttemptEndCallback(self._retire_if_over_memory_limit))
        new_dispatcher: Callable[..., Dispatcher] = Dispatcher
        if main_thread is not None:
            new_dispatcher = partial(MainThreadDispatcher, main_thread)
        return Pump(
            name=name,
            config=config,
            info=info,
            open_store=lambda: self._open_pump_store(group),
            clock=clock,
            attempts=build_attempt_runner(
                group,
                config=self._config,
                clock=clock,
                progress=progress,
                connections=attempt_connections,
                environment=self._environment,
                error_tracker=SentryTracker(),
                deferred_writes=deferred_writes,
                new_sync_calls=lambda: SyncCallExecutor(
                    threads, AsyncAttemptConnections(attempt_connections)
                ),
                middleware=self._middleware,
                attempt_logger=AttemptLogger(info),
                observers=observers,
                observers_of_calls=[PostponementWatcher()],
                own_process=run_in_process,
            ),
            inbox=inbox,
            progress=progress,
            deferred_writes=deferred_writes,
            attempt_counter=attempt_counter,
            loops=self._loops,
            ended=self._ended_pumps.put,
            on_first_connect=_sync_schedules_at_start if is_first else None,
            new_dispatcher=new_dispatcher,
        )

    def _open_pump_store(self, group: GroupSettings) -> PumpStore:
        return open_pump_store(
            self._config.database,
            with_declarations(self._config.store_settings),
            application_name=f"backwave:{group.name}:{os.getpid()}",
            lease_duration=group.lease_duration,
        )

    def _notify_pumps_of_dead_peers(self) -> None:
        """Tell the pumps about this host's dead pumps, so that their jobs are recovered early."""
        using = self._config.database
        try:
            dead = dead_pumps(using=using)
            has_found_lost_jobs = self._plan.stop.when_idle and has_lost_jobs(
                using=using, dead=dead
            )
        except DatabaseError as error:
            # Their leases expire anyway. This check would only have been faster.
            logger.warning("could not check this host for dead pumps: %s", error)
            return
        finally:
            # The query opened a connection that this thread will not use again.
            connections.close_all()
        if has_found_lost_jobs:
            for pump in self.pumps:
                pump.inbox.put(LostJobsFound())
        if dead:
            logger.warning("dead pumps on this host: %d, recovering their jobs", len(dead))
            # One pump is enough to recover the jobs. But pumps that stop when idle are all told,
            # because one could otherwise exit before another has recovered its jobs.
            for pump in self.pumps if self._plan.stop.when_idle else self.pumps[:1]:
                pump.inbox.put(DeadPumpsFound(pumps=dead))


class _AttemptEndCallback(AttemptObserver):
    """Calls a function after each attempt, before the pump can claim another job for its slot."""

    def __init__(self, callback: Callable[[], object]) -> None:
        self._callback = callback

    def on_attempt_ended(self, end: AttemptEnd) -> None:  # noqa: ARG002 - as for any observer
        self._callback()


def _sync_schedules_at_start(store: PumpStore, now: datetime) -> None:
    """Create the declared schedules that are missing from the database."""
    sync_schedules_at_pump_start(store, only_missing=not settings.DEBUG, now=now)


def _find_environment_problem() -> str | None:
    """Return why pumps of this process may not use the database, or ``None``."""
    config = get_config()
    try:
        default_store().check_environment(config.environment)
    except ConfigurationError as error:
        return str(error)
    except StoreError:
        logger.debug("could not read the database's environment", exc_info=True)
    finally:
        if not connections[config.database].in_atomic_block:
            connections[config.database].close()
    return None
