"""The connections on which wake-up notifications arrive from other processes.

``Hint(None)`` names no queue, so it makes every pump poll. A *probe* is a notification that the
listener sends to itself, to check that notifications arrive at all.
"""

import os
import selectors
import socket
import sqlite3
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, Self

from django.db import connections
lazy import psycopg

from backwave_django.core.strings import mask_passwords
from backwave_django.jobs.ids import new_id
from backwave_django.logs import SafeLogger
from backwave_django.store.backends.postgresql.database import PostgreSQL
from backwave_django.store.backends.postgresql.endpoints import (
    has_dedicated_session,
    is_behind_pooler,
)
from backwave_django.store.hints import CHANNEL, Hint, build_probe_payload, decode_hint, is_probe
from backwave_django.store.sql.faults import database_errors
lazy from backwave_django.store.backends.postgresql.connection import (
    SERVER_KEEPALIVE_SETTINGS,
    connect,
)

logger = SafeLogger("backwave.pump")

FIRST_BACKOFF_SECONDS: Final = 0.5
MAX_BACKOFF_SECONDS: Final = 5.0
FILE_POLL_INTERVAL_SECONDS: Final = 0.05
#: How long a connection may be silent before the listener checks that it is to the primary.
PRIMARY_CHECK_AFTER_SECONDS: Final = 10.0
#: How long a notification from this process to itself may take. It usually takes 1 ms.
PROBE_TIMEOUT_SECONDS: Final = 5.0
#: How long a process leaves a notification unread while all its pumps back off, to leave new jobs
#: to other pumps. Each new job wakes the listeners of all processes, which would otherwise take CPU
#: time from the one pump that claims it.
BACKOFF_READ_DELAY_SECONDS: Final = 0.01
#: After a network outage, TCP retries slowly, which delays new notifications. So a listener
#: reconnects early.
_FAST_KEEPALIVES: Final = {
    "keepalives_idle": 5,
    "keepalives_interval": 1,
    "tcp_user_timeout": 8_000,
}


class _SessionSharedByPooler(Exception):
    """A pooler may pass the session on to other clients, which would inherit its ``LISTEN``."""


