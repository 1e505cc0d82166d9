"""What a running job asks of a rate, and how the store answers.

Under a strict rate, ``ctx.throttle`` sends a ``CallRequest``. Like the start of a job, that gets a
permit for one call; see ``permits``.

Under an average rate, it sends a ``TokenRequest``. That takes the tokens from the rate's token
bucket at once, even into debt, and the job waits until the debt up to its own tokens is repaid. So
the jobs go in the order in which they have asked, without a queue in the database. ``ctx.spend``
sends a plain ``Expense``, which takes tokens without waiting.

While the key is on hold, nothing is counted, and the job asks again when the hold ends. But a job
keeps its slot while it waits, so a hold that outlasts the request's ``max_hold`` is ignored. The
job's own code then meets the vendor's refusal, and decides how to go on. Ending the attempt for the
job would repeat the work that it has done so far.

``throttle_waits`` has the job's side.
"""

from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits import buckets
from backwave_django.core.limits.buckets import RateBucket
from backwave_django.core.limits.keys import LimitTable
from backwave_django.core.limits.permits import (
    Permit,
    PermitApplication,
    PermitRequest,
    StrictRate,
    grant_permits,
)
from backwave_django.core.limits.rates import Rate
from backwave_django.core.limits.spending import Expense, apply_expense, resolve_readable_limit

#: No job waits for a hold of which more is left.
MAX_HOLD_WAIT: Final = timedelta(minutes=2)


class Clearance(NamedTuple):
    """The answer to a ``ctx.throttle``, given under ``rate`` at the database's time ``clock``.

    If the call or its tokens are counted, the job may go on at ``ready_at``, under a strict rate
    only within its ``permit``. Otherwise it is to ask again at ``ready_at``. With
    ``held_until``, it must first wait until then, and ask again in either case.
    """

    clock: datetime
    rate: Rate
    ready_at: datetime
    is_counted: bool
    permit: Permit | None = None
    held_until: datetime | None = None


class CallRequest(Struct, frozen=True, kw_only=True, eq=False):
    """A request for one call under a key that declares a strict rate.

    It gives back the ``unused`` permit. ``max_hold`` is the longest that the job can wait for a
    hold, and the other durations are as in a ``PermitRequest``.
    """

    lease_id: UUID
    key: str
    declared: LimitTable
    unused: Permit | None = None
    throttled_for: timedelta = timedelta(0)
    extra_time: timedelta = timedelta(0)
    delivery_time: timedelta = timedelta(0)
    max_hold: timedelta = MAX_HOLD_WAIT

    @property
    def bucket_key(self) -> str:
        """The key of the bucket that counts the call."""
        return buckets.call_bucket_key(self.key)


class TokenRequest(Expense, frozen=True, kw_only=True, eq=False):
    """An expense whose job waits until it is repaid.

    If its tokens are ``counted`` already, it only asks whether the rate has changed.
    ``max_hold`` is as in a ``CallRequest``.
    """

    counted: Clearance | None = None
    max_hold: timedelta = MAX_HOLD_WAIT


type RateRequest = Expense | CallRequest
#: A plain ``Expense`` that was counted gets ``None``.
type RateAnswer = Clearance | InvalidOption | None


def prepare_retry(request: RateRequest) -> RateRequest:
    """Return what to send in place of a request that may have been committed.

    Counting twice only costs throughput, but giving back twice would exceed the rate.
    """
    return replace(request, unused=None) if isinstance(request, CallRequest) else request


def answer_requests(
    requests: Iterable[RateRequest],
    stored: Mapping[str, RateBucket],
    *,
    chosen: LimitTable,
    holds: Mapping[str, datetime] = frozendict(),
    now: datetime,
) -> tuple[dict[RateRequest, RateAnswer], dict[str, RateBucket]]:
    """Answer requests in order, by the ``stored`` buckets. Also return the changed ones.

    ``chosen`` are the operators' limits. ``holds`` has the end of each key's last hold.
    """
    answers: dict[RateRequest, RateAnswer] = {}
    changed: dict[str, RateBucket] = {}
    for request in requests:
        key = request.bucket_key
        before = changed.get(key) or stored.get(key)
        try:
            answers[request], after = _answer(
                request, before, chosen=chosen, held_until=holds.get(request.key, now), now=now
            )
        except InvalidOption as error:
            answers[request] = error
            continue
        if after is not None:
            changed[key] = after
    return answers, changed


def _answer(
    request: RateRequest,
    bucket: RateBucket | None,
    *,
    chosen: LimitTable,
    held_until: datetime,
    now: datetime,
) -> tuple[Clearance | None, RateBucket | None]:
    """Return the answer to a request, and the bucket if it has changed."""
    if not isinstance(request, CallRequest | TokenRequest):
        return None, apply_expense(request, bucket, chosen=chosen, now=now)
    effective = resolve_readable_limit(request.key, chosen=chosen, declared=request.declared)
    rate = effective.limit.rate
    assert isinstance(rate, Rate), "the job has checked that its code declares a rate"
    if now < held_until <= now + request.max_hold:
        return _wait_for_hold(request, rate, until=held_until, now=now), None
    if isinstance(request, CallRequest):
        return _permit_call(request, rate, bucket, now=now)
    return _take_tokens(
        request, rate, bucket, chosen=chosen, by_operator=effective.is_rate_by_operator, now=now
    )


