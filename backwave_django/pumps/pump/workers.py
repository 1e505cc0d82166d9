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
    AttemptCrashed,
    AttemptEnded,
    AttemptLost,
    Event,
    FinishRequested,
    JobTypesMeasured,
    OverdueAttemptsChecked,
    PermitsWanted,
    Ticked,
)
from backwave_django.core.lifecycle.crashes import SUSPECT_ISOLATION_PERIOD
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.limits.permits import CallWindow
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.permits import CallPermit, PermitAnswer
from backwave_django.pumps.attempts.runner import AttemptRunner
from backwave_django.pumps.event_loop.loops import EventLoops
from backwave_django.pumps.event_loop.task_groups import AttemptTasks
from backwave_django.pumps.pump.evidence import EvidenceCollector
from backwave_django.pumps.pump.inbox import Inbox
from backwave_django.pumps.pump.load import LoadMeter
from backwave_django.pumps.pump.work_queue import WorkQueue

logger = SafeLogger("backwave.pump")

_PROCESS_DEATHS: Final = (AttemptCrashed, AttemptLost)
#: Idle threads end immediately. This only bounds a wait that should not happen.
_JOIN_TIMEOUT_SECONDS: Final = 2.0
#: How long an idle worker keeps its connections.
_CLOSE_IDLE_CONNECTIONS_SECONDS: Final = 5.0
#: How many ended jobs are remembered per slot: more than the outcomes that can wait for the store.
_ENDED_JOBS_KEPT_PER_SLOT: Final = 8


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
        self._started_thread_count = 0
        #: Whether any job was handed out.
        self.has_started_any_job = False
        #: Whether the pump was asked to stop claiming, and ``collect_pending_events`` has not told
        #: it yet.
        self.exits_after_running_jobs = False
        self._running: dict[UUID, Assignment] = {}
        self._replaced: dict[UUID, Assignment] = {}
        self._recently_ended: deque[LeasedJob] = deque(maxlen=_ENDED_JOBS_KEPT_PER_SLOT * size)
        self._load_meter = LoadMeter()
        self.evidence: Final = EvidenceCollector(self._find_assignment)
        #: When we last logged that a job type runs in separate processes. The expiry of the job's
        #: lease serves as the time, because this class has no clock.
        self._isolation_logged_at: dict[str, datetime] = {}
        #: Held-back jobs with a timeout whose start the driver has not heard of.
        self._awaiting_timeout_start: list[UUID] = []
        # Held for a moment when a job function ends and when its slot is given away: either the
        # thread sees that it was replaced, or the pump sees that the job function has ended.
        self._slot_lock = threading.Lock()
        self._fatal_error: BaseException | None = None

    @property
    def executing(self) -> int:
        """How many jobs are running, not counting stuck jobs whose slots went to new workers."""
        return len(self._running)

    @property
    def abandoned(self) -> int:
        """How many job functions are still running although their result will be discarded."""
        discarded_count = sum(
            1 for assignment in tuple(self._running.values()) if assignment.has_lost_lease
        )
        return discarded_count + len(self._replaced)

    def execute(self, command: Execute, *, config: DriverConfig) -> None:
        """Give each job in ``command`` to a worker. The jobs were claimed under ``config``."""
        self.has_started_any_job = True
        own_process = command.own_process
        async_assignments: list[Assignment] = []
        thread_assignments: list[Assignment] = []
        for job in command.jobs:
            assignment = Assignment(
                job,
                pump_id=self._pump_id,
                send_to_pump=self._inbox.put_with_batched_wakeup,
                config=config,
            )
            if job.lease_id in command.need_permits:
                assignment.permit = CallPermit(
                    partial(self._ask_for_permit, job.lease_id), assignment.signals
                )
            if own_process and job.lease_id in own_process:
                self._warn_if_type_is_isolated(job, config)
                assignment.start_timeout = partial(
                    self._inbox.put, AttemptBegan(lease_id=job.lease_id)
                )
            elif not assignment.has_unknown_type:
                assignment.is_task = self._attempts.runs_on_loop(job)
            self._running[job.lease_id] = assignment
            if assignment.is_task:
                async_assignments.append(assignment)
            else:
                thread_assignments.append(assignment)
        self._start_async_attempts(async_assignments)
        self._queue_for_threads(thread_assignments, held_back=command.held_back)
        self._awaiting_timeout_start += command.timed

    def _warn_if_type_is_isolated(self, job: LeasedJob, config: DriverConfig) -> None:
        """Say, once per period, why a job gets a process that neither it nor its type asks for."""
        if job.lost or job.crashed or job.wire_name in config.own_process:
            return
        logged_at = self._isolation_logged_at.get(job.wire_name)
        if logged_at is None or job.expires_at - logged_at >= SUSPECT_ISOLATION_PERIOD:
            self._isolation_logged_at[job.wire_name] = job.expires_at
            logger.warning(
                "jobs of %s run in separate processes for an hour, which is much slower for short "
                "jobs, because one has ignored its timeout or crashed; to end this sooner, fix "
                "that job and restart the worker",
                job.wire_name,
            )

    def _ask_for_permit(self, lease_id: UUID, _answer: PermitAnswer) -> None:
        self._inbox.put(PermitsWanted(lease_ids=(lease_id,)))

    def answer_permit(self, lease_id: UUID, window: CallWindow | None) -> None:
        """Tell an attempt when its function may be called, or ``None`` if it may not."""
        assignment = self._running.get(lease_id)
        if assignment is not None and assignment.permit is not None:
            assignment.permit.answer.set_result(window)

    def collect_pending_events(self) -> list[Event]:
        """Return events for the pump: which queued jobs with a timeout began, and the CPU load.

        Raises ``RuntimeError`` if a worker has failed in a way that may have left a job behind.
        """
        if self._fatal_error is not None:
            raise RuntimeError(f"a worker failed with {self._fatal_error!r}") from self._fatal_error
        events: list[Event] = []
        if self.exits_after_running_jobs:
            # The inbox has this event too. But there, the ends of attempts come before it, and
            # would lead to one more claim.
            self.exits_after_running_jobs = False
            events.append(FinishRequested(when_idle=False))
        if self._awaiting_timeout_start:
            timed = [
                assignment
                for assignment in map(self._running.get, self._awaiting_timeout_start)
                if assignment is not None
            ]
            self._awaiting_timeout_start = []
            for assignment in timed:
                if assignment.began_at is None:
                    self._awaiting_timeout_start.append(assignment.job.lease_id)
                else:
                    events.append(
                        AttemptBegan(lease_id=assignment.job.lease_id, at=assignment.began_at)
                    )
        if (thread_limits := self._load_meter.changed_thread_limits()) is not None:
            events.append(JobTypesMeasured(thread_limits))
        return events

    def check_overdue_attempts(
        self, lease_ids: Iterable[UUID], *, now: datetime
    ) -> OverdueAttemptsChecked | None:
        """Return an event if any of these attempts has not had its whole timeout to run.

        The driver counts a timeout from its ``AttemptBegan`` event, so a later event of that kind
        starts the timeout again. Attempts that have not begun at all are kept from beginning.
        """
        delayed = []
        withdrawn = []
        for lease_id in lease_ids:
            assignment = self._running.get(lease_id)
            if assignment is None:
                # It has ended, and its event is on its way. Restarting its timeout keeps it from
                # timing out before the driver has heard how it ended.
                delayed.append(AttemptBegan(lease_id=lease_id, at=now))
            elif counts_from := assignment.returned_at or assignment.waited_until:
                # If the function has returned, its cleanup gets a new timeout from then. Otherwise
                # this is an atomic job, whose timeout counts from the end of its wait for a
                # transaction. While it still waits, that time is ``STILL_WAITING``, so ``min``
                # gives ``now``.
                delayed.append(AttemptBegan(lease_id=lease_id, at=min(counts_from, now)))
            elif self._try_withdraw(assignment):
                withdrawn.append(lease_id)
        if not (delayed or withdrawn):
            return None
        return OverdueAttemptsChecked(delayed=tuple(delayed), withdrawn=tuple(withdrawn))

    def _try_withdraw(self, assignment: Assignment) -> bool:
        if assignment.began_at is None:
            # A worker sets ``began_at`` and then reads the signals, so one of us sees the other.
            assignment.signals.cancel(CancelReason.TIMEOUT)
            assignment.is_withdrawn = assignment.began_at is None
        if assignment.is_withdrawn:
            job = assignment.job
            message = "%s: released job %s (%s), which did not begin in time"
            logger.warning(message, self._name, job.job_id, job.wire_name)
        return assignment.is_withdrawn

    def lift_limits_if_stalled(self) -> float | None:
        """Start jobs that have stalled behind a thread limit.

        Returns the seconds until the next check, or ``None`` if none is needed.
        """
        return self._work_queue.lift_limits_if_stalled()

    def get_running_job(self, lease_id: UUID) -> LeasedJob | None:
        """Return the job that runs under a lease, or ``None`` if it has ended.

        An atomic job that is committing counts as ended. It deletes its own lease, so a warning
        that it has lost the lease would be false.
        """
        assignment = self._find_assignment(lease_id)
        return None if assignment is None or assignment.committing else assignment.job

    def _find_assignment(self, lease_id: UUID) -> Assignment | None:
        return self._running.get(lease_id) or self._replaced.get(lease_id)

    def assignments(self) -> tuple[Assignment, ...]:
        """Return all jobs that still run.

        This includes stuck jobs whose slots went to new workers.
        """
        return (*tuple(self._running.values()), *tuple(self._replaced.values()))

    def recent_jobs(self) -> list[LeasedJob]:
        """Return the jobs that run, or whose outcomes may still be unrecorded."""
        return [*(each.job for each in self.assignments()), *tuple(self._recently_ended)]

    def find_recently_ended_job(self, lease_id: UUID) -> LeasedJob | None:
        """Return the job that recently ended under a lease while holding it, or ``None``."""
        return next((job for job in tuple(self._recently_ended) if job.lease_id == lease_id), None)

    def signal_shutdown_to_all(self, max_wait: timedelta) -> None:
        """Signal the shutdown to all running jobs, which are cancelled after ``max_wait``."""
        for assignment in self.assignments():
            assignment.signals.notify_shutdown(max_wait)
        self._work_queue.release()

    def cancel(self, lease_id: UUID, reason: CancelReason) -> None:
        """Ask one job function to stop."""
        assignment = self._running.get(lease_id)
        if assignment is not None:
            has_timed_out = reason is CancelReason.TIMEOUT and not assignment.committing
            if has_timed_out and not assignment.is_withdrawn:
                self._attempts.notify_timed_out(assignment)
                assignment.time_out()
            else:
                assignment.signals.cancel(reason)

    def cancel_all(self, reason: CancelReason) -> None:
        """Ask every job function to stop."""
        for assignment in self.assignments():
            assignment.signals.cancel(reason)

    def abandon(self, lease_id: UUID) -> None:
        """Mark a running job as having lost its lease, so that its result is discarded."""
        assignment = self._running.get(lease_id)
        if assignment is not None:
            assignment.has_lost_lease = True

    def record_lease_renewals(self, lease_ids: Iterable[UUID], *, until: datetime) -> None:
        """Tell the running jobs of these leases that a heartbeat renewed them up to ``until``."""
        for lease_id in lease_ids:
            assignment = self._running.get(lease_id)
            if assignment is not None:
                assignment.renewed_until = until

    def expect_takeover(self, at: datetime | None) -> None:
        """Tell the jobs that other pumps may take over early when that can happen."""
        for assignment in self.assignments():
            if not (assignment.job.at_most_once or assignment.job.is_exclusive):
                assignment.takeover_at = at

    def replace_stuck_thread(self, lease_id: UUID) -> None:
        """Give a stuck job's slot to a new thread. The old thread ends with the job."""
        with self._slot_lock:
            assignment = self._running.pop(lease_id, None)
            if assignment is None:
                return  # it ended just now
            assignment.replaced = True
            self._replaced[lease_id] = assignment
        if assignment.thread in self._threads:
            self._threads.remove(assignment.thread)
        if assignment.sync_calls is not None:
            assignment.sync_calls.replace_stuck_thread()
        if assignment.is_task:  # also one that a blocked loop has never begun
            self._loops.replace_blocked()

    def close(self) -> None:
        """Let all threads end, and wait for those that run no job function."""
        busy = {assignment.thread for assignment in self.assignments()}
        self._work_queue.release()
        self._work_queue.put([None] * len(self._threads))
        for thread in self._threads:
            if thread not in busy:
                thread.join(_JOIN_TIMEOUT_SECONDS)

    def _start_async_attempts(self, assignments: Sequence[Assignment]) -> None:
        pump = self._attempts.attempt_logger.pump
        attempts = []
        for assignment in assignments:
            assignment.tasks = AttemptTasks(
                assignment.job, pump=pump, around_call=assignment.thread_call
            )
            attempts.append((assignment.tasks, partial(self._run_async_attempt, assignment)))
        if attempts:
            self._loops.current().begin(attempts, failed=self._halt_pump)

    def _queue_for_threads(
        self, assignments: Sequence[Assignment], *, held_back: Mapping[UUID, int]
    ) -> None:
        """Queue jobs for the worker threads, and start more threads if they are needed.

        ``held_back`` has the leases of short jobs, each with how many threads may run such jobs.
        """
        unrestricted = []
        restricted = []
        for assignment in assignments:
            if thread_limit := held_back.get(assignment.job.lease_id):
                restricted.append((assignment, thread_limit))
            else:
                unrestricted.append(assignment)
        self._work_queue.put(unrestricted, restricted)
        while self._needs_more_threads() and self._try_add_worker_thread():
            continue

    def _needs_more_threads(self) -> bool:
        """Return whether there are fewer threads than jobs that need one.

        Held-back jobs count too, because they may all begin at once if they stall.
        """
        thread_count = len(self._threads)
        # There is at most one thread per slot. The second bound only saves the count below.
        if thread_count >= min(self._size, len(self._running)):
            return False
        return thread_count < sum(
            not assignment.is_task for assignment in tuple(self._running.values())
        )

    async def _run_async_attempt(self, assignment: Assignment) -> None:
        try:
            event = await self._attempts.arun(assignment)
        except BaseException as error:
            event = self._log_and_build_lost_event(assignment, error)
        self._finish_attempt(assignment, event)

    def _log_and_build_lost_event(
        self, assignment: Assignment, error: BaseException
    ) -> AttemptEnded:
        """Log an error in Backwave's own code, and return the event for the lost attempt."""
        job = assignment.job
        message = "%s: lost the attempt of job %s (%s) because of an unexpected error"
        logger.error(message, self._name, job.job_id, job.wire_name, exc_info=error)
        assert assignment.config is not None, "a pump has claimed the job"
        claimed_at = job.expires_at - assignment.config.lease_duration
        return AttemptLost(lease_id=job.lease_id, started_at=assignment.began_at or claimed_at)

    def _halt_pump(self, error: BaseException) -> None:
        """Make the pump stop with ``error``. Safe from any thread."""
        self._fatal_error = error
        self._inbox.put(Ticked())

    def _finish_attempt(self, assignment: Assignment, event: AttemptEnded) -> None:
        lease_id = assignment.job.lease_id
        assignment.has_ended = True
        if assignment.signals.cancel_reason or isinstance(event, _PROCESS_DEATHS):
            self.evidence.keep(assignment)
        assignment.tasks = None  # They refer back to it.
        with self._slot_lock:
            self._running.pop(lease_id, None)
            if assignment.replaced:
                self._replaced.pop(lease_id, None)
        # The pump warns if a recently ended job turns out to have lost its lease. That is old news
        # for a job that is known to have lost it, and false for one that has committed itself.
        if not (assignment.has_lost_lease or assignment.committing):
            self._recently_ended.append(assignment.job)
        self._inbox.put_with_batched_wakeup(event)

    def _try_add_worker_thread(self) -> bool:
        try:
            # On free-threaded Python, a thread would inherit the variables of the pump's thread.
            thread = self._start_thread(partial(Context().run, self._run_worker_loop))
        except RuntimeError:
            if not self._threads:
                raise
            logger.warning("%s: could not start a worker thread", self._name, exc_info=True)
            return False
        self._threads.append(thread)
        return True

    def _start_thread(self, work: Callable[[], object]) -> threading.Thread:
        self._started_thread_count += 1
        thread = threading.Thread(
            target=work, name=f"{self._name}-{self._started_thread_count}", daemon=True
        )
        thread.start()
        return thread

    def _wait_for_assignment(self) -> Assignment | None:
        """Wait for the next job, or for ``None``, which ends the thread.

        The thread's database connections are closed while it is idle.
        """
        try:
            return self._work_queue.take(seconds=_CLOSE_IDLE_CONNECTIONS_SECONDS)
        except Empty:
            connections.close_all()
            return self._work_queue.take()

    def _run_worker_loop(self) -> None:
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
                if assignment.replaced:
                    return
                # A finished assignment must not keep its job's objects alive until the next one.
                del assignment, event
        except BaseException as error:
            self._halt_pump(error)
        finally:
            # A thread that dies without this leaks its slot in Django's connection pool.
            connections.close_all()
