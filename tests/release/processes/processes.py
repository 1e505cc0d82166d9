"""Real ``runpumps`` processes on the test's database."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Literal
from uuid import UUID

from backwave_django.core.lifecycle.job import NewJob
from backwave_django.store import default_store
from tests.support.paths import ROOT
from tests.support.waiting import PATIENCE_SECONDS, until


class Process:
    """One started command, with its output in a file."""

    def __init__(self, arguments: list[str], *, environ: Mapping[str, str], log: Path) -> None:
        self.log_path = log
        self.was_signalled = False
        with log.open("wb") as log_file:
            self._popen = subprocess.Popen(
                arguments, env=dict(environ), stdout=log_file, stderr=log_file, cwd=ROOT
            )

    @property
    def pid(self) -> int:
        return self._popen.pid

    @property
    def log(self) -> str:
        return self.log_path.read_text()

    @property
    def failed(self) -> bool:
        """Whether it exited with an error that the test did not cause."""
        return not self.was_signalled and self._popen.poll() not in {None, 0}

    def signal(self, signum: int) -> None:
        self.was_signalled = True
        self._popen.send_signal(signum)

    def terminate(self) -> None:
        self.signal(signal.SIGTERM)

    def kill(self) -> None:
        """Kill and reap it, so that its pid is free."""
        self.was_signalled = True
        self._popen.kill()
        self._popen.wait(10)

    def wait(self, *, seconds: float = PATIENCE_SECONDS) -> int:
        """Return the exit code."""
        try:
            return self._popen.wait(seconds)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"still running after {seconds:g} s:\n{self.log}") from None

    def close(self) -> None:
        """Kill it and its descendants, which would otherwise interfere with the next test."""
        if self._popen.poll() is None:
            self._popen.send_signal(signal.SIGCONT)
            descendants = descendants_of(self.pid)
            self.kill()
            for pid in descendants:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
                await_death(pid)


class ProcessRunner:
    """Starts the processes of one test, and has a gate file that job functions can wait for."""

    def __init__(self, *, environ: Mapping[str, str], directory: Path) -> None:
        self._directory = directory
        self._environ = environ
        self._processes: list[Process] = []
        self.gate = directory / "gate"

    def open_gate(self) -> None:
        """Create the gate file, so that the job functions that wait for it end."""
        self.gate.touch()

    def runpumps(
        self,
        *options: str,
        group: str | None = "field",
        environ: Mapping[str, str] | None = None,
        prefix: Sequence[str] = (),
        **settings: Any,
    ) -> Process:
        """Start ``runpumps`` on a worker group, with these settings."""
        group_option = [] if group is None else ["--group", group]
        extra = {"FIELD_SETTINGS": json.dumps(settings), **(environ or {})}
        return self.manage("runpumps", *group_option, *options, environ=extra, prefix=prefix)

    def manage(
        self,
        *arguments: str,
        environ: Mapping[str, str] | None = None,
        prefix: Sequence[str] = (),
    ) -> Process:
        """Start a management command, through another program if ``prefix`` names one."""
        return self.start(*prefix, sys.executable, "-m", "django", *arguments, environ=environ)

    def start(self, *arguments: str, environ: Mapping[str, str] | None = None) -> Process:
        """Start any program."""
        process = Process(
            list(arguments),
            environ={**self._environ, **(environ or {})},
            log=self._directory / f"process-{len(self._processes) + 1}.log",
        )
        self._processes.append(process)
        return process

    def until[T](self, condition: Callable[[], T], *, what: str = "") -> T:
        """Wait until a condition holds. Fail immediately if a process fails in the meantime."""

        def check() -> T | Literal[False]:
            result = condition()
            assert result or not any(process.failed for process in self._processes), self.logs()
            return result or False

        return until(check, what=what or repr(condition))

    def close(self) -> None:
        for process in self._processes:
            process.close()

    def logs(self) -> str:
        return "\n".join(f"--- {p.log_path.name}\n{p.log}" for p in self._processes)


def is_alive(pid: int) -> bool:
    """Whether a process runs; one that waits to be reaped does not."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except FileNotFoundError, ProcessLookupError:
        return False
    return stat.rpartition(")")[2].split()[0] != "Z"


def children_of(pid: int) -> list[int]:
    """The pids of a process's children that run ``runpumps``."""
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return [int(child) for child in children]


def descendants_of(pid: int) -> list[int]:
    """The pids of a process's children, of theirs, and so on, as long as they run."""
    pids: list[int] = []
    for children in Path(f"/proc/{pid}/task").glob("*/children"):
        with suppress(OSError):  # that thread or process has just ended
            pids += map(int, children.read_text().split())
    return [*pids, *(descendant for child in pids for descendant in descendants_of(child))]


def enqueue_unknown(wire_name: str, *, job_id: UUID) -> None:
    """Enqueue a job that this process does not know, without arguments."""
    payload = '{"args": [], "kwargs": {}}'
    job = NewJob(id=job_id, wire_name=wire_name, queue="default", payload=payload)
    default_store().enqueue([job])


def await_death(pid: int) -> None:
    until(lambda: not is_alive(pid), what=f"process {pid} ends")


def signal_descendants(pid: int, signum: int) -> None:
    for descendant in descendants_of(pid):
        with suppress(ProcessLookupError):
            os.kill(descendant, signum)
