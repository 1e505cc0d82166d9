"""How a process ends.

SIGTERM or SIGINT begins a graceful shutdown, and a second request ends the process immediately.
The process exits as soon as its jobs have ended, and the ``on_commit`` callbacks of atomic jobs too
(``core.driver.callbacks``). Otherwise, with T for ``SHUTDOWN_TIMEOUT``:

========  ==========================================================================================
0         Pumps stop claiming, and jobs see that the worker is stopping.
T - 2 s   Jobs are cancelled (``DRAIN_CANCEL_LEAD_TIME``). A job's own process is killed from a
          second later (``own_process.stopping``).
T         Pumps release the jobs that still run, except exclusive ones, and give them half a second
          more to end (``pump.thread``). Callbacks that run any longer are cut off.
T + 1 s   A pump gives up on outcomes that the database has not taken (``EXIT_GRACE``).
T + 3 s   The node gives up on a pump that is stuck in a database call (``_PUMP_STUCK_AFTER``). It
          checks once per second, so it can be up to 2 s late.
then      The node takes up to 3 s to cancel the SQL of the abandoned jobs, and to let the leases of
          exclusive ones expire in 8 s (``abandoned_jobs``). A job that blocks the event loop
          costs another 2 s (``event_loop.loops``), and the idle processes of pools get 3 s to exit.
T + 5 s   Under ``--processes``, the supervisor kills each worker that has been silent for 5 s.
========  ==========================================================================================

If the process is killed on the way, others take over after 8 s; see ``core.lifecycle.shutdowns``.
"""

import os
import signal
import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from datetime import timedelta
from types import FrameType
from typing import Final, Self

from django.db import connections
from django.db.utils import Error as DatabaseError

from backwave_django.core.bounds import EXIT_GRACE
from backwave_django.core.driver.events import DrainCutShort
from backwave_django.core.errors import StoreError
from backwave_django.logs import SafeLogger
from backwave_django.monitor.database import database_clock, statement_timeout
from backwave_django.monitor.stats.counts import count_jobs_by_queue
from backwave_django.pumps.clock import Clock, SystemClock
from backwave_django.pumps.node.repeated_signals import is_same_request
from backwave_django.pumps.node.terminal import restore_terminal_modes
from backwave_django.pumps.plans import NodePlan
from backwave_django.pumps.pump.pump import Pump
from backwave_django.store.sql.time_limits import StatementTimeout

logger = SafeLogger("backwave.pump")

#: On Windows, a program can only send Ctrl-Break to another: its SIGTERM cannot be caught.
STOP_SIGNALS: Final = (signal.SIGINT, getattr(signal, "SIGBREAK", signal.SIGTERM))

EXIT_DRAINED: Final = 0
EXIT_HALTED: Final = 3
EXIT_JOBS_ABANDONED: Final = 4
EXIT_CHILDREN_KEEP_DYING: Final = 5

#: How long a reload waits for the jobs that may run again.
_RELOAD_WAIT_SECONDS: Final = 2.0
#: How often a graceful shutdown logs what it is waiting for.
_LOG_INTERVAL_SECONDS: Final = 5.0
#: A pump ends by itself within its own limits, unless its thread is stuck in a database call.
_PUMP_STUCK_AFTER: Final = EXIT_GRACE + timedelta(seconds=2)


