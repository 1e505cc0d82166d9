"""Sends one attempt to its process, watches it there, and decides how it has ended.

The watcher passes lease renewals and stop requests to the process, and its progress to the pump.
``RelayedEvidence`` collects the job's log and stacks. ``ProcessStopper`` kills the process if the
job ignores a stop request, or reaches its hard limit.

The process normally sends the event that ends the attempt. If it dies first, ``ProcessDeath``
builds one. After a normal end, a *pooled* process waits for the next job, and any other exits.
"""

import signal
import threading
import time
from contextlib import closing
from datetime import datetime
from typing import Any, Final

from msgspec import convert

from backwave_django.core.driver import events as e
from backwave_django.core.driver.commands import CancelReason
from backwave_django.core.lifecycle.checkpoints import FailureCounts
from backwave_django.jobs.declare.job_type import TimeoutMode
from backwave_django.jobs.declare.registry import registry
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import STILL_WAITING, Assignment
from backwave_django.pumps.clock import Clock
from backwave_django.pumps.own_process.deaths import ProcessDeath
from backwave_django.pumps.own_process.evidence import RelayedEvidence
from backwave_django.pumps.own_process.process import POLL_INTERVAL_SECONDS, JobProcess
from backwave_django.pumps.own_process.protocol import decode_end_event
from backwave_django.pumps.own_process.reloading import files_imported_by_pools, reloaded_files
from backwave_django.pumps.own_process.stopping import ProcessStopper
from backwave_django.pumps.reporting.progress import ProgressBuffer
from backwave_django.store.backends.postgresql.endpoints import verified_session_poolers
from backwave_django.store.hints import Hint, hub
from backwave_django.telemetry import opentelemetry

logger = SafeLogger("backwave.job")

#: A finished job's outcome goes to the pump at least this long before its timeout.
_TIMEOUT_MARGIN_SECONDS: Final = 0.75
#: How long a pool's process may outlast its job's timeout. After 5 s, the retry could start.
_EXIT_AFTER_TIMEOUT_SECONDS: Final = 4.0
#: If a job ends sooner, nobody needs to tell the pump of its start, or to follow its log.
_SHORT_JOB_SECONDS: Final = 0.05
#: An idle process that takes longer to begin a job is frozen.
_BEGIN_TIMEOUT_SECONDS: Final = 10.0


