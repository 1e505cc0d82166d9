"""Pauses between batches, on a database that has only one write lock.

SQLite keeps no queue for its lock. Waiting writers try again every 100 ms, and almost never hit
the moment between two batches. Without pauses, a long purge would lock out the site and all pumps.
"""

import threading
import time
from typing import Final

from django.db import connections
from msgspec import Struct

lazy from backwave_django.store.sql.session import Session

#: How long batches may follow each other without a pause.
MAX_SECONDS_BETWEEN_PAUSES: Final = 0.3
#: Long enough for each waiting writer to try once.
_PAUSE_SECONDS: Final = 0.11
_sleep: Final = threading.Event().wait


class _WorkSinceLastPause(Struct):
    since: float | None = None


def yield_to_other_writers(session: Session) -> None:
    """On SQLite, pause between two batches now and then, so that other processes can write.

    Inside the caller's transaction, this does nothing, because the lock stays taken.
    """
    if not session.database.has_one_writer or connections[session.executor.using].in_atomic_block:
        return
    work = session.get_state(_WorkSinceLastPause)
    now = time.perf_counter()
    work.since = work.since or now
    if now - work.since >= MAX_SECONDS_BETWEEN_PAUSES:
        _sleep(_PAUSE_SECONDS)
        work.since = time.perf_counter()
