"""Opening a store: on Django's connection, or on a pump's own connection.

The store's statements are loaded when the first one is opened, because most processes open none.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Any, Final, cast

from django.db import DatabaseError, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from backwave_django.conf import Config, get_config
from backwave_django.core.store_settings import StoreSettings
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.observers import observers
from backwave_django.store.sql.executor import Executor
lazy from backwave_django.store.backends import backend_for_alias
lazy from backwave_django.store.backends.base import Database
lazy from backwave_django.store.sql.deadlocks import stop_retrying_at_commit
lazy from backwave_django.store.sql.faults import is_outage
lazy from backwave_django.store.sql.statements import Dialect, Statement
lazy from backwave_django.store.store import DatabaseStore


class DjangoExecutor(Executor):
    """Runs statements on the thread's Django connection, inside any open transaction."""

    is_shared_with_caller = True

    def __init__(self, using: str) -> None:
        self.using = using
        database = load_database_backend(using)
        self.database: Dialect = database
        self.values = database.values(connections[using].timezone)

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open."""
        return not connections[self.using].get_autocommit()

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Open a transaction, or a savepoint inside the caller's transaction."""
        is_outermost = connections[self.using].get_autocommit()
        with _with_write_lock(self, atomic(self.using)):
            if is_outermost:
                stop_retrying_at_commit(self)
                if self.database.read_committed is not None:
                    self.execute(self.database.read_committed, {})
            yield

    def fetch[R: tuple[Any, ...]](
        self, statement: Statement[R], parameters: Mapping[str, object]
    ) -> list[R]:
        """Run one statement and return its rows."""
        if statement.steps is not None and self.database.is_stepwise:
            return statement.steps(self, parameters)
        with self._cursor() as cursor:
            rendered = statement.render(self.database)
            cursor.execute(rendered.named, self.values.bind_parameters(parameters, rendered.names))
            return self.values.rows(statement, cursor)

    def execute(self, statement: Statement[Any], parameters: Mapping[str, object]) -> int:
        """Run one statement and return how many rows it changed."""
        if statement.steps is not None and self.database.is_stepwise:
            return len(statement.steps(self, parameters))
        with self._cursor() as cursor:
            rendered = statement.render(self.database)
            cursor.execute(rendered.named, self.values.bind_parameters(parameters, rendered.names))
            changed: int = cursor.rowcount
            return changed

    def execute_many(
        self, statement: Statement[Any], parameters: Sequence[Mapping[str, object]]
    ) -> None:
        """Run one statement for each of ``parameters``."""
        if statement.steps is not None and self.database.is_stepwise:
            for row in parameters:
                statement.steps(self, row)
        elif len(parameters) == 1:  # psycopg's executemany() takes a second round trip.
            self.execute(statement, parameters[0])
        elif parameters:
            with self._cursor() as cursor:
                rendered = statement.render(self.database)
                bound = [self.values.bind_parameters(row, rendered.names) for row in parameters]
                cursor.executemany(rendered.named, bound)

    def _cursor(self) -> AbstractContextManager[Any]:
        wrapper = connections[self.using]
        if self.database.deadlock_ends_transaction:
            return _cursor_marking_rollback(wrapper)
        return wrapper.cursor()

    def on_commit(self, callback: Callable[[], object]) -> None:
        """Call ``callback`` after the caller's transaction, or now if there is none."""
        wrapper = connections[self.using]
        if wrapper.in_atomic_block or wrapper.get_autocommit():
            wrapper.on_commit(callback, robust=True)
        else:
            # Django does not tell when a transaction ends that was begun by turning autocommit off.
            # The server delivers the callback's notifications at the commit.
            callback()

    def last_commit_callback(self) -> Callable[[], object] | None:
        """Return the last ``on_commit`` callback of the current savepoint, or ``None``.

        An enqueue adds its notifications to that callback, so both must be rolled back together.
        """
        wrapper = connections[self.using]
        if not wrapper.run_on_commit:
            return None
        savepoints, callback, *_ = wrapper.run_on_commit[-1]
        return callback if savepoints == set(wrapper.savepoint_ids) else None

    def drop(self) -> None:
        """Close Django's connection, unless the caller has a transaction open on it."""
        wrapper = connections[self.using]
        if not wrapper.in_atomic_block:
            wrapper.close()


