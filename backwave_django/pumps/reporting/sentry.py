"""Keeps the Sentry reports of attempts apart, in processes that have set up Sentry's SDK.

The project decides what is sent, as ``docs/how-to/operate/monitor.md`` shows.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any


def apart() -> AbstractContextManager[object]:
    """Return a context manager with its own Sentry user, tags and breadcrumbs, for one job."""
    # A project that sets the SDK up has imported it. Version 1 has no such scopes.
    open_scope = getattr(sys.modules.get("sentry_sdk"), "isolation_scope", None)
    return nullcontext() if open_scope is None else _without_breadcrumbs(open_scope)


@contextmanager
def _without_breadcrumbs(open_scope: Callable[[], AbstractContextManager[Any]]) -> Iterator[None]:
    with open_scope() as scope:
        scope.clear_breadcrumbs()  # those that the thread has left between jobs
        yield


def flush() -> None:
    """Wait until reports are sent, for 2 s at most. ``os._exit()`` would lose them."""
    sentry = sys.modules.get("sentry_sdk")
    if sentry is not None:
        sentry.flush(timeout=2.0)
