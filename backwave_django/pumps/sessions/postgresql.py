"""PostgreSQL sessions, which are reset between attempts."""

from __future__ import annotations

from collections import deque
from copy import copy
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet

import psycopg
from django.db.backends.base.base import BaseDatabaseWrapper
from psycopg.errors import ConnectionTimeout
from psycopg.pq import ExecStatus, PipelineStatus, TransactionStatus

from backwave_django.pumps.sessions.server_settings import ServerSettings
from backwave_django.pumps.sessions.session import (
    CANCEL_TIMEOUT_SECONDS,
    Connect,
    Parameters,
    ServerSession,
    parameters_without_password,
)
from backwave_django.store.backends.postgresql.connection import (
    with_socket_timeout,
)
from backwave_django.store.sql.connecting import warn_once_of_library_api_change

if TYPE_CHECKING:
    from psycopg.pq.abc import PGresult


#: How long an attempt waits for its session to be reset. It takes a tenth of a millisecond. A
#: server that hangs must not hold up the outcome, which may belong to another database.
_RESET_TIMEOUT_SECONDS: Final = 0.25
#: ``DISCARD ALL``, except for the parts that would break psycopg's prepared statements.
_DISCARD_ALL_EXCEPT_PREPARED: Final = (
    b"CLOSE ALL; SET SESSION AUTHORIZATION DEFAULT; RESET ROLE; RESET ALL; UNLISTEN *; "
    b"SELECT pg_advisory_unlock_all(); DISCARD TEMP; DISCARD SEQUENCES"
)
#: The attributes of psycopg's connection that change with any use.
_VOLATILE_ATTRIBUTES: Final = frozenset({"_autocommit", "_begin_statement"})
#: The attributes that ``vars()`` must show. Otherwise, an attempt's change could go unnoticed.
_REQUIRED_ATTRIBUTES: Final = _VOLATILE_ATTRIBUTES | {
    "row_factory",
    "cursor_factory",
    "_notice_handlers",
}
_NO_REUSE_MESSAGE: Final = "each attempt opens new connections"


class _CancellableSession(ServerSession):
    """A psycopg connection whose statements can be cancelled."""

    def is_busy(self) -> bool:
        """Return whether the server is running a statement."""
        return bool(self.raw.pgconn.transaction_status == TransactionStatus.ACTIVE)

    def cancel_statement(self) -> None:
        """Cancel the running statement. A pooler passes that on only to this client's session."""
        self.raw.cancel_safe(timeout=CANCEL_TIMEOUT_SECONDS)


class PostgresSession(_CancellableSession):
    """A psycopg connection that can be reset and reused."""

    def __init__(self, raw: Any, wrapper: BaseDatabaseWrapper, parameters: Parameters) -> None:
        super().__init__(raw, wrapper, parameters)
        self._isolation_level = getattr(wrapper, "isolation_level", None)
        self._initial_state = _snapshot_client_state(raw)

    def lend(self, wrapper: BaseDatabaseWrapper) -> None:
        """Set this connection's isolation level on ``wrapper``, as Django does when it connects."""
        wrapper.isolation_level = self._isolation_level  # type: ignore[attr-defined]  # PostgreSQL's

    def is_alive(self) -> bool:
        """Return false if unread input shows that the server has closed this connection."""
        pgconn = self.raw.pgconn
        try:
            pgconn.consume_input()
            pgconn.consume_input()  # the first one reads the reason, the second one the end
        except psycopg.Error:
            return False
        return True

    def reset_for_reuse(self) -> bool:
        """Discard the state that an attempt left on the server.

        Returns whether the connection is safe to reuse.
        """
        if not self._can_reset():
            return False
        self.execute_raw(self._build_reset(keeps_prepared=self.raw.prepare_threshold is not None))
        return _snapshot_client_state(self.raw) == self._initial_state

    def _build_reset(self, *, keeps_prepared: bool) -> bytes:
        return _DISCARD_ALL_EXCEPT_PREPARED if keeps_prepared else b"DISCARD ALL"

    def execute_raw(self, statement: bytes) -> PGresult:
        """Run one SQL statement directly through libpq, and return its result.

        Raises ``psycopg.Error``. If the server does not answer in time, this also closes the
        connection.
        """
        pgconn = self.raw.pgconn
        pgconn.send_query(statement)
        try:
            results = self.raw.wait(
                with_socket_timeout(psycopg.generators.execute(pgconn), _RESET_TIMEOUT_SECONDS)
            )
        except psycopg.Error:
            pgconn.finish()
            raise
        result: PGresult = results[-1]
        if result.status == ExecStatus.FATAL_ERROR:
            raise psycopg.DatabaseError(result.error_message.decode(errors="replace"))
        return result

    def _can_reset(self) -> bool:
        pgconn = self.raw.pgconn
        return bool(
            _has_expected_internals(self.raw)
            and pgconn.transaction_status == TransactionStatus.IDLE
            and pgconn.pipeline_status == PipelineStatus.OFF
        )