class GracefulShutdown:
    """The graceful shutdown of a process: what it logs, and how long it waits for its pumps."""

    def __init__(self, pumps: Collection[Pump], *, clock: Clock) -> None:
        self._pumps = pumps
        self._clock = clock
        #: Whether the pumps were asked to finish.
        self.is_requested = False
        self._is_reloading = self._has_seen_at_most_once_job = False
        self._began_at: float | None = None
        self._next_log_at = 0.0

    def begin(self, _signum: int = 0) -> None:
        """Ask all pumps to finish their running jobs.

        Safe in a signal handler, and more than once.
        """
        self.is_requested = True
        for pump in self._pumps:
            pump.drain()

    def begin_reload(self) -> None:
        """Begin a shutdown in which only ``at_most_once`` jobs get the whole timeout."""
        self._is_reloading = True
        self.begin()
        timer = threading.Timer(_RELOAD_WAIT_SECONDS, self._cut_short)
        timer.daemon = True
        timer.start()

    def _cut_short(self) -> None:
        for pump in self._pumps:
            pump.inbox.put(DrainCutShort())

    def should_wait(self, remaining: Collection[Pump]) -> bool:
        """Return whether to keep waiting for the ``remaining`` pumps.

        Call it every second.
        """
        if not self.is_requested or not remaining:
            return True
        now = self._clock.monotonic()
        max_wait = max(pump.config.shutdown_timeout for pump in remaining)
        if self._began_at is None:
            self._began_at = now
        if self._is_reloading and not self._needs_whole_timeout():
            # On SQLite, an atomic job blocks its pump. The next process recovers the jobs.
            max_wait = timedelta(seconds=_RELOAD_WAIT_SECONDS)
        elapsed = timedelta(seconds=now - self._began_at)
        if elapsed >= max_wait + _PUMP_STUCK_AFTER:
            if any(pump.config.stop.is_embedded for pump in remaining):
                return True  # They keep their leases until the web server ends the process.
            logger.error("pumps that did not stop: %d, no longer waiting for them", len(remaining))
            for pump in remaining:
                pump.log_unfinished_jobs()
            return False
        running = sum(pump.executing for pump in remaining)
        if running and now >= self._next_log_at:
            self._next_log_at = now + _LOG_INTERVAL_SECONDS
            self._log_wait(running, seconds=max((max_wait - elapsed).total_seconds(), 0))
        return True

    def _needs_whole_timeout(self) -> bool:
        """Return whether the pumps have had an ``at_most_once`` job at any check of this reload."""
        if any(pump.may_hold_at_most_once_job for pump in self._pumps):
            self._has_seen_at_most_once_job = True
        return self._has_seen_at_most_once_job

    def _log_wait(self, running: int, *, seconds: float) -> None:
        if not self._is_reloading:
            logger.info(
                "shutting down: waiting up to %d s for %d running %s; press Ctrl-C again "
                "to stop now",
                seconds,
                running,
                "job" if running == 1 else "jobs",
            )
            return
        jobs = (job for pump in self._pumps for job in pump.running_jobs)
        if names := sorted({job.wire_name for job in jobs if job.at_most_once}):
            logger.warning(
                "reloading: waiting up to %d s for %s, because an at_most_once job cannot run "
                "again after an interruption",
                seconds,
                ", ".join(names),
            )


def exit_code_for_signal(signum: int) -> int:
    """Return the exit code of a process that a signal ended: 143 for SIGTERM, 130 for SIGINT."""
    return 128 + signum


