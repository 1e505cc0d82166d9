"""A setting that would break a promise gets a check that says what to set."""

import os
import subprocess
import sys

import pytest
from django.core.checks import run_checks
from django.core.management import call_command
from django.core.management.base import SystemCheckError
from django.db import connection, connections

from backwave_django.checks.databases import check_database_server, check_database_settings
from backwave_django.core.errors import ConfigurationError
from backwave_django.store import default_store
from testproject.devmysql import PROGRAMS, PrivateMySQL
from tests.support.store.mysql_sessions import sql

pytestmark = [pytest.mark.database("mysql"), pytest.mark.django_db(transaction=True)]


def hints(messages):
    return [(message.id, message.hint) for message in messages]


def test_new_project_gets_no_message():
    found = run_checks(tags=["models", "database"], databases=["default"])
    assert [message for message in found if not message.is_silenced()] == []
    assert check_database_settings() == []


@pytest.mark.parametrize(
    ("name", "value", "hint"),
    [
        ("OPTIONS", {"isolation_level": "repeatable read"}, 'Remove "isolation_level"'),
        ("OPTIONS", {"isolation_level": None}, 'Remove "isolation_level"'),
        ("OPTIONS", {"charset": "utf8mb3"}, 'Set "charset": "utf8mb4"'),
        ("TIME_ZONE", "Europe/Zurich", 'Remove its "TIME_ZONE"'),
    ],
)
def test_setting_is_refused_by_a_check_and_by_the_store(name, value, hint):
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(connection.settings_dict, name, value)
        (error,) = check_database_settings()
        with pytest.raises(ConfigurationError, match=hint):
            default_store()
    assert (error.id, error.hint.startswith(hint)) == ("backwave.E062", True)


def test_other_driver_is_refused(monkeypatch):
    monkeypatch.setattr(connection.Database, "__name__", "pymysql")
    assert [message.id for message in check_database_settings()] == ["backwave.E061"]


@pytest.mark.parametrize("version", ["8.0.11-TiDB-v8.5.6", "8.4.0-TiDB-v9.0.0"])
def test_tidb_is_refused_by_name(monkeypatch, version):
    monkeypatch.setitem(vars(connections["default"]), "mysql_server_info", version)
    with pytest.raises(SystemCheckError, match=r"E077\) TiDB"):
        call_command("runpumps", "--drain", skip_checks=False)


def test_old_server_is_refused(monkeypatch):
    old = (10, 11, 4) if connection.mysql_is_mariadb else (8, 0, 40)
    monkeypatch.setitem(vars(connections["default"]), "mysql_version", old)
    assert [message.id for message in check_database_server(databases=["default"])] == [
        "backwave.E063"
    ]


@pytest.mark.parametrize(
    ("name", "wrong", "right"),
    [("default_storage_engine", "MyISAM", "InnoDB"), ("sql_safe_updates", "ON", "OFF")],
)
def test_setting_of_the_server_is_refused_and_no_pump_starts(name, wrong, right):
    sql(f"SET {name} = {wrong}")
    found = check_database_server(databases=["default"])
    with pytest.raises(SystemCheckError, match="E064"):
        call_command("runpumps", "--drain", skip_checks=False)
    connection.close()
    assert hints(found) == [("backwave.E064", f"Set {name} = {right} on the server.")]


def test_limit_on_selected_rows_is_warned_of():
    sql("SET sql_select_limit = 1000")
    found = check_database_server(databases=["default"])
    connection.close()
    assert [message.id for message in found] == ["backwave.W063"]


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        ("wsrep_on", "ON", ["backwave.W064"]),
        ("wsrep_on", "OFF", []),
        ("group_replication_single_primary_mode", "OFF", ["backwave.W064"]),
        ("group_replication_single_primary_mode", "ON", []),
    ],
)
def test_several_primaries_are_warned_of(name, value, expected):
    def as_a_cluster(execute, text, values, *rest):
        if text.startswith("SHOW VARIABLES WHERE"):
            assert name in values[0]
            text, values = (
                "SELECT 'sql_select_limit', %s UNION SELECT %s, %s",
                [str(2**64 - 1), name, value],
            )
        return execute(text, values, *rest)

    with connection.execute_wrapper(as_a_cluster):
        assert [message.id for message in check_database_server(databases=["default"])] == expected


def test_mode_that_turns_empty_text_into_null_is_refused():
    if not connection.mysql_is_mariadb:
        pytest.skip("only MariaDB has this mode")
    sql("SET sql_mode = 'STRICT_ALL_TABLES,EMPTY_STRING_IS_NULL'")
    found = check_database_server(databases=["default"])
    connection.close()
    hint = "Set sql_mode without EMPTY_STRING_IS_NULL on the server."
    assert hints(found) == [("backwave.E064", hint)]


def test_old_row_format_is_refused_before_a_table_is_made(need_program):
    # No session can have a row format of its own.
    kind = "mariadb" if connection.mysql_is_mariadb else "mysql"
    need_program(PROGRAMS[kind])
    with PrivateMySQL(kind, settings={"innodb-default-row-format": "compact"}) as server:
        done = subprocess.run(
            [sys.executable, "testproject/manage.py", "migrate"],
            env={**os.environ, "DATABASE_URL": server.create_database("shop")},
            capture_output=True,
            text=True,
            check=False,
        )
    assert (done.returncode, "Applying" in done.stdout) == (1, False)
    assert "Set innodb_default_row_format = dynamic on the server." in done.stderr


def test_changed_table_is_refused_until_its_hint_is_followed():
    sql("ALTER TABLE backwave_queue CONVERT TO CHARSET utf8mb4 COLLATE utf8mb4_general_ci")
    (error,) = check_database_server(databases=["default"])
    sql(error.hint.removeprefix("Run: "))
    assert (error.id, check_database_server(databases=["default"])) == ("backwave.E065", [])
