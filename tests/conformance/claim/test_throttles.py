"""The calls and tokens of running jobs."""

from copy import replace
from datetime import timedelta

import pytest

from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits.keys import LimitSpec
from backwave_django.core.limits.permits import PermitApplication, PermitRequest, StrictRate
from backwave_django.core.limits.rates import Rate
from backwave_django.core.limits.spending import Expense
from backwave_django.core.limits.throttling import CallRequest, TokenRequest
from tests.support.builders import (
    ACTOR,
    MINUTE,
    SECOND,
    T0,
    claim_request,
    make_declared_limits,
    new_job,
    uid,
)

pytestmark = pytest.mark.usefixtures("clock")

MARGIN = timedelta(milliseconds=250)
CARRIER = replace(Rate.parse("2/minute strict"), margin=MARGIN)
#: With the 3 % that each strict rate adds.
WINDOW = 1.03 * MINUTE + MARGIN
CODE = make_declared_limits(
    {"carrier": LimitSpec(8, CARRIER), "llm": LimitSpec(8, Rate.parse("100/second"))}
)


def ask(store, *requests):
    answers = store.try_spend(lambda: requests)
    return [answers[request] for request in requests]


def call(**options):
    return CallRequest(lease_id=uid(1), key="carrier", declared=CODE.limits, **options)


def tokens(amount, kind=TokenRequest, **options):
    return kind(key="llm", amount=amount, queue="default", declared=CODE.limits, **options)


def start(store, now):
    application = PermitApplication(uid(2), (StrictRate("carrier", CARRIER),), admitted_at=now)
    return store.grant_permits(PermitRequest(applications=(application,)), now=now).permits


def test_calls_and_starts_share_a_strict_rate_and_count_for_its_margin_too(store, clock):
    assert start(store, T0)
    assert [each.is_counted for each in ask(store, call(), call())] == [True, False]
    assert not start(store, T0)
    clock.now = T0 + WINDOW - SECOND / 10
    (later,) = ask(store, call())
    assert (later.is_counted, later.ready_at) == (True, T0 + WINDOW)


def test_claims_count_the_margin(store):
    store.enqueue([new_job(number, limit_key="carrier") for number in (1, 2, 3)])
    assert len(store.claim(claim_request(declared=CODE), now=T0).jobs) == 2
    assert store.claim(claim_request(declared=CODE), now=T0).next_due == T0 + WINDOW


def test_unused_permit_makes_room_for_the_call_that_replaces_it(store, clock):
    (first,), (_second,) = ask(store, call()), ask(store, call())
    clock.now += SECOND
    answers = ask(store, call(unused=first.permit), call())
    assert [each.is_counted for each in answers] == [True, False]


def test_tokens_are_ready_in_the_order_of_their_requests(store):
    answers = [*ask(store, tokens(100), tokens(1000)), *ask(store, tokens(1))]
    assert [each.ready_at - T0 for each in answers] == [0 * SECOND, 10 * SECOND, 10.01 * SECOND]


def test_requests_for_several_keys_are_answered_each_by_itself(store):
    spent, refused, waiting, called = ask(
        store, tokens(200, Expense), tokens(10**15), tokens(100), call()
    )
    assert (spent, type(refused)) == (None, InvalidOption)
    assert (waiting.ready_at, called.ready_at) == (T0 + 2 * SECOND, T0)


def test_debt_keeps_jobs_from_starting(store):
    store.enqueue([new_job(1, limit_key="llm")])
    ask(store, tokens(1100))
    assert store.claim(claim_request(declared=CODE), now=T0).next_due == T0 + 10.01 * SECOND


@pytest.mark.parametrize("seconds", [0.5, 10])
def test_one_job_starts_after_each_round_of_waiting_jobs(store, clock, seconds):
    store.enqueue([new_job(number, limit_key="llm") for number in (1, 2, 3)])
    ask(store, tokens(100))
    for _ in range(3):
        ask(store, tokens(int(100 * seconds)))
    turn_at = T0 + (seconds + 0.01) * SECOND
    assert store.claim(claim_request(declared=CODE), now=T0).next_due == turn_at
    clock.now = turn_at
    assert len(store.claim(claim_request(declared=CODE), now=turn_at).jobs) == 1
    assert not store.claim(claim_request(declared=CODE), now=turn_at).jobs
    # The start has cost its token, and no debt was forgiven.
    assert ask(store, tokens(0))[0].ready_at == T0 + (3 * seconds + 0.01) * SECOND


def test_spent_tokens_postpone_the_turn_of_starts(store):
    store.enqueue([new_job(1, limit_key="llm")])
    ask(store, tokens(1100), tokens(500, Expense), tokens(1000))
    assert store.claim(claim_request(declared=CODE), now=T0).next_due == T0 + 15.01 * SECOND


@pytest.mark.parametrize("key", ["carrier", "car*"])
def test_operators_rate_applies_to_calls(store, key):
    store.set_limit(key, rate="3/minute", actor=ACTOR, now=T0)
    answers = ask(store, call(), call(), call(), call())
    assert [each.is_counted for each in answers] == [True, True, True, False]
    assert answers[0].rate == replace(CARRIER, number=3)


@pytest.mark.parametrize(("rate", "seconds"), [("1000/second", 9), ("10/second", 900)])
def test_waiting_tokens_follow_an_operators_rate(store, clock, rate, seconds):
    (first,) = ask(store, tokens(10_100))
    store.set_limit("llm", rate=rate, actor=ACTOR, now=T0)
    clock.now += 10 * SECOND
    (again,) = ask(store, tokens(10_100, counted=first))
    assert again.ready_at == clock.now + seconds * SECOND
    assert ask(store, tokens(0))[0].ready_at == again.ready_at


def test_tokens_wait_until_they_fit_into_an_operators_strict_rate(store, clock):
    store.set_limit("llm", rate="100/second strict", actor=ACTOR, now=T0)
    fits, waits = ask(store, tokens(60), tokens(500))
    assert (fits.ready_at, waits.is_counted, waits.ready_at) == (T0, False, T0 + 1.03 * SECOND)
    clock.now = waits.ready_at
    (counted,) = ask(store, tokens(500))
    assert (counted.is_counted, counted.ready_at) == (True, clock.now)
