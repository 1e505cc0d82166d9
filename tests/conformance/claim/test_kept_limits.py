"""Limits whose slots a job keeps until it has finished."""

import pytest

from backwave_django.core.claim.tuning import DEFAULT_TUNING
from backwave_django.core.lifecycle.outcomes import NextCall, OutcomeKind
from backwave_django.core.limits.kept import add_slot_request
from tests.conformance.summaries import numbers
from tests.support.builders import (
    ACTOR,
    DAY,
    HOUR,
    MINUTE,
    OTHER_PUMP,
    PUMP,
    SECOND,
    T0,
    failed,
    make_outcome,
    succeeded,
    uid,
)
from tests.support.store.kept_limits import ask, job_needing_slot, start_and_sleep

#: With this many full keys, a pump relies on announcements instead of measuring them all.
MANY = DEFAULT_TUNING.small_page + 2


def test_claimed_job_counts_before_it_takes_its_slot_and_only_once_afterwards(store):
    store.enqueue([job_needing_slot(1, "pair")])
    (first,) = ask(store).jobs
    assert store.keep_slot(lease_id=first.lease_id, key="pair")
    store.enqueue([job_needing_slot(number, "pair") for number in (2, 3)])
    assert numbers(ask(store).jobs) == (2,)
    assert ask(store, pump_id=OTHER_PUMP).jobs == ()


def test_job_that_is_released_unstarted_keeps_nothing(store):
    store.enqueue([job_needing_slot(number) for number in (1, 2)])
    (first,) = ask(store).jobs
    store.report([make_outcome(first, OutcomeKind.RELEASED, due_at=T0 + DAY)], now=T0)
    assert not store.keep_slot(lease_id=first.lease_id, key="shop:0")
    assert numbers(ask(store).jobs) == (2,)


def test_keeper_wakes_up_behind_the_jobs_that_it_blocks(store):
    store.enqueue([job_needing_slot(number) for number in range(1, 100)])
    start_and_sleep(store, until=T0 + HOUR)
    result = ask(store)
    assert (result.jobs, result.awaits_operator) == ((), True)
    assert numbers(ask(store, now=T0 + HOUR).jobs) == (1,)


def test_no_more_keepers_run_than_a_lowered_number(store):
    store.enqueue([job_needing_slot(number, "pair") for number in (1, 2)])
    start_and_sleep(store, until=T0 + HOUR)
    store.set_limit("pair", number=1, actor=ACTOR, now=T0)
    assert numbers(ask(store, now=T0 + HOUR).jobs) == (1,)


@pytest.mark.parametrize("end", [succeeded, failed])
def test_end_of_a_running_keeper_frees_one_slot(store, end):
    store.enqueue([job_needing_slot(number) for number in (1, 2, 3)])
    (first,) = ask(store).jobs
    store.keep_slot(lease_id=first.lease_id, key="shop:0")
    store.report([end(first), end(first)], now=T0)
    assert numbers(ask(store).jobs) == (2,)


@pytest.mark.parametrize("loses_lease", [False, True])
def test_keeper_keeps_its_slot_when_its_lease_is_lost(subject, loses_lease):
    store = subject.store
    store.enqueue([job_needing_slot(1), job_needing_slot(2, priority=5, due_at=T0 + SECOND)])
    (first,) = ask(store).jobs
    store.keep_slot(lease_id=first.lease_id, key="shop:0")
    if loses_lease:
        subject.lose_lease(first.job_id)
    later = T0 + HOUR
    store.expire_leases(limit=10, now=later)
    assert numbers(ask(store, now=later + HOUR).jobs) == (1,)


def fill_keys(store, keys, **options_of_first):
    """Give each key a sleeping keeper and a waiting job, and let two pumps see that."""
    store.enqueue([job_needing_slot(1, **options_of_first)])
    store.enqueue([job_needing_slot(1 + key, f"shop:{key}") for key in range(1, keys)])
    start_and_sleep(store, until=T0 + DAY)
    store.enqueue([job_needing_slot(1_000 + key, f"shop:{key}") for key in range(keys)])
    store.enqueue([job_needing_slot(2_000)])
    for pump in (PUMP, OTHER_PUMP) * 3:
        assert ask(store, pump_id=pump).jobs == ()


@pytest.mark.parametrize("keys", [1, MANY])
@pytest.mark.parametrize("end", ["cancel", "deadline", "requeue", "delete", "erase", "raise"])
def test_each_pump_learns_of_a_free_slot_within_a_poll(store, keys, end):
    fill_keys(store, keys, owner="acme", deadline=T0 + 20 * SECOND if end == "deadline" else None)
    now = T0 + MINUTE / 2
    if end == "raise":
        store.set_limit("shop:0", number=2, actor=ACTOR, now=now)
    elif end == "deadline":
        store.settle(limit=10, now=now)
    elif end == "erase":
        store.close_owner("acme", erase_at=now, actor=ACTOR, now=now)
        while store.settle(limit=10, now=now).full:
            pass
    else:
        store.cancel([uid(1)], actor=ACTOR, now=now)
    if end == "requeue":
        store.requeue([uid(1)], actor=ACTOR, now=now + HOUR)
    elif end == "delete":
        store.delete([uid(1)], actor=ACTOR, now=now)
    (job,) = ask(store, now=now).jobs
    assert job.job_id == uid(1_000)
    # The first pump has used up the announcement, but leaves the slot to the second.
    store.report([make_outcome(job, OutcomeKind.RELEASED, due_at=T0 + DAY)], now=now)
    assert numbers(ask(store, pump_id=OTHER_PUMP, now=now).jobs) == (2_000,)


def test_slot_of_a_keeper_that_moves_to_another_key_is_taken_within_a_poll(store):
    fill_keys(store, MANY)
    store.run_now([uid(1)], actor=ACTOR, now=T0)
    (keeper,) = ask(store).jobs
    call = NextCall("[]", "default", 0, None, None, add_slot_request("shop:1", "shop:1"))
    store.report([failed(keeper, due_at=T0, next_call=call)], now=T0)
    assert numbers(ask(store, pump_id=OTHER_PUMP).jobs) == (1_000,)


def test_keeper_that_is_deleted_by_hand_frees_its_slot(subject):
    store = subject.store
    store.enqueue([job_needing_slot(number) for number in (1, 2, 3)])
    start_and_sleep(store, until=T0 + DAY)
    assert ask(store).jobs == ()
    subject.lose_job(uid(1))
    assert numbers(ask(store).jobs) == (2,)
