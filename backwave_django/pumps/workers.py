"""The slots of a pump: threads that run bodies, and tasks on the event loop for async ones."""

from __future__ import annotations

import threading
import time
from collections import deque
from functools import partial
from queue import Empty
from typing import TYPE_CHECKING, Final

from django.db import connections

from backwave_django.core.commands import CancelReason
from backwave_django.core.events import AttemptBegan
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts import Assignment
from backwave_django.pumps.event_loop.families import Family
from backwave_django.pumps.handout import Handout
from backwave_django.pumps.sessions.connections import interrupt_statements

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Sequence
    from datetime import datetime, timedelta
    from uuid import UUID

    from backwave_django.core.events import AttemptEnded
    from backwave_django.core.groups import DriverConfig
    from backwave_django.core.jobs import LeasedJob
    from backwave_django.pumps.attempts import Attempts
    from backwave_django.pumps.event_loop.loops import EventLoops
    from backwave_django.pumps.inbox import Inbox

logger = SafeLogger("backwave.pump")

#: Threads without a body end at once; this only bounds a wait that should not be one.
_JOIN_SECONDS: Final = 2.0
#: How long a worker without work keeps what it may reuse.
_REST_SECONDS: Final = 5.0
#: How many ended bodies a slot remembers: more than outcomes can wait for the store.
_REMEMBERED: Final = 8
#: Bodies that take longer on average are not waited for: their slots would stand empty meanwhile.
_BRISK_SECONDS: Final = 0.000_3
_PATIENCE_SECONDS: Final = 0.000_5
_MOST_PATIENCE_SECONDS: Final = 0.005
#: How much of the average the latest body makes up.
_WEIGHT: Final = 0.05


