"""Returns connections to Django's pool after the calls that took them.

Django returns a thread's connection at the end of a request. Any other thread, such as one of
``asyncio.to_thread``, would keep its connection forever, and a few of them would exhaust the pool.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from inspect import isgeneratorfunction, isroutine
from typing import Any, cast

from django.db import connections

from backwave_django.conf import get_config


def has_pool(using: str) -> bool:
    """Return whether the alias ``using`` has Django's connection pool."""
    return bool(connections.settings.get(using, {}).get("OPTIONS", {}).get("pool"))


def wrap_to_release_connection[**P, T](call: Callable[P, T], *, using: str) -> Callable[P, T]:
    """Wrap ``call``, so that it returns the connection if it took one from the pool of ``using``.

    A connection that the thread already had stays open, and so does one with a transaction.
    """
    if not has_pool(using):
        return call

    @wraps(call)
    def function(*args: P.args, **kwargs: P.kwargs) -> T:
        with _release_new_connection(using):
            return call(*args, **kwargs)

    @wraps(call)
    def generator(*args: P.args, **kwargs: P.kwargs) -> Any:
        with _release_new_connection(using):
            yield from cast("Iterator[object]", call(*args, **kwargs))

    return generator if isgeneratorfunction(call) else function


def releases_pooled_connection[**P, T](call: Callable[P, T]) -> Callable[P, T]:
    """Decorate a public function with ``wrap_to_release_connection``, for the jobs' database."""

    @wraps(call)
    def function(*args: P.args, **kwargs: P.kwargs) -> T:
        return wrap_to_release_connection(call, using=get_config().database)(*args, **kwargs)

    return function


@contextmanager
def _release_new_connection(using: str) -> Iterator[None]:
    connection = connections[using]
    was_disconnected = connection.connection is None
    try:
        yield
    finally:
        if was_disconnected and connection.connection is not None and connection.autocommit:
            connection.close()


class ConnectionReleasingProxy:
    """A proxy for an object or a module.

    Its functions return the connections that they take to the pool.
    """

    def __init__(self, target: object, *, using: str) -> None:
        self._target = target
        self._using = using

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self._target, name)
        if isroutine(attribute):
            return wrap_to_release_connection(attribute, using=self._using)
        return attribute
