"""What the processes of a run share: a random stream each, and loops with pauses."""

import signal
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from queue import Empty, SimpleQueue
from random import Random  # noqa: TID251 - seeded in ``random_stream``, and nowhere else

from django.db import InterfaceError, OperationalError, connection

from backwave_django.core.errors import StoreUnavailable
from backwave_django.pumps.clock import SystemClock

__all__ = [
    "OUTAGE_ERRORS",
    "Random",
    "StopCondition",
    "call_unless_outage",
    "choose_weighted",
    "paced_rounds",
    "random_stream",
]


#: The errors that a client must expect while a database restarts, is busy or ends sessions.
OUTAGE_ERRORS = (StoreUnavailable, OperationalError, InterfaceError)


def random_stream(seed: int, name: str) -> Random:
    """Return the random stream of one member of a run, independent of all other streams."""
    return Random(f"{seed}/{name}")  # noqa: S311 - to be drawn again, not to be secret


class StopCondition:
    """Tells a process of a run when to end: on SIGTERM, or when its time is up."""

    def __init__(self, *, seconds: float = float("inf")) -> None:
        # Not an Event: a signal handler that sets one can deadlock if it interrupts ``wait``.
        self._signals: SimpleQueue[int] = SimpleQueue()
        self._clock = SystemClock()
        self._until = self._clock.monotonic() + seconds
        signal.signal(signal.SIGTERM, lambda signum, _frame: self._signals.put(signum))

    def pause(self, seconds: float) -> bool:
        """Wait, and return whether to continue."""
        remaining = max(0.0, min(seconds, self._until - self._clock.monotonic()))
        with suppress(Empty):
            self._signals.get(timeout=remaining)
            self._until = self._clock.monotonic()
        return self._clock.monotonic() < self._until


def paced_rounds(stop: StopCondition, rng: Random, *, max_pause: float) -> Iterator[int]:
    """Count rounds with pauses of random length between them, until told to stop."""
    number = 0
    while stop.pause(rng.uniform(0, max_pause)):
        number += 1
        yield number


def choose_weighted[T](rng: Random, weights: Mapping[T, float]) -> T:
    """Pick one key of ``weights`` at random, in proportion to its weight."""
    return rng.choices(list(weights), list(weights.values()))[0]


def call_unless_outage[T](function: Callable[[], T]) -> T | None:
    """Return the function's result. In an outage, close the connection and return ``None``."""
    try:
        return function()
    except OUTAGE_ERRORS:
        connection.close()
        return None
