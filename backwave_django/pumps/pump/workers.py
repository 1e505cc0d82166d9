"""The workers' side of a pump: running a job, and telling the pump how it has ended."""

import threading
import time
from collections.abc import Callable
from datetime import datetime
from queue import Empty
from typing import Final
from uuid import UUID

from django.db import connections

from backwave_django.core.driver.events import (
    AttemptBegan,
    AttemptCrashed,
    AttemptEnded,
    AttemptLost,
    CallbacksBegan,
    PermitsWanted,
    Ticked,
)
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.permits import PermitAnswer
from backwave_django.pumps.attempts.runner import AttemptRunner
from backwave_django.pumps.pump.load import LoadMeter
from backwave_django.pumps.pump.state import PumpState
from backwave_django.pumps.pump.work_queue import WorkQueue

logger = SafeLogger("backwave.pump")

_PROCESS_DEATHS: Final = (AttemptCrashed, AttemptLost)
#: How long an idle worker keeps its connections.
_CLOSE_IDLE_CONNECTIONS_SECONDS: Final = 5.0


class Worker:
    """The code that runs on a worker thread or in an async job's task, never on the pump's thread.

    It keeps no state, so all workers of a pump use one instance. They call ``on_attempt_end``
    before they tell the pump of an end. A pump whose jobs run on the main thread uses that to stop
    the timer that would end a frozen process.

    If Backwave's own code raises, the job never stays in its slot. The attempt is reported as lost,
    or the pump stops with an error.
    """

    def __init__(
        self,
        pump: PumpState,
        *,
        attempts: AttemptRunner,
        work_queue: WorkQueue[Assignment | None],
        load_meter: LoadMeter,
        on_attempt_end: Callable[[], object] | None,
    ) -> None:
        self._pump = pump
        self._attempts = attempts
        self._work_queue = work_queue
        self._load_meter = load_meter
        self._on_attempt_end = on_attempt_end

    def run_queued_jobs(self) -> None:
        """Run jobs on the calling thread, until the pump stops or replaces this thread."""
        run = self._attempts.run
        clock = time.perf_counter
        cpu_clock = time.thread_time
        try:
            thread = threading.current_thread()
            self._attempts.prepare_worker_thread()
            while (assignment := self._wait_for_assignment()) is not None:
                assignment.thread = thread
                started_at = clock()
                cpu_at_start = cpu_clock()
                try:
                    event = run(assignment)
                except BaseException as error:
                    event = self._log_and_build_lost_event(assignment, error)
                self._load_meter.record_attempt(
                    assignment.job.wire_name, clock() - started_at, cpu_clock() - cpu_at_start
                )
                self._finish_attempt(assignment, event)
                # If the job has ignored its timeout, a new thread has taken over this one's slot.
                if assignment.replaced:
                    return
                # A finished assignment must not keep its job's objects alive until the next one.
                del assignment, event
        except BaseException as error:
            self.halt_pump(error)
        finally:
            # A thread that dies without this leaks its slot in Django's connection pool.
            connections.close_all()

    async def run_async_job(self, assignment: Assignment) -> None:
        """Run one job in the calling task."""
        try:
            event = await self._attempts.arun(assignment)
        except BaseException as error:
            event = self._log_and_build_lost_event(assignment, error)
        self._finish_attempt(assignment, event)

    def announce_start(self, lease_id: UUID, at: datetime) -> None:
        """Tell the pump that a job which had to wait for its process has begun ``at`` this time.

        The job's timeout counts from then, so that it does not include the wait.
        """
        self._pump.inbox.put(AttemptBegan(lease_id=lease_id, at=at))

    def announce_commit(self, lease_id: UUID) -> None:
        """Tell the pump that an atomic job has committed, and that its callbacks begin."""
        self._pump.inbox.put_with_deferred_wakeup(CallbacksBegan(lease_id=lease_id))

    def ask_for_permit(self, lease_id: UUID, _answer: PermitAnswer) -> None:
        """Ask the pump when the function of a job under a strict rate may be called.

        ``_answer`` is the future that the job waits on. It need not be sent, because the pump finds
        it in the job's assignment.
        """
        self._pump.inbox.put(PermitsWanted(lease_ids=(lease_id,)))

    def halt_pump(self, error: BaseException) -> None:
        """Make the pump stop with ``error``."""
        self._pump.worker_error = error
        self._pump.inbox.put(Ticked())  # This only wakes the pump, which then finds the error.

    def _wait_for_assignment(self) -> Assignment | None:
        """Wait for the next job, or for ``None``, which ends the thread.

        If none comes within a few seconds, the thread closes its database connections, and then
        waits without a time limit.
        """
        try:
            return self._work_queue.take(seconds=_CLOSE_IDLE_CONNECTIONS_SECONDS)
        except Empty:
            connections.close_all()
            return self._work_queue.take()

    def _log_and_build_lost_event(
        self, assignment: Assignment, error: BaseException
    ) -> AttemptEnded:
        """Log an error in Backwave's own code, and return the event for the lost attempt."""
        job = assignment.job
        message = "%s: lost the attempt of job %s (%s) because of an unexpected error"
        logger.error(message, self._pump.name, job.job_id, job.wire_name, exc_info=error)
        assert assignment.config is not None, "a pump has claimed the job"
        # The error may have come before the job began. The attempt then counts from its claim.
        claimed_at = job.expires_at - assignment.config.lease_duration
        return AttemptLost(lease_id=job.lease_id, started_at=assignment.began_at or claimed_at)

    def _finish_attempt(self, assignment: Assignment, event: AttemptEnded) -> None:
        """Take the attempt off the pump's list of running jobs, and send the pump ``event``."""
        if self._on_attempt_end is not None:
            self._on_attempt_end()
        assignment.has_ended = True
        # If the attempt was asked to stop, or its process has died, its outcome may lack a stack
        # and a log. The pump adds those from the assignment when it records the outcome.
        if assignment.signals.cancel_reason or isinstance(event, _PROCESS_DEATHS):
            self._pump.evidence.keep(assignment)
        # An async job's tasks refer back to the assignment, so break that reference cycle.
        assignment.tasks = None
        self._pump.assignments.remove(assignment)
        self._pump.inbox.put_with_deferred_wakeup(event)
