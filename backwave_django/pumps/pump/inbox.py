"""The queue through which other threads send events to a pump."""

import sys
from collections import deque
from queue import Empty, SimpleQueue
from typing import Final

from backwave_django.core.driver.events import Event

#: No inbox ever holds as many events.
_UNREACHABLE_EVENT_COUNT: Final = sys.maxsize


class Inbox:
    """The queue of events that other threads send to one pump, which takes them in order.

    ``put`` and ``put_with_deferred_wakeup`` never block, and ``put`` may be called from a signal
    handler. ``put`` always wakes the pump. ``put_with_deferred_wakeup`` wakes it only once the
    inbox holds the number of events that it waits for. Waking the pump for each short job would
    take most of its time.
    """

    def __init__(self) -> None:
        self._events: deque[Event] = deque()
        self._wakeups: SimpleQueue[None] = SimpleQueue()
        self._wake_threshold = _UNREACHABLE_EVENT_COUNT

    def put(self, event: Event) -> None:
        """Add an event, and wake the pump."""
        self._events.append(event)
        self._wakeups.put(None)

    def put_with_deferred_wakeup(self, event: Event) -> None:
        """Add an event, but wake the pump only once it has as many as it waits for."""
        self._events.append(event)
        if len(self._events) >= self._wake_threshold:
            self._wake_threshold = _UNREACHABLE_EVENT_COUNT
            self._wakeups.put(None)

    def take(self) -> list[Event]:
        """Remove and return all events, without waiting."""
        get = self._events.popleft
        return [get() for _ in range(len(self._events))]

    def peek(self) -> list[Event]:
        """Return all events without removing them. Safe from any thread."""
        return list(self._events)

    def wait(self, *, seconds: float) -> list[Event]:
        """Wait for an event, and return all queued events.

        After the timeout, the list may be empty.
        """
        self.sleep(seconds=seconds, at_least=1)
        return self.take()

    def sleep(self, *, seconds: float, at_least: int) -> bool:
        """Wait for a ``put``, or until ``at_least`` events are queued.

        Returns false on timeout.
        """
        # Set this before checking the length, so that any later event wakes the pump.
        self._wake_threshold = at_least
        is_woken = len(self._events) >= at_least or self._wait_for_wakeup(seconds)
        self._wake_threshold = _UNREACHABLE_EVENT_COUNT
        return is_woken

    def _wait_for_wakeup(self, seconds: float) -> bool:
        try:
            self._wakeups.get(timeout=seconds)
        except Empty:
            return False
        while not self._wakeups.empty():
            self._wakeups.get()
        return True
