"""Jobs with several limit keys, their reservations, and holds."""

from collections import Counter
from datetime import datetime

import pytest

from backwave_django.core.contract import ClaimResult, Store
from backwave_django.core.lifecycle.job import LeasedJob, NewJob
from backwave_django.core.limits.holds import HoldRequest
from backwave_django.core.limits.keys import (
    LimitSpec,
    job_limit_keys,
    join_keys,
    split_keys,
)
from backwave_django.core.limits.rates import Rate
from tests.conformance.summaries import numbers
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
from tests.support.variants import long_except

SECOND, HOUR = MINUTE / 60, 60 * MINUTE
LATER = T0 + MINUTE
QUEUES = ("default", "mail")
CODE = make_declared_limits(
    {
        **dict.fromkeys("abc", LimitSpec(1)),
        "vendor": LimitSpec(3),
        "customer:*": LimitSpec(2),
        "fast": LimitSpec(rate=Rate.parse("1/second")),
        "quota": LimitSpec(rate=Rate.parse("2/day")),
    }
)


def job(number: int, *keys: str, **options: object) -> NewJob:
    return new_job(number, limit_key=join_keys(keys), **options)


def ask(store: Store, queue: str = "default", *, now: datetime = LATER) -> ClaimResult:
    """Each queue has its own pump."""
    pump = PUMP if queue == "default" else OTHER_PUMP
    return store.claim(claim_request(queue, declared=CODE, pump_id=pump), now=now)


def hold(store: Store, running: LeasedJob, key: str, seconds: int) -> None:
    outcome = failed(running, holds=(HoldRequest(key, seconds * SECOND),))._replace(
        finished_at=LATER
    )
    store.report([outcome], now=LATER)


@pytest.mark.parametrize("share", ["", "one"])
def test_each_key_counts_jobs_with_one_key_and_with_several(store: Store, share: str) -> None:
    store.enqueue([job(1, "vendor", queue="mail")])
    assert len(ask(store, "mail").jobs) == 1
    store.enqueue([job(n, "vendor", f"customer:{n // 5}", share=share) for n in range(2, 12)])
    assert numbers(ask(store).jobs) == (2, 5)
    store.enqueue([job(20, "vendor"), job(21, "customer:0"), job(22, "customer:0")])
    assert numbers(ask(store).jobs) == (21,)


def test_job_uses_no_token_while_another_limit_stops_it(store: Store) -> None:
    store.enqueue([job(number, "quota", "a") for number in (1, 2, 3)])
    for number in (1, 2):
        (running,) = ask(store).jobs
        assert (running.job_id.int, ask(store).jobs) == (number, ())
        store.report([succeeded(running)], now=LATER)
    answer = ask(store)
    assert (answer.jobs, answer.next_due) == ((), LATER + 12 * HOUR)


@pytest.mark.parametrize("key", ["x|a", "x%7Ca", "|", "backwave.keys|0|a|", "backwave.keysake"])
def test_separators_in_a_key_are_text(store: Store, key: str) -> None:
    for other in ("a", "customer:1|*"):
        store.set_limit(other, number=0, actor=ACTOR, now=T0)
    store.set_limit(key, number=2, actor=ACTOR, now=T0)
    store.enqueue([job(1, key), job(2, "customer:1", key), job(3, "customer:1", key)])
    started = ask(store).jobs
    assert [split_keys(each.limit_key or "")[-1] for each in started] == [key, key]
    assert ask(store).jobs == ()


@pytest.mark.parametrize("queue", ["default", "mail"])
@pytest.mark.parametrize("share", ["", "one"])
def test_backlogs_with_one_key_and_with_three_take_turns(
    store: Store, queue: str, share: str
) -> None:
    store.enqueue([job(n, "abc"[n % 3]) for n in range(1, 91)])
    running = {each.limit_key: each for each in ask(store).jobs}
    store.enqueue([job(n, *"abc", queue=queue, share=share, due_at=LATER) for n in range(100, 130)])
    starts: Counter[int] = Counter()
    for step in range(1, 31):  # The keys are never free at the same moment by themselves.
        now = LATER + step * 2 * SECOND
        store.report([succeeded(running.pop(next(iter(running))))], now=now)
        for each in (*ask(store, now=now).jobs, *ask(store, queue, now=now).jobs):
            running[each.limit_key] = each
            starts[len(job_limit_keys(each.limit_key))] += 1
        keys = [key for stored in running for key in job_limit_keys(stored)]
        assert len(keys) == len(set(keys))
    assert starts[3] >= 2
    assert starts[1] >= 6


def test_two_jobs_never_keep_each_others_places(store: Store) -> None:
    store.enqueue([job(1, "a"), job(2, "b")])
    first = ask(store).jobs
    store.enqueue([job(3, "a", "b"), job(4, "b", "a", queue="mail")])
    started: list[int] = []
    for each in first:
        assert ask(store).jobs + ask(store, "mail").jobs == ()
        store.report([succeeded(each)], now=LATER)
    for _ in range(2):
        (running,) = ask(store).jobs + ask(store, "mail").jobs
        started.append(running.job_id.int)
        store.report([succeeded(running)], now=LATER)
    assert sorted(started) == [3, 4]


def test_next_token_is_kept_for_a_job_with_several_keys(store: Store) -> None:
    store.enqueue([job(n, "fast", due_at=LATER) for n in range(1, 9)])
    store.enqueue([job(9, "fast", "a", queue="mail")])
    assert numbers(ask(store).jobs + ask(store, "mail").jobs) == (1,)
    now = LATER + SECOND
    assert numbers(ask(store, now=now).jobs + ask(store, "mail", now=now).jobs) == (9,)


