"""One commit for the results of the tasks that succeed at the same time.

A result is durable before its task's hooks run. But a connection and a commit for each would cost
more than a short task does. So one thread writes the results of all that are waiting.
"""

from __future__ import annotations

import threading
from collections import deque
from contextlib import suppress
from typing import Final

from django.db import Error as DatabaseError
from django.db import connections
from msgspec import Struct

from backwave_django.conf import get_config
from backwave_django.jobs.runtime.context import current
from backwave_django.store.celery_successes import Success, write_successes

#: How long a task waits for another thread's write, which may be waiting for a locked row.
_WAIT_SECONDS: Final = 1.0
#: Larger results are written alone, so that no statement gets very long.
_MAX_BYTES: Final = 10_000
_MAX_ROWS: Final = 100


class _Waiting(Struct, eq=False):
    success: Success
    is_stored: bool = False


class _Writer:
    """Lets one of the waiting threads write for all. Safe to use from any thread."""

    def __init__(self) -> None:
        self._waiting: deque[_Waiting] = deque()
        self._lock = threading.Lock()

    def store(self, success: Success) -> bool:
        """Store a result. Return false if the caller has to store it alone."""
        own, lock = _Waiting(success), self._lock
        self._waiting.append(own)
        if lock.acquire(timeout=_WAIT_SECONDS):
            try:
                if not own.is_stored:
                    self._write()
            finally:
                lock.release()
        else:
            self._lock = threading.Lock()  # Later tasks need not wait for that write.
        if not own.is_stored:
            with suppress(ValueError):
                self._waiting.remove(own)
        return own.is_stored

    def _write(self) -> None:
        batch: list[_Waiting] = []
        with suppress(IndexError):
            while len(batch) < _MAX_ROWS:
                batch.append(self._waiting.popleft())
        # After an error, each task tries again alone, so that one bad row spoils one task.
        with suppress(DatabaseError):
            if batch:
                write_successes([each.success for each in batch])
            for each in batch:
                each.is_stored = True


_writer: Final = _Writer()


def store_together(success: Success) -> bool:
    """Store the result of the running task. Return false if the caller has to store it alone."""
    # A task's own connection may be in a transaction, or be the last one of a pool.
    using = get_config().database
    has_connection = any(each.alias == using for each in connections.all(initialized_only=True))
    if has_connection or current() is None or len(success.value) > _MAX_BYTES:
        return False
    return _writer.store(success)
