"""The job's side of ``ctx.throttle``: when it asks the store, sleeps and goes on.

A worker, the harness and the simulator each call ``next_step`` in a loop, and pass the store's
answers to ``record``. ``throttling`` has the store's side.

An answer is a ``Clearance``, which says when the job may go on or must ask again. Under a strict
rate, it comes with a permit.
"""

from abc import ABC, abstractmethod
from datetime import datetime, timedelta
from typing import Final
from uuid import UUID

from msgspec.structs import replace

from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits.keys import LimitSpec, LimitTable, job_limit_keys, resolve_limit
from backwave_django.core.limits.permits import (
    MIN_DELIVERY_TIME,
    CallWindow,
    DeliveryEstimate,
    Permit,
    lengthen_extra_time,
)
from backwave_django.core.limits.rates import MAX_THROTTLE_PERIOD, Rate, is_strict
from backwave_django.core.limits.throttling import (
    MAX_HOLD_WAIT,
    CallRequest,
    Clearance,
    RateRequest,
    TokenRequest,
)

#: A waiting job asks again after this long, in case an operator has changed the rate.
RECHECK_EVERY: Final = timedelta(seconds=30)
#: After a longer sleep for its tokens, a job asks again, in case its key was put on hold meanwhile.
_MAX_SLEEP_WITHOUT_RECHECK: Final = timedelta(seconds=1)
#: A job that takes longer to get its tokens has waited for them even if it has not slept: behind
#: another of its threads or tasks, or for the database.
MAX_TIME_WITHOUT_WAIT: Final = timedelta(milliseconds=100)


def check_throttle(name: str, declared: LimitSpec, amount: int | None) -> Rate:
    """Return the rate that code has ``declared``, or raise ``InvalidOption`` if no job may wait."""
    rate = declared.rate
    if not isinstance(rate, Rate):
        raise InvalidOption("limit", name, "has no rate to wait for: give it a rate=")
    if declared.number is None:
        hint = (
            "needs a concurrency limit, or waiting jobs could fill all slots: give it a number, as "
            f"in Limit({name!r}, 8, rate=...)"
        )
        raise InvalidOption("limit", name, hint)
    if rate.period > MAX_THROTTLE_PERIOD:
        hint = (
            f"has the rate {rate}, but a job waits only under a period of up to 2 minutes: count "
            "a longer quota with a second limit and ctx.spend()"
        )
        raise InvalidOption("limit", name, hint)
    if rate.strict and amount is not None:
        hint = f"the strict rate of {name!r} counts calls: pass no amount, or declare strict=False"
        raise InvalidOption("amount", amount, hint)
    return rate


def list_strict_keys(limit_key: str | None, declared: LimitTable) -> list[str]:
    """Return those of a job's keys whose strict rates it can wait for, the shortest period last.

    If several jobs stop waiting for tokens at the same moment, they make their calls together,
    although these strict rates counted them at different times. So a job that has waited for tokens
    waits for each of these rates once more.
    """
    periods = {}
    for key in job_limit_keys(limit_key):
        rate = resolve_limit(key, chosen=LimitTable(), declared=declared).limit.rate
        if is_strict(rate) and rate.period <= MAX_THROTTLE_PERIOD:
            periods[key] = rate.period
    return sorted(periods, key=lambda key: -periods[key])


def compute_max_hold(time_left: timedelta | None) -> timedelta:
    """Return the longest that a job waits for a hold, if its timeout is ``time_left`` away.

    Half of that time is kept for the call, and for the rest of the job.
    """
    return MAX_HOLD_WAIT if time_left is None else min(time_left / 2, MAX_HOLD_WAIT)


