"""The two ends of the link between a parent and a child that runs the same ``runpumps`` command.

Under ``--processes`` and ``--reload``, the parent has a ``ChildProcess`` for each child, and each
child has a ``ParentProcess``. Over a socket, the parent sends requests, and the child its status.
"""

import json
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final
from uuid import UUID

from django.utils.autoreload import get_child_arguments

from backwave_django.pumps.command_line import ReleaseCommand
from backwave_django.pumps.node.terminal import is_in_background
from backwave_django.pumps.own_process.protocol import Channel
from backwave_django.pumps.supervisor.forking import ForkedProcess, ForkTemplate
from backwave_django.store.hints import Hint, hub

if sys.platform == "win32":
    from backwave_django.pumps.supervisor.windows import WindowsProcess, receive_socket

#: The hidden option that gives a child the file descriptor that closes when its parent ends.
CHILD_OPTION: Final = "--child-of"
_KILL_WAIT_SECONDS: Final = 1.0
_POLL_INTERVAL_SECONDS: Final = 0.2
_SILENT_POLLS_PER_BUSY_CHECK: Final = 10
#: The requests of a parent to its child. A notification is a line with a JSON object.
_DRAIN_REQUEST = b"d"
_RELOAD_REQUEST = b"r"
_END_WHEN_IDLE_REQUEST = b"i"
_HINT_PREFIX = b"{"


