"""The pump's side of its workers: handing jobs out, and asking them to stop.

``PumpLoop`` calls this for the driver's commands. Each job gets an ``Assignment``, which is the
state that the pump shares with the worker that runs the job.
"""

import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextvars import Context
from datetime import datetime, timedelta
from functools import partial
from typing import Final
from uuid import UUID

from backwave_django.core.driver.commands import CancelReason, Execute
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.driver.events import (
    AttemptBegan,
    CallReport,
    Event,
    FinishRequested,
    JobTypesMeasured,
    OverdueAttemptsChecked,
)
from backwave_django.core.lifecycle.crashes import SUSPECT_ISOLATION_PERIOD
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.limits.permits import CallWindow
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.permits import CallPermit
from backwave_django.pumps.attempts.runner import AttemptRunner
from backwave_django.pumps.event_loop.loops import EventLoops
from backwave_django.pumps.event_loop.task_groups import AttemptTasks
from backwave_django.pumps.pump.load import LoadMeter
from backwave_django.pumps.pump.state import PumpState
from backwave_django.pumps.pump.work_queue import WorkQueue
from backwave_django.pumps.pump.workers import Worker

logger = SafeLogger("backwave.pump")

#: Idle threads end immediately. This only bounds a wait that should not happen.
_JOIN_TIMEOUT_SECONDS: Final = 2.0
_POOLED_MESSAGE: Final = (
    "jobs of %s run in separate processes for an hour, because one has ignored its timeout; these "
    "processes are reused, but need more memory than threads"
)
_NEW_PROCESSES_MESSAGE: Final = (
    "jobs of %s run in separate processes for an hour, because one has crashed; each job gets a "
    "new process, which is much slower for short jobs: to end this sooner, fix that job and "
    "restart the worker"
)


