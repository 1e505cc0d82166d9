"""Django's connections of attempts: created at first use, and discarded with the attempt.

Django keeps one connection for each thread and alias. Here a connection belongs to one attempt, so
that the next attempt inherits nothing: no transaction, hook or query log, and no tenant that a job
function has set.

A ``ServerSession`` holds a raw connection, which a pool lends to a wrapper. If an ``Obstacle``
prevents its reuse, it is closed after the attempt, and a ``ChurnWarning`` counts how often that
happens.
"""

import threading
import time
import traceback
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import Any, Final
from weakref import WeakKeyDictionary

from django.db import DataError, Error, IntegrityError, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.utils import ConnectionHandler

from backwave_django.logs import SafeLogger
from backwave_django.pumps.connection_counts import pool_capacity
from backwave_django.pumps.sessions.backoff import acquire_with_backoff
from backwave_django.pumps.sessions.cancelling import StatementGuard
from backwave_django.pumps.sessions.churn import Obstacle
from backwave_django.pumps.sessions.pool import MAX_IDLE_SECONDS, SessionPools
from backwave_django.pumps.sessions.session import Parameters, ServerSession
from backwave_django.store.backends import backend_for_connection
from backwave_django.store.pooled import has_pool
from backwave_django.store.sql.connecting import warn_once_of_library_api_change

logger = SafeLogger("backwave.job")


class AttemptConnections:
    """Gives attempts their Django connections, and takes them back. A pump's workers share it.

    ``sessions`` holds the raw connections that the process reuses. ``slots`` is how many
    attempts of the worker group this process runs at the same time.
    """

    def __init__(self, sessions: SessionPools, *, slots: int = 1) -> None:
        self.sessions: Final = sessions
        self.slots: Final = slots
        self.is_hook_installed: Final = _install_connection_hook()

    def manage_current_thread(self) -> None:
        """Make the calling thread's new connections belong to the attempt that it is running."""
        _borrowed_by_thread[threading.current_thread()] = thread_connections.lent
        thread_connections.lend = self._track_connection

    def end_attempt(self, *, has_failed: bool) -> None:
        """Release the connections of the calling thread's attempt. Raises nothing."""
        lent = thread_connections.lent
        while lent:
            borrowed = lent.pop()
            if has_failed:
                borrowed.note_failure()
            borrowed.end()
            with suppress(AttributeError):  # a job function may have deleted it
                del connections[borrowed.wrapper.alias]
        if not self.is_hook_installed:
            close_connections()

    def _track_connection(self, wrapper: BaseDatabaseWrapper) -> None:
        thread_connections.lent.append(BorrowedConnection(wrapper, self.sessions, slots=self.slots))


