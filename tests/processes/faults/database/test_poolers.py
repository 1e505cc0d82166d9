"""PgBouncer, which gives another server session to each transaction."""

import shutil
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psycopg
import pytest

from backwave_django.models import Job, Outcome
from tests.processes.app import jobs as field_jobs
from tests.processes.faults import jobs
from tests.processes.faults.closing import Bounds
from tests.processes.faults.poolers import POOL_SIZE, PgBouncer
from tests.processes.faults.servers import sessions
from tests.processes.faults.stranding import every_second, ticks
from tests.support.waiting import until

pytestmark = pytest.mark.vendor("postgresql")

#: What Django needs behind such a pooler, and what ``docs/how-to/operate/pgbouncer.md`` says.
ADVISED = {"DISABLE_SERVER_SIDE_CURSORS": True}
#: So that only a hint can be what woke a pump.
HINTED = {"POLL_INTERVAL": 600, "LEASE_DURATION": 60, "HEARTBEAT_INTERVAL": 19}


@pytest.fixture
def start_pooler(database_url, need_program):
    program = need_program("pgbouncer")
    # Not under pytest's directory: nobody but root may look into that.
    directory = Path(tempfile.mkdtemp(prefix="pooler-"))
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, directory)
        yield lambda **options: stack.enter_context(
            PgBouncer(program, url=database_url, directory=directory, **options)
        )


@pytest.fixture
def pooler(start_pooler):
    return start_pooler()


@contextmanager
def whole_pool(pooler):
    """Hold each of the pooler's server sessions in a transaction."""
    with ExitStack() as stack:
        clients = [
            stack.enter_context(psycopg.connect(pooler.url, prepare_threshold=None))
            for _ in range(POOL_SIZE)
        ]
        for client in clients:
            client.execute("SELECT 1")
        yield clients


def session_states(pooler):
    """Return all that the site could inherit from the pooler's sessions."""
    state = """
        SELECT name || '=' || setting FROM pg_settings WHERE source = 'session' AND setting <> ''
          AND name NOT IN ('client_encoding', 'TimeZone')  -- PgBouncer sets these for each client
        UNION ALL SELECT 'LISTEN ' || pg_listening_channels()
        UNION ALL SELECT statement FROM pg_prepared_statements
        UNION ALL SELECT 'lock' FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()
    """
    with whole_pool(pooler) as clients:
        return {line for client in clients for (line,) in client.execute(state)}


@pytest.mark.long
def test_all_works_through_a_pooler_with_hints_past_it(field, ledger, closed, pooler, database_url):
    every_second()
    process = field.ready(
        top={"DIRECT_DATABASE": "direct"},
        database=ADVISED,
        environ={"DATABASE_URL": pooler.url, "GROUND_DIRECT": database_url},
        POOL_SIZE=8,
        **HINTED,
    )
    until(lambda: any(name.startswith("backwave:hints") for name in sessions()))
    parent = field_jobs.until.enqueue(str(field.gate))
    child = field_jobs.noop.options(after=parent).enqueue()
    limited = field_jobs.noop.options(unique="only").enqueue()
    jobs.work.enqueue_many([(0.01,)] * 150)
    until(lambda: limited.refresh().state == "succeeded")
    field.open_gate()
    until(lambda: child.refresh().state == "succeeded")
    until(lambda: Job.objects.filter(state="succeeded", schedule=None).count() == 153)
    made = ticks()
    until(lambda: ticks() > made)
    closed(Bounds(lease=HINTED["LEASE_DURATION"]))
    assert field.stop(process) == [0]
    assert not Outcome.objects.exclude(kind="succeeded").exists()
    assert "wake-up notifications do not arrive" not in process.log
    assert "database call failed" not in process.log


def test_without_a_way_past_the_pooler_a_warning_says_what_is_off(field, ledger, closed, pooler):
    process = field.ready(database=ADVISED, environ={"DATABASE_URL": pooler.url})
    handle = field_jobs.noop.enqueue()
    until(lambda: handle.refresh().state == "succeeded")
    closed()
    assert field.stop(process) == [0]
    assert "backwave.W007" in process.log
    assert "Pumps cannot listen for new jobs" in process.log


@pytest.mark.parametrize("prepares", [False, pytest.param(True, marks=pytest.mark.long)])
@pytest.mark.parametrize(
    "setup",
    [
        "unconfigured",
        pytest.param("as advised", marks=pytest.mark.long),
        pytest.param("wrongly called direct", marks=pytest.mark.long),
    ],
)
def test_the_site_inherits_nothing_from_pumps_and_commands(
    field, start_pooler, database_url, need_program, *, setup, prepares
):
    version = subprocess.check_output([need_program("pgbouncer"), "--version"], text=True)
    if prepares and int(version.split(".")[1]) < 21:
        pytest.skip("PgBouncer supports prepared statements from 1.21")
    pooler = start_pooler(settings="max_prepared_statements = 200" if prepares else "")
    environ = {"DATABASE_URL": pooler.url, "GROUND_DIRECT": database_url}
    options = {
        "unconfigured": {},
        "as advised": {"top": {"DIRECT_DATABASE": "direct"}, "database": ADVISED},
        "wrongly called direct": {"top": {"DIRECT_DATABASE": "default"}},
    }[setup]
    process = field.ready(environ=environ, **options, LEASE_DURATION=60)
    jobs.work.enqueue_many([(0,)] * 20)
    field_jobs.noop.options(unique="only").enqueue()
    until(lambda: Job.objects.filter(state="succeeded").count() == 21)
    if setup != "as advised":
        until(lambda: 'BACKWAVE["DIRECT_DATABASE"]' in process.log)
    assert field.stop(process) == [0]
    for command in ("backwave_status", "backwave_purge") if setup == "as advised" else ():
        field.manage(command, environ=environ).wait()
    assert session_states(pooler) == set()
    assert "database call failed" not in process.log


@pytest.mark.long
def test_pumps_listen_through_a_pooler_in_session_mode(field, start_pooler):
    pooler = start_pooler(mode="session", settings="default_pool_size = 20")
    environ = {"DATABASE_URL": pooler.url}
    process = field.ready(top={"DIRECT_DATABASE": "default"}, environ=environ, **HINTED)
    for _ in range(2):
        handle = field_jobs.noop.enqueue()
        until(lambda handle=handle: handle.refresh().state == "succeeded")
    assert field.stop(process) == [0]
    assert "polling only" not in process.log


@pytest.mark.long
def test_a_pump_that_waits_for_a_full_pool_says_so(field, pooler):
    process = field.ready(environ={"DATABASE_URL": pooler.url})
    with whole_pool(pooler):
        until(lambda: "the pooler may have no free connection" in process.log)
    assert field.stop(process) == [0]


@pytest.mark.long
def test_a_direct_database_that_is_another_one_is_noticed(field, ledger, database_url):
    elsewhere = database_url.rpartition("/")[0] + "/postgres"
    environ = {"GROUND_DIRECT": elsewhere}
    process = field.ready(top={"DIRECT_DATABASE": "direct"}, environ=environ)
    until(lambda: "wake-up notifications do not arrive" in process.log)
    assert field.stop(process) == [0]
