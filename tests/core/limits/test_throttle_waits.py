"""The steps of ``ctx.throttle``, against the store's decisions."""

from datetime import timedelta

import pytest

from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits.keys import LimitSpec, LimitTable, join_keys
from backwave_django.core.limits.permits import (
    LEAD_TIME,
    CallWindow,
    DeliveryEstimate,
    PermitApplication,
    PermitRequest,
    StrictRate,
    grant_permits,
)
from backwave_django.core.limits.rates import Rate, parse_stored_rate
from backwave_django.core.limits.spending import Expense
from backwave_django.core.limits.throttle_waits import (
    RECHECK_EVERY,
    CallWait,
    TokenWait,
    check_throttle,
    compute_max_hold,
    list_strict_keys,
)
from backwave_django.core.limits.throttling import (
    Clearance,
    TokenRequest,
    answer_requests,
    prepare_retry,
)
from tests.support.builders import SECOND, T0, uid

ONE = Rate.parse("1/second strict")
CODE = LimitTable({"calls": LimitSpec(8, ONE), "llm": LimitSpec(8, Rate.parse("100/second"))})


class Rates:
    """Some buckets, an operator's rates, and the time."""

    def __init__(self):
        self.now, self.buckets, self.chosen, self.requests = T0, {}, {}, []
        self.holds, self.max_hold = {}, compute_max_hold(None)

    def choose(self, key, rate):
        self.chosen[key] = LimitSpec(rate=parse_stored_rate(rate))

    def answer(self, request):
        self.requests.append(request)
        answers, changed = answer_requests(
            [request], self.buckets, chosen=LimitTable(self.chosen), holds=self.holds, now=self.now
        )
        self.buckets |= changed
        return answers[request]

    def step(self, wait):
        """Carry out one step, and return whether the wait goes on."""
        step = wait.next_step(now=self.now, max_hold=self.max_hold)
        if isinstance(step, timedelta):
            self.now += step
        elif step is not None:
            wait.record(self.answer(step), now=self.now)
        return step is not None

    def finish(self, wait):
        """Return the seconds from the beginning to the end of the wait."""
        while self.step(wait):
            continue
        return (self.now - T0).total_seconds()

    def call(self, start=None):
        return CallWait(
            uid(1), "calls", CODE, start=start, delivery=DeliveryEstimate(), now=self.now
        )

    def start(self):
        application = PermitApplication(uid(2), (StrictRate("calls", ONE),), admitted_at=self.now)
        request = PermitRequest(applications=(application,))
        result, changed = grant_permits(request, self.buckets, now=self.now, clock=self.now)
        self.buckets |= changed
        return result.permits[uid(2)].window


@pytest.fixture
def rates():
    return Rates()


def tokens(amount):
    return TokenWait(TokenRequest(key="llm", amount=amount, queue="q", declared=CODE))


@pytest.mark.parametrize(
    ("limit", "amount", "cure"),
    [
        (LimitSpec(8), None, "give it a rate="),
        (LimitSpec(rate=ONE), None, "give it a number"),
        (LimitSpec(8, Rate.parse("9/121 seconds")), None, "a second limit and ctx.spend"),
        (LimitSpec(8, ONE), 1, "pass no amount"),
    ],
)
def test_limit_that_no_job_may_wait_for_is_refused(limit, amount, cure):
    with pytest.raises(InvalidOption, match=cure):
        check_throttle("key", limit, amount)


def test_period_of_two_minutes_is_allowed():
    rate = Rate.parse("9/2 minutes")
    assert check_throttle("key", LimitSpec(8, rate), 5) == rate


def test_first_call_uses_a_start_that_is_still_valid(rates):
    assert (rates.finish(rates.call(rates.start())), rates.requests) == (0, [])


def test_later_first_call_replaces_the_start_and_the_next_one_waits(rates):
    start = rates.start()
    rates.now += SECOND / 2
    assert rates.finish(rates.call(start)) == 0.5
    assert rates.finish(rates.call()) == 0.5 + 0.015 + 1.03


def test_start_that_has_expired_is_not_given_back(rates):
    rates.finish(rates.call())
    assert rates.finish(rates.call(CallWindow(T0 - 9 * SECOND, T0 - 8 * SECOND))) > 1


def test_missed_permit_is_exchanged_for_a_longer_one(rates):
    wait = rates.call()
    rates.step(wait)
    rates.now += SECOND / 5
    assert rates.finish(wait) == 0.2
    assert rates.requests[-1].extra_time == SECOND / 5
    assert prepare_retry(rates.requests[-1]).unused is None


