"""A pump's pool of processes, each of which runs one job after another.

The pool grows while jobs wait. Processes start on threads of their own, and only a few at a time,
because each may have to import the project. A job does not wait for a particular one: whichever
process becomes free next goes to the job that has waited longest. While no job has to wait long,
the pool pauses between starts, or the imports would take the CPU from a burst of short jobs.

Of the idle processes, the one that was used last is taken first. So the spare ones stay idle, and
exit after a minute.
"""

import os
import threading
import time
from collections import deque
from concurrent.futures import Future
from contextlib import suppress
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.conf import GroupSettings
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.logs import SafeLogger, warn_once
from backwave_django.pumps.own_process.launcher import MemoryIsShort, ProcessLauncher
from backwave_django.pumps.own_process.process import JobProcess

logger = SafeLogger("backwave.job")

_MAX_STARTING: Final = min(os.cpu_count() or 1, 4)
_MAX_IDLE_SECONDS: Final = 60.0
#: A pause lasts this many times as long as the start before it, unless a job waits this long.
_PAUSE_FACTOR: Final = 4
_LONG_WAIT_SECONDS: Final = 0.1


class _Request(NamedTuple):
    answer: Future[JobProcess | None]
    since: float


class _IdleProcess(NamedTuple):
    process: JobProcess
    since: float


class ProcessPool:
    """Lends processes to the workers of one pump. One lock makes it safe from any thread."""

    def __init__(
        self,
        launcher: ProcessLauncher,
        group: GroupSettings,
        *,
        pump_id: UUID,
        max_memory: int | None,
    ) -> None:
        self.group: Final = group
        self._launcher = launcher
        self._settings = {"group": group.name, "pump_id": pump_id, "max_memory": max_memory}
        self._lock = threading.Lock()
        #: The requests of the waiting jobs, oldest first. While there are any, no process is idle.
        self._requests: deque[_Request] = deque()
        self._idle: list[_IdleProcess] = []
        self._exiting: list[JobProcess] = []
        #: How many processes are idle or lent, and how many more are starting.
        self._size = self._starting = 0
        self._paused_until = 0.0
        self._is_memory_short = self._is_closed = False

    def start_first_process(self) -> None:
        """Load the project now, before a deploy can replace its files. Does not block."""
        with self._lock:
            self._begin_start()

    def acquire(self, signals: AttemptSignals) -> JobProcess | None:
        """Wait for a process, which the caller must ``release``. It may have died unnoticed.

        Returns ``None`` if a process has failed to start, or if the job is asked to stop. In a
        group of threads, this raises ``MemoryIsShort`` instead of waiting for a busy process.
        """
        with self._lock:
            if self._idle:
                return self._idle.pop().process
            request = _Request(Future(), time.perf_counter())
            self._requests.append(request)
            self._grow()
        while not (signals.stopping or signals.cancel_reason):
            with suppress(TimeoutError):
                return request.answer.result(_LONG_WAIT_SECONDS)
            with self._lock:
                self._grow()
        with self._lock:
            if not request.answer.done():
                self._requests.remove(request)
                return None
        return request.answer.result()

    def release(self, process: JobProcess, *, is_reusable: bool) -> None:
        """Take a process back, and kill it unless it can run another job."""
        with self._lock:
            if is_reusable:
                self._offer(process)
            else:
                process.close()
                self._size -= 1
                self._is_memory_short = False
                self._grow()

    def tend(self) -> None:
        """Let spare processes exit, and drop those that have ended. Call it every second."""
        with self._lock:
            min_size = 1 if self.group.uses_processes else 0
            for idle in self._idle.copy():
                has_expired = time.perf_counter() - idle.since >= _MAX_IDLE_SECONDS
                if not idle.process.is_alive() or (has_expired and self._size > min_size):
                    self._idle.remove(idle)
                    self._retire(idle.process)
            for process in self._exiting.copy():
                if process.is_exit_overdue or not process.is_alive():
                    self._exiting.remove(process)
                    process.close()
            self._is_memory_short = False  # Some may have become free.
            self._grow()

    def close(self) -> None:
        """Ask the idle processes to exit, and likewise any that become idle later."""
        with self._lock:
            self._is_closed = True
            while self._idle:
                self._retire(self._idle.pop().process)

    def wait_until_closed(self) -> None:
        """Wait for the processes that were asked to exit, and kill those that take too long."""
        with self._lock:
            exiting, self._exiting = self._exiting, []
        for process in exiting:
            process.wait_for_exit()
            process.close()

    def _start_process(self, *, checks_memory: bool) -> None:
        """Start one process, and pass on the result. This runs on a thread of its own."""
        result: JobProcess | MemoryIsShort | None = None
        began_at = time.perf_counter()
        try:
            result = self._launcher.launch(
                checks_memory=checks_memory,
                should_give_up=lambda: self._is_closed,
                pool_settings=self._settings,
            )
        except MemoryIsShort as shortage:
            result = shortage
        finally:
            now = time.perf_counter()
            with self._lock:
                if self._size >= _MAX_STARTING:  # The first starts also wait for the fork server.
                    self._paused_until = now + _PAUSE_FACTOR * (now - began_at)
                self._finish_start(result)
                self._grow()

    # --- The methods below are called with the lock held.

    def _grow(self) -> None:
        """Start processes for the waiting jobs, as far as the limits allow."""
        if not self._requests or self._is_closed or self._is_memory_short or self._is_pausing():
            return
        room = self.group.pool_size - self._size
        while self._starting < min(len(self._requests), _MAX_STARTING, room):
            self._begin_start()

    def _is_pausing(self) -> bool:
        """Return whether it is too early for another start. A job's long wait ends the pause."""
        now = time.perf_counter()
        longest_wait = now - self._requests[0].since
        return now < self._paused_until and longest_wait < _LONG_WAIT_SECONDS

    def _begin_start(self) -> None:
        # Without its first process, a group of processes could run no job at all.
        is_essential = self.group.uses_processes and not (self._size or self._starting)
        self._starting += 1
        try:
            threading.Thread(
                target=self._start_process,
                kwargs={"checks_memory": not is_essential},
                name="backwave-launch",
                daemon=True,
            ).start()
        except RuntimeError as error:  # The system has no thread left.
            logger.warning("could not start a process for a job: %s", error)
            self._finish_start(None)

    def _finish_start(self, result: JobProcess | MemoryIsShort | None) -> None:
        self._starting -= 1
        if isinstance(result, JobProcess):
            self._size += 1
            self._offer(result)
        elif self._requests:
            self._pass_on_failure(result)

    def _pass_on_failure(self, shortage: MemoryIsShort | None) -> None:
        """Tell the oldest waiting job that no process has started, unless it must wait anyway."""
        if shortage is None:
            self._requests.popleft().answer.set_result(None)
        elif self.group.uses_processes:
            self._is_memory_short = True
            warn_once(
                "jobs of group %s wait for a busy process, because there is no memory for another: "
                "lower POOL_SIZE, or give the worker more memory",
                self.group.name,
            )
        else:
            self._requests.popleft().answer.set_exception(shortage)

    def _offer(self, process: JobProcess) -> None:
        if self._is_closed:
            self._retire(process)
        elif self._requests:
            self._requests.popleft().answer.set_result(process)
        else:
            self._idle.append(_IdleProcess(process, time.perf_counter()))

    def _retire(self, process: JobProcess) -> None:
        self._size -= 1
        process.ask_to_exit()
        self._exiting.append(process)
