"""The fork server, which starts the processes for jobs.

The server forks where that is safe. Forks would share open connections, and the locks of other
threads would stay locked in them. So if importing the project leaves a connection or a thread
behind, each child is a new interpreter instead, which takes longer to start.

Only the fork server kills and reaps its children, so that no signal hits another process. When the
pump's process ends, all children end too.
"""

from __future__ import annotations

import fcntl
import gc
import os
import resource
import selectors
import signal
import socket
import stat
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

from django.apps import apps
from django.core.cache import caches, close_caches
from django.db import connections
from django.db.models import QuerySet
from django.utils.autoreload import get_child_arguments

from backwave_django.conf import get_config
from backwave_django.logs import SafeLogger
from backwave_django.pumps.limitations import IS_LINUX
from backwave_django.pumps.own_process.child import load_project, run_and_exit
from backwave_django.pumps.own_process.launcher import ATTEMPT_OPTION
from backwave_django.pumps.own_process.process import ABORT_REQUEST, kill_group
from backwave_django.pumps.own_process.protocol import Channel
from backwave_django.pumps.sessions.connections import set_default_network_timeouts

logger = SafeLogger("backwave.pump")

_FDS_PER_REQUEST: Final = 3
_EXIT_TIMEOUT_SECONDS: Final = 5.0
#: The prefix of OpenTelemetry's thread names. Its SDK supports forks, and restarts these threads.
_FORK_SAFE_THREAD_PREFIX: Final = "Otel"


def serve(descriptor: int) -> None:
    """Start a job's process for each request on socket ``descriptor``, until it is closed."""
    os.set_inheritable(descriptor, False)  # noqa: FBT003 - the standard library's
    load_project()
    prepare_for_forks()
    fork_unsafe = (
        [*_list_fork_unsafe_threads(), *_iter_fork_unsafe_files(excluded_fd=descriptor)]
        if IS_LINUX
        else []
    )
    if fork_unsafe:
        logger.info(
            "each new process for jobs imports the project again, because a fork would "
            "share what the project has opened when it was imported: %s. Such a process starts "
            "slowly, and runs whatever code is on the disk by then. To avoid that, open these when "
            "they are first used",
            ", ".join(fork_unsafe),
        )
    gc.freeze()  # A collection in a child would touch, and so copy, the pages of all objects.
    _ForkServer(socket.socket(fileno=descriptor), may_fork=IS_LINUX and not fork_unsafe).serve()
    # If the project has started a thread that never ends, the interpreter would wait for it.
    deadline = threading.Timer(_EXIT_TIMEOUT_SECONDS, os._exit, [0])
    deadline.daemon = True
    deadline.start()


def prepare_for_forks() -> None:
    """Fill the caches that each fork needs, and close connections that forks must not share."""
    # A fork that imported this for its first write could find the files of another version.
    import backwave_django.store.store  # noqa: F401, PLC0415

    _warm_django_caches()
    _close_connections()


def _warm_django_caches() -> None:
    set_default_network_timeouts()
    with suppress(Exception):  # A job that meets the same error will report it.
        using = get_config().database
        with connections[using].cursor() as cursor:
            cursor.execute("SELECT 1")
        for model in apps.get_models():
            # Compiling a query fills the caches of the model's metadata.
            QuerySet(model).filter(pk__isnull=False).query.get_compiler(using).as_sql()


def _close_connections() -> None:
    for wrapper in connections.all(initialized_only=True):
        wrapper.close()
        if hasattr(wrapper, "close_pool"):
            wrapper.close_pool()
    close_caches()
    for alias in caches:
        with suppress(AttributeError):
            del caches[alias]
    gc.collect()  # Django's client for Redis closes its sockets only when it is freed.


def _list_fork_unsafe_threads() -> list[str]:
    # The first thread is the main one.
    names = [thread.name for thread in threading.enumerate()[1:]]
    return [f"thread {name}" for name in names if not name.startswith(_FORK_SAFE_THREAD_PREFIX)]


def _iter_fork_unsafe_files(*, excluded_fd: int) -> Iterator[str]:
    """Yield the names of open sockets and pipes, and of files whose position forks would share."""
    for path in tuple(Path("/proc/self/fd").iterdir()):
        descriptor = int(path.name)
        if descriptor not in {0, 1, 2, excluded_fd}:
            with suppress(OSError):  # The listing itself is closed by now.
                if _is_unsafe_to_share_with_fork(descriptor):
                    yield str(path.readlink())


def _is_unsafe_to_share_with_fork(descriptor: int) -> bool:
    mode = os.fstat(descriptor).st_mode
    if stat.S_ISSOCK(mode):
        with socket.socket(fileno=os.dup(descriptor)) as duplicate:
            return duplicate.type != socket.SOCK_DGRAM  # Logs and metrics expect no answer.
    flags = fcntl.fcntl(descriptor, fcntl.F_GETFL)
    if stat.S_ISFIFO(mode):
        # Forks would read each other's responses, such as the results of a ProcessPoolExecutor.
        return flags & os.O_ACCMODE != os.O_WRONLY
    if Path(f"/proc/self/fd/{descriptor}").readlink().name.startswith("pym-"):
        return False  # multiprocessing maps this memory, and means it to be shared.
    # A file that is opened for appending is always written at its end, so its position does not
    # matter.
    return stat.S_ISREG(mode) and not flags & os.O_APPEND


