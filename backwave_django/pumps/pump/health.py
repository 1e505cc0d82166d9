"""The health of this process's pumps, for their heartbeats and for a supervisor."""

from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Final

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.durations import format_exact_duration
from backwave_django.core.lifecycle.leases import MAINTENANCE_FAILURE_PREFIX, PumpHealth, PumpStatus
from backwave_django.logs import SafeLogger
from backwave_django.pumps.clock import Clock
from backwave_django.pumps.identity import memory_bytes

logger = SafeLogger("backwave.pump")

#: How often a pump repeats that it has no database.
_OUTAGE_LOG_INTERVAL_SECONDS: Final = 30.0
#: Two heartbeats in a row must not turn one call into a huge rate.
_MIN_RATE_WINDOW_SECONDS: Final = 0.1
_FAILURE_EVENTS: Final = (e.AttemptFailed, e.AttemptOutputRefused)
_MAINTENANCE_STEP_DESCRIPTIONS: Final[Mapping[type[c.StoreCommand], str]] = {
    c.ExpireLeases: "recover expired leases",
    c.ExpireDeadPumpLeases: "recover the jobs of dead pumps",
    c.ReleaseKilledPumpLeases: "recover the jobs of killed pumps",
    c.SettleJobs: "update deadlines and dependent jobs",
    c.Purge: "purge old jobs",
    c.LoadDueSchedules: "read the due schedules",
    c.LoadSchedules: "read the edited schedules",
    c.EnqueueRuns: "enqueue scheduled runs",
}


class HealthTracker:
    """The health of one pump. The pump's thread writes it, and other threads read it.

    The node writes ``largest_job_process_bytes``, and sets ``draining`` too when it retires.

    A pump is *degraded* after a database call fails. It recovers once each kind of call that failed
    has succeeded, or after two heartbeats with no failure between them.

    A failed step of maintenance stays the pump's problem until that step succeeds.
    """

    def __init__(self, *, name: str, clock: Clock, heartbeat_interval: timedelta) -> None:
        self._name = name
        self._clock = clock
        # Every heartbeat contacts the store. A pump that missed a whole interval is late.
        self._max_silence_seconds = 2 * heartbeat_interval.total_seconds() + 1
        self._failing_commands: set[type[c.StoreCommand]] = set()
        self._maintenance_errors: dict[type[c.StoreCommand], str] = {}
        self._is_clean_since_heartbeat = self._has_just_recovered = False
        self._outage_started_at = self._logged_at = 0.0
        self._last_response_at: float | None = None
        self._problem = ""
        self._succeeded_count = 0
        self._failed_count = 0
        self._call_count = self._hint_count = 0
        self._call_seconds = 0.0
        self._rate_window_started_at = clock.monotonic()
        self.draining = False
        self.largest_job_process_bytes = 0
        #: Whether the pump's thread has ended.
        self.over = False

    def has_recovered(self) -> bool:
        """Return whether the pump has recovered from an outage since the last call."""
        recovered, self._has_just_recovered = self._has_just_recovered, False
        return recovered

    def is_healthy(self) -> bool:
        """Return whether the pump is running, and the database has answered it recently."""
        last_response_at = self._last_response_at
        if self.over or last_response_at is None:
            return False
        return self._clock.monotonic() - last_response_at <= self._max_silence_seconds

    def count_ended_attempts(self, event: e.Event) -> None:
        """Count the successes and failures in ``event``, if it reports ended attempts."""
        if not isinstance(event, e.AttemptsEnded):
            return
        for end in event.ends:
            if isinstance(end, e.SUCCESS_EVENTS):
                self._succeeded_count += 1
            elif isinstance(end, _FAILURE_EVENTS):
                self._failed_count += 1

    def record_database_call(self, *, seconds: float) -> None:
        """Count one completed database call, which took ``seconds``."""
        self._call_count += 1
        self._call_seconds += seconds

    def record_hint_received(self) -> None:
        """Count one wake-up notification, on any thread. A race may lose one."""
        self._hint_count += 1

    def record_store_success(self, command: c.StoreCommand) -> None:
        """Record that a database call succeeded, and log once if that ends an outage."""
        self._last_response_at = self._clock.monotonic()
        if self._maintenance_errors:
            self._maintenance_errors.pop(type(command), None)
        if not self._failing_commands:
            return
        self._failing_commands.discard(type(command))
        if isinstance(command, c.Heartbeat) and command.renews:
            if self._is_clean_since_heartbeat:
                self._failing_commands.clear()
            self._is_clean_since_heartbeat = True
        if not self._failing_commands:
            self._problem = ""
            self._has_just_recovered = True
            logger.info(
                "%s: database recovered after %s", self._name, self._format_outage_duration()
            )

    def clear_scheduling_error(self) -> None:
        """Forget a failure to enqueue scheduled runs, which another pump may have made up for."""
        self._maintenance_errors.pop(c.EnqueueRuns, None)

    def record_store_failure(self, commands: Sequence[c.StoreCommand], problem: str) -> None:
        """Record that database calls failed.

        This logs when an outage begins, and then every 30 s.
        """
        now = self._clock.monotonic()
        command_type = type(commands[0])
        if step := _MAINTENANCE_STEP_DESCRIPTIONS.get(command_type):
            is_repeated = command_type in self._maintenance_errors
            problem = self._maintenance_errors[command_type] = (
                f"{MAINTENANCE_FAILURE_PREFIX}{step}: {problem}"
            )
            # A step that keeps failing does not count as an outage. If there is one, the next
            # heartbeat fails too, and reports it.
            if is_repeated:
                logger.warning("%s: %s", self._name, problem)
                return
        if not self._failing_commands:
            self._outage_started_at = self._logged_at = now
            logger.warning("%s: database call failed, retrying: %s", self._name, problem)
        elif now - self._logged_at >= _OUTAGE_LOG_INTERVAL_SECONDS:
            self._logged_at = now
            logger.warning(
                "%s: no working database for %s, retrying: %s",
                self._name,
                self._format_outage_duration(),
                problem,
            )
        self._is_clean_since_heartbeat = False
        self._failing_commands.update(type(command) for command in commands)
        self._problem = problem

    def _format_outage_duration(self) -> str:
        return format_exact_duration(
            timedelta(seconds=round(self._clock.monotonic() - self._outage_started_at))
        )

    def log_clock_shift(self, shift: timedelta) -> None:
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
        elif self._failing_commands:
            health = PumpHealth.DEGRADED
        now = self._clock.monotonic()
        seconds = max(now - self._rate_window_started_at, _MIN_RATE_WINDOW_SECONDS)
        status = PumpStatus(
            health=health,
            executing=executing,
            abandoned=abandoned,
            succeeded=self._succeeded_count,
            failed=self._failed_count,
            memory_bytes=max(memory_bytes(), self.largest_job_process_bytes),
            call_rate=self._call_count / seconds,
            call_share=self._call_seconds / seconds,
            hint_rate=self._hint_count / seconds,
            problem=self._problem or "; ".join(self._maintenance_errors.values()),
        )
        self._rate_window_started_at = now
        self._call_count = 0
        self._hint_count = 0
        self._call_seconds = 0.0
        return status
