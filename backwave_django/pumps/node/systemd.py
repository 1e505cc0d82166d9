"""Status reports to systemd, if it started this process. See sd_notify(3)."""

import os
import socket
from contextlib import suppress
from typing import Protocol


class StatusReporter(Protocol):
    """Receives the status of a process's pumps: systemd, or the parent process."""

    def ready(self) -> None:
        """Report that all pumps are running."""

    def stopping(self) -> None:
        """Report that the process is shutting down."""

    def report_pools(self, *, are_ready: bool) -> None:
        """Report, every second, whether each group of processes can run a job."""

    def report_alive(self) -> None:
        """Report, every second, that the process still supervises its pumps."""


class SystemdNotifier:
    """Reports to a service manager that this process is ready, stopping or alive.

    Create it in the process that the manager started, before that process starts others, so that
    they cannot report in its name. Without a manager, all methods do nothing.
    """

    def __init__(self) -> None:
        self._address = os.environ.pop("NOTIFY_SOCKET", "")
        self._sent_states: set[str] = set()

    def ready(self) -> None:
        """Report that the service has started."""
        self._send_once("READY=1")

    def stopping(self) -> None:
        """Report that the service is shutting down."""
        self._send_once("STOPPING=1")

    def report_pools(self, *, are_ready: bool) -> None:
        """Do nothing, because systemd would kill a service whose pool is slow to start."""

    def report_alive(self) -> None:
        """Reset systemd's watchdog timer. Call it every second."""
        self._send_to_systemd("WATCHDOG=1")

    def _send_once(self, state: str) -> None:
        if state not in self._sent_states:
            self._sent_states.add(state)
            self._send_to_systemd(state)

    def _send_to_systemd(self, state: str) -> None:
        if not self._address:
            return
        # An address that begins with @ is an abstract one, whose first byte is zero.
        address = self._address.replace("@", "\0", 1) if self._address[0] == "@" else self._address
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            sock.settimeout(0)
            sock.sendto(state.encode(), address)
