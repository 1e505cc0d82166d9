"""The arithmetic of buckets. The conformance tests show it at work in claims."""

from bisect import bisect_right
from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from backwave_django.core.limits import buckets
from backwave_django.core.limits.buckets import RateBucket, StartCounter
from backwave_django.core.limits.capacity import Capacity
from backwave_django.core.limits.keys import LimitSpec
from backwave_django.core.limits.rates import Rate
from tests.support.builders import DAY, HOUR, MINUTE, SECOND, T0

QUOTA = Rate.parse("10000/day strict")


def start_all(rate, demands):
    """Start as many of each demand as the rate allows. Return the starts and the last bucket."""
    bucket, starts = None, []
    for now, wanted in demands:
        bucket = buckets.adapt_bucket_to_rate(rate, bucket, now=now)[0]
        if count := min(wanted, buckets.allowed_starts(rate, bucket, now=now)):
            bucket = buckets.consume_tokens(rate, bucket, count, queue="default", now=now)
            assert len(bucket.starts) <= 105
            starts += [now] * count
    return starts, bucket


def most_in(period, starts):
    return max(bisect_right(starts, at + period) - index for index, at in enumerate(starts))


@given(st.lists(st.tuples(st.integers(0, 700), st.integers(1, 9)), min_size=1, max_size=60))
def test_no_second_has_more_starts_than_a_strict_rate(steps):
    now, demands = T0, []
    for milliseconds, wanted in steps:
        now += timedelta(milliseconds=milliseconds)
        demands.append((now, wanted))
    assert most_in(SECOND, start_all(Rate.parse("7/second strict"), demands)[0]) <= 7


@pytest.mark.parametrize("wanted", [40, 10_000], ids=["just above the rate", "a backlog"])
def test_daily_quota_is_kept_and_used_with_a_small_bucket(wanted):
    starts, _ = start_all(QUOTA, [(T0 + step * 5 * MINUTE, wanted) for step in range(4 * 288)])
    assert most_in(DAY, starts) == 10_000
    assert len(starts) >= 0.95 * 40_000


@pytest.mark.parametrize(
    ("declared", "is_forgetful"),
    [("100/hour", True), ("500/hour", False), ("1000/day", False), ("100/hour strict", False)],
)
def test_declared_rate_forgets_the_starts_beyond_its_number(declared, is_forgetful):
    stored = Rate.parse("1000/day")
    bucket = buckets.consume_tokens(stored, None, 500, queue="default", now=T0)
    capacity = Capacity(LimitSpec(rate=Rate.parse(declared)), T0, bucket=bucket)
    assert capacity.find_rate_with_forgotten_starts() == (stored if is_forgetful else None)


def test_stored_counters_come_back_and_nonsense_reads_as_none():
    starts = (StartCounter(T0, 3), StartCounter(T0 + SECOND / 3, 9_000))
    assert buckets.decode_starts(buckets.encode_starts(starts)) == starts
    assert buckets.encode_starts(()) is None
    assert {buckets.decode_starts(text) for text in (None, "1", "a:b", f"{10**30}:1")} == {()}


def test_longer_period_keeps_the_starts_for_longer():
    _, bucket = start_all(Rate.parse("5/minute strict"), [(T0, 5)])
    adapted, must_save = buckets.adapt_bucket_to_rate(QUOTA, bucket, now=T0)
    assert (adapted.full_at > T0 + DAY, must_save) == (True, True)


@pytest.mark.parametrize("text", ["4/hour", "4/hour strict"])
def test_refund_gives_one_start_back(text):
    rate, now = Rate.parse(text), T0 + 2 * MINUTE
    _, bucket = start_all(rate, [(T0, 1), (now, 3)])
    refunded = buckets.refund_token(rate, bucket, claimed_at=now, now=now)
    assert [buckets.allowed_starts(rate, each, now=now) for each in (bucket, refunded)] == [0, 1]


def test_refund_of_a_start_that_no_longer_counts_changes_nothing():
    _, strict = start_all(QUOTA, [(T0, 1)])
    assert buckets.refund_token(QUOTA, strict, claimed_at=T0 + HOUR, now=T0 + HOUR) == strict
    bucket = RateBucket(T0 + 2 * HOUR)
    assert (
        buckets.refund_token(Rate.parse("4/hour"), bucket, claimed_at=T0, now=T0 + HOUR) == bucket
    )


def test_strict_rate_with_starts_left_is_open_now():
    _, bucket = start_all(QUOTA, [(T0, 1)])
    assert buckets.next_allowed_start(QUOTA, bucket, now=T0 + HOUR) == T0 + HOUR
