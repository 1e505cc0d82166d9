"""The ledger: a plain file to which job functions append events, and which tests read."""

import os
import signal
import threading
import time
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple
from uuid import UUID

import backwave_django as backwave

LEDGER_VARIABLE = "FIELD_LEDGER"


class Entry(NamedTuple):
    job_id: UUID
    attempt: int
    event: str
    thread: str
    pid: int
    at: float
    run: int


def pump_pid() -> int:
    """Return the pid of the pump that runs the calling job, even if the job has its own process."""
    pid = os.getpid()
    while b"--forkserver-of" in Path(f"/proc/{pid}/cmdline").read_bytes():
        stat = Path(f"/proc/{pid}/stat").read_text()
        pid = int(stat.rpartition(")")[2].split()[1])
    return pid


def kill_worker() -> None:
    """Kill the process of the calling job's pump, and the job's own if it has one."""
    for pid in (pump_pid(), os.getpid()):
        os.kill(pid, signal.SIGKILL)


def now() -> float:
    """Return a time in seconds that all processes on this machine agree on."""
    return time.monotonic()  # noqa: TID251 - a ledger says when things really happened


def write(ctx: backwave.JobContext, event: str) -> None:
    """Append one line in a single write."""
    thread = threading.current_thread().name
    entry = (ctx.job_id, ctx.attempt, event, thread, pump_pid(), now(), ctx.lease_token)
    line = "\t".join(map(str, entry)) + "\n"
    descriptor = os.open(os.environ[LEDGER_VARIABLE], os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
    try:
        os.write(descriptor, line.encode())
    finally:
        os.close(descriptor)


@dataclass(frozen=True, slots=True)
class Ledger:
    """Reads the events that job functions have written so far."""

    path: Path

    def entries(self) -> list[Entry]:
        if not self.path.exists():
            return []
        rows = (line.split("\t") for line in self.path.read_text().splitlines())
        return [
            Entry(UUID(job_id), int(attempt), event, thread, int(pid), float(at), int(run))
            for job_id, attempt, event, thread, pid, at, run in rows
        ]

    def of(self, event: str) -> list[Entry]:
        return [entry for entry in self.entries() if entry.event == event]
