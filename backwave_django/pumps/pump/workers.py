"""The workers of a pump: threads that run plain job functions, and tasks for async ones."""

import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextvars import Context
from datetime import datetime, timedelta
from functools import partial
from queue import Empty
from typing import Final
from uuid import UUID

from django.db import connections

from backwave_django.core.driver.commands import CancelReason, Execute
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.driver.events import (
    AttemptBegan,
    AttemptEnded,
    AttemptLost,
    Event,
    FinishRequested,
    JobTypesMeasured,
    Ticked,
)
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.runner import AttemptRunner
from backwave_django.pumps.event_loop.loops import EventLoops
from backwave_django.pumps.event_loop.task_groups import AttemptTasks
from backwave_django.pumps.pump.inbox import Inbox
from backwave_django.pumps.pump.load import LoadMeter
from backwave_django.pumps.pump.work_queue import WorkQueue
from backwave_django.pumps.sessions.connections import interrupt_statements

logger = SafeLogger("backwave.pump")

#: Idle threads end immediately. This only bounds a wait that should not happen.
_JOIN_SECONDS: Final = 2.0
#: How long an idle worker keeps its connections.
_IDLE_SECONDS: Final = 5.0
#: How many ended jobs are remembered per slot: more than the outcomes that can wait for the store.
_REMEMBERED: Final = 8


