"""Django's connections of attempts: created at first use, and discarded with the attempt.

Django keeps one connection for each thread and alias. Here a connection belongs to one attempt, so
that the next attempt inherits nothing: no transaction, hook or query log, and no tenant that a job
function has set.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import Any, Final
from weakref import WeakKeyDictionary

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.utils import ConnectionHandler

from backwave_django.logs import SafeLogger
from backwave_django.pumps.sessions.backoff import acquire_with_backoff
from backwave_django.pumps.sessions.pool import SessionPools, SessionSource
from backwave_django.pumps.sessions.session import Parameters, ServerSession
from backwave_django.store.backends import backend_for_connection
from backwave_django.store.sql.connecting import warn_once_of_library_api_change

logger = SafeLogger("backwave.job")


class AttemptConnections:
    """Gives attempts their Django connections, and takes them back. A pump's workers share it.

    ``sessions`` holds the raw connections that the process reuses. Without it, each attempt opens
    new ones. ``slots`` is how many attempts of the worker group this process runs at the same time.
    """

    def __init__(self, sessions: SessionPools | None, *, slots: int = 1) -> None:
        self._sessions = sessions or SessionPools(reuses=False)
        self.slots: Final = slots
        self.is_hook_installed: Final = _install_connection_hook()

    def manage_current_thread(self) -> None:
        """Make the calling thread's new connections belong to the attempt that it is running."""
        _borrowed_by_thread[threading.current_thread()] = thread_connections.lent
        thread_connections.lend = self._lend

    def end_attempt(self) -> None:
        """Release the connections of the calling thread's attempt. Raises nothing."""
        lent = thread_connections.lent
        while lent:
            borrowed = lent.pop()
            borrowed.end()
            with suppress(AttributeError):  # a job function may have deleted it
                del connections[borrowed.wrapper.alias]
        if not self.is_hook_installed:
            close_connections()

    def get_session_source(self, wrapper: BaseDatabaseWrapper) -> SessionSource:
        """Return the pool or other source of raw connections for Django's ``wrapper``."""
        return self._sessions.get_session_source(wrapper)

    def _lend(self, wrapper: BaseDatabaseWrapper) -> None:
        thread_connections.lent.append(
            BorrowedConnection(wrapper, self.get_session_source(wrapper), slots=self.slots)
        )


class BorrowedConnection:
    """A Django connection of one attempt, which borrows its raw connection from ``source``."""

    def __init__(self, wrapper: BaseDatabaseWrapper, source: SessionSource, *, slots: int) -> None:
        self.wrapper = wrapper
        self._source = source
        self._slots = slots
        self._session: ServerSession | None = None
        # All else that ``connect()`` does stays Django's: time zone, role, connection_created.
        self._connect = wrapper.get_new_connection
        wrapper.get_new_connection = self._lend  # type: ignore[method-assign]  # of this one alone
        wrapper.close = self._close  # type: ignore[method-assign]  # of this one alone
        #: Held while a cancellation is on its way; see ``cancelling``.
        self._cancelling = threading.Lock()
        self._is_watched = self._may_be_busy = self._has_new_statement = False
        wrapper.execute_wrappers.append(self._track_statement)

    def _lend(self, conn_params: Parameters) -> Any:
        acquire_session = partial(self._source.lend, self.wrapper, self._connect, conn_params)
        self._session = acquire_with_backoff(acquire_session, self.wrapper, slots=self._slots)
        return self._session.raw

    def watch_statements(self) -> None:
        """Tell later statements from the running one, and rule out reuse. Does not block."""
        if not self._is_watched:
            self._is_watched = self._may_be_busy = True
            self._has_new_statement = False

    def _track_statement(self, execute: Callable[..., Any], *arguments: Any) -> Any:
        with self._cancelling:
            self._has_new_statement = self._may_be_busy = True
        try:
            return execute(*arguments)
        finally:
            with self._cancelling:
                self._may_be_busy = False

    def cancel_lingering_statement(self) -> None:
        """Cancel the running statement, unless it began after the previous call. Raises nothing."""
        with self._cancelling:
            is_new, self._has_new_statement = self._has_new_statement, False
            if (session := self._session) is None:
                return
            is_busy = self._may_be_busy if session.is_busy() is None else session.is_busy()
            if session.locks_whole_database or (is_busy and not is_new):
                self._cancel(session)

    def halt(self) -> None:
        """Cancel the running statement, and block the job for good. Only for a process that ends.

        The job must not see the error, or it might clean up what its next run needs.
        """
        self._cancelling.acquire()
        if self._session is not None and self._session.is_busy() is not False:
            self._cancel(self._session)

    def _cancel(self, session: ServerSession) -> None:
        self._may_be_busy = False
        try:
            session.cancel_statement()
        except Exception as error:
            message = "could not cancel a job's SQL on database %r, so it may keep running: %s"
            logger.warning(message, self.wrapper.alias, error)

    def _forget_session(self) -> ServerSession | None:
        """Return the session, once no cancellation is on its way. None will follow."""
        with self._cancelling:
            session, self._session = self._session, None
            # An exception such as JobTimedOut can make a job leave its statement behind.
            if session is not None and session.is_busy():
                self._cancel(session)
        return session

    def _close(self) -> None:
        self._forget_session()  # Django's own pool may now lend it to another attempt.
        type(self.wrapper).close(self.wrapper)

    def end(self) -> None:
        """Return the raw connection to its pool, and borrow no more. Raises nothing."""
        # Other code may still refer to the wrapper. A session that it takes would never come back.
        vars(self.wrapper).pop("get_new_connection", None)
        vars(self.wrapper).pop("close", None)
        with suppress(ValueError):  # A job function may have removed it.
            self.wrapper.execute_wrappers.remove(self._track_statement)
        self.release_to_pool()

    def release_to_pool(self) -> None:
        """Return the raw connection to its pool if it can be reset, or else close it.

        This never raises.
        """
        wrapper, session = self.wrapper, self._forget_session()
        if wrapper.connection is None:
            return
        try:
            is_ours = session is not None and wrapper.connection is session.raw
            if session is None or not is_ours or not self._try_reset_and_release(session):
                _close_and_wait_for_server(wrapper)
        except Exception:  # a broken connection raises here, and is dropped anyway
            logger.debug("a connection to %r did not close", wrapper.alias, exc_info=True)

    def _try_reset_and_release(self, session: ServerSession) -> bool:
        """Reset a raw connection and return it to its pool.

        Returns false if it cannot be reused.
        """
        wrapper = self.wrapper
        wrapper.connection = None
        try:
            if (
                not (wrapper.errors_occurred or self._is_watched)
                and session.is_reusable
                and session.reset_for_reuse()
                and not session.has_other_references()
            ):
                self._source.take_back(wrapper, session)
                return True
        except Exception:  # any error means that it is not clean
            logger.debug("a session of %r is not kept", wrapper.alias, exc_info=True)
        wrapper.connection = session.raw
        return False


