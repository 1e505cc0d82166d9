"""The slow minute after a hold for an outage."""

import pytest

from backwave_django.core.limits.holds import HoldRequest
from backwave_django.core.limits.keys import LimitSpec, join_keys
from tests.support.builders import (
    ACTOR,
    MINUTE,
    OTHER_PUMP,
    PUMP,
    T0,
    claim_request,
    failed,
    make_declared_limits,
    new_job,
    succeeded,
)

SECOND = MINUTE / 60
REOPENS = T0 + MINUTE
CODE = make_declared_limits({"vendor": LimitSpec(4)})


def claim(store, now, pump_id=PUMP):
    return store.claim(claim_request(declared=CODE, pump_id=pump_id, limit=4), now=now).jobs


def hold(store, job, *, at=T0, key="vendor", seconds=60, is_outage=True):
    holds = (HoldRequest(key, seconds * SECOND, is_outage),)
    store.report([failed(job, holds=holds)._replace(finished_at=at)], now=at)


def begin_outage(store, *keys, **options):
    limit_key = join_keys(keys or ["vendor"])
    store.enqueue([new_job(number, limit_key=limit_key) for number in range(1, 21)])
    first, *others = claim(store, T0)
    store.report([succeeded(job) for job in others], now=T0)
    hold(store, first, **options)


@pytest.mark.parametrize("keys", [["vendor"], ["vendor", "customer:7"], ["undeclared"]])
def test_jobs_run_one_at_a_time_for_a_minute_after_the_hold(store, keys):
    begin_outage(store, *keys, key=keys[0])
    assert claim(store, REOPENS - SECOND) == ()
    (first,) = claim(store, REOPENS)
    assert claim(store, REOPENS, OTHER_PUMP) == ()
    store.report([succeeded(first)], now=REOPENS)
    (second,) = claim(store, REOPENS + 59 * SECOND, OTHER_PUMP)
    store.report([succeeded(second)], now=REOPENS + 59 * SECOND)
    assert len(claim(store, REOPENS + MINUTE)) == 4


def test_other_hold_ends_at_full_speed(store):
    begin_outage(store, is_outage=False)
    assert len(claim(store, REOPENS)) == 4


def test_each_hold_of_an_outage_has_its_slow_minute(store):
    begin_outage(store)
    for minute in range(1, 4):
        (job,) = claim(store, T0 + minute * MINUTE)
        hold(store, job, at=T0 + minute * MINUTE)


def test_other_hold_does_not_cut_the_slow_minute_short(store):
    begin_outage(store)
    (job,) = claim(store, REOPENS)
    hold(store, job, at=REOPENS, seconds=5, is_outage=False)
    assert len(claim(store, REOPENS + 5 * SECOND)) == 1


def test_limit_of_zero_stays_closed(store):
    begin_outage(store)
    store.set_limit("vendor", number=0, actor=ACTOR, now=T0)
    assert claim(store, REOPENS) == ()


@pytest.mark.parametrize(("seconds", "is_lifted"), [(30, True), (90, True), (120, False)])
def test_lifting_the_hold_ends_the_outage(store, seconds, is_lifted):
    begin_outage(store)
    now = T0 + seconds * SECOND
    assert store.lift_hold("vendor", actor=ACTOR, now=now) is is_lifted
    assert len(claim(store, now)) == 4


@pytest.mark.parametrize("is_outage", [True, False])
def test_lift_makes_the_job_due_that_has_met_the_outage(store, is_outage):
    store.enqueue([new_job(1, limit_key=join_keys(["vendor", "customer:7"]))])
    (job,) = claim(store, T0)
    holds = (HoldRequest("vendor", MINUTE, is_outage),)
    store.report([failed(job, holds=holds, due_at=REOPENS)._replace(finished_at=T0)], now=T0)
    assert store.lift_hold("vendor", actor=ACTOR, now=T0 + SECOND)
    assert len(claim(store, T0 + SECOND)) == is_outage
