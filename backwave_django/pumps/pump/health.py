"""The health of this process's pumps, for their heartbeats and for a supervisor."""

from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Final

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.durations import in_words
from backwave_django.core.lifecycle.leases import MAINTENANCE_FAILS, PumpHealth, PumpStatus
from backwave_django.logs import SafeLogger
from backwave_django.pumps.clock import Clock
from backwave_django.pumps.identity import memory_bytes

logger = SafeLogger("backwave.pump")

#: How often a pump repeats that it has no database.
_REMINDER_SECONDS: Final = 30.0
#: Two heartbeats in a row must not turn one call into a huge rate.
_SHORTEST_SECONDS: Final = 0.1
_FAILED: Final = (e.AttemptFailed, e.AttemptOutputRefused)
_MAINTENANCE: Final[Mapping[type[c.StoreCommand], str]] = {
    c.ExpireLeases: "recover expired leases",
    c.Dispose: "recover the jobs of dead pumps",
    c.Settle: "update deadlines and dependent jobs",
    c.Purge: "purge old jobs",
    c.LoadDueSchedules: "read the due schedules",
    c.LoadSchedules: "read the edited schedules",
    c.EnqueueRuns: "enqueue scheduled runs",
}


class HealthTracker:
    """The health of one pump. The pump's thread writes it, and other threads read it.

    A pump is *degraded* after a database call fails. It recovers once each kind of call that failed
    has succeeded, or after two heartbeats with no failure between them.

    A failed step of maintenance stays the pump's problem until that step succeeds.
    """

    def __init__(self, *, name: str, clock: Clock, heartbeat_interval: timedelta) -> None:
        self._name = name
        self._clock = clock
        # Every heartbeat contacts the store. A pump that missed a whole interval is late.
        self._max_wait_seconds = 2 * heartbeat_interval.total_seconds() + 1
        self._faulted: set[type[c.StoreCommand]] = set()
        self._failed_steps: dict[type[c.StoreCommand], str] = {}
        self._clean_since_beat = self._recovered = False
        self._faulted_at = self._logged_at = 0.0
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
        """Whether a database call has failed and the pump has not recovered yet."""
        return bool(self._faulted)

    def has_recovered(self) -> bool:
        """Return whether the pump has recovered from an outage since the last call."""
        recovered, self._recovered = self._recovered, False
        return recovered

    def is_well(self) -> bool:
        """Return whether the pump is running, and the database has answered it recently."""
        answered_at = self._answered_at
        if self.over or answered_at is None:
            return False
        return self._clock.mark() - answered_at <= self._max_wait_seconds

    def count_ended(self, event: e.Event) -> None:
        """Count the successes and failures in ``event``, if it reports ended attempts."""
        if not isinstance(event, e.AttemptsEnded):
            return
        for one in event.ends:
            if isinstance(one, e.SUCCESSES):
                self._succeeded += 1
            elif isinstance(one, _FAILED):
                self._failed += 1

    def count_call(self, *, seconds: float) -> None:
        """Count one completed database call, which took ``seconds``."""
        self._calls += 1
        self._call_seconds += seconds

    def count_hint(self) -> None:
        """Count one wake-up notification, on any thread. A race may lose one."""
        self._hints += 1

    def note_answer(self, command: c.StoreCommand) -> None:
        """Record that a database call succeeded, and log once if that ends an outage."""
        self._answered_at = self._clock.mark()
        if self._failed_steps:
            self._failed_steps.pop(type(command), None)
        if not self._faulted:
            return
        self._faulted.discard(type(command))
        if isinstance(command, c.Heartbeat) and command.renews:
            if self._clean_since_beat:
                self._faulted.clear()
            self._clean_since_beat = True
        if not self._faulted:
            self._problem, self._recovered = "", True
            logger.info("%s: database recovered after %s", self._name, self._format_outage())

    def note_no_due_schedules(self) -> None:
        """Forget a failure to enqueue scheduled runs, which another pump may have made up for."""
        self._failed_steps.pop(c.EnqueueRuns, None)

    def note_fault(self, commands: Sequence[c.StoreCommand], problem: str) -> None:
        """Record that database calls failed. Log when an outage begins, and then every 30 s."""
        now = self._clock.mark()
        kind = type(commands[0])
        if step := _MAINTENANCE.get(kind):
            is_repeated = kind in self._failed_steps
            problem = self._failed_steps[kind] = f"{MAINTENANCE_FAILS}{step}: {problem}"
            if is_repeated:  # Then it is no outage, or the heartbeat that follows fails too.
                logger.warning("%s: %s", self._name, problem)
                return
        if not self._faulted:
            self._faulted_at = self._logged_at = now
            logger.warning("%s: database call failed, retrying: %s", self._name, problem)
        elif now - self._logged_at >= _REMINDER_SECONDS:
            self._logged_at = now
            logger.warning(
                "%s: no working database for %s, retrying: %s",
                self._name,
                self._format_outage(),
                problem,
            )
        self._clean_since_beat = False
        self._faulted.update(type(command) for command in commands)
        self._problem = problem

    def _format_outage(self) -> str:
        return in_words(timedelta(seconds=round(self._clock.mark() - self._faulted_at)))

    def clock_moved(self, shift: timedelta) -> None:
        """Log that the database's clock differs from the expected time."""
        logger.warning(
            "%s: the database's clock moved by %+.1f s: this machine was suspended, or a clock "
            "was set",
            self._name,
            shift.total_seconds(),
        )

    def status(self, *, executing: int, abandoned: int) -> PumpStatus:
        """Return the status for the next heartbeat, and reset the rate counters."""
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
            problem=self._problem or "; ".join(self._failed_steps.values()),
        )
        self._counted_from, self._calls, self._hints, self._call_seconds = now, 0, 0, 0.0
        return status