class _ThreadConnectionState(threading.local):
    """A thread's hook for new Django connections, and the connections of its attempt."""

    def __init__(self) -> None:
        self.lend: Callable[[BaseDatabaseWrapper], None] | None = None
        self.lent: list[BorrowedConnection] = []


thread_connections: Final = _ThreadConnectionState()
#: The current connections of the attempts on other threads.
_borrowed_by_thread: Final[WeakKeyDictionary[threading.Thread, list[BorrowedConnection]]] = (
    WeakKeyDictionary()
)


def connections_of_thread(thread: threading.Thread | None) -> Sequence[BorrowedConnection]:
    """Return the list in which a worker thread keeps the connections of its current attempt."""
    return () if thread is None else _borrowed_by_thread.get(thread, ())


def _close_and_wait_for_server(wrapper: BaseDatabaseWrapper) -> None:
    """Close a connection, and wait a moment until the server's side of it is gone as well.

    Otherwise the next attempt could open a session while this one is closing, and the server would
    count more sessions than there are workers.
    """
    if wrapper.connection is not None and (database := backend_for_connection(wrapper)):
        database.end_session(wrapper.connection)
    wrapper.close()


def set_default_network_timeouts() -> None:
    """Give all connections of this process network timeouts, where the project sets none.

    This includes those of Django's pool, and of threads that job functions start. By default, TCP
    gives a connection up after 15 min, and never if it is only waiting for data.
    """
    for alias in connections:
        wrapper = connections[alias]
        if database := backend_for_connection(wrapper):
            for name, value in database.timeouts.items():
                wrapper.settings_dict["OPTIONS"].setdefault(name, value)


def close_connections() -> None:
    """Close and forget the calling thread's connections. Raises nothing."""
    for wrapper in connections.all(initialized_only=True):
        with suppress(Exception):  # a broken connection is dropped anyway
            _close_and_wait_for_server(wrapper)
        del connections[wrapper.alias]


@cache
def _install_connection_hook() -> bool:
    """Patch Django once to track each new connection object. Return whether that worked.

    Django sends no signal when it creates one. Checking all aliases after each attempt would take
    as long as a small job function does.
    """
    probe: Any = ConnectionHandler({"default": {}})
    probe.create_connection = lambda _alias: probe
    if probe["default"] is not probe:
        warn_once_of_library_api_change(
            "Django's create_connection", "each attempt opens new connections"
        )
        return False
    create = connections.create_connection

    def create_connection(alias: str) -> BaseDatabaseWrapper:
        wrapper = create(alias)
        if thread_connections.lend is not None:
            thread_connections.lend(wrapper)
        return wrapper

    connections.create_connection = create_connection  # type: ignore[method-assign]  # the hook
    return True
