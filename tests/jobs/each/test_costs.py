"""What walks cost. To see the figures, pass ``--long -s``. ``ROW_COSTS_SCALE`` scales the rows."""

import os
import resource
import time
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from backwave_django.jobs.schedules import schedules
from backwave_django.models import Job
from backwave_django.store import default_store
from backwave_django.store.schedules.walks import Walk, read_schedule
from tests.support.rows import DAY, HOUR, START, Visit, deploy, read_ledger

SCALE = int(os.environ.get("ROW_COSTS_SCALE", "1"))
INSERT = "INSERT INTO rows_visit (starts_at, changed_at, zone, step, is_active) "
FILL = {
    "postgresql": INSERT  # noqa: S608
    + "SELECT now() + n::bigint * %s * interval '1 microsecond', now(), '', 1, true"
    " FROM generate_series(1, {count}) n",
    "mysql": INSERT + "SELECT UTC_TIMESTAMP(6) + INTERVAL seq * %s MICROSECOND, NOW(), '', 1, 1"  # noqa: S608
    " FROM seq_1_to_{count}",
}
#: Rows and buffers that this connection has read.
READS = {
    "postgresql": """
SELECT sum(pg_stat_get_xact_tuples_returned(oid)), sum(pg_stat_get_xact_blocks_fetched(oid))
FROM pg_class WHERE relname LIKE 'rows_visit%' OR relname LIKE 'backwave%'""",
    "mysql": """
SELECT sum(IF(variable_name LIKE 'HANDLER%', variable_value, 0)),
  sum(IF(variable_name LIKE 'INNODB%', variable_value, 0))
FROM information_schema.session_status
WHERE variable_name LIKE 'HANDLER_READ%' OR variable_name = 'INNODB_BUFFER_POOL_READ_REQUESTS'""",
}


def walk():
    store = default_store()
    Walk(store, schedules.following_rows()["visits"], read_schedule(store, "visits")).run()


def test_statements_do_not_grow_with_the_rows_of_a_page(harness, note):
    def count_statements():
        with CaptureQueriesContext(connection) as queries:
            walk()
        return len(queries)

    deploy(note, at="starts_at", before="1 day")
    walk()
    counts = []
    for rows in (2, 40):
        Visit.objects.bulk_create(Visit(starts_at=START + HOUR) for _ in range(rows))
        counts.append((count_statements(), count_statements()))
    assert counts[0] == counts[1]
    assert counts[0][1] == 5


def test_harness_runs_no_statement_about_rows_without_each(harness, note):
    note.enqueue(1)
    with CaptureQueriesContext(connection) as queries:
        harness.advance(days=1)
    assert not [query for query in queries if "ledger" in query["sql"]]


@pytest.fixture
def fill(own_schedules):
    if connection.vendor != "postgresql" and not getattr(connection, "mysql_is_mariadb", False):
        pytest.skip("this reads the counters of PostgreSQL and MariaDB")

    def fill(count, *, per_day):
        with connection.cursor() as cursor:
            if connection.vendor == "postgresql":
                # Another test's rows are dead entries in the index of primary keys. The planner
                # reads those to find the lowest key, and that would count as a cost of the walk.
                cursor.execute("TRUNCATE rows_visit")
            step = int(DAY.total_seconds() * 1e6) // per_day
            cursor.execute(FILL[connection.vendor].format(count=count), [step])
            if connection.vendor == "postgresql":
                cursor.execute("ANALYZE rows_visit")

    return fill


@contextmanager
def measure(label):
    def read():
        with connection.cursor() as cursor:
            cursor.execute(READS[connection.vendor])
            counters = [int(value) for value in cursor.fetchone()]
        return [*counters, resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024]

    def count(execute, *arguments):
        cost.statements += 1
        return execute(*arguments)

    cost = SimpleNamespace(statements=0)
    before, cpu, wall = read(), time.process_time(), time.perf_counter()
    with connection.execute_wrapper(count):
        yield cost
    cost.cpu, cost.wall = round(time.process_time() - cpu, 2), round(time.perf_counter() - wall, 2)
    cost.rows, cost.buffers, cost.more_mb = (b - a for a, b in zip(before, read(), strict=True))
    print(f"\n{label}: {vars(cost)}")  # noqa: T201 - the figures


@pytest.mark.long
@pytest.mark.timeout(900)
def test_walk_costs_about_two_bulk_enqueues(fill, note):
    fill(100_000 * SCALE, per_day=200_000 * SCALE)
    deploy(note, every="1 hour", start_at=default_store().clock())
    with measure(f"walk of {100_000 * SCALE:,} rows") as walked:
        walk()
    assert Job.objects.count() == 100_000 * SCALE
    with measure("enqueue_many of 100,000") as enqueued:
        note.enqueue_many((number,) for number in range(100_000))
    assert walked.cpu < 3 * SCALE * enqueued.cpu


@pytest.mark.long
@pytest.mark.timeout(900)
def test_idle_look_reads_only_the_open_windows(fill, note):
    fill(1_000_000 * SCALE, per_day=20_000)
    deploy(note, at="starts_at", before="1 day")
    with measure("first walk"):
        walk()
    with measure(f"idle look at {1_000_000 * SCALE:,} rows") as idle:
        walk()
    assert idle.rows < 5 * read_ledger().enqueued < 101_000
