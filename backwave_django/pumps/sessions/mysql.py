"""MySQL sessions, whose statements can be cancelled. They are never reused.

MySQL has no safe reset: ``change_user()`` of MariaDB's client library writes to freed memory if the
connection is lost, and mysqlclient lacks the protocol's own command.
"""

from contextlib import closing
from typing import Any, Final

from django.db.backends.base.base import BaseDatabaseWrapper

from backwave_django.pumps.sessions.session import (
    CANCEL_TIMEOUT_SECONDS,
    Connect,
    Parameters,
    ServerSession,
)
from backwave_django.store.backends.mysql.database import SERVER_RUN_SQL
from backwave_django.store.sql.connecting import connect_as_django

_TIMEOUTS: Final = dict.fromkeys(("connect_timeout", "read_timeout"), CANCEL_TIMEOUT_SECONDS)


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

    def cancel_statement(self) -> None:
        """Kill the running statement, if a new connection certainly reaches the same server."""
        if self._server is None:
            raise ConnectionError("a proxy may share its session with other clients")
        with closing(connect_as_django(self._alias, _TIMEOUTS)) as other:
            if _identify_server(other) != self._server:
                raise ConnectionError("a new connection has reached another server")
            other.query(f"KILL QUERY {self._thread_id:d}")


def open_mysql(
    wrapper: BaseDatabaseWrapper, connect: Connect, parameters: Parameters
) -> ServerSession:
    """Open a connection. Raises what ``connect`` raises."""
    return MySQLSession(connect(parameters), wrapper, parameters)


def _identify_server(raw: Any) -> str | None:
    """Return a name for the server, or ``None`` unless ``raw`` has a session there to itself."""
    try:
        with raw.cursor() as cursor:
            cursor.execute(f"SELECT CONNECTION_ID(), {SERVER_RUN_SQL}")
            connection_id, server = cursor.fetchone()
    except raw.Error:  # Not every server that speaks this protocol has these functions.
        return None
    return str(server) if connection_id == raw.thread_id() else None
