"""Checks of a MySQL or MariaDB database that stores jobs."""

from collections.abc import Iterator
from typing import Any, Final

from django.core import checks

from backwave_django.checks.tables import get_backwave_table_names
from backwave_django.store.backends import DATABASES
from backwave_django.store.backends.mysql.connection import find_isolation_error

#: The first mysqlclient that sends many UPDATEs in one round trip.
MIN_MYSQLCLIENT_VERSION: Final = (2, 3)
#: The key is ``mysql_is_mariadb``. Before 10.11.5, MariaDB sorts job IDs in another order.
MIN_SERVER_VERSION: Final = {False: (8, 4), True: (10, 11, 5)}
#: An outcome has an output of up to 1 MiB, which escapes can double, and a traceback.
_MIN_PACKET_BYTES: Final = 4 * 1024 * 1024
_SELECT_LIMIT_VARIABLE: Final = "sql_select_limit"
#: The values that show a cluster in which several servers may accept writes.
_MULTI_PRIMARY_VARIABLES: Final = {"wsrep_on": "ON", "group_replication_single_primary_mode": "OFF"}
#: This finds nothing until the migrations have created ``backwave_lock``.
_SELECT_TABLE_ENGINES_AND_COLLATIONS: Final = """
SELECT table_name, engine, table_collation FROM information_schema.tables
WHERE table_schema = DATABASE() AND table_name LIKE 'backwave%' AND EXISTS (
  SELECT 1 FROM information_schema.tables
  WHERE table_schema = DATABASE() AND table_name = 'backwave_lock')
"""


def check_mysql_settings(connection: Any) -> Iterator[checks.CheckMessage]:
    """Yield the errors of the driver and of ``DATABASES``. Opens no connection."""
    driver = connection.Database
    if driver.__name__ != "MySQLdb" or driver.version_info < MIN_MYSQLCLIENT_VERSION:
        yield checks.Error(
            f'DATABASES["{connection.alias}"] does not use mysqlclient 2.3 or newer.',
            hint="Run: pip install 'backwave-django[mysql]'. Remove any install_as_MySQLdb().",
            id="backwave.E061",
        )
    if problem := DATABASES["mysql"].find_settings_error(connection):
        yield checks.Error(problem.problem, hint=problem.hint, id="backwave.E062")


def check_mysql_server(connection: Any) -> Iterator[checks.CheckMessage]:
    """Yield the errors of the server's version and settings, and of our tables."""
    if "tidb" in connection.mysql_server_info.lower():
        yield checks.Error(
            "TiDB takes no lock for SKIP LOCKED, so two pumps could run the same job.",
            hint='Set BACKWAVE["DATABASE"] to an alias for PostgreSQL, MySQL or MariaDB.',
            id="backwave.E077",
        )
        return
    if connection.mysql_version < MIN_SERVER_VERSION[connection.mysql_is_mariadb]:
        yield checks.Error(
            f"{connection.display_name} {connection.mysql_server_info} is too old for Backwave.",
            hint="Use MySQL 8.4 or MariaDB 10.11.5, or a newer version.",
            id="backwave.E063",
        )
        return
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT @@default_storage_engine, @@innodb_default_row_format, @@max_allowed_packet,"
            " @@log_bin, @@binlog_format, @@sql_safe_updates, @@sql_mode"
        )
        engine, row_format, max_packet, has_binlog, binlog_format, has_safe_updates, sql_mode = (
            cursor.fetchone()
        )
        cursor.execute(_SELECT_TABLE_ENGINES_AND_COLLATIONS)
        tables = cursor.fetchall()
    is_already_reported = DATABASES["mysql"].find_settings_error(connection) is not None
    if not is_already_reported and (problem := find_isolation_error(connection)):
        yield checks.Error(problem.problem, hint=problem.hint, id="backwave.E062")
    is_violated_by_requirement = {
        "default_storage_engine = InnoDB": engine != "InnoDB",
        "innodb_default_row_format = dynamic": row_format.lower() != "dynamic",
        "sql_safe_updates = OFF": has_safe_updates,
        "sql_mode without EMPTY_STRING_IS_NULL": "EMPTY_STRING_IS_NULL" in sql_mode,
        "max_allowed_packet = 16M": max_packet < _MIN_PACKET_BYTES,
        "binlog_format = ROW": has_binlog and binlog_format == "STATEMENT",
    }
    violated = [setting for setting, is_unmet in is_violated_by_requirement.items() if is_unmet]
    for setting in violated:
        yield checks.Error(
            f"The server's {setting.split()[0]} is not compatible with Backwave.",
            hint=f"Set {setting} on the server.",
            id="backwave.E064",
        )
    yield from _check_risky_server_variables(connection)
    collation = DATABASES["mysql"].exact_collation(connection)
    for table, *engine_and_collation in tables:
        if table in get_backwave_table_names() and engine_and_collation != ["InnoDB", collation]:
            yield checks.Error(
                f"Table {table} has a different engine or collation from the one that its "
                "migration set.",
                hint=f"Run: ALTER TABLE {table} ENGINE = InnoDB, CONVERT TO CHARSET utf8mb4 "
                f"COLLATE {collation}",
                id="backwave.E065",
            )


def _check_risky_server_variables(connection: Any) -> Iterator[checks.CheckMessage]:
    with connection.cursor() as cursor:
        cursor.execute(
            "SHOW VARIABLES WHERE Variable_name IN %s",
            [(_SELECT_LIMIT_VARIABLE, *_MULTI_PRIMARY_VARIABLES)],
        )
        variables = dict(cursor.fetchall())
    # Without a limit, the variable has a huge value.
    if int(variables[_SELECT_LIMIT_VARIABLE]) < 2**63:
        yield checks.Warning(
            "sql_select_limit truncates query results.",
            hint="Remove that setting.",
            id="backwave.W063",
        )
    if _MULTI_PRIMARY_VARIABLES.items() & variables.items():
        yield checks.Warning(
            "The database may have several primaries, which do not share job locks.",
            hint="Send all writes to one server, and then silence this check.",
            id="backwave.W064",
        )
