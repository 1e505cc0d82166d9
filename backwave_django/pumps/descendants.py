"""The programs that jobs have started, which must not outlive a reload or a hard time limit.

Under ``--reload``, the worker shares its process group with its parent, and perhaps with the rest
of a shell's pipeline. So these programs cannot be signalled as a group.
"""

import os
import signal
import subprocess
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from backwave_django.pumps.platforms import IS_LINUX
from backwave_django.pumps.process_stat import read_process_stat


def find_descendants(ancestor: int | None = None) -> list[int]:
    """Return the IDs of a process's children, of their children, and so on.

    By default, that is this process.
    """
    if os.name == "nt":
        return []  # The parent's ``WindowsProcess`` keeps track of them.
    children: defaultdict[int, list[int]] = defaultdict(list)
    for pid, parent in _iter_processes_from_proc() if IS_LINUX else _iter_processes_from_ps():
        children[parent].append(pid)
    descendants = []
    pending = [ancestor or os.getpid()]
    while pending:
        found = children.pop(pending.pop(), [])
        descendants += found
        pending += found
    return descendants


def terminate_unless_detached(pids: Iterable[int]) -> None:
    """Send SIGTERM to these processes. Like Ctrl-C, this spares those of other process groups."""
    for pid in pids:
        with suppress(OSError):  # It has ended.
            if os.getpgid(pid) == os.getpgrp():
                os.kill(pid, signal.SIGTERM)


def _iter_processes_from_proc() -> Iterator[tuple[int, int]]:
    for folder in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # It has ended.
            yield int(folder.name), read_process_stat(folder).parent


def _iter_processes_from_ps() -> Iterator[tuple[int, int]]:
    with suppress(OSError, subprocess.CalledProcessError):
        table = subprocess.check_output(["/bin/ps", "-A", "-o", "pid=", "-o", "ppid="])
        for pid, parent in map(bytes.split, table.splitlines()):
            yield int(pid), int(parent)
