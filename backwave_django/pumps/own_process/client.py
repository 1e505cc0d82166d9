"""The pump's side of attempts that run in their own process.

A worker gets a new process from the ``launcher``, or a used one from its pump's ``pool``. A
``watcher`` then sends the job to that process, and follows it. See ``forkserver`` and ``child`` for
the other side, and ``protocol`` for what the two say to each other.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from contextlib import closing
from functools import partial
from logging.handlers import RotatingFileHandler, TimedRotatingFileHandler
from typing import Final, TypeAlias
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
from backwave_django.pumps.limitations import SUPPORTS_OWN_PROCESS
from backwave_django.pumps.own_process.launcher import MemoryIsShort, ProcessLauncher
from backwave_django.pumps.own_process.pool import ProcessPool
from backwave_django.pumps.own_process.process import JobProcess
from backwave_django.pumps.own_process.watcher import AttemptWatcher
from backwave_django.pumps.reporting.progress import ProgressBuffer

logger = SafeLogger("backwave.job")

_NewWatcher: TypeAlias = Callable[[JobProcess], AttemptWatcher]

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
    """Finds a process for each attempt that needs one.

    The workers of all pumps call ``run``. The other methods are for the node, and only they use
    its list of pools.
    """

    def __init__(self, *, started_by_runpumps: bool) -> None:
        self._launcher = ProcessLauncher(started_by_runpumps=started_by_runpumps)
        self._pools: list[tuple[str, ProcessPool]] = []

    def create_pool(
        self, pump_name: str, group: GroupSettings, *, pump_id: UUID, max_memory: int | None
    ) -> ProcessPool:
        """Return an empty pool for a pump, and close that of any halted pump which it replaces."""
        for name, pool in self._pools:
            if name == pump_name:
                pool.close()
        pool = ProcessPool(self._launcher, group, pump_id=pump_id, max_memory=max_memory)
        self._pools.append((pump_name, pool))
        return pool

    def start_pools(self) -> None:
        """Give each pump in a group of processes its first process."""
        for _name, pool in self._pools:
            if pool.group.uses_processes:
                pool.start_first_process()

    def tend_pools(self) -> None:
        """Let the spare processes of all pools exit. Call it every second."""
        for _name, pool in self._pools:
            pool.tend()

    def close(self) -> None:
        """Let the idle processes exit. Then end the fork server, which kills all others."""
        for _name, pool in self._pools:
            pool.close()
        for _name, pool in self._pools:
            pool.wait_until_closed()
        self._launcher.close()

    def run(
        self, assignment: Assignment, *, pool: ProcessPool, clock: Clock, progress: ProgressBuffer
    ) -> e.AttemptEnded | None:
        """Run an attempt in a process of its own.

        Returns how it ended. ``None`` means that it must run in this process instead, unless it has
        been asked to stop.
        """
        job = assignment.job
        signals = assignment.signals
        job_type = registry.declared(job.wire_name)
        is_declared = job_type is not None and job_type.own_process
        new_watcher = partial(AttemptWatcher, assignment, clock=clock, progress=progress)
        try:
            if assignment.is_pooled:
                event = _run_in_pool(pool, signals, new_watcher)
            else:
                # A job whose type asks for a process, or that has crashed before, always gets one.
                # Any other job gets one only if there is enough memory.
                event = self._run_in_new_process(
                    signals, new_watcher, checks_memory=not (is_declared or job.crashed)
                )
        except MemoryIsShort:
            if not pool.group.uses_processes:
                message = "job %s (%s) runs in the worker's process: there is no memory for another"
                logger.warning(message, job.job_id, job.wire_name)
                return None
            # A group of processes never uses a thread, so the job makes do with a used process.
            assignment.is_pooled = True
            event = _run_in_pool(pool, signals, new_watcher)
        if event is not None:
            return event
        if signals.stopping or signals.cancel_reason:
            return None  # The job has not begun, and the caller releases it.
        if not (is_declared or pool.group.uses_processes):
            return None  # No process has started, but it was only a precaution.
        return e.AttemptUnroutable(
            lease_id=job.lease_id,
            started_at=clock.now(),
            reason=UnroutableReason.UNKNOWN_TYPE,
            failure=_NO_PROCESS_FAILURE,
        )

    def _run_in_new_process(
        self, signals: AttemptSignals, new_watcher: _NewWatcher, *, checks_memory: bool
    ) -> e.AttemptEnded | None:
        process = self._launcher.launch(
            checks_memory=checks_memory,
            should_give_up=lambda: signals.stopping or signals.cancel_reason,
        )
        if process is None:
            return None
        with closing(process):
            return new_watcher(process).run()


def _run_in_pool(
    pool: ProcessPool, signals: AttemptSignals, new_watcher: _NewWatcher
) -> e.AttemptEnded | None:
    """Offer a job to the pool's processes until one has begun it. Return ``None`` if none has."""
    # All the idle processes may have died, so this allows for one more.
    for _ in range(pool.group.pool_size + 1):
        if (process := pool.acquire(signals)) is None:
            break
        is_reusable = False
        try:
            if signals.stopping or signals.cancel_reason:
                is_reusable = True
                break
            if event := new_watcher(process).run():
                is_reusable = process.prepare_for_next_job()
                return event
        finally:
            pool.release(process, is_reusable=is_reusable)
    return None
