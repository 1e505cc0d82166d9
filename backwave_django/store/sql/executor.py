"""How statements reach a database.

An executor knows nothing about jobs. It runs statements, makes transactions, and converts values
to and from its database's types. ``opening.DjangoExecutor`` works on Django's connection, and each
backend has a subclass of ``PumpConnection`` for the connections of pumps.
"""

# Without this, defining the classes below would load the lazy names in their annotations.
from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any, ClassVar, Protocol

lazy from backwave_django.store.sql.statements import Dialect, Statement
lazy from backwave_django.store.sql.values import ValueConverter

Query = tuple["Statement[Any]", "Mapping[str, object]"]


class Executor(ABC):
    """Runs statements on one connection. Used by one thread at a time."""

    #: The alias of the database.
    using: str
    #: The dialect of this database.
    database: Dialect
    #: Whether a failing statement may spoil a transaction that is not ours.
    is_shared_with_caller: bool
    #: How values are written and read.
    values: ValueConverter

    @property
    @abstractmethod
    def in_transaction(self) -> bool:
        """Whether a transaction is open."""

    @abstractmethod
    def transaction(self) -> AbstractContextManager[None]:
        """Open a transaction, or a savepoint if a transaction is already open."""

    def limit_lock_wait(self, seconds: float | None) -> None:  # noqa: B027 - most need nothing
        """Limit waits for locks that jobs may hold to ``seconds``; ``None`` ends the limit.

        By default this does nothing, because pumps skip locked rows, and the project sets the
        timeouts of its own connection.
        """

    @abstractmethod
    def fetch[R: tuple[Any, ...]](
        self, statement: Statement[R], parameters: Mapping[str, object]
    ) -> list[R]:
        """Run one statement and return its rows."""

    def fetch_all(self, *queries: Query) -> list[list[Any]]:
        """Run statements in order in one transaction, and return the rows of each.

        A connection that can pipeline them needs only one round trip.
        """
        with self.transaction():
            return [self.fetch(*query) for query in queries]

    @abstractmethod
    def execute(self, statement: Statement[Any], parameters: Mapping[str, object]) -> int:
        """Run one statement and return how many rows it changed."""

    @abstractmethod
    def execute_many(
        self, statement: Statement[Any], parameters: Sequence[Mapping[str, object]]
    ) -> None:
        """Run one statement for each of ``parameters``, in few round trips."""

    def try_execute_many(
        self, statement: Statement[Any], parameters: Sequence[Mapping[str, object]]
    ) -> bool:
        """Run a statement for each of ``parameters``.

        Return false if a pump has given up waiting for SQLite's write lock.
        """
        self.execute_many(statement, parameters)
        return True

    @abstractmethod
    def on_commit(self, callback: Callable[[], object]) -> None:
        """Call ``callback`` once the writes are committed; never after a rollback."""

    @abstractmethod
    def last_commit_callback(self) -> Callable[[], object] | None:
        """Return the last callback that still waits for the commit of this transaction."""

    def create_lock_connection(self) -> LockConnection | None:
        """Return an unopened connection whose session will end with this process, or ``None``."""
        return None

    def close(self) -> None:
        """Close the connection for good."""
        self.drop()

    @abstractmethod
    def drop(self) -> None:
        """Forget a connection that may be broken; the next statement opens a new one."""


class LockConnection(Protocol):
    """A connection that has a server session to itself, and so can hold a lock for its process."""

    def fetch[R: tuple[Any, ...]](
        self, statement: Statement[R], parameters: Mapping[str, object]
    ) -> list[R]:
        """Run one statement and return its rows."""

    def fileno(self) -> int:
        """Return the file descriptor of the open connection."""

    def close(self) -> None:
        """Close the connection, which frees its locks."""


class PumpConnection(Executor):
    """The base class for the connections of pumps, which open on first use.

    No other code uses such a connection, so each open transaction is the store's own.
    """

    is_shared_with_caller = False
    begin: ClassVar[str] = "BEGIN"

    def __init__(self, using: str, database: Dialect) -> None:
        self.using = using
        self.database = database
        self._in_transaction = False
        self._savepoint_count = 0
        self._commit_callbacks: list[Callable[[], object]] = []

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open."""
        return self._in_transaction

    @abstractmethod
    def execute_raw(self, text: str) -> object:
        """Run a statement without values and rows, like BEGIN."""

    @abstractmethod
    def drop(self) -> None:
        """Close the connection; the next statement opens a new one."""
        self._in_transaction = False
        self._commit_callbacks.clear()

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Open a transaction, or a savepoint if a transaction is already open."""
        if self._in_transaction:
            with self._savepoint():
                yield
            return
        self.execute_raw(self.begin)
        self._in_transaction = True
        self._savepoint_count = 0
        try:
            self._on_begin()
            yield
            self.execute_raw("COMMIT")
        except BaseException:
            self._commit_callbacks.clear()
            with suppress(Exception):
                self.execute_raw("ROLLBACK")
            raise
        finally:
            self._in_transaction = False
        self._run_commit_callbacks()

    def on_commit(self, callback: Callable[[], object]) -> None:
        """Call ``callback`` after the transaction, or now if there is none."""
        self._commit_callbacks.append(callback)
        if not self._in_transaction:
            self._run_commit_callbacks()

    def last_commit_callback(self) -> Callable[[], object] | None:
        """Return the last ``on_commit`` callback of the open transaction, or ``None``."""
        return self._commit_callbacks[-1] if self._commit_callbacks else None

    def _on_begin(self) -> None:
        """Prepare a transaction that has just begun."""

    @contextmanager
    def _savepoint(self) -> Iterator[None]:
        # Each has a name of its own, because one of the same name would hide or replace it.
        self._savepoint_count += 1
        name = f"SAVEPOINT part_{self._savepoint_count}"
        self.execute_raw(name)
        earlier_callbacks = len(self._commit_callbacks)
        try:
            yield
        except BaseException:
            # The savepoint's writes are undone; the transaction continues if the caller wants it
            # to.
            del self._commit_callbacks[earlier_callbacks:]
            with suppress(Exception):
                self.execute_raw(f"ROLLBACK TO {name}")
            raise
        self.execute_raw(f"RELEASE {name}")

    def _run_commit_callbacks(self) -> None:
        callbacks, self._commit_callbacks = self._commit_callbacks, []
        for callback in callbacks:
            callback()
