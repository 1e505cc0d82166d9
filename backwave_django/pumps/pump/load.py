"""Measures which job types are CPU-bound, so that ``core.driver.short_jobs`` can limit threads.

A job that lasts 3 ms and computes for 1 ms needs three threads to keep a core busy. More threads
would only compete for the GIL. So a type's *thread limit* follows its ratio of wall to CPU time.
"""

import math
import sys
import time
from typing import Final

from msgspec import Struct

_SAMPLE_WINDOW_SECONDS: Final = 0.1
#: Jobs that take no longer on average run best on one thread.
_SINGLE_THREAD_JOB_MAX_SECONDS: Final = 0.000_5
#: A job under 20 ms counts as CPU-bound if it lasts less than 6 times its processor time.
_CPU_BOUND_JOB_MAX_SECONDS: Final = 0.02
_CPU_BOUND_MAX_WALL_TO_CPU_RATIO: Final = 6
#: A process that uses less of a core gains from more threads.
_BUSY_PROCESS_MIN_CORES: Final = 0.5
_HAS_GIL: Final = getattr(sys, "_is_gil_enabled", lambda: True)()


class _AttemptTimings(Struct):
    count: int = 0
    seconds: float = 0.0
    cpu_seconds: float = 0.0
    #: The lowest ratio of any attempt, because waiting for the GIL inflates the others.
    min_wall_to_cpu_ratio: float = math.inf


class LoadMeter:
    """Measures which job types are CPU-bound.

    It has no lock, so a race may lose a sample.
    """

    def __init__(self) -> None:
        self._timings_by_type: dict[str, _AttemptTimings] = {}
        self._window_started_at = time.perf_counter()
        self._cpu_at_window_start = time.process_time()
        self._thread_limits: dict[str, int] = {}

    def record_attempt(self, wire_name: str, seconds: float, cpu_seconds: float) -> None:
        """Record how long an attempt took, and how much processor time it used."""
        timings = self._timings_by_type.get(wire_name) or self._timings_by_type.setdefault(
            wire_name, _AttemptTimings()
        )
        timings.seconds += seconds
        timings.cpu_seconds += cpu_seconds
        timings.count += 1
        # The second test compares ``seconds / cpu_seconds`` with the minimum, without dividing by
        # zero.
        if (
            seconds < _CPU_BOUND_JOB_MAX_SECONDS
            and seconds < timings.min_wall_to_cpu_ratio * cpu_seconds
        ):
            timings.min_wall_to_cpu_ratio = seconds / cpu_seconds

    def changed_thread_limits(self) -> dict[str, int] | None:
        """Return the useful number of threads for each CPU-bound job type.

        Returns ``None`` if nothing has changed since the last call.
        """
        now = time.perf_counter()
        if not self._timings_by_type or now - self._window_started_at < _SAMPLE_WINDOW_SECONDS:
            return None
        cpu_now = time.process_time()
        cores = (cpu_now - self._cpu_at_window_start) / (now - self._window_started_at)
        is_busy = _HAS_GIL and cores >= _BUSY_PROCESS_MIN_CORES
        window, self._timings_by_type = self._timings_by_type, {}
        self._window_started_at = now
        self._cpu_at_window_start = cpu_now
        # A type without attempts in this window keeps its limit while the process is busy. A limit
        # of one thread, which is for the shortest jobs, stays in any case.
        thread_limits = {
            name: count
            for name, count in self._thread_limits.items()
            if name not in window and (is_busy or count == 1)
        }
        for name, timings in tuple(window.items()):
            if timings.seconds < _SINGLE_THREAD_JOB_MAX_SECONDS * timings.count:
                thread_limits[name] = 1
            elif is_busy and timings.min_wall_to_cpu_ratio < _CPU_BOUND_MAX_WALL_TO_CPU_RATIO:
                thread_limits[name] = max(2, math.ceil(timings.min_wall_to_cpu_ratio))
        if thread_limits == self._thread_limits:
            return None
        self._thread_limits = thread_limits
        return thread_limits
