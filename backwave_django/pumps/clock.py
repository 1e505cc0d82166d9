"""The clock that gives a pump its instants. Other modules only measure durations themselves.

A pump's time is the database's time. Between responses it advances by a monotonic clock: the
machine's time since boot. Setting the node's wall clock changes nothing. The pump follows every
change of the database's clock.
"""

import time
from datetime import UTC, datetime
from typing import Final, Protocol

#: How far the time in a response may differ from ours before it is measured again.
MAX_CLOCK_DRIFT_SECONDS: Final = 1.0
#: The longest single wait that is passed to the operating system.
LONGEST_WAIT_SECONDS: Final = 60.0

#: Counts while the machine is suspended too, where the system has such a clock.
_BOOTTIME_CLOCK_ID: Final[int | None] = getattr(time, "CLOCK_BOOTTIME", None)


class Clock(Protocol):
    """The database's time, and a monotonic clock for durations. Safe to read from any thread."""

    def now(self) -> datetime:
        """Return the database's time, as well as it is known, in UTC."""

    def monotonic(self) -> float:
        """Return the monotonic time in seconds."""

    def try_adjust_to_database_time(
        self, database_clock: datetime, *, sent_at: float, received_at: float
    ) -> bool:
        """Correct this clock by ``database_clock``, read between ``sent_at`` and ``received_at``.

        Returns false, and changes nothing, if the two clocks differ by over a second. The caller
        then measures again and calls ``set_to_database_time``.
        """

    def set_to_database_time(
        self, database_clock: datetime, *, sent_at: float, received_at: float
    ) -> None:
        """Set this clock to ``database_clock``, however much the two differ."""

    def seconds_until(self, instant: datetime) -> float:
        """Return the seconds to wait for ``instant``: 0 if it has passed, and at most 60."""


class SystemClock:
    """A process's estimate of the database's time.

    One thread adjusts it, and any thread may read it.
    """

    def __init__(self) -> None:
        # The database's time minus the monotonic time. Until the first response, this machine's
        # wall clock stands in for the database's.
        self._offset_seconds = time.time() - self.monotonic()
        self._is_synchronized = False

    def now(self) -> datetime:
        """Return the database's time, as well as it is known, in UTC."""
        return datetime.fromtimestamp(self.monotonic() + self._offset_seconds, UTC)

    def monotonic(self) -> float:
        """Return the monotonic time in seconds."""
        if _BOOTTIME_CLOCK_ID is None:
            return time.monotonic()
        return time.clock_gettime(_BOOTTIME_CLOCK_ID)

    def try_adjust_to_database_time(
        self, database_clock: datetime, *, sent_at: float, received_at: float
    ) -> bool:
        """Correct this clock by ``database_clock``. Return false if they differ by over 1 s.

        The database read its clock between ``sent_at`` and ``received_at``, which gives two bounds
        for this clock's offset. An offset within them is left alone, so that time runs evenly.
        """
        if not self._is_synchronized:
            self.set_to_database_time(database_clock, sent_at=sent_at, received_at=received_at)
            return True
        timestamp = database_clock.timestamp()
        minimum = timestamp - received_at
        maximum = timestamp - sent_at
        lowest_tolerated = minimum - MAX_CLOCK_DRIFT_SECONDS
        highest_tolerated = maximum + MAX_CLOCK_DRIFT_SECONDS
        if not lowest_tolerated <= self._offset_seconds <= highest_tolerated:
            return False
        self._offset_seconds = min(max(self._offset_seconds, minimum), maximum)
        return True

    def set_to_database_time(
        self, database_clock: datetime, *, sent_at: float, received_at: float
    ) -> None:
        """Set this clock to ``database_clock``.

        The database is assumed to have read it halfway between ``sent_at`` and ``received_at``.
        """
        self._offset_seconds = database_clock.timestamp() - (sent_at + received_at) / 2
        self._is_synchronized = True

    def seconds_until(self, instant: datetime) -> float:
        """Return the seconds to wait for ``instant``: 0 if it has passed, and at most 60."""
        seconds = instant.timestamp() - self._offset_seconds - self.monotonic()
        return min(max(seconds, 0.0), LONGEST_WAIT_SECONDS)
