"""Settings of real databases that put a guarantee at risk."""

import subprocess
import sys
from contextlib import closing
from io import StringIO

import psycopg
import pytest
from django.core.management import CommandError, call_command
from django.db import connection, connections
from django.db.backends.signals import connection_created

from backwave_django.checks.databases import check_guarantees_hold
from backwave_django.core.groups import PumpStopConditions
from backwave_django.models import Pump
from backwave_django.pumps.node.server_checks import warn_of_server_settings
from tests.support.checks import ERROR_IDS
from tests.support.pumps.running import RunningNode

pytestmark = pytest.mark.django_db(transaction=True)


def case(vendor, *values):
    return pytest.param(*values, marks=pytest.mark.database(vendor), id=values[0])


def output_of(*command, **options):
    output = StringIO()
    call_command(*command, stdout=output, stderr=output, **options)
    return output.getvalue()


@pytest.fixture
def execute(settings):
    """Return a function that runs a statement now, and another one after the test."""
    settings.SILENCED_SYSTEM_CHECKS = ERROR_IDS
    undoing = []

    def run(statement, undo=None):
        connection.cursor().execute(statement)
        undoing.append(undo)

    yield run
    for statement in filter(None, undoing):
        connection.cursor().execute(statement)
    connection.close()


@pytest.mark.parametrize(
    ("statement", "undo", "check_id", "named"),
    [
        case(
            "postgresql",
            "SET synchronous_commit = off",
            None,
            "backwave.W090",
            "synchronous_commit = off",
        ),
        case(
            "postgresql",
            "SET zero_damaged_pages = on",
            None,
            "backwave.W091",
            "zero_damaged_pages = on",
        ),
        case(
            "postgresql",
            "SET default_transaction_isolation = 'repeatable read'",
            None,
            "backwave.W092",
            "default_transaction_isolation = repeatable read",
        ),
        case(
            "postgresql",
            "SET default_transaction_isolation = serializable",
            None,
            "backwave.W092",
            "default_transaction_isolation = serializable",
        ),
        case(
            "postgresql",
            "ALTER TABLE backwave_lease SET UNLOGGED",
            "ALTER TABLE backwave_lease SET LOGGED",
            "backwave.W093",
            "backwave_lease",
        ),
        case(
            "mysql",
            "SET GLOBAL innodb_flush_log_at_trx_commit = 0",
            "SET GLOBAL innodb_flush_log_at_trx_commit = 2",
            "backwave.W090",
            "innodb_flush_log_at_trx_commit = 0",
        ),
        case(
            "sqlite", "PRAGMA synchronous = NORMAL", None, "backwave.W090", "synchronous = normal"
        ),
        case("sqlite", "PRAGMA synchronous = OFF", None, "backwave.W091", "synchronous = off"),
    ],
)
def test_the_doctor_and_the_startup_name_the_setting(
    statement, undo, check_id, named, *, execute, caplog
):
    execute(statement, undo)

    def repeat(connection, **_kwargs):  # The doctor opens a connection of its own.
        if undo is None:
            connection.cursor().execute(statement)

    connection_created.connect(repeat)
    try:
        doctor = output_of("backwave_doctor")
    finally:
        connection_created.disconnect(repeat)
    warn_of_server_settings(using="default")
    startup = output_of("runpumps", "--dry-run", skip_checks=False)
    assert named in doctor
    for output in (startup, caplog.text):
        assert any(check_id in line and named in line for line in output.splitlines())


@pytest.mark.database("postgresql")
def test_an_unlogged_table_of_the_project_is_no_risk_to_jobs(execute):
    execute("CREATE UNLOGGED TABLE backwave_reports_cache ()", "DROP TABLE backwave_reports_cache")
    found = check_guarantees_hold(databases=["default"])
    assert "backwave.W093" not in [message.id for message in found]


@pytest.mark.database("sqlite")
def test_a_silenced_warning_is_left_out(execute, settings):
    execute("PRAGMA synchronous = NORMAL")
    settings.SILENCED_SYSTEM_CHECKS = [*ERROR_IDS, "backwave.W090"]
    assert "synchronous" not in output_of("backwave_doctor")


