"""Django's connections of an async attempt, whose calls run on changing threads.

The wrapper stays with the attempt, with any state that its job function has set on it, such as a
tenant. The session below it returns to the pool after each call, so the next call may get another
one.
"""

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any
from weakref import WeakSet

from django.core.exceptions import ObjectDoesNotExist
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from backwave_django.pumps.sessions.connections import (
    AttemptConnections,
    BorrowedConnection,
    close_connections,
    thread_connections,
)
from backwave_django.pumps.sessions.pool import SessionPools
from backwave_django.store.sql.connecting import warn_once_of_library_api_change


class AsyncAttemptConnections:
    """The Django connections of one async attempt, which move with it from thread to thread.

    A thread calls ``attach_to_thread`` before it runs a synchronous call of the attempt, and
    ``try_detach_from_thread`` afterwards. In between, our hook in Django passes each new wrapper of
    that thread to ``thread_connections.lend``. If the hook could not be installed, no wrapper is
    tracked, so the attempt keeps its thread, and ``end`` closes all of that thread's connections.
    """

    def __init__(self, pump_connections: AttemptConnections) -> None:
        self._pump_connections = pump_connections
        self.borrowed: list[_AsyncBorrowedConnection] = []
        #: The connections of each running call such as ``asyncio.to_thread``.
        self.of_thread_calls: list[AsyncAttemptConnections] = []
        #: The thread that has these connections at the moment.
        self.thread_id: int | None = None

    def list_all(self) -> list[BorrowedConnection]:
        """Return the attempt's connections, including those of its calls on other threads."""
        return [each for owner in (self, *self.of_thread_calls) for each in owner.borrowed]

    @contextmanager
    def thread_call(self) -> Iterator[None]:
        """Give the calling thread connections of its own, which end with the block."""
        own = AsyncAttemptConnections(self._pump_connections)
        own.attach_to_thread()
        self.of_thread_calls.append(own)
        try:
            yield
        except BaseException as error:
            own.note_error(error)
            raise
        finally:
            own.end()
            thread_connections.lend = None
            self.of_thread_calls.remove(own)

    def attach_to_thread(self) -> None:
        """Give the calling thread this attempt's Django connections, and track any new ones."""
        thread_connections.lend = self._track_connection
        self.thread_id = threading.get_ident()
        for borrowed in self.borrowed:
            borrowed.attach_to_thread()
            connections[borrowed.wrapper.alias] = borrowed.wrapper

    def note_error(self, error: BaseException) -> None:
        """Record that a call has raised. A missing row is an ordinary result of ``aget()``."""
        if not isinstance(error, ObjectDoesNotExist):
            for borrowed in self.borrowed:
                borrowed.note_failure()

    def try_detach_from_thread(self) -> bool:
        """Return the attempt's raw connections to the pool, and return whether its thread is free.

        While a transaction or a cursor is open, the attempt keeps its connections and its thread.
        Raises nothing.
        """
        if not self._pump_connections.is_hook_installed or any(
            borrowed.is_in_use() for borrowed in self.borrowed
        ):
            return False
        for borrowed in self.borrowed:
            borrowed.release_to_pool(may_be_in_transaction=False)
            with suppress(AttributeError):  # a job function may have deleted it
                del connections[borrowed.wrapper.alias]
        thread_connections.lend = self.thread_id = None
        return True

    def end(self) -> None:
        """Close all connections, even with an open transaction or cursor. Raises nothing."""
        while self.borrowed:
            borrowed = self.borrowed.pop()
            borrowed.attach_to_thread()
            borrowed.end()
            with suppress(AttributeError):
                del connections[borrowed.wrapper.alias]
        if not self._pump_connections.is_hook_installed:
            close_connections()

    def _track_connection(self, wrapper: BaseDatabaseWrapper) -> None:
        pump_connections = self._pump_connections
        borrowed = _AsyncBorrowedConnection(
            wrapper, pump_connections.sessions, slots=pump_connections.slots
        )
        self.borrowed.append(borrowed)


class _AsyncBorrowedConnection(BorrowedConnection):
    """A connection of an async attempt, which tracks its open cursors and transactions."""

    def __init__(self, wrapper: BaseDatabaseWrapper, pools: SessionPools, *, slots: int) -> None:
        super().__init__(wrapper, pools, slots=slots)
        self._cursors: WeakSet[Any] = WeakSet()
        self._open_cursor = wrapper.chunked_cursor
        wrapper.chunked_cursor = self._chunked_cursor  # type: ignore[method-assign]  # of this one alone
        if not hasattr(wrapper, "_thread_ident"):
            warn_once_of_library_api_change(
                "Django's _thread_ident", "any thread may use an async job's connection"
            )
            wrapper.inc_thread_sharing()

    def attach_to_thread(self) -> None:
        """Make the calling thread the owner of the connection, because Django allows only one."""
        self.wrapper._thread_ident = threading.get_ident()  # type: ignore[attr-defined]  # noqa: SLF001 - no other way

    def is_in_use(self) -> bool:
        """Return whether a transaction or cursor is open, so the raw connection must be kept."""
        wrapper = self.wrapper
        session = self.guard.session
        if wrapper.in_atomic_block:
            return True
        if wrapper.connection is None:
            return False
        # Keep a connection that we have not lent, one in a manual transaction, and one with a
        # server-side cursor.
        if session is None or not wrapper.autocommit or self._cursors:
            return True
        return session.is_in_transaction(wrapper)

    def end(self) -> None:
        """Stop tracking cursors, and return the raw connection to its pool. Raises nothing."""
        vars(self.wrapper).pop("chunked_cursor", None)
        super().end()

    def _chunked_cursor(self) -> Any:
        """Open a cursor for ``QuerySet.iterator()``, and track it until it is garbage collected."""
        cursor = self._open_cursor()
        self._cursors.add(cursor)
        return cursor
