from collections.abc import Callable
from copy import replace
from datetime import timedelta
from typing import Any

import pytest

from backwave_django.core.contract import Store
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.retries import Retry, RetryPolicies
from backwave_django.core.lifecycle.states import JobState
from tests.conformance.subjects import Subject
from tests.conformance.summaries import JobSummary, column, job_summary, numbers
from tests.support.builders import (
    ACTOR,
    HOUR,
    MINUTE,
    ONCE,
    OTHER_PUMP,
    PUMP,
    RETRY,
    SECOND,
    T0,
    claim_request,
    edges_to,
    failed,
    new_job,
    released,
    uid,
)
from tests.support.memory_store import Snapshot

Observe = Callable[[], Snapshot]
TICK = timedelta(microseconds=1)
OWN = Retry(max_attempts=5, initial=SECOND, multiplier=2.5, maximum=HOUR, jitter=0.25)


def test_claim_leases_a_due_job(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1)])
    (job,) = store.claim(claim_request(), now=T0 + SECOND).jobs
    assert job_summary(observe(), 1) == JobSummary(JobState.LEASED, 1, 0, T0)
    assert observe().leases == {
        uid(1): {
            "queue": "default",
            "limit_key": None,
            "pump_id": PUMP,
            "run": 1,
            "acquired_at": T0 + SECOND,
            "expires_at": T0 + SECOND + MINUTE,
            "retry": RETRY.encode(),
            "cancel_requested": False,
            "progress": None,
        }
    }
    assert job.lease_id != job.job_id


def test_leased_job_carries_what_an_attempt_needs(store: Store, observe: Observe) -> None:
    options: dict[str, Any] = {
        "wire_name": "shop.charge",
        "queue": "billing",
        "payload": '{"args":[7]}',
        "payload_version": 2,
        "due_at": T0,
        "deadline": T0 + HOUR,
        "tags": "{}",
        "limit_key": "gateway",
        "schedule": "nightly",
        "scheduled_for": T0,
        "workflow": uid(77),
        "trace": "00-trace",
        "own_timeout_seconds": 1.5,
    }
    store.enqueue([new_job(1, priority=7, **options)])
    (job,) = store.claim(claim_request("billing"), now=T0).jobs
    assert job == LeasedJob(
        lease_id=job.lease_id,
        job_id=uid(1),
        run=1,
        spent=0,
        unroutable_since=None,
        retry=RETRY.encode(),
        created_at=observe().jobs[uid(1)]["created_at"],  # type: ignore[arg-type]  # an object
        expires_at=T0 + MINUTE,
        priority=-7,
        **options,
    )


def test_policy_of_the_job_type_governs_before_that_of_the_group(
    store: Store, observe: Observe
) -> None:
    store.enqueue([new_job(1, wire_name="shop.charge"), new_job(2)])
    table = RetryPolicies(default=RETRY, own={"shop.charge": ONCE})
    jobs = store.claim(claim_request(retries=table), now=T0).jobs
    assert [job.retry for job in jobs] == [ONCE.encode(), RETRY.encode()]
    assert [column(observe(), number, "max_attempts") for number in (1, 2)] == [(1,), (3,)]


@pytest.mark.parametrize("limit_key", [None, "gateway"])
@pytest.mark.parametrize(
    ("own", "governs"),
    [
        ({"own_retry": OWN.encode()}, OWN),
        ({"own_retry": OWN.encode(), "own_attempts": 12}, replace(OWN, max_attempts=12)),
        ({"own_attempts": 12}, replace(RETRY, max_attempts=12)),
        ({"own_attempts": 12, "wire_name": "shop.charge"}, replace(ONCE, max_attempts=12)),
    ],
    ids=["policy", "policy and attempts", "attempts", "attempts, waits of the type"],
)
def test_numbers_of_a_job_govern_before_those_of_its_type_and_of_the_group(
    store: Store, observe: Observe, own: dict[str, Any], governs: Retry, limit_key: str | None
) -> None:
    table = RetryPolicies(default=RETRY, own={"shop.charge": ONCE})
    store.enqueue([new_job(1, limit_key=limit_key, **own)])
    (job,) = store.claim(claim_request(retries=table), now=T0).jobs
    assert job.retry == observe().leases[uid(1)]["retry"] == governs.encode()
    assert column(observe(), 1, "max_attempts") == (governs.max_attempts,)


