"""The driver's connections to MySQL and MariaDB: how to cancel their statements, and reuse them.

They are reused only with ``CONNECTIONS`` set to ``"persistent"``, because there is no safe way to
reset a session between attempts. ``change_user()`` of MariaDB's client library writes to freed
memory if the connection is lost, and mysqlclient lacks the protocol's own reset command.
"""

import selectors
from contextlib import closing, suppress
from typing import Any, Final, NamedTuple

from django.db.backends.base.base import BaseDatabaseWrapper

from backwave_django.pumps.sessions.churn import Obstacle
from backwave_django.pumps.sessions.session import (
    PING_TIMEOUT_SECONDS,
    Connect,
    Parameters,
    ServerSession,
    may_be_replica,
)
from backwave_django.store.backends.mysql.database import SERVER_RUN_SQL
from backwave_django.store.sql.connecting import connect_as_django, is_overridden_by_engine

_KILL_TIMEOUTS: Final = {"connect_timeout": 5, "read_timeout": 5}
_NO_SUCH_THREAD: Final = 1094
# Selects the fields of ``_State``. Only MySQL executes the comment that begins with ``/*!80000``,
# and only MariaDB the one with ``/*M!``.
_SELECT_STATE: Final = (
    "SELECT DATABASE(), CONCAT(@@read_only) NOT IN ('0', 'OFF') OR @@innodb_read_only OR"
    " /*!80000 @@transaction_read_only, @@transaction_isolation, NULL */"
    " /*M! @@tx_read_only, @@tx_isolation, @@in_transaction */ LIMIT 1"
)
_SELECT_SERVER: Final = (
    f"SELECT CONNECTION_ID(), {SERVER_RUN_SQL}, @@sql_mode, @@default_storage_engine,"
    " @@sql_auto_is_null"
)
#: Where Django caches what it has asked the server, and what it has concluded from that.
_SERVER_ATTRIBUTES: Final = ("mysql_server_data", "mysql_version", "mysql_is_mariadb")
#: ``select()`` fails for large file descriptors, but Windows has nothing else.
_Selector: Final = getattr(selectors, "PollSelector", selectors.SelectSelector)


class _Server(NamedTuple):
    """A server between two restarts, with those of its settings that Django caches.

    ``run`` differs for another server, and for the same one after a restart.
    """

    run: str
    settings: tuple[object, ...]


#: The server that each alias has reached last, and Django's ``_SERVER_ATTRIBUTES`` for it.
_last_server_by_alias: Final[dict[str, tuple[_Server | None, dict[str, Any]]]] = {}


class _State(NamedTuple):
    database: str | None
    is_read_only: int
    isolation_level: str
    #: Only MariaDB tells this.
    is_in_transaction: int | None


class MySQLSession(ServerSession):
    """A raw connection to MySQL or MariaDB.

    ``KILL QUERY`` takes only a number. On another server behind the same address, or behind a proxy
    that shares sessions, that number may belong to another client.
    """

    def __init__(self, raw: Any, wrapper: BaseDatabaseWrapper, parameters: Parameters) -> None:
        super().__init__(raw, wrapper, parameters)
        self._alias = wrapper.alias
        self._thread_id = raw.thread_id()
        self._server = _identify_server(raw)

    def initialize(self, wrapper: BaseDatabaseWrapper) -> None:
        """Set this connection up, but spare Django its query about a server that it already knows.

        After a restart or a failover, the server is a new one. Only time zone tables that are
        loaded into a running server go unnoticed, as they do on any open connection.
        """
        known_server, attributes = _last_server_by_alias.get(self._alias, (None, {}))
        for name in _SERVER_ATTRIBUTES:  # A job that reconnects has those of its last server.
            vars(wrapper).pop(name, None)
        if self._server is not None and self._server == known_server:
            vars(wrapper).update(attributes)
        super().initialize(wrapper)
        _last_server_by_alias[self._alias] = self._server, _read_server_attributes(wrapper)

    def cancel_statement(self) -> None:
        """Kill the running statement."""
        self._kill("QUERY")

    def abort_transaction(self) -> None:
        """Kill the session."""
        self._kill("CONNECTION")

    def _kill(self, target: str) -> None:
        """Send ``KILL``, if a new connection certainly reaches the same server."""
        if self._server is None:
            raise ConnectionError("a proxy may share its session with other clients")
        with closing(connect_as_django(self._alias, _KILL_TIMEOUTS)) as other:
            reached = _identify_server(other)
            if reached is None or reached.run != self._server.run:
                raise ConnectionError("a new connection has reached another server")
            try:
                other.query(f"KILL {target} {self._thread_id:d}")
            except other.Error as error:
                if error.args[0] != _NO_SUCH_THREAD:
                    raise


