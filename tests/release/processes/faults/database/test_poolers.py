"""PgBouncer, which gives another server session to each transaction."""

import json
from contextlib import ExitStack, contextmanager
from functools import partial

import psycopg
import pytest

from backwave_django.models import Job, Lease, Outcome, Pump
from backwave_django.store.backends.postgresql.endpoints import has_dedicated_session
from testproject.devpgbouncer import POOL_SIZE
from tests.release.processes.app import jobs as field_jobs
from tests.release.processes.faults import jobs
from tests.release.processes.faults.final_checks import TimeBounds
from tests.release.processes.faults.seeding import count_scheduled_jobs, schedule_every_second
from tests.release.processes.faults.servers import count_sessions, fetch
from tests.support.store.poolers import (
    pooler,  # noqa: F401 - a fixture
    start_pooler,  # noqa: F401 - a fixture
)
from tests.support.waiting import until

pytestmark = pytest.mark.database("postgresql")

#: What Django needs behind such a pooler, and what ``docs/how-to/operate/databases.md`` says.
ADVISED = {"DISABLE_SERVER_SIDE_CURSORS": True}
#: So that only a hint can be what woke a pump.
HINTED = {"POLL_INTERVAL": 600, "LEASE_DURATION": 60, "HEARTBEAT_INTERVAL": 19}
SETUPS = {
    "unconfigured": {},
    "as advised": {"top": {"DIRECT_DATABASE": "direct"}, "database": ADVISED},
    "wrongly called direct": {"top": {"DIRECT_DATABASE": "default"}},
}
COMMANDS = (
    "backwave_status",
    "backwave_metrics",
    "backwave_failures",
    "migrate",
    "backwave_pause --all",
    "backwave_resume --all",
    "backwave_limit --key vendor 3",
    "backwave_cancel --state scheduled",
    "backwave_requeue --state cancelled",
    "backwave_delete --state succeeded --dry-run",
    "backwave_delete --search customer --dry-run",
    "backwave_purge",
)
#: What a site and its operators do. It needs a running pump.
PUBLIC_API = f"""
import backwave_django as backwave
from django.core.management import call_command
from django.db import transaction
from tests.release.processes.app.jobs import noop

with transaction.atomic():
    first = noop.options(unique="of the site", if_duplicate="reject").enqueue()
    second = noop.options(after=first).enqueue()
second.wait(60)
later = noop.options(delay=3600).enqueue()
later.explain()
later.cancel(actor="the site")
noop.options(delay=3600).enqueue_many([()] * 10)
backwave.save_schedule("of the site", every=3600, job=noop.s())
for line in {COMMANDS!r}:
    call_command(*line.split())
"""


@contextmanager
def whole_pool(pooler):  # noqa: F811 - a fixture
    """Hold each of the pooler's server sessions in a transaction."""
    with ExitStack() as stack:
        clients = [
            stack.enter_context(psycopg.connect(pooler.url, prepare_threshold=None))
            for _ in range(POOL_SIZE)
        ]
        for client in clients:
            client.execute("SELECT 1")
        yield clients


def session_states(pooler):  # noqa: F811 - a fixture
    """Return all that the site could inherit from the pooler's sessions."""
    state = """
        SELECT name || '=' || setting FROM pg_settings WHERE source = 'session' AND setting <> ''
          AND name NOT IN ('client_encoding', 'TimeZone')  -- PgBouncer sets these for each client
          AND name NOT IN ('transaction_isolation', 'transaction_read_only')  -- BEGIN resets these
        UNION ALL SELECT 'LISTEN ' || pg_listening_channels()
        UNION ALL SELECT statement FROM pg_prepared_statements
        UNION ALL SELECT statement FROM pg_cursors WHERE is_holdable
        UNION ALL SELECT 'lock' FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()
    """
    with whole_pool(pooler) as clients:
        return {line for client in clients for (line,) in client.execute(state)}


