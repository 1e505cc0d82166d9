"""Runs a transaction again after a deadlock.

A lock order alone is not enough, because a project's transactions lock jobs in any order. Only the
outermost of nested operations is retried. That releases all of their locks, and on MySQL, a
deadlock has ended the whole transaction anyway. For the same reason, nothing is retried inside a
project's own transaction there.

Nothing is retried after its commit. A deadlock can then only come from an ``on_commit`` callback.
"""

import threading
from collections.abc import Callable
from contextvars import ContextVar
from functools import wraps
from typing import Concatenate, Final, Protocol

from backwave_django.core.errors import StoreError
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.faults import database_errors, is_deadlock


class _Session(Protocol):
    executor: Executor


#: The pause before each retry lets the other transaction take the row that it was waiting for.
#: PostgreSQL gives that row to whoever comes first, so an immediate retry can repeat the deadlock.
#: There are few retries, because a server takes a second to notice each deadlock.
_RETRY_PAUSE_SECONDS: Final = (0.05, 0.25)

_is_retried_by_caller: Final = ContextVar("is_retried_by_caller", default=False)


def retry_after_deadlock[S: _Session, **P, T](
    operation: Callable[Concatenate[S, P], T],
) -> Callable[Concatenate[S, P], T]:
    """Decorate an operation that is one transaction, so that it runs again after a deadlock."""

    @wraps(operation)
    def call(session: S, /, *args: P.args, **kwargs: P.kwargs) -> T:
        executor = session.executor
        is_fatal = executor.database.deadlock_ends_transaction and executor.in_transaction
        if is_fatal or _is_retried_by_caller.get():
            return operation(session, *args, **kwargs)
        token = _is_retried_by_caller.set(True)
        try:
            for pause in _RETRY_PAUSE_SECONDS:
                try:
                    return operation(session, *args, **kwargs)
                except _store_and_database_errors() as error:
                    # ``stop_retrying_at_commit`` clears the variable when the transaction commits.
                    has_committed = not _is_retried_by_caller.get()
                    if has_committed or not is_deadlock(error):
                        raise
                threading.Event().wait(pause)
            return operation(session, *args, **kwargs)
        finally:
            _is_retried_by_caller.reset(token)

    return call


def stop_retrying_at_commit(executor: Executor) -> None:
    """Make the commit of an outermost transaction final. Call this as soon as it has begun."""
    if _is_retried_by_caller.get():
        executor.on_commit(lambda: _is_retried_by_caller.set(False))


def _store_and_database_errors() -> tuple[type[Exception], ...]:
    return (StoreError, *database_errors())
