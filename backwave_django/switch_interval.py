"""Shortens Python's switch interval while a claim searches, or a job waits for a permit.

Beside a job that computes, a thread waits a whole interval for the GIL after each system call. At
the default of 5 ms, a statement then takes about 35 ms. A search would take several times as long,
while slots are idle and its keys are locked. A permit would often expire before its job sees it.
The interval is not shortened for good, because more switches slow down the computing jobs.
"""

import sys
import threading
from typing import Final

_SHORT_INTERVAL_SECONDS: Final = 0.0005


class _ShortSwitchInterval:
    """A context manager that any number of threads and tasks can be inside at the same time."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._users = 0
        self._usual_seconds = 0.0

    def __enter__(self) -> None:
        with self._lock:
            self._users += 1
            if self._users == 1:
                self._usual_seconds = sys.getswitchinterval()
                _set_interval(min(self._usual_seconds, _SHORT_INTERVAL_SECONDS))

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._users -= 1
            if not self._users:
                _set_interval(self._usual_seconds)


def _set_interval(seconds: float) -> None:
    # Python rounds down to microseconds, so a value that it has returned could shrink each time.
    sys.setswitchinterval(seconds + 1e-7)


short_switch_interval: Final = _ShortSwitchInterval()