@pytest.mark.long
def test_all_works_through_a_pooler_with_hints_past_it(
    runner,
    ledger,
    assert_healthy,
    pooler,  # noqa: F811 - a fixture
    database_url,
):
    schedule_every_second()
    process = runner.start_pump_and_wait(
        top={"DIRECT_DATABASE": "direct"},
        database=ADVISED,
        environ={"DATABASE_URL": pooler.url, "GROUND_DIRECT": database_url},
        POOL_SIZE=8,
        **HINTED,
    )
    until(lambda: any(name.startswith("backwave:hints") for name in count_sessions()))
    parent = field_jobs.until.enqueue(str(runner.gate))
    child = field_jobs.noop.options(after=parent).enqueue()
    limited = field_jobs.noop.options(unique="only", if_duplicate="allow_after_failure").enqueue()
    jobs.work.enqueue_many([(0.01,)] * 150)
    until(lambda: limited.refresh().state == "succeeded")
    runner.open_gate()
    until(lambda: child.refresh().state == "succeeded")
    until(lambda: Job.objects.filter(state="succeeded", schedule=None).count() == 153)
    made = count_scheduled_jobs()
    until(lambda: count_scheduled_jobs() > made)
    assert_healthy(TimeBounds(lease=HINTED["LEASE_DURATION"]))
    # Before the shutdown, which may release a run of the schedule that was just claimed.
    assert not Outcome.objects.exclude(kind="succeeded").exists()
    assert runner.stop(process) == [0]
    assert "wake-up notifications do not arrive" not in process.log
    assert "database call failed" not in process.log


def test_without_a_way_past_the_pooler_a_warning_says_what_is_off(
    runner,
    ledger,
    assert_healthy,
    pooler,  # noqa: F811 - a fixture
):
    process = runner.start_pump_and_wait(database=ADVISED, environ={"DATABASE_URL": pooler.url})
    handle = field_jobs.noop.enqueue()
    until(lambda: handle.refresh().state == "succeeded")
    assert_healthy()
    assert runner.stop(process) == [0]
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
def test_the_site_inherits_nothing_from_pumps(
    runner,
    start_pooler,  # noqa: F811 - a fixture
    database_url,
    *,
    setup,
    prepares,
):
    pooler = start_pooler(prepares=prepares)  # noqa: F811 - a fixture
    environ = {"DATABASE_URL": pooler.url, "GROUND_DIRECT": database_url}
    process = runner.start_pump_and_wait(environ=environ, **SETUPS[setup], LEASE_DURATION=60)
    assert session_states(pooler) == set()
    jobs.work.enqueue_many([(0,)] * 20)
    field_jobs.noop.options(unique="only", if_duplicate="allow_after_failure").enqueue()
    field_jobs.apart.enqueue()
    until(lambda: Job.objects.filter(state="succeeded").count() == 22)
    if setup != "as advised":
        until(lambda: "polling only" in process.log)
    assert runner.stop(process) == [0]
    assert session_states(pooler) == set()
    assert "database call failed" not in process.log


@pytest.mark.long
@pytest.mark.parametrize("prepares", [False, True])
@pytest.mark.parametrize("setup", ["unconfigured", "as advised"])
def test_the_site_inherits_nothing_from_commands_and_the_public_api(
    runner,
    start_pooler,  # noqa: F811 - a fixture
    database_url,
    *,
    setup,
    prepares,
):
    # In turn, so that no two transactions in a row get the same session.
    pooler = start_pooler(prepares=prepares, settings="server_round_robin = 1")  # noqa: F811 - a fixture
    assert session_states(pooler) == set()
    pump = runner.start_pump_and_wait(LEASE_DURATION=60)
    environ = {
        "DATABASE_URL": pooler.url,
        "GROUND_DIRECT": database_url,
        "GROUND_DATABASE": json.dumps(SETUPS[setup].get("database", {})),
        "FIELD_BACKWAVE": json.dumps(SETUPS[setup].get("top", {})),
    }
    site = runner.manage("shell", "-c", PUBLIC_API, environ=environ)
    assert site.wait() == 0, site.log
    assert runner.stop(pump) == [0]
    assert session_states(pooler) == set()


