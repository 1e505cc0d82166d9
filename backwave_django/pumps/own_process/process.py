"""The pump's handle on a job's process, which consists of three files.

The *job socket* carries messages between the worker and the process. The *control* socket leads to
the fork server, which kills the process on request and reports its exit code. The *trace* file gets
the job's log and the traceback of a crash.
"""

from __future__ import annotations

import os
import selectors
import signal
import socket
import time
from contextlib import suppress
from typing import Final

from django.conf import settings
from django.db import connections

from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.logs import SafeLogger
from backwave_django.pumps.own_process.protocol import Channel

logger = SafeLogger("backwave.job")

#: How long a process may take to load the project. The job's timeout begins only after that.
START_TIMEOUT_SECONDS: Final = 120.0
POLL_INTERVAL_SECONDS: Final = 0.2


class JobProcess:
    """A process that the fork server has been asked to start. One thread uses it at a time."""

    def __init__(self, *, job_socket: socket.socket, control: socket.socket, trace: int) -> None:
        self.channel: Final = Channel(job_socket)
        self.control: Final = Channel(control)
        self.control_socket: Final = control
        self.trace: Final = trace
        self.pid = 0
        #: This stays ``None`` if the fork server has died.
        self.exit_code: int | None = None

    def wait_until_ready(self, signals: AttemptSignals) -> bool:
        """Wait until the child has loaded the project.

        Returns false if it cannot take the job.
        """
        ready = None
        deadline = time.perf_counter() + START_TIMEOUT_SECONDS
        with selectors.DefaultSelector() as selector:
            selector.register(self.channel, selectors.EVENT_READ)
            while ready is None:
                selector.select(POLL_INTERVAL_SECONDS)
                ready = next(self.channel.receive(), None)
                if signals.stopping or signals.cancel_reason:
                    return False
                if self.channel.closed:
                    logger.warning("the process for a job exited while loading the project")
                    return False
                if ready is None and time.perf_counter() >= deadline:
                    logger.warning(
                        "the process for a job did not start in %d s", START_TIMEOUT_SECONDS
                    )
                    return False
        if ready["databases"] != database_addresses():
            logger.error(
                "a new process sees different DATABASES from this one, so it cannot run a job: "
                "set them in the module that DJANGO_SETTINGS_MODULE names"
            )
            return False
        self.pid = ready["ready"]
        return True

    def is_alive(self) -> bool:
        """Return whether the job's process still runs.

        If it has ended, this stores its exit code.
        """
        for message in self.control.receive():
            self.exit_code = int(message["ended"])
            return False
        if self.control.closed:  # The fork server has died, and cannot end the child's programs.
            kill_group(self.pid)
        return not self.control.closed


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
