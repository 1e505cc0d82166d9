"""The child process that runs a single attempt.

The messages to and from the pump are dicts; see ``protocol``. The pump's side is in ``client``.
"""

from __future__ import annotations

import ctypes
import faulthandler
import logging
import os
import resource
import selectors
import signal
import socket
import sys
import threading
from contextlib import suppress
from contextvars import Context
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any, Final, NoReturn
from uuid import UUID

from django.core import checks
from django.db import connections

from backwave_django import telemetry
from backwave_django.conf import get_config
from backwave_django.core.driver.commands import CancelReason
from backwave_django.core.lifecycle.leases import Progress
from backwave_django.core.limits.permits import CallWindow
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.runtime.context import JobContext
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.environment import InheritedEnvironment
from backwave_django.pumps.attempts.execution import Handler
from backwave_django.pumps.attempts.permits import CallPermit, PermitAnswer
from backwave_django.pumps.attempts.sampling import read_stacks, sample_if_due
from backwave_django.pumps.attempts.setup import (
    build_attempt_runner,
    import_urlconf,
    load_middleware,
)
from backwave_django.pumps.clock import SystemClock
from backwave_django.pumps.forks import default_sigterm_in_forks
from backwave_django.pumps.integrations.sentry import SentryTracker
from backwave_django.pumps.joblog import install_job_log_capture
from backwave_django.pumps.limitations import IS_LINUX
from backwave_django.pumps.own_process.process import database_addresses
from backwave_django.pumps.own_process.protocol import Channel, decode_leased_job, encode_end_event
from backwave_django.pumps.reporting.journal import JournalWriter
from backwave_django.pumps.reporting.progress import ProgressBuffer
from backwave_django.pumps.sessions.connections import AttemptConnections, close_connections
from backwave_django.pumps.sessions.pool import SessionPools
from backwave_django.store.backends.postgresql.endpoints import verified_session_poolers
from backwave_django.store.hints import hub
from backwave_django.telemetry import opentelemetry

_RELAY_INTERVAL_SECONDS: Final = 0.2
_PR_SET_PDEATHSIG: Final = 1


def load_project() -> None:
    """Import the same modules as a pump's process, so that the same receivers are connected."""
    # A supervisor may signal every process of a service; the pump decides what ends here. Not
    # SIG_IGN, which the programs that job functions start would inherit.
    for signum in (signal.SIGTERM, signal.SIGINT):
        signal.signal(signum, lambda *_: None)
    install_job_log_capture()
    import_urlconf()
    with suppress(Exception):  # The pump has reported their results, or was set to skip them.
        checks.run_checks()
    load_middleware(get_config().middleware)
    if registry.source is not None:
        registry.source.run_worker_init()
    for alias in connections:
        connections[alias]  # imports its driver, which each child would have to do otherwise


def run_and_exit(job_socket: socket.socket, *, trace: int) -> NoReturn:
    """Run one attempt for the pump, and exit.

    The job's log, and the traceback of a crash, go to the file descriptor ``trace``.
    """
    try:
        if IS_LINUX:
            _die_with_parent()
            with suppress(OSError):  # the OOM killer should pick this process first
                Path("/proc/self/oom_score_adj").write_text("1000")
        job_socket.set_inheritable(False)
        faulthandler.enable(trace)
        channel = Channel(job_socket)
        channel.send(ready=os.getpid(), databases=database_addresses())
        if messages := _wait_for_messages(channel):
            with default_sigterm_in_forks(), registry.worker_lifecycle(is_main=False):
                environment = InheritedEnvironment()
                environment.capture(SentryTracker())
                # As on a worker thread, the job starts without this thread's context variables.
                Context().run(_run_requested_attempt, channel, environment, *messages, trace=trace)
        logging.shutdown()
        sys.stdout.flush()
        sys.stderr.flush()
        telemetry.flush()
    except BaseException:
        SafeLogger("backwave.job").exception("a job's process failed unexpectedly")
        os._exit(1)
    os._exit(0)


def _wait_for_messages(channel: Channel) -> list[dict[str, Any]]:
    messages: list[dict[str, Any]] = []
    with selectors.DefaultSelector() as selector:
        selector.register(channel, selectors.EVENT_READ)
        while not (messages or channel.closed):
            selector.select()
            messages = list(channel.receive())
    return messages


def _run_requested_attempt(
    channel: Channel,
    environment: InheritedEnvironment,
    request: dict[str, Any],
    *later_messages: dict[str, Any],
    trace: int,
) -> None:
    config = get_config()
    clock = SystemClock()
    progress = ProgressBuffer()
    # "mark" is the monotonic time at which the pump read "now". Both processes share that clock.
    clock.set_to_database_time(
        datetime.fromisoformat(request["now"]), sent_at=request["mark"], received_at=request["mark"]
    )
    verified_session_poolers.update(request.get("session_poolers", ()))
    # "setbacks" is the protocol's name for the job's failure counts.
    assignment = Assignment(
        decode_leased_job(request["job"]),
        thread=threading.current_thread(),
        pump_id=UUID(request["pump_id"]),
        send_to_pump=lambda saved: channel.send(setbacks=saved.failure_counts),
        handed_over=request.get("handed_over"),
        report_stage=channel.send,
    )
    # After an upgrade in place, the pump may be older than this process, and read no journal.
    if offset := request.get("journal_offset"):
        assignment.journal = JournalWriter(trace, offset=offset)
    attempts = build_attempt_runner(
        config.group(request["group"]),
        config=config,
        clock=clock,
        progress=progress,
        connections=AttemptConnections(SessionPools("new_session")),
        environment=environment,
        error_tracker=SentryTracker(),
        middleware=(_lift_memory_limit_on_error, *load_middleware(config.middleware)),
    )
    # If the job asks for an early settle sweep, pass that hint on to the pump's process.
    hub.subscribe(lambda hint: hint.settle and channel.send(settle=hint.settle))
    with _PumpMessageRelay(channel, assignment, progress, clock) as relay:
        close_connections()  # The attempt would inherit them, and nothing could cancel their SQL.
        attempts.prepare_worker_thread()
        relay.apply(*later_messages)
        if request.get("needs_permit"):
            assignment.permit = CallPermit(relay.ask_for_permit, assignment.signals)
        opentelemetry.attach_parent_span(request.get("span"))
        _limit_memory(assignment.job.wire_name)
        event = attempts.run(assignment)
    if last_progress := progress.last(assignment.job.lease_id):
        _send_progress(channel, last_progress)
    channel.send(event=encode_end_event(event))


