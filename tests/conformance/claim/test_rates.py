"""Rates: so many starts in a period, whoever claims and however often."""

import re
from collections.abc import Callable
from datetime import timedelta

import pytest

from backwave_django import models
from backwave_django.core.contract import Store
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.limits.keys import LimitSpec
from backwave_django.core.limits.rates import Rate
from backwave_django.store.claim.capacity import reported_rate_conflicts
from tests.conformance.subjects import uncommitted_claim
from tests.conformance.summaries import numbers
from tests.support.builders import (
    ACTOR,
    HOUR,
    MINUTE,
    SECOND,
    T0,
    claim_request,
    failed,
    make_declared_limits,
    new_job,
    released,
)
from tests.support.memory_store import Snapshot

Observe = Callable[[], Snapshot]

TEN = Rate.parse("10/second")
TWO = Rate.parse("2/minute")
TENTH = timedelta(milliseconds=100)


def jobs(first: int, last: int, **options: object) -> list[NewJob]:
    return [new_job(number, **options) for number in range(first, last + 1)]


def rate_queue(store: Store, rate: Rate | None = TWO) -> None:
    store.set_limit("queue:default", rate=rate, actor=ACTOR, now=T0)


def test_claim_that_finds_fewer_jobs_than_tokens_leaves_the_others(store: Store) -> None:
    rate_queue(store)
    for number in (1, 2):
        store.enqueue([new_job(number)])
        assert numbers(store.claim(claim_request(), now=T0).jobs) == (number,)


def test_bucket_lets_as_many_start_as_it_holds_and_says_when_the_next_may(store: Store) -> None:
    rate_queue(store)
    store.enqueue(jobs(1, 5))
    answers = [store.claim(claim_request(), now=T0) for _ in range(2)]
    assert [numbers(answer.jobs) for answer in answers] == [(1, 2), ()]
    assert [(answer.exhausted, answer.next_due) for answer in answers] == [
        (True, T0 + MINUTE / 2)
    ] * 2


def test_tokens_come_one_by_one(store: Store) -> None:
    rate_queue(store, TEN)
    store.enqueue(jobs(1, 30))
    taken = [
        len(store.claim(claim_request(limit=50), now=T0 + step * TENTH / 2).jobs)
        for step in range(6)
    ]
    assert taken == [10, 0, 1, 0, 1, 0]


def test_bucket_never_holds_more_than_its_number(store: Store) -> None:
    rate_queue(store)
    store.enqueue(jobs(1, 9))
    store.claim(claim_request(limit=1), now=T0)
    assert len(store.claim(claim_request(), now=T0 + HOUR).jobs) == 2


def test_clock_that_goes_back_adds_no_tokens(store: Store) -> None:
    rate_queue(store)
    store.enqueue(jobs(1, 9, due_at=T0 - 2 * HOUR))
    assert len(store.claim(claim_request(), now=T0).jobs) == 2
    for now in (T0 - SECOND, T0, T0 - HOUR, T0 - HOUR + SECOND):
        assert store.claim(claim_request(), now=now).jobs == ()


def test_clock_that_was_set_back_holds_work_up_no_longer_than_an_empty_bucket(store: Store) -> None:
    rate_queue(store)
    store.enqueue(jobs(1, 9, due_at=T0 - 2 * HOUR))
    store.claim(claim_request(), now=T0)
    answer = store.claim(claim_request(), now=T0 - HOUR)
    assert answer.next_due == T0 - HOUR + MINUTE / 2 + SECOND
    assert numbers(store.claim(claim_request(), now=answer.next_due).jobs) == (3,)


@pytest.mark.parametrize("rate", ["10/second", "10/second strict"])
def test_slow_claims_do_not_use_the_tokens_of_the_past_again(store, clock, rate):
    rate_queue(store, Rate.parse(rate))
    store.enqueue(jobs(1, 60))
    clock.now = T0 + 5 * SECOND
    assert len(store.claim(claim_request(limit=20), now=clock.now).jobs) == 10
    clock.now = T0 + 9 * SECOND
    # These claims began before the one above, and go on only when the bucket is full again.
    for began in (T0, T0 + 2 * SECOND, T0 + 4 * SECOND):
        assert store.claim(claim_request(limit=20), now=began).jobs == ()
    assert len(store.claim(claim_request(limit=20), now=clock.now).jobs) == 10


