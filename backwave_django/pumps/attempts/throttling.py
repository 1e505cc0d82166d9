"""``ctx.throttle``, which makes a running job wait until a rate limit allows its next call.

Under an average rate the job waits for tokens, and under a strict rate for a permit. A
``ThrottleWait`` from ``core.limits.throttle_waits`` decides each *step* of such a wait: to sleep,
or to ask the store. This module carries the steps out.
"""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext
from datetime import datetime, timedelta

from asgiref.sync import sync_to_async
from django.utils.asyncio import async_unsafe
from msgspec import Struct

from backwave_django.core.limits.keys import LimitTable, resolve_limit
from backwave_django.core.limits.permits import LEAD_TIME
from backwave_django.core.limits.throttle_waits import (
    MAX_TIME_WITHOUT_WAIT,
    CallWait,
    ThrottleWait,
    TokenWait,
    check_throttle,
    compute_max_hold,
    list_strict_keys,
)
from backwave_django.core.limits.throttling import Clearance, RateRequest, TokenRequest
from backwave_django.core.signals import Cancelled
from backwave_django.jobs.declare.registry import declared_limits
from backwave_django.pumps.attempts.spending import (
    TokenSpender,
    find_limit_key,
    refuse_transaction_on_sqlite,
)
from backwave_django.switch_interval import short_switch_interval
lazy from backwave_django.pumps.attempts.assignment import Assignment
lazy from backwave_django.pumps.clock import Clock


class _Turn(Struct):
    """One thread's or task's wait for one rate. ``amount`` is the number of tokens, if given."""

    key: str
    amount: int | None
    is_strict: bool
    began_at: datetime
    has_slept: bool = False


