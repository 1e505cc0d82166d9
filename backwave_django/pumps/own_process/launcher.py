"""Gets new processes for jobs.

A process with threads cannot fork safely. So a node starts a fork server for the first job that
needs a process, and asks that server for each process; see ``forkserver``.
"""

import socket
import subprocess
import threading
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from enum import Enum
from tempfile import TemporaryFile
from typing import IO, Final

from backwave_django.logs import SafeLogger
from backwave_django.pumps.command_line import ReleaseCommand
from backwave_django.pumps.identity import memory_bytes
from backwave_django.pumps.own_process.headroom import read_memory_headroom
from backwave_django.pumps.own_process.process import JobProcess

logger = SafeLogger("backwave.job")

#: The hidden options that make a process the fork server of another one, or that of one attempt.
FORKSERVER_OPTION: Final = "--forkserver-of"
ATTEMPT_OPTION: Final = "--attempt-of"


class Purpose(Enum):
    """Why a process is needed. Its value is the request to the fork server."""

    #: The job's type asks for a new process.
    OWN_PROCESS = b"c"
    #: The job's group runs its jobs in processes.
    GROUP_OF_PROCESSES = b"g"
    #: The job would run on a thread, but it or another of its type may have hung or crashed.
    PRECAUTION = b"p"


class MemoryIsShort(Exception):
    """The container's memory limit leaves no room for another process."""


class ProcessLauncher:
    """The connection to a node's fork server. Safe from any thread."""

    def __init__(self, *, started_by_runpumps: bool) -> None:
        self._read_command = (
            ReleaseCommand.of_runpumps if started_by_runpumps else ReleaseCommand.of_web_process
        )
        self._lock = threading.Lock()
        self._is_closed = self._has_launched = False
        self._memory_lock = threading.Lock()
        #: The memory that a new process is expected to need: the largest size that one has had when
        #: it became ready, and at least this process's size at the start.
        self._project_bytes = memory_bytes()
        self._fork_server: subprocess.Popen[bytes] | None = None
        self._request_socket: socket.socket | None = None
        # Read now, because a job may change the working directory, and a deploy may move a link.
        self._command: ReleaseCommand | None = None
        with suppress(OSError, RuntimeError):  # The first job that needs a process logs it.
            self._command = self._read_command()

    def launch(
        self,
        purpose: Purpose,
        *,
        group: str,
        checks_memory: bool,
        should_give_up: Callable[[], object],
        pool_settings: Mapping[str, object] | None = None,
    ) -> JobProcess | None:
        """Return a process that is ready for a job, or ``None`` if none has started.

        The caller must close it. With ``checks_memory``, this may raise ``MemoryIsShort``.
        """
        # ``starting`` holds the memory lock until the process is ready, and so uses its memory.
        # ``files`` closes the process's sockets and trace file, unless it becomes ready.
        with ExitStack() as starting, ExitStack() as files:
            if checks_memory and not self._reserve_memory(starting):
                raise MemoryIsShort
            try:
                process = self._request_process(purpose, files)
            except OSError as error:
                logger.warning("could not start a process for a job: %s", error)
                return None
            if process and process.wait_until_ready(
                group=group, pool_settings=pool_settings, should_give_up=should_give_up
            ):
                files.pop_all()
                self._has_launched = True
                self._project_bytes = max(self._project_bytes, memory_bytes(process.pid))
                return process
        return None

    def _request_process(self, purpose: Purpose, files: ExitStack) -> JobProcess | None:
        """Make the three files of a ``JobProcess``, and ask the fork server for that process.

        Returns ``None`` if the request was not sent. The far ends of the sockets are closed here.
        """
        # If ``TMPDIR`` is full, the job has no live log, and no stored log after a crash.
        trace = files.enter_context(TemporaryFile())  # noqa: SIM115 - The stack closes it.
        job_socket, child_job_socket = map(files.enter_context, socket.socketpair())
        control, server_control = map(files.enter_context, socket.socketpair())
        with child_job_socket, server_control:
            if not self._send_request(purpose, child_job_socket, server_control, trace):
                return None
        return JobProcess(job_socket=job_socket, control=control, trace=trace)

    def close(self) -> None:
        """End the fork server, and with it the jobs' processes, by closing its socket."""
        with self._lock:
            self._is_closed = True
            if self._request_socket is not None:
                self._request_socket.close()
            if self._fork_server is not None:
                try:
                    self._fork_server.wait(1.0)
                except subprocess.TimeoutExpired:
                    if not self._has_launched:  # It is still importing the project.
                        self._fork_server.kill()
                    # It must not stay a zombie in a web server.
                    with suppress(RuntimeError):  # The interpreter is exiting.
                        threading.Thread(target=self._fork_server.wait, daemon=True).start()

    def _reserve_memory(self, starting: ExitStack) -> bool:
        """Return whether the container has room for another process, if it has a memory limit.

        No other thread gets the same room before ``starting`` is closed.
        """
        if read_memory_headroom() is None:
            return True
        starting.enter_context(self._memory_lock)
        # If the fork server has yet to start, it needs room too. Where forking is unsafe, the child
        # shares no memory with it.
        copies = 2 if self._fork_server is None else 1
        return (read_memory_headroom() or 0) >= copies * self._project_bytes

    def _send_request(
        self, purpose: Purpose, job_socket: socket.socket, control: socket.socket, trace: IO[bytes]
    ) -> bool:
        """Request a new process that gets these files. Return whether the request was sent."""
        files = [job_socket.fileno(), control.fileno(), trace.fileno()]
        with self._lock:
            if self._is_closed:
                return False
            for _ in range(2):  # the fork server may have died since the last time
                try:
                    if self._request_socket is None:
                        self._start_fork_server()
                    assert self._request_socket is not None
                    socket.send_fds(self._request_socket, [purpose.value], files)
                except (OSError, RuntimeError) as error:
                    logger.warning("could not start a process for a job: %s", error)
                    self._request_socket = None
                else:
                    return True
        return False

    def _start_fork_server(self) -> None:
        release = self._command or self._read_command()
        command = release.build()
        request_socket, server_socket = socket.socketpair()
        with server_socket:
            self._fork_server = subprocess.Popen(  # noqa: S603 - our own command line
                [*command.words, FORKSERVER_OPTION, str(server_socket.fileno())],
                env=command.environ,
                cwd=release.working_directory,
                pass_fds=(server_socket.fileno(),),
                process_group=0,
            )
        self._request_socket = request_socket