def _send_progress(channel: Channel, progress: Progress) -> None:
    # After an upgrade in place, the pump may be older than this process, and know no data.
    channel.send(progress=(progress.done, progress.total, progress.message), data=progress.data)


class _PumpMessageRelay:
    """A thread in a job's own process that receives stop requests and sends its news."""

    def __init__(
        self, channel: Channel, assignment: Assignment, progress: ProgressBuffer, clock: SystemClock
    ) -> None:
        self._channel = channel
        self._clock = clock
        self._assignment = assignment
        self._signals = assignment.signals
        self._progress = progress
        self._stopped = threading.Event()
        self._receiving = threading.Lock()
        self._thread = threading.Thread(
            target=self._relay_until_stopped, name="backwave-channel", daemon=True
        )

    def __enter__(self) -> _PumpMessageRelay:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._thread.join()

    def apply(self, *messages: dict[str, Any]) -> None:
        """Apply the pump's messages to the attempt: lease renewals, shutdown and cancellation."""
        for message in messages:
            if "lease" in message:
                until, self._assignment.has_lost_lease = message["lease"]
                self._assignment.renewed_until = until and datetime.fromisoformat(until)
            if "stop" in message:
                self._signals.notify_shutdown(timedelta(seconds=message["stop"]))
            if message.get("cancel") == CancelReason.TIMEOUT and not self._assignment.committing:
                frames = read_stacks(self._assignment, owns_process=True)
                self._assignment.time_out()
                self._channel.send(timeout_stack=frames)
            elif "cancel" in message:
                self._signals.cancel(CancelReason(message["cancel"]))
            if "cancel" in message:
                self._channel.send(whole_log=self._assignment.read_log())
            if "halt" in message:
                self._halt(is_at_hard_limit=message.get("hard_limit", False))

    def _halt(self, *, is_at_hard_limit: bool) -> None:
        """Stop the attempt's SQL, because the pump is about to kill this process."""
        if is_at_hard_limit:
            self._signals.timed_out = True  # A job that ends just now must not log a success.
            self._channel.send(timeout_stack=read_stacks(self._assignment, owns_process=True))
            if self._assignment.may_be_running_statement():
                self._channel.send(cancelling_sql=True)
        self._channel.send(whole_log=self._assignment.read_log())
        self._assignment.halt()
        self._channel.send(halted=True)

    def ask_for_permit(self, answer: PermitAnswer) -> None:
        """Ask the pump for a permit, and wait for it here, because the relay would be too slow."""
        with self._receiving:
            self._channel.send(wants_permit=True)
            while not answer.done():
                # If the pump has closed the channel, treat that as a refusal.
                messages = _wait_for_messages(self._channel) or [{"permit": None}]
                self.apply(*messages)
                for window in (message["permit"] for message in messages if "permit" in message):
                    answer.set_result(window and CallWindow(*map(datetime.fromisoformat, window)))

    def _relay_until_stopped(self) -> None:
        while not self._stopped.wait(_RELAY_INTERVAL_SECONDS):
            with self._receiving:
                self.apply(*self._channel.receive())
            for progress in self._progress.take():
                _send_progress(self._channel, progress)
            for _lease_id, log in self._progress.take_logs():  # for a pump that reads no journal
                self._channel.send(log=log)
            if sample := sample_if_due(self._assignment, now=self._clock.now(), owns_process=True):
                self._channel.send(stack=sample.frames)


def _limit_memory(wire_name: str) -> None:
    """Limit this process to its current memory plus the job type's ``memory_limit``.

    This limits the data segment. A limit on address space would be too strict, because each thread
    reserves 70 MB of it.
    """
    job_type = registry.find(wire_name)
    if job_type is None or job_type.memory_limit is None or not IS_LINUX:
        return
    status = Path("/proc/self/status").read_text()
    kilobytes = int(status.partition("VmData:")[2].split()[0])
    _, maximum = resource.getrlimit(resource.RLIMIT_DATA)
    limit = kilobytes * 1024 + job_type.memory_limit
    # A negative ``maximum`` means that the system sets no hard limit.
    resource.setrlimit(
        resource.RLIMIT_DATA, (limit if maximum < 0 else min(limit, maximum), maximum)
    )


def _lift_memory_limit_on_error(handler: Handler) -> Handler:
    """Return a handler that lifts the memory limit after a failure.

    Reporting the failure needs memory.
    """
    limits = resource.getrlimit(resource.RLIMIT_DATA)

    def handle(context: JobContext) -> object:
        try:
            return handler(context)
        except BaseException:
            if IS_LINUX:
                resource.setrlimit(resource.RLIMIT_DATA, limits)
            raise

    return handle


def _die_with_parent() -> None:
    """Have the kernel kill this process when its parent dies. Exit if it is already dead."""
    parent = os.getppid()
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent or parent == 1:
        os._exit(1)
