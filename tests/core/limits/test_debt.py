from datetime import UTC, datetime, timedelta

import pytest

from backwave_django.core.limits import buckets
from backwave_django.core.limits.rates import Rate

T0, SECOND = datetime(2026, 11, 2, tzinfo=UTC), timedelta(seconds=1)
RATE = Rate.parse("60/minute")
OWES_600 = buckets.spend_tokens(RATE, None, 660, queue="q", now=T0)


def test_spending_adds_to_what_is_still_owed():
    now = T0 + 100 * SECOND
    bucket = buckets.spend_tokens(RATE, OWES_600, 7, queue="q", now=now)
    assert buckets.count_debt(RATE, bucket, now=now) == 507


@pytest.mark.parametrize("by_operator", [False, True])
@pytest.mark.parametrize(
    ("text", "elapsed", "debt", "must_store"),
    [
        ("60/minute", 100, 500, False),
        ("60/minute", -86_400, 600, True),
        ("6000/minute", 100, 500, True),
        ("10/hour", 100, 500, True),
    ],
)
def test_debt_survives_a_clock_step_and_a_new_rate(text, elapsed, debt, must_store, by_operator):
    rate, now = Rate.parse(text), T0 + elapsed * SECOND
    bucket, is_unsaved = buckets.adapt_bucket_to_rate(
        rate, OWES_600, now=now, by_operator=by_operator
    )
    opens_at = buckets.next_allowed_start(rate, bucket, now=now)
    assert (opens_at, is_unsaved) == (now + (debt + 1) * rate.interval, must_store)
    assert buckets.allowed_starts(rate, bucket, now=opens_at - timedelta.resolution) == 0
    assert buckets.allowed_starts(rate, bucket, now=opens_at) == 1


@pytest.mark.parametrize("calls", [1, 10])
@pytest.mark.parametrize("text", ["666666/second", "999999/second", "700000/minute", "7/minute"])
def test_rate_with_a_rounded_interval_repays_at_its_exact_pace(text, calls):
    rate, bucket = Rate.parse(text), None
    for _ in range(calls):
        bucket = buckets.spend_tokens(rate, bucket, 100 // calls * rate.number, queue="q", now=T0)
    repaid_at = T0 + 99 * rate.period
    assert buckets.count_debt(rate, bucket, now=T0) == 99 * rate.number
    assert buckets.next_allowed_start(rate, bucket, now=T0) == repaid_at + rate.interval
    assert buckets.allowed_starts(rate, bucket, now=repaid_at) == 0
    assert buckets.allowed_starts(rate, bucket, now=repaid_at + rate.interval) == 1


def test_debt_keeps_its_size_between_rates_with_rounded_intervals():
    old, new = Rate.parse("666666/second"), Rate.parse("333333/second")
    owing = buckets.spend_tokens(old, None, 11 * old.number, queue="q", now=T0)
    bucket, _ = buckets.adapt_bucket_to_rate(new, owing, now=T0)
    assert buckets.next_allowed_start(new, bucket, now=T0) == T0 + 20 * SECOND + new.interval
