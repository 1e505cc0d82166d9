"""Watches one attempt in its process, and decides how the attempt has ended."""

from __future__ import annotations

import logging
import selectors
import signal
import threading
from datetime import datetime, timedelta
from typing import Any, Final

from backwave_django.core.driver import events as e
from backwave_django.core.driver.commands import CancelReason
from backwave_django.core.lifecycle.checkpoints import FailureCounts
from backwave_django.core.lifecycle.crashes import next_state_after_crash
from backwave_django.core.lifecycle.retries import plan_retry
from backwave_django.jobs.declare.job_type import TimeoutMode
from backwave_django.jobs.declare.registry import registry
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import STILL_WAITING, Assignment
from backwave_django.pumps.clock import Clock
from backwave_django.pumps.own_process.evidence import RelayedEvidence
from backwave_django.pumps.own_process.process import POLL_INTERVAL_SECONDS, JobProcess
from backwave_django.pumps.own_process.protocol import decode_end_event
from backwave_django.pumps.own_process.stopping import ProcessStopper
from backwave_django.pumps.reporting.attempt_log import failure_log_fields, job_log_fields
from backwave_django.pumps.reporting.progress import ProgressBuffer
from backwave_django.pumps.reporting.tracebacks import failure_from_crash, truncate_middle
from backwave_django.pumps.retries import is_final_timeout
from backwave_django.store.hints import Hint, hub

logger = SafeLogger("backwave.job")

#: A finished job's outcome goes to the pump at least this long before its timeout.
_TIMEOUT_MARGIN_SECONDS: Final = 0.75
_MAX_LOGGED_TRACEBACK_CHARS: Final = 8_000