class Workers:
    """The worker threads of one pump, which take jobs from one queue and start on demand.

    Async jobs hold a slot, but no thread: they are tasks on one of ``loops``.

    All methods are for the pump's thread. The pump claims no more jobs than it has slots, so only
    short CPU-bound jobs, which share a few threads, wait in the queue. Threads are daemons because
    a job function that never ends must not keep the process alive.

    If Backwave's own code raises, the job never stays in its slot. The attempt is reported as lost,
    or the pump stops with an error.
    """

    def __init__(
        self,
        *,
        name: str,
        pump_id: UUID,
        size: int,
        attempts: AttemptRunner,
        inbox: Inbox,
        loops: EventLoops,
    ) -> None:
        self._name = name
        self._pump_id = pump_id
        self._size = size
        self._attempts = attempts
        self._inbox = inbox
        self._loops = loops
        self._work_queue: WorkQueue[Assignment | None] = WorkQueue()
        self._threads: list[threading.Thread] = []
        self._started = 0
        #: Whether any job was handed out.
        self.has_worked = False
        #: Whether the pump was asked to stop claiming, and ``observations`` has not told it yet.
        self.is_finishing = False
        self._running: dict[UUID, Assignment] = {}
        self._replaced: dict[UUID, Assignment] = {}
        self._ended: deque[LeasedJob] = deque(maxlen=_REMEMBERED * size)
        self._load = LoadMeter()
        #: Held-back jobs with a timeout whose start the driver has not heard of.
        self._timed: list[UUID] = []
        # Held for a moment when a job function ends and when its slot is given away: either the
        # thread sees that it was replaced, or the pump sees that the job function has ended.
        self._ending = threading.Lock()
        self._fault: BaseException | None = None

    @property
    def executing(self) -> int:
        """How many jobs are running, not counting stuck jobs whose slots went to new workers."""
        return len(self._running)

    @property
    def abandoned(self) -> int:
        """How many job functions are still running although their result will be discarded."""
        void = sum(1 for each in tuple(self._running.values()) if each.void)
        return void + len(self._replaced)

    def execute(self, command: Execute, *, config: DriverConfig) -> None:
        """Give each job in ``command`` to a worker. The jobs were claimed under ``config``."""
        self.has_worked = True
        own_process = command.own_process
        tasks: list[Assignment] = []
        others: list[Assignment] = []
        for job in command.jobs:
            assignment = Assignment(
                job, pump_id=self._pump_id, tell=self._inbox.put_quietly, config=config
            )
            if own_process and job.lease_id in own_process:
                assignment.began = partial(self._inbox.put, AttemptBegan(lease_id=job.lease_id))
            elif not assignment.has_unknown_type:
                assignment.is_task = self._attempts.runs_on_loop(job)
            self._running[job.lease_id] = assignment
            (tasks if assignment.is_task else others).append(assignment)
        self._begin_tasks(tasks)
        self._begin_on_threads(others, held_back=command.held_back)
        self._timed += command.timed

    def observations(self) -> list[Event]:
        """Return events for the pump: which queued jobs with a timeout began, and the CPU load.

        Raises ``RuntimeError`` if a worker has failed in a way that may have left a job behind.
        """
        if self._fault is not None:
            raise RuntimeError(f"a worker failed with {self._fault!r}") from self._fault
        found: list[Event] = []
        if self.is_finishing:
            # From the inbox, the ends of attempts come first, and would lead to one more claim.
            self.is_finishing = False
            found.append(FinishRequested(when_idle=False))
        if self._timed:
            timed = [each for each in map(self._running.get, self._timed) if each is not None]
            self._timed = []
            for each in timed:
                if each.began_at is None:
                    self._timed.append(each.job.lease_id)
                else:
                    found.append(AttemptBegan(lease_id=each.job.lease_id, at=each.began_at))
        if (threads := self._load.read()) is not None:
            found.append(JobTypesMeasured(threads))
        return found

    def watch(self) -> float | None:
        """Start jobs stuck behind a thread limit. Return the seconds to the next check, if any."""
        return self._work_queue.watch()

    def job_of(self, lease_id: UUID) -> LeasedJob | None:
        """Return the job that runs under a lease, or ``None`` if it has ended."""
        assignment = self._running.get(lease_id)
        return None if assignment is None or assignment.committing else assignment.job

    def assignments(self) -> tuple[Assignment, ...]:
        """Return all jobs that still run, including stuck ones whose slots went to new workers."""
        return (*tuple(self._running.values()), *tuple(self._replaced.values()))

    def ended_job(self, lease_id: UUID) -> LeasedJob | None:
        """Return the job that recently ended under a lease while holding it, or ``None``."""
        return next((job for job in tuple(self._ended) if job.lease_id == lease_id), None)

    def stop_all(self, max_wait: timedelta) -> None:
        """Signal the shutdown to all running jobs, which are cancelled after ``max_wait``."""
        for assignment in self.assignments():
            assignment.signals.stop(max_wait)
        self._work_queue.release()

    def cancel(self, lease_id: UUID, reason: CancelReason) -> None:
        """Ask one job function to stop."""
        assignment = self._running.get(lease_id)
        if assignment is not None:
            over = reason is CancelReason.TIMEOUT and not assignment.committing
            if over:
                self._attempts.timed_out(assignment)
            assignment.signals.cancel(reason)
            if over and assignment.thread is not None:
                interrupt_statements(
                    assignment.thread, still_runs=lambda: lease_id in self._running
                )

    def cancel_all(self, reason: CancelReason) -> None:
        """Ask every job function to stop."""
        for assignment in self.assignments():
            assignment.signals.cancel(reason)

    def abandon(self, lease_id: UUID) -> None:
        """Mark a running job as having lost its lease, so that its result is discarded."""
        assignment = self._running.get(lease_id)
        if assignment is not None:
            assignment.void = True

    def note_renewed(self, lease_ids: Iterable[UUID], *, until: datetime) -> None:
        """Tell the running jobs of these leases that a heartbeat renewed them up to ``until``."""
        for lease_id in lease_ids:
            assignment = self._running.get(lease_id)
            if assignment is not None:
                assignment.renewed_until = until

    def replace(self, lease_id: UUID) -> None:
        """Give a stuck job's slot to a new thread. The old thread ends with the job."""
        with self._ending:
            assignment = self._running.pop(lease_id, None)
            if assignment is None:
                return  # it ended just now
            assignment.replaced = True
            self._replaced[lease_id] = assignment
        if assignment.thread in self._threads:
            self._threads.remove(assignment.thread)
        if assignment.sync_calls is not None:
            assignment.sync_calls.replace()
        if assignment.is_task:  # also one that a blocked loop has never begun
            self._loops.replace_blocked()

    def close(self) -> None:
        """Let all threads end, and wait for those that run no job function."""
        busy = {assignment.thread for assignment in self.assignments()}
        self._work_queue.release()
        self._work_queue.put([None] * len(self._threads))
        for thread in self._threads:
            if thread not in busy:
                thread.join(_JOIN_SECONDS)

    def _begin_tasks(self, assignments: Sequence[Assignment]) -> None:
        if assignments:
            pump = self._attempts.activity.pump
            self._loops.current().begin(
                [
                    (AttemptTasks(each.job, pump=pump), partial(self._arun, each))
                    for each in assignments
                ],
                failed=self._give_up,
            )

    def _begin_on_threads(
        self, assignments: Sequence[Assignment], *, held_back: Mapping[UUID, int]
    ) -> None:
        threads = [(each, held_back.get(each.job.lease_id, 0)) for each in assignments]
        free = [each for each, count in threads if not count]
        self._work_queue.put(free, [pair for pair in threads if pair[1]])
        while self._lacks_threads() and self._start():
            continue

    def _lacks_threads(self) -> bool:
        threads = len(self._threads)
        if threads >= min(self._size, len(self._running)):
            return False
        return threads < sum(not each.is_task for each in tuple(self._running.values()))

    async def _arun(self, assignment: Assignment) -> None:
        try:
            event = await self._attempts.arun(assignment)
        except BaseException as error:
            event = self._lose(assignment, error)
        self._end(assignment, event)

    def _lose(self, assignment: Assignment, error: BaseException) -> AttemptEnded:
        """Log an error in Backwave's own code, and return the event for the lost attempt."""
        job = assignment.job
        text = "%s: lost the attempt of job %s (%s) by an unexpected error"
        logger.error(text, self._name, job.job_id, job.wire_name, exc_info=error)
        assert assignment.config is not None, "a pump has claimed the job"
        claimed_at = job.expires_at - assignment.config.lease_duration
        return AttemptLost(lease_id=job.lease_id, started_at=assignment.began_at or claimed_at)

    def _give_up(self, error: BaseException) -> None:
        """Make the pump stop with ``error``. Safe from any thread."""
        self._fault = error
        self._inbox.put(Ticked())

    def _end(self, assignment: Assignment, event: AttemptEnded) -> None:
        lease_id = assignment.job.lease_id
        with self._ending:
            self._running.pop(lease_id, None)
            if assignment.replaced:
                self._replaced.pop(lease_id, None)
        if not (assignment.void or assignment.committing):
            self._ended.append(assignment.job)
        self._inbox.put_quietly(event)

    def _start(self) -> bool:
        try:
            # On free-threaded Python, a thread would inherit the variables of the pump's thread.
            thread = self._start_thread(partial(Context().run, self._work))
        except RuntimeError:
            if not self._threads:
                raise
            logger.warning("%s: could not start a worker thread", self._name, exc_info=True)
            return False
        self._threads.append(thread)
        return True

    def _start_thread(self, work: Callable[[], object]) -> threading.Thread:
        self._started += 1
        thread = threading.Thread(target=work, name=f"{self._name}-{self._started}", daemon=True)
        thread.start()
        return thread

    def _next(self) -> Assignment | None:
        """Wait for the next job, or ``None`` to end the thread. Close connections while idle."""
        try:
            return self._work_queue.take(seconds=_IDLE_SECONDS)
        except Empty:
            connections.close_all()
            return self._work_queue.take()

    def _work(self) -> None:
        run, clock, cpu_clock = self._attempts.run, time.perf_counter, time.thread_time
        try:
            thread = threading.current_thread()
            self._attempts.warm()
            while (assignment := self._next()) is not None:
                assignment.thread = thread
                began, used = clock(), cpu_clock()
                try:
                    event = run(assignment)
                except BaseException as error:
                    event = self._lose(assignment, error)
                self._load.note(assignment.job.wire_name, clock() - began, cpu_clock() - used)
                self._end(assignment, event)
                if assignment.replaced:
                    return
                # A finished assignment must not keep its job's objects alive until the next one.
                del assignment, event
        except BaseException as error:
            self._give_up(error)
        finally:
            # A thread that dies without this leaks its place in Django's connection pool.
            connections.close_all()
