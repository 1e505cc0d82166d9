"""The stacks and the log that a pump gets from an attempt's own process.

These are the attempt's evidence. This module runs in the pump's process, and copies them into the
attempt's ``Assignment``, where the pump also finds those of attempts that run on its own threads.

Evidence arrives in two ways:

- Messages have samples of the stack. They may also have the whole log when the attempt ends, or is
  asked to stop.
- A file that both processes have open has what must survive a crash. At its start is the *dump*,
  the stacks that ``faulthandler`` writes. At ``JOURNAL_OFFSET`` is the *journal*, to which the
  process writes each line that it logs.
"""

import os
from collections.abc import Mapping
from concurrent.futures import Future
from typing import Any, Final

from backwave_django.core.lifecycle.stacks import StackSample
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.sampling import read_dump
from backwave_django.pumps.clock import Clock
from backwave_django.pumps.joblog import LIVE_TAIL_LINES, join_start_and_end
from backwave_django.pumps.reporting.journal import JournalReader
from backwave_django.pumps.reporting.progress import ProgressBuffer

#: No dump reaches this far. The gap before the journal takes no room on the disk.
JOURNAL_OFFSET: Final = 2**24


class RelayedEvidence:
    """Puts a process's evidence where that of any other attempt is. Close it at the end.

    ``trace`` is the descriptor of the shared file.
    """

    def __init__(
        self, assignment: Assignment, *, clock: Clock, progress: ProgressBuffer, trace: int
    ) -> None:
        self._assignment = assignment
        self._clock = clock
        self._progress = progress
        self._shared_fd = trace
        self._journal = JournalReader(trace, offset=JOURNAL_OFFSET)
        # If the attempt times out, its observers are told only once this future is done, so that
        # they get the stack. Its presence also marks the attempt as running in another process.
        self._timeout_stack_sent = assignment.timeout_stack_sent = Future[None]()

    def receive(self, message: Mapping[str, Any]) -> None:
        """Keep any stack or log in a message."""
        assignment = self._assignment
        if frames := message.get("stack"):
            assignment.sample = StackSample(frames, self._clock.now())
        elif frames := message.get("timeout_stack"):
            assignment.timeout_sample = StackSample(frames, self._clock.now(), is_at_timeout=True)
            self._stop_waiting_for_timeout_stack()
        elif log := message.get("event", {}).get("log"):  # The attempt has ended.
            assignment.relayed_log = log
        elif log := message.get("whole_log"):  # The attempt was asked to stop.
            # Unlike the journal, this has unflushed output too. Reading the journal first ensures
            # that only its later lines replace this log.
            self.read_log()
            assignment.relayed_log = log

    def read_log(self, *, is_final: bool = False) -> None:
        """Keep what the process has logged, and give any new lines to the next heartbeat."""
        log = self._journal.read_if_changed(is_final=is_final)
        if log is None:
            return
        self._assignment.relayed_log = join_start_and_end(log.lines, dropped=log.dropped)
        self._progress.set_log_lines(self._assignment.job.lease_id, log.lines[-LIVE_TAIL_LINES:])

    def read_dump(self) -> str:
        """Return what ``faulthandler`` wrote when the process crashed or was aborted."""
        # The processes share the file's position, and only the dump moves it.
        length = os.lseek(self._shared_fd, 0, os.SEEK_CUR)
        return os.pread(self._shared_fd, length, 0).decode("utf-8", "replace")

    def receive_dump(self, dump: str, *, is_at_timeout: bool) -> None:
        """Keep the stack of an aborted process. One that is stuck in C code has sent no other."""
        if frames := read_dump(self._assignment, dump):
            self._assignment.sample = StackSample(frames, self._clock.now(), is_at_timeout)

    def close(self) -> None:
        """Expect no more messages. The attempt may now run in this process instead."""
        self._stop_waiting_for_timeout_stack()
        self._assignment.timeout_stack_sent = None

    def _stop_waiting_for_timeout_stack(self) -> None:
        """Let the observers of a timeout be notified, with or without the process's stack."""
        if not self._timeout_stack_sent.done():
            self._timeout_stack_sent.set_result(None)
