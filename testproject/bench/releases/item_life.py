"""The CPU time of an item's whole life, from its enqueue to the vacuum after its purge.

The period is a group's, so that release 2.2 can run this too.
"""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import timedelta
from typing import Any, Final

from django.db import connection
from django.db.models import F

from backwave_django.models import Job, Pump
from testproject.bench.bodies import ITEM_ROWS
from testproject.bench.machine import cpu_seconds, server_pid
from testproject.bench.models import Row
from testproject.bench.workers import wait_until
from testproject.bench.workloads import Bench, drain

_ITEMS_OF_A_COMPARISON: Final = 20_000


def items_life(bench: Bench) -> dict[str, Any]:
    """Return the microseconds of CPU that an item costs each process, in all and in its purge."""
    os.environ["BENCH_GROUP_RETENTION"] = "0"
    Row.objects.bulk_create([Row() for _ in range(ITEM_ROWS - Row.objects.count())])
    with _server_seconds() as whole_life:
        run = drain(bench, "items")
        with _server_seconds() as purge:
            purging_worker = _purge_with_new_worker(bench)
        if connection.vendor == "postgresql":
            with connection.cursor() as cursor:
                cursor.execute("VACUUM backwave_job, backwave_outcome, backwave_lease")
    per_item = 1e6 / bench.jobs
    worker = 1000 * run["worker_cpu_s_per_1000"] + purging_worker * per_item
    server = whole_life[0] * per_item
    return {
        "jobs": bench.jobs,
        "life_us": worker + server,
        "worker_us": worker,
        "server_us": server,
        "purge_worker_us": purging_worker * per_item,
        "purge_server_us": purge[0] * per_item,
        "rate_to_commit": run["rate_to_commit"],
        "ran_once": run["ran_once"],
    }


def microseconds(bench: Bench) -> float:
    """Return an item's CPU time in the worker and the server, after a round that warms them up."""
    bench.contestant.clear()
    items_life(replace(bench, jobs=_ITEMS_OF_A_COMPARISON // 10))
    figures = items_life(replace(bench, jobs=_ITEMS_OF_A_COMPARISON))
    bench.stop_standing_workers()
    del os.environ["BENCH_GROUP_RETENTION"]
    return float(figures["life_us"])


@contextmanager
def _server_seconds() -> Iterator[list[float]]:
    """Yield a list that gets the server's CPU time during the block. SQLite has none."""
    pid = server_pid()
    seconds: list[float] = []
    before = cpu_seconds(pid) if pid else 0.0
    yield seconds
    seconds.append((cpu_seconds(pid) if pid else 0.0) - before)


def _purge_with_new_worker(bench: Bench) -> float:
    """Return the CPU seconds of a worker's purge. A new worker need not wait a minute for one."""
    # It would leave the purge to any pump that has only just started.
    earlier_pumps = Pump.objects.update(started_at=F("started_at") - timedelta(minutes=1))
    newest_job = Job.objects.filter(pk=Job.objects.latest("pk").pk)
    with bench.workers(1) as workers:
        wait_until(
            lambda: Pump.objects.count() > earlier_pumps, seconds=60, what="start", every=0.02
        )
        at_start = workers.cpu()
        for jobs in (newest_job, Job.objects.all()):
            while jobs.exists():
                workers.check()
                time.sleep(0.1)
        return float(workers.cpu() - at_start)