@pytest.mark.database("sqlite")
@pytest.mark.parametrize(
    ("query", "pragma", "expected"),
    [
        ("", "journal_mode = WAL", []),
        ("", "journal_mode = OFF", ["backwave.W091"]),
        ("", "journal_mode = MEMORY", ["backwave.W091"]),
        ("nolock=1", "journal_mode = DELETE", ["backwave.W091"]),
        ("", "read_uncommitted = 1", []),
        ("cache=shared", "read_uncommitted = 1", ["backwave.W092"]),
    ],
)
def test_options_of_sqlite(query, pragma, expected, tmp_path):
    original, other = connections["default"], connection.copy()
    other.settings_dict["NAME"] = f"file:{tmp_path}/db?{query}"
    other.settings_dict["OPTIONS"] = {"init_command": f"PRAGMA {pragma}"}
    connections["default"] = other
    try:
        with closing(other):
            found = check_guarantees_hold(databases=["default"])
    finally:
        connections["default"] = original
    assert [message.id for message in found] == expected


@pytest.mark.database("postgresql")
def test_the_projects_own_isolation_level_overrides_the_servers(execute, monkeypatch):
    execute("SET default_transaction_isolation = 'repeatable read'")
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], "isolation_level", 2)
    found = check_guarantees_hold(databases=["default"])
    assert "backwave.W092" not in [message.id for message in found]


@pytest.mark.database("postgresql")
@pytest.mark.parametrize("level", ["REPEATABLE_READ", "SERIALIZABLE"])
def test_a_higher_isolation_level_is_a_risk_to_unique_keys(level, monkeypatch):
    options = connection.settings_dict["OPTIONS"]
    monkeypatch.setitem(options, "isolation_level", psycopg.IsolationLevel[level])
    found = {message.id: message.msg for message in check_guarantees_hold(databases=["default"])}
    assert "unique key" in found["backwave.W092"]


@pytest.mark.database("mysql")
def test_a_pump_commits_although_the_server_chains_transactions(execute):
    execute("SET GLOBAL completion_type = CHAIN", "SET GLOBAL completion_type = NO_CHAIN")
    with RunningNode(stop=PumpStopConditions(when_idle=True)) as running:
        assert running.join() == 0
    assert Pump.objects.get().health == "stopped"


@pytest.mark.database("postgresql")
@pytest.mark.slow
def test_an_asynchronous_standby_is_named_at_the_start_and_once_by_the_doctor(
    postgres_server, child_environ
):
    # On the run's own server, the tests in other processes would see this standby too.
    url = postgres_server.create_database("with_standby")

    def manage(*arguments):
        command = [sys.executable, "-m", "django", *arguments]
        environ = child_environ | {"DATABASE_URL": url}
        done = subprocess.run(command, env=environ, capture_output=True, text=True, check=False)
        return done.stdout + done.stderr

    manage("migrate")
    with psycopg.connect(url, replication="true", autocommit=True):
        at_start = manage("runpumps", "--once")
        diagnosis = manage("backwave_doctor")
    assert "backwave.W094" in at_start
    assert diagnosis.count("The standby is asynchronous") == 1
    assert "W094" not in diagnosis


@pytest.mark.database("postgresql")
def test_worker_that_loses_its_connection_between_two_checks_gives_a_short_error(
    database_url, execute
):
    def end_session_after_standby_check(run, sql, *arguments):
        result = run(sql, *arguments)
        if "pg_stat_replication" in sql:
            pid = connection.connection.info.backend_pid
            with psycopg.connect(database_url) as other:
                other.execute("SELECT pg_terminate_backend(%s, 9000)", [pid])
        return result

    with (
        connection.execute_wrapper(end_session_after_standby_check),
        pytest.raises(CommandError, match="Cannot use database 'default'"),
    ):
        output_of("runpumps", drain=True, skip_checks=False)
