"""The pump's side of attempts that run in their own process.

A node starts a fork server for the first such attempt, because a process with threads cannot fork
safely. A worker waits for the child, forwards the pump's signals, and has the child killed if it
ignores them. See ``forkserver`` and ``child`` for the other side.

Each child has three files. The *job socket* carries messages between the worker and the child. The
*control* socket leads to the fork server, which kills the child on request and reports its exit
code. The *trace* file gets the child's log and the traceback of a crash.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Final, NamedTuple

from django.core import mail
from django.utils.autoreload import get_child_arguments

from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.outcomes import Failure, UnroutableReason
from backwave_django.jobs.declare.registry import registry
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.clock import Clock
from backwave_django.pumps.identity import memory_bytes
from backwave_django.pumps.limitations import SUPPORTS_OWN_PROCESS
from backwave_django.pumps.own_process.evidence import JOURNAL_OFFSET, RelayedEvidence
from backwave_django.pumps.own_process.headroom import read_memory_headroom
from backwave_django.pumps.own_process.protocol import Channel
from backwave_django.pumps.own_process.watcher import AttemptWatcher
from backwave_django.pumps.reporting.progress import ProgressBuffer
from backwave_django.store.backends.postgresql.endpoints import verified_session_poolers
from backwave_django.telemetry import opentelemetry

logger = SafeLogger("backwave.job")

#: The hidden options that make a process the fork server of another one, or that of one attempt.
FORKSERVER_OPTION: Final = "--forkserver-of"
ATTEMPT_OPTION: Final = "--attempt-of"
_NO_PROCESS_FAILURE: Final = Failure(
    "backwave_django.core.errors.ConfigurationError",
    "the job needs its own process, and none could be started: see the pump's log",
)


def create_own_process_runner(*, started_by_runpumps: bool) -> OwnProcessRunner | None:
    """Return the runner for jobs that need their own process, or ``None`` if it cannot work.

    ``started_by_runpumps`` means that this process was started by ``runpumps``.
    """
    # A new process would lack the test database, and would send real mail.
    is_test = not started_by_runpumps and hasattr(mail, "outbox")
    if SUPPORTS_OWN_PROCESS and not is_test:
        return OwnProcessRunner(started_by_runpumps=started_by_runpumps)
    if names := sorted(registry.own_process_job_names()):
        where = "in a test" if is_test else "on Windows"
        logger.warning("%s, these jobs do not get their own process: %s", where, ", ".join(names))
    return None


class OwnProcessRunner:
    """Runs each attempt in a new process. All workers of the calling process share it."""

    def __init__(self, *, started_by_runpumps: bool) -> None:
        self._by_command_line = started_by_runpumps
        self._lock = threading.Lock()
        self._memory_lock = threading.Lock()
        self._project_bytes = memory_bytes()
        self._fork_server: subprocess.Popen[bytes] | None = None
        self._request_socket: socket.socket | None = None
        # Read now, because a job may change the working directory.
        self._command: _LaunchCommand | None = None
        with suppress(OSError, RuntimeError):  # The first job that needs a process logs it.
            self._command = _build_launch_command(started_by_runpumps=started_by_runpumps)

    def run(
        self, assignment: Assignment, *, clock: Clock, progress: ProgressBuffer
    ) -> e.AttemptEnded | None:
        """Run an attempt in a new process.

        Returns how it ended, or ``None`` if it must run in this process instead.
        """
        job = assignment.job
        signals = assignment.signals
        job_type = registry.declared(job.wire_name)
        is_declared = job_type is not None and job_type.own_process
        with ExitStack() as starting:
            # A job whose type asks for a process, or that has crashed before, always gets one. Any
            # other job gets one only if there is enough memory.
            if not (is_declared or job.crashed or self._reserve_memory(starting)):
                message = "job %s (%s) runs in the worker's process: there is no memory for another"
                logger.warning(message, job.job_id, job.wire_name)
                return None
            event = self._try_run_in_child(
                assignment, clock=clock, progress=progress, on_ready=starting.close
            )
        if event or signals.stopping or signals.cancel_reason:
            return event
        # No process could be started. Only a job whose type asks for one cannot run here instead.
        if not is_declared:
            return None
        return e.AttemptUnroutable(
            lease_id=job.lease_id,
            started_at=clock.now(),
            reason=UnroutableReason.UNKNOWN_TYPE,
            failure=_NO_PROCESS_FAILURE,
        )

    def _try_run_in_child(
        self,
        assignment: Assignment,
        *,
        clock: Clock,
        progress: ProgressBuffer,
        on_ready: Callable[[], object],
    ) -> e.AttemptEnded | None:
        config = assignment.config
        assert config is not None, "a pump has claimed the job"
        with ExitStack() as stack:
            try:
                trace = stack.enter_context(TemporaryFile())
                evidence = RelayedEvidence(
                    assignment, clock=clock, progress=progress, trace=trace.fileno()
                )
                stack.enter_context(closing(evidence))
                job_socket, child_job_socket = map(stack.enter_context, socket.socketpair())
                control, server_control = map(stack.enter_context, socket.socketpair())
                if not self._request_child_process(child_job_socket, server_control, trace):
                    return None
                child_job_socket.close()
                server_control.close()
                child = AttemptWatcher(
                    assignment,
                    job_socket=job_socket,
                    control=control,
                    progress=progress,
                    evidence=evidence,
                    timeout=config.resolve_timeout(assignment.job),
                )
                if not child.wait_until_ready():
                    return None
            except OSError as error:
                logger.warning("could not start a process for a job: %s", error)
                return None
            on_ready()
            assert assignment.start_timeout is not None, "it wanted a process"
            assignment.start_timeout()
            if not Channel(job_socket).send(
                job=assignment.job._asdict(),
                handed_over=assignment.reporter and assignment.reporter.hand_over(),
                group=config.name,
                span=opentelemetry.current_traceparent() if opentelemetry.get_tracer() else None,
                pump_id=assignment.pump_id,
                needs_permit=assignment.permit is not None,
                session_poolers=list(verified_session_poolers),
                journal_offset=JOURNAL_OFFSET,
                now=clock.now(),
                mark=clock.monotonic(),
            ):
                logger.warning("could not send a job to its process")
                return None
            child.relay_until_exit()
            return child.build_end_event(clock=clock)

    def close(self) -> None:
        """End the helper process that forks the jobs' processes, and kill those processes."""
        with self._lock:
            if self._request_socket is not None:
                self._request_socket.close()
            if self._fork_server is not None:
                try:
                    self._fork_server.wait(1.0)
                except subprocess.TimeoutExpired:  # It must not stay a zombie in a web server.
                    with suppress(RuntimeError):  # The interpreter is exiting.
                        threading.Thread(target=self._fork_server.wait, daemon=True).start()

    def _reserve_memory(self, starting: ExitStack) -> bool:
        """Return whether the container has room for another process, if it has a memory limit.

        No other thread gets the same room before ``starting`` is closed.
        """
        if read_memory_headroom() is None:
            return True
        starting.enter_context(self._memory_lock)
        # Where forking is unsafe, the child loads the project again, as the fork server does.
        copies = 2 if self._fork_server is None else 1
        return (read_memory_headroom() or 0) >= copies * self._project_bytes

    def _request_child_process(
        self, job_socket: socket.socket, control: socket.socket, trace: IO[bytes]
    ) -> bool:
        """Request a new process that gets these files. Return whether the request was sent."""
        files = [job_socket.fileno(), control.fileno(), trace.fileno()]
        with self._lock:
            for _ in range(2):  # the fork server may have died since the last time
                try:
                    if self._request_socket is None:
                        self._start_fork_server()
                    assert self._request_socket is not None
                    # File descriptors must be sent with at least one byte, whose value does not
                    # matter.
                    socket.send_fds(self._request_socket, [b"c"], files)
                except (OSError, RuntimeError) as error:
                    logger.warning("could not start a process for a job: %s", error)
                    self._request_socket = None
                else:
                    return True
        return False

    def _start_fork_server(self) -> None:
        command = self._command or _build_launch_command(started_by_runpumps=self._by_command_line)
        request_socket, server_socket = socket.socketpair()
        with server_socket:
            self._fork_server = subprocess.Popen(  # noqa: S603 - our own command line
                [*command.words, "--skip-checks", FORKSERVER_OPTION, str(server_socket.fileno())],
                env={**os.environ, **command.environ},
                cwd=command.folder,
                pass_fds=(server_socket.fileno(),),
                process_group=0,
            )
        self._request_socket = request_socket


class _LaunchCommand(NamedTuple):
    """How to start ``runpumps`` so that it loads the project as this process has."""

    words: list[str]
    environ: dict[str, str]
    folder: Path


def _build_launch_command(*, started_by_runpumps: bool) -> _LaunchCommand:
    if started_by_runpumps:
        return _LaunchCommand(get_child_arguments(), {}, Path.cwd())
    python = Path(sys.executable)
    if not python.name.lower().startswith(("python", "pypy")):  # uWSGI names itself there
        python = Path(sys.exec_prefix, "bin", "python3")
    environ = {"PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path))}
    return _LaunchCommand([str(python), "-m", "django", "runpumps"], environ, Path.cwd())
