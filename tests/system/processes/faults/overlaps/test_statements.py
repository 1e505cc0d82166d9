"""SQL stops with its attempt."""

from contextlib import suppress

import pytest
from django.contrib.auth.models import Group
from django.db import DatabaseError, connection

from backwave_django.models import Job
from tests.system.processes.faults.overlaps import jobs
from tests.system.processes.faults.servers import fetch

pytestmark = pytest.mark.database("postgresql", "mysql")

ON_POSTGRESQL = pytest.mark.database("postgresql")
LONG = pytest.mark.cost("long")


def find_inserts():
    """Return the IDs of the sessions that are running a slow insert."""
    query = (
        "SELECT id FROM information_schema.processlist WHERE db = DATABASE() AND info LIKE %s"
        if connection.vendor == "mysql"
        else "SELECT pid FROM pg_stat_activity"
        " WHERE state = 'active' AND datname = current_database() AND query LIKE %s"
    )
    return [session for (session,) in fetch(query, "INSERT INTO auth_group (name) SELECT%")]


@pytest.fixture(autouse=True)
def _end_leftover_inserts(transactional_db):
    yield
    end = "KILL %s" if connection.vendor == "mysql" else "SELECT pg_terminate_backend(%s)"
    for session in find_inserts():
        with suppress(DatabaseError), connection.cursor() as cursor:  # It may just have ended.
            cursor.execute(end, [session])


@pytest.mark.database(each=True)
@pytest.mark.parametrize(
    "pooler",
    [
        None,
        pytest.param("transaction", marks=ON_POSTGRESQL),
        pytest.param("session", marks=[ON_POSTGRESQL, LONG]),
    ],
)
def test_timeout_cancels_only_the_statements_of_its_attempt(runner, behind_pooler, pooler):
    kinds = (jobs.sql, jobs.late_sql, jobs.raising_sql, jobs.async_sql, jobs.isolated_sql)
    bystander = jobs.raising_sql.enqueue("bystander")
    for kind in kinds:  # With a unique key, the timeout is recorded once the function has ended.
        kind.options(timeout=2, unique=kind.wire_name).enqueue(kind.wire_name)
    jobs.threaded_sql.options(timeout=2).enqueue("outlives its attempt")
    environ = pooler and behind_pooler(pooler, settings="default_pool_size = 10")
    runner.runpumps(environ=environ, POOL_SIZE=7, LEASE_DURATION=600)
    runner.until(lambda: Job.objects.filter(cause="timed_out").count() == len(kinds) + 1)
    runner.until(lambda: len(find_inserts()) == 1)
    assert bystander.refresh().state == "leased"
    assert [group.name for group in Group.objects.all()] == ["cleaned up"]


@ON_POSTGRESQL
@pytest.mark.parametrize(
    "setup",
    [
        {},
        pytest.param({"CONNECTIONS": "new_session"}, marks=LONG),
        pytest.param({"environ": {"FIELD_POOL": "true"}}, marks=LONG),
    ],
)
def test_statements_of_a_killed_worker_end(runner, setup):
    worker = runner.runpumps(**setup)
    for count, kind in enumerate((jobs.sql, jobs.async_sql, jobs.isolated_sql), start=1):
        kind.enqueue(kind.wire_name)
        runner.until(lambda count=count: len(find_inserts()) == count)
    worker.kill()
    runner.until(lambda: not find_inserts())
    assert not Group.objects.exists()


@ON_POSTGRESQL
@LONG
def test_check_says_what_to_set_behind_a_pooler(runner, behind_pooler):
    check = runner.manage("check", "--database=default", environ=behind_pooler("transaction"))
    assert (check.wait(), "backwave.I096" in check.log) == (0, True)


@ON_POSTGRESQL
@LONG
def test_job_may_pause_while_it_reads_a_large_result(runner):
    handle = jobs.read_slowly.enqueue(40)
    assert runner.runpumps("--drain").wait(seconds=120) == 0
    assert handle.refresh().output == 100_000


@pytest.mark.database(each=True)
def test_shutdown_cancels_the_statements_that_it_abandons(runner, ledger, behind_pooler):
    for kind in (jobs.sql, jobs.async_sql, jobs.threaded_sql, jobs.isolated_sql):
        kind.options(unique=kind.wire_name).enqueue(kind.wire_name)
    # Only on a direct connection to PostgreSQL would the server end them by itself.
    environ = None
    if connection.vendor == "postgresql":
        environ = behind_pooler("transaction", settings="default_pool_size = 10")
    worker = runner.runpumps(environ=environ, POOL_SIZE=4, SHUTDOWN_TIMEOUT=2)
    runner.until(lambda: len(find_inserts()) == 4)
    assert runner.stop(worker) == [4]
    assert not ledger.of("cleanup")  # It might delete a file that the next run needs.
    runner.until(lambda: not find_inserts())
    assert not Group.objects.exists()
    assert not Job.objects.exclude(spent=0).exists()