def test_slow_claim_uses_no_tokens_that_another_key_has_got_since(store, clock):
    store.set_limit("vendor:*", rate=TEN, actor=ACTOR, now=T0)
    store.enqueue(jobs(1, 10, limit_key="vendor:idle"))
    assert len(store.claim(claim_request(limit=20), now=T0).jobs) == 10
    clock.now = T0 + 5 * SECOND
    store.enqueue(jobs(11, 30, limit_key="vendor:busy"))
    assert len(store.claim(claim_request(limit=20), now=clock.now).jobs) == 10
    store.enqueue(jobs(31, 40, limit_key="vendor:idle"))
    answer = store.claim(claim_request(limit=20), now=T0 + 2 * TENTH)
    assert numbers(answer.jobs) == (31, 32)


def test_retry_is_a_start_and_a_released_job_has_taken_its_token(store: Store) -> None:
    rate_queue(store)
    store.enqueue(jobs(1, 2))
    first, second = store.claim(claim_request(), now=T0).jobs
    store.report([failed(first, due_at=T0), released(second)], now=T0)
    assert store.claim(claim_request(), now=T0).jobs == ()
    assert len(store.claim(claim_request(), now=T0 + MINUTE / 2).jobs) == 1


def test_rate_and_cap_hold_together(store: Store) -> None:
    rate_queue(store)
    store.set_limit("queue:default", number=1, actor=ACTOR, now=T0)
    store.enqueue(jobs(1, 5))
    answer = store.claim(claim_request(), now=T0)
    # There is a token left: only the slot is missing, and nobody knows when that is free.
    assert (numbers(answer.jobs), answer.next_due) == ((1,), T0)


def test_work_that_may_start_is_looked_for_now_whatever_a_rate_withholds(store: Store) -> None:
    rate_queue(store)
    store.enqueue([*jobs(1, 5), *jobs(6, 7, queue="mail")])
    answer = store.claim(claim_request("default", "mail", limit=3), now=T0)
    assert (numbers(answer.jobs), answer.next_due) == ((1, 2, 6), T0)


def test_later_due_time_of_other_work_goes_before_a_later_token(store: Store) -> None:
    rate_queue(store)
    store.enqueue([*jobs(1, 5), new_job(6, queue="mail", due_at=T0 + SECOND)])
    answer = store.claim(claim_request("default", "mail"), now=T0)
    assert answer.next_due == T0 + SECOND


def test_key_has_a_bucket_of_its_own_across_queues(store: Store) -> None:
    store.set_limit("gateway", rate=TWO, actor=ACTOR, now=T0)
    store.enqueue(
        [
            *jobs(1, 2, limit_key="gateway"),
            *jobs(3, 4, limit_key="gateway", queue="b"),
            *jobs(5, 6, limit_key="other"),
        ]
    )
    answer = store.claim(claim_request("b", "default"), now=T0)
    assert (numbers(answer.jobs), answer.next_due) == ((3, 4, 5, 6), T0 + MINUTE / 2)


def test_start_takes_a_token_of_its_queue_and_of_its_key(store: Store) -> None:
    rate_queue(store, Rate.parse("3/minute"))
    store.set_limit("a", rate=TWO, actor=ACTOR, now=T0)
    store.enqueue([*jobs(1, 4, limit_key="a"), *jobs(5, 8, limit_key="b")])
    answer = store.claim(claim_request(), now=T0)
    assert (numbers(answer.jobs), answer.next_due) == ((1, 5, 2), T0 + MINUTE / 3)