def test_job_is_leased_to_one_caller(store: Store) -> None:
    store.enqueue([new_job(1)])
    first = store.claim(claim_request(), now=T0)
    second = store.claim(claim_request(pump_id=OTHER_PUMP), now=T0)
    assert (numbers(first.jobs), second.jobs) == ((1,), ())


def test_run_grows_with_every_claim_and_spent_does_not(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1)])
    for _ in range(3):
        (job,) = store.claim(claim_request(), now=T0).jobs
        store.report([released(job)], now=T0)
    assert job_summary(observe(), 1) == JobSummary(JobState.SCHEDULED, 3, 0, T0)


def test_leased_job_carries_the_attempts_that_were_used(store: Store) -> None:
    store.enqueue([new_job(1)])
    (job,) = store.claim(claim_request(), now=T0).jobs
    store.report([failed(job, due_at=T0)], now=T0)
    (job,) = store.claim(claim_request(), now=T0).jobs
    assert (job.run, job.spent, job.attempt) == (2, 1, 2)


def test_job_is_due_from_its_very_instant(store: Store) -> None:
    store.enqueue([new_job(1)])
    assert store.claim(claim_request(), now=T0 - TICK).jobs == ()
    assert numbers(store.claim(claim_request(), now=T0).jobs) == (1,)


def test_awaiting_and_ended_jobs_are_not_claimed(store: Store) -> None:
    store.enqueue([new_job(1), new_job(2, parents=edges_to(1)), new_job(3)])
    store.cancel([uid(3)], actor=ACTOR, now=T0)
    assert numbers(store.claim(claim_request(), now=T0).jobs) == (1,)


def test_only_the_queues_that_were_named_are_served(store: Store) -> None:
    store.enqueue([new_job(1, queue="mail"), new_job(2, queue="bulk"), new_job(3)])
    assert numbers(store.claim(claim_request("bulk", "mail"), now=T0).jobs) == (2, 1)


def test_order_is_queue_then_priority_then_due_time_then_id(store: Store) -> None:
    store.enqueue(
        [
            new_job(1, queue="bulk", priority=100, due_at=T0 - HOUR),
            new_job(2, priority=-5, due_at=T0 - HOUR),
            new_job(3, due_at=T0),
            new_job(5, due_at=T0 - SECOND),
            new_job(4, due_at=T0 - SECOND),
            new_job(6, priority=7, due_at=T0),
        ]
    )
    answer = store.claim(claim_request("default", "bulk"), now=T0)
    assert numbers(answer.jobs) == (6, 4, 5, 3, 2, 1)


def test_claim_takes_the_first_of_the_order_up_to_its_limit(store: Store) -> None:
    store.enqueue([new_job(number, priority=-number) for number in range(1, 6)])
    answers = [store.claim(claim_request(limit=2), now=T0) for _ in range(3)]
    assert [numbers(answer.jobs) for answer in answers] == [(1, 2), (3, 4), (5,)]
    assert [answer.exhausted for answer in answers] == [False, False, True]


def test_keyed_and_plain_jobs_of_a_priority_start_by_due_time(store: Store) -> None:
    store.enqueue(
        [
            new_job(1, limit_key="z", due_at=T0 - HOUR),
            new_job(2, due_at=T0 - MINUTE),
            new_job(3, limit_key="b", priority=1),
            new_job(4, limit_key="a", due_at=T0 - SECOND),
            new_job(5),
        ]
    )
    assert numbers(store.claim(claim_request(), now=T0).jobs) == (3, 1, 2, 4, 5)


@pytest.mark.parametrize("limit", [1, 2, 3, 10])
def test_backlog_of_a_key_gives_every_second_start_to_the_others(store: Store, limit: int) -> None:
    keys = ["a", "a", "a", "a", "a", "a", "b", "b", None, "c"]
    store.enqueue([new_job(number, limit_key=key) for number, key in enumerate(keys, start=1)])
    answers = [store.claim(claim_request(limit=limit), now=T0) for _ in range(0, 10, limit)]
    started = [job.limit_key for answer in answers for job in answer.jobs]
    assert started[::2] == ["a"] * 5
    assert sorted(started[1:7:2], key=str) == [None, "b", "c"]


