"""The state of the database server: its mode, its standbys, its limits and its oldest snapshot."""

from datetime import timedelta
from typing import Any, Final, NamedTuple

from backwave_django.store.opening import connection

_SELECT_IS_READ_ONLY: Final = {
    "postgresql": "SELECT pg_is_in_recovery()"
    " OR current_setting('default_transaction_read_only')::boolean",
    "mysql": "SELECT CONCAT(@@global.read_only) NOT IN ('0', 'OFF')",
    "sqlite": "PRAGMA query_only",
}
# Only privileged users see a standby's sync_state. Backups and logical replicas never take over.
_SELECT_ASYNCHRONOUS_STANDBYS: Final = """
SELECT 1 FROM pg_stat_replication r
WHERE r.application_name !~ '^(pg_basebackup|pg_receivewal|barman)' AND NOT EXISTS (
    SELECT 1 FROM pg_replication_slots s WHERE s.active_pid = r.pid AND s.slot_type = 'logical')
  AND (current_setting('synchronous_standby_names') = ''
    OR current_setting('synchronous_commit') IN ('off', 'local'))
"""
_SELECT_CONNECTION_LIMIT: Final = """
SELECT 'max_connections', current_setting('max_connections')::int
  - current_setting('superuser_reserved_connections')::int
UNION ALL SELECT 'the role''s CONNECTION LIMIT', rolconnlimit FROM pg_roles
  WHERE rolname = session_user AND rolconnlimit >= 0 AND NOT rolsuper
UNION ALL SELECT 'the database''s CONNECTION LIMIT', datconnlimit FROM pg_database
  WHERE datname = current_database() AND datconnlimit >= 0
ORDER BY 2 LIMIT 1
"""
# Without pg_read_all_stats, the times of other roles' sessions are NULL, but their xmin is not.
_SELECT_OLDEST_SNAPSHOT: Final = """
SELECT pid, usename, application_name, clock_timestamp() - xact_start,
  GREATEST(age(backend_xmin), age(backend_xid))
FROM pg_stat_activity
WHERE datname = current_database() AND pid <> pg_backend_pid() AND usename IS NOT NULL
  AND (backend_xmin IS NOT NULL OR backend_xid IS NOT NULL)
ORDER BY 5 DESC, 4 DESC NULLS LAST LIMIT 1
"""


class ConnectionLimit(NamedTuple):
    """A limit on the number of database connections.

    ``name`` says which of the server's limits it is.
    """

    name: str
    connections: int


class OpenTransaction(NamedTuple):
    """The open transaction of a database session.

    ``later_writes`` counts the write transactions since it began.
    """

    pid: int
    role: str
    application: str
    open_for: timedelta | None
    later_writes: int


def is_read_only() -> bool:
    """Return whether the server refuses writes, as a replica does."""
    return _fetch_boolean(_SELECT_IS_READ_ONLY[connection().vendor])


def has_asynchronous_standby() -> bool:
    """Return whether PostgreSQL has a standby, and confirms commits without waiting for one."""
    return connection().vendor == "postgresql" and _fetch_boolean(_SELECT_ASYNCHRONOUS_STANDBYS)


def find_connection_limit() -> ConnectionLimit | None:
    """Return PostgreSQL's lowest limit on the connections of this role to this database."""
    return next(
        (ConnectionLimit(*row) for row in _fetch_if_postgresql(_SELECT_CONNECTION_LIMIT)), None
    )


def find_oldest_transaction() -> OpenTransaction | None:
    """Return the PostgreSQL session with the oldest transaction that keeps dead rows alive."""
    return next(
        (OpenTransaction(*row) for row in _fetch_if_postgresql(_SELECT_OLDEST_SNAPSHOT)), None
    )


def _fetch_if_postgresql(query: str) -> list[tuple[Any, ...]]:
    if connection().vendor != "postgresql":
        return []
    with connection().cursor() as cursor:
        cursor.execute(query)
        return list(cursor.fetchall())


def _fetch_boolean(query: str) -> bool:
    with connection().cursor() as cursor:
        cursor.execute(query)
        return any(value for (value,) in cursor.fetchall())
