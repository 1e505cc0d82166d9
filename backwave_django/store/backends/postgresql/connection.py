"""A pump's own connection to PostgreSQL."""

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from typing import Any, Final

import psycopg
from django.db import connections
from psycopg.pq import Format
from psycopg.rows import tuple_row
lazy from psycopg.abc import PQGen

from backwave_django.core.lifecycle.leases import max_database_wait
from backwave_django.logs import SafeLogger
from backwave_django.store.backends.postgresql.endpoints import examine_for_pump, is_behind_pooler
from backwave_django.store.sql.arrays import format_array_literal
from backwave_django.store.sql.connecting import connect_as_django, warn_once_of_library_api_change
from backwave_django.store.sql.executor import PumpConnection, Query
from backwave_django.store.sql.statements import Dialect, Statement
from backwave_django.store.sql.values import ValueConverter

logger = SafeLogger("backwave.pump")

#: The claim and report statements must never scan the backlog. They are planned once for each
#: connection, because planning takes longer than a small batch. Their plans must therefore not
#: depend on how full the tables are.
PLANNER_SETTINGS: Final = {
    "jit": "off",
    "enable_seqscan": "off",
    "enable_bitmapscan": "off",
    "plan_cache_mode": "force_generic_plan",
}
#: How the server ends a session whose client the network has cut off. By default it keeps it for
#: hours, and the locks of its transaction as long.
SERVER_KEEPALIVE_SETTINGS: Final = {
    "tcp_keepalives_idle": "30",
    "tcp_keepalives_interval": "10",
    "tcp_keepalives_count": "3",
    "tcp_user_timeout": "30000",
}
_MAX_PREPARED_STATEMENTS: Final = 400
_MIN_TIMEOUT_MS: Final = 100
_MAX_TIMEOUT_MS: Final = 2**31 - 1
_FIRST_VERSION_WITH_TRANSACTION_TIMEOUT: Final = 170_000
#: A healthy server cancels a statement before its client gives up, and reports why.
_SERVER_TIMEOUT_FRACTION: Final = 0.8
_FULL_POOL_ADVICE: Final = (
    "the pooler may have no free connection, and then leases expire and jobs run twice: make its "
    "pool larger than the number of jobs that run at the same time, or connect pumps directly"
)


class ServerResponseTimeout(psycopg.OperationalError):
    """The server, or a pooler in front of it, has not responded in time."""


def connect(
    using: str, options: Mapping[str, Any], *, max_wait_seconds: float = 10.0
) -> psycopg.Connection[Any]:
    """Open a connection that raises ``OperationalError`` when the server is silent for too long.

    A server that hangs, or that a firewall has cut off, reports no timeout of its own. TCP's
    timeouts come late or never. After the error, the server may still run the statement, and the
    caller must close the connection.

    The connection prepares no statements. ``options`` override the project's ``OPTIONS``.
    """
    is_timeout_installed = False

    def install_timeout(connection: Any) -> None:
        def wait(gen: PQGen[Any], *args: Any, **kwargs: Any) -> Any:
            nonlocal is_timeout_installed
            is_timeout_installed = True
            return original_wait(with_socket_timeout(gen, max_wait_seconds), *args, **kwargs)

        with suppress(AttributeError):
            original_wait = connection.wait
            # Not in a subclass: after OpenTelemetry's uninstrument(), connect() ignores subclasses.
            connection.wait = wait

    options = {**options, "prepare_threshold": None}
    connection: psycopg.Connection[Any] = connect_as_django(using, options, on_open=install_timeout)
    # psycopg sets autocommit by way of wait(), so this line also shows whether our wrapper is
    # called.
    connection.autocommit = True
    if not is_timeout_installed:
        warn_once_of_library_api_change(
            "psycopg's Connection.wait", "only TCP notices a server that hangs"
        )
    return connection


def with_socket_timeout(gen: PQGen[Any], seconds: float) -> PQGen[Any]:
    """Wrap psycopg's wait generator, and raise if the socket is silent for over ``seconds``."""
    send = gen.send
    try:
        wait_state = next(gen)
        last_ready_at = time.perf_counter()
        while True:
            ready = yield wait_state
            if ready:
                last_ready_at = time.perf_counter()
            elif time.perf_counter() - last_ready_at > seconds:
                raise ServerResponseTimeout(f"the server has been silent for {seconds:g} s")
            wait_state = send(ready)
    except StopIteration as done:
        return done.value


