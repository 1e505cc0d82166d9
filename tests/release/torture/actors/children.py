"""The processes of a run. They are forked, which is about ten times cheaper than starting them."""

import ctypes
import faulthandler
import os
import signal
import sys
import traceback
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import django
from django.core.management import execute_from_command_line
from django.db import connection
from msgspec import structs

from backwave_django.core.claim.tuning import DEFAULT_TUNING
from tests.release.processes.faults.networks import RemoteHost
from tests.support.store.floors import WITH_FLOORS

#: Makes a child write the stack of each of its threads to its log.
DUMP_STACKS_SIGNAL = signal.SIGUSR1
_PR_SET_PDEATHSIG = 1
_TERMINATION_SIGNALS = {signal.SIGTERM}
_libc = ctypes.CDLL(None, use_errno=True)


class ForkedProcess:
    """A forked process that dies with its parent."""

    def __init__(self, target: Callable[[], int | None], *, log: Path) -> None:
        sys.stdout.flush()
        sys.stderr.flush()
        self.log = log
        self.code: int | None = None
        self.stopped = False
        parent = os.getpid()
        # The child must not run the parent's handler, not even for a moment.
        signal.pthread_sigmask(signal.SIG_BLOCK, _TERMINATION_SIGNALS)
        self.pid = os.fork()
        if self.pid == 0:
            _run_child(target, log=log, parent=parent)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _TERMINATION_SIGNALS)

    def poll(self) -> int | None:
        """Return the exit code, or ``None`` while it runs. Signal N gives 128 + N."""
        if self.code is None:
            pid, status = os.waitpid(self.pid, os.WNOHANG)
            if pid:
                self._set_exit_code(status)
        return self.code

    def wait(self) -> int:
        """Wait until the process ends, and return its exit code."""
        if self.code is None:
            self._set_exit_code(os.waitpid(self.pid, 0)[1])
        assert self.code is not None
        return self.code

    def _set_exit_code(self, status: int) -> None:
        code = os.waitstatus_to_exitcode(status)
        self.code = 128 - code if code < 0 else code

    def signal(self, number: signal.Signals) -> None:
        """Send a signal, if the process still runs."""
        if self.poll() is None:
            os.kill(self.pid, number)
            self.stopped = number == signal.SIGSTOP or (self.stopped and number != signal.SIGCONT)

    def kill(self) -> None:
        """Kill the process, and reap it."""
        self.signal(signal.SIGKILL)
        self.wait()


def die_with_parent(parent: int) -> None:
    """Have the kernel kill this process when its parent ends, for whatever reason."""
    _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:
        os._exit(70)  # the parent ended before the request took effect


def _run_child(target: Callable[[], int | None], *, log: Path, parent: int) -> None:
    """Run ``target`` in the forked child, and exit. Never returns."""
    code = 70
    try:
        die_with_parent(parent)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _TERMINATION_SIGNALS)
        log_fd = os.open(log, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
        os.dup2(log_fd, 1)
        os.dup2(log_fd, 2)
        faulthandler.register(DUMP_STACKS_SIGNAL)
        code = target() or 0
    except SystemExit as exit_request:
        code = exit_request.code if isinstance(exit_request.code, int) else 1
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(code)


def runpumps(group: str, *options: str) -> int:
    """Run this checkout's pumps in the current process."""
    if group != "weighted":
        for name, value in structs.asdict(WITH_FLOORS).items():
            structs.force_setattr(DEFAULT_TUNING, name, value)
    # A pump can give a job its own process only if it can repeat its command line.
    sys.modules["__main__"].__spec__ = django.__spec__
    sys.argv = [django.__file__, "runpumps", "--group", group, *options]
    execute_from_command_line(sys.argv)
    return 0


def runpumps_on_host(host: RemoteHost, group: str) -> int:
    """Run this checkout's pumps in the network namespace of another host."""
    host.enter()
    os.environ["DATABASE_URL"] = host.translate_address(os.environ["DATABASE_URL"])
    connection.settings_dict["HOST"] = host.translate_address(connection.settings_dict["HOST"])
    return runpumps(group)


def exec_runpumps(group: str, *, path: Sequence[Path], environ: Mapping[str, str]) -> int:
    """Replace the current process with one that runs the pumps of another checkout."""
    python_path = os.pathsep.join(map(str, path))
    arguments = [sys.executable, "-m", "django", "runpumps", "--group", group]
    os.chdir(path[0])  # the working directory comes first in the path of ``python -m``
    os.execve(sys.executable, arguments, {**environ, "PYTHONPATH": python_path})  # noqa: S606 - our own