@pytest.mark.long
@pytest.mark.parametrize("is_stated", [True, False])
def test_pumps_use_their_sessions_behind_session_mode_or_say_why_not(
    runner,
    start_pooler,  # noqa: F811 - a fixture
    is_stated,
):
    pooler = start_pooler(mode="session", settings="default_pool_size = 20")  # noqa: F811 - a fixture
    top = {"DIRECT_DATABASE": "default"} if is_stated else {"HINTS": False}
    polling = HINTED if is_stated else {}
    process = runner.start_pump_and_wait(top=top, environ={"DATABASE_URL": pooler.url}, **polling)
    for _ in range(2):
        handle = field_jobs.noop.enqueue()
        until(lambda handle=handle: handle.refresh().state == "succeeded")
    # A pump has its name between transactions only if it has made its settings for the session.
    names = fetch("SELECT application_name FROM pg_stat_activity WHERE state = 'idle'")
    assert ((f"backwave:field:{process.pid}",) in names) is is_stated
    keepalive = field_jobs.read_setting_apart.enqueue("tcp_keepalives_idle")
    until(lambda: keepalive.refresh().state == "succeeded")
    assert (keepalive.output == "30") is is_stated
    assert runner.stop(process) == [0]
    assert ('set BACKWAVE["DIRECT_DATABASE"]' in process.log) is not is_stated


@pytest.mark.parametrize("in_turn", [0, 1])
@pytest.mark.not_on_pool("starts no worker")
def test_two_clients_that_have_a_session_each_notice_transaction_mode(start_pooler, in_turn):  # noqa: F811 - a fixture
    pooler = start_pooler(settings=f"server_round_robin = {in_turn}")  # noqa: F811 - a fixture
    connect = partial(psycopg.connect, pooler.url, autocommit=True, prepare_threshold=None)
    with connect() as first, connect() as second:
        with second.transaction():
            first.execute("SELECT 1")
        assert not has_dedicated_session(first, other=second)


def fill_the_pool(runner, pooler):  # noqa: F811 - a fixture
    """Start a pump with more jobs than ``POOL_SIZE``, which each keep a transaction open."""
    jobs.hold_lock.enqueue_many([(f"job {n}", str(runner.gate)) for n in range(POOL_SIZE + 2)])
    environ = {"DATABASE_URL": pooler.url}
    return runner.start_pump_and_wait(environ=environ, database=ADVISED, POOL_SIZE=POOL_SIZE + 2)


@pytest.mark.long
def test_a_pump_whose_jobs_fill_the_pool_says_so(runner, pooler):  # noqa: F811 - a fixture
    process = fill_the_pool(runner, pooler)
    until(lambda: "the pooler may have no free connection" in process.log, seconds=30)


@pytest.mark.long
def test_with_a_pool_as_large_as_advised_each_job_starts_once(runner, ledger, start_pooler):  # noqa: F811 - a fixture
    process = fill_the_pool(runner, start_pooler(settings=f"default_pool_size = {POOL_SIZE + 3}"))
    until(lambda: len(ledger.of("holds")) == POOL_SIZE + 2)
    first_end = max(Lease.objects.values_list("expires_at", flat=True))
    until(lambda: Pump.objects.filter(seen_at__gt=first_end).exists())
    runner.open_gate()
    until(lambda: Job.objects.filter(state="succeeded").count() == POOL_SIZE + 2)
    assert runner.stop(process) == [0]
    assert len(ledger.of("start")) == POOL_SIZE + 2


@pytest.mark.long
def test_a_direct_database_that_is_another_one_is_noticed(runner, ledger, database_url):
    elsewhere = database_url.rpartition("/")[0] + "/postgres"
    environ = {"GROUND_DIRECT": elsewhere}
    process = runner.start_pump_and_wait(top={"DIRECT_DATABASE": "direct"}, environ=environ)
    until(lambda: "wake-up notifications do not arrive" in process.log)
    assert runner.stop(process) == [0]


def test_djangos_pool_resets_no_session_behind_the_pooler(runner, start_pooler):  # noqa: F811 - a fixture
    pooler = start_pooler(connect_query="SET statement_timeout = 12345")  # noqa: F811 - a fixture
    handles = [jobs.query.enqueue() for _ in range(3)]
    pump = runner.start_pump(
        "--drain",
        database={**ADVISED, "OPTIONS": {"pool": True}, "CONN_MAX_AGE": 0},
        environ={"DATABASE_URL": pooler.url},
    )
    assert pump.wait() == 0
    assert {handle.refresh().state for handle in handles} == {"succeeded"}
    with whole_pool(pooler) as clients:
        timeouts = {client.execute("SHOW statement_timeout").fetchone() for client in clients}
    assert timeouts == {("12345ms",)}
