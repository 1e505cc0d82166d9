"""Samples the resources that grow when something leaks, and checks their growth."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, fields
from pathlib import Path
from statistics import median

import psutil  # type: ignore[import-untyped]  # it ships no types
from django.db import connection

from tests.release.processes.faults.servers import count_sessions, fetch
from tests.release.processes.job_processes import find_job_processes
from tests.release.processes.processes import Process

MEBIBYTE = 2**20
#: The parts of a run that are compared: after the warm-up, and at the end.
EARLY = (0.4, 0.6)
LATE = (0.8, 1.0)


@dataclass(frozen=True, kw_only=True)
class Sample:
    """One sample of the long-lived processes and of the database."""

    at: float
    memory_mib: float
    threads: int
    files: int
    sessions: int
    tables_mib: float
    indexes_mib: float
    jobs: int
    #: All that the workers have started, including any zombies.
    processes: int
    #: The median process in the first worker's pool. A sum would follow the size of the pool.
    pool_mib: float = 0
    pool_threads: float = 0
    pool_files: float = 0


@dataclass(frozen=True, kw_only=True)
class Growth:
    """A figure's value early in the run and at its end, and how much it may grow."""

    name: str
    early: float
    late: float
    allowed: float

    @property
    def is_flat(self) -> bool:
        return self.late <= self.early + self.allowed

    def __str__(self) -> str:
        verdict = "flat" if self.is_flat else "GROWS"
        return (
            f"{self.name:12} {self.early:10.1f} {self.late:10.1f} "
            f"{self.late - self.early:+9.1f} (at most {self.allowed:+.1f})  {verdict}"
        )


def take_sample(processes: Iterable[Process], *, at: float) -> Sample:
    """Take a sample."""
    handles = [psutil.Process(process.pid) for process in processes]
    (jobs,) = fetch("SELECT count(*) FROM backwave_job")
    tables, indexes = _read_table_and_index_sizes()
    return Sample(
        at=at,
        memory_mib=sum(process.memory_info().rss for process in handles) / MEBIBYTE,
        threads=sum(process.num_threads() for process in handles),
        files=sum(process.num_fds() for process in handles),
        sessions=sum(count_sessions().values()) if connection.vendor == "postgresql" else 0,
        tables_mib=tables / MEBIBYTE,
        indexes_mib=indexes / MEBIBYTE,
        jobs=jobs[0],
        processes=sum(len(process.children(recursive=True)) for process in handles),
        **_measure_pool(handles[0].pid),
    )


def _measure_pool(worker_pid: int) -> dict[str, float]:
    figures = defaultdict(list)
    for process in find_job_processes(worker_pid):
        with suppress(psutil.NoSuchProcess, psutil.AccessDenied):  # It has just exited.
            figures["pool_mib"].append(process.memory_info().rss / MEBIBYTE)
            figures["pool_threads"].append(process.num_threads())
            figures["pool_files"].append(process.num_fds())
    return {name: median(values) for name, values in figures.items()}


def _read_table_and_index_sizes() -> tuple[float, float]:
    if connection.vendor == "sqlite":
        path = Path(connection.settings_dict["NAME"])
        return float(path.stat().st_size), 0.0
    ((tables, indexes),) = fetch(
        "SELECT sum(pg_table_size(oid)), sum(pg_indexes_size(oid)) FROM pg_class "
        "WHERE relkind = 'r' AND relname LIKE 'backwave_%%'"
    )
    return float(tables), float(indexes)


def measure_growth(samples: Sequence[Sample]) -> list[Growth]:
    """Compare the middle of a run with its end."""

    def median_in(name: str, span: tuple[float, float]) -> float:
        first, last = (int(len(samples) * share) for share in span)
        return float(median(getattr(sample, name) for sample in samples[first:last]))

    growths = []
    for name in (column.name for column in fields(Sample) if column.name != "at"):
        early, late = median_in(name, EARLY), median_in(name, LATE)
        allowed = {
            "memory_mib": 3.0 + 0.02 * early,
            "threads": 1.0,
            "files": 4.0,
            "sessions": 4.0,
            "processes": 2.0,
            "pool_mib": 1.0 + 0.02 * early,
            "pool_threads": 0.5,
            "pool_files": 1.0,
            "jobs": early,  # purges remove them only once a minute
        }.get(name, 1.0 + 0.2 * early)
        growths.append(Growth(name=name, early=early, late=late, allowed=allowed))
    return growths


def format_samples(samples: Sequence[Sample], *, rows: int = 20) -> Iterable[str]:
    """Show some of the samples, evenly spread."""
    names = [column.name for column in fields(Sample)]
    yield " ".join(f"{name:>12}" for name in names)
    step = max(1, len(samples) // rows)
    for sample in (*samples[::step], samples[-1]):
        yield " ".join(f"{getattr(sample, name):12.1f}" for name in names)