class AttemptThrottle:
    """The waits of one attempt for its rates. Any of the attempt's threads and tasks may use it.

    They wait in turn for each key, so that a job with many of them does not shut out other jobs.
    """

    def __init__(self, assignment: Assignment, spender: TokenSpender, clock: Clock) -> None:
        self._assignment = assignment
        self._signals = assignment.signals
        self._spender = spender
        self._clock = clock
        self._declared = declared_limits().limits
        self._thread_locks: dict[str, threading.Lock] = {}
        self._task_locks: dict[tuple[str, asyncio.AbstractEventLoop], asyncio.Lock] = {}
        #: The strict keys for which the attempt has already begun a wait; see ``_begin_wait``.
        self._first_calls: dict[str, object] = {}
        #: Why a sleep was cut short. The waits of the attempt's other threads and tasks then end
        #: too, before they take any tokens.
        self._stop_reason = ""

    @async_unsafe
    def wait(self, limit: object, amount: int | None) -> None:
        """Wait until the job's key under ``limit`` allows a call; see ``JobContext.throttle``."""
        first_turn = self._begin_first_turn(limit, amount)
        refuse_transaction_on_sqlite("throttle")
        for turn in self._iter_turns(first_turn):
            with self._thread_locks.setdefault(turn.key, threading.Lock()):
                for wait, step in self._iter_steps(turn):
                    if isinstance(step, timedelta):
                        self._sleep(wait, step)
                    else:
                        wait.record(self._ask(step), now=self._clock.now())

    async def await_(self, limit: object, amount: int | None) -> None:
        """``wait`` for async jobs. Other tasks run meanwhile."""
        loop = asyncio.get_running_loop()
        for turn in self._iter_turns(self._begin_first_turn(limit, amount)):
            async with self._task_locks.setdefault((turn.key, loop), asyncio.Lock()):
                for wait, step in self._iter_steps(turn):
                    if isinstance(step, timedelta):
                        await self._asleep(wait, step)
                    else:
                        wait.record(await sync_to_async(self._ask)(step), now=self._clock.now())

    def _begin_first_turn(self, limit: object, amount: int | None) -> _Turn | None:
        """Return the turn for the job's key under ``limit``, or ``None`` if it has no such key."""
        name, key = find_limit_key(self._assignment.job, limit)
        declared = resolve_limit(key or name, chosen=LimitTable(), declared=self._declared)
        rate = check_throttle(name, declared.limit, amount)
        if key is None:
            return None
        return _Turn(key, amount, is_strict=rate.strict, began_at=self._clock.now())

    def _iter_turns(self, first: _Turn | None) -> Iterator[_Turn]:
        """Yield ``first``. If that has waited for tokens, also yield a turn for each strict key.

        Any permit that the job had under those keys may have expired during the wait.
        """
        if first is None:
            return
        yield first
        has_waited = first.has_slept or self._clock.now() - first.began_at > MAX_TIME_WITHOUT_WAIT
        if has_waited and not first.is_strict:
            for key in list_strict_keys(self._assignment.job.limit_key, self._declared):
                yield _Turn(key, None, is_strict=True, began_at=self._clock.now())

    def _iter_steps(self, turn: _Turn) -> Iterator[tuple[ThrottleWait, RateRequest | timedelta]]:
        """Yield each sleep or request of a turn, with the wait that must record the response.

        The caller holds the lock for the turn's key.
        """
        wait = self._begin_wait(turn.key, turn.amount, is_strict=turn.is_strict)
        while (step := self._next_step(wait)) is not None:
            if isinstance(step, timedelta):
                turn.has_slept = True
            yield wait, step

    def _begin_wait(self, key: str, amount: int | None, *, is_strict: bool) -> ThrottleWait:
        job = self._assignment.job
        if not is_strict:
            tokens = 1 if amount is None else amount
            return TokenWait(
                TokenRequest(key=key, amount=tokens, queue=job.queue, declared=self._declared)
            )
        # The attempt's first call may use the permit with which the attempt has started. A thread
        # and a task may get here together, so the atomic ``setdefault`` decides which is first.
        ticket = object()
        is_first = self._first_calls.setdefault(key, ticket) is ticket
        return CallWait(
            job.lease_id,
            key,
            self._declared,
            start=self._spender.get_start_window(self._assignment) if is_first else None,
            delivery=self._spender.delivery,
            now=self._clock.now(),
        )

    def _next_step(self, wait: ThrottleWait) -> RateRequest | timedelta | None:
        if reason := self._signals.cancel_reason:
            raise Cancelled(f"stop requested: {reason}")
        self._raise_if_stopped(self._stop_reason)
        now = self._clock.now()
        return wait.next_step(now=now, max_hold=self._compute_max_hold(now))

    def _compute_max_hold(self, now: datetime) -> timedelta:
        if self._assignment.job.at_most_once and self._signals.stopping:
            return timedelta(0)
        return compute_max_hold(self._assignment.compute_time_left(now))

    def _sleep(self, wait: ThrottleWait, duration: timedelta) -> None:
        seconds = duration.total_seconds()
        with _wake_on_time(duration):
            reason = self._signals.wait(seconds, until_shutdown=self._skips_hold_at_shutdown(wait))
        self._raise_if_stopped(reason)

    async def _asleep(self, wait: ThrottleWait, duration: timedelta) -> None:
        until_shutdown = self._skips_hold_at_shutdown(wait)
        with _wake_on_time(duration):
            reason = await self._signals.asleep(
                duration.total_seconds(), until_shutdown=until_shutdown
            )
        self._raise_if_stopped(reason)

    def _skips_hold_at_shutdown(self, wait: ThrottleWait) -> bool:
        """Return whether the job waits for a hold, and would be dead-lettered if it had to stop."""
        return wait.is_held and self._assignment.job.at_most_once

    def _raise_if_stopped(self, reason: str) -> None:
        if reason:
            self._stop_reason = reason
            raise Cancelled(reason)

    def _ask(self, request: RateRequest) -> Clearance:
        refuse_transaction_on_sqlite("throttle")
        clearance = self._spender.commit(request, self._signals)
        assert clearance is not None, "only a plain expense gets no answer"
        return clearance


def _wake_on_time(duration: timedelta) -> AbstractContextManager[object]:
    """Return a context in which a sleep that may be for a permit gets the GIL back in time.

    A permit is valid only for a moment, and is granted less than ``2 * LEAD_TIME`` before that. A
    longer sleep is therefore for something else, and need not slow down CPU-bound jobs.
    """
    return short_switch_interval if duration <= 2 * LEAD_TIME else nullcontext()
