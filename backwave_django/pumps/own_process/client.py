"""The pump's side of attempts that run in their own process.

A worker gets a new process from the ``launcher``, or a used one from its pump's ``pool``. A
``watcher`` then sends the job to that process, and follows it. See ``forkserver`` and ``child`` for
the other side, and ``protocol`` for what the two say to each other.

A job's ``Purpose`` says why it needs a process. Its type may ask for one. It may be in a group of
processes; see ``pool``. Or the process is only a *precaution* after a hang or a crash. If no
process starts, only that last kind runs on a thread.
"""

import logging
import threading
from collections.abc import Iterable
from functools import partial
from logging.handlers import RotatingFileHandler, TimedRotatingFileHandler
from typing import Final
from uuid import UUID

from django.core import mail

from backwave_django.conf import GroupSettings
from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.outcomes import Failure, UnroutableReason
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.clock import Clock
from backwave_django.pumps.identity import memory_bytes
from backwave_django.pumps.own_process.backoff import StartBackoff, max_wait_for_retry_seconds
from backwave_django.pumps.own_process.launcher import MemoryIsShort, ProcessLauncher, Purpose
from backwave_django.pumps.own_process.pool import ProcessPool
from backwave_django.pumps.own_process.process import POLL_INTERVAL_SECONDS, JobProcess
from backwave_django.pumps.own_process.watcher import AttemptWatcher
from backwave_django.pumps.platforms import SUPPORTS_OWN_PROCESS
from backwave_django.pumps.reporting.progress import ProgressBuffer

logger = SafeLogger("backwave.job")

_NO_PROCESS_FAILURE: Final = Failure(
    "backwave_django.core.errors.ConfigurationError",
    "the job needs its own process, and none could be started: see the pump's log",
)


def create_own_process_runner(
    groups: Iterable[GroupSettings], *, started_by_runpumps: bool
) -> OwnProcessRunner | None:
    """Return the runner for jobs that need their own process, or ``None`` if it cannot work.

    ``started_by_runpumps`` means that this process was started by ``runpumps``.
    """
    # A new process would lack the test database, and would send real mail.
    is_test = not started_by_runpumps and hasattr(mail, "outbox")
    if SUPPORTS_OWN_PROCESS and not is_test:
        if any(group.uses_processes for group in groups):
            _warn_of_rotating_log_files()
        return OwnProcessRunner(started_by_runpumps=started_by_runpumps)
    names = sorted(registry.own_process_job_names())
    names += [f"all of group {group.name}" for group in groups if group.uses_processes]
    if names:
        where = "in a test" if is_test else "on Windows"
        logger.warning("%s, these jobs do not get their own process: %s", where, ", ".join(names))
    return None


def _warn_of_rotating_log_files() -> None:
    loggers = [logging.root, *logging.root.manager.loggerDict.values()]
    handlers = {handler for each in loggers for handler in getattr(each, "handlers", ())}
    for handler in handlers:
        # A subclass may have been written for several processes.
        if type(handler) in {RotatingFileHandler, TimedRotatingFileHandler}:
            logger.warning(
                "each process of a pool rotates the log file %s by itself, which loses lines: log "
                "to standard error instead, or use WatchedFileHandler with logrotate",
                handler.baseFilename,
            )


class OwnProcessRunner:
    """The job processes of a node: its fork server, and the processes of each of its pumps.

    Only the node calls the methods. Any thread may read the properties.
    """

    def __init__(self, *, started_by_runpumps: bool) -> None:
        self._launcher = ProcessLauncher(started_by_runpumps=started_by_runpumps)
        #: The processes of each current pump, by its name.
        self.by_pump: Final[dict[str, PumpProcesses]] = {}
        self._pools_of_halted_pumps: list[ProcessPool] = []

    @property
    def are_pools_ready(self) -> bool:
        """Whether each pump in a group of processes can get a process for a job."""
        return all(each.is_ready for each in self.by_pump.values())

    @property
    def has_put_job_back(self) -> bool:
        """Whether a pump has put a job back for lack of a process, and none has run since."""
        return any(each.failing_purposes for each in self.by_pump.values())

    def add_pump(
        self,
        name: str,
        group: GroupSettings,
        *,
        pump_id: UUID,
        max_memory: int | None,
        clock: Clock,
        progress: ProgressBuffer,
    ) -> PumpProcesses:
        """Prepare for a pump's jobs, and close the pool of any halted pump which it replaces."""
        if halted := self.by_pump.get(name):
            halted.pool.close()
            self._pools_of_halted_pumps.append(halted.pool)
        pool = ProcessPool(
            self._launcher, group, pump_id=pump_id, max_memory=max_memory, clock=clock
        )
        self.by_pump[name] = PumpProcesses(
            self._launcher, pool, group, clock=clock, progress=progress
        )
        return self.by_pump[name]

    def tend_pools(self) -> None:
        """Let the spare processes of all pools exit. Call it every second."""
        for pool in self._list_pools():
            pool.tend()

    def close(self) -> None:
        """Let the idle processes exit. Then end the fork server, which kills all others."""
        for pool in self._list_pools():
            pool.close()
        for pool in self._list_pools():
            pool.wait_until_closed()
        self._launcher.close()

    def _list_pools(self) -> list[ProcessPool]:
        return [*self._pools_of_halted_pumps, *(each.pool for each in self.by_pump.values())]


class _NotBegunError(Exception):
    """No process has begun the job: none has started, or the job was asked to stop first."""


