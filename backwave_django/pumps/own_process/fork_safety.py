"""Finds what would make a fork of this process unsafe, on Linux.

Forks would share its open connections. They would also lack its other threads, and so wait for ever
for their locks or their work. Each function returns descriptions for the log.
"""

import fcntl
import os
import signal
import socket
import stat
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from backwave_django.pumps.process_stat import read_process_stat

#: The prefix of OpenTelemetry's thread names. Its SDK supports forks, and restarts these threads.
_FORK_SAFE_THREAD_PREFIX: Final = "Otel"
#: This thread of pyarrow's allocator only returns unused memory, so nothing waits for it.
_FORK_SAFE_NATIVE_THREAD: Final = "jemalloc_bg_thd"
_PF_EXITING: Final = 0x4


def list_obstacles(*, excluded_fd: int) -> list[str]:
    """Return the threads and open files that make a fork unsafe. This may fork once, as a trial."""
    # Threads come first, because one may open a connection and then end.
    found = [*list_unsafe_python_threads(), *list_unsafe_files(excluded_fd=excluded_fd)]
    # Beside a Python thread, even the trial could hang in a library's handler for forks.
    return found or list_unsafe_native_threads()


def list_unsafe_python_threads() -> list[str]:
    """Return the Python threads that a fork would lack."""
    # The first thread is the main one.
    names = [thread.name for thread in threading.enumerate()[1:]]
    return [f"thread {name}" for name in names if not name.startswith(_FORK_SAFE_THREAD_PREFIX)]


def list_unsafe_native_threads() -> list[str]:
    """Return the threads of native libraries that a fork would lack. This may fork once.

    A library that supports forks, such as NumPy's OpenBLAS, stops its threads before each fork. So
    only the threads that outlast a trial count. Some of those do no harm either, but nothing tells
    them apart from the ones that make a fork hang.
    """
    if any(_iter_native_threads()):
        _fork_as_trial()
    return sorted(set(_iter_native_threads()))


def _iter_native_threads() -> Iterator[str]:
    python_threads = {thread.native_id for thread in threading.enumerate()}
    for folder in Path("/proc/self/task").iterdir():
        with suppress(OSError):  # The thread has just ended.
            thread = read_process_stat(folder)
            # A thread that was joined is still listed for a moment.
            is_exiting = thread.flags & _PF_EXITING
            is_native = int(folder.name) not in python_threads
            if is_native and not is_exiting and thread.name != _FORK_SAFE_NATIVE_THREAD:
                yield f"native thread {thread.name}"


def _fork_as_trial() -> None:
    with suppress(OSError):  # Without a fork, all threads count.
        if (pid := os.fork()) == 0:
            os._exit(0)
        os.kill(pid, signal.SIGKILL)  # It could hang in a library's handler for forks.
        os.waitpid(pid, 0)


def list_unsafe_files(*, excluded_fd: int) -> list[str]:
    """Return the open sockets and pipes, and the files whose position forks would share."""
    found = []
    for path in tuple(Path("/proc/self/fd").iterdir()):
        descriptor = int(path.name)
        if descriptor not in {0, 1, 2, excluded_fd}:
            with suppress(OSError):  # The listing itself is closed by now.
                found.append(_describe_if_unsafe(descriptor, name=path.readlink()))
    return [description for description in found if description]


def _describe_if_unsafe(descriptor: int, *, name: Path) -> str | None:
    mode = os.fstat(descriptor).st_mode
    if stat.S_ISSOCK(mode):
        with socket.socket(fileno=os.dup(descriptor)) as duplicate:
            if duplicate.type == socket.SOCK_DGRAM:
                return None  # Logs and metrics expect no answer.
            return _describe_socket(duplicate) or str(name)
    flags = fcntl.fcntl(descriptor, fcntl.F_GETFL)
    if stat.S_ISFIFO(mode):
        # Forks would read each other's responses, such as the results of a ProcessPoolExecutor.
        is_unsafe = flags & os.O_ACCMODE != os.O_WRONLY
    elif name.name.startswith("pym-"):
        is_unsafe = False  # multiprocessing maps this memory, and means it to be shared.
    else:
        # A file that is opened for appending is always written at its end, so its position does not
        # matter.
        is_unsafe = stat.S_ISREG(mode) and not flags & os.O_APPEND
    return str(name) if is_unsafe else None


def _describe_socket(sock: socket.socket) -> str | None:
    """Name a socket by its peer's address, or else by its own. A socket pair has neither."""
    try:
        kind, address = "connection to", sock.getpeername()
    except OSError:
        kind, address = "socket at", sock.getsockname()
    if sock.family is socket.AF_INET:
        return f"{kind} {address[0]}:{address[1]}"
    if sock.family is socket.AF_INET6:
        return f"{kind} [{address[0]}]:{address[1]}"
    return f"{kind} {address}" if address else None
