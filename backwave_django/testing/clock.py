"""Time that a test moves by hand."""

from contextlib import AbstractContextManager
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Any
from unittest import mock

from django.utils import timezone


class VirtualClock:
    """The clock of a test ``Harness``. It stands still until the test moves it.

    The pump's logic, the store and the code that enqueues jobs share it, as a
    ``pumps.clock.Clock``.
    """

    def __init__(self, now: datetime) -> None:
        self._start = self._now = now.astimezone(UTC)

    def now(self) -> datetime:
        """Return the virtual time, in UTC."""
        return self._now

    def patch_timezone_now(self) -> AbstractContextManager[Any]:
        """Return a context manager in which Django's ``timezone.now()`` gives the virtual time."""

        def now(tz: tzinfo | None = None) -> datetime:
            local = self._now.astimezone(tz)
            return local if tz else local.replace(tzinfo=None)

        # Under freezegun, ``datetime`` is a subclass with a metaclass of its own.
        class StandInMeta(type(datetime)):  # type: ignore[misc]  # known only at run time
            def __instancecheck__(cls, instance: object) -> bool:
                return isinstance(instance, datetime)

        # We replace the ``datetime`` class that ``timezone.now`` calls. That function itself stays,
        # because fields and other modules hold references to it.
        stand_in = StandInMeta("datetime", (datetime,), {"now": staticmethod(now)})
        # freezegun caches what to replace in a module until the module's set of names changes.
        # ``backwave_clock`` is a new name, whose only purpose is to invalidate that cache.
        return mock.patch.multiple(timezone, datetime=stand_in, backwave_clock=self, create=True)

    def move_to(self, instant: datetime) -> None:
        """Move forward to ``instant``. A time in the past changes nothing."""
        self._now = max(self._now, instant)

    def monotonic(self) -> float:
        """Return the seconds since the clock was made."""
        return (self._now - self._start).total_seconds()

    def try_adjust_to_database_time(
        self, database_clock: datetime, *, sent_at: float, received_at: float
    ) -> bool:
        """Return whether the database's reported time equals the virtual time.

        Changes nothing.
        """
        return database_clock == self._now and sent_at <= received_at

    def set_to_database_time(
        self, database_clock: datetime, *, sent_at: float, received_at: float
    ) -> None:
        """Move the virtual time forward to ``database_clock``."""
        if sent_at <= received_at:
            self.move_to(database_clock)

    def seconds_until(self, instant: datetime) -> float:
        """Return the virtual seconds until ``instant``, or zero if it has passed."""
        return max(timedelta(0), instant - self._now).total_seconds()