class PersistentMySQLSession(MySQLSession):
    """A session that is kept as Django keeps it, and examined after each use."""

    keeps_state = True

    def __init__(self, raw: Any, wrapper: BaseDatabaseWrapper, parameters: Parameters) -> None:
        super().__init__(raw, wrapper, parameters)
        self._selector: selectors.BaseSelector | None = None
        if hasattr(raw, "send_query"):  # PyMySQL hides its socket.
            self._selector = _Selector()
            self._selector.register(raw.fileno(), selectors.EVENT_READ)
        self._has_custom_setup = is_overridden_by_engine(wrapper, "init_connection_state")
        self._may_be_replica = may_be_replica(wrapper)
        # A job can change these two on the raw connection, where no query would show it.
        self._client_state = raw.cursorclass, raw.encoding
        self._initial_state = self._state = self._read_state(may_give_up=False)

    def is_healthy(self) -> bool:
        """Return false if this idle connection has broken, or its server has become read-only."""
        # An idle connection becomes readable when the server closes it.
        if self._selector is None or self.is_due_for_ping() or self._selector.select(0):
            self._state = self._read_state(may_give_up=True)
        return self._is_state_usable()

    def is_in_transaction(self, wrapper: Any, *, may_give_up: bool = False) -> bool:
        """Return whether a transaction is open, and record what the next attempt needs to know.

        One query serves both purposes, which saves a round trip after each attempt.
        """
        state = self._state = self._read_state(may_give_up=may_give_up)
        if state is None:
            if may_give_up:
                return True  # The server has not answered, so assume the worst.
            return super().is_in_transaction(wrapper)
        # The next attempt can skip Django's setup if the isolation level is still the configured
        # one, and the engine adds no setup of its own.
        has_level = wrapper.isolation_level == state.isolation_level.replace("-", " ").lower()
        self.is_initialized = has_level and not self._has_custom_setup
        self.engine_attributes |= _read_server_attributes(wrapper)
        if state.is_in_transaction is None:
            return super().is_in_transaction(wrapper)
        return bool(state.is_in_transaction)

    def prepare_for_reuse(self) -> Obstacle | None:
        """Return an obstacle if the attempt has made the connection unusable for the next."""
        is_unchanged = (self.raw.cursorclass, self.raw.encoding) == self._client_state
        return None if is_unchanged and self._is_state_usable() else Obstacle.UNCLEAN

    def _is_state_usable(self) -> bool:
        state = self._state
        initial = self._initial_state
        if state is None or initial is None or state.database != initial.database:
            return False
        # A read-only session is usable only on a replica that has been read-only from the start.
        return not state.is_read_only or bool(initial.is_read_only and self._may_be_replica)

    def _read_state(self, *, may_give_up: bool) -> _State | None:
        """Return the session's state, or ``None`` after an error or a timeout.

        With ``may_give_up``, this waits at most ``PING_TIMEOUT_SECONDS`` for the answer. That needs
        the socket, so it has no effect with PyMySQL.
        """
        raw = self.raw
        with suppress(raw.Error):
            if self._selector is None:
                with raw.cursor() as cursor:
                    cursor.execute(_SELECT_STATE)
                    return _State(*cursor.fetchone())
            if may_give_up:
                raw.send_query(_SELECT_STATE)
                if not self._selector.select(PING_TIMEOUT_SECONDS):
                    return None
                raw.read_query_result()
            else:
                raw.query(_SELECT_STATE)
            return _State(*raw.store_result().fetch_row()[0])
        return None


def open_mysql(
    wrapper: BaseDatabaseWrapper, connect: Connect, parameters: Parameters, *, is_persistent: bool
) -> ServerSession:
    """Open a connection. Raises what ``connect`` raises."""
    session_class = PersistentMySQLSession if is_persistent else MySQLSession
    # Otherwise the driver turns autocommit off, and Django needs a round trip to turn it on again.
    raw = connect({**parameters, "autocommit": wrapper.settings_dict["AUTOCOMMIT"]})
    return session_class(raw, wrapper, parameters)


def _read_server_attributes(wrapper: BaseDatabaseWrapper) -> dict[str, Any]:
    return {name: vars(wrapper)[name] for name in vars(wrapper).keys() & _SERVER_ATTRIBUTES}


def _identify_server(raw: Any) -> _Server | None:
    """Return the server, or ``None`` unless ``raw`` has a session there to itself.

    Behind a proxy that shares sessions, the ID that the driver got when it connected differs from
    the one that the server reports.
    """
    try:
        with raw.cursor() as cursor:
            cursor.execute(_SELECT_SERVER)
            connection_id, run, *settings = cursor.fetchone()
    except raw.Error:  # Not every server that speaks this protocol has these functions.
        return None
    return _Server(run, tuple(settings)) if connection_id == raw.thread_id() else None
