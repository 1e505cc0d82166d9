"""How long it takes to find one of many small jobs, by a text in its arguments or by a tag."""

import os
import statistics
import time
from typing import Final

from django.db import connection

import backwave_django as backwave
from backwave_django.models import Job
from testproject.bench.copies import insert_copies
from testproject.bench.releases.pace import empty_tables
from testproject.bench.workloads import Bench

_JOBS: Final = int(os.environ.get("BENCH_SEARCH_JOBS", "50000"))
_WIRE_NAME: Final = "bench.searched"
_REPEATS: Final = 3


def find_one_job(bench: Bench, condition: str, value: str) -> float:
    """Return the median time of ``find_jobs`` in milliseconds."""
    if not Job.objects.filter(wire_name=_WIRE_NAME).exists():
        _add_succeeded_jobs(bench)
    took = []
    for _ in range(_REPEATS):
        began = time.perf_counter()
        if (count := len(backwave.find_jobs(**{condition: value}))) != 1:
            raise SystemExit(f"{condition}={value} has found {count} jobs instead of one")
        took.append(time.perf_counter() - began)
    return 1000 * statistics.median(took)


def _add_succeeded_jobs(bench: Bench) -> None:
    empty_tables(bench)
    is_postgresql = connection.vendor == "postgresql"
    number = "g::text" if is_postgresql else "g"
    order = f"""REPLACE('{{"order":"order-#"}}', '#', {number})"""
    insert_copies(
        bench,
        _JOBS,
        wire_name=f"'{_WIRE_NAME}'",
        payload=f"""REPLACE('{{"args":[],"kwargs":#}}', '#', {order})""",
        tags=f"{order}::jsonb" if is_postgresql else order,
        state="'succeeded'",
        cause="'succeeded'",
        # PostgreSQL's copies have random IDs, but real jobs end roughly in the table's order.
        terminal_at="t.due_at + (g - 1e8) * interval '1 us'" if is_postgresql else "t.due_at",
    )
    if is_postgresql:
        with connection.cursor() as cursor:
            cursor.execute("VACUUM ANALYZE backwave_job")
