"""Async jobs in a harness: on one event loop, with their synchronous calls on the test's thread."""

from __future__ import annotations

import os
from functools import cache
from queue import SimpleQueue
from typing import TYPE_CHECKING

from backwave_django.pumps.event_loop.errands import Errands
from backwave_django.pumps.event_loop.families import Family
from backwave_django.pumps.event_loop.loops import EventLoop

if TYPE_CHECKING:
    from backwave_django.core.events import AttemptEnded
    from backwave_django.pumps.attempts import Assignment, Attempts


@cache
def _event_loop(_process: int) -> EventLoop:
    """Return the loop of all harnesses, because a client in a module outlives each test."""
    return EventLoop("harness-loop")


class CallingThread:
    """Stands for a pump's threads and connections: the test's own make all synchronous calls."""

    def __init__(self) -> None:
        self._news: SimpleQueue[Errands | list[AttemptEnded]] = SimpleQueue()

    def new_errands(self) -> Errands:
        """Return the executor for the synchronous calls of one attempt."""
        return Errands(self, self)

    def run(self, attempts: Attempts, assignment: Assignment) -> AttemptEnded:
        """Run an attempt on the loop, and make its calls until it has ended."""

        async def attempt() -> None:
            self._news.put([await attempts.arun(assignment)])

        assignment.is_task = True
        _event_loop(os.getpid()).begin([(Family(assignment.job, pump=None), attempt)])
        while isinstance(news := self._news.get(), Errands):
            news.run()
            if news.has_more():
                self._news.put(news)
        return news[0]

    def ask(self, errands: Errands) -> None:
        """Have the next call of an attempt made on the test's thread."""
        self._news.put(errands)

    def replace(self, errands: Errands) -> None:
        """Keep the thread: no timeout applies in a harness."""

    def arrive(self) -> None:
        """Use the test's connections."""

    def leave(self) -> bool:
        """Keep the test's connections, and take the next call of any attempt."""
        return True

    def end(self) -> None:
        """Keep the test's connections."""