class ChildProcess:
    """A supervisor's child process. When it exits, a thread calls ``ended`` with this object.

    The child has its own process group, so that a terminal's Ctrl-C does not reach it. The parent
    asks it to drain through a socket, not by a signal. A service manager may already have signalled
    every process, and a second signal would end the child immediately. The socket closes when the
    parent dies, and the child drains then too.

    With a ``template``, which is a process that has already loaded the project, the child is a fork
    of that. Otherwise it loads the given ``release`` of the project, or else the newest one.

    With ``shares_terminal``, the child keeps this process's group and standard input instead. It
    needs both to read from the terminal. If this process is in the background, it gets no input.

    The thread that calls ``ended`` also reads the child's reports, and is the only one that writes
    the public fields. While no reports come, it calls ``is_busy`` every 2 s. A true result resets
    ``silent_seconds``.
    """

    def __init__(
        self,
        *,
        ended: Callable[[ChildProcess], object],
        is_busy: Callable[[ChildProcess], bool] = lambda _child: False,
        template: ForkTemplate | None = None,
        release: ReleaseCommand | None = None,
        shares_terminal: bool = False,
    ) -> None:
        self._socket, child_socket = socket.socketpair()
        with child_socket:
            if sys.platform == "win32":
                self._socket.settimeout(0)
                self._process = WindowsProcess([*get_child_arguments(), CHILD_OPTION], child_socket)
            else:
                self._process = _start_child_process(
                    child_socket.fileno(), template, release, shares_terminal=shares_terminal
                )
        #: The exit code that the child announced. A job function can exit with any code, even one
        #: that means something to the parent, but it announces none.
        self.announced_exit_code: int | None = None
        #: Whether it announced that it has ended by a stop condition, such as ``--drain``.
        self.has_met_stop_condition = False
        #: Whether its pumps have started.
        self.is_ready = False
        #: Whether each of its groups of processes can run a job.
        self.are_pools_ready = False
        #: A file of its code that has changed, under ``--reload``.
        self.changed = ""
        #: The processes that it has left running, under ``--reload``.
        self.descendants: list[int] = []
        #: The IDs of its pumps, under ``--reload``.
        self.pump_ids: set[UUID] = set()
        #: Whether it has loaded the project. From then on, it reports every second.
        self.has_reported = False
        #: How long it has not reported. Time in which this process was suspended does not count.
        self.silent_seconds = 0.0
        self._on_exit = ended
        self._is_busy = is_busy
        self._thread = threading.Thread(
            target=self._read_reports_until_exit, name="backwave-child", daemon=True
        )
        self._thread.start()

    @property
    def pid(self) -> int:
        """The child's process ID."""
        return self._process.pid

    @property
    def code(self) -> int | None:
        """The child's exit code: negative if a signal killed it, ``None`` while it runs."""
        return self._process.returncode

    def drain(self) -> None:
        """Ask the child to shut down gracefully. Asking again changes nothing."""
        self._send_request(_DRAIN_REQUEST)

    def drain_for_reload(self) -> None:
        """Ask the child to shut down, and to wait only briefly for jobs that may run again."""
        self._send_request(_RELOAD_REQUEST)

    def end_when_idle(self) -> None:
        """Ask the child process to end once it is idle, even before it has run ``--max-jobs``."""
        self._send_request(_END_WHEN_IDLE_REQUEST)

    def wake(self, hint: Hint) -> None:
        """Forward a wake-up notification to the child.

        It is dropped if the child has left many earlier ones unread.
        """
        with suppress(ValueError):  # it has ended, and the socket is closed
            Channel(self._socket).try_send(**hint._asdict())

    def _send_request(self, request: bytes) -> None:
        with suppress(OSError):  # it has ended, and the socket may be closed
            self._socket.send(request)

    def kill(self) -> None:
        """Kill the child. It ends within a second."""
        self._process.kill()

    def wait(self, *, seconds: float = _KILL_WAIT_SECONDS) -> bool:
        """Wait up to ``seconds`` for the child to exit, and return whether it has."""
        try:
            self._process.wait(seconds)
        except subprocess.TimeoutExpired:
            return False
        return True

    def is_monitor_thread_alive(self) -> bool:
        """Return whether the child or its ``ended`` callback is still running."""
        return self._thread.is_alive()

    def join(self, *, seconds: float) -> None:
        """Wait until the ``ended`` callback has returned."""
        self._thread.join(seconds)

    def _read_reports_until_exit(self) -> None:
        """Copy the child's reports into the public fields until it exits. Then call ``ended``."""
        channel = Channel(self._socket)
        has_exited = False
        silent_polls = 0
        with self._socket:
            # The child's own children may hold the other end open, so do not wait for EOF.
            while not has_exited:
                has_exited = self.wait(seconds=_POLL_INTERVAL_SECONDS)
                self.silent_seconds += _POLL_INTERVAL_SECONDS
                silent_polls += 1
                is_check_due = silent_polls % _SILENT_POLLS_PER_BUSY_CHECK == 0
                if is_check_due and not has_exited and self._is_busy(self):
                    self.silent_seconds = 0.0
                for message in channel.receive():
                    self.silent_seconds = 0.0
                    self.has_reported = True
                    silent_polls = 0
                    # A report has only the values that it changes.
                    self.has_met_stop_condition = message.get("done", self.has_met_stop_condition)
                    self.is_ready = message.get("ready", self.is_ready)
                    self.are_pools_ready = message.get("pools_ready", self.are_pools_ready)
                    self.changed = message.get("changed", self.changed)
                    self.descendants = message.get("descendants", self.descendants)
                    self.pump_ids.update(map(UUID, message.get("pumps", ())))
                    self.announced_exit_code = message.get("exit", self.announced_exit_code)
        if sys.platform == "win32":
            self._process.close()
        self._on_exit(self)


def _start_child_process(
    descriptor: int,
    template: ForkTemplate | None,
    release: ReleaseCommand | None,
    *,
    shares_terminal: bool,
) -> ForkedProcess | subprocess.Popen[bytes]:
    """Start a child that gets the socket ``descriptor``: as a fork, or else as a new program."""
    if template is not None:
        with suppress(OSError):  # The template was killed, so load the project again.
            return template.fork(descriptor)
    command = (release or ReleaseCommand.of_runpumps()).build()
    return subprocess.Popen(  # noqa: S603 - our own command line
        [*command.words, CHILD_OPTION, str(descriptor)],
        env=command.environ,
        pass_fds=(descriptor,),
        # A terminal suspends a background group if a job's program, such as ffmpeg, uses it.
        stdin=None if shares_terminal and not is_in_background() else subprocess.DEVNULL,
        process_group=None if shares_terminal else 0,
    )


