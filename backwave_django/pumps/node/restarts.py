"""Decides whether and when a failed pump or process is started again."""

from collections import deque


class Restarts:
    """The failures of one pump or process within the last ``window_seconds``."""

    def __init__(self, *, maximum: int, window_seconds: float) -> None:
        self._most = maximum
        self._window = window_seconds
        self._ends: deque[float] = deque()

    def wait_after(self, *, at: float) -> float | None:
        """Record a failure. Return the seconds until the restart, or ``None`` after too many.

        The first restart is immediate. Later ones wait 1, 2, 4, ... seconds, because problems tend
        to last a while.
        """
        self._ends.append(at)
        while self._ends[0] < at - self._window:
            self._ends.popleft()
        count = len(self._ends)
        if count >= self._most:
            return None
        return 0.0 if count == 1 else 2.0 ** (count - 2)
