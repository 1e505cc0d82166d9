"""Polling for a condition, with a timeout."""

import threading
from collections.abc import Callable
from typing import Literal

from backwave_django.pumps.clock import SystemClock

PATIENCE_SECONDS = 60.0
#: Most conditions are queries, so frequent polls would take the CPU from what they wait for.
_FIRST_PAUSE_SECONDS, _MAX_PAUSE_SECONDS = 0.01, 0.06


def until[T](
    fact: Callable[[], T | Literal[False]], *, seconds: float = PATIENCE_SECONDS, what: str = ""
) -> T:
    """Poll until ``fact()`` is true, and return its value. Fail after ``seconds``."""
    clock, pause = SystemClock(), threading.Event()
    deadline, interval = clock.monotonic() + seconds, _FIRST_PAUSE_SECONDS
    while not (value := fact()):
        assert clock.monotonic() < deadline, f"not within {seconds:g} s: {what or fact}"
        pause.wait(interval)
        interval = min(interval * 1.1, _MAX_PAUSE_SECONDS)
    return value
