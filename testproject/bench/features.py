"""What a job costs with one of the features that a plain queue lacks, beside a plain job.

Each feature is a workload, and also a situation for the comparison of releases.
"""

import os
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

from django.db import connection, transaction

from testproject.bench.machine import cpu_seconds, server_pid
from testproject.bench.workers import wait_until
from testproject.bench.workloads import Bench, warm_up

_LINKS_PER_CHAIN: Final = 50
_STATEMENTS_SQL: Final = """
SELECT calls, total_exec_time, query FROM pg_stat_statements
WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
ORDER BY calls DESC
"""


def measure(bench: Bench, feature: str) -> dict[str, Any]:
    """Return the cost of each job from its enqueue to its end, with one worker."""
    bench.contestant.clear()
    if feature in _IN_THE_HARNESS:
        run_tests = partial(_IN_THE_HARNESS[feature], bench.jobs)
        return _measure_costs(bench.jobs, run_tests, cpu=time.process_time)
    bench.ledger.clear()
    with bench.workers(1) as workers:
        warm_up(bench, workers)
        plain = _measure_costs(bench.jobs, lambda: _drain(bench, "noop"), cpu=workers.cpu)
        run = _RUNS.get(feature, lambda bench: _drain(bench, feature))
        found = _measure_costs(bench.jobs, lambda: run(bench), cpu=workers.cpu)
    return found | {
        "plain_jobs": found["ms_per_job"] / plain["ms_per_job"],
        "ran_once": bench.ledger.has_each_run_once(bench.jobs),
    }


def _measure_costs(
    jobs: int, run: Callable[[], None], *, cpu: Callable[[], float]
) -> dict[str, Any]:
    postgres = server_pid()

    def read_server_cpu() -> float:
        return cpu_seconds(postgres) if postgres else 0.0

    if postgres:
        with connection.cursor() as cursor:
            cursor.execute("SELECT pg_stat_statements_reset()")
    worker_before, server_before, began = cpu(), read_server_cpu(), time.perf_counter()
    run()
    return {
        "jobs": jobs,
        "ms_per_job": 1000 * (time.perf_counter() - began) / jobs,
        "worker_cpu_ms": 1000 * (cpu() - worker_before) / jobs,
        "server_cpu_ms": 1000 * (read_server_cpu() - server_before) / jobs,
        "statements_per_job": _count_statements_per_job(jobs) if postgres else None,
    }


def _count_statements_per_job(jobs: int) -> float:
    """Also list the commonest statements in the file that ``BENCH_STATEMENTS`` names."""
    with connection.cursor() as cursor:
        cursor.execute(_STATEMENTS_SQL)
        rows = cursor.fetchall()
    if path := os.environ.get("BENCH_STATEMENTS"):
        with Path(path).open("a") as file:
            print("calls and ms per job", file=file)
            for calls, took, query in rows[:40]:
                text = " ".join(query.split())[:150]
                print(f"{calls / jobs:7.3f} {took / jobs:7.3f} {text}", file=file)
    return float(sum(calls for calls, _took, _query in rows)) / jobs


def _drain(bench: Bench, body: str) -> None:
    bench.ledger.clear()
    bench.fill(body, bench.jobs)
    _wait_for_ends(bench, bench.jobs)


def _wait_for_ends(bench: Bench, count: int) -> None:
    wait_until(bench.drained(count), seconds=5 * bench.seconds, what="last end")


def _run_chains(bench: Bench) -> None:
    """Run one chain at a time, so that no two links share a statement."""
    bench.ledger.clear()
    for first in range(0, bench.jobs, _LINKS_PER_CHAIN):
        end = min(first + _LINKS_PER_CHAIN, bench.jobs)
        bench.contestant.enqueue_chain(range(first, end))
        _wait_for_ends(bench, end)


def _run_batches(bench: Bench) -> None:
    from testproject.bench.ours.jobs import gather_in_batches

    bench.ledger.clear()
    handle = gather_in_batches.enqueue(bench.jobs)
    _wait_for_ends(bench, bench.jobs)
    handle.wait(5 * bench.seconds)


def _run_schedule_in_a_test(runs: int) -> None:
    import backwave_django as backwave
    from backwave_django.testing import Harness
    from testproject.bench.ours.jobs import part

    with transaction.atomic(), Harness() as harness:
        backwave.save_schedule("bench", cron="*/5 * * * *", job=part.s(0))
        if harness.advance(minutes=5 * runs) != runs:
            raise RuntimeError("the schedule has not run as often as planned")
        transaction.set_rollback(True)


def _run_tests_of_one_job(tests: int) -> None:
    from backwave_django.testing import Harness
    from testproject.bench.ours.jobs import part

    for _ in range(tests):
        with transaction.atomic(), Harness() as harness:
            part.enqueue(0)
            harness.run_until_idle()
            harness.assert_ran(part)
            transaction.set_rollback(True)


_RUNS: Final = {"chain": _run_chains, "batches": _run_batches}
_IN_THE_HARNESS: Final = {
    "harness-schedule": _run_schedule_in_a_test,
    "harness-job": _run_tests_of_one_job,
}