class PostgresSessionOpener:
    """Opens the raw connections to one alias, and remembers whether attempts can reuse them.

    Behind a pooler that shares server sessions, they cannot: ``DISCARD ALL`` would reach another
    client's session, and release its locks. Each attempt then gets a new connection to the pooler.

    Reused connections get our settings as startup options, because those survive ``DISCARD ALL``. A
    pooler would refuse such options. So the first connection opens without them, to detect one.
    """

    def __init__(self, alias: str) -> None:
        self._settings = ServerSettings(alias)
        #: The parameters of the first session, and the options for kept sessions (``None`` behind a
        #: pooler). They are one value, because many threads read it.
        self._startup_options: tuple[Parameters, str | None] | None = None

    def open_for_one_use(
        self, wrapper: BaseDatabaseWrapper, connect: Connect, parameters: Parameters
    ) -> ServerSession:
        """Open a raw connection without startup options. Raises whatever ``connect`` raises."""
        session = _CancellableSession(connect(parameters), wrapper, parameters)
        is_direct = self._settings.apply(session.raw)
        if is_direct is not None:
            ours = {**self._settings.values, "TimeZone": wrapper.timezone_name}
            options = [f"-c {name}={value}" for name, value in ours.items()]
            options.append(session.raw.info.options)  # the project's options come last, and win
            self._startup_options = session.parameters, " ".join(options) if is_direct else None
        return session

    def open(
        self, wrapper: BaseDatabaseWrapper, connect: Connect, parameters: Parameters
    ) -> ServerSession:
        """Open a raw connection, which is reusable unless it goes through a pooler.

        Raises whatever ``connect`` raises.
        """
        known_parameters, options = self._startup_options or (None, None)
        if options is None or known_parameters != parameters_without_password(parameters):
            return self.open_for_one_use(wrapper, connect, parameters)
        try:
            raw = connect({**parameters, "options": options})
        except ConnectionTimeout:
            raise
        except psycopg.OperationalError:
            self._startup_options = None  # a pooler may have come in between, which refuses options
            return self.open(wrapper, connect, parameters)
        return PostgresSession(raw, wrapper, parameters)


class _DjangoPoolSession(PostgresSession):
    """A direct connection from Django's own pool, which got no startup options from us."""

    settings: ServerSettings

    def _build_reset(self, *, keeps_prepared: bool) -> bytes:
        # DISCARD ALL cannot share a round trip with another statement.
        deallocation = [] if keeps_prepared else [b"DEALLOCATE ALL"]
        return b"; ".join(
            [_DISCARD_ALL_EXCEPT_PREPARED, *deallocation, self.settings.build_statement(self.raw)]
        )


class DjangoPoolSessionSource:
    """Lends connections from Django's own pool, and resets them, which that pool does not do.

    Behind a pooler, they are closed instead, because a reset could reach another client's session.
    """

    def __init__(self, alias: str) -> None:
        self._settings = ServerSettings(alias)
        #: The raw connections that lead straight to the server, and have our settings.
        self._direct_connections: WeakSet[Any] = WeakSet()

    def lend(
        self, wrapper: BaseDatabaseWrapper, connect: Connect, parameters: Parameters
    ) -> ServerSession:
        """Return a connection from Django's own pool. Raises what ``connect`` raises."""
        raw = connect(parameters)
        if raw not in self._direct_connections and not self._settings.apply(raw):
            return _CancellableSession(raw, wrapper, parameters)
        self._direct_connections.add(raw)
        session = _DjangoPoolSession(raw, wrapper, parameters)
        session.settings = self._settings
        return session

    def take_back(self, wrapper: BaseDatabaseWrapper, session: ServerSession) -> None:
        """Return a reset connection to Django's pool, after repeating Django's one-time setup."""
        session.raw.autocommit = True
        if configure := getattr(wrapper, "_configure_connection", None):
            configure(session.raw)
        else:
            warn_once_of_library_api_change("Django's _configure_connection", _NO_REUSE_MESSAGE)
            session.raw.close()
        wrapper.connection = session.raw
        wrapper.close()


def _has_expected_internals(raw: Any) -> bool:
    """Return whether psycopg has the private attributes that a reset needs."""
    if not getattr(raw, "__dict__", {}).keys() >= _REQUIRED_ATTRIBUTES:
        warn_once_of_library_api_change("psycopg's vars(connection)", _NO_REUSE_MESSAGE)
    elif not (hasattr(raw, "wait") and hasattr(getattr(psycopg, "generators", None), "execute")):
        warn_once_of_library_api_change("psycopg's generators.execute", _NO_REUSE_MESSAGE)
    else:
        return True
    return False


def _snapshot_client_state(raw: Any) -> dict[str, Any]:
    """Return the client-side state of a connection: factories, handlers and attributes."""
    state = {
        name: copy(value) if isinstance(value, list | deque) else value
        for name, value in getattr(raw, "__dict__", {}).items()
        if name not in _VOLATILE_ATTRIBUTES
    }
    return {**state, "prepares": (raw.prepare_threshold, raw.prepared_max)}
