"""``--processes N``: a parent that keeps N children running.

A *pool* is Celery's prefork pool, and ``plan.prefork`` is set for one. A *slot* here is the place
of one child process, not of a job.

A child ``has_reported`` once it has loaded the project, and reports every second from then on. It
``is_ready`` once its pumps have started. Before a deliberate exit, it *announces* its exit code, so
a child without an ``announced_exit_code`` has died.
"""

import math
import signal
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from datetime import timedelta
from queue import Empty, SimpleQueue
from typing import Final

from msgspec import Struct, field

from backwave_django.jobs.declare.registry import registry
from backwave_django.logs import SafeLogger
from backwave_django.monitor.database import DATABASE_UNAVAILABLE_ERRORS, read_with_timeout
from backwave_django.pumps.clock import Clock
from backwave_django.pumps.command_line import ReleaseCommand
from backwave_django.pumps.node.restarts import RestartBackoff
from backwave_django.pumps.node.shutdown import (
    EXIT_CHILDREN_KEEP_DYING,
    EXIT_DRAINED,
    EXIT_HALTED,
    EXIT_JOBS_ABANDONED,
    StopSignals,
    exit_code_for_signal,
)
from backwave_django.pumps.node.systemd import SystemdNotifier
from backwave_django.pumps.plans import NodePlan, max_shutdown_seconds
from backwave_django.pumps.supervisor.children import ChildProcess, kill_children
from backwave_django.pumps.supervisor.forking import ForkTemplate
from backwave_django.store.hints import Hint

logger = SafeLogger("backwave.pump")

MAX_DEATHS: Final = 5
DEATH_WINDOW_SECONDS: Final = 60.0
_JOB_RECOVERY_WAIT_SECONDS: Final = 5.0
_POLL_INTERVAL_SECONDS: Final = 1.0
#: The longest wait before the next try to start a replacement.
_MAX_RESTART_DELAY_SECONDS: Final = 5.0
#: Children report every second that they are alive.
_REPORT_OVERDUE_SECONDS: Final = 3.0
#: No child is killed sooner.
_MIN_SILENCE_BEFORE_KILL_SECONDS: Final = 5.0
#: How long a child may take to load the project.
_START_TIMEOUT_SECONDS: Final = 300.0
#: A child that is not frozen ends within this time after its ``SHUTDOWN_TIMEOUT``.
_EXIT_GRACE_SECONDS: Final = 5.0
#: The exit codes of an orderly stop: on a shutdown request, or by a stop condition.
_GRACEFUL_EXIT_CODES: Final = frozenset({EXIT_DRAINED, EXIT_JOBS_ABANDONED})


class ProcessSlot(Struct, eq=False):
    """One of the ``--processes``: its current child, or the time at which the next starts."""

    number: int
    child: ChildProcess | None = None
    start_at: float | None = 0.0
    restarts: RestartBackoff = field(
        default_factory=lambda: RestartBackoff(
            maximum=MAX_DEATHS, window_seconds=DEATH_WINDOW_SECONDS
        )
    )
    #: Children in a row that died while they loaded the project, which can take long.
    failed_starts: int = 0
    #: Whether the pumps of any of its children have ever started. This is remembered, because
    #: short-lived children are seldom all ready at the same time.
    was_ready: bool = False

    def should_give_up_after_death(self, *, at: float, had_started: bool = True) -> bool:
        """Record a child's death and schedule its restart.

        Returns true if too many children have died.
        """
        self.failed_starts = 0 if had_started else self.failed_starts + 1
        delay = None
        if self.failed_starts < MAX_DEATHS:
            delay = self.restarts.record_failure_and_get_delay(at=at)
        self.start_at = None if delay is None else at + delay
        return delay is None


