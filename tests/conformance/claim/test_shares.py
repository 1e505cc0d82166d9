"""Jobs of different shares take turns, whoever has the longest backlog."""

import pytest

from backwave_django.core.contract import ClaimRequest, Store
from backwave_django.core.lifecycle.job import NewJob
from tests.conformance.summaries import numbers
from tests.support.builders import (
    ACTOR,
    HOUR,
    MINUTE,
    SECOND,
    T0,
    claim_request,
    new_job,
    succeeded,
)


def jobs(first: int, last: int, **options: object) -> list[NewJob]:
    return [new_job(number, **options) for number in range(first, last + 1)]


def claimed(store: Store, request: ClaimRequest, times: int) -> list[tuple[int, ...]]:
    return [numbers(store.claim(request, now=T0).jobs) for _ in range(times)]


def test_shares_start_one_job_each_in_turn(store: Store) -> None:
    store.enqueue([*jobs(1, 5, share="a"), *jobs(6, 7, share="b"), new_job(8, share="c")])
    assert claimed(store, claim_request(limit=8), 1) == [(1, 6, 8, 2, 7, 3, 4, 5)]


def test_turns_continue_with_the_next_claim(store: Store) -> None:
    store.enqueue([*jobs(1, 5, share="a"), *jobs(6, 7, share="b"), new_job(8, share="c")])
    assert claimed(store, claim_request(limit=2), 4) == [(1, 6), (8, 2), (7, 3), (4, 5)]


def test_jobs_without_a_share_are_one_more(store: Store) -> None:
    store.enqueue([*jobs(1, 4), *jobs(5, 8, share="a"), *jobs(9, 12, share="b", limit_key="k")])
    found = claimed(store, claim_request(limit=3), 4)
    assert [len(set(batch) & {1, 2, 3, 4}) for batch in found] == [1, 1, 1, 1]


def test_priority_goes_before_turns(store: Store) -> None:
    store.enqueue([*jobs(1, 2, share="a"), *jobs(3, 4, share="b", priority=5)])
    assert claimed(store, claim_request(limit=4), 1) == [(3, 4, 1, 2)]


def test_share_works_beside_a_limit(store: Store) -> None:
    store.set_limit("gateway", number=3, actor=ACTOR, now=T0)
    store.enqueue(
        [
            *jobs(1, 5, share="a", limit_key="gateway"),
            *jobs(6, 7, share="b", limit_key="gateway"),
            *jobs(8, 9, share="b"),
        ]
    )
    assert numbers(store.claim(claim_request(limit=9), now=T0).jobs) == (1, 6, 2, 8, 9)


def test_limit_keys_take_turns_beside_a_share(store: Store) -> None:
    for first, key in ((1, "a"), (5, "b"), (9, "c")):
        store.enqueue(jobs(first, first + 3, limit_key=key))
    store.enqueue(jobs(13, 20, share="s"))
    found = claimed(store, claim_request(limit=2), 6)
    assert [min(batch) for batch in found] == [1, 5, 2, 9, 3, 6]


def test_job_behind_hundreds_of_limit_keys_of_its_share_starts(store: Store) -> None:
    keys = [f"k{number:03}" for number in range(300)]
    store.enqueue(
        [
            new_job(number, share="a", limit_key=key, due_at=T0 + HOUR)
            for number, key in enumerate(keys, start=1)
        ]
    )
    store.enqueue([new_job(999, share="a", limit_key="last")])
    assert claimed(store, claim_request(limit=2), 1) == [(999,)]


def test_share_at_its_limit_holds_up_no_other(store: Store) -> None:
    store.set_limit("a", number=1, actor=ACTOR, now=T0)
    store.enqueue([*jobs(1, 5, share="a", limit_key="a"), *jobs(6, 7, share="b")])
    assert numbers(store.claim(claim_request(limit=9), now=T0).jobs) == (1, 6, 7)


def test_limit_of_the_queue_holds_for_all_shares_together(store: Store) -> None:
    store.set_limit("queue:default", number=3, actor=ACTOR, now=T0)
    store.enqueue([*jobs(1, 5, share="a"), *jobs(6, 7, share="b")])
    (first, *_) = store.claim(claim_request(limit=9), now=T0).jobs
    assert store.claim(claim_request(limit=9), now=T0).jobs == ()
    _, answer = store.report_and_claim([succeeded(first)], claim_request(), now=T0)
    assert numbers(answer.jobs) == (7,)


def test_share_whose_jobs_are_due_later_has_no_turn_yet(store: Store) -> None:
    store.enqueue([*jobs(1, 2, share="a"), *jobs(3, 4, share="b", due_at=T0 + MINUTE)])
    answer = store.claim(claim_request(), now=T0)
    assert (numbers(answer.jobs), answer.next_due) == ((1, 2), T0 + MINUTE)
    assert numbers(store.claim(claim_request(), now=T0 + MINUTE + SECOND).jobs) == (3, 4)


@pytest.mark.parametrize("beside", [{}, {"queue": "mail"}], ids=["same queue", "other queue"])
def test_shares_take_turns_under_a_limit_while_another_share_starts_jobs(store, beside):
    store.set_limit("api", number=1, actor=ACTOR, now=T0)
    for first, share in ((1, "a"), (5, "b"), (9, "c")):
        store.enqueue(jobs(first, first + 3, share=share, limit_key="api"))
    store.enqueue(jobs(20, 40, share="z", **beside))
    request, started = claim_request(limit=3, queues=("default", "mail")), []
    for _ in range(4):
        answer = store.claim(request, now=T0)
        started.append(min(numbers(answer.jobs)))
        store.report([succeeded(job) for job in answer.jobs], now=T0)
    assert started == [1, 5, 9, 2]
