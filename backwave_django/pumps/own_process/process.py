"""The pump's handle on a job's process, which consists of three files.

The *job socket* carries messages between the worker and the process. The *control* socket leads to
the fork server, which kills the process on request and reports its exit code. The *trace* file gets
the job's log and the traceback of a crash.
"""

import math
import os
import signal
import socket
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import IO, Any, Final

from django.conf import settings
from django.db import connections

from backwave_django import telemetry
from backwave_django.logs import SafeLogger, warn_once
from backwave_django.pumps.identity import VERSION
from backwave_django.pumps.own_process.protocol import Channel, wait_until_readable

logger = SafeLogger("backwave.job")

#: How long a process may take to load the project. The job's timeout begins only after that.
START_TIMEOUT_SECONDS: Final = 120.0
POLL_INTERVAL_SECONDS: Final = 0.2
#: How long a process of a pool may take to close its services and to send its telemetry.
_EXIT_TIMEOUT_SECONDS: Final = 3.0
#: Requests to the fork server, sent through the control socket.
ABORT_REQUEST: Final = b"a"
KILL_REQUEST: Final = b"k"


class JobProcess:
    """A process that the fork server has been asked to start. One thread uses it at a time."""

    def __init__(
        self, *, job_socket: socket.socket, control: socket.socket, trace: IO[bytes]
    ) -> None:
        self._job_socket = job_socket
        self._control_socket = control
        self._control = Channel(control)
        self._exit_by = math.inf
        self._has_ended = False
        self.channel: Final = Channel(job_socket)
        self.trace: Final = trace
        #: This is 0 until the process has loaded the project or has ended.
        self.pid = 0
        #: This stays ``None`` if the fork server has died.
        self.exit_code: int | None = None
        #: Whether the process will wait for another job after its next one.
        self.is_reusable = False

    def wait_until_ready(
        self,
        *,
        group: str,
        pool_settings: Mapping[str, object] | None,
        should_give_up: Callable[[], object],
    ) -> bool:
        """Wait until the process can begin a job of ``group``, and return whether it can.

        With ``pool_settings``, the process is asked to prepare for many jobs.
        """
        report = self._wait_for_message("ready", should_give_up)
        if report is None:
            return False
        self.pid = report["ready"]
        if not is_same_version(report):
            return False
        self.is_reusable = pool_settings is not None
        databases = database_addresses()
        self.channel.send(
            set_up=True, version=VERSION, group=group, databases=databases, pool=pool_settings
        )
        if (report := self._wait_for_message("joined", should_give_up)) is None:
            return False
        if report["databases"] != databases:
            logger.error(
                "a new process sees different DATABASES from this one, so it cannot run a job: "
                "set them in the module that DJANGO_SETTINGS_MODULE names"
            )
            return False
        if self.is_reusable:
            _warn_of_missing_telemetry(report["telemetry"])
        return True

    def _wait_for_message(
        self, key: str, should_give_up: Callable[[], object]
    ) -> dict[str, Any] | None:
        deadline = time.perf_counter() + START_TIMEOUT_SECONDS
        while time.perf_counter() < deadline:
            messages = self.channel.wait_for_messages(seconds=POLL_INTERVAL_SECONDS)
            if should_give_up():
                return None
            if self.channel.closed:
                self.wait_for_news(seconds=POLL_INTERVAL_SECONDS)  # The exit code comes later.
                message = "the process for a job exited while loading the project: %s"
                logger.warning(message, self.describe_end_with_pid())
                return None
            for received in messages:
                if key in received:
                    return received
        logger.warning("the process for a job did not start in %d s", START_TIMEOUT_SECONDS)
        return None

    def describe_end(self) -> str:
        """Describe how the process has ended, in the same words for each process."""
        if self.exit_code is None:
            return "the process was lost"
        if self.exit_code >= 0:
            return f"the process ended with exit code {self.exit_code}"
        try:  # A negative exit code stands for a signal.
            return f"the process was ended by {signal.Signals(-self.exit_code).name}"
        except ValueError:
            return f"the process was ended by signal {-self.exit_code}"

    def describe_end_with_pid(self) -> str:
        """Describe the end for the log. The kernel's message about a kill names only the pid."""
        return f"{self.describe_end()} (pid {self.pid})" if self.pid else self.describe_end()

    def wait_for_news(self, *, seconds: float) -> bool:
        """Wait until the process sends a message or ends. Return whether it is still alive."""
        if self._control in wait_until_readable(self.channel, self._control, seconds=seconds):
            return self.is_alive()
        return not self._has_ended

    def is_alive(self) -> bool:
        """Return whether the process still runs. If it has ended, this stores its exit code.

        If the fork server has died, this kills the process's group in its place.
        """
        if self._has_ended:
            return False
        for message in self._control.receive():
            self.exit_code = int(message["ended"])
            self.pid = message["pid"]
        self._has_ended = self.exit_code is not None or self._control.closed
        if self._has_ended and self.exit_code is None and self.pid:
            kill_group(self.pid)
        return not self._has_ended

    def prepare_for_next_job(self) -> bool:
        """Erase the last job's log. Return whether the process can take another job."""
        if self._has_ended or not self.is_reusable:
            return False
        try:
            if os.fstat(self.trace.fileno()).st_size:
                os.ftruncate(self.trace.fileno(), 0)
        except OSError:
            return False
        return True

    def ask_to_exit(self) -> None:
        """Tell a process of a pool that no other job will come, so that it cleans up and exits."""
        self.is_reusable = False
        self._exit_by = time.perf_counter() + _EXIT_TIMEOUT_SECONDS
        with suppress(OSError):  # It has ended.
            self._job_socket.shutdown(socket.SHUT_WR)

    @property
    def is_exit_overdue(self) -> bool:
        """Whether the process was asked to exit, and has used up its time for that."""
        return time.perf_counter() >= self._exit_by

    def wait_for_exit(self) -> None:
        """Wait until a process that was asked to exit has done so, or is overdue."""
        while self.is_alive() and not self.is_exit_overdue:
            wait_until_readable(self._control, seconds=POLL_INTERVAL_SECONDS)

    def abort(self) -> None:
        """Have the process aborted, which makes it write its stack to the trace file."""
        with suppress(OSError):  # It has ended.
            self._control_socket.send(ABORT_REQUEST)

    def kill(self) -> None:
        """Have the process killed, with its process group."""
        self.is_reusable = False
        with suppress(OSError):  # It has ended.
            self._control_socket.send(KILL_REQUEST)

    def close(self) -> None:
        """Kill the process if it still runs, and close its files."""
        if self.is_exit_overdue and self.is_alive():
            message = "killing a process of the pool, which did not finish its cleanup in %d s"
            logger.warning(message, _EXIT_TIMEOUT_SECONDS)
        self.kill()
        for file in (self._control_socket, self._job_socket, self.trace):
            file.close()


def is_same_version(first_message: Mapping[str, object]) -> bool:
    """Return whether the other side runs this version of Backwave. Logs an error if not."""
    if first_message.get("version") == VERSION:
        return True
    logger.error(
        "no process for jobs can start, because Backwave was replaced by another version while "
        "its worker was running: restart the worker"
    )
    return False


def _warn_of_missing_telemetry(libraries_of_process: Iterable[str]) -> None:
    for library in set(telemetry.list_active_libraries()) - set(libraries_of_process):
        warn_once(
            "%s is set up in the worker, but not in the processes of its pool, so it misses "
            "what jobs do there: set it up in your settings rather than in wsgi.py or asgi.py",
            library,
        )


def database_addresses() -> dict[str, str]:
    """Return ``host:port/name`` by database alias, to check that two processes agree."""
    return {
        alias: "{HOST}:{PORT}/{NAME}".format_map(connections.settings[alias])
        for alias in settings.DATABASES
    }


def kill_group(pid: int) -> None:
    """Kill the process group of a job's process ``pid``, with the programs that it started."""
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(pid, signal.SIGKILL)
