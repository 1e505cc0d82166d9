"""The fork server, which starts the processes for jobs.

The pump's process has threads, so it cannot fork safely. It starts this server instead, which
imports the project once and then forks for each request. A request brings three files: the child's
job socket, its control socket and its trace file; see ``process``.

If importing the project leaves a connection or a thread behind, a fork is unsafe here too; see
``fork_safety``. Each child is then a new interpreter, which takes longer to start. Even harmless
native threads have that effect, because nothing tells them apart from the others.

Only the fork server kills and reaps its children, so that no signal hits another process. When the
pump's process ends, all children end too.
"""

import gc
import logging
import os
import resource
import selectors
import signal
import socket
import subprocess
import sys
import threading
from contextlib import suppress
from typing import Final, NoReturn

from django.apps import apps
from django.core.cache import caches, close_caches
from django.db import connections
from django.db.models import QuerySet

from backwave_django.conf import get_config
from backwave_django.logs import SafeLogger
from backwave_django.pumps.command_line import ReleaseCommand
from backwave_django.pumps.own_process import fork_safety
from backwave_django.pumps.own_process.child import load_project, preload_store, run_and_exit
from backwave_django.pumps.own_process.launcher import ATTEMPT_OPTION, Purpose
from backwave_django.pumps.own_process.process import ABORT_REQUEST, kill_group
from backwave_django.pumps.own_process.protocol import Channel
from backwave_django.pumps.own_process.reseeding import RandomGenerators
from backwave_django.pumps.own_process.workers import flush_output
from backwave_django.pumps.platforms import IS_LINUX
from backwave_django.pumps.sessions.connections import set_default_network_timeouts

logger = SafeLogger("backwave.pump")

_FDS_PER_REQUEST: Final = 3
_EXIT_TIMEOUT_SECONDS: Final = 5.0
_IMPORT_NOTICE: Final = (
    "each new process for jobs imports the project again, because a fork could not safely share "
    "what the project has opened or started when it was imported: %s. Such a process starts "
    "slowly, needs more memory, and runs whatever code is on the disk by then. To avoid that, open "
    "connections, and import the libraries that start threads, when they are first used"
)


def serve(descriptor: int, *, runs_checks: bool) -> None:
    """Start a job's process for each request on socket ``descriptor``, until it is closed."""
    os.set_inheritable(descriptor, False)  # noqa: FBT003 - the standard library's
    load_project(runs_checks=runs_checks)
    prepare_for_forks()
    policy = _ForkPolicy(request_fd=descriptor)
    generators = RandomGenerators()
    gc.freeze()  # A collection in a child would touch, and so copy, the pages of all objects.
    _ForkServer(socket.socket(fileno=descriptor), policy, generators).serve()
    # If the project has started a thread that never ends, the interpreter would wait for it.
    deadline = threading.Timer(_EXIT_TIMEOUT_SECONDS, os._exit, [0])
    deadline.daemon = True
    deadline.start()


def prepare_for_forks() -> None:
    """Fill the caches that each fork needs, and close connections that forks must not share."""
    preload_store()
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


class _ForkPolicy:
    """Decides which processes are forked, and logs once why others are not."""

    def __init__(self, *, request_fd: int) -> None:
        self._obstacles = fork_safety.list_obstacles(excluded_fd=request_fd) if IS_LINUX else []
        self._logged_level = logging.NOTSET

    def allows_fork(self, purpose: bytes) -> bool:
        if not IS_LINUX:
            return False
        # A library may start a Python thread later, for example after the first fork. A thread
        # keeps counting after its end, because it may have left a connection behind.
        self._obstacles = self._obstacles or fork_safety.list_unsafe_python_threads()
        # A process as a precaution is rare. But a project that asks for processes pays for the
        # import again and again, which deserves a warning.
        level = logging.INFO if purpose == Purpose.PRECAUTION.value else logging.WARNING
        if self._obstacles and level > self._logged_level:
            self._logged_level = level
            logger.log(level, _IMPORT_NOTICE, ", ".join(self._obstacles))
        return not self._obstacles


class _ForkServer:
    def __init__(
        self, requests: socket.socket, policy: _ForkPolicy, generators: RandomGenerators
    ) -> None:
        self._requests = requests
        self._policy = policy
        self._generators = generators
        self._release = ReleaseCommand.of_runpumps()
        self._projects_sigchld_handler = signal.getsignal(signal.SIGCHLD)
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
        purpose, files, _, _ = socket.recv_fds(self._requests, 1, _FDS_PER_REQUEST)
        if not purpose:
            for pid in self._children:
                _kill_child_and_group(pid)
            self._selector.unregister(self._requests)
            self._requests.close()
            return
        job_socket, control = (socket.socket(fileno=descriptor) for descriptor in files[:2])
        with job_socket, os.fdopen(files[2], "wb") as trace:
            try:
                # Either kind of child gets a session of its own. In the worker's session, using the
                # terminal would suspend it.
                if self._policy.allows_fork(purpose):
                    pid = self._fork(job_socket, control, trace=trace.fileno())
                else:
                    pid = self._start_interpreter(job_socket, trace=trace.fileno())
            except OSError as error:
                logger.warning("could not start a process for a job: %s", error)
                control.close()
                return
        self._children[pid] = control
        self._selector.register(
            control, selectors.EVENT_READ, lambda: self._handle_abort_or_kill_request(pid)
        )

    def _fork(self, job_socket: socket.socket, control: socket.socket, *, trace: int) -> int:
        flush_output()  # Each fork would otherwise repeat what is left in the buffers.
        # ``fork`` returns 0 in the child, and ``_continue_as_child`` never returns.
        return os.fork() or self._continue_as_child(job_socket, control, trace=trace)

    def _start_interpreter(self, job_socket: socket.socket, *, trace: int) -> int:
        files = (job_socket.fileno(), trace)
        command = self._release.build()
        child = subprocess.Popen(  # noqa: S603 - our own command line
            [*command.words, ATTEMPT_OPTION, *map(str, files)],
            env=command.environ,
            pass_fds=files,
            start_new_session=True,
        )
        child.returncode = 0  # The server reaps it like a fork, so ``subprocess`` must not.
        return child.pid

    def _continue_as_child(
        self, job_socket: socket.socket, control: socket.socket, *, trace: int
    ) -> NoReturn:
        """Undo what the server has done since it loaded the project, and run jobs."""
        try:
            os.setsid()
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, self._projects_sigchld_handler or signal.SIG_DFL)
            self._selector.close()
            for inherited in (
                control,
                self._requests,
                self._wakeup_writer,
                self._wakeup_reader,
                *self._children.values(),
            ):
                inherited.close()
            self._generators.reseed()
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
                Channel(control).send(ended=os.waitstatus_to_exitcode(status), pid=pid)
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
