"""Supplies attempts with raw database connections, and keeps the idle ones in a pool.

Each alias has one ``SessionSource``: our ``SessionPool``, Django's own pool, or no pool at all if
an ``Obstacle`` prevents reuse. That depends on the driver and on the ``CONNECTIONS`` setting.

In two rare setups, a session can reach the next job without the reset that it should get:

- A session pooler whose ``server_reset_query`` keeps settings is mistaken for a transaction pooler.
- Groups with different ``CONNECTIONS`` share Django's own pool if one process serves them.
"""

import os
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol

from django.db.backends.base.base import BaseDatabaseWrapper

from backwave_django.pumps.sessions.churn import ChurnWarning, Obstacle
from backwave_django.pumps.sessions.mysql import open_mysql
from backwave_django.pumps.sessions.session import (
    Connect,
    Parameters,
    ServerSession,
    identify_parameters,
)
from backwave_django.pumps.sessions.sqlite import open_sqlite
from backwave_django.store.sql.connecting import is_overridden_by_engine
lazy from backwave_django.pumps.sessions.postgresql_sources import (
    DjangoPoolSessionSource,
    PostgresSessionOpener,
)

type OpenSession = Callable[[BaseDatabaseWrapper, Connect, Parameters], ServerSession]

#: How long a session waits for the next attempt.
MAX_IDLE_SECONDS: Final = 5.0
_SQLITE_DRIVER: Final = "sqlite3.dbapi2"
_MYSQL_DRIVERS: Final = ("MySQLdb", "pymysql")


class SessionSource(Protocol):
    """A supplier of raw database connections for attempts, which takes back the reusable ones."""

    def lend(
        self, wrapper: BaseDatabaseWrapper, connect: Connect, parameters: Parameters
    ) -> ServerSession:
        """Return a raw connection for Django's ``wrapper``. Raises what ``connect`` raises."""

    def take_back(self, wrapper: BaseDatabaseWrapper, session: ServerSession) -> None:
        """Accept a raw connection that an attempt no longer needs, and that is ready for reuse."""


class UnpooledSessionSource:
    """A supplier of raw database connections that reuses none, because of ``obstacle``."""

    def __init__(self, open_session: OpenSession, obstacle: Obstacle) -> None:
        self._open_session = open_session
        self._obstacle = obstacle

    def lend(
        self, wrapper: BaseDatabaseWrapper, connect: Connect, parameters: Parameters
    ) -> ServerSession:
        """Open a new raw connection for Django's ``wrapper``. Raises what ``connect`` raises."""
        session = self._open_session(wrapper, connect, parameters)
        session.obstacle = self._obstacle
        return session

    def take_back(self, _wrapper: BaseDatabaseWrapper, session: ServerSession) -> None:
        """Close a raw connection that an attempt no longer needs."""
        session.raw.close()


class SessionPool:
    """A thread-safe pool of idle raw connections to one database alias, for attempts to reuse.

    The connection that came back last is lent first, so spare ones stay idle and are closed. The
    pool therefore keeps one for each attempt that uses the database at the same time, and not one
    for each thread.

    There is no lock. A thread owns a connection once it has removed it from the deque, and that
    fails if another thread was faster.
    """

    def __init__(self, open_session: OpenSession, churn: ChurnWarning) -> None:
        self._open_session = open_session
        self._churn = churn
        self._idle_sessions: deque[ServerSession] = deque()
        #: The attributes that the engine sets on Django's connection object when it connects.
        self._attribute_names: frozenset[str] = frozenset()
        self._pid = os.getpid()
        self._is_closed = False

    def lend(
        self, wrapper: BaseDatabaseWrapper, connect: Connect, parameters: Parameters
    ) -> ServerSession:
        """Return the most recently used idle connection, or open a new one if none is usable."""
        while self._idle_sessions and os.getpid() == self._pid:  # a fork must not use its parent's
            try:
                session = self._idle_sessions.pop()
            except IndexError:
                break
            if session.parameters != identify_parameters(parameters):
                # Parameters that keep changing are churn, but one change is not, although it
                # discards all idle sessions in a row. ``slots`` raises the number of discards that
                # it takes to warn, so we pass the number of sessions that are still to go.
                self._churn.note_discard(Obstacle.PARAMETERS, slots=len(self._idle_sessions))
            elif not session.has_expired():
                if session.is_healthy():
                    vars(wrapper).update(session.engine_attributes)
                    return session
                # The others have probably met the same fate, and each ping could take seconds.
                self._close_idle_sessions(before=float("inf"))
            session.raw.close()
        return self._open(wrapper, connect, parameters)

    def _open(
        self, wrapper: BaseDatabaseWrapper, connect: Connect, parameters: Parameters
    ) -> ServerSession:
        """Open a session, and note what the engine sets on ``wrapper`` while it connects.

        An example is the isolation level. The next attempt has a new wrapper, which does not
        connect, so ``lend`` copies these attributes to it.
        """
        before = vars(wrapper).copy()
        session = self._open_session(wrapper, connect, parameters)
        after = vars(wrapper)
        changed = {name for name in after if name not in before or after[name] is not before[name]}
        # An async job's wrapper may already have the same values from an earlier call, so that
        # nothing seems to change. The names from earlier connections make up for that.
        names = self._attribute_names | changed
        self._attribute_names = names
        session.engine_attributes = {name: after[name] for name in after.keys() & names}
        return session

    def take_back(self, _wrapper: BaseDatabaseWrapper, session: ServerSession) -> None:
        """Keep a raw connection in the pool for the next attempt."""
        self._idle_sessions.append(session)
        if self._is_closed:
            self.close()

    def close_idle(self) -> None:
        """Close the connections that have been idle for 5 s, or whose sessions others need."""
        self._close_idle_sessions(before=time.perf_counter() - MAX_IDLE_SECONDS)

    def close(self) -> None:
        """Close all idle connections, and any that attempts return to the pool later."""
        self._is_closed = True
        self._close_idle_sessions(before=float("inf"))

    def _close_idle_sessions(self, *, before: float) -> None:
        """Close those that became idle by ``before``, or that others need. Infinity closes all."""
        for session in self._idle_sessions.copy():
            if (session.idle_since or 0.0) <= before or session.is_needed_by_others():
                with suppress(ValueError):  # An attempt has just taken it.
                    self._idle_sessions.remove(session)
                    session.raw.close()


