"""Decides whether and when a failed pump or process is started again."""

from collections import deque


class RestartBackoff:
    """The failures of one pump or process within the last ``window_seconds``."""

    def __init__(self, *, maximum: int, window_seconds: float) -> None:
        self._max_failures = maximum
        self._window_seconds = window_seconds
        self._failure_times: deque[float] = deque()

    def record_failure_and_get_delay(self, *, at: float) -> float | None:
        """Record a failure. Return the seconds until the restart, or ``None`` after too many.

        The first restart is immediate. Later ones wait 1, 2, 4, ... seconds, because problems tend
        to last a while.
        """
        self._failure_times.append(at)
        while self._failure_times[0] < at - self._window_seconds:
            self._failure_times.popleft()
        count = len(self._failure_times)
        if count >= self._max_failures:
            return None
        return 0.0 if count == 1 else 2.0 ** (count - 2)
