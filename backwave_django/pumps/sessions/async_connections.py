"""Django's connections of an async attempt, whose calls run on changing threads.

The connection object stays with the attempt, with any state that its job function has set on it,
such as a tenant. The server session below it returns to the pool after each call, so the next call
may get another one.
"""

import threading
from contextlib import suppress
from typing import Any
from weakref import WeakSet

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from backwave_django.pumps.sessions.connections import (
    AttemptConnections,
    BorrowedConnection,
    close_connections,
    this_thread,
)
from backwave_django.pumps.sessions.pool import Source
from backwave_django.store.backends import behind
from backwave_django.store.sql.connecting import log_fallback


class AsyncAttemptConnections:
    """The Django connections of one async attempt, which move with it from thread to thread."""

    def __init__(self, connections_of_pump: AttemptConnections) -> None:
        self._of_pump = connections_of_pump
        self._loans: list[_AsyncBorrowedConnection] = []

    def arrive(self) -> None:
        """Give the calling thread this attempt's Django connections, and track any new ones."""
        this_thread.lend = self._lend
        for loan in self._loans:
            loan.arrive()
            connections[loan.wrapper.alias] = loan.wrapper

    def leave(self) -> bool:
        """Return the attempt's raw connections to the pool, and return whether its thread is free.

        While a transaction or a cursor is open, the attempt keeps its connections and its thread.
        Raises nothing.
        """
        if not self._of_pump.is_watching or any(loan.is_in_use() for loan in self._loans):
            return False
        for loan in self._loans:
            loan.give_back()
            with suppress(AttributeError):  # a job function may have deleted it
                del connections[loan.wrapper.alias]
        this_thread.lend = None
        return True

    def end(self) -> None:
        """Close all connections, even with an open transaction or cursor. Raises nothing."""
        while self._loans:
            loan = self._loans.pop()
            loan.arrive()
            loan.end()
            with suppress(AttributeError):
                del connections[loan.wrapper.alias]
        if not self._of_pump.is_watching:
            close_connections()

    def _lend(self, wrapper: BaseDatabaseWrapper) -> None:
        of_pump = self._of_pump
        loan = _AsyncBorrowedConnection(wrapper, of_pump.source_of(wrapper), slots=of_pump.slots)
        self._loans.append(loan)


class _AsyncBorrowedConnection(BorrowedConnection):
    """A connection of an async attempt, which tracks its open cursors and transactions."""

    def __init__(self, wrapper: BaseDatabaseWrapper, source: Source, *, slots: int) -> None:
        super().__init__(wrapper, source, slots=slots)
        self._cursors: WeakSet[Any] = WeakSet()
        self._open_cursor = wrapper.chunked_cursor
        wrapper.chunked_cursor = self._chunked_cursor  # type: ignore[method-assign]  # of this one alone
        if not hasattr(wrapper, "_thread_ident"):
            log_fallback("Django's _thread_ident", "any thread may use an async job's connection")
            wrapper.inc_thread_sharing()

    def arrive(self) -> None:
        """Make the calling thread the owner of the connection, because Django allows only one."""
        self.wrapper._thread_ident = threading.get_ident()  # type: ignore[attr-defined]  # noqa: SLF001 - no other way

    def is_in_use(self) -> bool:
        """Return whether a transaction or cursor is open, so the raw connection must be kept."""
        wrapper = self.wrapper
        return wrapper.in_atomic_block or (
            wrapper.connection is not None
            and (not wrapper.autocommit or bool(self._cursors) or _is_in_transaction(wrapper))
        )

    def end(self) -> None:
        """Stop tracking cursors, and return the raw connection to its pool. Raises nothing."""
        vars(self.wrapper).pop("chunked_cursor", None)
        super().end()

    def _chunked_cursor(self) -> Any:
        cursor = self._open_cursor()
        self._cursors.add(cursor)
        return cursor


def _is_in_transaction(wrapper: Any) -> bool:
    """Return whether code has sent a BEGIN without Django's knowledge."""
    database = behind(wrapper)
    try:
        return database is not None and database.has_begun(wrapper.connection)
    except wrapper.Database.Error:  # the job function has closed it
        return False
