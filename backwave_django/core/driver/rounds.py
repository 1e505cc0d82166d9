"""Keeps a slow store from starving a pump's inbox.

The store commands of one step are a *round*. A pump reads its inbox only between rounds, and only
if the last result has not started another one. On a slow store, something is always due by then: a
heartbeat, a sweep or a poll. The pump would never learn that a job has ended, or that it must stop.
"""

from datetime import datetime, timedelta
from typing import Final

from backwave_django.core.driver import events as e

#: How long results may lead to further rounds before the pump must read its inbox.
MAX_TIME_AWAY_FROM_INBOX: Final = timedelta(milliseconds=250)
#: The inbox may have any number of these events ahead of the ends of attempts. So receiving one
#: does not prove that the pump has caught up with its inbox.
_NOTES: Final = (
    e.AttemptBegan,
    e.ProgressSaved,
    e.CallbacksBegan,
    e.OverdueAttemptsChecked,
    e.JobTypesMeasured,
)


class RoundTimer:
    """Measures how long the store keeps a pump away from its inbox."""

    def __init__(self, *, now: datetime) -> None:
        self._inbox_read_at = now
        #: The time from the last event of the inbox to the last result that followed it.
        self.time_away = timedelta(0)
        #: Whether the last result came late. Unlike the next flag, this outlasts reading the inbox.
        self.is_store_slow = False
        #: Whether no round may begin before the next event of the inbox.
        self.must_read_inbox = False
        #: Whether attempts may have ended during a slow round, unknown to the driver.
        self.may_have_missed_ends = False

    def record_event(self, event: e.Event, *, now: datetime) -> None:
        """Record the event of a step."""
        if isinstance(event, e.StoreResultEvent):
            self.time_away = now - self._inbox_read_at
            self.is_store_slow = self.time_away > MAX_TIME_AWAY_FROM_INBOX
            self.must_read_inbox = self.is_store_slow
        elif self.must_read_inbox and isinstance(event, _NOTES):
            pass  # The ends of attempts may still be waiting behind this note.
        else:
            self._inbox_read_at = now
            self.must_read_inbox = False

        if self.must_read_inbox:
            self.may_have_missed_ends = True
        elif isinstance(event, e.InboxEmpty):  # Only now has the pump surely seen every end.
            self.may_have_missed_ends = False

    def shift_deadlines(self, delta: timedelta) -> None:
        """Shift the stored time after the clock was set back."""
        self._inbox_read_at += delta
