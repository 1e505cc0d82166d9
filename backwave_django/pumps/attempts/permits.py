"""How an attempt under a strict rate waits for its permit; see ``core.limits.permits``.

While an attempt waits for a permit, ``short_switch_interval`` lets its thread get the GIL before
the permit has expired.
"""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, wait
from functools import cache
from typing import Final

from django.db import connections

from backwave_django.conf import get_config
from backwave_django.core.limits.permits import LEAD_TIME, CallWindow
from backwave_django.core.signals import Released
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.jobs.runtime.function import TimeoutGuard
from backwave_django.pumps.clock import Clock
from backwave_django.switch_interval import short_switch_interval

#: When a job function may be called, or ``None`` if its job is to be released.
type PermitAnswer = Future[CallWindow | None]

#: A pump that has halted gives no answer, so a waiting attempt also watches its signals.
_STOP_CHECK_SECONDS: Final = 0.2


class CallNotPermitted(Released):
    """Raised in place of the call of a job function that has no permit."""


class CallPermit:
    """One attempt's permit. ``ask`` requests a new one from the pump."""

    def __init__(self, ask: Callable[[PermitAnswer], object], signals: AttemptSignals) -> None:
        self._ask = ask
        self._signals = signals
        #: The window of the last permit.
        self.window: CallWindow | None = None
        #: The answer to the last request.
        self.answer: PermitAnswer = Future()
        #: Whether the job function has been called under this permit. Later calls need none.
        self.is_used = False
        #: Whether the permit has expired inside a transaction on SQLite, where the attempt cannot
        #: ask for another. The runner then gets a new one outside it, and begins again.
        self.was_missed = False

    def is_valid(self, clock: Clock) -> bool:
        """Return whether the job function may be called now."""
        window = self.window
        return window is not None and window.valid_from <= clock.now() <= window.valid_until

    def fetch(self) -> CallWindow | None:
        """Ask for a new permit, and return its window, or ``None`` if the job is to be released."""
        with short_switch_interval:
            self._send_request()
            while self._is_waiting():
                wait([self.answer], timeout=_STOP_CHECK_SECONDS)
        return self._read_answer()

    def wait(self, clock: Clock) -> bool:
        """Wait until the job function may be called. Return false if it may not.

        Sleep if the permit's window is still ahead, and ask for a new permit if there is none or it
        has expired. The wait fails if the attempt is asked to stop, or the pump gives no permit.
        """
        while not self.is_valid(clock):
            if seconds := self._seconds_until_valid(clock):
                with short_switch_interval:
                    if self._signals.wait(seconds):
                        return False
            elif not self.fetch():
                return False
        return True

    async def await_(self, clock: Clock) -> bool:
        """``wait`` for async attempts. Other tasks run meanwhile."""
        while not self.is_valid(clock):
            with short_switch_interval:
                if seconds := self._seconds_until_valid(clock):
                    if await self._signals.asleep(seconds):
                        return False
                    continue
                self._send_request()
                answer = asyncio.wrap_future(self.answer)
                while self._is_waiting():
                    await asyncio.wait([answer], timeout=_STOP_CHECK_SECONDS)
            if not self._read_answer():
                return False
        return True

    def _seconds_until_valid(self, clock: Clock) -> float:
        """Return how long to wait for the permit's window, or 0 if another permit is needed."""
        seconds = clock.seconds_until(self.window.valid_from) if self.window else 0.0
        # A permit is granted at most ``LEAD_TIME`` ahead, so a much longer wait cannot be right.
        has_clock_gone_back = seconds > 2 * LEAD_TIME.total_seconds()
        return 0.0 if has_clock_gone_back else seconds

    def _send_request(self) -> None:
        self.answer = Future()
        self.was_missed = False
        self._ask(self.answer)

    def _is_waiting(self) -> bool:
        return not (self.answer.done() or self._signals.cancel_reason)

    def _read_answer(self) -> CallWindow | None:
        """Keep and return the new window, or ``None`` if a stop request came before the answer."""
        self.window = self.answer.result() if self.answer.done() else None
        return self.window


def has_one_writer() -> bool:
    """Return whether the database is SQLite, where a job's transaction blocks the pump's writes."""
    return _is_sqlite(get_config().database)


@cache  # Each attempt would otherwise build a connection object, even if its job needs none.
def _is_sqlite(alias: str) -> bool:
    return connections[alias].vendor == "sqlite"


class PermitGuard:
    """Calls a job function, through the guard ``inner``, only while its permit is valid.

    Create it on the thread whose transaction, if any, encloses the call.
    """

    def __init__(self, permit: CallPermit, inner: TimeoutGuard | None, *, clock: Clock) -> None:
        self._permit = permit
        self._inner = inner
        self._clock = clock
        # On SQLite, the pump cannot write a new permit while the job's transaction is open.
        self._can_ask = not (
            has_one_writer() and connections[get_config().database].in_atomic_block
        )

    def run[T](self, call: Callable[[], T]) -> T:
        """Call ``call()`` on this thread, or raise ``CallNotPermitted``."""
        permit = self._permit
        if not permit.is_used:
            self._use(permit.wait(self._clock) if self._can_ask else permit.is_valid(self._clock))
        return call() if self._inner is None else self._inner.run(call)

    async def arun[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """Await ``call()`` in this task, or raise ``CallNotPermitted``."""
        permit = self._permit
        clock = self._clock
        if not permit.is_used:
            self._use(await permit.await_(clock) if self._can_ask else permit.is_valid(clock))
        return await (call() if self._inner is None else self._inner.arun(call))

    def _use(self, is_permitted: bool) -> None:  # noqa: FBT001 - the result of a check
        """Mark the permit as used, or raise ``CallNotPermitted``."""
        self._permit.is_used = is_permitted
        if not is_permitted:
            self._permit.was_missed = not self._can_ask
            raise CallNotPermitted