class Workers:
    """Threads that take jobs from one queue, started as they are needed, daemons all.

    Async jobs hold a slot, but no thread: they are tasks on one of ``loops``.

    All methods are for the pump's thread. The driver hands out no more jobs than there are slots,
    so that a job never waits behind another. Threads are daemons because a body that never ends
    must not keep the process.
    """

    def __init__(
        self,
        *,
        name: str,
        pump_id: UUID,
        size: int,
        attempts: Attempts,
        inbox: Inbox,
        loops: EventLoops,
    ) -> None:
        self._name = name
        self._pump_id = pump_id
        self._size = size
        self._attempts = attempts
        self._inbox = inbox
        self._loops = loops
        self._handout: Handout[Assignment | None] = Handout()
        self._threads: list[threading.Thread] = []
        self._started = 0
        self._running: dict[UUID, Assignment] = {}
        self._replaced: dict[UUID, Assignment] = {}
        self._ended: deque[LeasedJob] = deque(maxlen=_REMEMBERED * size)
        self._latest: tuple[UUID, ...] = ()
        self._settled_at = 0.0
        self._mean_seconds = _BRISK_SECONDS
        # Held for a moment when a body ends and when its slot is given away: either the thread
        # sees that it was replaced, or the pump sees that the body has ended.
        self._ending = threading.Lock()

    @property
    def executing(self) -> int:
        """How many bodies hold a slot."""
        return len(self._running)

    @property
    def abandoned(self) -> int:
        """How many bodies run whose end counts for nothing any more."""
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
                job, pump_id=self._pump_id, tell=self._inbox.slip, config=config
            )
            if own_process and job.lease_id in own_process:
                assignment.began = partial(self._inbox.put, AttemptBegan(lease_id=job.lease_id))
            elif not assignment.has_unknown_type:
                assignment.is_task = self._attempts.are_tasks(job)
            self._running[job.lease_id] = assignment
            (tasks if assignment.is_task else others).append(assignment)
        self._begin_tasks(tasks)
        self._begin_on_threads(others)

    def settling(self) -> tuple[int, float]:
        """Return how many bodies are about to end, and how many seconds to give them.

        Outcomes are cheaper by the dozen. A batch of brisk bodies that was handed out a moment ago
        will have ended a moment later: what ends first waits for the others, never for long, and
        never when bodies take a while. The pump also waits a moment for a lone job, so that its
        worker gets the GIL immediately.
        """
        if self._mean_seconds > _BRISK_SECONDS and len(self._running) > 1:
            return 0, 0.0
        running = self._running
        left = sum(lease_id in running for lease_id in self._latest)
        return left, (self._settled_at - time.perf_counter()) if left else 0.0

    def spread(self) -> None:
        """Wake more workers, because a job that should have been short may hold up the others.

        Call this before the pump waits for anything but ``settling``.
        """
        self._handout.spread()

    def job_of(self, lease_id: UUID) -> LeasedJob | None:
        """Return the job whose body runs under a lease, or ``None`` when none does any more."""
        assignment = self._running.get(lease_id)
        return None if assignment is None or assignment.committing else assignment.job

    def jobs(self) -> tuple[LeasedJob, ...]:
        """Return the jobs whose functions still run, those that lost their slots included."""
        return tuple(assignment.job for assignment in self._all())

    def ended_job(self, lease_id: UUID) -> LeasedJob | None:
        """Return the job whose body has lately ended under a lease, if its end still counted."""
        return next((job for job in tuple(self._ended) if job.lease_id == lease_id), None)

    def stop_all(self, patience: timedelta) -> None:
        """Let every running body see that the pump drains, and ends it after ``patience``."""
        for assignment in self._all():
            assignment.signals.stop(patience)

    def cancel(self, lease_id: UUID, reason: CancelReason) -> None:
        """Ask one body to stop."""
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
        """Ask every body to stop."""
        for assignment in self._all():
            assignment.signals.cancel(reason)

    def abandon(self, lease_id: UUID) -> None:
        """Note that the lease of a body is lost."""
        assignment = self._running.get(lease_id)
        if assignment is not None:
            assignment.void = True

    def renewed(self, lease_ids: Iterable[UUID], *, until: datetime) -> None:
        """Note until when leases last that a heartbeat has renewed."""
        for lease_id in lease_ids:
            assignment = self._running.get(lease_id)
            if assignment is not None:
                assignment.renewed_until = until

    def replace(self, lease_id: UUID) -> None:
        """Give the slot of a body that does not end to a new thread; the old one ends with it."""
        with self._ending:
            assignment = self._running.pop(lease_id, None)
            if assignment is None:
                return  # it ended just now
            assignment.replaced = True
            self._replaced[lease_id] = assignment
        if assignment.thread in self._threads:
            self._threads.remove(assignment.thread)
        if assignment.errands is not None:
            assignment.errands.replace()
        if assignment.is_task:  # also one that a blocked loop has never begun
            self._loops.replace_blocked()

    def close(self) -> None:
        """Let all threads end, and wait for those that run no body."""
        busy = {assignment.thread for assignment in self._all()}
        self._handout.put([None] * len(self._threads))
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
                [(Family(each.job, pump=pump), partial(self._arun, each)) for each in assignments]
            )

    def _begin_on_threads(self, assignments: Sequence[Assignment]) -> None:
        self._latest = tuple(each.job.lease_id for each in assignments)
        brisk = self._mean_seconds <= _BRISK_SECONDS
        patience = _PATIENCE_SECONDS + (2 * self._mean_seconds * len(assignments) if brisk else 0)
        self._settled_at = time.perf_counter() + min(patience, _MOST_PATIENCE_SECONDS)
        self._handout.put(assignments, in_a_row=brisk)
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
        self._inbox.slip(event)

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
        """Wait for an assignment, without connections once it takes long."""
        try:
            return self._handout.take(seconds=_REST_SECONDS)
        except Empty:
            connections.close_all()
            return self._handout.take()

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
                # A finished assignment must not keep what its body held until the next one.
                del assignment, event
        finally:
            # A thread that dies without this leaks its place in Django's connection pool.
            connections.close_all()