class _ForkServer:
    def __init__(self, requests: socket.socket, *, may_fork: bool) -> None:
        self._requests = requests
        self._can_fork = may_fork
        self._children: dict[int, socket.socket] = {}
        self._selector = selectors.DefaultSelector()
        self._wakeup_writer, self._wakeup_reader = socket.socketpair()

    def serve(self) -> None:
        # When a child ends, its signal writes to the wakeup socket, so that the loop reaps it.
        signal.signal(signal.SIGCHLD, lambda *_: None)
        self._wakeup_writer.settimeout(0)
        signal.set_wakeup_fd(self._wakeup_writer.fileno())
        self._selector.register(self._requests, selectors.EVENT_READ, self._handle_start_request)
        self._selector.register(self._wakeup_reader, selectors.EVENT_READ, self._reap_children)
        while self._requests.fileno() >= 0:
            for key, _ in self._selector.select():
                key.data()  # the method that was registered with the socket

    def _handle_start_request(self) -> None:
        """Start a job's process for the next request.

        If the pump is gone, this kills all such processes instead.
        """
        message, files, _, _ = socket.recv_fds(self._requests, 1, _FDS_PER_REQUEST)
        if not message:
            for pid in self._children:
                _kill_child_and_group(pid)
            self._selector.unregister(self._requests)
            self._requests.close()
            return
        job_socket, control = (socket.socket(fileno=descriptor) for descriptor in files[:2])
        with job_socket, os.fdopen(files[2], "wb") as trace:
            try:
                pid = self._start_child(job_socket, control, trace=trace.fileno())
            except OSError as error:
                logger.warning("could not start a process for a job: %s", error)
                control.close()
                return
        self._children[pid] = control
        self._selector.register(
            control, selectors.EVENT_READ, lambda: self._handle_abort_or_kill_request(pid)
        )

    def _start_child(self, job_socket: socket.socket, control: socket.socket, *, trace: int) -> int:
        control.set_inheritable(False)
        if self._can_fork and not _list_fork_unsafe_threads():
            # ``fork`` returns 0 in the child, and ``_continue_as_child`` never returns.
            return os.fork() or self._continue_as_child(job_socket, control, trace=trace)
        for descriptor in (job_socket.fileno(), trace):
            os.set_inheritable(descriptor, True)  # noqa: FBT003 - the standard library's
        command = [*get_child_arguments(), ATTEMPT_OPTION, str(job_socket.fileno()), str(trace)]
        return os.posix_spawn(command[0], list(map(str, command)), os.environ, setpgroup=0)

    def _continue_as_child(
        self, job_socket: socket.socket, control: socket.socket, *, trace: int
    ) -> NoReturn:
        try:
            os.setsid()
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            self._selector.close()
            for inherited in (
                control,
                self._requests,
                self._wakeup_writer,
                self._wakeup_reader,
                *self._children.values(),
            ):
                inherited.close()
            # Python gives its own generator a new seed in a fork. NumPy does not.
            if "numpy.random" in sys.modules:
                sys.modules["numpy.random"].seed()
            run_and_exit(job_socket, trace=trace)
        finally:
            os._exit(1)

    def _handle_abort_or_kill_request(self, pid: int) -> None:
        """Abort or kill process ``pid``, as its pump requests.

        A closed control socket also kills it.
        """
        control = self._children.get(pid)
        request = b""
        if control is None:
            return  # it has ended at the same moment, and was reaped first
        with suppress(OSError):
            request = control.recv(1)
        if request == ABORT_REQUEST:
            _abort_without_core_dump(pid)
        else:
            _kill_child_and_group(pid)
            self._selector.unregister(control)

    def _reap_children(self) -> None:
        self._wakeup_reader.recv(4096)
        for pid in tuple(self._children):
            ended_pid, status = os.waitpid(pid, os.WNOHANG)
            if ended_pid:
                kill_group(pid)
                control = self._children.pop(pid)
                with suppress(KeyError):
                    self._selector.unregister(control)
                Channel(control).send(ended=os.waitstatus_to_exitcode(status))
                control.close()


def _abort_without_core_dump(pid: int) -> None:
    """Abort a child for the sake of its stack. A dump of each hung job could fill the disk."""
    if sys.platform == "linux":
        with suppress(OSError):  # The job may have switched to another user.
            resource.prlimit(pid, resource.RLIMIT_CORE, (0, 0))
    os.kill(pid, signal.SIGABRT)


def _kill_child_and_group(pid: int) -> None:
    """Kill a child, and the programs that it started.

    This is safe, because the pid of an unreaped child cannot be reused.
    """
    os.kill(pid, signal.SIGKILL)
    kill_group(pid)