def kill_children(children: tuple[ChildProcess, ...]) -> None:
    """Kill children now, even if they are running jobs."""
    for child in children:
        child.kill()
    for child in children:
        child.wait()


class ParentProcess:
    """A child process's connection to its supervisor.

    It sends status reports and receives requests.
    """

    def __init__(self, descriptor: int) -> None:
        if sys.platform == "win32":
            self._socket = receive_socket(descriptor)
        else:
            # Unlike the original, a duplicate is not inherited by programs that jobs start.
            self._socket = socket.socket(fileno=os.dup(descriptor))
            os.close(descriptor)
        self._channel = Channel(self._socket)

    def ready(self) -> None:
        """Report that all pumps are running."""
        self._channel.try_send(ready=True)

    def stopping(self) -> None:
        """Report that this process is shutting down."""
        self._channel.try_send(ready=False)

    def report_pools(self, *, are_ready: bool) -> None:
        """Report whether each group of processes can run a job."""
        self._channel.try_send(pools_ready=are_ready)

    def report_alive(self) -> None:
        """Report that this process still supervises its pumps."""
        self._channel.try_send()

    def report_file_changed(self, path: str) -> None:
        """Report that a file of this process's code has changed."""
        self._channel.try_send(changed=path)

    def report_pumps(self, pump_ids: list[UUID]) -> None:
        """Report this process's pumps, so that the parent can recover the jobs that they leave."""
        self._channel.try_send(pumps=pump_ids)

    def report_descendants(self, pids: list[int]) -> None:
        """Report the processes that this one is about to leave behind."""
        self._channel.try_send(descendants=pids)

    def handle_parent_requests(
        self,
        *,
        drain: Callable[[], object],
        drain_for_reload: Callable[[], object],
        end_when_idle: Callable[[], object],
        dies_with_parent: bool = False,
    ) -> None:
        """Call the function that the parent asks for, and ``drain`` if the parent dies.

        This returns at once, and a new thread makes the calls.

        The parent's wake-up notifications go to this process's pumps.

        With ``dies_with_parent``, its death kills this process and the programs that it started.
        """

        def handle_requests() -> None:
            # Hints and requests to end when idle may come any number of times. Anything else ends
            # the loop: a request to drain or reload, or the end of the stream if the parent dies.
            request = b""
            with suppress(ConnectionError), self._socket.makefile("rb") as requests:
                while (request := requests.read(1)) in {_END_WHEN_IDLE_REQUEST, _HINT_PREFIX}:
                    if request == _HINT_PREFIX:
                        hub.publish(Hint(**json.loads(request + requests.readline())))
                    else:
                        end_when_idle()
            if request == _RELOAD_REQUEST:
                drain_for_reload()
                return
            if request != _DRAIN_REQUEST:
                with suppress(OSError):  # A full disk must not prevent the shutdown.
                    sys.stderr.write("backwave: the parent process has died, shutting down\n")
            drain()
            if dies_with_parent:
                # The socket closes when the parent dies, which may be later during the drain.
                with suppress(ConnectionResetError):
                    while self._socket.recv(1):
                        pass  # The parent may repeat its request.
                os.killpg(os.getpid(), signal.SIGKILL)

        threading.Thread(target=handle_requests, name="backwave-parent", daemon=True).start()

    def announce_exit(self, code: int, *, is_done: bool) -> None:
        """Tell the parent that this exit is deliberate.

        With ``is_done``, the parent does not start a replacement.
        """
        self._channel.send(exit=code, done=is_done)