class PostgresListener:
    """Receives wake-up notifications on a ``LISTEN`` connection that nothing else uses.

    The connection is never in a transaction, and never shares its session with another client.
    """

    def __init__(
        self,
        *,
        using: str,
        direct: str | None = None,
        is_backing_off: Callable[[], bool] = lambda: False,
    ) -> None:
        self._is_backing_off = is_backing_off
        self._using = using
        #: The alias to listen on: the same database, without a pooler in between.
        self._listen_alias = direct or using
        self._is_configured_as_direct = bool(direct)
        self._closed = threading.Event()
        #: Whether a notification has arrived, or their absence has been logged.
        self._is_delivery_checked = False
        #: Notifications that arrived with the result of a statement.
        self._buffered_notifications: deque[psycopg.Notify] = deque()
        # Writing to one end wakes the thread that waits on the database and the other end.
        self._wakeup_reader, self._wakeup_writer = socket.socketpair()

    def close(self) -> None:
        """Stop listening, so that ``run`` returns immediately."""
        self._closed.set()
        with suppress(OSError):  # it has returned before
            self._wakeup_writer.send(b".")

    def run(self, on_hint: Callable[[Hint], None]) -> None:
        """Call ``on_hint`` with each wake-up notification, until ``close`` is called.

        A lost connection is reopened with exponential backoff. Notifications are lost meanwhile, so
        each new connection makes all pumps poll.
        """
        backoff = FIRST_BACKOFF_SECONDS
        is_disconnected = False
        try:
            while not self._closed.is_set():
                try:
                    with self._connect() as connection:
                        if is_disconnected:
                            logger.info("listening for wake-up notifications again")
                        on_hint(Hint(None))
                        backoff = FIRST_BACKOFF_SECONDS
                        is_disconnected = False
                        self._listen_until_closed(connection, on_hint)
                except database_errors() as error:
                    if not is_disconnected:
                        message = "lost the connection for wake-up notifications, reconnecting: %s"
                        logger.warning(message, mask_passwords(str(error)))
                    is_disconnected = True
                    self._closed.wait(backoff)
                    backoff = min(backoff * 2, MAX_BACKOFF_SECONDS)
        except _SessionSharedByPooler:
            logger.warning(
                "DATABASES[%r] is behind a pooler, so pumps find new jobs by polling only: set "
                'BACKWAVE["DIRECT_DATABASE"] to an alias that bypasses the pooler, or that uses '
                "its session mode",
                self._listen_alias,
            )
        finally:
            self._wakeup_reader.close()
            self._wakeup_writer.close()

    def _listen_until_closed(
        self, connection: psycopg.Connection[Any], on_hint: Callable[[Hint], None]
    ) -> None:
        with selectors.DefaultSelector() as selector:
            selector.register(connection.fileno(), selectors.EVENT_READ)
            connection.add_notify_handler(self._buffered_notifications.append)
            selector.register(self._wakeup_reader, selectors.EVENT_READ)
            # Send a probe unless delivery has been checked. If it cannot be sent, expect none.
            self._is_delivery_checked = self._is_delivery_checked or not self._send_probe()
            encoding = connection.info.encoding
            while not self._closed.is_set():
                max_silence_seconds = PROBE_TIMEOUT_SECONDS
                if self._is_delivery_checked:
                    max_silence_seconds = PRIMARY_CHECK_AFTER_SECONDS
                if not selector.select(max_silence_seconds):
                    self._check_silent_connection(connection)
                if self._is_backing_off():
                    self._closed.wait(BACKOFF_READ_DELAY_SECONDS)
                for payload in self._read_payloads(connection, encoding):
                    self._is_delivery_checked = True
                    if not is_probe(payload):
                        on_hint(decode_hint(payload))

    def _read_payloads(self, connection: psycopg.Connection[Any], encoding: str) -> Iterator[str]:
        """Yield the payloads of the notifications that have arrived.

        Raises ``OperationalError`` if the connection is lost. This reads from libpq, because
        psycopg's iterator polls the socket twice more for each message.
        """
        pgconn = connection.pgconn
        pgconn.consume_input()
        while notification := pgconn.notifies():
            yield notification.extra.decode(encoding, errors="replace")
        while self._buffered_notifications:
            yield self._buffered_notifications.popleft().payload

    def _check_silent_connection(self, connection: psycopg.Connection[Any]) -> None:
        """Check that the server is still the primary, and warn if no notification has arrived."""
        _require_primary(connection)
        if not self._is_delivery_checked:
            self._is_delivery_checked = True
            logger.warning(
                "wake-up notifications do not arrive, so pumps find new jobs by polling only: "
                "DATABASES[%r] sends, DATABASES[%r] listens; check that both are the same database",
                self._using,
                self._listen_alias,
            )

    def _connect(self) -> psycopg.Connection[Any]:
        """Open a connection and run ``LISTEN`` on it.

        Raises ``_SessionSharedByPooler`` behind a transaction pooler.
        """
        connection = _connect(self._listen_alias)
        try:
            parameters = {
                **SERVER_KEEPALIVE_SETTINGS,
                "application_name": f"backwave:hints:{os.getpid()}",
            }
            settings = [f"SET {name} = '{value}'" for name, value in parameters.items()]
            if is_behind_pooler(connection):
                self._require_session_mode(connection)
                settings = []  # They would apply to the pooler's connection, and not to ours.
            _require_primary(connection)
            connection.execute("; ".join([*settings, f'LISTEN "{CHANNEL}"']).encode())
        except BaseException:
            connection.close()
            raise
        return connection

    def _require_session_mode(self, connection: psycopg.Connection[Any]) -> None:
        """Check that the connection is configured as direct, and keeps its session.

        Raises ``_SessionSharedByPooler`` otherwise.
        """
        if not self._is_configured_as_direct:
            raise _SessionSharedByPooler
        with _connect(self._listen_alias) as other:
            if not has_dedicated_session(connection, other=other):
                raise _SessionSharedByPooler

    def _send_probe(self) -> bool:
        """Send a test ``NOTIFY`` the way that enqueues do.

        Returns whether it could be sent.
        """
        try:
            with _connect(self._using) as connection:
                connection.execute(
                    "SELECT pg_notify(%s, %s)", [CHANNEL, build_probe_payload(new_id().hex)]
                )
        except database_errors():  # the pumps will log the same error
            return False
        return True


class SqliteFileWatcher:
    """Detects other connections' writes to a SQLite file, by polling ``data_version``."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._closed = threading.Event()

    @classmethod
    def for_database(cls, *, using: str) -> Self | None:
        """Return a watch for the database ``using``, or ``None`` if it is not a file."""
        path = Path(str(connections[using].settings_dict["NAME"]))
        return cls(path) if path.is_file() else None

    def close(self) -> None:
        """Stop watching the file, so that ``run`` returns immediately."""
        self._closed.set()

    def run(self, on_hint: Callable[[Hint], None]) -> None:
        """Call ``on_hint`` after each change of the file, until ``close`` is called."""
        connection = sqlite3.connect(self._path, isolation_level=None, timeout=0)
        try:
            last_version = None  # A pump may have polled before the first check.
            while not self._closed.wait(FILE_POLL_INTERVAL_SECONDS):
                version = _read_data_version(connection)
                if version is not None and version != last_version:
                    last_version = version
                    on_hint(Hint(None))
        finally:
            connection.close()


def _require_primary(connection: psycopg.Connection[Any]) -> None:
    """Raise ``OperationalError`` if the server is read-only, as after a switchover."""
    ((is_read_only,),) = connection.execute("SELECT current_setting('transaction_read_only')::bool")
    if is_read_only:
        raise connection.OperationalError("the server is read-only, so no job is enqueued there")


def _read_data_version(connection: sqlite3.Connection) -> int | None:
    try:
        row = connection.execute("PRAGMA data_version").fetchone()
    except sqlite3.OperationalError:
        return None  # busy, or being recovered: the next poll tries again
    return int(row[0])


def _connect(using: str) -> psycopg.Connection[Any]:
    options = connections[using].settings_dict["OPTIONS"]
    return connect(using, {**PostgreSQL.timeouts, **options, **_FAST_KEEPALIVES})