class SessionPools:
    """The thread-safe pools of raw connections, one per alias, that a process's pumps share.

    ``mode`` is their groups' ``CONNECTIONS`` setting.
    """

    def __init__(self, mode: str = "fresh") -> None:
        self._mode = mode
        self._sources: dict[str, tuple[SessionSource, ChurnWarning]] = {}

    def get_session_source(
        self, wrapper: BaseDatabaseWrapper
    ) -> tuple[SessionSource, ChurnWarning]:
        """Return the source of raw connections for Django's ``wrapper``, and its warning."""
        try:
            return self._sources[wrapper.alias]
        except KeyError:
            churn = ChurnWarning(wrapper.alias)
            source = _create_session_source(wrapper, churn, mode=self._mode)
            return self._sources.setdefault(wrapper.alias, (source, churn))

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
            source for source, _ in tuple(self._sources.values()) if isinstance(source, SessionPool)
        )


def find_configured_obstacle(wrapper: Any, *, mode: str) -> Obstacle | None:
    """Return what prevents any reuse of an alias's connections, as far as its settings show."""
    driver = _get_driver_name(wrapper)
    if mode == "new_session" or (driver == _SQLITE_DRIVER and wrapper.is_in_memory_db()):
        return Obstacle.NEW_SESSION
    if driver not in {"psycopg", _SQLITE_DRIVER, *_MYSQL_DRIVERS}:
        return Obstacle.DRIVER
    # The remaining obstacles only prevent a reset. In these two cases, the project has chosen to
    # reuse connections even without one.
    if mode == "persistent" or _uses_django_pool(wrapper):
        return None
    if driver in _MYSQL_DRIVERS:
        return Obstacle.MYSQL  # There is no safe way to reset its sessions; see ``sessions.mysql``.
    return Obstacle.ENGINE if is_overridden_by_engine(wrapper, "get_new_connection") else None


def _create_session_source(wrapper: Any, churn: ChurnWarning, *, mode: str) -> SessionSource:
    driver = _get_driver_name(wrapper)
    obstacle = find_configured_obstacle(wrapper, mode=mode)
    open_session: OpenSession = _open_plain_session
    if driver == _SQLITE_DRIVER and not wrapper.is_in_memory_db():
        open_session = open_sqlite
    elif driver in _MYSQL_DRIVERS:
        open_session = partial(open_mysql, is_persistent=obstacle is None)
    elif driver == "psycopg":
        if _uses_django_pool(wrapper) and not obstacle:
            return DjangoPoolSessionSource(wrapper.alias, is_persistent=mode == "persistent")
        opener = PostgresSessionOpener(
            wrapper.alias,
            is_persistent=mode == "persistent",
            may_reset=not is_overridden_by_engine(wrapper, "get_new_connection"),
        )
        open_session = opener.open_for_one_use if obstacle else opener.open
    if obstacle:
        return UnpooledSessionSource(open_session, obstacle)
    return SessionPool(open_session, churn)


def _get_driver_name(wrapper: BaseDatabaseWrapper) -> str:
    return getattr(getattr(wrapper, "Database", None), "__name__", "")


def _uses_django_pool(wrapper: BaseDatabaseWrapper) -> bool:
    return _get_driver_name(wrapper) == "psycopg" and bool(
        wrapper.settings_dict["OPTIONS"].get("pool")
    )


def _open_plain_session(
    wrapper: BaseDatabaseWrapper, connect: Connect, parameters: Parameters
) -> ServerSession:
    return ServerSession(connect(parameters), wrapper, parameters)