@contextmanager
def _cursor_marking_rollback(wrapper: BaseDatabaseWrapper) -> Iterator[Any]:
    """Yield a cursor, and make Django roll back after an error that may have ended the transaction.

    A caller that catches the error would otherwise go on, unaware that its earlier writes are lost.
    """
    try:
        with wrapper.cursor() as cursor:
            yield cursor
    except DatabaseError as error:
        if wrapper.in_atomic_block and is_outage(error):
            wrapper.set_rollback(True)
        raise


def atomic(using: str) -> AbstractContextManager[None]:
    """Return Django's ``atomic()``, but one that never commits while autocommit is off.

    SQLite's driver begins such a transaction only at its first write. Until then, releasing a
    savepoint would commit.
    """
    wrapper = connections[using]
    is_manual = not wrapper.in_atomic_block and not wrapper.get_autocommit()
    if is_manual and wrapper.vendor == "sqlite" and not wrapper.connection.in_transaction:
        with wrapper.cursor() as cursor:
            cursor.execute("BEGIN IMMEDIATE")
    return transaction.atomic(using=using)


def open_job_transaction(
    executor: Executor, *, durable: bool = False
) -> AbstractContextManager[None]:
    """Open a job's transaction on Django's connection, at the project's isolation level."""
    database = cast("Database", executor.database)
    block = database.job_transaction(connections[executor.using], durable=durable)
    return _with_write_lock(executor, block)


@contextmanager
def _with_write_lock(executor: Executor, block: AbstractContextManager[None]) -> Iterator[None]:
    """Enter ``block``. On SQLite, take the write lock at once if that has begun a transaction."""
    outermost = not connections[executor.using].in_atomic_block
    with block:
        if outermost and executor.database.take_write_lock is not None:
            executor.execute(executor.database.take_write_lock, {})
        yield


#: A store on a pump's own connection; ``close`` ends it, ``drop`` forgets a broken connection.
type PumpStore = DatabaseStore


def connection() -> BaseDatabaseWrapper:
    """Return Django's connection to the database that stores the jobs."""
    return connections[get_config().database]


def load_database_backend(using: str) -> Database:
    """Return Backwave's backend for an alias.

    Raises ``ConfigurationError`` if it cannot work.
    """
    return backend_for_alias(using)


#: The clocks that replace those of databases, by alias.
_clock_overrides: Final[dict[str, Callable[[], datetime]]] = {}


@contextmanager
def override_clock(using: str, clock: Callable[[], datetime]) -> Iterator[None]:
    """Let each store on Django's connection ``using`` take its time from ``clock``, in tests."""
    previous = dict(_clock_overrides)
    _clock_overrides[using] = clock
    try:
        yield
    finally:
        _clock_overrides.clear()
        _clock_overrides.update(previous)


def default_store(using: str | None = None, *, config: Config | None = None) -> DatabaseStore:
    """Return a store on Django's connection ``using``, by default the jobs' database.

    The store works in whatever transaction the calling thread has begun there. ``config`` defaults
    to the project's settings.
    """
    config = config or get_config()
    executor = DjangoExecutor(using or config.database)
    settings = with_declarations(config.store_settings)
    clock = _clock_overrides.get(executor.using)
    return DatabaseStore(
        executor, settings, hints=config.hints and clock is None, fixed_clock=clock
    )


@lru_cache(maxsize=4)
def with_declarations(settings: StoreSettings) -> StoreSettings:
    """Return ``settings`` with the observers and retention periods that this process declares."""
    return replace(settings, observers=observers, list_declared_periods=registry.retention_periods)


def open_pump_store(
    using: str,
    settings: StoreSettings,
    *,
    application_name: str,
    lease_duration: timedelta,
    assume_pooler: bool = False,
) -> PumpStore:
    """Return a store on a connection of its own.

    Nothing is opened before the first call. ``assume_pooler`` suits a short-lived connection, which
    then neither looks for a pooler nor warns of one.
    """
    config = get_config()
    executor = load_database_backend(using).open_pump_connection(
        using,
        application_name=application_name,
        lease_duration=lease_duration,
        pooler=assume_pooler or config.is_behind_pooler,
        is_named_direct=config.direct_database == using,
    )
    return DatabaseStore(executor, settings, hints=config.hints)
