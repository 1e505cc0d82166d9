"""Finds the processes in which a worker runs its jobs, and kills them."""

from collections.abc import Callable
from contextlib import suppress

import psutil  # type: ignore[import-untyped]  # it ships no types


def find_job_processes(worker_pid: int) -> list[psutil.Process]:
    """Return the children of a worker's fork servers, whether they are busy or idle."""
    found = []
    with suppress(psutil.NoSuchProcess):
        for process in psutil.Process(worker_pid).children(recursive=True):
            with suppress(psutil.NoSuchProcess):
                # A job's process has the command line of its fork server.
                family = (process, psutil.Process(process.ppid()))
                if all("--forkserver-of" in member.cmdline() for member in family):
                    found.append(process)
    return found


def kill_job_process(
    worker_pid: int, *, choose: Callable[[list[psutil.Process]], psutil.Process]
) -> int | None:
    """Kill any one of a worker's job processes. Return its pid, or ``None`` if there was none."""
    if processes := find_job_processes(worker_pid):
        victim = choose(processes)
        with suppress(psutil.NoSuchProcess):
            victim.kill()
            return int(victim.pid)
    return None
