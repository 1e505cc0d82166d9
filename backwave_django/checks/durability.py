"""Checks of the database settings that put the delivery guarantees at risk.

These only warn. The settings are the project's choice for its own data, and some storage makes them
safe. They are read on Django's connection, so the values of a role or a session count too.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final
from urllib.parse import parse_qsl, urlsplit

from django.core import checks
lazy from django.db.backends.postgresql.psycopg_any import IsolationLevel

from backwave_django.checks.tables import get_backwave_table_names
from backwave_django.conf import get_config
lazy from backwave_django.store.backends.postgresql.endpoints import is_direct_sql
lazy from backwave_django.store.reads.server import has_asynchronous_standby

#: For each setting, its risky values and a safe one.
_Rules = Mapping[str, tuple[set[str], str]]

_LOSES_COMMITS: Final[Mapping[str, _Rules]] = {
    "postgresql": {"synchronous_commit": ({"off"}, "on")},
    "mysql": {"innodb_flush_log_at_trx_commit": ({"0", "2"}, "1")},
    "sqlite": {"synchronous": ({"normal"}, "FULL")},
}
_CORRUPTS: Final[Mapping[str, _Rules]] = {
    "postgresql": {
        "fsync": ({"off"}, "on"),
        "full_page_writes": ({"off"}, "on"),
        "data_sync_retry": ({"on"}, "off"),
        "zero_damaged_pages": ({"on"}, "off"),
        "ignore_checksum_failure": ({"on"}, "off"),
    },
    "mysql": {
        "innodb_doublewrite": ({"off", "detect_only", "fast"}, "ON"),
        "innodb_flush_method": ({"nosync", "littlesync"}, "fsync"),
        "innodb_redo_log_enabled": ({"off"}, "ON"),
    },
    "sqlite": {
        "synchronous": ({"off"}, "FULL"),
        "journal_mode": ({"off", "memory"}, "WAL"),
        "nolock": ({"1", "on", "true", "yes"}, "0"),
        "immutable": ({"1", "on", "true", "yes"}, "0"),
    },
}
_SILENCE_ADVICE: Final = "If you accept the risk, silence this check."
_SELECT_UNLOGGED_TABLES: Final = """
SELECT relname FROM pg_class
WHERE relname::text = ANY(%s) AND relkind = 'r' AND relpersistence = 'u'
  AND pg_table_is_visible(oid) ORDER BY 1
"""
_SELECT_TABLES_UNDER_POLICIES: Final = """
SELECT relname FROM pg_class
WHERE relname::text = ANY(%s) AND relrowsecurity
  AND pg_table_is_visible(oid) AND row_security_active(oid) ORDER BY 1
"""


def warn_of_risky_settings(connection: Any) -> list[checks.CheckMessage]:
    """Report the settings of the jobs' database with which a guarantee does not hold."""
    vendor = connection.vendor
    if vendor not in _LOSES_COMMITS or (vendor == "sqlite" and connection.is_in_memory_db()):
        return []
    values = _read_settings(connection)
    losing = list(_find_risky_settings(values, _LOSES_COMMITS[vendor]))
    # After a crash, InnoDB rolls back the transactions that the binary log lacks.
    if values.get("log_bin") == "on" and values.get("sync_binlog", "1") != "1":
        losing.append((f"sync_binlog = {values['sync_binlog']}", "sync_binlog = 1"))
    return [
        *(_warn_of_lost_commits(*setting) for setting in losing),
        *(_warn_of_corruption(*risk) for risk in _find_risky_settings(values, _CORRUPTS[vendor])),
        *(_check_postgresql(connection, values) if vendor == "postgresql" else ()),
        *(_check_pooler(connection, values) if vendor == "postgresql" else ()),
        *(_check_sqlite_isolation(values) if vendor == "sqlite" else ()),
    ]


def _read_settings(connection: Any) -> dict[str, str]:
    """Return the database's settings by name, all in lower case."""
    with connection.cursor() as cursor:
        if connection.vendor == "sqlite":
            rows = _read_sqlite_settings(cursor, str(connection.settings_dict["NAME"]))
        elif connection.vendor == "postgresql":
            cursor.execute("SELECT name, setting FROM pg_settings")
            rows = cursor.fetchall()
        else:
            cursor.execute("SHOW VARIABLES")
            rows = list(cursor.fetchall())
            cursor.execute("SHOW GLOBAL STATUS LIKE 'Innodb_redo_log_enabled'")
            rows += cursor.fetchall()
    return {name.lower(): str(value).lower() for name, value in rows}


def _read_sqlite_settings(cursor: Any, name: str) -> list[tuple[str, object]]:
    cursor.execute("SELECT * FROM pragma_synchronous, pragma_journal_mode, pragma_read_uncommitted")
    synchronous, journal_mode, read_uncommitted = cursor.fetchone()
    return [
        # Options such as nolock are in the query string of a file: URI.
        *(parse_qsl(urlsplit(name).query) if name.startswith("file:") else ()),
        ("synchronous", {0: "off", 1: "normal"}.get(synchronous, "full")),
        ("journal_mode", journal_mode),
        ("read_uncommitted", read_uncommitted),
    ]


def _find_risky_settings(values: Mapping[str, str], rules: _Rules) -> Iterator[tuple[str, str]]:
    """Yield each risky setting as it is, and as it would be safe."""
    for name, (risky_values, safe_value) in rules.items():
        if values.get(name) in risky_values:
            yield f"{name} = {values[name]}", f"{name} = {safe_value}"


