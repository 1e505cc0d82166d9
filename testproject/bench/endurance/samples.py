"""What is recorded every few seconds, and how each database is asked for it."""

import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from django.db import connection
from django.utils import timezone

from backwave_django.models import Job
from testproject.bench.machine import cpu_seconds, memory_mib, server_pid
from testproject.bench.workers import Workers

_MIB = 2**20


class Sample(NamedTuple):
    """The state ``at`` so many seconds after the start. Jobs, buffers and CPU are running totals.

    The producer does the same work for each job, so its CPU time shows the machine's own drift.
    """

    at: float
    jobs: int
    buffers: int
    pump_cpu_seconds: float
    server_cpu_seconds: float
    producer_cpu_seconds: float
    pump_mib: float
    oldest_job_seconds: float
    sizes_mib: dict[str, float]
    has_snapshot: bool


class Costs(NamedTuple):
    """The averages between two samples. CPU times are in milliseconds per job."""

    jobs_per_second: float
    buffers: float
    cpu_ms: float
    producer_cpu_ms: float


def costs_between(first: Sample, last: Sample) -> Costs:
    """Return the rate of jobs, and what each has cost the pump and the server."""
    jobs = max(last.jobs - first.jobs, 1)
    cpu = last.pump_cpu_seconds + last.server_cpu_seconds
    cpu -= first.pump_cpu_seconds + first.server_cpu_seconds
    return Costs(
        jobs_per_second=jobs / (last.at - first.at),
        buffers=(last.buffers - first.buffers) / jobs,
        cpu_ms=1000 * cpu / jobs,
        producer_cpu_ms=1000 * (last.producer_cpu_seconds - first.producer_cpu_seconds) / jobs,
    )


def nearest(samples: Sequence[Sample], at: float) -> Sample:
    """Return the sample that was taken closest to ``at``."""
    return min(samples, key=lambda sample: abs(sample.at - at))


def take_sample(workers: Workers, *, at: float, jobs: int, has_snapshot: bool) -> Sample:
    """Read the counters of the pump, the server and this process."""
    server = server_pid()
    ended_at = Job.objects.filter(state="succeeded").values_list("terminal_at", flat=True)
    now = timezone.now()
    return Sample(
        at=at,
        jobs=jobs,
        buffers=_read_buffers(),
        pump_cpu_seconds=workers.cpu(),
        server_cpu_seconds=cpu_seconds(server) if server else 0.0,
        producer_cpu_seconds=time.process_time(),
        pump_mib=sum(map(memory_mib, workers.pids)),
        oldest_job_seconds=(
            now - (ended_at.order_by("terminal_at").first() or now)
        ).total_seconds(),
        sizes_mib={name: int(size) / _MIB for name, size in _read_sizes()},
        has_snapshot=has_snapshot,
    )


def _fetch(sql: str) -> list[tuple[Any, ...]]:
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return list(cursor.fetchall())


def _read_buffers() -> int:
    """Return the pages read so far, including the server's own cleanup. SQLite has no count."""
    match connection.vendor:
        case "postgresql":
            sql = "SELECT sum(blks_hit + blks_read) FROM pg_stat_database"
        case "mysql":
            sql = "SHOW GLOBAL STATUS LIKE 'Innodb_buffer_pool_read_requests'"
        case _:
            return 0
    return int(_fetch(sql)[0][-1])


def _read_sizes() -> list[tuple[Any, ...]]:
    """Return the name and the bytes of each table and index, or on SQLite of each file."""
    match connection.vendor:
        case "postgresql":
            return _fetch(
                "SELECT relname, pg_relation_size(oid) FROM pg_class"
                " WHERE relname ~ '^backwave_' AND relkind IN ('r', 'i')"
            )
        case "mysql":
            return _fetch(
                "SELECT IF(index_name = 'PRIMARY', table_name, index_name),"
                " stat_value * @@innodb_page_size FROM mysql.innodb_index_stats"
                " WHERE database_name = DATABASE() AND stat_name = 'size'"
                " AND table_name RLIKE '^backwave_'"
            )
        case _:
            name = connection.settings_dict["NAME"]
            files = {"database file": Path(name), "write-ahead log": Path(f"{name}-wal")}
            return [(label, path.stat().st_size) for label, path in files.items()]
