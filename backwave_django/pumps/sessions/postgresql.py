"""A psycopg connection that passes from one attempt to the next.

In between, the session is reset if that is safe, and checked for anything that the job has left
behind. An ``Obstacle`` is a reason to close it instead. ``postgresql_sources`` chooses each
connection's ``ReusePolicy`` when it opens the connection, mainly by whether there is a pooler.
"""

import socket
from collections import deque
from copy import copy
from typing import Any, Final

import psycopg
from django.db.backends.base.base import BaseDatabaseWrapper
from psycopg.pq import ExecStatus, PipelineStatus, TransactionStatus
lazy from psycopg.pq.abc import PGresult

from backwave_django.pumps.sessions.cancel_requests import CancelRequests
from backwave_django.pumps.sessions.churn import Obstacle
from backwave_django.pumps.sessions.poolers import Pooler
from backwave_django.pumps.sessions.reuse import Reuse
from backwave_django.pumps.sessions.session import (
    PING_TIMEOUT_SECONDS,
    Parameters,
    ServerSession,
    may_be_replica,
)
from backwave_django.store.backends.postgresql.connection import with_socket_timeout
from backwave_django.store.sql.connecting import warn_once_of_library_api_change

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
NO_REUSE_MESSAGE: Final = "each attempt opens new connections"
#: The settings that the server reports to its clients, so that a pooler can keep them for each.
#: The time zone is missing, because Django compares it whenever it connects.
_REPORTED_SETTINGS: Final = (
    b"application_name",
    b"client_encoding",
    b"DateStyle",
    b"default_transaction_read_only",
    b"IntervalStyle",
    b"scram_iterations",
    b"search_path",
    b"session_authorization",
    b"standard_conforming_strings",
)


class ReusePolicy(Reuse, frozen=True, kw_only=True):
    """A decision on reuse, with what one connection needs to carry it out."""

    #: The statement that resets the session.
    reset: bytes | None = None
    pooler: Pooler | None = None
    #: Whether the connection is known to reach the server without a pooler.
    is_direct: bool = False


def build_reset(raw: Any, *, restore: bytes = b"") -> bytes:
    """Return the statements that reset a session and then run ``restore``, in one round trip."""
    if raw.prepare_threshold is not None:  # psycopg prepares statements, and relies on them later.
        return b"; ".join([_DISCARD_ALL_EXCEPT_PREPARED, restore])
    if restore:  # DISCARD ALL cannot share a round trip with another statement.
        return b"; ".join([_DISCARD_ALL_EXCEPT_PREPARED, b"DEALLOCATE ALL", restore])
    return b"DISCARD ALL"


