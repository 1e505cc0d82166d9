"""How soon jobs start in a new worker's first seconds, alone or beside other work."""

import os
import statistics
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from io import StringIO
from typing import Final

from django.apps import apps
from django.core.management import call_command
from django.core.management.color import no_style
from django.db import connection
from django.utils import timezone

from backwave_django.models import Job, Pump
from testproject.bench.ledger import START
from testproject.bench.ours import jobs
from testproject.bench.releases.situations import BACKLOGS
from testproject.bench.workers import wait_until
from testproject.bench.workloads import Bench

WINDOW_SECONDS: Final = float(os.environ.get("BENCH_WINDOW_SECONDS", "2.5"))
#: Single jobs arrive more slowly than the strict rate lets them start.
_SECONDS_BETWEEN_JOBS: Final = 0.125


def single_jobs(bench: Bench, body: str, neighbour: str) -> float:
    """Return the median wait, in milliseconds, of jobs that are enqueued one by one.

    A job that has not started by the end counts with its wait until then.
    """
    empty_tables(bench)
    _add_neighbour(neighbour)
    sent = []
    with _new_worker(bench) as ready_at:
        while time.monotonic() < ready_at + WINDOW_SECONDS:
            sent.append(time.monotonic())
            bench.contestant.enqueue(body, len(sent) - 1)
            time.sleep(_SECONDS_BETWEEN_JOBS)
    starts, now = _read_starts(bench), time.monotonic()
    return statistics.median(1000 * (starts.get(job, now) - at) for job, at in enumerate(sent))


def backlog(bench: Bench, body: str, neighbour: str, count: int) -> float:
    """Return the starts per second, from the moment at which the worker has registered."""
    empty_tables(bench)
    if neighbour == "unkeyed" and not _has_copy(body, count):
        _add_jobs(body, count)  # Only the rows of a copy can lack their keys.
        empty_tables(bench)
    _add_neighbour(neighbour)
    _add_jobs(body, count, has_keys=neighbour != "unkeyed")
    is_drained = bench.drained(count)
    with _new_worker(bench) as ready_at:
        # Beside jobs that compute, one claim takes about a second.
        until = ready_at + WINDOW_SECONDS * (3 if neighbour == "compute" else 1)
        while time.monotonic() < until and not is_drained():
            time.sleep(0.02)
    starts = [at for at in _read_starts(bench).values() if at <= until]
    return len(starts) / ((max(starts) if len(starts) == count else until) - ready_at)


def empty_tables(bench: Bench) -> None:
    """Remove all that an earlier situation has left, such as pauses and used-up rates."""
    models = apps.get_app_config("backwave").get_models()
    used = {model._meta.db_table for model in models if model._base_manager.exists()}
    flush = connection.ops.sql_flush(no_style(), sorted(used), reset_sequences=True)
    bench.contestant.clear()
    connection.ops.execute_sql_flush(flush)
    bench.ledger.clear()


def _add_neighbour(neighbour: str) -> None:
    if neighbour == "compute":
        jobs.SPIN.options(priority=1).enqueue_many([(0,), (1,)])
    elif neighbour in {"blocked", "paused", "rekeyed"}:
        # Fewer jobs need a new key, so that the jobs behind them start within the window.
        count = 2_000 if neighbour == "rekeyed" else BACKLOGS["large"]
        _add_jobs("blocked", count, age=timedelta(days=1))
    if neighbour == "paused":
        call_command("backwave_pause", "--type", jobs.BLOCKED.wire_name, stdout=StringIO())
    elif neighbour == "rekeyed":
        Job.objects.update(limit_key="bench.former")


def _add_jobs(
    body: str, count: int, *, age: timedelta = timedelta(0), has_keys: bool = True
) -> None:
    """Enqueue jobs. Later calls restore a copy of their rows, which is several times as fast."""
    job_type, copy = jobs.TYPES[body], _name_copy(body, count)
    fields = (field for field in Job._meta.concrete_fields if has_keys or field.name != "limit_key")
    columns = ", ".join(connection.ops.quote_name(str(field.column)) for field in fields)
    with connection.cursor() as cursor:
        if _has_copy(body, count):
            cursor.execute(f"INSERT INTO backwave_job ({columns}) SELECT {columns} FROM {copy}")
            return
        for first in range(0, count, 10_000):
            calls = [(number,) for number in range(first, min(first + 10_000, count))]
            job_type.options(due_at=timezone.now() - age).enqueue_many(calls)
        cursor.execute(
            f"CREATE TABLE {copy} AS SELECT * FROM backwave_job"
            f" WHERE wire_name = '{job_type.wire_name}'"
        )


def _name_copy(body: str, count: int) -> str:
    return f"bench_copy_{body}_{count}"


def _has_copy(body: str, count: int) -> bool:
    return _name_copy(body, count) in connection.introspection.table_names()


@contextmanager
def _new_worker(bench: Bench) -> Iterator[float]:
    """Run a worker, and yield the time at which it has registered.

    Its jobs are removed afterwards, or the server would vacuum them during another version's turn.
    """
    with bench.workers(1) as workers:
        yield wait_until(Pump.objects.exists, seconds=60, what="the worker's start", every=0.01)
        workers.check()
        workers.kill()  # Its neighbours never end.
    bench.contestant.clear()


def _read_starts(bench: Bench) -> dict[int, float]:
    return {entry.job: entry.at for entry in bench.ledger.entries() if entry.kind == START}
