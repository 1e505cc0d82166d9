"""Supplies attempts with server sessions, and keeps the idle ones in a pool."""

import os
import time
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Final, Protocol

from django.db.backends.base.base import BaseDatabaseWrapper

from backwave_django.pumps.sessions.session import Connect, Parameters, ServerSession
from backwave_django.pumps.sessions.sqlite import open_sqlite

#: How long a session waits for the next attempt.
REST_SECONDS: Final = 5.0


class Source(Protocol):
    """Gives sessions to attempts, and takes back those that are clean."""

    def lend(
        self, wrapper: BaseDatabaseWrapper, connect: Connect, parameters: Parameters
    ) -> ServerSession:
        """Return a session for Django's connection. Raises what ``connect`` raises."""

    def take_back(self, wrapper: BaseDatabaseWrapper, session: ServerSession) -> None:
        """Keep a session that has been reset."""


class NewSessions:
    """Opens a session for each of Django's connections, and keeps none."""

    def lend(
        self, wrapper: BaseDatabaseWrapper, connect: Connect, parameters: Parameters
    ) -> ServerSession:
        """Open a session. Raises what ``connect`` raises."""
        return ServerSession(connect(parameters), wrapper, parameters)

    def take_back(self, _wrapper: BaseDatabaseWrapper, session: ServerSession) -> None:
        """Close the session."""
        session.raw.close()


class SessionPool:
    """The sessions of one database alias that wait for an attempt. Safe to use from any thread.

    The session that came back last is lent first, so spare sessions stay idle and are closed. The
    pool therefore keeps one session for each attempt that uses the database at the same time, and
    not one for each thread.
    """

    def __init__(
        self, open_session: Callable[[BaseDatabaseWrapper, Connect, Parameters], ServerSession]
    ) -> None:
        self._open = open_session
        self._waiting: deque[tuple[float, ServerSession]] = deque()
        self._process = os.getpid()
        self._is_closed = False

    def lend(
        self, wrapper: BaseDatabaseWrapper, connect: Connect, parameters: Parameters
    ) -> ServerSession:
        """Return the session that came back last, or a new one if none is left."""
        while self._waiting and os.getpid() == self._process:  # a fork must not use its parent's
            try:
                _, session = self._waiting.pop()
            except IndexError:
                break
            if session.fits(parameters) and session.is_alive():
                session.lend(wrapper)
                return session
            session.raw.close()
        return self._open(wrapper, connect, parameters)

    def take_back(self, _wrapper: BaseDatabaseWrapper, session: ServerSession) -> None:
        """Let the session wait for the next attempt."""
        self._waiting.append((time.perf_counter(), session))
        if self._is_closed:
            self.close()

    def close_idle(self) -> None:
        """Close the sessions that have been idle for too long."""
        self._close(before=time.perf_counter() - REST_SECONDS)

    def close(self) -> None:
        """Close all idle sessions, and any that come back later."""
        self._is_closed = True
        self._close(before=float("inf"))

    def _close(self, *, before: float) -> None:
        try:
            while True:
                waits_since, session = self._waiting.popleft()
                if waits_since > before:
                    self._waiting.appendleft((waits_since, session))
                    return
                session.raw.close()
        except IndexError:
            return


class Sessions:
    """The sessions that a process keeps for attempts, by database alias.

    All its pumps share them. Safe to use from any thread.
    """

    def __init__(self) -> None:
        self._sources: dict[str, Source] = {}

    def source_of(self, wrapper: BaseDatabaseWrapper) -> Source:
        """Return the pool or other source from which ``wrapper`` gets its server sessions."""
        try:
            return self._sources[wrapper.alias]
        except KeyError:
            return self._sources.setdefault(wrapper.alias, _new_source(wrapper))

    def close_idle(self) -> None:
        """Close the sessions that have been idle for too long."""
        for pool in self._pools():
            pool.close_idle()

    def close(self) -> None:
        """Close all idle sessions, and any that come back later."""
        for pool in self._pools():
            pool.close()

    def _pools(self) -> Iterator[SessionPool]:
        return (
            source for source in tuple(self._sources.values()) if isinstance(source, SessionPool)
        )


def _new_source(wrapper: Any) -> Source:
    is_pooled = wrapper.settings_dict["OPTIONS"].get("pool")
    if not is_pooled and not _is_opened_by_django(wrapper):
        return NewSessions()
    # Sessions are connections of a driver, on any of the project's databases.
    driver = getattr(getattr(wrapper, "Database", None), "__name__", "")
    if driver == "sqlite3.dbapi2" and not wrapper.is_in_memory_db():
        return SessionPool(open_sqlite)
    # MySQL has no safe reset: change_user() of MariaDB's client library writes to freed memory if
    # the connection is lost, and mysqlclient lacks the protocol's own command.
    if driver != "psycopg":
        return NewSessions()
    # This import is late, because a project on SQLite has no psycopg.
    from backwave_django.pumps.sessions.postgresql import (  # noqa: PLC0415
        PooledSessions,
        PostgresServer,
    )

    return PooledSessions() if is_pooled else SessionPool(PostgresServer().open)


def _is_opened_by_django(wrapper: BaseDatabaseWrapper) -> bool:
    """Return whether the engine opens connections with Django's own ``get_new_connection``.

    A third-party engine may also set up the session there. A reset would lose that setup.
    """
    owners = (kind for kind in type(wrapper).__mro__ if "get_new_connection" in vars(kind))
    return all(kind.__module__.startswith("django.") for kind in owners)