class PostgresSession(ServerSession):
    """A psycopg connection, which is reused as ``policy`` says."""

    _cancel_requests: CancelRequests | None = None

    def __init__(
        self, raw: Any, wrapper: BaseDatabaseWrapper, parameters: Parameters, policy: ReusePolicy
    ) -> None:
        super().__init__(raw, wrapper, parameters)
        self.obstacle = policy.obstacle
        # ``keeps_state`` makes a failed job's connection close. A reset makes that unnecessary.
        # Behind a pooler that shares its sessions (``needs_same_settings``), it would be useless.
        self.keeps_state = policy.reset is None and not policy.needs_same_settings
        self._policy = policy
        if policy.obstacle is None:
            self._initial_state = _snapshot_client_state(raw)
            self._initial_settings = self._get_reported_settings()
            # A replica is read-only from the start, so that is no sign of a failover there.
            self._is_replica = self._reports_read_only() and may_be_replica(wrapper)

    def is_busy(self) -> bool:
        """Return whether the server is running a statement."""
        return bool(self.raw.pgconn.transaction_status == TransactionStatus.ACTIVE)

    def cancel_statement(self) -> None:
        """Cancel the running statement. A pooler passes that on only to this client's session."""
        if self._cancel_requests is None:
            self._cancel_requests = CancelRequests(self.raw, is_direct=self._policy.is_direct)
            self.raw.add_notice_handler(self._note_unreplicated_commit)
        self._cancel_requests.send()

    def _note_unreplicated_commit(self, notice: psycopg.errors.Diagnostic) -> None:
        """Note if our cancellation has ended a commit's wait for a synchronous standby."""
        # The server reports success, with a warning whose SQLSTATE is the generic one.
        if notice.source_function == "SyncRepWaitForLSN":
            self.has_unreplicated_commit = True

    def abort_transaction(self) -> None:
        """Shut the socket down. Closing the connection would free memory that the job may use."""
        if not self.raw.closed:
            with socket.socket(fileno=socket.dup(self.raw.fileno())) as duplicate:
                duplicate.shutdown(socket.SHUT_RDWR)

    def is_healthy(self) -> bool:
        """Return false if this idle connection has broken, or its server has become read-only."""
        pgconn = self.raw.pgconn
        try:
            # If the server has closed the connection, the first call reads only its last message.
            # The second one meets the end of the stream, and raises.
            pgconn.consume_input()
            pgconn.consume_input()
            if not (self._policy.pings and self.is_due_for_ping()):
                return True
            result = self._execute(b"SHOW transaction_read_only", PING_TIMEOUT_SECONDS)
        except psycopg.Error:
            return False
        return self._is_replica or result.get_value(0, 0) == b"off"

    def is_needed_by_others(self) -> bool:
        """Return whether this connection must close to give a pooler's other clients a turn."""
        if (pooler := self._policy.pooler) is None:
            return False
        if self._policy.occupies_session:
            # Others may be waiting for this session, so such connections take turns at closing.
            return pooler.needs_session_back()
        # Behind a transaction pooler, an idle connection takes nothing from others. But a session
        # pooler that never resets its sessions looks the same, so give way once clients must wait.
        return pooler.is_full()

    def prepare_for_reuse(self) -> Obstacle | None:
        """Reset the session if its policy allows that, and return what prevents its reuse."""
        policy = self._policy
        if not self._is_idle():
            return Obstacle.UNCLEAN
        if self.is_needed_by_others():
            return Obstacle.FULL_POOLER
        self.reset(timeout_seconds=_RESET_TIMEOUT_SECONDS)
        # Look for what no reset has undone: settings that a pooler keeps for this client, a server
        # that has become read-only, and changes to the Python object.
        if policy.needs_same_settings and self._get_reported_settings() != self._initial_settings:
            return Obstacle.SETTINGS
        if self._reports_read_only() and not self._is_replica:
            return Obstacle.UNCLEAN
        return None if _get_client_state(self.raw) == self._initial_state else Obstacle.UNCLEAN

    def reset(self, *, timeout_seconds: float) -> None:
        """Reset the session if its policy allows that. Raises ``psycopg.Error``."""
        if self._policy.reset is not None and _has_expected_internals(self.raw):
            self._execute(self._policy.reset, timeout_seconds)

    def _get_reported_settings(self) -> list[bytes | None]:
        return list(map(self.raw.pgconn.parameter_status, _REPORTED_SETTINGS))

    def _reports_read_only(self) -> bool:
        status = self.raw.pgconn.parameter_status
        return b"on" in (status(b"default_transaction_read_only"), status(b"in_hot_standby"))

    def _execute(self, statement: bytes, timeout_seconds: float) -> PGresult:
        """Run one SQL statement directly through libpq, and return its result.

        Raises ``psycopg.Error``. If the server does not answer in time, this also closes the
        connection.
        """
        pgconn = self.raw.pgconn
        pgconn.send_query(statement)
        try:
            results = self.raw.wait(
                with_socket_timeout(psycopg.generators.execute(pgconn), timeout_seconds)
            )
        except psycopg.Error:
            pgconn.finish()
            raise
        result: PGresult = results[-1]
        if result.status == ExecStatus.FATAL_ERROR:
            raise psycopg.DatabaseError(result.error_message.decode(errors="replace"))
        return result

    def _is_idle(self) -> bool:
        """Return whether the connection is known to be outside any transaction and pipeline."""
        pgconn = self.raw.pgconn
        return bool(
            _has_expected_internals(self.raw)
            and pgconn.transaction_status == TransactionStatus.IDLE
            and pgconn.pipeline_status == PipelineStatus.OFF
        )


def _has_expected_internals(raw: Any) -> bool:
    """Return whether psycopg has the private attributes that a reset needs."""
    if not getattr(raw, "__dict__", {}).keys() >= _REQUIRED_ATTRIBUTES:
        warn_once_of_library_api_change("psycopg's vars(connection)", NO_REUSE_MESSAGE)
    elif not (hasattr(raw, "wait") and hasattr(getattr(psycopg, "generators", None), "execute")):
        warn_once_of_library_api_change("psycopg's generators.execute", NO_REUSE_MESSAGE)
    else:
        return True
    return False


def _get_client_state(raw: Any) -> dict[str, Any]:
    """Return the client-side state of a connection: factories, handlers and attributes."""
    return {
        **getattr(raw, "__dict__", {}),
        # This overwrites their values with ``None``, so that comparisons ignore them.
        **dict.fromkeys(_VOLATILE_ATTRIBUTES),
        "prepares": (raw.prepare_threshold, raw.prepared_max),
    }


def _snapshot_client_state(raw: Any) -> dict[str, Any]:
    """Return the client-side state in a form that later changes to the connection do not affect."""
    return {
        name: copy(value) if isinstance(value, list | deque) else value
        for name, value in _get_client_state(raw).items()
    }