def _warn_of_lost_commits(setting: str, safe_setting: str) -> checks.Warning:
    return checks.Warning(
        f"The database has {setting}, so a crash or power failure can lose its latest commits. "
        "Jobs then disappear or run again, even with at_most_once.",
        hint=f"Set {safe_setting}. {_SILENCE_ADVICE}",
        id="backwave.W090",
    )


def _warn_of_corruption(setting: str, safe_setting: str) -> checks.Warning:
    return checks.Warning(
        f"The database has {setting}, so a crash or a storage error can corrupt it. Any job may "
        "then disappear or run again, even with at_most_once.",
        hint=f"Set {safe_setting}. {_SILENCE_ADVICE}",
        id="backwave.W091",
    )


def _warn_of_isolation(setting: str, risk: str, hint: str) -> checks.Warning:
    return checks.Warning(f"The database has {setting}, so {risk}.", hint=hint, id="backwave.W092")


def _check_postgresql(connection: Any, values: Mapping[str, str]) -> Iterator[checks.Warning]:
    with connection.cursor() as cursor:
        cursor.execute(_SELECT_UNLOGGED_TABLES, [list(get_backwave_table_names())])
        unlogged = [table for (table,) in cursor.fetchall()]
    if unlogged:
        yield checks.Warning(
            f"A crash or failover empties these unlogged tables, and jobs then disappear or run "
            f"again: {', '.join(unlogged)}.",
            hint=f"For each table, run: ALTER TABLE {unlogged[0]} SET LOGGED",
            id="backwave.W093",
        )
    yield from _check_row_security(connection)
    yield from _check_postgresql_isolation(connection, values)
    if has_asynchronous_standby():
        yield checks.Warning(
            "With these synchronous_standby_names and synchronous_commit, the standby is "
            "asynchronous. A failover to it can lose jobs, or run them twice.",
            hint="If it may take over, make it synchronous. Otherwise, silence this check.",
            id="backwave.W094",
        )


def _check_row_security(connection: Any) -> Iterator[checks.Warning]:
    with connection.cursor() as cursor:
        cursor.execute(_SELECT_TABLES_UNDER_POLICIES, [list(get_backwave_table_names())])
        tables = [table for (table,) in cursor.fetchall()]
    if tables:
        yield checks.Warning(
            "Row-level security applies to this database role, so workers may see no jobs and run "
            f"nothing, without an error. It is enabled on these tables: {', '.join(tables)}.",
            hint=f"For each table, run: ALTER TABLE {tables[0]} DISABLE ROW LEVEL SECURITY. Or "
            "give the workers' role BYPASSRLS. If your policies let that role read and write all "
            "rows, silence this check.",
            id="backwave.W098",
        )


def _check_pooler(connection: Any, values: Mapping[str, str]) -> Iterator[checks.Info]:
    """Report a pooler behind which the server would go on with a killed worker's statement.

    The message also warns that ``CANCEL_SQL`` can crash an old PgBouncer. So turning that setting
    off ends the message, and so does an interval at which the server checks for its client.
    """
    # With an interval of 0, the server does not check for a vanished client during a statement.
    never_checks_client = values.get("client_connection_check_interval") == "0"
    is_named_direct = get_config().direct_database == connection.alias
    if (
        get_config().cancel_sql
        and never_checks_client
        and not is_named_direct
        and is_behind_pooler(connection)
    ):
        yield checks.Info(
            "Behind this pooler, the running statement of a killed worker continues, and may "
            "commit after its job has started again.",
            hint="Use PgBouncer 1.21 or later, or set CANCEL_SQL to False, because a job's timeout "
            "can crash older versions. To end a killed worker's statements, run: "
            "ALTER ROLE CURRENT_USER SET client_connection_check_interval = '1s'",
            id="backwave.I096",
        )


def is_behind_pooler(connection: Any) -> bool:
    """Return whether a PostgreSQL connection goes through a pooler.

    This uses Django's cursor, because callers expect Django's errors in an outage.
    """
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT {is_direct_sql(connection.connection)}")
        return not cursor.fetchone()[0]


def _check_postgresql_isolation(
    connection: Any, values: Mapping[str, str]
) -> Iterator[checks.Warning]:
    setting = "default_transaction_isolation"
    level = values.get("default_transaction_isolation")
    if number := connection.settings_dict["OPTIONS"].get("isolation_level"):
        setting = "isolation_level"
        level = IsolationLevel(number).name.lower().replace("_", " ")
    if level in {"repeatable read", "serializable"}:
        yield _warn_of_isolation(
            f"{setting} = {level}",
            "atomic jobs that last longer than one heartbeat cannot commit, and a transaction can "
            "enqueue a unique key again if its job was enqueued and finished in the meantime",
            'Set "isolation_level" to READ_COMMITTED in the OPTIONS of '
            f'DATABASES["{connection.alias}"]. If no job is atomic, and no transaction enqueues a '
            "unique job, silence this check.",
        )


def _check_sqlite_isolation(values: Mapping[str, str]) -> Iterator[checks.Warning]:
    if values["read_uncommitted"] == "1" and values.get("cache") == "shared":
        yield _warn_of_isolation(
            "read_uncommitted = 1",
            "jobs and their outcomes are visible before they are committed",
            "Remove that pragma, or cache=shared.",
        )