def test_backlog_of_plain_jobs_keeps_its_place(store: Store) -> None:
    store.enqueue([*map(new_job, range(1, 6)), new_job(6, limit_key="a"), new_job(7)])
    assert numbers(store.claim(claim_request(), now=T0).jobs) == (1, 2, 3, 4, 5, 6, 7)


def test_next_opening_is_the_next_time_beside_withheld_jobs(store: Store) -> None:
    store.set_limit("full", number=0, actor=ACTOR, now=T0)
    store.enqueue([new_job(1, limit_key="full"), new_job(2, due_at=T0 + SECOND)])
    answer = store.claim(claim_request(), now=T0)
    assert (answer.next_due, answer.next_opening) == (T0, T0 + SECOND)


def test_queue_named_twice_counts_once(store: Store) -> None:
    store.enqueue([new_job(1), new_job(2, queue="mail")])
    answer = store.claim(claim_request("mail", "default", "mail"), now=T0)
    assert numbers(answer.jobs) == (2, 1)


def test_passed_deadline_is_not_claimed(store: Store) -> None:
    store.enqueue([new_job(1, deadline=T0), new_job(2, deadline=T0 + TICK)])
    answer = store.claim(claim_request(), now=T0)
    assert (numbers(answer.jobs), answer.next_due) == ((2,), T0)


@pytest.mark.row_locks
def test_row_of_another_transaction_is_passed_over_and_counts_as_withheld(subject: Subject) -> None:
    subject.store.enqueue([new_job(1), new_job(2)])
    with subject.hold_job(uid(1)):
        answer = subject.store.claim(claim_request(), now=T0)
    assert (numbers(answer.jobs), answer.exhausted, answer.next_due) == ((2,), True, T0)


@pytest.mark.parametrize("until", [None, T0 + HOUR])
def test_paused_queue_yields_nothing(store: Store, until: object) -> None:
    store.enqueue([new_job(1), new_job(2, queue="mail")])
    store.pause("default", until=until, actor=ACTOR, now=T0)  # type: ignore[arg-type]  # by parameter
    answer = store.claim(claim_request("default", "mail"), now=T0)
    assert (numbers(answer.jobs), answer.next_due) == ((2,), None)


def test_pause_ends_at_its_instant(store: Store) -> None:
    store.enqueue([new_job(1)])
    store.pause("default", until=T0 + HOUR, actor=ACTOR, now=T0)
    assert store.claim(claim_request(), now=T0 + HOUR - TICK).jobs == ()
    assert numbers(store.claim(claim_request(), now=T0 + HOUR).jobs) == (1,)


def test_next_due_is_now_when_the_batch_was_too_small(store: Store) -> None:
    store.enqueue([new_job(1), new_job(2)])
    answer = store.claim(claim_request(limit=1), now=T0 + SECOND)
    assert (numbers(answer.jobs), answer.next_due) == ((1,), T0 + SECOND)


def test_next_due_is_the_earliest_future_job_of_the_served_queues(store: Store) -> None:
    store.enqueue(
        [
            new_job(1, due_at=T0 + HOUR),
            new_job(2, due_at=T0 + MINUTE, priority=-9),
            new_job(3, due_at=T0 + SECOND, queue="mail"),
            new_job(4, due_at=T0 + 2 * MINUTE, limit_key="a"),
        ]
    )
    answer = store.claim(claim_request(), now=T0)
    assert (answer.jobs, answer.exhausted, answer.next_due) == ((), True, T0 + MINUTE)


def test_next_due_is_none_when_nothing_is_scheduled(store: Store) -> None:
    store.enqueue([new_job(1), new_job(2, parents=edges_to(1))])
    answer = store.claim(claim_request(), now=T0)
    assert (numbers(answer.jobs), answer.next_due) == ((1,), None)


def test_empty_store_answers_a_short_claim(store: Store) -> None:
    answer = store.claim(claim_request(), now=T0)
    assert (answer.jobs, answer.exhausted, answer.next_due) == ((), True, None)