class Supervisor:
    """Starts child processes, forwards signals, and replaces those that die, freeze or stop.

    A child that ends as ``plan.stop`` says, as with ``--drain``, is not replaced. The other
    children then end too. ``recover`` gets the pid of a child that died, and may take long.

    In a prefork pool, a job may hold the GIL or kill its process, as under Celery. So ``renew``
    renews the leases of a silent child, and dead children are replaced without limit. Deaths end
    such a pool only in a slot where no child has ever started.

    Outside such a pool, the supervisor gives up if a slot's children keep dying. Failed starts
    during a database outage do not count.
    """

    def __init__(
        self,
        plan: NodePlan,
        *,
        processes: int,
        clock: Clock,
        recover: Callable[[int], object],
        renew: Callable[[int, timedelta], bool],
        record_shutdown: Callable[[tuple[int, ...]], object],
        template: ForkTemplate | None = None,
    ) -> None:
        self._plan = plan
        self._template = template
        self._release: ReleaseCommand | None = None
        with suppress(OSError, RuntimeError):  # With a template, the command may never be needed.
            self._release = ReleaseCommand.of_runpumps()
        # After so long without a heartbeat, a child has lost all its leases anyway.
        lease_seconds = (group.lease_duration.total_seconds() for group in plan.groups)
        self._frozen_after_seconds = max(_MIN_SILENCE_BEFORE_KILL_SECONDS, *lease_seconds)
        #: When the shutdown should be over. From then on, a short silence gets a child killed.
        self._kill_at = math.inf
        self._ends_when_idle = False
        self._killed_children: set[ChildProcess] = set()
        self._overdue_children: set[ChildProcess] = set()
        self._clock = clock
        self._systemd = SystemdNotifier()
        self._recover_jobs = recover
        self._renew_leases = renew
        self._record_shutdown = record_shutdown
        self._exited_children: list[ChildProcess] = []
        self._slots = [ProcessSlot(number) for number in range(1, processes + 1)]
        #: Each event is a child that has exited, the number of a repeated stop signal, or ``None``,
        #: which only wakes the loop.
        self._events: SimpleQueue[ChildProcess | int | None] = SimpleQueue()
        self.is_draining = False
        #: Set by any thread. The loop then begins the shutdown, and sets ``is_draining``.
        self._is_drain_requested = False
        #: Whether a repeated signal has made the supervisor kill its children.
        self._is_stopping_now = False
        self._exit_codes: list[int] = []

    def run(self) -> int:
        """Run until all children have ended permanently; return the exit code."""
        is_pool = self._plan.prefork is not None
        worker_context: AbstractContextManager[Callable[[], object]] = nullcontext(lambda: None)
        if is_pool:
            worker_context = registry.worker_lifecycle(is_main=True, runs_tasks=False)
        # A pool dies with this process, so a closed terminal must not end it abruptly.
        signals = StopSignals(
            on_first=self.drain,
            on_repeat=self._events.put,
            ends_process=self._plan.ends_process,
            on_hangup=is_pool,
        )
        with signals, worker_context as announce_shutdown:
            while True:
                signals.log_first_signal()
                if self._is_drain_requested:
                    self._begin_graceful_shutdown()
                if self.is_draining:
                    announce_shutdown()
                self._start_due_children()
                self._kill_frozen_children()
                self._notify_systemd()
                if not any(slot.child or slot.start_at is not None for slot in self._slots):
                    for child in self._exited_children:
                        child.join(seconds=_JOB_RECOVERY_WAIT_SECONDS)
                    return self._exit_code()
                event = self._wait_for_exit_or_signal()
                if isinstance(event, ChildProcess):
                    self._on_child_ended(event)
                # A repeated signal ends all children at once. But like a Celery worker, a pool
                # keeps waiting after a second SIGTERM, however late it comes.
                elif event is not None and (event == signal.SIGINT or not is_pool):
                    self._is_stopping_now = True
                    kill_children(self._running_children())
                    return exit_code_for_signal(event)

    def drain(self, _signum: int = 0) -> None:
        """Begin a graceful shutdown. Safe from any thread, and in a signal handler."""
        self._is_drain_requested = True
        self._events.put(None)

    def pids(self) -> tuple[int, ...]:
        """Return the ids of the running processes. Safe from any thread."""
        return tuple(child.pid for child in self._running_children())

    def are_pools_ready(self) -> bool:
        """Return whether each group of processes can run a job. Safe from any thread."""
        return all(child.are_pools_ready for child in self._running_children())

    def wake(self, hint: Hint) -> None:
        """Forward a wake-up notification to the children, if it concerns their queues.

        Safe to call from any thread.
        """
        if hint.queue is None or any(hint.queue in group.queues for group in self._plan.groups):
            for child in self._running_children():
                child.wake(hint)

    def is_replacing_child(self) -> bool:
        """Return whether a missing process is only being replaced. Safe from any thread."""
        is_pool = self._plan.prefork is not None and not self.is_draining
        return is_pool and all(slot.was_ready and not slot.failed_starts for slot in self._slots)

    def _notify_systemd(self) -> None:
        """Report the children's status to systemd, but stop its watchdog pings if one stays silent.

        A short silence is ignored, because in a large pool some child is always starting or busy.
        """
        for slot in self._slots:
            if slot.child is not None and slot.child.is_ready:
                slot.failed_starts = 0
                slot.was_ready = True
        if not self.is_draining and all(slot.was_ready for slot in self._slots):
            self._systemd.ready()
        started = (child for child in self._running_children() if child.has_reported)
        overdue = {child for child in started if child.silent_seconds >= _REPORT_OVERDUE_SECONDS}
        # Skip the ping only while a child that was overdue at the last ping is still overdue.
        self._overdue_children &= overdue
        if not self._overdue_children:
            self._systemd.report_alive()
            self._overdue_children = overdue

    def _kill_frozen_children(self) -> None:
        for child in set(self._running_children()) - self._killed_children:
            limit = self._frozen_after_seconds if child.has_reported else _START_TIMEOUT_SECONDS
            if self._clock.monotonic() >= self._kill_at:
                limit = _MIN_SILENCE_BEFORE_KILL_SECONDS
            if child.silent_seconds >= limit:
                message = "process with pid %d has not responded for %d s, killing it"
                logger.error(message, child.pid, child.silent_seconds)
                self._killed_children.add(child)
                child.kill()

    def _start_due_children(self) -> None:
        for slot in self._slots:
            if slot.start_at is not None and slot.start_at <= self._clock.monotonic():
                slot.start_at = None
                self._start_child(slot)

    def _start_child(self, slot: ProcessSlot) -> None:
        try:
            slot.child = ChildProcess(
                ended=self._report_exit_and_recover_jobs,
                is_busy=self._try_renew_busy_child_leases,
                template=self._template,
                release=self._release,
            )
        except OSError:
            logger.exception("could not start process %d", slot.number)
            self._schedule_restart_or_give_up(slot, had_started=False)
            return
        logger.info("started process %d with pid %d", slot.number, slot.child.pid)
        if self._ends_when_idle:
            slot.child.end_when_idle()

    def _try_renew_busy_child_leases(self, child: ChildProcess) -> bool:
        """Renew the lease of a silent child's job, and return whether it is running a job.

        This runs on the thread that waits for ``child``.
        """
        may_wait = self._plan.prefork is not None and self._clock.monotonic() < self._kill_at
        if not (may_wait and child.has_reported):
            return False
        return self._renew_leases(child.pid, self._plan.groups[0].lease_duration)

    def _report_exit_and_recover_jobs(self, child: ChildProcess) -> None:
        """Tell the supervisor that ``child`` has exited, and recover its jobs if it died.

        This runs on the thread that waits for ``child``, because the recovery may be slow.
        """
        self._events.put(child)
        if child.announced_exit_code not in _GRACEFUL_EXIT_CODES and not self._is_stopping_now:
            self._recover_jobs(child.pid)

    def _wait_for_exit_or_signal(self) -> ChildProcess | int | None:
        starts = [slot.start_at for slot in self._slots if slot.start_at is not None]
        waits = [start - self._clock.monotonic() for start in starts]
        try:
            return self._events.get(timeout=max(0.0, min([_POLL_INTERVAL_SECONDS, *waits])))
        except Empty:
            return None

    def _on_child_ended(self, child: ChildProcess) -> None:
        slot = next(slot for slot in self._slots if slot.child is child)
        slot.child = None
        code = child.code
        assert code is not None, "an ended child has a code"
        self._exited_children = [
            *(exited for exited in self._exited_children if exited.is_monitor_thread_alive()),
            child,
        ]
        self._killed_children.discard(child)
        if self.is_draining:
            # A child that SIGTERM killed before it set its handlers had not started any job.
            unannounced_code = EXIT_DRAINED if code == -signal.SIGTERM else EXIT_CHILDREN_KEEP_DYING
            self._exit_codes.append(
                unannounced_code if child.announced_exit_code is None else child.announced_exit_code
            )
            return
        if child.announced_exit_code in _GRACEFUL_EXIT_CODES:
            self._on_child_stopped(slot, child)
            return
        logger.error("process %d (pid %d) died with exit code %d", slot.number, child.pid, code)
        if child.announced_exit_code == EXIT_HALTED:  # It has given up on its pumps.
            self._exit_codes.append(EXIT_HALTED)
            if not self._plan.stop.when_idle:  # Under ``--drain``, the others end by themselves.
                self._begin_graceful_shutdown()
            return
        # In a pool, a job may kill its process, so the child is replaced at once and without limit.
        if self._plan.prefork is not None and child.has_reported:
            slot.failed_starts = 0
            slot.start_at = self._clock.monotonic()
        else:
            self._schedule_restart_or_give_up(slot, had_started=child.has_reported)

    def _on_child_stopped(self, slot: ProcessSlot, child: ChildProcess) -> None:
        slot.failed_starts = 0
        slot.was_ready = True
        if not child.has_met_stop_condition:
            logger.info("process %d (pid %d) has stopped, replacing it", slot.number, child.pid)
            slot.start_at = self._clock.monotonic()
            return
        self._exit_codes.append(child.announced_exit_code or EXIT_DRAINED)
        if self._plan.stop.max_jobs is not None:
            self._ends_when_idle = True  # Idle children might never reach ``--max-jobs``.
            for other in self._running_children():
                other.end_when_idle()

    def _schedule_restart_or_give_up(self, slot: ProcessSlot, *, had_started: bool) -> None:
        # A pool that has once started never gives up. Each failed start adds a second of delay.
        if self._plan.prefork is not None and slot.was_ready:
            slot.start_at = self._clock.monotonic() + min(
                slot.failed_starts, _MAX_RESTART_DELAY_SECONDS
            )
            slot.failed_starts += 1
        elif not had_started and _is_database_down():
            logger.warning("process %d cannot start without the database, retrying", slot.number)
            slot.start_at = self._clock.monotonic() + _MAX_RESTART_DELAY_SECONDS
        elif slot.should_give_up_after_death(at=self._clock.monotonic(), had_started=had_started):
            when = "in a minute" if slot.failed_starts < MAX_DEATHS else "during startup"
            logger.error("process %d died %d times %s", slot.number, MAX_DEATHS, when)
            self._exit_codes.append(EXIT_CHILDREN_KEEP_DYING)
            self._begin_graceful_shutdown()

    def _begin_graceful_shutdown(self) -> None:
        if self.is_draining:
            return
        self.is_draining = True
        self._kill_at = (
            self._clock.monotonic() + max_shutdown_seconds(self._plan) + _EXIT_GRACE_SECONDS
        )
        self._systemd.stopping()
        for slot in self._slots:
            slot.start_at = None
        for child in self._running_children():
            child.drain()
        # The database may be slow or down, which must not delay the shutdown.
        threading.Thread(target=self._record_shutdown, args=[self.pids()], daemon=True).start()

    def _running_children(self) -> tuple[ChildProcess, ...]:
        children = [slot.child for slot in self._slots]
        return tuple(child for child in children if child is not None)

    def _exit_code(self) -> int:
        """Return the most serious of the codes with which the children have ended for good."""
        if EXIT_HALTED in self._exit_codes:
            return EXIT_HALTED
        if any(code not in _GRACEFUL_EXIT_CODES for code in self._exit_codes):
            return EXIT_CHILDREN_KEEP_DYING
        return EXIT_JOBS_ABANDONED if EXIT_JOBS_ABANDONED in self._exit_codes else EXIT_DRAINED


def _is_database_down() -> bool:
    try:
        # This reads the database's clock and passes it to ``bool``, which is true for any time.
        return not read_with_timeout(bool)
    except DATABASE_UNAVAILABLE_ERRORS:
        return True
