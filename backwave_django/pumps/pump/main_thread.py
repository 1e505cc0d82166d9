"""Jobs on the main thread of a process, as in Celery's prefork pool.

Only the main thread gets signals. A job there can set signal handlers, and a timeout interrupts its
sleeps and reads. But this thread cannot be replaced, so a job that times out or loses its lease
ends the process. The supervisor then starts another.
"""

import faulthandler
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from queue import SimpleQueue
from typing import Any, Final
from uuid import UUID

from backwave_django.core.bounds import TIMEOUT_GRACE_PERIOD
from backwave_django.core.driver.commands import CancelReason, Execute
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.driver.events import FinishRequested
from backwave_django.pumps.attempts.interruption import interrupt_system_calls
from backwave_django.pumps.pump.dispatcher import Dispatcher
from backwave_django.pumps.pump.state import PumpState
from backwave_django.pumps.sessions.connections import close_connections

#: How long the main thread may take to return from a job after its pump has stopped.
_JOB_RETURN_TIMEOUT_SECONDS: Final = 1.0


class MainThread:
    """Runs a worker on the main thread.

    ``exit_now`` ends the process if a job never returns.
    """

    def __init__(self, *, exit_now: Callable[[], object]) -> None:
        self._exit_now = exit_now
        self._pending_calls: SimpleQueue[Callable[[], object] | None] = SimpleQueue()
        self._has_returned = threading.Event()

    def start(self, work: Callable[[], object]) -> None:
        """Have the main thread call ``work``. Safe from any thread."""
        self._pending_calls.put(work)

    def run_work_while_supervising(self, supervise: Callable[[], object]) -> None:
        """Run the callables given to ``start`` on this thread.

        Meanwhile ``supervise`` runs on another thread. This method ends when ``supervise`` does.
        """
        interrupt_system_calls()
        close_connections()  # Without this, the first attempt would inherit them.
        with ThreadPoolExecutor(1, thread_name_prefix="backwave-node") as executor:
            supervising = executor.submit(self._supervise_then_stop, supervise)
            while (work := self._pending_calls.get()) is not None:
                work()
            self._has_returned.set()
            supervising.result()

    def _supervise_then_stop(self, supervise: Callable[[], object]) -> None:
        try:
            supervise()
        finally:
            self._pending_calls.put(None)
            if not self._has_returned.wait(_JOB_RETURN_TIMEOUT_SECONDS):
                self._exit_now()


class _FreezeTimer:
    """Ends the process if a job freezes it. The pump starts the timer, and the worker stops it."""

    def __init__(self) -> None:
        self._is_running = False

    def start(self, delay: timedelta) -> None:
        # This timer is written in C, so it works while the job holds the interpreter lock.
        faulthandler.dump_traceback_later(delay.total_seconds(), exit=True, file=2)
        self._is_running = True

    def stop(self) -> None:
        if self._is_running:
            self._is_running = False
            faulthandler.cancel_dump_traceback_later()


class MainThreadDispatcher(Dispatcher):
    """The dispatcher of a pump whose only worker is the main thread."""

    def __init__(self, main: MainThread, pump: PumpState, **options: Any) -> None:
        assert pump.config.pool_size == 1, "a process has one main thread"
        self._main_thread = main
        self._freeze_timer = _FreezeTimer()
        super().__init__(pump, on_attempt_end=self._freeze_timer.stop, **options)

    def execute(self, command: Execute, *, config: DriverConfig) -> None:
        """Start a job, with a timer that ends the process if it freezes past its timeout."""
        (job,) = command.jobs
        timeout = None if command.own_process else config.resolve_timeout(job)
        if timeout is not None:
            self._freeze_timer.start(timeout + TIMEOUT_GRACE_PERIOD)
        super().execute(command, config=config)

    def cancel(self, lease_id: UUID, reason: CancelReason) -> None:
        """Ask the job to stop. After a timeout or a lost lease, stop the pump too."""
        assignment = self._running.get(lease_id)
        is_discarded = reason in {CancelReason.TIMEOUT, CancelReason.LEASE_LOST}
        # Only a job in its own process has ``start_timeout``. Such a job can be killed, so it
        # cannot block the main thread for good, and the pump may go on.
        is_on_main_thread = assignment is not None and assignment.start_timeout is None
        if is_discarded and is_on_main_thread:
            self._pump.inbox.put(FinishRequested(when_idle=False))
        super().cancel(lease_id, reason)

    def close(self) -> None:
        """Make the main thread leave its worker loop after the current job."""
        self._work_queue.put([None] * len(self._threads))  # ``None`` tells a worker to end.

    def _start_thread(self, work: Callable[[], object]) -> threading.Thread:
        self._main_thread.start(work)
        return threading.main_thread()
