"""The stacks and the log that a pump receives from an attempt's own process."""

from collections.abc import Mapping
from concurrent.futures import Future
from typing import Any

from backwave_django.core.lifecycle.stacks import StackSample
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.sampling import read_dump
from backwave_django.pumps.clock import Clock


class RelayedEvidence:
    """Puts what a process sends where the evidence of any other attempt is. Close it at the end."""

    def __init__(self, assignment: Assignment, clock: Clock) -> None:
        self._assignment = assignment
        self._clock = clock
        self._has_whole_log = False
        self._timeout_stack_sent = assignment.timeout_stack_sent = Future[None]()

    def receive(self, message: Mapping[str, Any]) -> None:
        """Keep any stack or log in a message."""
        assignment = self._assignment
        if frames := message.get("stack"):
            assignment.sample = StackSample(frames, self._clock.now())
        elif frames := message.get("timeout_stack"):
            assignment.timeout_sample = StackSample(frames, self._clock.now(), is_at_timeout=True)
            self._stop_waiting()
        elif log := message.get("whole_log") or message.get("event", {}).get("log"):
            assignment.relayed_log, self._has_whole_log = log, True
        elif "log" in message and not self._has_whole_log:
            assignment.relayed_log = message["log"]

    def receive_dump(self, dump: str) -> None:
        """Keep the stack of an aborted process. One that is stuck in C code has sent no other."""
        if frames := read_dump(self._assignment, dump):
            self._assignment.sample = StackSample(frames, self._clock.now())

    def close(self) -> None:
        """Expect no more messages. The attempt may now run in this process instead."""
        self._stop_waiting()
        self._assignment.timeout_stack_sent = None

    def _stop_waiting(self) -> None:
        if not self._timeout_stack_sent.done():
            self._timeout_stack_sent.set_result(None)