def _take_tokens(
    request: TokenRequest,
    rate: Rate,
    stored: RateBucket | None,
    *,
    chosen: LimitTable,
    by_operator: bool,
    now: datetime,
) -> tuple[Clearance, RateBucket | None]:
    """Return when the job may use its tokens, and the bucket if it has changed.

    The ``stored`` bucket may have been written under another rate, so it is first adapted to
    ``rate``. That may have to be saved even if no tokens are taken.
    """
    adapted, must_save = buckets.adapt_bucket_to_rate(
        rate, stored, now=now, by_operator=by_operator
    )
    if clearance := _answer_without_counting(request, rate, adapted, now=now):
        return clearance, adapted if must_save else None
    charged = apply_expense(request, stored, chosen=chosen, now=now)
    if charged is None:  # The amount is zero.
        return _clear_when_repaid(rate, adapted, now=now), adapted if must_save else None
    # Running jobs could keep the bucket in debt forever, so new jobs get a turn to start anyway.
    charged = buckets.keep_turn_of_starts(rate, adapted, charged, now=now)
    return _clear_when_repaid(rate, charged, now=now), charged


def _answer_without_counting(
    request: TokenRequest, rate: Rate, bucket: RateBucket | None, *, now: datetime
) -> Clearance | None:
    """Return the answer if the tokens are counted already, or cannot be counted yet."""
    if request.counted is not None:
        return _follow_rate(request.counted, rate, bucket, now=now)
    if not rate.strict:
        return None
    # An operator has made the rate strict, and a strict rate cannot be in debt. So the job waits
    # until its tokens fit, which is when at most ``others`` are counted. That is just when a rate
    # of ``others + 1`` would allow its next start. Smaller amounts may overtake the job.
    others = rate.number - min(request.amount, rate.number)
    fits_at = buckets.next_allowed_start(replace(rate, number=others + 1), bucket, now=now)
    return Clearance(now, rate, fits_at, is_counted=False) if fits_at > now else None


def _clear_when_repaid(rate: Rate, bucket: RateBucket | None, *, now: datetime) -> Clearance:
    """Return the answer for tokens that ``bucket`` has just counted."""
    return Clearance(now, rate, buckets.debt_repaid_at(rate, bucket, now=now), is_counted=True)


def _wait_for_hold(
    request: CallRequest | TokenRequest, rate: Rate, *, until: datetime, now: datetime
) -> Clearance:
    """Return the answer under a hold. Tokens that are counted already stay so."""
    if isinstance(request, TokenRequest) and (counted := request.counted) is not None:
        return counted._replace(clock=now, held_until=until)
    return Clearance(now, rate, until, is_counted=False, held_until=until)


def _permit_call(
    request: CallRequest, rate: Rate, bucket: RateBucket | None, *, now: datetime
) -> tuple[Clearance, RateBucket | None]:
    """Ask for one permit, as the start of a job does. Return the answer, and any changed bucket."""
    application = PermitApplication(
        request.lease_id,
        (StrictRate(request.key, rate),),
        admitted_at=now,
        missed=request.unused,
        extra_time=request.extra_time,
        throttled_for=request.throttled_for,
    )
    result, changed = grant_permits(
        PermitRequest(applications=(application,), delivery_time=request.delivery_time),
        {} if bucket is None else {request.bucket_key: bucket},
        now=now,
        clock=now,
    )
    if permit := result.permits.get(request.lease_id):
        clearance = Clearance(now, rate, permit.window.valid_from, is_counted=True, permit=permit)
    else:
        clearance = Clearance(now, rate, result.retry_at[request.lease_id], is_counted=False)
    return clearance, changed.get(request.bucket_key)


def _follow_rate(
    counted: Clearance, rate: Rate, bucket: RateBucket | None, *, now: datetime
) -> Clearance:
    """Return when ``rate`` repays the tokens that a job is still waiting for.

    The rate may have changed since they were ``counted``. So the rest of the wait is converted into
    tokens at the old rate, and back into a time at the current one.
    """
    owed = buckets.tokens_repaid_in(counted.rate, max(counted.ready_at - now, timedelta(0)))
    ready_at = now + buckets.time_to_repay(rate, owed)
    if not rate.strict:
        # The bucket may have followed a faster rate for a while, or the clock was set back.
        ready_at = min(ready_at, buckets.debt_repaid_at(rate, bucket, now=now))
    return Clearance(now, rate, ready_at, is_counted=True)
