"""Tells when a function with ``batch`` has reported on all the items of its last request.

A function may send many items in one request, and then report on them one by one. Stopping it at
the first of those reports would send the others again. Backwave cannot see requests, only the
pauses that they make between reports. Reports with no pause between them are a *burst*.

This decides only where a function stops that must stop anyway. At worst, the items of one request
are sent again, as they are if the worker exits during that request.
"""

from typing import Final

#: A request takes longer than this, and the handling of one item's result does not.
_MIN_PAUSE_SECONDS: Final = 0.02
#: The requests of a longer burst are too quick to make a pause.
_MAX_BURST_SECONDS: Final = 0.5


class ReportBursts:
    """Counts the items in the last two bursts of a call. A race between threads only miscounts."""

    def __init__(self) -> None:
        self._began_at = self._last_at = float("-inf")
        self._size = self._previous_size = 0

    def add(self, count: int, *, now: float) -> None:
        """Note a report on ``count`` items."""
        if now - self._last_at >= _MIN_PAUSE_SECONDS:
            self._began_at = now
            self._previous_size = self._size
            self._size = 0
        self._last_at = now
        self._size += count

    @property
    def is_complete(self) -> bool:
        """Whether this burst has as many items as the one before it, or has lasted too long."""
        has_lasted_too_long = self._last_at - self._began_at >= _MAX_BURST_SECONDS
        return has_lasted_too_long or 0 < self._previous_size <= self._size
