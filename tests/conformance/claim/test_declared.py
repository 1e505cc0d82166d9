"""What code and settings declare: it holds for the pump that says it, where no operator chose."""

from collections.abc import Callable

import pytest

from backwave_django.core.contract import Store
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.limits.keys import DeclaredLimits, LimitSpec
from backwave_django.core.limits.rates import Rate
from tests.conformance.summaries import numbers
from tests.support.builders import (
    ACTOR,
    MINUTE,
    OTHER_PUMP,
    T0,
    claim_request,
    make_declared_limits,
    new_job,
    succeeded,
)
from tests.support.memory_store import Snapshot

Observe = Callable[[], Snapshot]

TWO = Rate.parse("2/minute")
FOUR = Rate.parse("4/minute")


def jobs(first: int, last: int, **options: object) -> list[NewJob]:
    return [new_job(number, **options) for number in range(first, last + 1)]


def default(number: int | None = None, rate: Rate | None = None) -> DeclaredLimits:
    return make_declared_limits({"queue:default": LimitSpec(number, rate)})


def claimed(store: Store, says: DeclaredLimits) -> tuple[int, ...]:
    return numbers(store.claim(claim_request(declared=says), now=T0).jobs)


def test_declared_limit_of_a_queue_is_never_exceeded(store: Store) -> None:
    request = claim_request(declared=default(2))
    store.enqueue([*jobs(1, 5), new_job(6, limit_key="a")])
    answers = [store.claim(request, now=T0) for _ in range(2)]
    assert [numbers(answer.jobs) for answer in answers] == [(1, 2), ()]
    assert [(answer.exhausted, answer.next_due) for answer in answers] == [(True, T0), (True, T0)]
    (job, _) = answers[0].jobs
    _, answer = store.report_and_claim([succeeded(job)], request, now=T0)
    assert numbers(answer.jobs) == (3,)


def test_declared_limits_of_keys_and_patterns_hold_and_write_nothing(
    store: Store, observe: Observe
) -> None:
    says = make_declared_limits(
        {"a": LimitSpec(1), "tenant:*": LimitSpec(2), "tenant:big": LimitSpec(3)}
    )
    store.enqueue([*jobs(1, 2, limit_key="a"), *jobs(3, 5, limit_key="tenant:1")])
    store.enqueue([*jobs(6, 9, limit_key="tenant:big"), *jobs(10, 11, limit_key="other")])
    assert claimed(store, says) == (1, 3, 4, 6, 7, 10, 8, 11)
    assert (observe().limits, observe().buckets) == ({}, {})


def test_declared_rate_has_a_bucket(store: Store) -> None:
    request = claim_request(declared=default(rate=TWO))
    store.enqueue(jobs(1, 5))
    answers = [store.claim(request, now=T0) for _ in range(2)]
    assert [numbers(answer.jobs) for answer in answers] == [(1, 2), ()]
    assert [(answer.exhausted, answer.next_due) for answer in answers] == [
        (True, T0 + MINUTE / 2)
    ] * 2
    assert numbers(store.claim(request, now=T0 + MINUTE / 2).jobs) == (3,)


def test_declared_limit_of_zero_stops_a_queue_and_hides_no_other(store: Store) -> None:
    store.enqueue([*jobs(1, 2), new_job(3, queue="mail")])
    answer = store.claim(claim_request("default", "mail", declared=default(0)), now=T0)
    assert (numbers(answer.jobs), answer.next_due) == ((3,), T0)


@pytest.mark.parametrize("key", ["queue:default", "a"])
def test_operators_limit_goes_before_the_declared_one_until_it_is_lifted(
    store: Store, observe: Observe, key: str
) -> None:
    store.enqueue(jobs(1, 9, limit_key="a"))
    assert claimed(store, make_declared_limits({key: LimitSpec(2)})) == (1, 2)
    store.set_limit(key, number=3, actor=ACTOR, now=T0)
    assert claimed(store, make_declared_limits({key: LimitSpec(2)})) == (3,)
    store.set_limit(key, number=None, actor=ACTOR, now=T0)
    assert claimed(store, make_declared_limits({key: LimitSpec(2)})) == ()
    assert claimed(store, make_declared_limits({key: LimitSpec(5)})) == (4, 5)
    assert claimed(store, DeclaredLimits()) == (6, 7, 8, 9)
    # The audit is about operators alone: what is declared was never theirs.
    views = [(action.before["limit"], action.after["limit"]) for action in observe().actions]
    assert views == [(None, 3), (3, None)]


def test_pumps_of_old_and_new_code_each_keep_their_own_number(store: Store) -> None:
    store.enqueue(jobs(1, 9, limit_key="a"))
    old = claim_request(declared=make_declared_limits({"a": LimitSpec(4)}), limit=1)
    new = claim_request(
        declared=make_declared_limits({"a": LimitSpec(2)}), pump_id=OTHER_PUMP, limit=1
    )
    taken = [len(store.claim(request, now=T0).jobs) for request in (old, new, new, old, old, old)]
    assert taken == [1, 1, 0, 1, 1, 0]


def test_operators_number_leaves_the_declared_rate(store: Store) -> None:
    store.set_limit("queue:default", number=9, actor=ACTOR, now=T0)
    store.enqueue(jobs(1, 9))
    answer = store.claim(claim_request(declared=default(1, TWO)), now=T0)
    assert (numbers(answer.jobs), answer.next_due) == ((1, 2), T0 + MINUTE / 2)


def test_operators_rate_leaves_the_declared_number(store: Store) -> None:
    store.set_limit("queue:default", rate=FOUR, actor=ACTOR, now=T0)
    store.enqueue(jobs(1, 9))
    answer = store.claim(claim_request(declared=default(3, TWO)), now=T0)
    assert (numbers(answer.jobs), answer.next_due) == ((1, 2, 3), T0)


def test_declared_and_chosen_rates_share_their_bucket(store: Store) -> None:
    request = claim_request(declared=default(rate=TWO))
    store.enqueue(jobs(1, 9))
    assert numbers(store.claim(request, now=T0).jobs) == (1, 2)
    store.set_limit("queue:default", rate=FOUR, actor=ACTOR, now=T0)
    assert numbers(store.claim(request, now=T0).jobs) == (3, 4)
    assert len(store.claim(request, now=T0 + MINUTE).jobs) == 4
    store.set_limit("queue:default", rate=None, actor=ACTOR, now=T0 + MINUTE)
    assert store.claim(request, now=T0 + MINUTE).jobs == ()


@pytest.mark.parametrize("key", ["queue:default", "a", "tenant:*"])
@pytest.mark.parametrize("number", [-1, 2**31])
def test_limit_that_cannot_be_is_refused_and_nothing_is_noted(
    store: Store, observe: Observe, key: str, number: int
) -> None:
    with pytest.raises(InvalidOption):
        store.set_limit(key, number=number, actor=ACTOR, now=T0)
    assert (observe().limits, observe().actions) == ({}, ())
