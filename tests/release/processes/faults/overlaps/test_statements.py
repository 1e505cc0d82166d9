"""SQL stops with its attempt."""

from contextlib import suppress

import psycopg
import pytest
from django.contrib.auth.models import Group
from django.db import DatabaseError, connection

from backwave_django.models import Job
from tests.release.processes.faults.overlaps import jobs
from tests.release.processes.faults.pausing import sleep_for
from tests.release.processes.faults.proxies import DatabaseProxy
from tests.release.processes.faults.servers import fetch
from tests.support.timeouts import has_timed_out
from tests.support.waiting import until

pytestmark = pytest.mark.database("postgresql", "mysql")

ON_POSTGRESQL = pytest.mark.database("postgresql")
LONG = pytest.mark.long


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
    kinds += (jobs.killed_sql, jobs.killed_thread_sql)
    bystander = jobs.raising_sql.enqueue("bystander")
    for kind in kinds:  # With a unique key, a job's process may take longer to cancel its SQL.
        name = kind.wire_name
        kind.options(timeout=2, unique=name, if_duplicate="allow").enqueue(name)
    jobs.threaded_sql.options(timeout=2).enqueue("outlives its attempt")
    environ = pooler and behind_pooler(pooler, settings="default_pool_size = 11")
    runner.runpumps(environ=environ, POOL_SIZE=9, LEASE_DURATION=600)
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
@pytest.mark.not_on_pool("starts no worker")
def test_check_says_what_to_set_behind_a_pooler(runner, behind_pooler):
    check = runner.manage("check", "--database=default", environ=behind_pooler("transaction"))
    assert (check.wait(), "backwave.I096" in check.log) == (0, True)


@ON_POSTGRESQL
@pytest.mark.parametrize("mode", [pytest.param("transaction", marks=LONG), "session"])
@pytest.mark.not_on_pool("starts no worker")
def test_deploy_check_names_the_safe_version_of_pgbouncer(runner, behind_pooler, mode):
    environ = behind_pooler(mode)
    check = runner.manage(
        "check",
        "--deploy",
        "--tag=backwave",
        "--tag=database",
        "--database=default",
        environ=environ,
    )
    assert check.wait() == 0
    assert check.log.count("(backwave.I099) Database 'default'") == 1
    assert "PgBouncer 1.21" in check.log


@ON_POSTGRESQL
@LONG
def test_job_may_pause_while_it_reads_a_large_result(runner):
    handle = jobs.read_slowly.enqueue(40)
    assert runner.runpumps("--drain").wait(seconds=120) == 0
    assert handle.refresh().output == 100_000


def test_shutdown_cancels_the_statements_that_it_abandons(runner, ledger, behind_pooler):
    for kind in (jobs.sql, jobs.async_sql, jobs.threaded_sql, jobs.isolated_sql):
        kind.options(unique=kind.wire_name, if_duplicate="allow_after_failure").enqueue(
            kind.wire_name
        )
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


def test_statement_runs_on_without_cancel_sql(runner):
    handle = jobs.raising_sql.options(timeout=1).enqueue("timed out")
    jobs.sql.enqueue("abandoned")
    top = {"CANCEL_SQL": False}
    worker = runner.start_pump(top=top, POOL_SIZE=2, SHUTDOWN_TIMEOUT=0, LEASE_DURATION=60)
    runner.until(lambda: has_timed_out(handle))
    runner.stop(worker)
    if connection.vendor == "postgresql":
        sleep_for(1)  # The server would have noticed by now that its client has gone.
    assert len(find_inserts()) == 2


@ON_POSTGRESQL
def test_commit_that_waits_for_a_standby_is_confirmed_only_by_it(runner, ledger, postgres_server):
    with psycopg.connect(postgres_server.url("postgres"), autocommit=True) as admin:

        def require_standby(name):
            admin.execute(f"ALTER SYSTEM SET synchronous_standby_names = '{name}'")
            admin.execute("ALTER SYSTEM SET synchronous_commit = on")
            admin.execute("SELECT pg_reload_conf()")

        admin.execute("CREATE TABLE IF NOT EXISTS payment (amount int)")
        require_standby("away")
        for in_transaction in (True, False):
            jobs.confirm.options(timeout=2).enqueue(in_transaction=in_transaction)
        runner.runpumps(environ={"GROUND_DIRECT": postgres_server.url("postgres")}, POOL_SIZE=2)
        runner.until(lambda: ledger.of("finish"))
        sleep_for(0.5)
        assert (len(ledger.of("finish")), len(ledger.of("confirmed"))) == (1, 0)
        require_standby("")
        runner.until(lambda: len(ledger.of("finish")) == 2)
        assert len(ledger.of("confirmed")) == 1