class AttemptWatcher:
    """Relays between a pump and the process that runs its attempt, on a worker thread."""

    def __init__(
        self,
        assignment: Assignment,
        process: JobProcess,
        *,
        progress: ProgressBuffer,
        evidence: RelayedEvidence,
        timeout: timedelta | None,
    ) -> None:
        self._evidence = evidence
        self._assignment = assignment
        self._job_channel = process.channel
        self._process = process
        job_type = registry.declared(assignment.job.wire_name)
        self._kills_at_timeout = job_type is not None and job_type.timeout_mode is TimeoutMode.KILL
        self._stopper = ProcessStopper(
            assignment,
            job_channel=self._job_channel,
            control=process.control_socket,
            timeout=timeout,
            is_hard_limit=self._kills_at_timeout,
        )
        self._progress = progress
        #: The reasons to cancel that need not be sent again. ``None`` is no reason, so it is never
        #: sent.
        self._sent_reasons: set[CancelReason | None] = {None}
        self._sent_stop = False
        self._sent_lease: tuple[object, bool] = (assignment.job.expires_at, False)
        self._event: e.AttemptEnded | None = None

    def relay_until_exit(self) -> None:
        """Wait until the job's process ends.

        Meanwhile, this relays its messages and the pump's stop requests.
        """
        self._stopper.restart_timeout()
        self._relay_messages()
        self._stopper.kill_programs()
        if self._event is None and self._stopper.has_reached_hard_limit:
            self._wait_until_pump_knows_of_timeout()

    def _relay_messages(self) -> None:
        with selectors.DefaultSelector() as selector:
            selector.register(self._job_channel, selectors.EVENT_READ)
            selector.register(self._process.control, selectors.EVENT_READ)
            while True:
                selector.select(self._seconds_until_next_check())
                is_alive = self._process.is_alive()
                was_open = not self._job_channel.closed
                # All messages of a child arrive before its exit is reported.
                self._handle_child_messages()
                self._evidence.read_log()
                if not is_alive or self._should_report_before_exit():
                    return
                if was_open and self._job_channel.closed:
                    selector.unregister(self._job_channel)  # it would be ready forever
                self._forward_lease_and_stop_requests()
                if self._event is None:
                    self._stopper.take_due_steps(self._process.pid)

    def _seconds_until_next_check(self) -> float:
        if self._event is not None:
            return POLL_INTERVAL_SECONDS
        return min(POLL_INTERVAL_SECONDS, self._stopper.seconds_until_next_step())

    def _wait_until_pump_knows_of_timeout(self) -> None:
        """Wait for a pump that is late. Otherwise it would take the end for a cancellation."""
        signals = self._assignment.signals
        while signals.cancel_reason is None:
            threading.Event().wait(POLL_INTERVAL_SECONDS)

    def build_end_event(self, *, clock: Clock) -> e.AttemptEnded:
        """Return how the attempt has ended, and log that if its process could not."""
        job = self._assignment.job
        if self._event is not None:
            return self._event
        if self._assignment.committing:
            logger.warning(
                "committed job %s (%s), but then its process was killed or crashed, so its "
                "on_commit callbacks may not have finished",
                job.job_id,
                job.wire_name,
                extra=job_log_fields(job, pump=None),
            )
            return e.AttemptCommitted(lease_id=job.lease_id)
        self._evidence.read_log(is_final=True)
        traceback_text = self._evidence.read_dump()
        now = clock.now()
        started_at = min(self._assignment.began_at or now, now)
        fields = job_log_fields(job, pump=None)
        if self._assignment.signals.timed_out:
            is_final = is_final_timeout(job, started_at=started_at, now=now)
            fields = failure_log_fields(job, pump=None, is_final=is_final)
        if self._stopper.has_reached_hard_limit:
            # This is an ordinary timeout, which the pump logs and records.
            self._evidence.receive_dump(traceback_text, is_at_timeout=True)
            return e.AttemptCancelled(lease_id=job.lease_id, started_at=started_at, finished_at=now)
        if self._stopper.has_used_force:
            self._evidence.receive_dump(traceback_text, is_at_timeout=False)
            logger.warning(
                "job %s (%s) did not stop, and its process was killed; its stack follows\n%s",
                job.job_id,
                job.wire_name,
                truncate_middle(traceback_text, maximum=_MAX_LOGGED_TRACEBACK_CHARS),
                extra=fields,
            )
            return e.AttemptCancelled(lease_id=job.lease_id, started_at=started_at, finished_at=now)
        if self._process.exit_code is None:
            message = "lost the process of job %s (%s)"
            logger.warning(message, job.job_id, job.wire_name, extra=fields)
            return e.AttemptLost(lease_id=job.lease_id, started_at=started_at)
        exit_description = _describe_exit(self._process.exit_code)
        message = "job %s (%s) killed its process: %s"
        due_at = plan_retry(job, started_at=started_at, failed_at=now).due_at(now)
        is_final = next_state_after_crash(job, due_at=due_at).due_at is None
        fields = failure_log_fields(job, pump=None, is_final=is_final)
        level = logging.ERROR if is_final else logging.WARNING
        logger.log(level, message, job.job_id, job.wire_name, exit_description, extra=fields)
        return e.AttemptCrashed(
            lease_id=job.lease_id,
            started_at=started_at,
            failure=failure_from_crash(exit_description, traceback_text),
        )

    def _should_report_before_exit(self) -> bool:
        """Return whether the job has ended, and its outcome must not wait for the process.

        The process may still be sending telemetry. A slow collector must not make a job run again.
        """
        if self._event is None:
            return False
        if self._assignment.signals.cancel_reason is CancelReason.DRAIN:
            return True
        return self._stopper.seconds_until_timeout() <= _TIMEOUT_MARGIN_SECONDS

    def _handle_child_messages(self) -> None:
        for message in self._job_channel.receive():
            self._evidence.receive(message)
            self._stopper.receive(message)
            self._handle_message(message)

    def _handle_message(self, message: dict[str, Any]) -> None:
        if "event" in message:
            self._event = decode_end_event(message["event"])
        elif "progress" in message:
            self._progress.set_progress(
                self._assignment.job.lease_id, *message["progress"], data=message.get("data")
            )
        elif "setbacks" in message:  # the protocol's name for the job's failure counts
            self._assignment.set_failure_counts_if_given(FailureCounts(*message["setbacks"]))
        elif "waited_until" in message:
            self._on_wait_for_transaction(datetime.fromisoformat(message["waited_until"]))
        elif "committed" in message:
            self._assignment.committing = True
        elif "wants_permit" in message and self._assignment.permit:
            self._job_channel.send(permit=self._assignment.permit.fetch())
            self._stopper.restart_timeout()
        elif "settle" in message:
            hub.publish(Hint(None, jobs=0, settle=message["settle"]))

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


def _describe_exit(code: int) -> str:
    """Describe how a process ended. A negative exit code stands for a signal."""
    if code >= 0:
        return f"the process ended with exit code {code}"
    try:
        return f"the process was ended by {signal.Signals(-code).name}"
    except ValueError:
        return f"the process was ended by signal {-code}"
