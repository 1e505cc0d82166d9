"""Ways to leave state behind in a MySQL or MariaDB session, and a snapshot that detects it."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from django.contrib.auth.models import Group
from django.db import DatabaseError, connection, transaction

#: Outlives the attempt that puts something here.
LEAKED_OBJECTS: list[Any] = []
#: Each session has a lock of its own, so that none waits for another.
_LOCK = "CONCAT('left behind by ', CONNECTION_ID())"
_VARIABLES = (
    *("autocommit", "sql_mode", "time_zone", "foreign_key_checks", "sql_select_limit"),
    *("wait_timeout", "innodb_lock_wait_timeout", "sql_auto_is_null", "collation_connection"),
    *("character_set_client", "character_set_results", "transaction_isolation", "tx_isolation"),
    *("transaction_read_only", "tx_read_only"),
)
#: In a clean session, some of these queries fail.
QUERIES = {
    "variables": f"SHOW VARIABLES WHERE variable_name IN {_VARIABLES}",
    "user variable": "SELECT CAST(@left_behind AS char)",
    "database": "SELECT DATABASE()",
    "named lock": f"SELECT IS_USED_LOCK({_LOCK})",
    "temporary table": "SELECT count(*) FROM left_behind",
    "prepared": "EXECUTE left_behind",
    "table that was not locked": "SELECT 1 FROM auth_permission WHERE 0",
    "uncommitted rows": "SELECT name FROM auth_group",
    "text": "SELECT HEX('é🌊'), '🌊'",
}


def raw_connection_of_attempt() -> Any:
    """Return the mysqlclient connection of the attempt."""
    connection.ensure_connection()
    return connection.connection


def job_running_sql(*statements: str) -> Callable[[], None]:
    """Return a job function that runs statements."""

    def job_function() -> None:
        with connection.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)

    return job_function


def connection_number() -> int:
    """Return the session's connection ID."""
    return int(raw_connection_of_attempt().thread_id())


def snapshot_session() -> dict[str, Any]:
    """Return all the session state that one attempt could leak to the next."""
    server = raw_connection_of_attempt()
    state: dict[str, Any] = {
        "connection": [
            connection.in_atomic_block,
            connection.get_autocommit(),
            len(connection.execute_wrappers),
        ],
        "mysqlclient": [str(server.cursorclass), server.encoding, server.character_set_name()],
    }
    return state | {name: _rows_or_error_number(query) for name, query in QUERIES.items()}


def _rows_or_error_number(query: str) -> Any:
    # Not through Django, whose errors would go on holding the session, so that it is not kept.
    try:
        with raw_connection_of_attempt().cursor() as cursor:
            cursor.execute(query)
            return [list(row) for row in cursor.fetchall()]
    except raw_connection_of_attempt().Error as error:
        if error.args[0] not in {1100, 1146, 1243}:  # not locked, no table, no statement
            raise
        return error.args[0]


def atomic_not_left() -> None:
    LEAKED_OBJECTS.append(transaction.atomic())
    LEAKED_OBJECTS[-1].__enter__()
    job_running_sql("SET @left_behind = 1")()


def autocommit_off() -> None:
    transaction.set_autocommit(False)
    Group.objects.create(name=f"left open by {connection_number()}")


def open_transaction() -> None:
    job_running_sql("BEGIN")()
    Group.objects.create(name=f"left open by {connection_number()}")


def closed_by_django() -> None:
    raw_connection_of_attempt()
    connection.close()


def unread_result() -> None:
    raw_connection_of_attempt().query("SELECT 1; SELECT 2")


def rows_as_dicts() -> None:
    from MySQLdb.cursors import DictCursor  # noqa: PLC0415 - Other databases need no mysqlclient.

    raw_connection_of_attempt().cursorclass = DictCursor


def execute_wrapper() -> None:
    connection.execute_wrappers.append(print)


def kill_own_session() -> None:
    with suppress(DatabaseError):
        job_running_sql("KILL CONNECTION_ID()")()


STATE_LEAKS: dict[str, Callable[[], None]] = {
    "user variable": job_running_sql("SET @left_behind = 1"),
    "session variables": job_running_sql(
        "SET sql_mode = 'ANSI', time_zone = '+05:45', sql_select_limit = 1"
    ),
    "foreign_key_checks": job_running_sql("SET foreign_key_checks = 0"),
    "isolation level": job_running_sql("SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE"),
    "read-only transactions": job_running_sql("SET SESSION TRANSACTION READ ONLY"),
    "SET autocommit": job_running_sql("SET autocommit = 0"),
    "temporary table": job_running_sql("CREATE TEMPORARY TABLE left_behind (a int)"),
    "named lock": job_running_sql(f"SELECT GET_LOCK({_LOCK}, 0)"),
    "LOCK TABLES": job_running_sql("LOCK TABLES django_content_type READ"),
    "PREPARE": job_running_sql("PREPARE left_behind FROM 'SELECT 1'"),
    "USE": job_running_sql("USE information_schema"),
    "SET NAMES": job_running_sql("SET NAMES latin1"),
    "set_character_set()": lambda: raw_connection_of_attempt().set_character_set("latin1"),
    "open transaction": open_transaction,
    "atomic() not left": atomic_not_left,
    "autocommit off": autocommit_off,
    "result not read": unread_result,
    "connection.close()": closed_by_django,
    "mysqlclient's close()": lambda: raw_connection_of_attempt().close(),
    "cursorclass": rows_as_dicts,
    "execute_wrappers": execute_wrapper,
    "its own session cut": kill_own_session,
}
#: The state that stays in a persistent session, as it does between Django's requests.
KEPT_WITHOUT_RESET = {
    *("user variable", "session variables", "foreign_key_checks", "temporary table"),
    *("named lock", "LOCK TABLES", "PREPARE", "SET NAMES", "atomic() not left"),
}
