"""What every verb of the store works with: one connection, and what is remembered of it."""

from __future__ import annotations

from dataclasses import KW_ONLY, dataclass, field
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from backwave_django.jobs.ids import new_id
from backwave_django.store.database.faults import database_errors, is_deadlock
from backwave_django.store.database.statements import Statement

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from datetime import datetime
    from uuid import UUID

    from backwave_django.core.contract import StoreSettings
    from backwave_django.store.database.executor import Executor
    from backwave_django.store.databases import Database

T = TypeVar("T")
R = TypeVar("R", bound=tuple[Any, ...])

#: Whatever is in the way may have changed each time it is looked at. Where many fight for a few
#: keys that happens three times in a row, to somebody who asked for nothing but to enqueue.
_TRIES: Final = 10

#: A server takes a second to notice one.
_MOST_DEADLOCKS: Final = 3


class _Clock(NamedTuple):
    clock: datetime


_CLOCK: Final = Statement("SELECT {clock} AS clock", _Clock)


@dataclass(slots=True)
class Session:
    """One executor, with the settings and factories that the store's verbs need.

    ``exact`` forbids passing over a due job even for a moment. ``hints`` sends wake-up
    notifications. ``fixed_clock`` replaces the database's clock, and ``new_id`` makes lease ids
    where the database does not: both for tests.
    """

    executor: Executor
    settings: StoreSettings
    _: KW_ONLY
    exact: bool = False
    hints: bool = True
    fixed_clock: Callable[[], datetime] | None = None
    new_id: Callable[[], UUID] = new_id
    #: The clock of the last answer that carried one.
    last_clock: datetime | None = None
    _memories: dict[type, Any] = field(default_factory=dict)

    @property
    def database(self) -> Database:
        """What this database does in its own way."""
        return self.executor.database

    def memory(self, kind: type[T]) -> T:
        """Return what a subject remembers between calls: one ``kind`` for each session."""
        found: T | None = self._memories.get(kind)
        if found is None:
            found = self._memories[kind] = kind()
        return found

    def tried(self, act: Callable[[bool], T], *, again_on: type[Exception]) -> T:
        """Return what ``act`` returns in a transaction, or raise what it raises at last.

        After ``again_on`` all is undone, and it is called again with what is true by then. It is
        told whether this is the last time. So it is after a deadlock, which lets the others go on;
        but one with what the caller's own transaction holds does not end by that.
        """
        deadlocks_left = _MOST_DEADLOCKS
        for tries_left in reversed(range(_TRIES)):
            try:
                with self.executor.transaction():
                    return act(tries_left == 0)
            except again_on:
                if not tries_left:
                    raise
            except database_errors() as error:
                deadlocks_left -= 1
                if not (tries_left and deadlocks_left and is_deadlock(error)):
                    raise
        raise AssertionError("the last try returns or raises")

    def fetch_alone(self, statement: Statement[R], parameters: Mapping[str, object]) -> list[R]:
        """Run a statement that may be refused; it spoils no transaction of the caller's."""
        if not self.executor.guards_statements:
            return self.executor.fetch(statement, parameters)
        with self.executor.transaction():
            return self.executor.fetch(statement, parameters)

    def close(self) -> None:
        """Close the connection for good."""
        self.executor.close()

    def drop(self) -> None:
        """Forget a connection that may be broken; the next call opens a new one."""
        self.executor.drop()

    def limit_lock_wait(self, seconds: float | None) -> None:
        """Wait no longer than this for a lock that a job may hold; ``None`` ends the limit."""
        self.executor.limit_lock_wait(seconds)

    def clock(self) -> datetime:
        """Return the database's clock."""
        if self.fixed_clock is not None:
            return self.fixed_clock()
        return self.clock_of(self.executor.fetch(_CLOCK, {})[0].clock)

    def clock_of(self, value: datetime) -> datetime:
        """Return the clock that came with an answer of the database."""
        if self.fixed_clock is not None:
            return self.fixed_clock()
        self.last_clock = value
        return value

    def present(self) -> datetime | None:
        """Return the database's clock, or ``None`` where statements can read it as ``{now}``."""
        own = self.fixed_clock is None and self.database.has_now
        return None if own else self.clock()
