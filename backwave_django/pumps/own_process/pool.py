"""A pump's pool of processes, each of which runs one job after another.

A *group of processes*, which is a worker group with ``"POOL_TYPE": "processes"``, runs its jobs
here. A group of threads has a pool too, but uses it only as a precaution, for jobs that may hang or
crash. So only a group of processes keeps its last process, and lets jobs wait when memory is short.

The pool grows while jobs wait. Processes start on threads of their own, and only a few at a time,
because each may have to import the project. A job does not wait for a particular one: whichever
process becomes free next goes to the job that has waited longest. While no job has to wait long,
the pool pauses between starts, or the imports would take the CPU from a burst of short jobs.

Of the idle processes, the one that was used last is taken first. So the spare ones stay idle, and
exit after a minute.

The first process starts alone, and so does each try after a failure. Until it is ready, nobody
knows whether a process can start at all, or how much memory it needs.

A pump waits only for its first process before it claims, so claimed jobs can wait while the pool
grows. Under an average rate, they then start in a burst. If the worker is killed meanwhile, those
with ``at_most_once`` are dead-lettered although they never began. A job that needs a new process
can begin after its deadline, while one that waits for the pool expires.

Each process takes three of the worker's file descriptors, so the common limit of 1,024 allows about
300. Beyond that, jobs wait for a busy process, or are released without using an attempt.
"""

import os
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.conf import GroupSettings
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.logs import SafeLogger, warn_once
from backwave_django.pumps.clock import Clock
from backwave_django.pumps.own_process.backoff import StartBackoff, max_wait_for_retry_seconds
from backwave_django.pumps.own_process.launcher import MemoryIsShort, ProcessLauncher, Purpose
from backwave_django.pumps.own_process.process import JobProcess

logger = SafeLogger("backwave.job")

