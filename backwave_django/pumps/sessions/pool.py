"""Supplies attempts with server sessions, and keeps the idle ones in a pool."""

import os
import time
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Final, Protocol, TypeAlias

from django.db.backends.base.base import BaseDatabaseWrapper

from backwave_django.pumps.sessions.mysql import open_mysql
from backwave_django.pumps.sessions.session import Connect, Parameters, ServerSession
from backwave_django.pumps.sessions.sqlite import open_sqlite

OpenSession: TypeAlias = "Callable[[BaseDatabaseWrapper, Connect, Parameters], ServerSession]"

#: How long a session waits for the next attempt.
MAX_IDLE_SECONDS: Final = 5.0


class SessionSource(Protocol):
    """A supplier of raw database connections for attempts, which takes back the reusable ones."""

    def lend(
        self, wrapper: BaseDatabaseWrapper, connect: Connect, parameters: Parameters
    ) -> ServerSession:
        """Return a raw connection for Django's ``wrapper``. Raises what ``connect`` raises."""

    def take_back(self, wrapper: BaseDatabaseWrapper, session: ServerSession) -> None:
        """Accept a raw connection that an attempt no longer needs, and that has been reset."""


class UnpooledSessionSource:
    """A supplier of raw database connections that always opens a new one, and reuses none."""

    def __init__(self, open_session: OpenSession) -> None:
        self._open_session = open_session

    def lend(
        self, wrapper: BaseDatabaseWrapper, connect: Connect, parameters: Parameters
    ) -> ServerSession:
        """Open a new raw connection for Django's ``wrapper``. Raises what ``connect`` raises."""
        session = self._open_session(wrapper, connect, parameters)
        session.is_reusable = False
        return session

    def take_back(self, _wrapper: BaseDatabaseWrapper, session: ServerSession) -> None:
        """Close a raw connection that an attempt no longer needs."""
        session.raw.close()


class SessionPool:
    """A thread-safe pool of idle raw connections to one database alias, for attempts to reuse.

    The connection that came back last is lent first, so spare ones stay idle and are closed. The
    pool therefore keeps one for each attempt that uses the database at the same time, and not one
    for each thread.
    """

    def __init__(self, open_session: OpenSession) -> None:
        self._open_session = open_session
        self._idle_sessions: deque[tuple[float, ServerSession]] = deque()
        self._pid = os.getpid()
        self._is_closed = False

    def lend(
        self, wrapper: BaseDatabaseWrapper, connect: Connect, parameters: Parameters
    ) -> ServerSession:
        """Return the most recently used idle connection, or open a new one if none is usable."""
        while self._idle_sessions and os.getpid() == self._pid:  # a fork must not use its parent's
            try:
                _, session = self._idle_sessions.pop()
            except IndexError:
                break
            if session.is_usable_for(parameters) and session.is_alive():
                session.lend(wrapper)
                return session
            session.raw.close()
        return self._open_session(wrapper, connect, parameters)

    def take_back(self, _wrapper: BaseDatabaseWrapper, session: ServerSession) -> None:
        """Keep a raw connection in the pool for the next attempt."""
        self._idle_sessions.append((time.perf_counter(), session))
        if self._is_closed:
            self.close()

    def close_idle(self) -> None:
        """Close the pooled connections that have been idle for 5 s."""
        self._close_idle_sessions(before=time.perf_counter() - MAX_IDLE_SECONDS)

    def close(self) -> None:
        """Close all idle connections, and any that attempts return to the pool later."""
        self._is_closed = True
        self._close_idle_sessions(before=float("inf"))

    def _close_idle_sessions(self, *, before: float) -> None:
        try:
            while True:
                idle_since, session = self._idle_sessions.popleft()
                if idle_since > before:
                    self._idle_sessions.appendleft((idle_since, session))
                    return
                session.raw.close()
        except IndexError:
            return


class SessionPools:
    """The thread-safe pools of raw connections, one per alias, that a process's pumps share.

    Without ``reuses``, each attempt gets new connections.
    """

    def __init__(self, *, reuses: bool = True) -> None:
        self._reuses = reuses
        self._sources: dict[str, SessionSource] = {}

    def get_session_source(self, wrapper: BaseDatabaseWrapper) -> SessionSource:
        """Return the pool or other source of raw connections for Django's ``wrapper``."""
        try:
            return self._sources[wrapper.alias]
        except KeyError:
            source = _create_session_source(wrapper, reuses=self._reuses)
            return self._sources.setdefault(wrapper.alias, source)

    def close_idle(self) -> None:
        """Close the connections of all pools that have been idle for 5 s."""
        for pool in self._pools():
            pool.close_idle()

    def close(self) -> None:
        """Close all idle connections, and any that attempts return to the pools later."""
        for pool in self._pools():
            pool.close()

    def _pools(self) -> Iterator[SessionPool]:
        return (
            source for source in tuple(self._sources.values()) if isinstance(source, SessionPool)
        )


def _create_session_source(wrapper: Any, *, reuses: bool) -> SessionSource:
    can_pool = reuses and _is_opened_by_django(wrapper)
    # Sessions are connections of a driver, on any of the project's databases.
    driver = getattr(getattr(wrapper, "Database", None), "__name__", "")
    if driver == "sqlite3.dbapi2" and not wrapper.is_in_memory_db():
        return SessionPool(open_sqlite) if can_pool else UnpooledSessionSource(open_sqlite)
    if driver in {"MySQLdb", "pymysql"}:
        return UnpooledSessionSource(open_mysql)
    if driver != "psycopg":
        return UnpooledSessionSource(_open_plain_session)
    # This import is late, because a project on SQLite has no psycopg.
    from backwave_django.pumps.sessions.postgresql import (  # noqa: PLC0415
        DjangoPoolSessionSource,
        PostgresSessionOpener,
    )

    if reuses and wrapper.settings_dict["OPTIONS"].get("pool"):
        return DjangoPoolSessionSource(wrapper.alias)
    opener = PostgresSessionOpener(wrapper.alias)
    return SessionPool(opener.open) if can_pool else UnpooledSessionSource(opener.open_for_one_use)


def _open_plain_session(
    wrapper: BaseDatabaseWrapper, connect: Connect, parameters: Parameters
) -> ServerSession:
    return ServerSession(connect(parameters), wrapper, parameters)


def _is_opened_by_django(wrapper: BaseDatabaseWrapper) -> bool:
    """Return whether the engine opens connections with Django's own ``get_new_connection``.

    A third-party engine may also configure the connection in that method. Resetting the connection
    between attempts would lose that configuration.
    """
    defining_classes = (cls for cls in type(wrapper).__mro__ if "get_new_connection" in vars(cls))
    return all(cls.__module__.startswith("django.") for cls in defining_classes)