def test_operator_chooses_number_and_rate_separately(store: Store, observe: Observe) -> None:
    store.set_limit("a", number=5, rate=TEN, actor=ACTOR, now=T0)
    store.set_limit("a", rate=TWO, actor=ACTOR, now=T0)
    assert observe().limits == {"a": LimitSpec(5, TWO)}
    store.set_limit("a", number=None, actor=ACTOR, now=T0)
    assert observe().limits == {"a": LimitSpec(None, TWO)}
    store.set_limit("a", rate=None, actor=ACTOR, now=T0)
    assert observe().limits == {}
    views = [(action.action, action.before, action.after) for action in observe().actions]
    assert views == [
        ("set_limit", {"limit": None, "rate": None}, {"limit": 5, "rate": "10/second"}),
        ("set_limit", {"limit": 5, "rate": "10/second"}, {"limit": 5, "rate": "2/minute"}),
        ("set_limit", {"limit": 5, "rate": "2/minute"}, {"limit": None, "rate": "2/minute"}),
        ("set_limit", {"limit": None, "rate": "2/minute"}, {"limit": None, "rate": None}),
    ]


@pytest.mark.parametrize("by", ["operator", "deploy"])
@pytest.mark.parametrize("after", ["100/second", "12/hour", "12/hour strict"])
@pytest.mark.parametrize("before", ["10/hour", "10/hour strict"])
def test_raised_rate_applies_at_once_and_counts_the_recent_starts(
    store: Store, by: str, before: str, after: str
) -> None:
    def claim(rate: str) -> int:
        limits = {"a": LimitSpec(rate=Rate.parse(rate))}
        if by == "operator":
            store.set_limit("a", rate=limits.pop("a").rate, actor=ACTOR, now=T0)
        return len(
            store.claim(claim_request(limit=15, declared=make_declared_limits(limits)), now=T0).jobs
        )

    store.enqueue(jobs(1, 30, limit_key="a"))
    assert [claim(before), claim(before)] == [10, 0]
    assert claim(after) == (15 if after == "100/second" else 2)


@pytest.mark.on_databases
def test_raised_rate_applies_to_a_bucket_of_an_earlier_release(store: Store) -> None:
    models.Bucket.objects.create(key="queue:default", full_at=T0 + HOUR)
    rate_queue(store, Rate.parse("100/second"))
    store.enqueue(jobs(1, 30))
    answer = store.claim(claim_request(), now=T0)
    assert answer.next_due <= T0 + SECOND + TENTH
    assert numbers(store.claim(claim_request(), now=answer.next_due).jobs) == (1,)


def test_bucket_outlasts_its_rate(store: Store, observe: Observe) -> None:
    store.set_limit("a", rate=TWO, actor=ACTOR, now=T0)
    store.enqueue(jobs(1, 9, limit_key="a"))
    assert len(store.claim(claim_request(), now=T0).jobs) == 2
    store.set_limit("a", rate=None, actor=ACTOR, now=T0)
    assert (observe().limits, observe().buckets) == ({}, {"a": T0 + MINUTE})
    store.set_limit("a", rate=TWO, actor=ACTOR, now=T0)
    assert store.claim(claim_request(), now=T0).jobs == ()


def test_purge_forgets_buckets_that_have_long_been_full(store: Store, observe: Observe) -> None:
    rate_queue(store)
    store.enqueue(jobs(1, 2))
    store.claim(claim_request(), now=T0)
    for now in (T0 + MINUTE, T0 + 2 * MINUTE):
        store.purge(limit=9, now=now)
        assert observe().buckets == {"queue:default": T0 + MINUTE}
    store.purge(limit=9, now=T0 + 2 * MINUTE + SECOND)
    assert observe().buckets == {}


def test_lifted_rate_lets_all_through(store: Store, observe: Observe) -> None:
    rate_queue(store)
    store.enqueue(jobs(1, 5))
    store.claim(claim_request(), now=T0)
    rate_queue(store, None)
    assert len(store.claim(claim_request(), now=T0).jobs) == 3
    rates = [action.after["rate"] for action in observe().actions]
    assert rates == ["2/minute", None]


