"""``--processes N``: a parent that keeps N children running."""

from __future__ import annotations

import signal
from dataclasses import dataclass, field
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Final

from backwave_django.logs import SafeLogger
from backwave_django.pumps.children import Child, end_all
from backwave_django.pumps.restarts import Restarts
from backwave_django.pumps.shutdown import (
    ABANDONED,
    DRAINED,
    DYING,
    HALTED,
    StopSignals,
    code_of,
)
from backwave_django.pumps.systemd import ServiceManager

if TYPE_CHECKING:
    from collections.abc import Callable

    from backwave_django.pumps.clock import Clock

logger = SafeLogger("backwave.pump")

MOST_DEATHS: Final = 5
WINDOW_SECONDS: Final = 60.0
_BURIAL_SECONDS: Final = 5.0
_LOOK_SECONDS: Final = 1.0
#: Children say every second that they are alive.
_SILENT_SECONDS: Final = 3.0
#: Ends that a child chose itself: it was told to drain, or had a rule when to stop.
_ORDERLY: Final = frozenset({DRAINED, ABANDONED})


@dataclass(slots=True, eq=False)
class Place:
    """One of the N: the child in it, or when the next one starts."""

    number: int
    child: Child | None = None
    start_at: float | None = 0.0
    deaths: Restarts = field(
        default_factory=lambda: Restarts(most=MOST_DEATHS, window_seconds=WINDOW_SECONDS)
    )

    def died(self, *, at: float) -> bool:
        """Note a death; return whether there were too many within a minute."""
        wait = self.deaths.wait_after(at=at)
        self.start_at = None if wait is None else at + wait
        return wait is None


class Parent:
    """Starts children, starts dead ones anew, passes signals on.

    ``bury`` gets the pid of a child that did not end by itself, on a thread that may take long.
    """

    def __init__(self, *, processes: int, clock: Clock, bury: Callable[[int], object]) -> None:
        self._clock = clock
        self._manager = ServiceManager()
        self._bury = bury
        self._dead: list[Child] = []
        self._places = [Place(number) for number in range(1, processes + 1)]
        self._news: SimpleQueue[Child | int] = SimpleQueue()
        self._draining = False
        self._codes: list[int] = []

    def run(self, *, ends_process: bool = False) -> int:
        """Run until all children have ended for good; return the exit code.

        With ``ends_process`` no signal is heard after that: the caller ends with this code.
        """
        put = self._news.put
        with StopSignals(first=put, again=put, ends_process=ends_process):
            while True:
                self._start_due()
                self._tell_manager()
                if not any(place.child or place.start_at is not None for place in self._places):
                    for child in self._dead:
                        child.join(seconds=_BURIAL_SECONDS)
                    return self._exit_code()
                news = self._next_news()
                if isinstance(news, Child):
                    self._ended(news)
                elif news is not None:
                    if self._draining:
                        end_all(self._living())
                        return code_of(news)
                    self._drain()

    def pids(self) -> tuple[int, ...]:
        """Return the ids of the running processes. Safe from any thread."""
        return tuple(child.pid for child in self._living())

    def _tell_manager(self) -> None:
        """Speak for the children: systemd must not hear that all is well while they hang."""
        if all(place.child and place.child.is_ready for place in self._places):
            self._manager.ready()
        if all(child.silent_seconds < _SILENT_SECONDS for child in self._living()):
            self._manager.alive()

    def _start_due(self) -> None:
        for place in self._places:
            if place.start_at is not None and place.start_at <= self._clock.mark():
                place.start_at = None
                place.child = Child(ended=self._over)
                logger.info("started process %d with pid %d", place.number, place.child.pid)

    def _over(self, child: Child) -> None:
        """Called on the child's own thread: its place must not wait for its burial."""
        self._news.put(child)
        if child.announced not in _ORDERLY:
            self._bury(child.pid)

    def _next_news(self) -> Child | int | None:
        starts = [place.start_at for place in self._places if place.start_at is not None]
        waits = [start - self._clock.mark() for start in starts]
        try:
            return self._news.get(timeout=max(0.0, min([_LOOK_SECONDS, *waits])))
        except Empty:
            return None

    def _ended(self, child: Child) -> None:
        place = next(place for place in self._places if place.child is child)
        place.child = None
        code = child.code
        assert code is not None, "an ended child has a code"
        self._dead = [*(each for each in self._dead if each.is_waited_for()), child]
        if child.announced in _ORDERLY or self._draining:
            # Whom the signal met before it could listen had not begun with anything.
            died = DRAINED if code == -signal.SIGTERM else DYING
            self._codes.append(died if child.announced is None else child.announced)
            return
        logger.error("process %d (pid %d) died with exit code %d", place.number, child.pid, code)
        if child.announced == HALTED:  # it has tried often enough
            self._codes.append(HALTED)
            self._drain()
            return
        if place.died(at=self._clock.mark()):
            logger.error("process %d died %d times in a minute", place.number, MOST_DEATHS)
            self._codes.append(DYING)
            self._drain()

    def _drain(self) -> None:
        self._draining = True
        self._manager.stopping()
        for place in self._places:
            place.start_at = None
        for child in self._living():
            child.drain()

    def _living(self) -> tuple[Child, ...]:
        children = [place.child for place in self._places]
        return tuple(child for child in children if child is not None)

    def _exit_code(self) -> int:
        if HALTED in self._codes:
            return HALTED
        if any(code not in _ORDERLY for code in self._codes):
            return DYING
        return ABANDONED if ABANDONED in self._codes else DRAINED
