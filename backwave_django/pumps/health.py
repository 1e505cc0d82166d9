"""Whether the pumps of this process are well, for their heartbeats and for a supervisor."""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING, Final

from backwave_django.core import commands as c
from backwave_django.core import events as e
from backwave_django.core.durations import in_words
from backwave_django.core.leases import PumpHealth, PumpStatus
from backwave_django.logs import SafeLogger
from backwave_django.pumps.identity import memory_bytes

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import timedelta

    from backwave_django.pumps.clock import Clock

logger = SafeLogger("backwave.pump")

#: How often a pump repeats that it has no database.
_REMINDER_SECONDS: Final = 30.0
#: Two heartbeats in a row must not turn one call into a huge rate.
_SHORTEST_SECONDS: Final = 0.1
_FAILED: Final = (e.AttemptFailed, e.AttemptOutputRefused)


class Vitals:
    """How one pump is. Its own thread writes; others read.

    A pump is degraded from its first store fault until each kind of command that failed has been
    answered again, or until two heartbeats were answered with no fault in between.
    """

    def __init__(self, *, name: str, clock: Clock, heartbeat_interval: timedelta) -> None:
        self._name = name
        self._clock = clock
        # Contact is due with every heartbeat; a pump that missed one whole turn is late.
        self._patience_seconds = 2 * heartbeat_interval.total_seconds() + 1
        self._faulted: set[type[c.StoreCommand]] = set()
        self._clean_since_beat = self._recovered = False
        self._faulted_at = self._said_at = 0.0
        self._answered_at: float | None = None
        self._problem = ""
        self._succeeded = 0
        self._failed = 0
        self._calls = self._hints = 0
        self._call_seconds = 0.0
        self._counted_from = clock.mark()
        self.draining = False
        self.over = False

    @property
    def degraded(self) -> bool:
        """Whether the store has failed this pump, and not yet made up for it."""
        return bool(self._faulted)

    def has_recovered(self) -> bool:
        """Tell, once, that the pump is no longer degraded."""
        recovered, self._recovered = self._recovered, False
        return recovered

    def is_well(self) -> bool:
        """Tell whether the pump reported in time and the store answered it."""
        answered_at = self._answered_at
        if self.over or answered_at is None:
            return False
        return self._clock.mark() - answered_at <= self._patience_seconds

    def ended(self, event: e.Event) -> None:
        """Count the event if bodies have ended."""
        if not isinstance(event, e.AttemptsEnded):
            return
        for one in event.ends:
            if isinstance(one, e.AttemptSucceeded | e.AttemptCommitted):
                self._succeeded += 1
            elif isinstance(one, _FAILED):
                self._failed += 1

    def called(self, *, seconds: float) -> None:
        """Count one call that the store has answered."""
        self._calls += 1
        self._call_seconds += seconds

    def hinted(self) -> None:
        """Count one wake-up notification, on any thread. A race may lose one."""
        self._hints += 1

    def answered(self, command: c.StoreCommand) -> None:
        """Note that the store answered, and log once when that ends a bad time."""
        self._answered_at = self._clock.mark()
        if not self._faulted:
            return
        self._faulted.discard(type(command))
        if isinstance(command, c.Heartbeat) and command.renews:
            if self._clean_since_beat:
                self._faulted.clear()
            self._clean_since_beat = True
        if not self._faulted:
            self._problem, self._recovered = "", True
            logger.info("%s: database recovered after %s", self._name, self._lasted())

    def faulted(self, commands: Sequence[c.StoreCommand], problem: str) -> None:
        """Note that the store failed. Log when that begins a bad time, and while it lasts."""
        now = self._clock.mark()
        if not self._faulted:
            self._faulted_at = self._said_at = now
            logger.warning("%s: database call failed, retrying: %s", self._name, problem)
        elif now - self._said_at >= _REMINDER_SECONDS:
            self._said_at = now
            logger.warning(
                "%s: no working database for %s, retrying: %s", self._name, self._lasted(), problem
            )
        self._clean_since_beat = False
        self._faulted.update(type(command) for command in commands)
        self._problem = problem

    def _lasted(self) -> str:
        """Return how long the bad time has lasted so far."""
        return in_words(timedelta(seconds=round(self._clock.mark() - self._faulted_at)))

    def clock_moved(self, shift: timedelta) -> None:
        """Log that the database's clock is not where it was thought to be."""
        logger.warning(
            "%s: the database's clock moved by %+.1f s: this machine was suspended, or a clock "
            "was set",
            self._name,
            shift.total_seconds(),
        )

    def status(self, *, executing: int, abandoned: int) -> PumpStatus:
        """Return what the next heartbeat says, and begin to count for the one after."""
        health = PumpHealth.HEALTHY
        if self.draining:
            health = PumpHealth.DRAINING
        elif self._faulted:
            health = PumpHealth.DEGRADED
        now = self._clock.mark()
        seconds = max(now - self._counted_from, _SHORTEST_SECONDS)
        status = PumpStatus(
            health=health,
            executing=executing,
            abandoned=abandoned,
            succeeded=self._succeeded,
            failed=self._failed,
            memory_bytes=memory_bytes(),
            call_rate=self._calls / seconds,
            call_share=self._call_seconds / seconds,
            hint_rate=self._hints / seconds,
            problem=self._problem,
        )
        self._counted_from, self._calls, self._hints, self._call_seconds = now, 0, 0, 0.0
        return status
