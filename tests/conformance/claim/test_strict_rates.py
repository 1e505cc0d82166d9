"""Strict rates: no period has more starts than the rate's number, whoever claims."""

from bisect import bisect_right
from datetime import datetime, timedelta

import pytest

from backwave_django.core.contract import Store
from backwave_django.core.limits.keys import LimitSpec
from backwave_django.core.limits.permits import (
    LEAD_TIME,
    PermitApplication,
    PermitRequest,
    StrictRate,
)
from backwave_django.core.limits.rates import Rate
from backwave_django.core.limits.refunds import Charge
from tests.support.builders import (
    ACTOR,
    DAY,
    HOUR,
    MINUTE,
    OTHER_PUMP,
    PUMP,
    SECOND,
    T0,
    claim_request,
    make_declared_limits,
    new_job,
    uid,
)


def fill(store: Store, count: int, **options: object) -> None:
    store.enqueue([new_job(n, limit_key="vendor", **options) for n in range(1, count + 1)])


def claim(store: Store, rate: str, now: datetime, **options: object):
    code = make_declared_limits({"vendor": LimitSpec(rate=Rate.parse(rate))})
    return store.claim(claim_request(declared=code, **options), now=now)


def most_in_a_period(starts: list[datetime], period: timedelta) -> int:
    return max(bisect_right(starts, at + period) - index for index, at in enumerate(starts))


@pytest.mark.parametrize("rate", ["6/second strict", "6/day strict"])
def test_backlog_gets_95_percent_and_never_more_than_the_rate(store: Store, rate: str) -> None:
    fill(store, 30)
    period, now, starts = Rate.parse(rate).period, T0, []
    while now < T0 + 5 * period and len(starts) < 30:
        # No job is ever reported, as if each pump had crashed.
        answer = claim(store, rate, now, limit=4, pump_id=(PUMP, OTHER_PUMP)[len(starts) % 3 == 1])
        starts += [now] * len(answer.jobs)
        now = answer.next_due or now
    assert starts[:7].count(T0) == most_in_a_period(starts, period) == 6
    assert starts[24] - T0 <= 4 * period / 0.95


def test_window_slides(store: Store) -> None:
    fill(store, 30)
    rate = "10/day strict"
    assert len(claim(store, rate, T0, limit=1).jobs) == 1
    assert len(claim(store, rate, T0 + 23 * HOUR).jobs) == 9
    assert len(claim(store, rate, T0 + 25 * HOUR).jobs) == 1
    assert claim(store, rate, T0 + 26 * HOUR).next_due == T0 + 47 * HOUR + MINUTE


def test_purge_keeps_the_starts_that_still_count(store: Store) -> None:
    fill(store, 5)
    assert len(claim(store, "2/day strict", T0).jobs) == 2
    store.purge(limit=9, now=T0 + DAY)
    assert claim(store, "2/day strict", T0 + DAY).jobs == ()


def test_starts_under_a_normal_rate_count_once_it_is_strict(store: Store) -> None:
    fill(store, 30)
    assert len(claim(store, "10/hour", T0, limit=7).jobs) == 7
    assert len(claim(store, "10/hour strict", T0).jobs) == 3
    assert claim(store, "10/hour strict", T0 + HOUR).jobs == ()
    assert len(claim(store, "10/hour strict", T0 + HOUR + MINUTE).jobs) == 10


def test_operator_can_make_the_rate_of_a_queue_strict(store: Store) -> None:
    store.set_limit("queue:default", rate="3/minute", strict=True, actor=ACTOR, now=T0)
    store.enqueue([new_job(number) for number in range(1, 10)])
    times = (T0, T0 + 30 * SECOND, T0 + MINUTE, T0 + 62 * SECOND)
    assert [len(store.claim(claim_request(), now=now).jobs) for now in times] == [3, 0, 0, 3]


def test_clock_that_was_set_back_costs_one_period(store: Store) -> None:
    fill(store, 5, due_at=T0 - 2 * HOUR)
    assert len(claim(store, "2/second strict", T0).jobs) == 2
    assert claim(store, "2/second strict", T0 - HOUR).jobs == ()
    assert len(claim(store, "2/second strict", T0 - HOUR + 2 * SECOND).jobs) == 2


def count_starts(store: Store, rate: str, now: datetime) -> int:
    return len(claim(store, rate, now, limit=50).jobs)


