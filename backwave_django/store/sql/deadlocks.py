"""Runs a transaction again after a deadlock.

A lock order alone is not enough, because a project's transactions lock jobs in any order. Only the
outermost of nested operations is retried. That releases all of their locks, and on MySQL, a
deadlock has ended the whole transaction anyway. For the same reason, nothing is retried inside a
project's own transaction there.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from functools import wraps
from typing import TYPE_CHECKING, Concatenate, Final, ParamSpec, TypeVar

from backwave_django.core.errors import StoreError
from backwave_django.store.sql.faults import database_errors, is_deadlock

if TYPE_CHECKING:
    from backwave_django.store.sql.session import Session

T = TypeVar("T")
P = ParamSpec("P")

#: Few deadlocks are retried, because a server takes a second to notice each.
_MAX_RETRIES: Final = 2

_is_retried_by_caller: Final = ContextVar("is_retried_by_caller", default=False)


def retry_after_deadlock(
    operation: Callable[Concatenate[Session, P], T],
) -> Callable[Concatenate[Session, P], T]:
    """Decorate an operation that is one transaction, so that it runs again after a deadlock."""

    @wraps(operation)
    def call(session: Session, /, *args: P.args, **kwargs: P.kwargs) -> T:
        is_fatal = session.database.deadlock_ends_transaction and session.executor.in_transaction
        if is_fatal or _is_retried_by_caller.get():
            return operation(session, *args, **kwargs)
        token = _is_retried_by_caller.set(True)
        try:
            for _ in range(_MAX_RETRIES):
                try:
                    return operation(session, *args, **kwargs)
                except (*database_errors(), StoreError) as error:
                    if not is_deadlock(error):
                        raise
            return operation(session, *args, **kwargs)
        finally:
            _is_retried_by_caller.reset(token)

    return call