class AttemptWatcher:
    """Relays between a pump and the process that runs its attempt, on a worker thread."""

    def __init__(
        self, assignment: Assignment, process: JobProcess, *, clock: Clock, progress: ProgressBuffer
    ) -> None:
        self._clock = clock
        self._lease_id = str(assignment.job.lease_id)
        self._evidence = RelayedEvidence(
            assignment, clock=clock, progress=progress, trace=process.trace.fileno()
        )
        self._assignment = assignment
        self._job_channel = process.channel
        self._process = process
        #: A process that is used once does not send ``began``, and begins as soon as it has a job.
        self._will_send_began = process.is_reusable
        job_type = registry.declared(assignment.job.wire_name)
        self._kills_at_timeout = job_type is not None and job_type.timeout_mode is TimeoutMode.KILL
        self._stopper = ProcessStopper(
            assignment,
            process,
            timeout=assignment.resolve_timeout(),
            is_hard_limit=self._kills_at_timeout,
        )
        self._progress = progress
        #: The reasons to cancel that need not be sent again. ``None`` is no reason, so it is never
        #: sent.
        self._sent_reasons: set[CancelReason | None] = {None}
        self._sent_stop = False
        self._sent_lease: tuple[object, bool] = (assignment.job.expires_at, False)
        self._sent_at = time.perf_counter()
        self._has_begun = False
        #: When the job began, until the pump has been told.
        self._unannounced_start: datetime | None = None
        self._event: e.AttemptEnded | None = None

    def run(self) -> e.AttemptEnded | None:
        """Run the job, and return how it ended, or ``None`` if it is certain not to have begun."""
        with closing(self._evidence):
            if self._assignment.is_pooled and self._has_missed_deadline():
                # The job may have waited for the pool. Back in the queue, it expires as usual.
                job = self._assignment.job
                return e.AttemptReleased(lease_id=job.lease_id, started_at=self._clock.now())
            if not self._send_job():
                logger.warning("could not send a job to its process (pid %d)", self._process.pid)
                return None
            if not self._will_send_began:
                self._note_start()
            self._relay_messages()
            self._stopper.kill_programs()
            if self._event is not None:
                return self._event
            # Without an exit code or a closed channel, only the process's parent, the fork server,
            # is known to be dead. The process itself may then still begin the job.
            is_dead = self._process.exit_code is not None or self._job_channel.closed
            if is_dead and not self._has_begun:
                ending = self._process.describe_end_with_pid()
                logger.warning("lost a process before its job had begun: %s", ending)
                return None
            if self._stopper.has_reached_hard_limit:
                self._wait_until_pump_knows_of_timeout()
            return self._build_event_for_ended_process()

    def _has_missed_deadline(self) -> bool:
        # A job loses its deadline once it has saved progress.
        return any(
            job.deadline is not None and job.deadline <= self._clock.now()
            for job in self._assignment.job.jobs
            if not job.has_progressed
        )

    def _send_job(self) -> bool:
        assignment = self._assignment
        timeout = assignment.resolve_timeout()
        return self._job_channel.send(
            job=assignment.job,
            timeout_seconds=None if timeout is None else timeout.total_seconds(),
            handed_over=assignment.reporter and assignment.reporter.hand_over(),
            span=opentelemetry.current_traceparent() if opentelemetry.get_tracer() else None,
            pump_id=assignment.pump_id,
            needs_permit=assignment.permit is not None,
            session_poolers=list(verified_session_poolers),
            reloaded_files=dict(reloaded_files),
            now=self._clock.now(),
            # With this monotonic reading of the same moment, the process sets its clock to ours.
            mark=self._clock.monotonic(),
        )

    def _note_start(self) -> None:
        self._has_begun = True
        self._unannounced_start = self._clock.now()
        if self._assignment.is_pooled:  # The wait for a busy process is not part of the run.
            self._assignment.began_at = self._unannounced_start
        self._stopper.restart_timeout()

    def _announce_start(self) -> None:
        """Have the pump count the job's timeout from its start."""
        if self._unannounced_start and self._assignment.start_timeout:
            self._assignment.start_timeout(self._unannounced_start)
            self._unannounced_start = None

    def _relay_messages(self) -> None:
        """Relay in both directions, until the process has ended or the outcome must be reported.

        During a job's first ``_SHORT_JOB_SECONDS``, and after its end, this only reads messages.
        """
        seconds = _SHORT_JOB_SECONDS
        while True:
            is_alive = self._process.wait_for_news(seconds=seconds)
            # All messages of a child arrive before its exit is reported.
            self._handle_child_messages()
            if not is_alive or self._should_report_before_exit():
                return
            if self._event is None and time.perf_counter() - self._sent_at >= _SHORT_JOB_SECONDS:
                self._attend_to_running_job()
                seconds = min(POLL_INTERVAL_SECONDS, self._stopper.seconds_until_next_step())
            else:
                seconds = _SHORT_JOB_SECONDS

    def _attend_to_running_job(self) -> None:
        if not self._has_begun and time.perf_counter() - self._sent_at >= _BEGIN_TIMEOUT_SECONDS:
            self._process.kill()
        self._announce_start()
        self._evidence.read_log()
        self._forward_lease_and_stop_requests()
        self._stopper.take_due_steps()

    def _wait_until_pump_knows_of_timeout(self) -> None:
        """Wait for a pump that is late. Otherwise it would take the end for a cancellation."""
        signals = self._assignment.signals
        while signals.cancel_reason is None:
            threading.Event().wait(POLL_INTERVAL_SECONDS)

    def _build_event_for_ended_process(self) -> e.AttemptEnded:
        """Return the event for an attempt whose process has ended without sending one.

        A commit comes first, because the job has then succeeded, however its process has ended. Our
        own kills come next. The job is blamed only if there is no other explanation.
        """
        death = ProcessDeath(
            self._assignment,
            self._process,
            self._evidence,
            was_forced=self._stopper.has_used_force,
            now=self._clock.now(),
        )
        if self._assignment.committing:
            return death.after_commit()
        if self._stopper.has_reached_hard_limit:
            return death.at_hard_limit()
        if self._stopper.has_used_force:
            return death.after_grace_period()
        if self._process.exit_code is None:
            return death.with_fork_server()
        is_cancelled = self._assignment.signals.cancel_reason is CancelReason.OPERATOR
        if is_cancelled and self._process.exit_code == -signal.SIGKILL:
            return death.by_signal_of_operator()
        return death.by_crash()

    def _should_report_before_exit(self) -> bool:
        """Return whether the job has ended, and its outcome must not wait for the process.

        Normally the outcome waits for the exit, because the process may still be sending telemetry.
        But a slow collector must not make a job run again, so a shutdown or the approach of the
        job's timeout ends that wait.
        """
        if self._event is None:
            return False
        if self._process.is_reusable:  # It waits for another job, and will not exit.
            return True
        if self._process.is_exit_overdue:
            return True
        if self._assignment.signals.cancel_reason is CancelReason.DRAIN:
            return True
        if self._assignment.is_pooled and self._assignment.signals.timed_out:
            # The timeout stands anyway, and the process may still hold telemetry of earlier jobs.
            return self._stopper.seconds_until_timeout() <= -_EXIT_AFTER_TIMEOUT_SECONDS
        return self._stopper.seconds_until_timeout() <= _TIMEOUT_MARGIN_SECONDS

    def _handle_child_messages(self) -> None:
        for message in self._job_channel.receive():
            # A pooled process may still send late messages about the lease of its previous job.
            if message.get("about", self._lease_id) == self._lease_id:
                self._evidence.receive(message)
                self._stopper.receive(message)
                self._follow_stage(message)
                self._pass_on_to_pump(message)

    def _follow_stage(self, message: dict[str, Any]) -> None:
        """Note how far the attempt has got. After its end, retire a process if necessary."""
        if "began" in message:
            self._note_start()
        elif "waited_until" in message:
            self._on_wait_for_transaction(datetime.fromisoformat(message["waited_until"]))
        elif "committed" in message:
            self._assignment.note_commit()
        elif "event" in message:
            self._event = decode_end_event(message["event"])
            if self._process.is_reusable and (message["is_last"] or not self._has_ended_normally()):
                self._process.ask_to_exit()

    def _has_ended_normally(self) -> bool:
        """Return false if the job may have left its threads, programs or locks in any state."""
        was_stopped = self._assignment.signals.cancel_reason or self._stopper.has_reached_hard_limit
        has_valid_event = self._event is not None
        return has_valid_event and not was_stopped

    def _pass_on_to_pump(self, message: dict[str, Any]) -> None:
        if "progress" in message:
            *progress, data = message["progress"]
            self._progress.set_progress(self._assignment.job.lease_id, *progress, data=data)
        elif "failure_counts" in message:
            self._assignment.set_failure_counts_if_given(FailureCounts(*message["failure_counts"]))
        elif "done_items" in message:
            report = convert(message["done_items"], e.CallReport, strict=False)
            self._assignment.poll_done_items = lambda: report
        elif "wants_permit" in message and self._assignment.permit:
            # The pump suspends the timeout while a job waits for a permit. If it heard of the start
            # only afterwards, it would count that wait.
            self._announce_start()
            self._job_channel.send(permit=self._assignment.permit.fetch())
            self._stopper.restart_timeout()
        elif "imported" in message:
            files_imported_by_pools.update(message["imported"])
        elif "hint" in message:
            hub.publish(Hint(*message["hint"]))

    def _on_wait_for_transaction(self, waited_until: datetime) -> None:
        """Note that an atomic job waits for its transaction, or has got it."""
        self._assignment.waited_until = waited_until
        if waited_until == STILL_WAITING:
            self._stopper.suspend_timeout()
        else:
            self._stopper.restart_timeout()

    def _forward_lease_and_stop_requests(self) -> None:
        lease = (self._assignment.leased_until, self._assignment.has_lost_lease)
        if lease != self._sent_lease:
            self._sent_lease = lease
            self._job_channel.try_send(lease=lease)
        signals = self._assignment.signals
        if signals.stopping and not self._sent_stop:
            self._sent_stop = True
            self._job_channel.send(stop=signals.shutdown_seconds_left)
        reasons = {signals.cancel_reason, CancelReason.TIMEOUT if signals.timed_out else None}
        if self._kills_at_timeout:
            # A job that began to clean up would be killed at some random point of doing so.
            reasons.discard(CancelReason.TIMEOUT)
        for reason in reasons - self._sent_reasons:
            self._sent_reasons.add(reason)
            self._job_channel.send(cancel=reason)