@pytest.mark.parametrize("usual_is", ["declared", "an operator's"])
def test_rate_that_is_changed_and_changed_back_counts_all_starts(store, usual_is) -> None:
    declared, usual = "20/day strict", None
    if usual_is == "an operator's":
        declared, usual = "1000/second", "20/day strict"
    store.set_limit("vendor", rate=usual, actor=ACTOR, now=T0)
    fill(store, 60)
    assert len(claim(store, declared, T0, limit=15).jobs) == 15
    store.set_limit("vendor", rate="1/5 seconds", actor=ACTOR, now=T0)
    assert [count_starts(store, declared, T0 + n * HOUR) for n in (1, 2, 3)] == [1, 1, 1]
    store.purge(limit=100, now=T0 + 5 * HOUR)
    store.set_limit("vendor", rate=usual, actor=ACTOR, now=T0)
    assert count_starts(store, declared, T0 + 6 * HOUR) == 2
    assert count_starts(store, declared, T0 + DAY + 30 * MINUTE) == 15


def test_starts_under_an_override_count_although_none_came_before_it(store: Store) -> None:
    fill(store, 30)
    store.set_limit("vendor", rate="2/second", actor=ACTOR, now=T0)
    assert [count_starts(store, "9/day strict", T0 + n * HOUR) for n in range(3)] == [2, 2, 2]
    store.set_limit("vendor", rate=None, actor=ACTOR, now=T0)
    assert count_starts(store, "9/day strict", T0 + 6 * HOUR) == 3


VENDOR = StrictRate("vendor", Rate.parse("2/second strict"))
QUOTA = StrictRate("quota", Rate.parse("3/day strict"))


def ask(store, now, *numbers, rates=(VENDOR,), **options):
    options = {"admitted_at": now} | options
    applications = tuple(PermitApplication(uid(number), rates, **options) for number in numbers)
    return store.grant_permits(PermitRequest(applications=applications), now=now)


def granted(result) -> list[int]:
    return [lease_id.int for lease_id in result.permits]


def test_claim_names_the_strict_rates_of_each_job(store: Store) -> None:
    store.enqueue([new_job(1, limit_key="vendor"), new_job(2, limit_key="other")])
    result = claim(store, "2/second strict", T0)
    assert result.strict_rates == {result.jobs[0].lease_id: (VENDOR,)}


@pytest.mark.parametrize("extra_time", [0 * SECOND, SECOND / 2, 5 * SECOND])
def test_next_permit_comes_a_whole_period_after_the_last_possible_call(store, extra_time) -> None:
    first = ask(store, T0, 1, 2, 3, extra_time=extra_time)
    last_call = max(permit.window.valid_until for permit in first.permits.values())
    assert (granted(first), last_call > T0 + extra_time) == ([1, 2], True)
    assert granted(ask(store, first.retry_at[uid(3)] - SECOND / 100, 3)) == []
    (third,) = ask(store, first.retry_at[uid(3)], 3).permits.values()
    assert last_call + SECOND < third.window.valid_from <= last_call + SECOND / 0.97


def test_time_that_requests_take_does_not_add_up_over_the_periods(store: Store) -> None:
    ask(store, T0, 1, 2)
    now, windows = T0, []
    for _ in range(20):
        now = ask(store, now, 1, 2).retry_at[uid(1)] + LEAD_TIME / 2
        windows.append(ask(store, now, 1, 2).permits[uid(2)].window)
    assert windows[-1].valid_from - windows[0].valid_from <= 19 * SECOND / 0.97


@pytest.mark.parametrize(
    ("late_by", "process_time", "next_claim_after"), [(4, 0, 14.3), (15, 0, 25.3), (4, 2, 10.3)]
)
def test_successor_of_a_late_call_is_not_claimed_before_it_may_be_called(
    store: Store, late_by, process_time, next_claim_after
) -> None:
    rate = "2/10 seconds strict"
    fill(store, 9)
    (rates,) = set(claim(store, rate, T0).strict_rates.values())
    late = {"admitted_at": T0, "process_time": process_time * SECOND}
    assert granted(ask(store, T0 + late_by * SECOND, 1, 2, rates=rates, **late)) == [1, 2]
    assert count_starts(store, rate, T0 + (next_claim_after - 0.1) * SECOND) == 0
    assert count_starts(store, rate, T0 + (next_claim_after + 0.1) * SECOND) == 2


