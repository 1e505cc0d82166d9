"""SQLite's SQL. It uses the plain forms of all operations."""

from collections.abc import Sequence
from datetime import timedelta, tzinfo

from backwave_django.store.backends.base import COMMON_PLACEHOLDERS, Database
from backwave_django.store.backends.sqlite.connection import (
    SqlitePumpConnection,
    get_sqlite_converter,
)
from backwave_django.store.sql import time_limits
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.statements import DeletePlaceholder, SqlPlaceholder, Statement
from backwave_django.store.sql.values import ValueConverter


class _IndexedByPlaceholder(SqlPlaceholder):
    """The SQL placeholder ``{index:name}``, which on SQLite forces only the job table's indexes.

    Without it, SQLite may read all ended jobs. After ``ANALYZE``, it may even build a temporary
    index of the whole table for each claim. The indexes of constraints have other names here.
    """

    def __format__(self, argument: str) -> str:
        return super().__format__(argument) if argument.startswith("backwave_job_") else ""


class SQLite(Database):
    """The backend for SQLite, which has one writer at a time, and cheap statements."""

    name = "sqlite"
    placeholders = COMMON_PLACEHOLDERS | {
        "skip_locked": SqlPlaceholder(""),
        "skip_locked_no_key": SqlPlaceholder(""),
        "lock": SqlPlaceholder(""),
        "index": _IndexedByPlaceholder(" INDEXED BY ?"),
        "any": SqlPlaceholder("IN (SELECT value FROM json_each(%(?)s))"),
        "delete": DeletePlaceholder(
            "DELETE FROM {table} WHERE id IN (SELECT value FROM json_each(%({ids})s))"
        ),
        "texts": SqlPlaceholder("json_each(%(?)s) AS s"),
        "ids": SqlPlaceholder("(SELECT value AS id, key AS place FROM json_each(%(?)s)) AS o"),
        "locked": SqlPlaceholder("(SELECT value AS key FROM json_each(%(?)s)) AS k"),
        "spared": "(SELECT p.value AS pump, u.value AS until FROM json_each(%(pumps)s) p"
        " JOIN json_each(%(untils)s) u ON u.key = p.key) AS s",
        "instant": SqlPlaceholder("%(?)s"),
        # Statements get the current time as a parameter instead; see ``Dialect.has_sql_clock``.
        "now": "NULL",
        # SQLite 3.37 has only milliseconds. It truncates, so nothing is due in the future.
        # The Z tells the clock from stored instants, which may be in another zone.
        "clock": "strftime('%%Y-%%m-%%d %%H:%%M:%%fZ', 'now')",
        "hours_since": SqlPlaceholder("CAST((julianday(%(now)s) - julianday(?)) * 24 AS INTEGER)"),
        "true": "1",
        "false": "0",
        # A dependency that is not settled yet. SQLite uses a partial index only if the statement
        # repeats its condition word for word, and Django 5.2 and 6.1 write this condition
        # differently. Either may have created the index, so both spellings are here.
        "open": SqlPlaceholder("(NOT ?.settled AND ?.settled = 0)"),
        "json": SqlPlaceholder("%(?)s"),
        "text": SqlPlaceholder("?"),
        "bytewise": SqlPlaceholder("?"),
        "bytes": SqlPlaceholder("length(CAST(? AS BLOB))"),  # octet_length needs SQLite 3.43.
        "steps_since": SqlPlaceholder(
            "CAST((julianday(%(now)s) - julianday(?)) * 86400 / %(step)s AS INT)"
        ),
    }
    has_one_writer = True
    # This deletes nothing, but any write takes the database's write lock.
    take_write_lock = Statement("DELETE FROM {settle} WHERE 0")
    time_limit = staticmethod(time_limits.sqlite_time_limit)

    def try_lock_limit_keys(self, executor: Executor, keys: Sequence[str]) -> set[str]:  # noqa: ARG002 - Other databases need it.
        """Return all keys, because a transaction that writes has the database to itself."""
        return set(keys)

    def values(self, zone: tzinfo | None) -> ValueConverter:
        """Return the object that converts values for SQLite, with stored times in ``zone``."""
        return get_sqlite_converter(zone)

    def open_pump_connection(
        self, using: str, *, lease_duration: timedelta, **_unused: object
    ) -> Executor:
        """Return a pump's own connection.

        SQLite has no application names and no poolers.
        """
        return SqlitePumpConnection(using, self, lease_duration=lease_duration)
