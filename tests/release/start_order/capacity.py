"""The checker's own model of limits: how many jobs each key lets start.

The guide leaves a store some freedom with rates. So the model gives two numbers: the starts that a
store must allow, and those that it may allow.
"""

import math
from bisect import bisect_right
from collections import Counter
from collections.abc import Mapping
from datetime import timedelta
from typing import NamedTuple

from msgspec.structs import replace

from tests.release.start_order.workloads import POLL_INTERVAL, Job, Limit, Rate

#: Under a backlog, a strict rate allows at least this part of its starts.
STRICT_RATE_MIN_FRACTION = 0.95
#: After a change, a rate may begin with nothing saved up, and this much later.
CHANGED_RATE_APPLIES_AFTER = POLL_INTERVAL

_ROUNDING = 1e-9


class AllowedStarts(NamedTuple):
    """How many more jobs can start under a key. Without a limit, that is infinite."""

    at_least: float
    at_most: float


class TokenBucket:
    """The unused starts of an ordinary rate, which accumulate for up to one period."""

    def __init__(self, rate: Rate, *, saved: float, at: timedelta) -> None:
        self._rate, self._saved, self._at = rate, saved, at

    def starts(self, now: timedelta) -> int:
        return math.floor(self._balance(now) + _ROUNDING)

    def spend(self, now: timedelta) -> None:
        self._saved, self._at = max(self._balance(now) - 1, 0), max(now, self._at)

    def _balance(self, now: timedelta) -> float:
        periods = max((now - self._at) / self._rate.period, 0)
        return min(self._saved + periods * self._rate.starts, self._rate.starts)


class OrdinaryMeter:
    def __init__(self, rate: Rate, *, changed_at: timedelta | None, now: timedelta) -> None:
        self._upper_bucket = TokenBucket(rate, saved=rate.starts, at=now)
        self._lower_bucket = (
            TokenBucket(rate, saved=rate.starts, at=now)
            if changed_at is None
            else TokenBucket(rate, saved=0, at=changed_at + CHANGED_RATE_APPLIES_AFTER)
        )

    def allowed_starts(self, now: timedelta) -> AllowedStarts:
        return AllowedStarts(self._lower_bucket.starts(now), self._upper_bucket.starts(now))

    def count_start(self, now: timedelta) -> None:
        self._lower_bucket.spend(now)
        self._upper_bucket.spend(now)


class StrictMeter:
    def __init__(self, rate: Rate, *, changed_at: timedelta | None) -> None:
        self._rate = rate
        self._changed_at = changed_at
        self._starts: list[timedelta] = []

    def allowed_starts(self, now: timedelta) -> AllowedStarts:
        longest_memory = self._rate.period / STRICT_RATE_MIN_FRACTION
        at_most = self._starts_left_since(now - self._rate.period)
        forgotten = now - longest_memory - CHANGED_RATE_APPLIES_AFTER
        if self._changed_at is not None and self._changed_at > forgotten:
            return AllowedStarts(0, at_most)
        return AllowedStarts(self._starts_left_since(now - longest_memory), at_most)

    def count_start(self, now: timedelta) -> None:
        self._starts.append(now)

    def _starts_left_since(self, since: timedelta) -> int:
        return self._rate.starts - (len(self._starts) - bisect_right(self._starts, since))


class Capacity:
    """The limits, running jobs, rates and holds of all keys."""

    def __init__(self, declared: Mapping[str, Limit]) -> None:
        self._declared = declared
        self._operator_limits: dict[str, Limit] = {}
        self._limits: dict[str, Limit] = {}
        self._rate_changed_at: dict[str, timedelta] = {}
        self._meters: dict[str, OrdinaryMeter | StrictMeter] = {}
        self._running: Counter[str] = Counter()
        self._held_until: dict[str, timedelta] = {}

    def keys_of(self, job: Job) -> tuple[str, ...]:
        """Return a job's keys, and its queue's key if that has a declared limit."""
        queue_key = f"queue:{job.queue}"
        return (*job.keys, queue_key) if queue_key in self._declared else job.keys

    def allowed_starts(self, key: str, now: timedelta) -> AllowedStarts:
        if self.is_held(key, now):
            return AllowedStarts(0, 0)
        number = self._limit(key).number
        slots = math.inf if number is None else number - self._running[key]
        meter = self._meter(key, now)
        by_rate = meter.allowed_starts(now) if meter else AllowedStarts(math.inf, math.inf)
        return AllowedStarts(min(slots, by_rate.at_least), min(slots, by_rate.at_most))

    def is_held(self, key: str, now: timedelta) -> bool:
        return key in self._held_until and now < self._held_until[key]

    def start(self, job: Job, now: timedelta) -> None:
        for key in self.keys_of(job):
            self._running[key] += 1
            if meter := self._meter(key, now):
                meter.count_start(now)

    def end(self, job: Job, now: timedelta) -> None:
        self._running.subtract(self.keys_of(job))
        if job.holds_for:
            key = job.keys[-1]
            self._held_until[key] = max(now + job.holds_for, self._held_until.get(key, now))

    def lift_hold(self, key: str) -> None:
        self._held_until.pop(key, None)

    def set_limit(self, name: str, limit: Limit, now: timedelta) -> None:
        self._operator_limits[name] = limit
        for key, before in list(self._limits.items()):
            self._limits[key] = self._resolve_limit(key)
            if self._limits[key].rate != before.rate:
                self._rate_changed_at[key] = now
                self._meters.pop(key, None)

    def _limit(self, key: str) -> Limit:
        if key not in self._limits:
            self._limits[key] = self._resolve_limit(key)
        return self._limits[key]

    def _resolve_limit(self, key: str) -> Limit:
        names = (key, f"{key.partition(':')[0]}:*")
        sources = (self._operator_limits, self._declared)
        limits = [source[name] for source in sources for name in names if name in source]
        number = next((limit.number for limit in limits if limit.number is not None), None)
        rates = [limit.rate for limit in limits if limit.rate is not None]
        # A rate that overrides a strict one is strict too.
        strict = any(rate.strict for rate in rates)
        return Limit(number, replace(rates[0], strict=strict) if rates else None)

    def _meter(self, key: str, now: timedelta) -> OrdinaryMeter | StrictMeter | None:
        rate = self._limit(key).rate
        if rate and key not in self._meters:
            changed_at = self._rate_changed_at.get(key)
            self._meters[key] = (
                StrictMeter(rate, changed_at=changed_at)
                if rate.strict
                else OrdinaryMeter(rate, changed_at=changed_at, now=now)
            )
        return self._meters.get(key)
