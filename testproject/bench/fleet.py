"""What a job costs the database when 1, 8 or 40 processes serve its queue.

Statements are counted by ``pg_stat_statements``, so they do not depend on the machine. Each figure
includes the enqueue, and leaves out what the same processes send while they are idle. The counts
are a little low for limited jobs, because they miss the prepared BEGIN and COMMIT of each claim.
"""

import os
import random
import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from django.db import connection

from testproject.bench.ledger import START
from testproject.bench.workers import wait_until
from testproject.bench.workloads import Bench, count_sessions

SINGLE_JOBS, RATE, RATE_JOBS = 80, 5, 100
#: Each process has connected by then, and has had a second heartbeat.
_SETTLE_SECONDS = 25
#: Each periodic duty of a pump fits into this a whole number of times, except the purge.
_IDLE_SECONDS = 20
#: The purge runs once a minute, so it would fall into only one of two measurements.
_PURGE = '^(DELETE FROM "backwave_|WITH RECURSIVE ended)'


def fleet(bench: Bench) -> dict[str, Any]:
    """Statements for each job: of single jobs, of a burst, and under a limit and a rate."""
    if connection.vendor != "postgresql":
        raise SystemExit("the workload fleet counts statements, and needs --postgres")
    found: dict[str, Any] = {}
    for processes in map(int, os.environ.get("BENCH_FLEET", "1,8,40").split(",")):
        bench.contestant.clear()
        with bench.workers(processes) as workers:
            wait_until(partial(_have_connected, processes), seconds=300, what="start", every=1)
            time.sleep(_SETTLE_SECONDS)
            workers.check()
            found |= {f"{name}_{processes}": value for name, value in _figures(bench).items()}
    return {**found, "single": found[f"single_{processes}"]}


def _have_connected(processes: int) -> bool:
    return (count_sessions() or 0) >= processes


def _figures(bench: Bench) -> dict[str, float]:
    _single_jobs(bench)  # Connections and prepared statements are warm after this.
    idle = _count(lambda: time.sleep(_IDLE_SECONDS), idle=0) / _IDLE_SECONDS
    waits: list[float] = []
    single = _count(lambda: waits.extend(_single_jobs(bench)), idle=idle)
    cuts = statistics.quantiles(waits, n=100)
    found = {"idle": idle, "single": single / SINGLE_JOBS, "p50_ms": cuts[49], "p95_ms": cuts[94]}
    if os.environ["BENCH_CONTESTANT"] == "backwave":
        with _queue_limit(rate=f"{RATE}/second"):
            found["rate"] = _count(lambda: _burst(bench, RATE_JOBS), idle=idle) / RATE_JOBS
        starts = sorted(each.at for each in bench.ledger.entries() if each.kind == START)[RATE:]
        found["starts_per_second"] = (len(starts) - 1) / (starts[-1] - starts[0])
        with _queue_limit(limit=1000):
            found["limit"] = _count(lambda: _burst(bench, bench.jobs), idle=idle) / bench.jobs
    burst = _count(lambda: _burst(bench, bench.jobs), idle=idle)
    return {**found, "burst": burst / bench.jobs}


def _single_jobs(bench: Bench) -> list[float]:
    """Enqueue a job about each 250 ms. Return the milliseconds until each has started."""
    bench.ledger.clear()
    sent, spread = {}, random.Random(7)  # noqa: S311 - not for secrets
    for number in range(SINGLE_JOBS):
        bench.contestant.enqueue("noop", number)
        sent[number] = time.clock_gettime(time.CLOCK_MONOTONIC)
        time.sleep(spread.uniform(0.2, 0.3))
    wait_until(bench.drained(SINGLE_JOBS), seconds=bench.seconds, what="last end")
    starts = {each.job: each.at for each in bench.ledger.entries() if each.kind == START}
    return [1000 * (starts[number] - at) for number, at in sent.items()]


def _burst(bench: Bench, count: int) -> None:
    bench.ledger.clear()
    bench.fill("noop", count)
    wait_until(bench.drained(count), seconds=bench.seconds, what="last end", every=0.05)
    time.sleep(0.5)  # The last outcomes are reported.


@contextmanager
def _queue_limit(**values: Any) -> Iterator[None]:
    from backwave_django.models import Limit

    row = Limit.objects.create(key="queue:bench", source="operator", **values)
    try:
        yield
    finally:
        row.delete()


def _count(work: Callable[[], object], *, idle: float) -> float:
    """Return the statements during ``work``, beyond ``idle`` statements a second."""
    began = time.perf_counter()
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_stat_statements_reset()")
        work()
        cursor.execute(
            "SELECT calls, query FROM pg_stat_statements WHERE query !~ 'pg_stat_' AND query !~ %s"
            " AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database())",
            [_PURGE],
        )
        rows = cursor.fetchall()
    if os.environ.get("BENCH_STATEMENTS"):
        with open(os.environ["BENCH_STATEMENTS"], "a") as file:  # noqa: PTH123
            for calls, query in [*sorted(rows, reverse=True)[:14], (0, "")]:
                file.write(f"{calls:7} {' '.join(query.split())[:100]}\n")
    return float(sum(calls for calls, _query in rows) - idle * (time.perf_counter() - began))