class Dispatcher:
    """Gives a pump's jobs to workers. Only the pump's thread uses it; ``Worker`` is the other side.

    Worker threads start on demand, and take jobs from one queue. The pump claims no more jobs than
    it has slots, so only short CPU-bound jobs, which share a few threads, wait in that queue. The
    threads are daemons because a job function that never ends must not keep the process alive.

    Async jobs hold a slot, but no thread: they are tasks on one of ``loops``.
    """

    def __init__(
        self,
        pump: PumpState,
        *,
        attempts: AttemptRunner,
        loops: EventLoops,
        on_attempt_end: Callable[[], object] | None = None,
    ) -> None:
        self._pump = pump
        self._running = pump.assignments.running
        self._attempts = attempts
        self._loops = loops
        self._work_queue: WorkQueue[Assignment | None] = WorkQueue()
        self._load_meter = LoadMeter()
        self._worker = Worker(
            pump,
            attempts=attempts,
            work_queue=self._work_queue,
            load_meter=self._load_meter,
            on_attempt_end=on_attempt_end,
        )
        self._threads: list[threading.Thread] = []
        self._started_thread_count = 0
        #: When we last logged that a job type runs in separate processes.
        self._isolation_logged_at: dict[tuple[str, bool], datetime] = {}
        #: Held-back jobs with a timeout whose start the driver has not heard of.
        self._awaiting_timeout_start: list[UUID] = []
        #: The calls of functions with ``batch`` that the driver may soon give up on.
        self.stopping_calls: Final[set[Assignment]] = set()

    def execute(self, command: Execute, *, config: DriverConfig) -> None:
        """Give each job in ``command`` to a worker. The jobs were claimed under ``config``."""
        self._pump.has_started_any_job = True
        own_process = command.own_process
        async_assignments: list[Assignment] = []
        thread_assignments: list[Assignment] = []
        for job in command.jobs:
            assignment = Assignment(
                job,
                pump_id=self._pump.info.id,
                send_to_pump=self._pump.inbox.put_with_deferred_wakeup,
                announce_commit=self._worker.announce_commit,
                config=config,
                is_call=job.wire_name in config.batch_sizes,
            )
            if job.lease_id in command.need_permits:
                assignment.permit = CallPermit(
                    partial(self._worker.ask_for_permit, job.lease_id), assignment.signals
                )
            if own_process and job.lease_id in own_process:
                assignment.is_pooled = job.lease_id in command.pooled
                assignment.start_timeout = partial(self._worker.announce_start, job.lease_id)
                self._warn_if_type_is_isolated(job, config, is_pooled=assignment.is_pooled)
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

    def _warn_if_type_is_isolated(
        self, job: LeasedJob, config: DriverConfig, *, is_pooled: bool
    ) -> None:
        """Say, once per period, why a job gets a process that nobody has asked for."""
        if config.uses_processes or job.lost or job.crashed or job.wire_name in config.own_process:
            return
        now = self._pump.clock.now()
        logged_at = self._isolation_logged_at.get((job.wire_name, is_pooled))
        if logged_at is None or now - logged_at >= SUSPECT_ISOLATION_PERIOD:
            self._isolation_logged_at[job.wire_name, is_pooled] = now
            logger.warning(_POOLED_MESSAGE if is_pooled else _NEW_PROCESSES_MESSAGE, job.wire_name)

    def answer_permit(self, lease_id: UUID, window: CallWindow | None) -> None:
        """Tell an attempt when its function may be called, or ``None`` if it may not."""
        assignment = self._running.get(lease_id)
        if assignment is not None and assignment.permit is not None:
            assignment.permit.answer.set_result(window)

    def collect_pending_events(self) -> list[Event]:
        """Return events for the pump: a request to finish, late starts of jobs, and the CPU load.

        Raises ``RuntimeError`` if a worker has failed in a way that may have left a job behind.
        """
        if (error := self._pump.worker_error) is not None:
            raise RuntimeError(f"a worker failed with {error!r}") from error
        events: list[Event] = []
        if self._pump.has_unread_finish_request:
            # The inbox has this event too. But there, the ends of attempts come before it, and
            # would lead to one more claim.
            self._pump.has_unread_finish_request = False
            events.append(FinishRequested(when_idle=False))
        if self._awaiting_timeout_start:
            events += self._collect_late_starts()
        if (thread_limits := self._load_meter.changed_thread_limits()) is not None:
            events.append(JobTypesMeasured(thread_limits))
        return events

    def _collect_late_starts(self) -> list[AttemptBegan]:
        """Return an event for each held-back job with a timeout that has begun meanwhile."""
        starts = []
        still_waiting = []
        for lease_id in self._awaiting_timeout_start:
            assignment = self._running.get(lease_id)
            if assignment is None:
                continue
            if assignment.began_at is None:
                still_waiting.append(lease_id)
            else:
                starts.append(AttemptBegan(lease_id=lease_id, at=assignment.began_at))
        self._awaiting_timeout_start = still_waiting
        return starts

    def collect_interim_reports(self) -> dict[UUID, CallReport]:
        """Return the items that the ``stopping_calls`` have done so far, by lease."""
        reports = {}
        for assignment in tuple(self.stopping_calls):
            lease_id = assignment.job.lease_id
            # A call that has ended is read once more, because its process may have been killed.
            if self._pump.assignments.find(lease_id) is None:
                self.stopping_calls.remove(assignment)
            if report := assignment.poll_done_items():
                reports[lease_id] = report
        return reports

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
        """Keep an attempt from beginning. Return false if it has already begun."""
        if assignment.began_at is None:
            # A worker sets ``began_at`` and then reads the signals, so one of us sees the other.
            assignment.signals.cancel(CancelReason.TIMEOUT)
            assignment.is_withdrawn = assignment.began_at is None
        if assignment.is_withdrawn:
            job = assignment.job
            message = "%s: released job %s (%s), which did not begin in time"
            logger.warning(message, self._pump.name, job.job_id, job.wire_name)
        return assignment.is_withdrawn

    def lift_limits_if_stalled(self) -> float | None:
        """Start all held-back jobs if none of them has got a thread for a while.

        Returns the seconds until the next check, or ``None`` if none is needed.
        """
        return self._work_queue.lift_limits_if_stalled()

    def signal_shutdown_to_all(self, max_wait: timedelta) -> None:
        """Signal the shutdown to all running jobs, which are cancelled after ``max_wait``."""
        for assignment in self._pump.assignments.list_all():
            assignment.signals.notify_shutdown(max_wait)
            if assignment.is_call:
                self.stopping_calls.add(assignment)
        self._work_queue.release()

    def cancel(self, lease_id: UUID, reason: CancelReason) -> None:
        """Ask one job function to stop."""
        assignment = self._running.get(lease_id)
        if assignment is not None:
            if assignment.is_call:
                self.stopping_calls.add(assignment)
            has_timed_out = reason is CancelReason.TIMEOUT and not assignment.committing
            if has_timed_out and not assignment.is_withdrawn:
                self._attempts.notify_timed_out(assignment)
                assignment.time_out()
            else:
                assignment.signals.cancel(reason)

    def cancel_all(self, reason: CancelReason) -> None:
        """Ask every job function to stop."""
        for assignment in self._pump.assignments.list_all():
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
        """Tell the jobs when other pumps may take them over, if this draining pump seems killed.

        That can be before their leases expire, except for ``at_most_once`` and exclusive jobs.
        """
        for assignment in self._pump.assignments.list_all():
            if not (assignment.job.at_most_once or assignment.job.is_exclusive):
                assignment.takeover_at = at

    def replace_stuck_thread(self, lease_id: UUID) -> None:
        """Give a stuck job's slot to a new thread. The old thread ends with the job."""
        assignment = self._pump.assignments.take_slot_from(lease_id)
        if assignment is None:
            return  # it ended just now
        if assignment.thread in self._threads:
            self._threads.remove(assignment.thread)
        if assignment.sync_calls is not None:
            assignment.sync_calls.replace_stuck_thread()
        if assignment.is_task:  # also one that a blocked loop has never begun
            self._loops.replace_blocked()

    def close(self) -> None:
        """Let all threads end, and wait for those that run no job function."""
        busy = {assignment.thread for assignment in self._pump.assignments.list_all()}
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
            attempts.append((assignment.tasks, partial(self._worker.run_async_job, assignment)))
        if attempts:
            self._loops.current().begin(attempts, failed=self._worker.halt_pump)

    def _queue_for_threads(
        self, assignments: Sequence[Assignment], *, held_back: Mapping[UUID, int]
    ) -> None:
        """Queue jobs for the worker threads, and start more threads if they are needed.

        ``held_back`` has the leases of short jobs, each with how many threads may run such jobs.
        """
        others = []
        held_back_assignments = []
        for assignment in assignments:
            if thread_limit := held_back.get(assignment.job.lease_id):
                held_back_assignments.append((assignment, thread_limit))
            else:
                others.append(assignment)
        self._work_queue.put(others, held_back_assignments)
        while self._needs_more_threads() and self._try_add_worker_thread():
            continue

    def _needs_more_threads(self) -> bool:
        """Return whether there are fewer threads than jobs that need one.

        Held-back jobs count too, because they may all begin at once if they stall.
        """
        thread_count = len(self._threads)
        # There is at most one thread per slot. The second bound only saves the count below.
        if thread_count >= min(self._pump.config.pool_size, len(self._running)):
            return False
        return thread_count < sum(
            not assignment.is_task for assignment in tuple(self._running.values())
        )

    def _try_add_worker_thread(self) -> bool:
        try:
            # On free-threaded Python, a thread would inherit the variables of the pump's thread.
            thread = self._start_thread(partial(Context().run, self._worker.run_queued_jobs))
        except RuntimeError:
            if not self._threads:
                raise
            logger.warning("%s: could not start a worker thread", self._pump.name, exc_info=True)
            return False
        self._threads.append(thread)
        return True

    def _start_thread(self, work: Callable[[], object]) -> threading.Thread:
        self._started_thread_count += 1
        thread = threading.Thread(
            target=work, name=f"{self._pump.name}-{self._started_thread_count}", daemon=True
        )
        thread.start()
        return thread
