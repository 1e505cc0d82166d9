"""The queue from a pump to its worker threads, which wakes one thread at a time.

A thread that takes an item of work wakes the next thread if there is more. So very short jobs run
one after the other on few threads, and a slow job still does not block them. Waking a thread for
each job took half of a short job's processor time.

A *held-back* item waits until few enough threads run such items; see ``core.driver.short_jobs``.
"""

import time
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from queue import SimpleQueue
from threading import get_ident
from typing import Final

#: If no held-back item begins for this long, the running ones are not short, so all may begin.
#: It is three of Python's switch intervals, so that a mere wait for the GIL does not count.
STALL_SECONDS: Final = 0.015


class WorkQueue[T]:
    """A queue of work for threads. One thread puts items, and many take them in order.

    A *held-back* item waits until few enough threads run such items. There is no lock. In a race,
    one thread too many takes a held-back item, which does no harm.
    """

    def __init__(self) -> None:
        self._unrestricted: deque[T] = deque()
        self._held_back: deque[tuple[T, int]] = deque()
        #: The threads that run a held-back item.
        self._threads_running_held_back: set[int] = set()
        self._last_progress_at = 0.0
        self._wakeups: SimpleQueue[None] = SimpleQueue()
        #: A thread was woken. It resets this flag, and then checks the queue.
        self._wakeup_pending = False

    def put(self, items: Iterable[T], held_back: Iterable[tuple[T, int]] = ()) -> None:
        """Add ``items`` to the queue.

        Each ``held_back`` item comes with the limit on threads for its kind.
        """
        if not self._held_back:
            self._last_progress_at = time.perf_counter()
        self._unrestricted.extend(items)
        self._held_back.extend(held_back)
        self._wake_one_thread()

    def lift_limits_if_stalled(self) -> float | None:
        """Lift the thread limits if held-back items have stalled.

        Returns the seconds until the next check, or ``None`` if no held-back item is waiting.
        """
        if not self._held_back:
            return None
        remaining_seconds = self._last_progress_at + STALL_SECONDS - time.perf_counter()
        if remaining_seconds > 0:
            return remaining_seconds
        self.release()
        return None

    def release(self) -> None:
        """Let threads take all queued items, even those that were waiting under a thread limit."""
        with suppress(IndexError):
            while True:
                self._unrestricted.append(self._held_back.popleft()[0])
        self._threads_running_held_back.clear()
        self._wake_one_thread()

    def take(self, *, seconds: float | None = None) -> T:
        """Wait for the next item and return it. Raises ``queue.Empty`` after ``seconds``."""
        thread_id = get_ident()
        self._threads_running_held_back.discard(thread_id)
        while True:
            # Another thread may take the last item between a check and ``popleft``. So an
            # ``IndexError`` is the one way to learn that there is nothing for this thread.
            try:
                if self._unrestricted:
                    item = self._unrestricted.popleft()
                else:
                    # A variable for the item would keep its job alive while this thread sleeps.
                    thread_limit = self._held_back[0][1]
                    if len(self._threads_running_held_back) >= thread_limit:
                        raise IndexError  # noqa: TRY301 - handled like an empty queue
                    item, _thread_limit = self._held_back.popleft()
                    self._threads_running_held_back.add(thread_id)
                    self._last_progress_at = time.perf_counter()
            except IndexError:
                # An item may have arrived meanwhile, so look again before sleeping.
                if not self._has_available_item():
                    self._wakeups.get(timeout=seconds)
                    self._wakeup_pending = False
                continue
            self._wake_one_thread()
            return item

    def _has_available_item(self) -> bool:
        if self._unrestricted:
            return True
        try:
            _next_item, thread_limit = self._held_back[0]
        except IndexError:
            return False
        return len(self._threads_running_held_back) < thread_limit

    def _wake_one_thread(self) -> None:
        if not self._wakeup_pending and self._has_available_item():
            self._wakeup_pending = True
            self._wakeups.put(None)
