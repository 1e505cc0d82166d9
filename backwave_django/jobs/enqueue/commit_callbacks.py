"""Runs the ``on_commit`` callbacks that a ``with`` block registers inside a context manager.

``owned_by`` needs this. A callback usually runs after that block has ended, but the jobs that it
enqueues must still get the block's owner.

Django has no hook for a new callback. So ``bind_new_callbacks`` compares the pending callbacks at
the start and the end of the block, and wraps the new ones.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import singledispatch
from typing import Any

from django.db import connections

type Callback = Callable[[], object]
type OpenContext = Callable[[], AbstractContextManager[object]]


@contextmanager
def bind_new_callbacks(open_context: OpenContext) -> Iterator[None]:
    """Make the callbacks that the block leaves pending run inside ``open_context()``."""
    earlier = {
        connection: (connection.run_on_commit, len(connection.run_on_commit))
        for connection in connections.all(initialized_only=True)
    }
    try:
        yield
    finally:
        for connection in connections.all(initialized_only=True):
            pending = connection.run_on_commit
            start = _count_remaining(pending, *earlier.get(connection, ([], 0)))
            pending[start:] = [
                (savepoints, bind_callback(callback, open_context), is_robust)
                for savepoints, callback, is_robust in pending[start:]
            ]


def _count_remaining(pending: list[Any], earlier: list[Any], count: int) -> int:
    """Return how many of the first ``count`` entries of an ``earlier`` list are still pending."""
    if pending is earlier:
        return count
    # A commit or a rollback has replaced the list. An entry that has survived still has the same
    # set of savepoints, so that object identifies it.
    known = {id(savepoints) for savepoints, *_rest in earlier[:count]}
    return sum(id(savepoints) in known for savepoints, *_rest in pending)


@singledispatch
def bind_callback(callback: Callback, open_context: OpenContext) -> Callback:
    """Return a callback that calls ``callback`` inside ``open_context()``."""
    # Our own callbacks stay as they are. Either an inner block has bound them already, or they
    # start no work, and Backwave must be able to find them again by their classes.
    # ``testing.commit_hooks`` registers the one exception.
    if type(callback).__module__.startswith("backwave_django."):
        return callback
    return _BoundCallback(callback, open_context)


class _BoundCallback:
    """A callback with a context. It looks like the original to a test that has captured it."""

    def __init__(self, callback: Callback, open_context: OpenContext) -> None:
        self.__wrapped__ = callback
        self._open_context = open_context

    def __call__(self) -> object:
        with self._open_context():
            return self.__wrapped__()

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "__wrapped__"), name)

    def __eq__(self, other: object) -> bool:
        return self.__wrapped__ == other

    def __hash__(self) -> int:
        return hash(self.__wrapped__)

    def __repr__(self) -> str:
        return repr(self.__wrapped__)
