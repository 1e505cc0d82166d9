"""Lets attempts wait for a connection while the database server has none left.

The wait is inside the job's function. So if a shutdown or a cancellation ends it, a job with
``at_most_once`` does not run again, although it may have done none of its work.
"""

import threading
import time
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final

from backwave_django.conf import get_config
from backwave_django.core.signals import Cancelled
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.logs import SafeLogger
from backwave_django.pumps.sessions.session import ServerSession

logger = SafeLogger("backwave.job")

#: The signals of the running attempt, which end its wait.
current_signals: Final[ContextVar[AttemptSignals | None]] = ContextVar(
    "backwave_signals", default=None
)

_FIRST_BACKOFF_SECONDS: Final = 0.1
#: Retries must not be too frequent: the server starts a process even for a connection it refuses.
_MAX_BACKOFF_SECONDS: Final = 1.0
_WARNING_INTERVAL_SECONDS: Final = 60.0
#: The messages of a full server or pooler. PostgreSQL gives a refused connection no error code.
_SERVER_FULL_PHRASES: Final = (
    "too many",
    "connection slots",
    "no more connections",
    "max_user_connections",
    "max client",
)
#: How long to retry after any other refusal. The server may be restarting, or may be saying in
#: another language that it is full.
_OTHER_REFUSAL_TIMEOUT_SECONDS: Final = 10.0


class _ConnectionWaitLogger:
    """Logs how many connections are needed, at most once a minute for all waiting attempts."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._silent_until = 0.0

    def log_wait(self, alias: str, error: Exception, *, slots: int) -> None:
        with self._lock:
            now = time.perf_counter()
            if now < self._silent_until:
                return
            self._silent_until = now + _WARNING_INTERVAL_SECONDS
        logger.warning(
            "jobs are waiting, because database %r refuses more connections; allow %d for this "
            "process, or run fewer processes%s: %s",
            alias,
            slots,
            ", or lower POOL_SIZE" if slots > 1 else "",
            " ".join(str(error).split()),
        )


_wait_logger: Final = _ConnectionWaitLogger()


def is_server_full(error: Exception) -> bool:
    """Return whether a server or pooler has refused a connection because it has too many."""
    return any(phrase in str(error).lower() for phrase in _SERVER_FULL_PHRASES)


def acquire_with_backoff(
    acquire: Callable[[], ServerSession], wrapper: Any, *, slots: int
) -> ServerSession:
    """Return a connection from ``acquire``, retrying while the server refuses new ones.

    Only connections to the jobs' database wait. Raises what ``acquire`` raises, or ``Cancelled``
    if the job is asked to stop meanwhile.

    The job waits and is not released, because it would then repeat all that it has done so far.
    """
    backoff = _FIRST_BACKOFF_SECONDS
    waiting_since = time.perf_counter()
    while True:
        try:
            return acquire()
        except wrapper.Database.OperationalError as error:
            signals = current_signals.get()
            if signals is None or wrapper.alias != get_config().database:
                raise
            # A server that does not answer has not refused anything.
            if type(error).__name__ == "ConnectionTimeout":
                raise
            if is_server_full(error):
                _wait_logger.log_wait(wrapper.alias, error, slots=slots)
                waiting_since = time.perf_counter()
            elif time.perf_counter() - waiting_since > _OTHER_REFUSAL_TIMEOUT_SECONDS:
                raise
        if reason := signals.wait(backoff):
            raise Cancelled(reason)
        backoff = min(backoff * 1.5, _MAX_BACKOFF_SECONDS)
