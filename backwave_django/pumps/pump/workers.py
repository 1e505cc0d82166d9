"""The slots of a pump: threads that run plain job functions, and tasks for async ones.

Each thread that takes a piece of work wakes the next one if there is more. So jobs that end in a
moment run one after the other on few threads, and a job that waits or computes does not block them.
Waking a thread for each job took half of a short job's processor time.

Jobs that are known to be short wake no other thread at first. Otherwise, each of their system calls
would cause a thread switch.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from functools import partial
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Final, Generic, TypeVar

from django.db import connections

from backwave_django.core.driver.commands import CancelReason
from backwave_django.core.driver.events import AttemptBegan
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.event_loop.task_groups import AttemptTasks
from backwave_django.pumps.sessions.connections import interrupt_statements

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Sequence
    from datetime import datetime, timedelta
    from uuid import UUID

    from backwave_django.core.driver.events import AttemptEnded
    from backwave_django.core.groups import DriverConfig
    from backwave_django.core.jobs.job import LeasedJob
    from backwave_django.pumps.attempts.runner import AttemptRunner
    from backwave_django.pumps.event_loop.loops import EventLoops
    from backwave_django.pumps.pump.inbox import Inbox

T = TypeVar("T")


class WorkQueue(Generic[T]):
    """Pieces of work in their order. One thread puts them, many take them."""

    def __init__(self) -> None:
        self._waiting: deque[T] = deque()
        self._wakeups: SimpleQueue[None] = SimpleQueue()
        #: A thread was woken. It resets this flag, and then checks the queue.
        self._wakeup_pending = False
        self._in_a_row = False

    def put(self, pieces: Iterable[T], *, in_a_row: bool = False) -> None:
        """Add ``pieces``. With ``in_a_row``, one thread takes them all, until ``spread``."""
        self._in_a_row = in_a_row
        self._waiting.extend(pieces)
        self._wake_one()

    def spread(self) -> None:
        """Let all threads take the remaining pieces."""
        if self._in_a_row:
            self._in_a_row = False
            if self._waiting:
                self._wake_one()

    def take(self, *, seconds: float | None = None) -> T:
        """Wait for the next one. Raises ``queue.Empty`` when ``seconds`` are over."""
        while True:
            try:
                piece = self._waiting.popleft()
            except IndexError:
                self._wakeups.get(timeout=seconds)
                self._wakeup_pending = False
                continue
            if self._waiting and not self._in_a_row:
                self._wake_one()
            return piece

    def _wake_one(self) -> None:
        if not self._wakeup_pending:
            self._wakeup_pending = True
            self._wakeups.put(None)


logger = SafeLogger("backwave.pump")

#: Idle threads end immediately. This only bounds a wait that should not happen.
_JOIN_SECONDS: Final = 2.0
#: How long an idle worker keeps its connections.
_IDLE_SECONDS: Final = 5.0
#: How many ended jobs are remembered per slot: more than the outcomes that can wait for the store.
_REMEMBERED: Final = 8
#: The pump does not wait for jobs that take longer on average, because slots would stay idle.
_SHORT_JOB_SECONDS: Final = 0.000_3
_WAIT_SECONDS: Final = 0.000_5
_MAX_WAIT_SECONDS: Final = 0.005
#: The weight of the latest job in the moving average.
_WEIGHT: Final = 0.05


class Workers:
    """Daemon threads that take jobs from one queue, started on demand.

    Async jobs hold a slot, but no thread: they are tasks on one of ``loops``.

    All methods are for the pump's thread. The driver hands out no more jobs than there are slots,
    so that a job never waits behind another. Threads are daemons because a job function that never
    ends must not keep the process.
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
        self._running: dict[UUID, Assignment] = {}
        self._replaced: dict[UUID, Assignment] = {}
        self._ended: deque[LeasedJob] = deque(maxlen=_REMEMBERED * size)
        self._latest: tuple[UUID, ...] = ()
        self._settled_at = 0.0
        self._mean_seconds = _SHORT_JOB_SECONDS
        # Held for a moment when a job function ends and when its slot is given away: either the
        # thread sees that it was replaced, or the pump sees that the job function has ended.
        self._ending = threading.Lock()

    @property
    def executing(self) -> int:
        """How many job functions hold a slot."""
        return len(self._running)

    @property
    def abandoned(self) -> int:
        """How many job functions are still running although their result will be discarded."""
        void = sum(1 for each in tuple(self._running.values()) if each.void)
        return void + len(self._replaced)

    def execute(
        self, jobs: Sequence[LeasedJob], *, own_process: Collection[UUID], config: DriverConfig
    ) -> None:
        """Give each job to a worker; each is answered by one event in the inbox.

        The leases in ``own_process`` are to have a process each, whose start is an event too.
        ``config`` is the one by which the jobs were claimed.
        """
        tasks: list[Assignment] = []
        others: list[Assignment] = []
        for job in jobs:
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
        self._begin_on_threads(others)

    def settling(self) -> tuple[int, float]:
        """Return how many jobs are about to end, and how many seconds to wait for them.

        Outcomes are cheaper to report in batches. Short jobs that started together end within a
        moment, so the first outcome waits for the others. The wait is brief, and there is none for
        slower jobs. The pump also waits a moment for a lone job, so that its worker gets the GIL
        immediately.
        """
        if self._mean_seconds > _SHORT_JOB_SECONDS and len(self._running) > 1:
            return 0, 0.0
        running = self._running
        left = sum(lease_id in running for lease_id in self._latest)
        return left, (self._settled_at - time.perf_counter()) if left else 0.0

    def spread(self) -> None:
        """Wake more workers, because a job that should have been short may hold up the others.

        Call this before the pump waits for anything but ``settling``.
        """
        self._work_queue.spread()

    def job_of(self, lease_id: UUID) -> LeasedJob | None:
        """Return the job that runs under a lease, or ``None`` if it has ended."""
        assignment = self._running.get(lease_id)
        return None if assignment is None or assignment.committing else assignment.job

    def jobs(self) -> tuple[LeasedJob, ...]:
        """Return the jobs whose functions still run, those that lost their slots included."""
        return tuple(assignment.job for assignment in self._all())

    def ended_job(self, lease_id: UUID) -> LeasedJob | None:
        """Return the job that recently ended under a lease, if its result still counted."""
        return next((job for job in tuple(self._ended) if job.lease_id == lease_id), None)

    def stop_all(self, max_wait: timedelta) -> None:
        """Signal the shutdown to all running jobs, which are cancelled after ``max_wait``."""
        for assignment in self._all():
            assignment.signals.stop(max_wait)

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
        for assignment in self._all():
            assignment.signals.cancel(reason)

    def abandon(self, lease_id: UUID) -> None:
        """Note that a running job has lost its lease."""
        assignment = self._running.get(lease_id)
        if assignment is not None:
            assignment.void = True

    def note_renewed(self, lease_ids: Iterable[UUID], *, until: datetime) -> None:
        """Note until when leases last that a heartbeat has renewed."""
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
        busy = {assignment.thread for assignment in self._all()}
        self._work_queue.put([None] * len(self._threads))
        for thread in self._threads:
            if thread not in busy:
                thread.join(_JOIN_SECONDS)

    def _all(self) -> Iterator[Assignment]:
        yield from tuple(self._running.values())
        yield from tuple(self._replaced.values())

    def _begin_tasks(self, assignments: Sequence[Assignment]) -> None:
        if assignments:
            pump = self._attempts.activity.pump
            self._loops.current().begin(
                [
                    (AttemptTasks(each.job, pump=pump), partial(self._arun, each))
                    for each in assignments
                ]
            )

    def _begin_on_threads(self, assignments: Sequence[Assignment]) -> None:
        self._latest = tuple(each.job.lease_id for each in assignments)
        are_short = self._mean_seconds <= _SHORT_JOB_SECONDS
        max_wait = _WAIT_SECONDS + (2 * self._mean_seconds * len(assignments) if are_short else 0)
        self._settled_at = time.perf_counter() + min(max_wait, _MAX_WAIT_SECONDS)
        self._work_queue.put(assignments, in_a_row=are_short)
        while self._lacks_threads() and self._start():
            continue

    def _lacks_threads(self) -> bool:
        threads = len(self._threads)
        if threads >= min(self._size, len(self._running)):
            return False
        return threads < sum(not each.is_task for each in tuple(self._running.values()))

    async def _arun(self, assignment: Assignment) -> None:
        self._end(assignment, await self._attempts.arun(assignment))

    def _end(self, assignment: Assignment, event: AttemptEnded) -> None:
        lease_id = assignment.job.lease_id
        with self._ending:
            self._running.pop(lease_id, None)
            self._replaced.pop(lease_id, None)
        if not (assignment.void or assignment.committing):
            self._ended.append(assignment.job)
        self._inbox.put_quietly(event)

    def _start(self) -> bool:
        self._started += 1
        thread = threading.Thread(
            target=self._work, name=f"{self._name}-{self._started}", daemon=True
        )
        try:
            thread.start()
        except RuntimeError:
            if not self._threads:
                raise
            logger.warning("%s: could not start a worker thread", self._name, exc_info=True)
            return False
        self._threads.append(thread)
        return True

    def _next(self) -> Assignment | None:
        """Wait for an assignment, and close the thread's connections if it stays idle."""
        try:
            return self._work_queue.take(seconds=_IDLE_SECONDS)
        except Empty:
            connections.close_all()
            return self._work_queue.take()

    def _work(self) -> None:
        thread = threading.current_thread()
        run, clock = self._attempts.run, time.perf_counter
        try:
            self._attempts.warm()
            while (assignment := self._next()) is not None:
                assignment.thread = thread
                began = clock()
                event = run(assignment)
                self._mean_seconds += (clock() - began - self._mean_seconds) * _WEIGHT
                self._end(assignment, event)
                if assignment.replaced:
                    return
                # A finished assignment must not keep its job's objects alive until the next one.
                del assignment, event
        finally:
            # A thread that dies without this leaks its place in Django's connection pool.
            connections.close_all()