class PumpProcesses:
    """Finds a process for each attempt of one pump that needs one. Safe from any thread."""

    def __init__(
        self,
        launcher: ProcessLauncher,
        pool: ProcessPool,
        group: GroupSettings,
        *,
        clock: Clock,
        progress: ProgressBuffer,
    ) -> None:
        self.pool: Final = pool
        self._launcher = launcher
        self._group = group
        self._clock = clock
        self._progress = progress
        #: The running processes that are not in the pool, and the failures to start such processes.
        self._new_processes: set[JobProcess] = set()
        self._backoff = StartBackoff(clock)
        #: The purposes whose last job went back to its queue, because no process had started.
        self.failing_purposes: Final[set[Purpose]] = set()

    @property
    def is_ready(self) -> bool:
        """Whether the pool is ready, or the group runs its jobs on threads."""
        return self.pool.is_ready or not self._group.uses_processes

    def measure_largest_process(self) -> int:
        """Return the resident memory of the largest process in bytes, or 0 without any."""
        processes = [*self.pool.list_processes(), *self._new_processes.copy()]
        return max((memory_bytes(process.pid) for process in processes), default=0)

    def run(self, assignment: Assignment) -> e.AttemptEnded | None:
        """Run an attempt in a process of its own, and return how it ended.

        Returns ``None`` to hand the attempt back to the calling thread, before it has begun.
        """
        job = assignment.job
        purpose = self._find_purpose(assignment)
        try:
            event = self._run_in_any_process(assignment, purpose)
        except MemoryIsShort:
            message = "job %s (%s) runs in the worker's process: there is no memory for another"
            logger.warning(message, job.job_id, job.wire_name)
            return None
        except _NotBegunError:
            # The thread releases a job that must stop, and runs one that can do without a process.
            if _must_stop(assignment.signals) or purpose is Purpose.PRECAUTION:
                return None
            self.failing_purposes.add(purpose)
            # The job goes back to its queue as if this pump did not know its type.
            return e.AttemptUnroutable(
                lease_id=job.lease_id,
                started_at=self._clock.now(),
                reason=UnroutableReason.UNKNOWN_TYPE,
                failure=_NO_PROCESS_FAILURE,
            )
        self.failing_purposes.discard(purpose)
        return event

    def _run_in_any_process(self, assignment: Assignment, purpose: Purpose) -> e.AttemptEnded:
        """Run an attempt in the pool or in a new process.

        Raises ``_NotBegunError``, or ``MemoryIsShort`` if the job should run on a thread instead.
        """
        if assignment.is_pooled:
            return self._run_in_pool(assignment)
        try:
            return self._run_in_new_process(assignment, purpose)
        except MemoryIsShort:
            if not self._group.uses_processes:
                raise
        # A group of processes never uses a thread, so the job makes do with a used process.
        assignment.is_pooled = True
        return self._run_in_pool(assignment)

    def _find_purpose(self, assignment: Assignment) -> Purpose:
        assert assignment.config is not None, "a pump has claimed the job"
        if assignment.job.wire_name in assignment.config.own_process:
            return Purpose.OWN_PROCESS
        return Purpose.GROUP_OF_PROCESSES if self._group.uses_processes else Purpose.PRECAUTION

    def _run_in_new_process(self, assignment: Assignment, purpose: Purpose) -> e.AttemptEnded:
        job = assignment.job
        signals = assignment.signals
        if not self._wait_for_next_try(signals):
            raise _NotBegunError
        job_type = registry.declared(job.wire_name)
        is_declared = job_type is not None and job_type.own_process
        process = self._launcher.launch(
            purpose,
            group=self._group.name,
            # A job whose type asks for a process, or that has crashed before, always gets one. Any
            # other job gets one only if there is enough memory.
            checks_memory=not (is_declared or job.crashed),
            should_give_up=partial(_must_stop, signals),
        )
        if process is None:
            if not _must_stop(signals):  # Giving up for a stop request is no failure to start.
                self._backoff.record_failure()
            raise _NotBegunError
        self._backoff.record_success()
        self._new_processes.add(process)
        try:
            event = self._watch(assignment, process)
        finally:
            self._new_processes.remove(process)
            process.close()
        if event is None:
            raise _NotBegunError
        return event

    def _wait_for_next_try(self, signals: AttemptSignals) -> bool:
        """Wait briefly if new processes have failed to start. Return whether to try again now."""
        give_up_at = self._clock.monotonic() + max_wait_for_retry_seconds(self._group)
        while self._backoff.is_waiting:
            if _must_stop(signals) or self._clock.monotonic() >= give_up_at:
                return False
            threading.Event().wait(POLL_INTERVAL_SECONDS)
        return True

    def _run_in_pool(self, assignment: Assignment) -> e.AttemptEnded:
        """Offer a job to the pool's processes until one has begun it."""
        # Every idle process may have died, so allow one try for each, and one for a new process.
        for _ in range(self._group.pool_size + 1):
            if (process := self.pool.acquire(assignment.signals)) is None:
                break
            is_reusable = False
            try:
                if _must_stop(assignment.signals):
                    is_reusable = True
                    break
                if event := self._watch(assignment, process):
                    is_reusable = process.prepare_for_next_job()
                    return event
            finally:
                self.pool.release(process, is_reusable=is_reusable)
        raise _NotBegunError

    def _watch(self, assignment: Assignment, process: JobProcess) -> e.AttemptEnded | None:
        """Send the job to ``process`` and follow it. Return ``None`` if it never began the job."""
        return AttemptWatcher(assignment, process, clock=self._clock, progress=self._progress).run()


def _must_stop(signals: AttemptSignals) -> bool:
    return bool(signals.stopping or signals.cancel_reason)
