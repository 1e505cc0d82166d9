"""How long jobs may wait, or run without progress, before the health check reports them."""

from datetime import datetime, timedelta
from typing import Final

from backwave_django.conf import get_config
from backwave_django.conf.queues import ANY_QUEUE
from backwave_django.core.lifecycle.attempt_counts import COUNT_PERIOD

#: How long jobs may stall, unless a timeout, earlier run times or ``MAX_WAIT`` allow more.
#: A hung job looks like a slow one, and a false alarm teaches people to ignore the health check.
DEFAULT_STALL_THRESHOLD: Final = timedelta(hours=1)


def get_queue_max_wait(queue: str) -> timedelta | None:
    """Return the ``MAX_WAIT`` setting of a queue, or ``None`` if it has none."""
    limits = get_config().max_wait
    return limits.get(queue, limits.get(ANY_QUEUE))


def get_lookback_start(clock: datetime) -> datetime:
    """Return the earliest time at which a pause, a change or an attempt can bear on a stall."""
    longest_wait = max([DEFAULT_STALL_THRESHOLD, *get_config().max_wait.values()])
    return clock - longest_wait - COUNT_PERIOD
