"""Ways to leave state behind in a PostgreSQL session, and a snapshot that detects it."""

from collections.abc import Callable
from typing import Any

from django.db import DatabaseError, connection, connections, transaction
from psycopg.rows import dict_row

#: Outlives the attempt that puts something here.
LEAKED_OBJECTS: list[Any] = []


def raw_connection_of_attempt() -> Any:
    """Return the psycopg connection of the attempt."""
    connection.ensure_connection()
    return connection.connection


def job_running_sql(*statements: str) -> Callable[[], None]:
    """Return a job function that runs statements."""

    def job_function() -> None:
        with connection.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)

    return job_function


def pid() -> int:
    """Return the process ID of the session's backend."""
    return int(raw_connection_of_attempt().info.backend_pid)


def snapshot_session() -> dict[str, Any]:
    """Return all the session state that one attempt could leak to the next."""
    connection.ensure_connection()
    server = raw_connection_of_attempt()
    state: dict[str, Any] = {
        "connection": [
            connection.in_atomic_block,
            connection.get_autocommit(),
            len(connection.execute_wrappers),
            getattr(connection, "tenant", None),
            str(vars(connections["default"])["isolation_level"]),
        ],
        "psycopg": [
            str(server.row_factory),
            str(server.read_only),
            str(server.prepare_threshold),
            len(server._notice_handlers),
        ],
        "notifications": len(list(server.notifies(timeout=0))),
    }
    with connection.cursor() as cursor:
        for name, query in QUERIES.items():
            cursor.execute(query)
            state[name] = cursor.fetchall()
    return state


QUERIES = {
    "users": "SELECT session_user, current_user",
    "settings": "SELECT name, setting FROM pg_settings ORDER BY name",
    "temporary tables": "SELECT relname FROM pg_class WHERE relnamespace = pg_my_temp_schema()",
    "locks": "SELECT objid FROM pg_locks JOIN pg_database d ON d.oid = database "
    "WHERE locktype = 'advisory' AND datname = current_database()",
    "channels": "SELECT pg_listening_channels()",
    "prepared": "SELECT name FROM pg_prepared_statements WHERE name NOT LIKE '\\_pg3\\_%'",
    "cursors": "SELECT name FROM pg_cursors WHERE name <> ''",
}


def waiting_notification() -> None:
    job_running_sql("LISTEN rumours", "NOTIFY rumours, 'of the attempt before'")()


def open_copy() -> None:
    # In one transaction, so that a transaction pooler runs both on one session.
    copy = b"CREATE TEMP TABLE copied (a int); COPY copied FROM STDIN"
    connection.ensure_connection()
    raw_connection_of_attempt().pgconn.exec_(copy)


def atomic_not_left() -> None:
    LEAKED_OBJECTS.append(transaction.atomic())
    LEAKED_OBJECTS[-1].__enter__()
    job_running_sql("SET search_path TO pg_catalog")()


def autocommit_off() -> None:
    transaction.set_autocommit(False)
    job_running_sql("SET search_path TO pg_catalog")()


def swallowed_error() -> None:
    with transaction.atomic():
        try:
            job_running_sql("SELECT 1 / 0")()
        except DatabaseError:
            return


def closed_by_django() -> None:
    connection.ensure_connection()
    connection.close()


def closed_by_psycopg() -> None:
    raw_connection_of_attempt().close()


def closed_in_a_transaction() -> None:
    with transaction.atomic():
        job_running_sql("SELECT 1")()
        connection.close()


def rows_as_dicts() -> None:
    raw_connection_of_attempt().row_factory = dict_row


def read_only() -> None:
    raw_connection_of_attempt().read_only = True


def prepare_statements() -> None:
    raw_connection_of_attempt().prepare_threshold = 0
    job_running_sql("SELECT 1", "SELECT 1")()


def notice_handler() -> None:
    raw_connection_of_attempt().add_notice_handler(LEAKED_OBJECTS.append)


def pipeline_not_left() -> None:
    LEAKED_OBJECTS.append(raw_connection_of_attempt().pipeline())
    LEAKED_OBJECTS[-1].__enter__()


def execute_wrapper() -> None:
    connection.execute_wrappers.append(print)


def set_tenant_attribute() -> None:
    setattr(connection, "tenant", "of the attempt before")  # noqa: B010 - it has no such attribute


STATE_LEAKS: dict[str, Callable[[], None]] = {
    "temporary table": job_running_sql("CREATE TEMP TABLE pg_temp_left (a int)"),
    "search path": job_running_sql("SET search_path TO pg_catalog"),
    "read-only transactions": job_running_sql("SET default_transaction_read_only = on"),
    "time zone": job_running_sql("SET TimeZone = 'Asia/Kathmandu'"),
    "role": job_running_sql("SET ROLE pg_read_all_data"),
    "session authorization": job_running_sql("SET SESSION AUTHORIZATION pg_read_all_data"),
    "statement timeout": job_running_sql("SET statement_timeout = 54321"),
    "advisory lock": job_running_sql("SELECT pg_advisory_lock(4711)"),
    "LISTEN": job_running_sql("LISTEN rumours"),
    "waiting notification": waiting_notification,
    "PREPARE": job_running_sql("PREPARE left_behind AS SELECT 1"),
    "cursor WITH HOLD": job_running_sql("DECLARE left_behind CURSOR WITH HOLD FOR SELECT 1"),
    "open COPY": open_copy,
    "atomic() not left": atomic_not_left,
    "autocommit off": autocommit_off,
    "swallowed error": swallowed_error,
    "connection.close()": closed_by_django,
    "psycopg's close()": closed_by_psycopg,
    "close() in a transaction": closed_in_a_transaction,
    "row_factory": rows_as_dicts,
    "read_only": read_only,
    "prepare_threshold": prepare_statements,
    "notice handler": notice_handler,
    "pipeline not left": pipeline_not_left,
    "execute_wrappers": execute_wrapper,
    "tenant on the connection": set_tenant_attribute,
    "its own session cut": job_running_sql("SELECT pg_terminate_backend(pg_backend_pid())"),
}
#: What stays in the server's session, which a transaction pooler hands to any next client.
KEPT_WITHOUT_RESET = {
    *("temporary table", "search path", "role", "statement timeout", "advisory lock", "LISTEN"),
    *("read-only transactions", "session authorization", "waiting notification", "PREPARE"),
    "cursor WITH HOLD",
}