class PostgresPumpConnection(PumpConnection):
    """A pump's own connection to PostgreSQL, opened with Django's settings.

    It uses prepared statements, binary values and the ``PLANNER_SETTINGS`` settings. Behind a
    pooler, other clients may get the same server session. The pump then prepares nothing, and makes
    its settings for one transaction at a time. Each new connection checks for a pooler, unless
    ``pooler`` says that there is one. With ``is_named_direct``, the project states that any pooler
    is in session mode, which needs no such care.
    """

    # A claim must count the leases that exist now, whatever level the database is set to.
    begin = "BEGIN ISOLATION LEVEL READ COMMITTED"

    def __init__(
        self,
        using: str,
        database: Dialect,
        *,
        application_name: str,
        lease_duration: timedelta,
        pooler: bool = False,
        is_named_direct: bool = False,
    ) -> None:
        super().__init__(using, database)
        self._application_name = application_name
        self._lease_duration = lease_duration
        max_wait = max_database_wait(lease_duration)
        self._max_wait_ms = max(int(max_wait.total_seconds() * 1000), _MIN_TIMEOUT_MS)
        self._expects_pooler = pooler
        self._is_named_direct = is_named_direct
        self._is_behind_pooler = pooler
        self._connection: psycopg.Connection[Any] | None = None
        self._cursor: psycopg.Cursor[Any] | None = None
        #: One for each statement and place in a pipeline. A cursor that repeats itself keeps its
        #: converters, where psycopg would otherwise build one for each parameter and column.
        self._cursors: dict[tuple[Statement[Any], int], psycopg.Cursor[Any]] = {}
        self.values = ValueConverter()

    def execute_raw(self, text: str) -> object:
        """Run a statement without values and rows, like BEGIN."""
        try:
            return self._ensure_cursor().execute(text.encode())
        except ServerResponseTimeout as error:
            # A pooler assigns a session at BEGIN, so that is where a full pool makes us wait.
            if self._is_behind_pooler and text == self.begin:
                raise ServerResponseTimeout(f"{error}; {_FULL_POOL_ADVICE}") from None
            raise

    def fetch[R: tuple[Any, ...]](
        self, statement: Statement[R], parameters: Mapping[str, object]
    ) -> list[R]:
        """Run one statement and return its rows."""
        if self.needs_transaction():
            with self.transaction():
                return self.fetch(statement, parameters)
        return self.values.rows(statement, self._run_statement(statement, parameters))

    def fetch_all(self, *queries: Query) -> list[list[Any]]:
        """Run statements in order, in one round trip and at one commit; return the rows of each."""
        if self._in_transaction or self.needs_transaction() or not psycopg.Pipeline.is_supported():
            return super().fetch_all(*queries)
        # The server runs all statements of this pipeline as one transaction.
        try:
            with self._ensure_cursor().connection.pipeline():
                cursors = [
                    self._run_statement(*query, place=position)
                    for position, query in enumerate(queries)
                ]
        except psycopg.OperationalError as error:
            # After a timeout, leaving the pipeline fails too, with a message that hides the cause.
            if isinstance(error.__context__, ServerResponseTimeout):
                raise error.__context__ from None
            raise
        return [
            self.values.rows(statement, cursor)
            for cursor, (statement, _) in zip(cursors, queries, strict=True)
        ]

    def execute(self, statement: Statement[Any], parameters: Mapping[str, object]) -> int:
        """Run one statement and return how many rows it changed."""
        if self.needs_transaction():
            with self.transaction():
                return self.execute(statement, parameters)
        return self._run_statement(statement, parameters).rowcount

    def execute_many(
        self, statement: Statement[Any], parameters: Sequence[Mapping[str, object]]
    ) -> None:
        """Run one statement for each of ``parameters``."""
        if parameters and self.needs_transaction():
            with self.transaction():
                self.execute_many(statement, parameters)
        elif parameters:
            rendered = statement.render(self.database)
            if rows := [[row[name] for name in rendered.names] for row in parameters[:-1]]:
                self._ensure_cursor().executemany(rendered.numbered, rows)
            # The last row goes outside the pipeline. After a pipeline, the server forgets its idle
            # timeout, and a pump that freezes then would hold its locks forever.
            self._run_statement(statement, parameters[-1])

    def create_lock_connection(self) -> PostgresPumpConnection | None:
        """Return a connection for the pump's shutdown lock, which lasts as long as its session.

        Return ``None`` behind a pooler that may share sessions.
        """
        if self.needs_transaction():
            return None
        return _LockConnection(
            self.using,
            self.database,
            application_name=self._application_name,
            lease_duration=self._lease_duration,
            is_named_direct=self._is_named_direct,
        )

    def fileno(self) -> int:
        """Return the file descriptor of the open connection."""
        return self._ensure_cursor().connection.fileno()

    def drop(self) -> None:
        """Close the connection; the next statement opens a new one."""
        super().drop()
        connection, self._connection = self._connection, None
        self._cursor = None
        self._cursors.clear()
        if connection is not None:
            with suppress(psycopg.Error, OSError):
                connection.close()

    def _run_statement(
        self, statement: Statement[Any], parameters: Mapping[str, object], *, place: int = 0
    ) -> psycopg.Cursor[Any]:
        """Run a statement, and return the cursor that has its result.

        ``place`` is its index in a pipeline. The results are read only afterwards, so a statement
        that occurs twice in one pipeline needs two cursors.
        """
        cursor = self._cursors.get((statement, place))
        if cursor is None:
            if len(self._cursors) >= _MAX_PREPARED_STATEMENTS:
                self._cursors.clear()
            cursor = self._cursors[statement, place] = _cursor(self._ensure_cursor().connection)
        rendered = statement.render(self.database)
        values = [parameters[name] for name in rendered.names]
        return cursor.execute(
            rendered.numbered,
            [format_array_literal(value) if type(value) is list else value for value in values],
        )

    def needs_transaction(self) -> bool:
        """Return whether a statement must open a transaction to get the pump's settings."""
        # Only an open connection shows whether there is an unexpected pooler.
        if self._cursor is None and not self._is_behind_pooler:
            self._ensure_cursor()
        return self._is_behind_pooler and not self._in_transaction

    def _on_begin(self) -> None:
        if self._is_behind_pooler:
            self._apply_session_settings(self._ensure_cursor(), local=True)

    def _ensure_cursor(self) -> psycopg.Cursor[Any]:
        if self._cursor is None:
            self._connection = connection = self._connect()
            cursor = _cursor(connection)
            try:
                self._is_behind_pooler = self._expects_pooler or self._may_share_session(connection)
                if not self._is_behind_pooler:
                    connection.prepare_threshold = 0
                    connection.prepared_max = _MAX_PREPARED_STATEMENTS
                    self._apply_session_settings(cursor, local=False)
            except BaseException:
                self.drop()  # nobody may use it as it is
                raise
            self._cursor = cursor
        return self._cursor

    def _may_share_session(self, connection: psycopg.Connection[Any]) -> bool:
        """Return whether an unexpected pooler may pass the session on, and warn if that is new."""
        endpoint = examine_for_pump(
            self.using,
            connection,
            is_session_mode_stated=self._is_named_direct,
            connect=self._connect,
        )
        if not endpoint.is_pooler or endpoint.is_session_mode_verified:
            return False
        if not self._is_behind_pooler:
            logger.warning(
                "DATABASES[%r] is behind a pooler that may share sessions, so this pump prepares "
                'no statements: in session mode, set BACKWAVE["DIRECT_DATABASE"] to %r; in '
                'transaction mode, set "DISABLE_SERVER_SIDE_CURSORS": True there',
                self.using,
                self.using,
            )
        return True

    def _connect(self) -> psycopg.Connection[Any]:
        seconds = max(self._max_wait_ms // 1000, 1)
        options = {
            "connect_timeout": max(seconds, 2),  # libpq knows no shorter one
            "keepalives": 1,
            "keepalives_idle": seconds,
            "keepalives_interval": max(seconds // 3, 1),
            "keepalives_count": 3,
            "tcp_user_timeout": self._max_wait_ms,
        }
        return connect(self.using, options, max_wait_seconds=self._max_wait_ms / 1000)

    def _apply_session_settings(self, cursor: psycopg.Cursor[Any], *, local: bool) -> None:
        """Make the pump's settings for the session, or with ``local`` for the open transaction."""
        max_wait = f"{int(self._max_wait_ms * _SERVER_TIMEOUT_FRACTION)}ms"
        settings = {
            **PLANNER_SETTINGS,
            # Not an option of the connection, which PgBouncer would leave on its server sessions.
            "application_name": self._application_name,
            "TimeZone": "UTC",
            "default_transaction_isolation": "read committed",
            "lock_timeout": max_wait,
            "statement_timeout": max_wait,
            "idle_in_transaction_session_timeout": max_wait,
        }
        if cursor.connection.info.server_version >= _FIRST_VERSION_WITH_TRANSACTION_TIMEOUT:
            # No other timeout applies between the statements of a pipeline. Without this, a pump
            # that is frozen there keeps its leases locked, and nobody can recover its jobs.
            lease_ms = 6 * self._max_wait_ms  # ``max_database_wait`` is a sixth of a lease.
            settings["transaction_timeout"] = f"{min(lease_ms, _MAX_TIMEOUT_MS)}ms"
        if not local:
            settings.update(SERVER_KEEPALIVE_SETTINGS)
        role = connections[self.using].settings_dict["OPTIONS"].get("assume_role")
        # Django has set the role for one session, but a pooler may have given us another.
        if role and local:
            settings["role"] = role
        # One statement makes all settings. Each call has three parameters: name, value and
        # ``local``.
        calls = ", ".join(
            f"set_config(${3 * number + 1}, ${3 * number + 2}, ${3 * number + 3})"
            for number in range(len(settings))
        )
        values = [part for name, value in settings.items() for part in (name, value, local)]
        cursor.execute(f"SELECT {calls}", values)


class _LockConnection(PostgresPumpConnection):
    """A pump's second connection, which holds a lock for as long as its session lasts.

    The pump has already found that it shares no session.
    """

    def _may_share_session(self, connection: psycopg.Connection[Any]) -> bool:
        # Checking a pooler's mode again would take yet another of its sessions.
        if not self._is_named_direct and is_behind_pooler(connection):
            raise psycopg.OperationalError("a new connection has reached a pooler")
        return False


def _cursor(connection: psycopg.Connection[Any]) -> psycopg.Cursor[Any]:
    # Numbered parameters: psycopg would parse named ones again in each long statement.
    cursor = psycopg.RawCursor(connection, row_factory=tuple_row)
    cursor.format = Format.BINARY
    return cursor