@ON_POSTGRESQL
def test_worker_with_an_old_libpq_outlasts_a_database_that_hangs(runner, database_url):
    with DatabaseProxy(database_url) as proxy:
        handle = jobs.second_database.options(timeout=2).enqueue(has_old_libpq=True)
        runner.runpumps(environ={"GROUND_DIRECT": proxy.url}, POOL_SIZE=2)
        runner.until(find_inserts)
        proxy.hang()
        runner.until(lambda: has_timed_out(handle))
        other = jobs.free.enqueue(__file__)
        runner.until(lambda: other.refresh().state == "succeeded")
        proxy.resume()
        runner.until(lambda: not find_inserts())


@ON_POSTGRESQL
@pytest.mark.parametrize(
    ("mode", "has_old_libpq"),
    [
        ("fresh", False),
        pytest.param("fresh", True, marks=LONG),
        pytest.param("new_session", False, marks=LONG),
    ],
)
def test_unanswered_cancellation_does_not_keep_a_jobs_locks(
    runner, database_url, mode, has_old_libpq
):
    Group.objects.create(name="before")
    with DatabaseProxy(database_url) as proxy, psycopg.connect(database_url) as signal:
        signal.execute("SELECT pg_advisory_xact_lock(1)")
        jobs.lock_until_signal.options(timeout=4).enqueue(has_old_libpq=has_old_libpq)
        runner.runpumps(environ={"GROUND_DIRECT": proxy.url}, CONNECTIONS=mode)
        runner.until(lambda: fetch("SELECT 1 FROM pg_locks WHERE objid = %s AND NOT granted", "1"))
        proxy.ignores_new_clients = True
        runner.until(proxy.has_ignored_client.is_set)
        signal.rollback()
        runner.until(lambda: fetch("SELECT 1 FROM auth_group FOR UPDATE SKIP LOCKED"))


@ON_POSTGRESQL
@LONG
@pytest.mark.not_on_pool("a kill drops its cancel request, which crashes PgBouncer before 1.21")
def test_pooler_survives_a_server_that_stalls_around_a_timeout(runner, database_url, behind_pooler):
    with DatabaseProxy(database_url) as proxy:
        url = behind_pooler("transaction", url=proxy.url)["DATABASE_URL"]
        handle = jobs.second_database.options(timeout=2).enqueue(has_old_libpq=False)
        runner.runpumps(environ={"GROUND_DIRECT": url})
        runner.until(find_inserts)
        proxy.hang()
        runner.until(lambda: has_timed_out(handle))
        sleep_for(7)
        proxy.resume()
        runner.until(lambda: not find_inserts())
        with psycopg.connect(url) as site:
            assert site.execute("SELECT 1").fetchone() == (1,)


@pytest.mark.database("mysql")
def test_hard_limit_waits_for_the_connection_that_cancels_its_statement(runner, proxy):
    handle = jobs.killed_sql.options(timeout=2).enqueue("killed")
    runner.runpumps(environ={"DATABASE_URL": proxy.url})
    runner.until(find_inserts)
    proxy.connect_seconds = 0.7
    runner.until(lambda: handle.refresh().cause == "timed_out")
    assert not find_inserts()
    assert not Group.objects.exists()


@LONG
@pytest.mark.database("mysql")
def test_hard_limit_cancels_the_statements_of_all_threads_at_once(runner, proxy):
    handle = jobs.killed_threads_sql.options(timeout=4).enqueue(12)
    runner.runpumps(environ={"DATABASE_URL": proxy.url})
    runner.until(lambda: len(find_inserts()) == 12)
    proxy.connect_seconds = 0.5
    runner.until(lambda: handle.refresh().cause == "timed_out")
    assert not find_inserts()


@LONG
@pytest.mark.database("mysql")
def test_hard_limit_cancels_a_statement_even_if_the_stack_is_slow_to_read(runner):
    handle = jobs.killed_sql_with_slow_stack.options(timeout=2).enqueue()
    runner.runpumps()
    runner.until(find_inserts)
    runner.until(lambda: handle.refresh().cause == "timed_out")
    assert not find_inserts()


@LONG
@ON_POSTGRESQL
def test_server_ends_a_threads_statement_if_the_killed_job_held_the_gil(runner):
    handle = jobs.killed_in_c_code.options(timeout=4).enqueue(str(runner.gate))
    runner.runpumps()
    runner.until(find_inserts)
    runner.open_gate()
    runner.until(lambda: handle.refresh().cause == "timed_out")
    until(lambda: not find_inserts(), seconds=20)
