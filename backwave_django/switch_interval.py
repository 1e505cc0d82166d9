"""Shortens Python's thread switch interval during work that must not wait long for the GIL.

While a CPU-bound job runs, any other thread waits a whole interval for the GIL after each system
call. At the default of 5 ms, an SQL statement then takes about 35 ms. That hurts in two places:

- A claim's search for jobs under limits would take several times as long, while slots are idle and
  its limit keys are locked.
- A job under a strict rate needs a permit to start, which is valid only for a moment. It would
  often expire before the job sees it.

The interval is not shortened for good, because more switches slow down CPU-bound jobs.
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
