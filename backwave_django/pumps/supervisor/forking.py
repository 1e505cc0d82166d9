"""The processes of a prefork pool: forks of a process that has loaded the project.

The supervisor has threads and connections, which a fork would share. So before it starts them, it
forks a *template*, which only waits for requests. For each request, the template forks a watcher,
and the watcher forks the new process and reports its pid and its exit code. If the supervisor dies,
the watcher kills the process, because a Celery pool does not outlive its main process either.
"""

import gc
import multiprocessing.util
import os
import signal
import socket
import struct
import subprocess
import sys
import threading
import traceback
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, NoReturn

_INT_STRUCT: Final = struct.Struct("i")


class ForkedProcess:
    """A handle on a forked process of a prefork pool, with a subset of ``Popen``'s methods."""

    def __init__(self, reports: socket.socket) -> None:
        self._report_socket = reports
        self.returncode: int | None = None
        if (pid := self._read_pid_or_exit_code()) is None:
            reports.close()
            raise ChildProcessError("the pool's template could not fork")
        self.pid: int = pid
        self._has_ended = threading.Event()
        threading.Thread(target=self._wait_for_exit_code, name="backwave-fork", daemon=True).start()

    def _read_pid_or_exit_code(self) -> int | None:
        data = self._report_socket.recv(_INT_STRUCT.size)
        return _INT_STRUCT.unpack(data)[0] if data else None

    def kill(self) -> None:
        """Kill the process, unless it has ended."""
        if self.returncode is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, signal.SIGKILL)

    def wait(self, timeout: float) -> None:
        """Wait for the exit code. Raises ``TimeoutExpired``."""
        if not self._has_ended.wait(timeout):
            raise subprocess.TimeoutExpired("a fork", timeout)

    def _wait_for_exit_code(self) -> None:
        with self._report_socket:
            code = self._read_pid_or_exit_code()
        if code is None:  # Somebody has killed the watcher, so nobody would see the end.
            self.kill()
        self.returncode = -signal.SIGKILL if code is None else code
        self._has_ended.set()


class ForkTemplate:
    """Forks processes that call ``run`` with a file descriptor, and exit with its result.

    Make it while this process has no connections. It ends when this process does.
    """

    def __init__(self, run: Callable[[int], int]) -> None:
        self._request_socket, template_socket = socket.socketpair()
        _flush_stdout_and_stderr()
        with template_socket:
            if os.fork() == 0:
                self._request_socket.close()
                _run_and_exit(lambda: _serve_fork_requests(template_socket, run))

    def fork(self, descriptor: int) -> ForkedProcess:
        """Start a process that gets a copy of ``descriptor``. Raises ``OSError``."""
        report_socket, watcher_socket = socket.socketpair()
        with watcher_socket:
            socket.send_fds(self._request_socket, [b"."], [descriptor, watcher_socket.fileno()])
        return ForkedProcess(report_socket)


def _serve_fork_requests(requests: socket.socket, run: Callable[[int], int]) -> int:
    """Be the template: fork a watcher for each request, until the supervisor has ended."""
    os.setpgid(0, 0)  # A terminal's Ctrl-C is for the supervisor.
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    # A service manager may signal every process. The template must outlive the pool.
    ignored = (signal.SIGTERM, signal.SIGINT)
    handlers = {signum: signal.signal(signum, signal.SIG_IGN) for signum in ignored}
    gc.freeze()  # A collection in a fork would touch, and so copy, the pages of all objects.
    # A request is one byte with two descriptors. None arrive once the supervisor has ended.
    while descriptors := socket.recv_fds(requests, 1, 2)[1]:
        with suppress(OSError):  # The supervisor sees that no pid arrives.
            if os.fork() == 0:
                requests.close()
                _run_and_exit(lambda: _fork_and_report_exit(run, handlers, *descriptors))
        for descriptor in descriptors:
            os.close(descriptor)
        with suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass  # A watcher has ended since the last request.
    return 0


def _fork_and_report_exit(
    run: Callable[[int], int], handlers: dict[signal.Signals, Any], descriptor: int, reports: int
) -> int:
    """Be the watcher: fork the process, and write its pid and later its exit code to ``reports``.

    The process gets back the signal ``handlers`` that the template has replaced.
    """
    pid = os.fork()
    if pid == 0:
        os.close(reports)
        os.setpgid(0, 0)
        for signum, handler in handlers.items():
            signal.signal(signum, handler or signal.SIG_DFL)
        _run_after_fork_hooks()
        _run_and_exit(lambda: run(descriptor))
    os.close(descriptor)
    threading.Thread(target=_kill_if_orphaned, args=(pid, reports), daemon=True).start()
    with suppress(BrokenPipeError):  # The supervisor has died.
        os.write(reports, _INT_STRUCT.pack(pid))
        os.write(reports, _INT_STRUCT.pack(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])))
    return 0


def _kill_if_orphaned(pid: int, reports: int) -> None:
    """Wait until the supervisor is gone, then kill process ``pid`` and the programs it started."""
    with suppress(OSError):
        os.read(reports, 1)  # The supervisor writes nothing, so this returns when its end closes.
    if sys.platform == "linux":  # Only Linux is forked, and macOS may lack waitid().
        with suppress(ChildProcessError):
            # The supervisor also closes its end after an exit, when the pid may be in use again. In
            # that case, ``waitid`` raises, and nothing is killed. Otherwise it has no effect.
            os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            _kill_process_and_group(pid)


def _kill_process_and_group(pid: int) -> None:
    for kill in (os.killpg, os.kill):  # The process may not have its own group yet.
        with suppress(ProcessLookupError):
            kill(pid, signal.SIGKILL)


def _run_after_fork_hooks() -> None:
    """Call what was registered with ``multiprocessing.util.register_after_fork``, as billiard does.

    Celery, Kombu and their result backends drop the connections of the parent this way.
    """
    # There is no public way to call them, other than to start a ``multiprocessing.Process``.
    getattr(multiprocessing.util, "_run_after_forkers", lambda: None)()


def _run_and_exit(work: Callable[[], int]) -> NoReturn:
    """Run ``work`` and exit with its result, so that a fork never runs its parent's code."""
    code = 1
    try:
        code = work()
    except BaseException:
        traceback.print_exc()
    finally:
        _flush_stdout_and_stderr()
        os._exit(code)


def _flush_stdout_and_stderr() -> None:
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError):
            stream.flush()
