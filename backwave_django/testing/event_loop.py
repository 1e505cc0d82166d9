"""Async jobs in a harness: on one event loop, with their synchronous calls on the test's thread.

A real pump lends an async job threads and connections for its ``sync_to_async`` calls. In a test,
those calls must see the test's transaction, so the test's thread runs them while it waits for the
attempt to end. The methods after ``run`` are what ``SyncCallExecutor`` expects of a pump.
"""

import os
from functools import cache
from queue import SimpleQueue

from backwave_django.core.driver.events import AttemptEnded
from backwave_django.pumps.event_loop.executor import SyncCallExecutor
from backwave_django.pumps.event_loop.loops import EventLoop
from backwave_django.pumps.event_loop.task_groups import AttemptTasks
lazy from backwave_django.pumps.attempts.assignment import Assignment
lazy from backwave_django.pumps.attempts.runner import AttemptRunner


@cache
def _get_shared_event_loop(_process: int) -> EventLoop:
    """Return the event loop that every ``Harness`` of this process uses.

    It is shared, because async clients outlive tests.
    """
    return EventLoop("harness-loop")


class InlineSyncCallRunner:
    """Runs the ``sync_to_async`` calls of async jobs on the test's own thread and connections."""

    def __init__(self) -> None:
        #: What the event loop sends to the test's thread: an executor whenever it has a call to
        #: run, and finally the attempt's end, wrapped in a list.
        self._events: SimpleQueue[SyncCallExecutor | list[AttemptEnded]] = SimpleQueue()

    def new_sync_calls(self) -> SyncCallExecutor:
        """Return the executor for the synchronous calls of one attempt."""
        # This object stands in for both the threads and the connections of a real pump.
        return SyncCallExecutor(self, self)

    def run(self, attempts: AttemptRunner, assignment: Assignment) -> AttemptEnded:
        """Run an async attempt on the event loop, and its synchronous calls on this thread."""

        async def attempt() -> None:
            self._events.put([await attempts.arun(assignment)])

        assignment.is_task = True
        _get_shared_event_loop(os.getpid()).begin(
            [(AttemptTasks(assignment.job, pump=None), attempt)]
        )
        while isinstance(message := self._events.get(), SyncCallExecutor):
            message.run()
            if message.has_queued_calls():
                self._events.put(message)
        return message[0]

    def request_thread(self, sync_calls: SyncCallExecutor) -> None:
        """Queue an attempt's next synchronous call, to run on the test's thread."""
        self._events.put(sync_calls)

    def replace_stuck_thread(self, sync_calls: SyncCallExecutor) -> None:
        """Do nothing.

        A pump would replace a stuck thread, but tests have no timeouts.
        """

    def attach_to_thread(self) -> None:
        """Do nothing when an attempt takes the thread, as it uses the test's connections."""

    def note_error(self, error: BaseException) -> None:
        """Do nothing, because the test keeps its connections."""

    def try_detach_from_thread(self) -> bool:
        """Return true, because the attempt may always leave the test's thread."""
        return True

    def end(self) -> None:
        """Do nothing at the end of an attempt, so the test's connections stay open."""
