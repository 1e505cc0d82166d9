"""Ends a job's own process that has not ended by itself.

The pump escalates in three steps:

1. It tells the process to halt, so that it cancels its SQL, which would otherwise keep running.
2. It has the process aborted, which makes ``faulthandler`` write the stack, even in C code.
3. It has the process killed.

After a stop request, the first step follows a grace period. Under a hard time limit
(``timeout_mode="kill"``) it follows at once. All steps together then take less than a second,
unless the database is slow to cancel a running statement.

If the job is fetching rows with ``iterator()``, the first step raises a database error in it. So
its ``except`` and ``finally`` blocks can begin to run, and be cut off by the kill. After the kill,
nothing removes the named semaphores of a ``multiprocessing`` pool that uses ``spawn``. On Linux,
they stay as ``/dev/shm/sem.mp-*``, and can be deleted while no program uses ``multiprocessing``.
"""

import math
import os
import signal
import time
from collections.abc import Mapping
from contextlib import suppress
from datetime import timedelta
from typing import Any, Final

from backwave_django.core.driver.commands import CancelReason
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.descendants import find_descendants
from backwave_django.pumps.own_process.process import JobProcess

#: How long a child may continue after a stop request. A shutdown ends 2 s after its request, and a
#: timeout frees the slot and the lease after 5 s at the latest.
_GRACE_SECONDS_BY_REASON: Final = {
    CancelReason.OPERATOR: 5.0,
    CancelReason.TIMEOUT: 3.5,
    CancelReason.DRAIN: 1.0,
    CancelReason.HALT: 1.0,
    CancelReason.LEASE_LOST: 1.0,
}
#: How long a child may take to cancel its SQL before it is killed. It usually answers at once.
_HALT_SECONDS: Final = 0.4
#: How long it may wait for a distant database instead, provided that it keeps its lease meanwhile.
#: An exclusive job does, and so does one at its hard limit, which has had no grace period.
_LONG_HALT_SECONDS: Final = 3.0
#: How long an aborted child may take to write its traceback, after which it dies by itself. On a
#: busy machine, the abort may also arrive late, because the fork server passes it on.
_TRACEBACK_WAIT_SECONDS: Final = 0.5
#: The pump normally announces a timeout, but it is late while it waits for its database. This long
#: after a hard limit, we enforce it without the pump.
_LATE_PUMP_SECONDS: Final = 0.1


class ProcessStopper:
    """Takes the steps for one process. With ``is_hard_limit``, ``timeout`` kills it at once."""

    def __init__(
        self,
        assignment: Assignment,
        process: JobProcess,
        *,
        timeout: timedelta | None,
        is_hard_limit: bool,
    ) -> None:
        self._assignment = assignment
        self._process = process
        self._timeout_seconds = math.inf if timeout is None else timeout.total_seconds()
        self._has_hard_limit = is_hard_limit and timeout is not None
        # These are readings of ``perf_counter``, or infinite while no such step is planned.
        self._timeout_at = math.inf
        self._halt_at = math.inf
        self._abort_at = math.inf
        self._kill_at = math.inf
        self._has_asked_to_halt = False
        #: The pids of the programs that the job has started.
        self._programs: list[int] = []
        #: Whether the hard time limit has passed.
        self.has_reached_hard_limit = False
        #: Whether the process was aborted or killed.
        self.has_used_force = False

    def restart_timeout(self) -> None:
        """Count the job's timeout from now."""
        self._timeout_at = time.perf_counter() + self._timeout_seconds

    def suspend_timeout(self) -> None:
        """Stop counting the timeout while the job waits for its transaction."""
        self._timeout_at = math.inf

    def seconds_until_timeout(self) -> float:
        """Return how much time the job has left, which may be negative or infinite."""
        return self._timeout_at - time.perf_counter()

    @property
    def _hard_limit_at(self) -> float:
        is_pending = self._has_hard_limit and not self.has_reached_hard_limit
        return self._timeout_at + _LATE_PUMP_SECONDS if is_pending else math.inf

    def receive(self, message: Mapping[str, Any]) -> None:
        """Move the abort if a message says how far the process has got with halting."""
        if self.has_used_force:
            return
        if "halted" in message:
            self._abort_at = time.perf_counter()
        elif "cancelling_sql" in message:  # A process sends this only at its hard limit.
            self._abort_at = time.perf_counter() + _LONG_HALT_SECONDS

    def seconds_until_next_step(self) -> float:
        """Return when to call ``take_due_steps`` at the latest, which may be infinity."""
        next_at = min(self._hard_limit_at, self._halt_at, self._abort_at, self._kill_at)
        return max(next_at - time.perf_counter(), 0.0)

    def take_due_steps(self) -> None:
        """Take the steps whose time has come, and plan the next."""
        now = time.perf_counter()
        signals = self._assignment.signals
        if self._has_hard_limit and (signals.timed_out or now >= self._hard_limit_at):
            self._enforce_hard_limit(now)
        if signals.cancel_reason is not None and not self._has_asked_to_halt:
            self._plan_halt(signals.cancel_reason, now)
        if now >= self._halt_at:
            is_exclusive = self._assignment.job.is_exclusive
            self._ask_to_halt(until=now + (_LONG_HALT_SECONDS if is_exclusive else _HALT_SECONDS))
        if now >= self._abort_at:
            self._abort()
        if now >= self._kill_at:
            self._kill_at = math.inf
            self._process.kill()

    def _plan_halt(self, reason: CancelReason, now: float) -> None:
        if self._assignment.committing and reason not in {CancelReason.TIMEOUT, CancelReason.HALT}:
            # The request came too late, because the atomic job has committed. Its ``on_commit``
            # callbacks may go on until its timeout. Plan for that now, because ``cancel_reason``
            # keeps its first value, and will not change to ``TIMEOUT``.
            self._halt_at = self._timeout_at + _GRACE_SECONDS_BY_REASON[CancelReason.TIMEOUT]
        else:
            self._halt_at = min(self._halt_at, now + _GRACE_SECONDS_BY_REASON[reason])

    def _enforce_hard_limit(self, now: float) -> None:
        if self.has_reached_hard_limit:
            return
        self.has_reached_hard_limit = True
        if not self.has_used_force:
            self._ask_to_halt(until=now + _HALT_SECONDS)

    def _ask_to_halt(self, *, until: float) -> None:
        self._process.channel.try_send(halt=True, hard_limit=self.has_reached_hard_limit)
        self._has_asked_to_halt = True
        self._halt_at = math.inf
        self._abort_at = min(self._abort_at, until)

    def _abort(self) -> None:
        self.has_used_force = True
        self._abort_at = math.inf
        if self._has_hard_limit:
            # The fork server kills the process group, but a program may have a group of its own.
            # Such a program can be found only while its parent is alive.
            self._programs = find_descendants(self._process.pid)
        if self.has_reached_hard_limit and self._assignment.timeout_sample is not None:
            # The process has sent its stack, so an abort would add nothing.
            self._process.kill()
        else:
            self._process.abort()
            # Read the clock again, because the search for programs is slow on a busy machine.
            self._kill_at = time.perf_counter() + _TRACEBACK_WAIT_SECONDS

    def kill_programs(self) -> None:
        """Kill the programs of a job with a hard limit, once its process has been killed.

        If they died first, the job might carry on with their partial results.
        """
        for program in self._programs:
            with suppress(OSError):  # It has ended.
                os.kill(program, signal.SIGKILL)