@pytest.fixture
def reserved(store: Store) -> None:
    """Job 2 has reserved the only place of ``a``, which is free now. Job 3 wants it too."""
    store.enqueue([job(1, "a"), job(2, "a", "quota", queue="mail"), job(3, "a", due_at=LATER)])
    (running,) = ask(store).jobs
    assert ask(store, "mail").jobs == ()
    store.report([succeeded(running)], now=LATER)
    assert ask(store).jobs == ()


@pytest.mark.usefixtures("reserved")
@pytest.mark.parametrize("why", ["used up", "held", "stopped", "cancelled", "no pump"])
def test_job_that_cannot_start_soon_keeps_no_place(store: Store, why: str) -> None:
    if why in {"used up", "held"}:
        store.enqueue([job(n, "quota") for n in ((4, 5) if why == "used up" else (4,))])
        running = ask(store).jobs[0]
        if why == "held":
            hold(store, running, "quota", 600)
    elif why == "stopped":
        store.set_limit("quota", number=0, actor=ACTOR, now=LATER)
    elif why == "cancelled":
        store.cancel([job(2).id], actor=ACTOR, now=LATER)
    if why != "no pump":
        assert ask(store, "mail").jobs == ()
    assert numbers(ask(store, now=LATER + MINUTE * (why == "no pump")).jobs) == (3,)


@pytest.mark.parametrize(
    ("queue", "waited", "first"),
    [("mail", 60, 4), ("default", 2, 4), ("default", 5, 2)],
    ids=["same queue", "other queue", "other queue, and the waiter is starving"],
)
def test_higher_priority_takes_a_reserved_place(
    store: Store, queue: str, waited: int, first: int
) -> None:
    store.enqueue([job(1, "a"), job(2, "a", "quota", queue="mail", due_at=LATER - waited * SECOND)])
    (running,) = ask(store).jobs
    assert ask(store, "mail").jobs == ()
    store.report([succeeded(running)], now=LATER)
    # It has not waited at all, so it cannot take the reservation over. It can only be let past.
    store.enqueue([job(4, "a", priority=1, queue=queue, due_at=LATER)])
    assert numbers(ask(store, queue).jobs + ask(store, "mail").jobs) == (first,)


@pytest.mark.parametrize("key", ["a", "fast"])
@pytest.mark.parametrize("priority", long_except([-50, 0, 50], -50))
def test_queues_that_share_a_key_both_make_progress(store: Store, key: str, priority: int) -> None:
    store.enqueue([job(number, key, due_at=LATER) for number in range(1, 31)])
    store.enqueue(
        [job(n, key, queue="mail", priority=priority, due_at=LATER) for n in range(31, 61)]
    )
    running: tuple[LeasedJob, ...] = ()
    starts: Counter[str] = Counter()
    for step in range(25):
        now = LATER + step * SECOND
        store.report([succeeded(each) for each in running], now=now)
        # The pump that frees the slot is the first to ask for it.
        first, second = ("mail", "default") if running and running[0].queue == "mail" else QUEUES
        running = ask(store, first, now=now).jobs + ask(store, second, now=now).jobs
        starts.update(each.queue for each in running)
    assert starts.total() == 25
    assert min(starts["default"], starts["mail"]) >= 3


@pytest.mark.parametrize("key", ["vendor", "quota", "without a limit"])
def test_hold_stops_its_key_until_it_ends(store: Store, key: str) -> None:
    store.enqueue([job(1, key)])
    hold(store, *ask(store).jobs, key, 600)
    store.enqueue([job(2, key, "a"), job(3, "b")])
    assert numbers(ask(store).jobs) == (3,)
    end = LATER + 600 * SECOND
    answer = ask(store, now=end - SECOND)
    assert (answer.jobs, answer.next_due) == ((), end)
    assert numbers(ask(store, now=end).jobs) == (2,)


def test_hold_is_fenced_never_shortened_and_lifted_by_an_operator(store: Store) -> None:
    store.enqueue([job(number, "vendor") for number in range(1, 5)])
    first, second, _third = ask(store).jobs
    hold(store, first, "vendor", 600)
    hold(store, second, "vendor", 5)
    hold(store, first, "vendor", 9_000)
    assert ask(store).next_due == LATER + 600 * SECOND
    assert [store.lift_hold("vendor", actor=ACTOR, now=LATER) for _ in range(2)] == [True, False]
    assert numbers(ask(store).jobs) == (4,)


def test_turn_claims_no_job_of_the_key_that_it_holds(store: Store) -> None:
    store.enqueue([job(1, "a"), job(2, "a")])
    outcome = failed(*ask(store).jobs, holds=(HoldRequest("a", HOUR),))
    _, answer = store.report_and_claim([outcome], claim_request(declared=CODE), now=LATER)
    assert answer.jobs == ()


@pytest.mark.parametrize("priority", [0, 10])
def test_queue_gets_a_vendors_slots_beside_an_old_backlog_of_many_customers(
    store: Store, priority: int
) -> None:
    store.enqueue([job(n, "vendor", f"customer:{n % 20}") for n in range(1, 101)])
    running = list(ask(store).jobs)
    options = {"queue": "mail", "priority": priority, "due_at": LATER}
    store.enqueue([job(n, "vendor", f"customer:{n}", **options) for n in range(201, 206)])
    started: list[LeasedJob] = []
    for step in range(1, 25):
        now, ended = LATER + step * SECOND / 2, running.pop(0)
        store.report([succeeded(ended)], now=now)
        # The pump that frees the slot is the first to ask for it.
        for queue in sorted(QUEUES, key=lambda queue: queue != ended.queue):
            jobs = ask(store, queue, now=now).jobs
            running += jobs
            started += jobs
    assert sum(each.queue == "mail" for each in started) == 5