def test_calls_and_starts_take_turns_at_asking_first_and_the_oldest_call_leads(rates):
    turns = []
    for _ in range(6):
        rates.finish(rates.call())
        opens_at = rates.now + 1.045 * SECOND
        request = rates.call().next_step(now=rates.now)
        older = rates.call().next_step(now=rates.now + SECOND)
        new_call, old_call = (rates.answer(each).ready_at for each in (request, older))
        assert old_call < new_call
        assert (old_call < opens_at - LEAD_TIME) == (new_call < opens_at - LEAD_TIME)
        turns.append(new_call < opens_at - LEAD_TIME)
    assert sorted(turns) == [False] * 3 + [True] * 3


def test_long_wait_for_tokens_takes_them_once(rates):
    assert rates.finish(tokens(10_100)) == 100
    # The last request looks for a hold.
    assert len(rates.requests) == 2 + 100 * SECOND // RECHECK_EVERY
    assert prepare_retry(rates.requests[0]) is rates.requests[0]
    assert rates.finish(tokens(100)) == 101


@pytest.mark.parametrize(
    ("rate", "seconds"),
    [("1000/second", 30 + 7), ("1000/second strict", 30 + 7), ("10/second", 730), ("junk", 100)],
)
def test_waiting_job_notices_an_operators_rate(rates, rate, seconds):
    wait = tokens(10_100)
    rates.step(wait)
    rates.choose("llm", rate)
    assert rates.finish(wait) == seconds


def test_plain_expense_is_counted_without_a_wait(rates):
    assert rates.answer(Expense(key="llm", amount=300, queue="q", declared=CODE)) is None
    assert rates.finish(tokens(100)) == 3


def test_refused_request_gets_its_error_and_takes_nothing(rates):
    request = TokenRequest(key="llm", amount=10**15, queue="q", declared=CODE)
    assert (type(rates.answer(request)), rates.buckets) == (InvalidOption, {})


def test_tokens_are_asked_for_again_once_they_fit_into_a_strict_rate(rates):
    rates.choose("llm", "100/second strict")
    assert [rates.finish(tokens(amount)) for amount in (60, 40, 1)] == [0, 0, 1.03]


def test_strict_keys_are_those_that_a_job_can_wait_for_with_the_shortest_period_last():
    rates = {"a": "5/second strict", "b": "9/minute strict", "c": "9/day strict", "d": "9/second"}
    declared = LimitTable({key: LimitSpec(8, Rate.parse(rate)) for key, rate in rates.items()})
    assert list_strict_keys(join_keys([*rates, "unlimited"]), declared) == ["b", "a"]


def test_hold_makes_a_job_wait_and_counts_nothing_new():
    rate, until = Rate.parse("100/second"), T0 + timedelta(minutes=1)
    request = {"key": "llm", "amount": 5, "queue": "default"}
    request["declared"] = LimitTable({"llm": LimitSpec(8, rate)})
    new = TokenRequest(**request)
    counted = TokenRequest(**request, counted=Clearance(T0, rate, T0, is_counted=True))
    answers, changed = answer_requests(
        [new, counted], {}, chosen=LimitTable(), holds={"llm": until}, now=T0
    )
    assert [(each.held_until, each.is_counted) for each in answers.values()] == [
        (until, False),
        (until, True),
    ]
    assert changed == {}


@pytest.mark.parametrize(
    ("held_seconds", "seconds_left", "waited_seconds"),
    [(120, None, 120), (121, None, 0), (121, 9999, 0), (30, 60, 30), (31, 60, 0), (1, -5, 0)],
)
def test_job_waits_only_for_a_short_hold(rates, held_seconds, seconds_left, waited_seconds):
    rates.holds["llm"] = T0 + held_seconds * SECOND
    rates.max_hold = compute_max_hold(seconds_left and seconds_left * SECOND)
    assert rates.finish(tokens(1)) == waited_seconds


def test_job_that_stops_waiting_for_a_hold_waits_only_for_its_own_tokens(rates):
    wait = tokens(4100)
    rates.step(wait)
    rates.answer(Expense(key="llm", amount=99_000, queue="q", declared=CODE))
    rates.holds["llm"] = T0 + 140 * SECOND
    while not wait.is_held:
        rates.step(wait)
    rates.max_hold = timedelta(0)
    assert rates.finish(wait) == 60  # It notices after its next sleep.
