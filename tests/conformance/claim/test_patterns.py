"""Patterns: an operator's numbers for every key that begins so."""

from collections.abc import Callable

import pytest

from backwave_django.core.contract import Store
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.limits.keys import LimitSpec
from backwave_django.core.limits.rates import Rate
from tests.conformance.subjects import uncommitted_claim
from tests.conformance.summaries import numbers
from tests.support.builders import ACTOR, MINUTE, T0, claim_request, make_declared_limits, new_job
from tests.support.memory_store import Snapshot

Observe = Callable[[], Snapshot]


def jobs(first: int, last: int, **options: object) -> list[NewJob]:
    return [new_job(number, **options) for number in range(first, last + 1)]


def set_limit(store: Store, key: str, limit: int | None) -> None:
    store.set_limit(key, number=limit, actor=ACTOR, now=T0)


def tenants(store: Store) -> None:
    store.enqueue(
        [*jobs(1, 3, limit_key="tenant:a"), *jobs(4, 6, limit_key="tenant:b"), *jobs(7, 8)]
    )


def test_each_key_that_begins_so_has_the_number_for_itself(store: Store) -> None:
    set_limit(store, "tenant:*", 2)
    tenants(store)
    answers = [store.claim(claim_request(), now=T0) for _ in range(2)]
    assert [numbers(answer.jobs) for answer in answers] == [(1, 4, 2, 7, 5, 8), ()]


def test_key_that_begins_otherwise_is_not_limited(store: Store) -> None:
    set_limit(store, "tenant:*", 1)
    store.enqueue(jobs(1, 3, limit_key="Tenant:a"))
    assert len(store.claim(claim_request(), now=T0).jobs) == 3


def test_longest_pattern_wins(store: Store) -> None:
    set_limit(store, "*", 3)
    set_limit(store, "tenant:b*", 1)
    set_limit(store, "tenant:*", 2)
    tenants(store)
    assert numbers(store.claim(claim_request(), now=T0).jobs) == (1, 4, 2, 7, 8)


def test_operators_own_number_for_a_key_wins_over_patterns(store: Store) -> None:
    set_limit(store, "tenant:*", 1)
    set_limit(store, "tenant:a", 3)
    tenants(store)
    assert numbers(store.claim(claim_request(), now=T0).jobs) == (1, 4, 2, 7, 3, 8)


def test_pattern_goes_before_what_code_declares_until_it_is_lifted(store: Store) -> None:
    request = claim_request(declared=make_declared_limits({"tenant:a": LimitSpec(2)}))
    set_limit(store, "tenant:*", 1)
    store.enqueue(jobs(1, 5, limit_key="tenant:a"))
    assert numbers(store.claim(request, now=T0).jobs) == (1,)
    set_limit(store, "tenant:*", None)
    assert numbers(store.claim(request, now=T0).jobs) == (2,)


def test_each_key_has_a_bucket_of_its_own(store: Store, observe: Observe) -> None:
    store.set_limit("tenant:*", rate=Rate.parse("2/minute"), actor=ACTOR, now=T0)
    tenants(store)
    answer = store.claim(claim_request(), now=T0)
    assert (numbers(answer.jobs), answer.next_due) == ((1, 4, 2, 7, 5, 8), T0 + MINUTE / 2)
    assert observe().buckets == dict.fromkeys(("tenant:a", "tenant:b"), T0 + MINUTE)


def test_number_of_a_key_leaves_it_the_rate_of_its_pattern(store: Store) -> None:
    store.set_limit("tenant:*", number=9, rate=Rate.parse("2/minute"), actor=ACTOR, now=T0)
    set_limit(store, "tenant:a", 1)
    tenants(store)
    assert numbers(store.claim(claim_request(), now=T0).jobs) == (1, 4, 7, 5, 8)


def test_pattern_concerns_no_queue(store: Store) -> None:
    set_limit(store, "*", 1)
    set_limit(store, "queue:*", 1)
    store.enqueue(jobs(1, 3))
    assert len(store.claim(claim_request(), now=T0).jobs) == 3


def test_lifted_pattern_is_forgotten(store: Store, observe: Observe) -> None:
    set_limit(store, "tenant:*", 1)
    tenants(store)
    store.claim(claim_request(), now=T0)
    set_limit(store, "tenant:*", None)
    assert observe().limits == {}
    assert len(store.claim(claim_request(), now=T0).jobs) == 4


def test_star_inside_of_a_key_is_a_star(store: Store) -> None:
    set_limit(store, "tenant:*:x", 1)
    store.enqueue(jobs(1, 2, limit_key="tenant:a:x"))
    assert len(store.claim(claim_request(), now=T0).jobs) == 2


def test_jobs_whose_key_is_written_like_a_pattern_have_its_number(store: Store) -> None:
    set_limit(store, "tenant:*", 1)
    store.enqueue(jobs(1, 2, limit_key="tenant:*"))
    assert len(store.claim(claim_request(), now=T0).jobs) == 1


@pytest.mark.on_databases
@pytest.mark.database("postgresql", "mysql")
def test_key_that_another_claim_works_with_is_passed_over(store: Store) -> None:
    set_limit(store, "tenant:*", 2)
    tenants(store)
    with uncommitted_claim("default"):
        answer = store.claim(claim_request(), now=T0)
    assert (numbers(answer.jobs), answer.next_due) == ((4, 7, 5, 8), T0)
    assert numbers(store.claim(claim_request(), now=T0).jobs) == (1, 2)
