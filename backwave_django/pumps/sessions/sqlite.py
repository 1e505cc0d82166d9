"""SQLite connections, which are kept if an attempt has left nothing in them."""

import sqlite3
from contextlib import suppress
from types import SimpleNamespace
from typing import Any, Final

from django.db.backends.base.base import BaseDatabaseWrapper

from backwave_django.pumps.sessions.churn import Obstacle
from backwave_django.pumps.sessions.session import (
    Connect,
    Parameters,
    ServerSession,
    count_raw_connection_references,
)

#: The pragmas that affect results, lock waits or durability. Each costs some microseconds.
_PRAGMAS: Final = (
    "busy_timeout",
    "cache_size",
    "foreign_keys",
    "ignore_check_constraints",
    "journal_mode",
    "locking_mode",
    "query_only",
    "recursive_triggers",
    "synchronous",
    "temp_store",
)
_SELECT_CONNECTION_STATE: Final = ", ".join(
    (
        "SELECT 'a' LIKE 'A'",
        "(SELECT count(*) FROM sqlite_temp_master)",
        "(SELECT group_concat(name || file) FROM pragma_database_list)",
        *(f"(SELECT * FROM pragma_{name})" for name in _PRAGMAS),  # noqa: S608 - those above
    )
)


def _measure_baseline_refcount() -> int:
    """Return the reference count of a ``sqlite3`` connection that only one object refers to."""
    holder = SimpleNamespace(raw=sqlite3.connect(":memory:"))
    try:
        return count_raw_connection_references(holder)
    finally:
        holder.raw.close()


class SqliteSession(ServerSession):
    """A raw ``sqlite3`` connection, which the next attempt reuses if its state is unchanged."""

    baseline_refcount = _measure_baseline_refcount()
    locks_whole_database = True

    def __init__(self, raw: Any, wrapper: BaseDatabaseWrapper, parameters: Parameters) -> None:
        super().__init__(raw, wrapper, parameters)
        self._initial_state = _snapshot_connection_state(raw)

    def cancel_statement(self) -> None:
        """Abort the running SQL statement, which releases the lock of its transaction."""
        with suppress(sqlite3.ProgrammingError):  # the job function has closed it
            self.raw.interrupt()

    def abort_transaction(self) -> None:
        """Roll back, and refuse further writes. Closing it under another thread could crash."""
        self.raw.execute("PRAGMA query_only = ON")
        self.raw.rollback()

    def prepare_for_reuse(self) -> Obstacle | None:
        """Return an obstacle unless the connection is unchanged. SQLite cannot reset it."""
        is_unchanged = _snapshot_connection_state(self.raw) == self._initial_state
        return None if is_unchanged else Obstacle.UNCLEAN


def open_sqlite(
    wrapper: BaseDatabaseWrapper, connect: Connect, parameters: Parameters
) -> ServerSession:
    """Open a connection. Raises what ``connect`` raises."""
    raw = connect(parameters)
    try:
        return SqliteSession(raw, wrapper, parameters)
    except sqlite3.Error:  # a library that is built without one of the pragmas
        return ServerSession(raw, wrapper, parameters)


def _snapshot_connection_state(raw: Any) -> tuple[object, ...]:
    return raw.row_factory, raw.text_factory, raw.execute(_SELECT_CONNECTION_STATE).fetchone()
