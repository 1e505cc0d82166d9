"""What a service says to systemd, if that has started it: see sd_notify(3)."""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from typing import Protocol


class Manager(Protocol):
    """Hears how the pumps of a process are: systemd, or the parent process."""

    def ready(self) -> None:
        """Hear that all pumps are running."""

    def stopping(self) -> None:
        """Hear that the process shuts down."""

    def alive(self) -> None:
        """Hear, every second, that the process still looks after its pumps."""


class ServiceManager:
    """Tells a service manager that this process is ready, stopping, or still at work.

    Make one in the process that the manager has started, before that starts others: they are not
    to speak for it. Without a manager that listens, all methods do nothing.
    """

    def __init__(self) -> None:
        self._address = os.environ.pop("NOTIFY_SOCKET", "")
        self._said: set[str] = set()

    def ready(self) -> None:
        """Say that the service has started."""
        self._say_once("READY=1")

    def stopping(self) -> None:
        """Say that the service shuts down."""
        self._say_once("STOPPING=1")

    def alive(self) -> None:
        """Reset the watchdog. Call it every second."""
        self._say("WATCHDOG=1")

    def _say_once(self, state: str) -> None:
        if state not in self._said:
            self._said.add(state)
            self._say(state)

    def _say(self, state: str) -> None:
        if not self._address:
            return
        # An address that begins with @ is an abstract one, whose first byte is zero.
        address = self._address.replace("@", "\0", 1) if self._address[0] == "@" else self._address
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as there:
            there.settimeout(0)
            there.sendto(state.encode(), address)