_MAX_STARTING: Final = min(os.cpu_count() or 1, 4)
_MAX_IDLE_SECONDS: Final = 60.0
#: The pause after a start lasts this many times as long as that start took.
_PAUSE_FACTOR: Final = 4
#: A job that has waited this long for a process ends the pause.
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
        clock: Clock,
    ) -> None:
        self._group = group
        self._launcher = launcher
        self._settings = {"pump_id": pump_id, "max_memory": max_memory}
        self._clock = clock
        self._lock = threading.Lock()
        #: The requests of the waiting jobs, oldest first. While there are any, no process is idle.
        self._requests: deque[_Request] = deque()
        #: The processes that are idle or lent.
        self._processes: set[JobProcess] = set()
        self._idle: list[_IdleProcess] = []
        self._exiting: list[JobProcess] = []
        self._starting = 0
        self._backoff = StartBackoff(clock)
        self._paused_until = 0.0
        #: Whether an empty pool starts a process although no job waits.
        self._keeps_a_process = False
        #: This is set while the first start is under way, if somebody waits for it.
        self._on_first_start_ended: Callable[[], object] | None = None
        #: Set if a start has found too little memory. No other begins until a process has been
        #: killed, or until the next ``tend``.
        self._is_memory_short = False
        self._is_closed = False

    @property
    def is_ready(self) -> bool:
        """Whether a job can expect a process, because the first has started and none has failed."""
        return self._on_first_start_ended is None and not self.failed_tries

    @property
    def failed_tries(self) -> int:
        """How many tries in a row have started no process, or 0 while the pool has any."""
        with self._lock:
            return 0 if self._processes else self._backoff.failures

    def list_processes(self) -> list[JobProcess]:
        """Return the processes that are idle or lent."""
        with self._lock:
            return list(self._processes)

    def keep_a_process(self, *, on_first_start_ended: Callable[[], object]) -> None:
        """Start a process now, and another whenever the last one is gone. Does not block.

        The callback follows the first start, whether that succeeds or fails. It must not block.
        """
        with self._lock:
            self._keeps_a_process = True
            self._on_first_start_ended = on_first_start_ended
            self._grow()

    def stop_keeping_a_process(self) -> None:
        """Start processes only for waiting jobs from now on, because the pump claims no more."""
        with self._lock:
            self._keeps_a_process = False

    def acquire(self, signals: AttemptSignals) -> JobProcess | None:
        """Wait for a process, which the caller must ``release``. It may have died unnoticed.

        Returns ``None`` if a process has failed to start, or if the job is asked to stop. In a
        group of threads, this raises ``MemoryIsShort`` instead of waiting for a busy process.
        """
        with self._lock:
            if self._idle:
                return self._idle.pop().process
            request = _Request(Future(), self._clock.monotonic())
            self._requests.append(request)
            self._grow()
        # Wake up regularly to notice a stop request, and to grow once a pause or backoff is over.
        while not (signals.stopping or signals.cancel_reason):
            with suppress(TimeoutError):
                return request.answer.result(_LONG_WAIT_SECONDS)
            with self._lock:
                self._grow()
        # The job must stop. If it has just been given a process, the caller must still release it.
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
                self._processes.remove(process)
                self._is_memory_short = False
                self._grow()

    def tend(self) -> None:
        """Let spare processes exit, and drop those that have ended. Call it every second."""
        with self._lock:
            for idle in self._idle.copy():
                if not idle.process.is_alive():
                    message = "lost an idle process of group %s: %s"
                    logger.warning(message, self._group.name, idle.process.describe_end_with_pid())
                elif not self._is_spare(idle):
                    continue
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
        began_at = self._clock.monotonic()
        try:
            result = self._launcher.launch(
                Purpose.GROUP_OF_PROCESSES if self._group.uses_processes else Purpose.PRECAUTION,
                group=self._group.name,
                checks_memory=checks_memory,
                should_give_up=lambda: self._is_closed,
                pool_settings=self._settings,
            )
        except MemoryIsShort as shortage:
            result = shortage
        finally:
            now = self._clock.monotonic()
            with self._lock:
                if len(self._processes) >= _MAX_STARTING:  # A small pool grows without pauses.
                    self._paused_until = now + _PAUSE_FACTOR * (now - began_at)
                self._finish_start(result)
                self._grow()

    # --- The methods below are called with the lock held.

    def _is_spare(self, idle: _IdleProcess) -> bool:
        is_last_of_group = self._group.uses_processes and len(self._processes) == 1
        return self._clock.monotonic() - idle.since >= _MAX_IDLE_SECONDS and not is_last_of_group

    def _grow(self) -> None:
        """Start the processes that are missing, as far as the limits allow."""
        if self._is_closed or self._is_memory_short:
            return
        if self._backoff.is_waiting:
            self._turn_away_waiting_jobs()
            return
        for _ in range(self._count_wanted_starts() - self._starting):
            self._begin_start()

    def _count_wanted_starts(self) -> int:
        """Return how many processes should be starting now."""
        if not self._processes:
            return 1 if self._requests or self._keeps_a_process else 0
        if not self._requests or self._is_pausing():
            return 0
        room = self._group.pool_size - len(self._processes)
        return min(len(self._requests), room, 1 if self._backoff.failures else _MAX_STARTING)

    def _is_pausing(self) -> bool:
        """Return whether it is too early for another start. A job's long wait ends the pause."""
        now = self._clock.monotonic()
        longest_wait = now - self._requests[0].since
        return now < self._paused_until and longest_wait < _LONG_WAIT_SECONDS

    def _turn_away_waiting_jobs(self) -> None:
        """Refuse the jobs that have waited too long, unless a process exists or is starting."""
        if self._processes or self._starting:
            return
        max_wait = max_wait_for_retry_seconds(self._group)
        while self._requests and self._clock.monotonic() - self._requests[0].since >= max_wait:
            self._requests.popleft().answer.set_result(None)

    def _begin_start(self) -> None:
        # Without its first process, a group of processes could run no job at all.
        is_essential = self._group.uses_processes and not (self._processes or self._starting)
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
        """Take a start's result: a process, a lack of memory, or ``None`` if it has failed."""
        self._starting -= 1
        if result is None:
            self._backoff.record_failure()
        if isinstance(result, JobProcess):
            self._backoff.record_success()
            self._processes.add(result)
            self._offer(result)
        elif self._requests:
            self._pass_on_failure(result)
        if notify := self._on_first_start_ended:
            self._on_first_start_ended = None
            notify()

    def _pass_on_failure(self, shortage: MemoryIsShort | None) -> None:
        """Tell the oldest waiting job that no process has started, unless it must wait anyway.

        ``shortage`` is ``None`` if the reason was not a lack of memory.
        """
        if shortage is None:
            self._requests.popleft().answer.set_result(None)
        elif self._group.uses_processes:
            self._is_memory_short = True
            warn_once(
                "jobs of group %s wait for a busy process, because there is no memory for another: "
                "lower POOL_SIZE, or give the worker more memory",
                self._group.name,
            )
        else:
            self._requests.popleft().answer.set_exception(shortage)

    def _offer(self, process: JobProcess) -> None:
        """Give a free process to the job that has waited longest, or else keep it idle."""
        if self._is_closed:
            self._retire(process)
        elif self._requests:
            self._requests.popleft().answer.set_result(process)
        else:
            self._idle.append(_IdleProcess(process, self._clock.monotonic()))

    def _retire(self, process: JobProcess) -> None:
        self._processes.remove(process)
        process.ask_to_exit()
        self._exiting.append(process)
