"""A pump's own connection to SQLite.

SQLite cannot recycle its write-ahead log during a long read, so a busy pump can then grow that file
by a gigabyte per minute. ``PRAGMA wal_checkpoint(TRUNCATE)`` frees the space afterwards.
"""

import math
import sqlite3
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import cache
from typing import Any

from django.db import connections

from backwave_django.core.lifecycle.leases import max_database_wait
from backwave_django.store.sql.connecting import connect_as_django
from backwave_django.store.sql.executor import PumpConnection
from backwave_django.store.sql.statements import Dialect, Statement
from backwave_django.store.sql.values import StringValueConverter, ValueConverter

_SHORT_BUSY_TIMEOUT_MS = 100


#: Returns the one converter of a time zone. It is shared, because it caches how to build each
#: statement's rows.
get_sqlite_converter = cache(StringValueConverter)


class SqlitePumpConnection(PumpConnection):
    """A pump's own connection to SQLite, opened with Django's settings."""

    #: The write lock is taken immediately, because a transaction that began by reading cannot wait
    #: for it later.
    begin = "BEGIN IMMEDIATE"

    def __init__(self, using: str, database: Dialect, *, lease_duration: timedelta) -> None:
        super().__init__(using, database)
        self._max_wait_seconds = max_database_wait(lease_duration).total_seconds()
        self._wait_seconds = self._max_wait_seconds
        self._connection: sqlite3.Connection | None = None
        self.values: ValueConverter = get_sqlite_converter(connections[using].timezone)

    def execute_raw(self, text: str) -> object:
        """Run a statement without values and rows, like BEGIN."""
        return self._ensure_connection().execute(text)

    def limit_lock_wait(self, seconds: float | None) -> None:
        """Limit waits for the write lock to ``seconds``, rounded up to half a second."""
        wait = self._max_wait_seconds
        if seconds is not None:
            wait = min(wait, max(math.ceil(seconds * 2), 1) / 2)
        if wait != self._wait_seconds:
            self._wait_seconds = wait
            if self._connection is not None:
                self._connection.execute(self._busy_timeout_pragma())

    def _busy_timeout_pragma(self) -> str:
        return f"PRAGMA busy_timeout = {int(self._wait_seconds * 1000)}"

    def fetch[R: tuple[Any, ...]](
        self, statement: Statement[R], parameters: Mapping[str, object]
    ) -> list[R]:
        """Run one statement and return its rows."""
        cursor = self._run_statement(statement, parameters)
        return self.values.rows(statement, cursor)

    def execute(self, statement: Statement[Any], parameters: Mapping[str, object]) -> int:
        """Run one statement and return how many rows it changed."""
        return self._run_statement(statement, parameters).rowcount

    def execute_many(
        self, statement: Statement[Any], parameters: Sequence[Mapping[str, object]]
    ) -> None:
        """Run one statement for each of ``parameters``."""
        if parameters:
            rendered = statement.render(self.database)
            bound = [self.values.bind_parameters(row, rendered.names) for row in parameters]
            self._ensure_connection().executemany(rendered.colons, bound)

    def try_execute_many(
        self, statement: Statement[Any], parameters: Sequence[Mapping[str, object]]
    ) -> bool:
        """Run a statement for each of ``parameters``. Return false if locked out for 100 ms.

        A job may hold the write lock for a long time, and its pump has other things to do.
        """
        self.execute_raw(f"PRAGMA busy_timeout = {_SHORT_BUSY_TIMEOUT_MS}")
        try:
            with self.transaction():
                self.execute_many(statement, parameters)
        except sqlite3.OperationalError as error:
            # The low byte is the primary error code, without the details of an extended one.
            if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_BUSY:
                raise
            return False
        finally:
            self.execute_raw(self._busy_timeout_pragma())
        return True

    def drop(self) -> None:
        """Close the connection; the next statement opens a new one."""
        super().drop()
        connection, self._connection = self._connection, None
        if connection is not None:
            with suppress(sqlite3.Error):
                connection.close()

    def _run_statement(
        self, statement: Statement[Any], parameters: Mapping[str, object]
    ) -> sqlite3.Cursor:
        connection = self._connection or self._ensure_connection()
        rendered = statement.render(self.database)
        return connection.execute(
            rendered.colons, self.values.bind_parameters(parameters, rendered.names)
        )

    def _ensure_connection(self) -> sqlite3.Connection:
        if self._connection is not None:
            return self._connection
        commands = connections[self.using].settings_dict["OPTIONS"].get("init_command", "")
        # Values are read by hand, and no statement waits past a sixth of the lease, whatever
        # timeout the project's own requests have. The project's commands come last, so that they
        # take precedence.
        options = {
            "detect_types": 0,
            "timeout": self._max_wait_seconds,
            "init_command": f"PRAGMA journal_mode = WAL; {commands}",
        }
        connection: sqlite3.Connection = connect_as_django(self.using, options)
        connection.execute(self._busy_timeout_pragma())
        connection.row_factory = None
        self._connection = connection
        return connection