class BorrowedConnection:
    """A Django connection of one attempt, which borrows its raw connection from ``pools``."""

    def __init__(self, wrapper: BaseDatabaseWrapper, pools: SessionPools, *, slots: int) -> None:
        self.wrapper = wrapper
        self._source, self._churn = pools.get_session_source(wrapper)
        self._slots = slots
        self.guard: Final = StatementGuard(wrapper.alias)
        self._last_used_at = time.perf_counter()
        # Replace these methods on this one wrapper, so that it borrows its raw connection and gives
        # it back, and so that ``guard`` sees its commits. ``end`` restores them. When it connects,
        # Django still sets the time zone and the role, and sends ``connection_created``.
        self._open = wrapper.get_new_connection
        vars(wrapper).update(
            connect=self._connect,
            get_new_connection=self._borrow_raw_connection,
            init_connection_state=self._init_connection_state,
            commit=self._commit,
            close=self._close,
        )
        wrapper.execute_wrappers.append(self._track_statement)

    def _connect(self) -> None:
        """Connect as Django does, but replace a reused connection if its setup fails.

        A receiver of ``connection_created`` may create something that the session still has.
        """
        wrapper: Any = self.wrapper
        while True:
            self.guard.session = None
            try:
                type(wrapper).connect(wrapper)
            except Error, wrapper.Database.Error:
                has_timed_out = self.guard.has_timed_out  # The error may be our own cancellation.
                if has_timed_out or not self._is_reused():
                    raise
                self.guard.forget_session()
                self._churn.note_discard(Obstacle.UNCLEAN, slots=self._slots)
                _close_and_wait_for_server(wrapper)
            else:
                if self._is_reused():
                    self._churn.note_reuse()
                return

    def _is_reused(self) -> bool:
        return self.guard.session is not None and self.guard.session.idle_since is not None

    def _init_connection_state(self) -> None:
        if self.guard.session is None:
            type(self.wrapper).init_connection_state(self.wrapper)
        elif not self.guard.session.is_initialized:
            self.guard.session.initialize(self.wrapper)

    def _borrow_raw_connection(self, conn_params: Parameters) -> Any:
        acquire_session = partial(self._source.lend, self.wrapper, self._open, conn_params)
        self.guard.session = acquire_with_backoff(acquire_session, self.wrapper, slots=self._slots)
        return self.guard.session.raw

    def _track_statement(self, execute: Callable[..., Any], *arguments: Any) -> Any:
        try:
            return self.guard.run(execute, *arguments)
        except (DataError, IntegrityError) as error:
            # Django raises these in a reference cycle, which would keep the cursor alive.
            traceback.clear_frames(error.__traceback__)
            raise
        finally:
            self._last_used_at = time.perf_counter()

    def _commit(self) -> None:
        self.guard.run(type(self.wrapper).commit, self.wrapper, is_commit=True)

    def _close(self) -> None:
        wrapper = self.wrapper
        wrapper.validate_thread_sharing()
        if self.guard.session is not None and has_pool(wrapper.alias):
            # Django would put the session back into its pool as it is.
            if wrapper.in_atomic_block:
                self.guard.session.obstacle = Obstacle.CLOSED
            self.release_to_pool(may_be_in_transaction=True)
        elif (session := self.guard.forget_session()) is not None:
            self._churn.note_discard(session.obstacle or Obstacle.CLOSED, slots=self._slots)
        type(wrapper).close(wrapper)

    def note_failure(self) -> None:
        """Rule out the reuse of a session that the failed code may not have cleaned up.

        This matters only if the session keeps its state from one attempt to the next.
        """
        if (session := self.guard.session) is not None and session.keeps_state:
            session.obstacle = session.obstacle or Obstacle.UNCLEAN

    def end(self) -> None:
        """Return the raw connection to its pool, and borrow no more. Raises nothing."""
        # Other code may still refer to the wrapper. A session that it takes would never come back.
        for name in ("connect", "get_new_connection", "init_connection_state", "commit", "close"):
            vars(self.wrapper).pop(name, None)
        with suppress(ValueError):  # A job function may have removed it.
            self.wrapper.execute_wrappers.remove(self._track_statement)
        self.release_to_pool(may_be_in_transaction=True)

    def release_to_pool(self, *, may_be_in_transaction: bool) -> None:
        """Return the raw connection to its pool if it can be reused, or else close it.

        This never raises.
        """
        wrapper = self.wrapper
        session = self.guard.forget_session()
        if wrapper.connection is None:
            return
        try:
            if session is not None and wrapper.connection is session.raw:
                obstacle = self._try_release(session, may_be_in_transaction=may_be_in_transaction)
                if obstacle is not None:
                    # Attach it again, so that Django closes it in its own way below.
                    wrapper.connection = session.raw
                    self._churn.note_discard(obstacle, slots=self._slots)
            # Even without a raw connection: django-tenants then forgets that it has set its schema.
            _close_and_wait_for_server(wrapper)
        except Exception:  # a broken connection raises here, and is dropped anyway
            logger.debug("a connection to %r did not close", wrapper.alias, exc_info=True)

    def _try_release(
        self, session: ServerSession, *, may_be_in_transaction: bool
    ) -> Obstacle | None:
        """Return a raw connection to its pool, or else return what prevents that.

        Either way, the connection may be left detached from Django's ``wrapper``.
        """
        wrapper: Any = self.wrapper
        # After a timeout, a request to cancel a statement may still arrive, and hit the next job.
        if session.obstacle or wrapper.errors_occurred or self.guard.has_timed_out:
            return session.obstacle or Obstacle.UNCLEAN
        # ``has_other_references`` must not count the wrapper, or the cursor of its last error.
        wrapper.connection = None
        wrapper.rollback_exc = None
        try:
            # Between its calls, an async attempt skips this test, because it has just made it. With
            # ``may_give_up``, a server that does not answer in time counts as an open transaction.
            if may_be_in_transaction and session.is_in_transaction(wrapper, may_give_up=True):
                return Obstacle.UNCLEAN
            if obstacle := session.prepare_for_reuse():
                return obstacle
            # A job that still holds a raw cursor could go on using the session, so the session is
            # closed. For such a job, each ``connection.close()`` thus costs a new session, even
            # with Django's pool. It need not make that call, as the worker returns the connection.
            if session.has_other_references():
                return Obstacle.UNCLEAN
            session.idle_since = self._last_used_at
            self._source.take_back(wrapper, session)
        except Exception:  # any error means that it is not clean
            logger.debug("a session of %r is not kept", wrapper.alias, exc_info=True)
            return Obstacle.UNCLEAN
        return None


class _ThreadConnectionState(threading.local):
    """A thread's hook for new Django connections, and the connections of its attempt."""

    def __init__(self) -> None:
        #: Called with each wrapper that Django creates on this thread, to give it to the attempt.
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
    count more sessions than the pump has slots.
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


def shrink_django_pools() -> None:
    """Make Django's pools connect only on demand, for a process that runs one job at a time."""
    for alias, database in connections.settings.items():
        if capacity := pool_capacity(database):
            wrapper: Any = connections[alias]
            if wrapper.vendor == "postgresql":
                wrapper.close_pool()
                options = database["OPTIONS"]["pool"]
                on_demand = {"min_size": 0, "max_size": capacity, "max_idle": MAX_IDLE_SECONDS / 2}
                database["OPTIONS"]["pool"] = on_demand if options is True else options | on_demand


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
    # The method is undocumented, so check on a spare handler that Django still calls a replacement.
    marker = object()
    spare_handler: Any = ConnectionHandler({"default": {}})
    spare_handler.create_connection = lambda _alias: marker
    if spare_handler["default"] is not marker:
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