class StopSignals:
    """A context manager that handles SIGINT and SIGTERM.

    It calls ``on_first`` for the first signal, and ``on_repeat`` for later ones. A signal that
    soon follows the first is ignored, unless it may be a second Ctrl-C in a terminal.

    Both receive the signal's number. They can interrupt the main thread at any point, so they may
    only put something into a queue. Outside the main thread, no signal is caught. With
    ``on_hangup``, SIGHUP counts too, unless it is ignored or handled already.

    On exit, the previous handlers are restored. With ``ends_process``, the signals are ignored
    instead: the interpreter takes a while to exit, and a signal would change the chosen exit code.
    """

    def __init__(
        self,
        *,
        on_first: Callable[[int], object],
        on_repeat: Callable[[int], object] | None = None,
        ends_process: bool = False,
        on_hangup: bool = False,
    ) -> None:
        self._signals: tuple[int, ...] = STOP_SIGNALS
        if on_hangup and signal.getsignal(signal.SIGHUP) is signal.SIG_DFL:
            self._signals += (signal.SIGHUP,)
        self._on_first_signal = on_first
        self._on_repeated_signal = on_repeat or exit_immediately
        self._ends_process = ends_process
        self._clock = SystemClock()
        self._first_signal_at: float | None = None
        self._unlogged_signal: int | None = None
        self._previous_handlers: dict[
            int, signal.Handlers | Callable[..., object] | int | None
        ] = {}

    def __enter__(self) -> Self:
        if threading.current_thread() is threading.main_thread():
            for signum in self._signals:
                self._previous_handlers[signum] = signal.signal(signum, self._on_signal)
        return self

    def __exit__(self, exc_type: type[BaseException] | None, *_: object) -> None:
        self.log_first_signal()
        if self._ends_process and exc_type is None:
            self.ignore()
            return
        for signum, handler in self._previous_handlers.items():
            signal.signal(signum, handler)

    def log_first_signal(self) -> None:
        """Log the signal that has asked for the shutdown, once. Call it regularly.

        The signal's handler cannot do that, because it may have interrupted a write to the log.
        """
        if (signum := self._unlogged_signal) is not None:
            self._unlogged_signal = None
            logger.info("received %s, shutting down", signal.Signals(signum).name)

    def ignore(self) -> None:
        """Ignore SIGINT and SIGTERM from now on, because nothing is left to stop."""
        for signum in self._previous_handlers:
            # Not a Python handler, because the interpreter removes those before it exits.
            signal.signal(signum, signal.SIG_IGN)

    def _on_signal(self, signum: int, _frame: FrameType | None) -> None:
        now = self._clock.monotonic()
        if self._first_signal_at is None:
            self._first_signal_at = now
            self._unlogged_signal = signum
            self._on_first_signal(signum)
        elif not is_same_request(signum, seconds_later=now - self._first_signal_at):
            self._on_repeated_signal(signum)


@contextmanager
def stopping_after(max_time: timedelta, drain: Callable[[], object]) -> Iterator[None]:
    """Call ``drain`` on another thread if the block is still running after ``max_time``."""

    def stop() -> None:
        logger.info("--max-time has passed, shutting down")
        drain()

    timer = threading.Timer(max_time.total_seconds(), stop)
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


def exit_immediately(signum: int) -> None:
    """Exit immediately, even if jobs are running. Their leases expire."""
    restore_terminal_modes()
    os.write(2, b"backwave: second signal, stopping now; running jobs will be recovered\n")
    os._exit(exit_code_for_signal(signum))


def log_planned_exit(plan: NodePlan, *, code: int, using: str) -> None:
    """Log which options have ended the worker, and any due jobs that it leaves."""
    if code not in {EXIT_DRAINED, EXIT_JOBS_ABANDONED}:
        return  # An error has ended it, and was logged.
    stop = plan.stop
    options = {"--drain": stop.when_idle, "--once": stop.once, "--max-jobs": stop.max_jobs}
    given = [option for option, value in options.items() if value]
    logger.info("finished, exiting because of %s", " or ".join(given))
    if code == EXIT_DRAINED:
        _warn_of_due_jobs_left(plan, using=using)


def _warn_of_due_jobs_left(plan: NodePlan, *, using: str) -> None:
    """Log the queues in which ``--drain`` leaves due jobs. Raises nothing.

    A limit, a pause or a window may hold such jobs back, or they became due after their group
    stopped. This leaves no connection open.
    """
    queues = sorted({queue for group in plan.groups for queue in group.queues})
    try:
        with statement_timeout():
            counts_by_queue = count_jobs_by_queue(queues, now=database_clock())
    except (DatabaseError, StoreError, StatementTimeout) as error:
        logger.warning("could not count the jobs that are left for the next run: %s", error)
        return
    finally:
        connections[using].close()
    for queue, counts in counts_by_queue.items():
        if counts.due:
            logger.warning("due jobs in queue %s, left for the next run: %s", queue, counts.due)
