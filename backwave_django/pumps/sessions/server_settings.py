"""The settings by which PostgreSQL notices that the worker behind a job's session is gone.

Without them, the server runs a dead worker's statement to its end and commits it. And if the
network cuts a worker off, the server keeps its locks for hours.

Behind a pooler, the settings could reach other clients. So there they are made only if the alias is
in ``verified_session_poolers``, which means that each client is known to have its own session.
"""

from typing import Any, Final

from psycopg.pq import DiagnosticField

from backwave_django.conf import get_config
from backwave_django.store.backends.postgresql.connection import SERVER_KEEPALIVE_SETTINGS
from backwave_django.store.backends.postgresql.endpoints import (
    is_direct_sql,
    verified_session_poolers,
)

_CHECK_INTERVAL: Final = "client_connection_check_interval"
#: The errors of a server that is too old for that setting, or whose operating system lacks it.
_REFUSALS: Final = (b"42704", b"22023")


class ServerSettings:
    """Our settings for the sessions that jobs have on one alias."""

    def __init__(self, alias: str) -> None:
        self._alias = alias
        #: The hosts and ports at which we have found a pooler.
        self._poolers: set[tuple[bytes, bytes]] = set()
        self.values = dict(SERVER_KEEPALIVE_SETTINGS)
        if get_config().cancel_sql:
            self.values[_CHECK_INTERVAL] = "500"
        # ``tcp_user_timeout`` would also end the session of a job that pauses while it reads a
        # large result.
        del self.values["tcp_user_timeout"]

    def apply(self, raw: Any) -> bool | None:
        """Make the settings, unless a pooler may share the session. This opens no transaction.

        Returns whether no pooler is in between, or ``None`` after an error. If the connection has
        broken, its next use raises that error.
        """
        address = (raw.pgconn.host, raw.pgconn.port)
        if address in self._poolers and self._alias not in verified_session_poolers:
            return False
        statement = self.build_statement(raw)
        result = raw.pgconn.exec_(statement)
        is_refused = result.error_field(DiagnosticField.SQLSTATE) in _REFUSALS
        if is_refused and _CHECK_INTERVAL.encode() in statement:
            self.values = {k: v for k, v in self.values.items() if k != _CHECK_INTERVAL}
            return self.apply(raw)
        if result.error_message:
            return None
        is_direct = bool(result.ntuples and result.get_value(0, 0) == b"t")
        if not is_direct:
            self._poolers.add(address)
        return is_direct

    def build_statement(self, raw: Any) -> bytes:
        """Return the statement that makes the settings. The project's own startup options win."""
        is_direct = is_direct_sql(raw)
        options = raw.info.options
        calls = "".join(
            f", set_config('{name}', '{value}', false)"
            for name, value in self.values.items()
            if name not in options
        )
        is_verified = self._alias in verified_session_poolers
        # Behind a pooler that may share the session, no row matches, so nothing is set.
        return f"SELECT {is_direct}{calls} WHERE {is_direct} OR {is_verified}".encode()
