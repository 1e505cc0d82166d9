"""The queue through which other threads send events to a pump."""

import sys
from collections import deque
from queue import Empty, SimpleQueue
from typing import Final

from backwave_django.core.driver.events import Event

#: No inbox ever holds as many events.
_NEVER: Final = sys.maxsize


class Inbox:
    """The queue of events that other threads send to one pump, which takes them in order.

    ``put`` and ``put_quietly`` never block, and ``put`` may be called from a signal handler.
    ``put`` always wakes the pump. ``put_quietly`` wakes it only once the inbox holds the number of
    events that it waits for. Waking the pump for each short job would take most of its time.
    """

    def __init__(self) -> None:
        self._events: deque[Event] = deque()
        self._wakeups: SimpleQueue[None] = SimpleQueue()
        self._wanted = _NEVER

    def put(self, event: Event) -> None:
        """Add an event, and wake the pump."""
        self._events.append(event)
        self._wakeups.put(None)

    def put_quietly(self, event: Event) -> None:
        """Add an event, but wake the pump only once it has as many as ``sleep`` asked for."""
        self._events.append(event)
        if len(self._events) >= self._wanted:
            self._wanted = _NEVER
            self._wakeups.put(None)

    def take(self) -> list[Event]:
        """Remove and return all events, without waiting."""
        get = self._events.popleft
        return [get() for _ in range(len(self._events))]

    def wait(self, *, seconds: float) -> list[Event]:
        """Wait for an event, and return all events. The list may be empty after the timeout."""
        self.sleep(seconds=seconds, at_least=1)
        return self.take()

    def sleep(self, *, seconds: float, at_least: int) -> bool:
        """Wait for a ``put``, or until ``at_least`` events are queued. Return false on timeout."""
        # Set this before checking the length, so that any later event wakes the pump.
        self._wanted = at_least
        is_woken = len(self._events) >= at_least or self._wait_for_wakeup(seconds)
        self._wanted = _NEVER
        return is_woken

    def _wait_for_wakeup(self, seconds: float) -> bool:
        try:
            self._wakeups.get(timeout=seconds)
        except Empty:
            return False
        while not self._wakeups.empty():
            self._wakeups.get()
        return True
