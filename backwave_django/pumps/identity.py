"""The identity of this process, and which processes of this host have died."""

import os
import socket
from contextlib import suppress
from importlib import metadata
from pathlib import Path
from typing import Final
from uuid import UUID

from msgspec import Struct

from backwave_django.pumps.platforms import IS_LINUX
from backwave_django.pumps.process_stat import read_process_stat

#: The version that this process runs. An upgrade in place may change the one on the disk.
VERSION: Final = metadata.version("backwave-django")
# Machines that are cloned from one memory snapshot share their boot ID. A worker on one of them can
# then take a live worker on another for dead, and start its jobs again.
_BOOT_ID_PATH = Path("/proc/sys/kernel/random/boot_id")
_PID_NAMESPACE_PATH = Path("/proc/self/ns/pid")
_STATM_RESIDENT_PAGES_INDEX = 1
#: The IDs of the pumps that this process runs now. One process may run several nodes.
LOCAL_PUMP_IDS: set[UUID] = set()


class ProcessIdentity(Struct, frozen=True, kw_only=True):
    """The fields that identify a process in the table of pumps.

    ``boot_id`` and ``pid_namespace`` are empty where the system has none. No pump is then declared
    dead by its process ID.
    """

    hostname: str
    pid: int
    boot_id: str
    pid_namespace: str
    version: str

    @property
    def node(self) -> str:
        """The name of this process: ``hostname:pid``."""
        return f"{self.hostname}:{self.pid}"


def get_process_identity() -> ProcessIdentity:
    """Return the identity of this process."""
    boot_id = pid_namespace = ""
    if IS_LINUX:
        with suppress(OSError):
            boot_id = _BOOT_ID_PATH.read_text(encoding="ascii").strip()
        with suppress(OSError):
            pid_namespace = str(_PID_NAMESPACE_PATH.stat().st_ino)
    return ProcessIdentity(
        hostname=socket.gethostname(),
        pid=os.getpid(),
        boot_id=boot_id,
        pid_namespace=pid_namespace,
        version=VERSION,
    )


def is_process_dead(pid: int) -> bool:
    """Return whether process ``pid`` never existed here, has ended, or is a zombie.

    A pid that was given to another process counts as running. Our own pid counts as gone: a pump
    that has this pid and is not in ``LOCAL_PUMP_IDS`` has ended, or belonged to an earlier process.
    """
    assert os.name == "posix", "on Windows, signal 0 is Ctrl-C"
    if pid == os.getpid():
        return True
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    except OSError:
        return False  # it runs, and belongs to another user
    return _is_zombie(pid)


def memory_bytes(pid: int | None = None) -> int:
    """Return the resident memory of a process, by default of this one, or 0 if it is unknown."""
    try:
        pages = (
            Path(f"/proc/{pid or 'self'}/statm").read_text().split()[_STATM_RESIDENT_PAGES_INDEX]
        )
    except OSError:
        return 0
    return int(pages) * os.sysconf("SC_PAGE_SIZE")


def _is_zombie(pid: int) -> bool:
    try:
        return read_process_stat(Path(f"/proc/{pid}")).state == "Z"
    except OSError:
        return False
