"""Keeps a worker from taking more of a pooler than its share.

Behind a session pooler, a connection that we keep between attempts occupies a server session, for
which other clients may be waiting. So a worker closes one such connection each second, which gives
them a *turn*. The connection that replaces it shows how long a client has to wait for a session. If
that is long, the worker keeps no connections for a while.

To detect a transaction pooler, we make a custom setting on a session as a marker. If a new
connection already has it, or a connection loses it, the pooler shares its sessions among clients.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

import psycopg

from backwave_django.logs import SafeLogger
from backwave_django.pumps.sessions.backoff import is_server_full
from backwave_django.store.backends.postgresql.endpoints import has_marker, loses_marker

logger = SafeLogger("backwave.pump")

#: Setting the marker makes RDS Proxy reserve the session for that client. So after the first tries,
#: only one connection in ``_RETRY_EVERY`` sets it.
_FIRST_TRIES: Final = 10
_RETRY_EVERY: Final = 100

_TURN_SECONDS: Final = 1.0
_LONG_WAIT_SECONDS: Final = 1.0
#: A refused attempt tries again within this time.
_REFUSAL_SECONDS: Final = 2.0
_PAUSE_SECONDS: Final = 30.0


class Pooler:
    """The pooler in front of one alias. Threads share it, and a race costs only a connection."""

    def __init__(self, alias: str) -> None:
        self._alias = alias
        #: How many connections in a row have shown no sign of shared sessions.
        self._misses = 0
        self._waiting_since: dict[object, float] = {}
        self._next_turn_at: float | None = None
        self._refusing_until = self._paused_until = 0.0

    def shares_session_state(self, raw: Any) -> bool:
        """Return whether a new connection shows that the pooler ties no session state to it.

        Raises ``psycopg.Error`` if the connection breaks.
        """
        raw.autocommit = True
        is_shared = False
        try:
            with self.waiting_for_session():
                is_shared = has_marker(raw)
            if self._misses < _FIRST_TRIES or self._misses % _RETRY_EVERY == 0:
                is_shared = is_shared or loses_marker(raw)
        except psycopg.Error:  # Not every server that speaks this protocol has custom settings.
            if raw.closed:
                raise
        self._misses = 0 if is_shared else self._misses + 1
        return is_shared

    @contextmanager
    def waiting_for_session(self) -> Iterator[None]:
        """Time a connection's first statement, for which a pooler must find a free session."""
        waiter = object()
        self._waiting_since[waiter] = time.perf_counter()
        try:
            yield
        finally:
            del self._waiting_since[waiter]

    @contextmanager
    def noting_refusals(self) -> Iterator[None]:
        """Notice if the block is refused a session, which Supavisor does instead of queuing."""
        try:
            yield
        except psycopg.Error as error:
            if is_server_full(error):
                self._refusing_until = time.perf_counter() + _REFUSAL_SECONDS
            raise

    def is_full(self) -> bool:
        """Return whether a connection has just been refused, or has long waited for a session."""
        now = time.perf_counter()
        longest_wait = now - min(self._waiting_since.copy().values(), default=now)
        return now < self._refusing_until or longest_wait > _LONG_WAIT_SECONDS

    def needs_session_back(self) -> bool:
        """Return whether the caller must close a connection that may occupy a session."""
        now = time.perf_counter()
        if self.is_full():
            was_paused_before = bool(self._paused_until)
            self._paused_until = now + _PAUSE_SECONDS
            if not was_paused_before:
                logger.warning(
                    "jobs are waiting for the pooler of database %r, so this worker stops keeping "
                    "connections whenever that happens; in session mode, make the pool larger "
                    "than the number of concurrent jobs and requests, or lower POOL_SIZE",
                    self._alias,
                )
        # Once per turn, one caller is told to close its connection. The call after that one plans
        # the next turn.
        if self._next_turn_at is None:
            self._next_turn_at = now + _TURN_SECONDS
        elif now > self._next_turn_at:
            self._next_turn_at = None
            return True
        return now < self._paused_until
