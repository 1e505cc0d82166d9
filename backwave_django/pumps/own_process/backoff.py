"""When to try again after a process has failed to start."""

from typing import Final

from backwave_django.conf import GroupSettings
from backwave_django.pumps.clock import Clock

_MAX_WAIT_FOR_RETRY_SECONDS: Final = 5.0
_FIRST_DELAY_SECONDS: Final = 1.0
_MAX_DELAY_SECONDS: Final = 60.0


def max_wait_for_retry_seconds(group: GroupSettings) -> float:
    """Return how long a job waits for the next try, before it goes back to its queue.

    With ``"POOL_TYPE": "processes"``, the next job would get no process either. Without a wait, the
    pump would claim and postpone the whole backlog. In a group of threads, other jobs can still
    run, and a waiting job would only keep its slot from them.
    """
    return _MAX_WAIT_FOR_RETRY_SECONDS if group.uses_processes else 0.0


class StartBackoff:
    """Doubles the delay with each failed try. A race between threads costs at most one try."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._delay = self._retry_at = 0.0
        #: How many tries have failed since a process last started.
        self.failures = 0

    @property
    def is_waiting(self) -> bool:
        """Whether it is too early for the next try."""
        return self.failures > 0 and self._clock.monotonic() < self._retry_at

    def record_success(self) -> None:
        """Record that a process has started."""
        self.failures = 0

    def record_failure(self) -> None:
        """Record that a process has failed to start. Those that fail together are one try."""
        if self.is_waiting:
            return
        doubled = min(2 * self._delay, _MAX_DELAY_SECONDS)
        self._delay = doubled if self.failures else _FIRST_DELAY_SECONDS
        self._retry_at = self._clock.monotonic() + self._delay
        self.failures += 1
