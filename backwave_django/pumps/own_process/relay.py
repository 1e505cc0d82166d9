"""In a job's process, what connects the running attempt to its pump.

The main thread runs the job. Meanwhile, a second thread regularly passes the pump's requests to the
attempt, and the attempt's progress to the pump. Between jobs, the main thread reads the socket.

Before the pump kills this process, it asks it to *halt*: to cancel its SQL and send its log. That
follows a stop request which the job has ignored, or a *hard limit* (``timeout_mode="kill"``).
"""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final
from uuid import UUID

from msgspec import Struct, to_builtins

from backwave_django.core.driver.commands import CancelReason
from backwave_django.core.driver.events import AttemptEnded
from backwave_django.core.lifecycle.leases import Progress
from backwave_django.core.limits.permits import CallWindow
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.permits import CallPermit, PermitAnswer
from backwave_django.pumps.attempts.sampling import read_stacks, sample_if_due
from backwave_django.pumps.clock import SystemClock
from backwave_django.pumps.own_process.evidence import JOURNAL_OFFSET
from backwave_django.pumps.own_process.protocol import Channel, decode_leased_job, encode_end_event
from backwave_django.pumps.reporting.journal import JournalWriter
from backwave_django.pumps.reporting.progress import ProgressBuffer

logger = SafeLogger("backwave.job")

_RELAY_INTERVAL_SECONDS: Final = 0.2


class AttemptLink:
    """The messages about one attempt. Both threads use it, and a lock lets one read at a time."""

    def __init__(
        self,
        channel: Channel,
        request: dict[str, Any],
        *,
        trace: int,
        progress: ProgressBuffer,
        clock: SystemClock,
    ) -> None:
        self._channel = channel
        job = decode_leased_job(request["job"])
        self._send = partial(channel.send, about=job.lease_id)
        self._progress = progress
        self._clock = clock
        self._receiving = threading.Lock()
        send = self._send
        self.assignment: Final = Assignment(
            job,
            thread=threading.current_thread(),
            pump_id=UUID(request["pump_id"]),
            send_to_pump=lambda saved: send(failure_counts=saved.failure_counts),
            handed_over=request["handed_over"],
            journal=JournalWriter(trace, offset=JOURNAL_OFFSET),
            report_stage=send,
        )
        if (seconds := request["timeout_seconds"]) is not None:
            self.assignment.relayed_timeout = timedelta(seconds=seconds)
        if request["needs_permit"]:
            self.assignment.permit = CallPermit(self._ask_for_permit, self.assignment.signals)

    def exchange_messages(self) -> None:
        """Apply the pump's new messages and send it any news, unless the attempt has ended."""
        with self._receiving:
            if self.assignment.has_ended:
                return
            self.apply(*self._channel.receive())
            if self.assignment.signals.stopping or self.assignment.signals.cancel_reason:
                self._send_done_items()
            for progress in self._progress.take():
                self._send_progress(progress)
            if sample := sample_if_due(self.assignment, now=self._clock.now(), owns_process=True):
                self._send(stack=sample.frames)

    def end(self, event: AttemptEnded, *, is_last: bool) -> None:
        """Stop reading, and send the attempt's end. ``is_last`` declines any further job."""
        with self._receiving:
            self.assignment.has_ended = True
        if last_progress := self._progress.last(self.assignment.job.lease_id):
            self._send_progress(last_progress)
        self._progress.keep_only(())  # Otherwise the buffer would grow with each job.
        self._send(event=encode_end_event(event), is_last=is_last)

    def apply(self, *messages: dict[str, Any]) -> None:
        """Apply the pump's messages to the attempt, according to their keys.

        - ``lease``: until when the lease now lasts, and whether it is lost.
        - ``stop``: the pump is shutting down. The value is the number of seconds left.
        - ``cancel``: why the job must stop. The answer has the log so far, in case it never does.
        - ``halt``: the pump is about to kill this process.
        """
        for message in messages:
            if "lease" in message:
                until, self.assignment.has_lost_lease = message["lease"]
                self.assignment.renewed_until = until and datetime.fromisoformat(until)
            if "stop" in message:
                self.assignment.signals.notify_shutdown(timedelta(seconds=message["stop"]))
            # ``time_out`` also cancels the job's SQL, which must not hit the commit of an atomic
            # job's success. Such a job is only asked to stop.
            if message.get("cancel") == CancelReason.TIMEOUT and not self.assignment.committing:
                frames = read_stacks(self.assignment, owns_process=True)
                self.assignment.time_out()
                self._send(timeout_stack=frames)
            elif "cancel" in message:
                self.assignment.signals.cancel(CancelReason(message["cancel"]))
            if "cancel" in message:
                self._send(whole_log=self.assignment.read_log())
            if "halt" in message:
                self._halt(is_at_hard_limit=message.get("hard_limit", False))

    def _halt(self, *, is_at_hard_limit: bool) -> None:
        """Stop the attempt's SQL, because the pump is about to kill this process."""
        if is_at_hard_limit:
            # A job that ends just now must not log a success.
            self.assignment.signals.timed_out = True
            # Send this before the stack. It makes the pump wait longer before it kills the process.
            if self.assignment.may_be_running_statement():
                self._send(cancelling_sql=True)
            self._send(timeout_stack=read_stacks(self.assignment, owns_process=True))
        self._send(whole_log=self.assignment.read_log())
        self._send_done_items()
        self.assignment.halt()
        self._send(halted=True)

    def _send_done_items(self) -> None:
        """Send the items that a function with ``batch`` has done, before a kill can lose them."""
        if report := self.assignment.poll_done_items():
            self._send(done_items=to_builtins(report))

    def _ask_for_permit(self, answer: PermitAnswer) -> None:
        """Ask the pump for a permit, and wait for it here. The second thread polls too rarely."""
        with self._receiving:
            self._send(wants_permit=True)
            while not answer.done():
                # If the pump has closed the channel, treat that as a refusal.
                is_closed = self._channel.closed
                messages = [{"permit": None}] if is_closed else self._channel.wait_for_messages()
                self.apply(*messages)
                # A permit has the two times between which the call may begin. A refusal is None.
                for window in (message["permit"] for message in messages if "permit" in message):
                    answer.set_result(window and CallWindow(*map(datetime.fromisoformat, window)))

    def _send_progress(self, progress: Progress) -> None:
        self._send(
            about=progress.lease_id,  # A thread of an earlier job may have reported it.
            progress=(progress.done, progress.total, progress.message, progress.data),
        )


class _RelayState(Struct):
    """The attempt to serve. The main thread writes this, and the relay's thread reads it."""

    has_link: threading.Event
    link: AttemptLink | None = None


class Relay:
    """The main thread's handle on the thread that exchanges the messages of its attempts."""

    def __init__(self) -> None:
        self._state = _RelayState(threading.Event())
        threading.Thread(
            target=_serve_attempts, args=[self._state], name="backwave-channel", daemon=True
        ).start()

    @contextmanager
    def serving(self, link: AttemptLink) -> Iterator[None]:
        """Have the thread serve an attempt during the block."""
        self._state.link = link
        self._state.has_link.set()
        try:
            yield
        finally:
            self._state.has_link.clear()
            self._state.link = None


def _serve_attempts(state: _RelayState) -> None:
    while state.has_link.wait():
        threading.Event().wait(_RELAY_INTERVAL_SECONDS)
        if link := state.link:
            try:
                link.exchange_messages()
            except Exception:  # Later jobs need this thread too.
                logger.exception("could not exchange a job's messages with its pump")
        del link  # An idle process must not keep its last job's objects alive.
