"""The queue from a pump to its worker threads, which wakes one thread at a time.

A thread that takes a piece of work wakes the next thread if there is more. So very short jobs run
one after the other on few threads, and a slow job still does not block them. Waking a thread for
each job took half of a short job's processor time.

A *held-back* piece waits until few enough threads run such pieces; see ``core.driver.batching``.
"""

import time
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from queue import SimpleQueue
from threading import get_ident
from typing import Final, Generic, TypeVar

T = TypeVar("T")

#: If no held-back piece begins for this long, the running ones are not short, so all may begin.
STALL_SECONDS: Final = 0.015


class WorkQueue(Generic[T]):
    """Pieces of work in their order. One thread puts them, many take them.

    There is no lock. In a race, one more thread takes a held-back piece, which does no harm.
    """

    def __init__(self) -> None:
        self._free: deque[T] = deque()
        self._held_back: deque[tuple[T, int]] = deque()
        #: The threads that run a held-back piece.
        self._busy: set[int] = set()
        self._moved_at = 0.0
        self._wakeups: SimpleQueue[None] = SimpleQueue()
        #: A thread was woken. It resets this flag, and then checks the queue.
        self._wakeup_pending = False

    def put(self, pieces: Iterable[T], held_back: Iterable[tuple[T, int]] = ()) -> None:
        """Add pieces. Each of ``held_back`` comes with how many threads may run such pieces."""
        if not self._held_back:
            self._moved_at = time.perf_counter()
        self._free.extend(pieces)
        self._held_back.extend(held_back)
        self._wake_one()

    def watch(self) -> float | None:
        """Let all held-back pieces begin if they are stuck. Return when to look again, if ever."""
        if not self._held_back:
            return None
        left = self._moved_at + STALL_SECONDS - time.perf_counter()
        if left > 0:
            return left
        self.release()
        return None

    def release(self) -> None:
        """Let all held-back pieces begin."""
        with suppress(IndexError):
            while True:
                self._free.append(self._held_back.popleft()[0])
        self._busy.clear()
        self._wake_one()

    def take(self, *, seconds: float | None = None) -> T:
        """Wait for the next one. Raises ``queue.Empty`` when ``seconds`` are over."""
        me = get_ident()
        self._busy.discard(me)
        while True:
            try:
                if self._free or len(self._busy) >= self._held_back[0][1]:
                    piece = self._free.popleft()
                else:
                    piece, _ = self._held_back.popleft()
                    self._busy.add(me)
                    self._moved_at = time.perf_counter()
            except IndexError:
                if not self._has_work():
                    self._wakeups.get(timeout=seconds)
                    self._wakeup_pending = False
                continue
            self._wake_one()
            return piece

    def _has_work(self) -> bool:
        try:
            return bool(self._free) or len(self._busy) < self._held_back[0][1]
        except IndexError:
            return False

    def _wake_one(self) -> None:
        if not self._wakeup_pending and self._has_work():
            self._wakeup_pending = True
            self._wakeups.put(None)
