"""Blocked backlogs are shelved, and hide no job that can start."""

import pytest

from backwave_django.core.claim.memory import ClaimCache
from backwave_django.core.limits.keys import LimitSpec
from tests.conformance.summaries import numbers
from tests.core.claim.pumps import MOMENT, NOW, customers
from tests.support.builders import (
    ACTOR,
    HOUR,
    MINUTE,
    OTHER_PUMP,
    SECOND,
    T0,
    make_declared_limits,
    new_job,
    released,
    succeeded,
)


def stopped(count):
    return [f"stopped:{number}" for number in range(count)]


@pytest.mark.parametrize("due_at", [T0 - HOUR, T0, T0 + SECOND, NOW - MOMENT])
def test_next_claim_finds_a_late_commit_and_reads_nothing_else(pump, due_at):
    pump.enqueue(*customers(300))
    pump.poll()
    late = pump.enqueue("idle", due_at=due_at)
    assert numbers(pump.claim(NOW + MOMENT).jobs) == late
    assert pump.read["jobs"] == 1


def test_late_commit_is_found_while_another_claim_never_finishes_shelving(pump):
    pump.is_shelving_busy = True
    pump.enqueue(*customers(300))
    pump.poll()
    late = pump.enqueue("idle", due_at=T0 - SECOND)
    assert numbers(pump.poll(NOW + MOMENT)) == late


@pytest.mark.parametrize("priority", [0, 5])
@pytest.mark.parametrize("is_shelved", [False, True])
def test_new_pump_that_claims_in_order_passes_over_no_job_behind_a_blocked_backlog(
    pump, priority, is_shelved
):
    pump.enqueue(*stopped(300), priority=priority)
    if is_shelved:
        pump.poll()
    behind = pump.enqueue(*(f"unlimited:{number}" for number in range(100)), priority=priority)
    pump.enqueue(*[None] * 100, due_at=T0 + SECOND)
    started = []
    for run in range(3):
        pump.memory = ClaimCache()
        started += numbers(pump.run(4, limit=4, in_order=True, turn_offset=0.1 + run / 3))
    of_backlog = [number for number in started if number in behind]
    assert len(of_backlog) >= (12 if priority else 6)
    assert max(of_backlog) < behind[50]


def test_released_job_is_found_again_at_once(pump):
    pump.enqueue(*customers(300))
    first, _second = pump.poll()
    pump.store.report([released(first)], now=NOW)
    assert len(pump.claim().jobs) == 1


def test_job_that_another_pump_has_shelved_is_found(pump):
    pump.enqueue(*stopped(100))
    pump.poll()
    pump.enqueue("customer:1")
    (running,) = pump.poll(pump_id=OTHER_PUMP)
    waiting = pump.enqueue("customer:1", priority=5)
    pump.poll(pump_id=OTHER_PUMP)
    pump.store.report([succeeded(running)], now=NOW)
    assert (pump.shelved(), numbers(pump.claim().jobs)) == (101, waiting)


def test_job_that_a_pump_with_a_fast_clock_has_shelved_starts_when_it_is_due(pump):
    pump.enqueue(*stopped(100), "customer:1")
    (running,) = pump.poll()
    early = pump.enqueue("customer:1", due_at=NOW + MOMENT)
    pump.poll(NOW + MOMENT, pump_id=OTHER_PUMP)
    pump.memory._last_claim_at = NOW  # Real pumps do not share a cache.
    pump.store.report([succeeded(running)], now=NOW)
    assert pump.poll() == []
    assert numbers(pump.claim(NOW + MOMENT).jobs) == early


def test_shelved_job_starts_although_the_clock_goes_back_a_little(pump):
    pump.enqueue(*stopped(100), "customer:1")
    (running,) = pump.poll()
    waiting = pump.enqueue("customer:1", due_at=NOW)
    pump.poll()
    pump.store.report([succeeded(running)], now=NOW)
    assert pump.poll(NOW - MOMENT) == []
    assert numbers(pump.poll()) == waiting


