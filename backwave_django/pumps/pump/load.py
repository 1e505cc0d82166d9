"""Measures which job types mostly compute, so that ``core.driver.batching`` can limit threads."""

import math
import sys
import time
from typing import Final

from msgspec import Struct

_WINDOW_SECONDS: Final = 0.1
#: Jobs that take no longer on average run best on one thread.
_SHORT_SECONDS: Final = 0.000_5
#: A job under 20 ms counts as computing if it lasts less than 6 times its processor time.
_SMALL_SECONDS: Final = 0.02
_MOST_WAITING: Final = 6
#: A process that uses less of a core gains from more threads.
_BUSY: Final = 0.5
#: Small jobs that hardly wait, like queries to SQLite, run best on one thread too.
_TINY_CPU_SECONDS: Final = 0.005
_HARDLY_WAITING: Final = 1.25
#: A process that uses more cores runs code that releases the GIL.
_PARALLEL: Final = 1.25
#: A type gets more threads for a second if its jobs wait, and the process uses less of a core.
_WHOLE_CORE: Final = 0.75
_RETRY_SECONDS: Final = 1.0
_HAS_GIL: Final = getattr(sys, "_is_gil_enabled", lambda: True)()


class _Attempts(Struct):
    count: int = 0
    seconds: float = 0.0
    cpu_seconds: float = 0.0
    #: Waiting for the GIL looks like any other wait, so the best attempt counts.
    least_waiting: float = math.inf


class LoadMeter:
    """Measures which job types are CPU-bound. It has no lock, so a race may lose a sample."""

    def __init__(self) -> None:
        self._window: dict[str, _Attempts] = {}
        self._began_at, self._used = time.perf_counter(), time.process_time()
        self._threads: dict[str, int] = {}
        self._waited_at: dict[str, float] = {}

    def note(self, wire_name: str, seconds: float, cpu_seconds: float) -> None:
        """Record how long an attempt took, and how much processor time it used."""
        seen = self._window.get(wire_name) or self._window.setdefault(wire_name, _Attempts())
        seen.seconds += seconds
        seen.cpu_seconds += cpu_seconds
        seen.count += 1
        if seconds < _SMALL_SECONDS and seconds < seen.least_waiting * cpu_seconds:
            seen.least_waiting = seconds / cpu_seconds

    def read(self) -> dict[str, int] | None:
        """Return the useful thread count for each CPU-bound job type, or ``None`` if unchanged."""
        now = time.perf_counter()
        if not self._window or now - self._began_at < _WINDOW_SECONDS:
            return None
        used = time.process_time()
        cores = (used - self._used) / (now - self._began_at)
        is_busy = _HAS_GIL and cores >= _BUSY
        window, self._window, self._began_at, self._used = self._window, {}, now, used
        threads = {
            name: count
            for name, count in self._threads.items()
            if name not in window and (is_busy or count == 1)
        }
        for name, seen in tuple(window.items()):
            is_short = seen.seconds < _SHORT_SECONDS * seen.count
            if is_short or self._only_computes(name, seen, cores=cores, now=now):
                threads[name] = 1
            elif is_busy and seen.least_waiting < _MOST_WAITING:
                threads[name] = max(2, math.ceil(seen.least_waiting))
        if threads == self._threads:
            return None
        self._threads = threads
        return threads

    def _only_computes(self, name: str, seen: _Attempts, *, cores: float, now: float) -> bool:
        """Return whether a type's jobs are tiny and hardly wait, so one thread is enough."""
        has_waited = seen.seconds >= _HARDLY_WAITING * seen.cpu_seconds
        if has_waited and self._threads.get(name) == 1 and cores < _WHOLE_CORE:
            self._waited_at[name] = now
        return (
            _HAS_GIL
            and cores < _PARALLEL
            and seen.cpu_seconds < _TINY_CPU_SECONDS * seen.count
            and seen.least_waiting < _HARDLY_WAITING
            and now - self._waited_at.get(name, -math.inf) > _RETRY_SECONDS
        )
