"""Early settle sweeps, so that a child whose parents have ended need not wait for the regular one.

A ``SettleHinted`` event says that the child of a finished job may be waiting for a settle sweep.

A hint is followed by two sweeps, because the first may come too soon. It may use a cached check for
work, or miss a report that is still committing, or an enqueue whose own hint was throttled.

Each sweep doubles the pause before the next. So a child that stays locked, or a steady stream of
new dependencies, costs a pump one sweep per second. An urgent hint or a quiet second resets that.
"""

from datetime import datetime, timedelta

_MIN_PAUSE = timedelta(milliseconds=25)
_MAX_PAUSE = timedelta(seconds=1)
_SWEEPS_PER_HINT = 2


class EarlySweeps:
    """Decides when a pump runs the settle sweep between its rounds of maintenance."""

    def __init__(self, *, now: datetime) -> None:
        #: When the next early sweep is due, or ``None`` if none is planned.
        self.due_at: datetime | None = None
        self._swept_at = now
        self._pause = _MIN_PAUSE
        self._sweeps_left = 0

    def record_hint(self, *, is_urgent: bool, now: datetime) -> None:
        """Plan sweeps. A hint never puts off one that is already planned."""
        if is_urgent or (self.due_at is None and now - self._swept_at > _MAX_PAUSE):
            self._pause = _MIN_PAUSE
        due_at = now + self._pause
        self.due_at = min(due_at, self.due_at or due_at)
        self._sweeps_left = _SWEEPS_PER_HINT

    def take_if_due(self, *, now: datetime) -> bool:
        """Return whether to sweep now, and if so, plan the next sweep."""
        if self.due_at is None or now < self.due_at:
            return False
        self._sweeps_left -= 1
        self._swept_at = now
        self._pause = min(2 * self._pause, _MAX_PAUSE)
        self.due_at = now + self._pause if self._sweeps_left else None
        return True

    def shift_deadlines(self, delta: timedelta) -> None:
        """Shift the stored times after the clock was set back."""
        self._swept_at += delta
        self.due_at = self.due_at and self.due_at + delta