@pytest.mark.parametrize("priorities", [1, 20])
def test_new_pump_starts_a_new_job_with_its_first_claim(pump, priorities):
    for priority in range(priorities):
        pump.enqueue(*stopped(600 // priorities), priority=priority)
    new = pump.enqueue("idle", due_at=NOW) + pump.enqueue(None, queue="mail")
    assert numbers(pump.claim(queues=("default", "mail")).jobs) == new


def test_new_pump_starts_the_oldest_shelved_jobs_first(pump):
    waiting = pump.enqueue(*stopped(300))
    pump.poll()
    pump.store.set_limit("stopped:*", number=1, actor=ACTOR, now=NOW)
    pump.memory = ClaimCache()
    assert numbers(pump.run(300)) == waiting


def test_few_blocked_jobs_are_not_worth_shelving(pump):
    pump.enqueue(*stopped(15))
    pump.poll()
    assert pump.shelved() == 0


def test_few_blocked_jobs_in_each_of_many_priorities_are_shelved(pump):
    for priority in range(20):
        pump.enqueue("stopped", "stopped", priority=priority)
    for _ in range(3):
        pump.claim()
    assert pump.read == {"keys": 1}


def test_blocked_jobs_are_shelved_while_plain_ones_keep_the_pump_busy(pump):
    pump.enqueue(*[None] * 400, *stopped(200), "stopped")
    for step in range(30):
        pump.run(10, now=NOW + step * SECOND)
    assert pump.shelved() > 150


def test_other_operator_actions_make_the_pump_measure_nothing(pump):
    pump.enqueue(*stopped(100))
    (other,) = pump.enqueue(None, queue="mail")
    pump.poll()
    pump.store.cancel([new_job(other).id], actor=ACTOR, now=NOW)
    pump.claim()
    assert pump.read.total() == 0


def test_changed_pattern_applies_to_the_next_claim(pump):
    pump.enqueue(*stopped(100))
    pump.poll()
    pump.store.set_limit("stopped:7*", number=1, actor=ACTOR, now=NOW)
    assert (len(pump.claim(limit=50).jobs), pump.read["subqueues"]) == (11, 11)


def test_lifted_hold_applies_to_the_next_claim(pump):
    keys = [f"key:{number}" for number in range(100)]
    pump.store.tables.holds = dict.fromkeys(keys, NOW + HOUR)
    pump.enqueue(*keys)
    pump.poll()
    pump.store.lift_hold("key:7", actor=ACTOR, now=NOW)
    assert [job.limit_key for job in pump.claim().jobs] == ["key:7"]


def test_changed_declared_limits_apply_to_the_next_claim(pump):
    pump.enqueue(*stopped(100))
    pump.poll()
    assert len(pump.claim(declared=make_declared_limits({})).jobs) == 10


def test_shelved_jobs_of_a_paused_type_start_when_it_is_resumed(pump):
    waiting = pump.enqueue(*stopped(100))
    pump.poll()
    pump.store.pause_job_type("shop.pack", until=None, actor=ACTOR, now=NOW)
    pump.store.set_limit("stopped:*", number=1, actor=ACTOR, now=NOW)
    assert pump.poll() == []
    pump.store.resume_job_type("shop.pack", actor=ACTOR, now=NOW)
    assert numbers(pump.poll()) == waiting


def test_changes_that_nothing_announces_are_found_by_a_refresh(pump):
    pump.enqueue(*stopped(100))
    pump.poll()
    (moved,) = pump.enqueue("idle", priority=3)
    pump.store.tables.jobs[new_job(moved).id].shelf = 1
    pump.store.tables.limits["stopped:0"] = LimitSpec(1)
    assert sorted(numbers(pump.poll(NOW + MINUTE))) == [1, moved]


def test_refresh_forgets_subqueues_whose_jobs_are_gone(pump):
    cancelled = pump.enqueue(*stopped(100))[1:]
    pump.poll()
    pump.store.cancel([new_job(number).id for number in cancelled], actor=ACTOR, now=NOW)
    pump.poll(NOW + MINUTE)
    assert [subqueue.key for subqueue in pump.remembered()] == ["stopped:0"]


def test_pump_stops_scanning_jobs_that_another_has_shelved(pump):
    pump.enqueue(*stopped(400))
    pump.is_shelving_busy = True
    pump.claim()
    pump.is_shelving_busy = False
    pump.poll(pump_id=OTHER_PUMP)
    jobs_read = 0
    while not pump.claim().exhausted:
        jobs_read += pump.read["jobs"]
    assert jobs_read == 400


def test_jobs_whose_keys_open_together_start_in_the_order_in_which_they_were_blocked(pump):
    """The order must not depend on the hashes of the keys, which differ between processes."""
    tenants = [f"customer:{number}" for number in range(12)]
    pump.tune(small_page=64, keys_always_measured=2)
    pump.enqueue(*[tenants[0]] * 3, *tenants[1:] * 3)
    rounds = [[job.limit_key for job in pump.run(12, limit=20)] for _ in range(3)]
    assert rounds == [tenants] * 3


@pytest.mark.parametrize("key", ["stopped", "queue:default"])
def test_claim_says_if_only_an_operator_can_let_due_jobs_start(pump, key):
    pump.store.set_limit(key, number=0, actor=ACTOR, now=NOW)
    pump.enqueue("stopped")
    assert pump.claim().awaits_operator
    pump.store.set_limit(key, number=1, actor=ACTOR, now=NOW)
    pump.enqueue(*["customer:1"] * 2)
    pump.poll()
    assert not pump.claim().awaits_operator


def test_single_blocked_job_is_shelved_once_it_holds_a_floor_down(pump):
    pump.enqueue("stopped", due_at=NOW)
    pump.has_floors = True
    pump.poll(NOW)
    assert pump.shelved() == 0
    pump.poll(NOW + 2 * SECOND)
    assert pump.shelved() == 1