@pytest.mark.parametrize("higher", ["20/day", "20/hour", "20/second"])
@pytest.mark.parametrize("strict", ["", " strict"])
def test_pumps_that_declare_different_rates_keep_to_the_higher_one(
    store: Store, higher: str, strict: str
) -> None:
    store.enqueue(jobs(1, 60, limit_key="a"))
    started = 0
    for rate in (higher, "2/day") * 6:
        declared = make_declared_limits({"a": LimitSpec(rate=Rate.parse(rate + strict))})
        started += len(store.claim(claim_request(limit=5, declared=declared), now=T0).jobs)
    assert started == 20


@pytest.mark.on_databases
@pytest.mark.parametrize(
    ("old", "new", "source", "warnings"),
    [
        ("20/day", "2/hour", "code", 1),
        ("20/day", "2/day", "code", 1),
        ("20/day strict", "2/hour", "code", 1),
        ("20/day", "2/hour", "operator", 0),
        ("20/day", "5/hour", "code", 0),
        ("20/day strict", "2/hour strict", "code", 0),
        ("20/hour", "99/day", "code", 0),
    ],
)
def test_declared_rate_that_forgets_starts_of_the_old_code_is_reported_once(
    store: Store, caplog, *, old: str, new: str, source: str, warnings: int
) -> None:
    def claim(rate: str) -> None:
        declared = make_declared_limits({"a:*": LimitSpec(rate=Rate.parse(rate))})
        store.claim(claim_request(declared=declared), now=T0)

    reported_rate_conflicts.clear()
    store.enqueue([*jobs(1, 5, limit_key="a:1"), *jobs(6, 10, limit_key="a:2")])
    claim(old)
    if source == "operator":
        store.set_limit("a:*", rate=Rate.parse(new), actor=ACTOR, now=T0)
    store.enqueue([new_job(11, limit_key="a:1"), new_job(12, limit_key="a:2")])
    claim(new)
    assert (
        len(re.findall(f"limit 'a:.' .* rate {old}, .* declares {new},", caplog.text)) == warnings
    )


def test_slower_rate_holds_from_the_next_claim_on(store: Store) -> None:
    rate_queue(store, TEN)
    store.enqueue(jobs(1, 30))
    store.claim(claim_request(limit=8), now=T0)
    rate_queue(store, Rate.parse("3/hour"))
    # What the bucket lacks is a part of one of the new tokens.
    taken = [len(store.claim(claim_request(), now=T0 + n * MINUTE).jobs) for n in range(3)]
    assert taken == [2, 1, 0]


@pytest.mark.on_databases
@pytest.mark.database("postgresql", "mysql")
def test_claim_that_has_not_ended_withholds_the_tokens_of_its_queue_alone(store: Store) -> None:
    rate_queue(store)
    store.enqueue([*jobs(1, 2), new_job(3, queue="mail")])
    with uncommitted_claim("default"):
        answer = store.claim(claim_request("default", "mail"), now=T0)
    assert (numbers(answer.jobs), answer.next_due) == ((3,), T0)
    assert numbers(store.claim(claim_request(), now=T0).jobs) == (1, 2)


@pytest.mark.on_databases
@pytest.mark.parametrize(("key", "starts"), [("queue:default", (4, 5)), ("a", (1, 4, 5))])
def test_rate_that_cannot_be_read_stops_its_own_queue_or_key(
    store: Store, key: str, starts: tuple[int, ...]
) -> None:
    models.Limit.objects.create(key=key, rate="10/month", source="operator")
    store.enqueue([new_job(1), *jobs(2, 3, limit_key="a"), *jobs(4, 5, queue="mail")])
    answer = store.claim(claim_request("default", "mail"), now=T0)
    assert (numbers(answer.jobs), answer.next_due) == (starts, T0 + MINUTE)
    store.set_limit(key, rate=None, actor=ACTOR, now=T0)
    assert len(store.claim(claim_request(), now=T0).jobs) == 5 - len(starts)
