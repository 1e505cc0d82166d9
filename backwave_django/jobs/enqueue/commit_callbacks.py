"""Lets the ``on_commit`` callbacks that a block has registered run in a context of that block.

Django has no hook for a new callback, so the block compares the pending ones at its start and end.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import singledispatch, wraps

from django.db import connections

type Callback = Callable[[], object]
type OpenContext = Callable[[], AbstractContextManager[object]]


@contextmanager
def bind_new_callbacks(open_context: OpenContext) -> Iterator[None]:
    """Make the callbacks that the block leaves pending run inside ``open_context()``."""
    # A rollback to a savepoint rebuilds the entries, but each keeps its own set of savepoints.
    # Holding on to those sets keeps their identities from being reused.
    earlier = {
        id(savepoints): savepoints
        for connection in connections.all(initialized_only=True)
        for savepoints, *_rest in connection.run_on_commit
    }
    try:
        yield
    finally:
        for connection in connections.all(initialized_only=True):
            pending = connection.run_on_commit
            for index, (savepoints, callback, is_robust) in enumerate(pending):
                if id(savepoints) not in earlier:
                    pending[index] = (savepoints, bind_callback(callback, open_context), is_robust)


@singledispatch
def bind_callback(callback: Callback, open_context: OpenContext) -> Callback:
    """Return a callback that calls ``callback`` inside ``open_context()``."""
    # These start no work, and Backwave finds them again by their classes.
    if type(callback).__module__.startswith("backwave_django."):
        return callback

    @wraps(callback)
    def call_in_context() -> object:
        with open_context():
            return callback()

    return call_in_context