class ThrottleWait(ABC):
    """One call of ``ctx.throttle``."""

    def __init__(self) -> None:
        self._clearance: Clearance | None = None
        self._is_recheck_due = False

    @property
    def is_held(self) -> bool:
        """Whether the last answer makes the job wait for a hold."""
        return self._clearance is not None and self._clearance.held_until is not None

    def next_step(
        self, *, now: datetime, max_hold: timedelta = MAX_HOLD_WAIT
    ) -> RateRequest | timedelta | None:
        """Return a request to send, a time to sleep, or ``None`` if the job may go on at once.

        ``max_hold`` is the longest that the job can now wait for a hold.

        ==========================================  ====================================
        The last answer                             The job
        ==========================================  ====================================
        is missing, or needs a recheck              asks
        has a hold                                  sleeps, and rechecks
        is not ready yet                            sleeps, and rechecks if that is long
        has not counted the call or its tokens      asks again
        has a permit that the job has missed        asks again
        is ready, and has counted them              goes on
        ==========================================  ====================================
        """
        clearance = self._clearance
        if clearance is None or self._is_recheck_due:
            return self._build_request(now, max_hold)
        if clearance.held_until is not None:
            self._is_recheck_due = True
            return min(max(clearance.held_until - now, timedelta(0)), RECHECK_EVERY)
        if now < clearance.ready_at:
            remaining = clearance.ready_at - now
            # A job with a permit rechecks only if its sleep ends before the permit is valid.
            longest = _MAX_SLEEP_WITHOUT_RECHECK if clearance.permit is None else RECHECK_EVERY
            self._is_recheck_due = remaining > longest
            return min(remaining, RECHECK_EVERY)
        has_expired = clearance.permit is not None and now > clearance.permit.window.valid_until
        if has_expired or not clearance.is_counted:
            return self._build_request(now, max_hold)
        return None

    def record(self, clearance: Clearance, *, now: datetime) -> None:  # noqa: ARG002 - A call needs it.
        """Note the answer to the last request, which has arrived ``now``."""
        self._clearance = clearance
        self._is_recheck_due = False

    @abstractmethod
    def _build_request(self, now: datetime, max_hold: timedelta) -> RateRequest: ...


class TokenWait(ThrottleWait):
    """A wait for tokens under an average rate."""

    def __init__(self, request: TokenRequest) -> None:
        super().__init__()
        self._request = request

    def _build_request(self, now: datetime, max_hold: timedelta) -> RateRequest:  # noqa: ARG002 - A call needs it.
        clearance = self._clearance
        if clearance is None or not clearance.is_counted:
            return replace(self._request, max_hold=max_hold)
        # This is a recheck. The request says that the tokens have already been counted.
        return replace(self._request, counted=clearance, max_hold=max_hold)


class CallWait(ThrottleWait):
    """A wait for one call under a strict rate.

    The job's start was already counted as a call. For an attempt's first wait, ``start`` says when
    that permit is valid. The job uses it if it still can, and otherwise trades it for a new one.
    """

    def __init__(
        self,
        lease_id: UUID,
        key: str,
        declared: LimitTable,
        *,
        start: CallWindow | None,
        delivery: DeliveryEstimate,
        now: datetime,
    ) -> None:
        super().__init__()
        # The job will wake a little late, however early its permit arrives.
        self._request = CallRequest(
            lease_id=lease_id, key=key, declared=declared, extra_time=MIN_DELIVERY_TIME
        )
        self._start = start
        self._delivery = delivery
        self._began_at = now

    def next_step(
        self, *, now: datetime, max_hold: timedelta = MAX_HOLD_WAIT
    ) -> RateRequest | timedelta | None:
        """See ``ThrottleWait.next_step``."""
        if self._start is not None and self._start.valid_from <= now <= self._start.valid_until:
            return None
        return super().next_step(now=now, max_hold=max_hold)

    def record(self, clearance: Clearance, *, now: datetime) -> None:
        """See ``ThrottleWait.record``."""
        super().record(clearance, now=now)
        self._delivery.record(now - clearance.clock)

    def _build_request(self, now: datetime, max_hold: timedelta) -> RateRequest:
        """Ask for a permit, and give back the one that the job has not used, if any.

        That is the permit of the last answer, or else that of the job's start. A job that has
        missed a permit asks for more time in which to use the next.
        """
        unused = self._clearance and self._clearance.permit
        extra_time = self._request.extra_time
        if unused:
            extra_time = lengthen_extra_time(extra_time, unused, now=now)
        elif self._start is not None:
            # We don't know exactly when the start was counted, only that it was a little after
            # ``valid_from``. With that time, the store may take an earlier call off the count
            # instead. That is safe, because the call that stays is counted for longer.
            began_at = self._start.valid_from
            unused = Permit(self._start, counted_at=began_at, admitted_at=began_at)
            self._start = None
        self._request = replace(
            self._request,
            unused=unused,
            throttled_for=max(now - self._began_at, timedelta(0)),
            extra_time=extra_time,
            delivery_time=self._delivery.time,
            max_hold=max_hold,
        )
        return self._request