def test_call_that_is_later_than_a_period_counts_for_the_claims_again(store: Store) -> None:
    rate = "2/10 seconds strict"
    fill(store, 9)
    (rates,) = claim(store, rate, T0, limit=1).strict_rates.values()
    assert len(claim(store, rate, T0 + 11 * SECOND, limit=1).jobs) == 1
    assert granted(ask(store, T0 + 12 * SECOND, 1, rates=rates, admitted_at=T0)) == [1]
    assert count_starts(store, rate, T0 + 13 * SECOND) == 0


def test_late_call_never_moves_an_admission_forward(store: Store) -> None:
    fill(store, 9)
    assert count_starts(store, "2/second strict", T0 + SECOND / 2) == 2
    ask(store, T0 + SECOND / 4, 1, admitted_at=T0)
    assert count_starts(store, "2/second strict", T0 + 1.4 * SECOND) == 0


def test_long_permit_does_not_delay_what_follows_a_short_one(store: Store) -> None:
    ask(store, T0, 1, extra_time=5 * SECOND)
    assert granted(ask(store, T0, 2, 3)) == [2]
    assert granted(ask(store, T0 + SECOND, 3)) == [3]


def test_job_gets_a_permit_under_all_its_rates_or_none(store: Store) -> None:
    assert granted(ask(store, T0, 1, 2, 3, rates=(QUOTA, VENDOR))) == [1, 2]
    assert granted(ask(store, T0, 4, 5, rates=(QUOTA,))) == [4]


def refund(store, now, *charges):
    request = PermitRequest(applications=(), refunds=charges)
    assert store.grant_permits(request, now=now).busy_refunds == ()


@pytest.mark.parametrize("rate", ["3/day strict", "3/day"])
def test_refunded_starts_go_to_a_pump_that_has_found_the_rate_used_up(store: Store, rate) -> None:
    fill(store, 9)
    first, second, _third = claim(store, rate, T0).charges.values()
    assert count_starts(store, rate, T0 + SECOND) == 0
    refund(store, T0 + SECOND, *first, *second)
    assert count_starts(store, rate, T0 + 3 * SECOND) == 2


def test_refunded_permit_goes_to_another_job(store: Store) -> None:
    permit = ask(store, T0, 1, 2).permits[uid(1)]
    refund(store, T0, Charge(*VENDOR, permit.counted_at, is_call=True))
    assert granted(ask(store, T0, 3, 4)) == [3]


def test_refund_under_an_earlier_rate_frees_no_start(store: Store) -> None:
    fill(store, 9)
    assert count_starts(store, "2/hour", T0) == 2
    refund(store, T0, Charge("vendor", Rate.parse("1/day"), T0))
    assert count_starts(store, "2/hour", T0 + SECOND) == 0


def test_missed_permit_is_exchanged_for_a_new_one(store: Store) -> None:
    missed = ask(store, T0, 1, 2).permits[uid(1)]
    assert granted(ask(store, T0 + SECOND / 2, 1, missed=missed)) == [1]
    assert granted(ask(store, T0 + 1.1 * SECOND, 3, 4)) == [3]


def test_permit_that_no_longer_counts_frees_no_other(store: Store) -> None:
    missed = ask(store, T0, 1).permits[uid(1)]
    assert granted(ask(store, T0 + MINUTE, 2, 3)) == [2, 3]
    assert granted(ask(store, T0 + MINUTE, 1, missed=missed)) == []


def test_calls_count_although_the_rate_was_not_strict_for_a_while(store: Store) -> None:
    fill(store, 9)
    assert count_starts(store, "3/day strict", T0) == 3
    rates = (QUOTA._replace(limit_key="vendor"),)
    assert granted(ask(store, T0, 1, 2, 3, rates=rates)) == [1, 2, 3]
    assert count_starts(store, "1/second", T0 + HOUR) == 1
    assert granted(ask(store, T0 + 2 * HOUR, 4, rates=rates)) == []


def test_permits_wait_one_period_after_the_clock_was_set_back(store: Store) -> None:
    ask(store, T0 + HOUR, 1, 2)
    assert granted(ask(store, T0, 3)) == []
    assert granted(ask(store, T0 + 2 * SECOND, 3)) == [3]


def test_permit_that_was_missed_long_ago_is_replaced(store: Store) -> None:
    missed = ask(store, T0, 1).permits[uid(1)]
    assert granted(ask(store, T0 + MINUTE, 1, missed=missed)) == [1]
