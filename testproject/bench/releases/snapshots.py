"""What jobs cost on PostgreSQL beside a long transaction, and in a worker with many queues."""

import logging
import os
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

from django.db import connection

from testproject.bench.ledger import START
from testproject.bench.transactions import open_snapshot
from testproject.bench.workers import wait_until
from testproject.bench.workloads import Bench

#: Arrivals are measured for whole rounds of maintenance: one, or four after a large backlog.
_ROUND_SECONDS: Final = 5
_LARGE_BACKLOG: Final = 50_000
_MAX_DRAIN_SECONDS: Final = 3_600
_LAST_JOBS: Final = 5_000
_STATEMENTS_SQL: Final = """
SELECT s.shared_blks_hit + s.shared_blks_read, s.total_exec_time, s.calls, s.query
FROM pg_stat_statements s JOIN pg_database d ON d.oid = s.dbid
WHERE d.datname = current_database() ORDER BY 1 DESC
"""


def snapshot(bench: Bench, body: str = "noop", count: int | None = None) -> dict[str, float]:
    """Run a backlog beside an open snapshot. Then return the costs of 20 more jobs per second."""
    count = count or bench.jobs
    bench.contestant.clear()
    bench.ledger.clear()
    bench.fill(body, count)
    with open_snapshot(), bench.workers(bench.processes):
        _wait_for_jobs(bench, count)
        enqueue = partial(bench.contestant.enqueue, body)
        return _measure_arrivals(bench, enqueue, first=count, per_second=20)


def buffers_beside_snapshot(bench: Bench, body: str, count: int) -> float:
    """Return the buffers per job of ``snapshot``. A large pool runs the backlog sooner."""
    _empty_tables(bench)
    with _worker_settings(BENCH_SLOTS="200"):
        return snapshot(bench, body, count)["buffers"]


def buffers_with_queues(bench: Bench, count: int) -> float:
    """Return the buffers per job if 100 jobs per second arrive in so many queues in turn."""
    from testproject.bench.ours.jobs import NOOP

    def enqueue(number: int) -> None:
        NOOP.options(queue=queues[number % count]).enqueue(number)

    _empty_tables(bench)
    logging.getLogger("backwave").setLevel(logging.ERROR)  # Only the worker knows these queues.
    queues = [f"bench-{number}" for number in range(count)]
    with _worker_settings(BENCH_QUEUES=",".join(queues)), bench.workers(bench.processes):
        for number in range(count):
            enqueue(number)
        _wait_for_jobs(bench, count)
        return _measure_arrivals(bench, enqueue, first=count, per_second=100)["buffers"]


def last_of_backlog(bench: Bench, neighbour: str, count: int) -> float:
    """Return the starts per second at the end of a limited backlog."""
    from testproject.bench.ours.jobs import LONG_TRANSACTION

    _empty_tables(bench)
    bench.fill("vendor", count)
    if neighbour == "atomic":
        LONG_TRANSACTION.options(priority=1).enqueue()
    with bench.workers(bench.processes) as workers:
        _wait_for_jobs(bench, count - _LAST_JOBS)
        _reset_statements()
        _wait_for_jobs(bench, count)
        workers.kill()  # The atomic job never ends.
    _read_costs_per_job(_LAST_JOBS)
    starts = sorted(entry.at for entry in bench.ledger.entries() if entry.kind == START)
    return _LAST_JOBS / (starts[-1] - starts[-_LAST_JOBS - 1])


def _empty_tables(bench: Bench) -> None:
    # The peers use this module too, and run without Backwave's models.
    from testproject.bench.releases.pace import empty_tables

    empty_tables(bench)


def _worker_settings(**variables: str) -> AbstractContextManager[Any]:
    return patch.dict(os.environ, variables)


def _wait_for_jobs(bench: Bench, count: int) -> None:
    wait_until(bench.drained(count), seconds=_MAX_DRAIN_SECONDS, what="last end", every=0.05)


def _measure_arrivals(
    bench: Bench, enqueue: Callable[[int], None], *, first: int, per_second: int
) -> dict[str, float]:
    count = per_second * _ROUND_SECONDS * (4 if first >= _LARGE_BACKLOG else 1)
    _reset_statements()
    began_at = time.monotonic()
    for index in range(count):
        time.sleep(max(began_at + index / per_second - time.monotonic(), 0))
        enqueue(first + index)
    _wait_for_jobs(bench, first + count)
    if not bench.ledger.has_each_run_once(first + count):
        raise RuntimeError("a job has not run exactly once")
    return _read_costs_per_job(count)


def _reset_statements() -> None:
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_stat_statements_reset()")


def _read_costs_per_job(jobs: int) -> dict[str, float]:
    """Sum up all statements, and list the dearest in the file that ``BENCH_STATEMENTS`` names."""
    with connection.cursor() as cursor:
        cursor.execute(_STATEMENTS_SQL)
        rows = cursor.fetchall()
    if path := os.environ.get("BENCH_STATEMENTS"):
        with Path(path).open("a") as file:
            print(f"{connection.settings_dict['NAME']}: buffers, ms and calls per job", file=file)
            for *costs, query in rows[:8]:
                figures = (f"{cost / jobs:9.3f}" for cost in costs)
                print(*figures, " ".join(query.split())[:100], file=file)
    return {
        "buffers": sum(row[0] for row in rows) / jobs,
        "server_ms": sum(row[1] for row in rows) / jobs,
    }
