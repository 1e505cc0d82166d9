"""A pump's memory is bounded, and what it has no room for still starts."""

import pytest

from backwave_django.core.limits.capacity import BlockedSubqueue, Reservation
from backwave_django.core.limits.keys import join_keys
from backwave_django.core.limits.subqueues import Subqueue
from tests.conformance.summaries import numbers
from tests.core.claim.pumps import NOW, customers
from tests.support.builders import ACTOR, HOUR, SECOND, T0, new_job, succeeded

ROOM = 20


@pytest.fixture(autouse=True)
def _little_room(pump):
    pump.tune(max_subqueues=ROOM, lookahead=8, refresh_every=100 * HOUR)


def keys(pattern, count=150):
    return [join_keys([key.format(number) for key in pattern]) for number in range(count)]


@pytest.mark.parametrize("pattern", [("stopped", "order:{}"), ("stopped:{}",)])
@pytest.mark.parametrize("priorities", [1, 5])
def test_idle_pump_remembers_few_subqueues_and_reads_none_again(pump, pattern, priorities):
    for priority in range(priorities):
        pump.enqueue(*keys(pattern), priority=priority)
    pump.poll()
    assert 0 < len(pump.remembered()) <= ROOM
    assert (pump.claim(NOW + SECOND).exhausted, pump.read["jobs"]) == (True, 0)


def test_forgotten_jobs_of_a_busy_vendor_start_in_order(pump):
    waiting = pump.enqueue(*customers(150))
    running = pump.poll()
    started = list(running)
    while running:
        pump.store.report(list(map(succeeded, running)), now=NOW)
        running = pump.poll()
        started += running
    assert numbers(started) == waiting


def test_forgotten_keys_start_when_their_holds_end(pump):
    held = keys(["key:{}"], 60)
    # The youngest job's hold ends first.
    pump.store.tables.holds = {key: NOW + (60 - index) * HOUR for index, key in enumerate(held)}
    pump.enqueue(*held)
    now = NOW
    for key in reversed(held):
        assert pump.poll(now) == []
        now = pump.claim(now).next_due
        assert [job.limit_key for job in pump.poll(now)] == [key]


def test_changed_limit_of_a_forgotten_key_applies_to_the_next_claim(pump):
    pump.enqueue(*keys(["stopped:{}"]))
    pump.poll()
    pump.store.set_limit("stopped:149", number=1, actor=ACTOR, now=NOW)
    assert [job.limit_key for job in pump.claim().jobs] == ["stopped:149"]


def test_changed_limit_of_one_of_several_forgotten_keys_applies_to_the_next_poll(pump):
    waiting = pump.enqueue(*keys(["free", "stopped:{}"]))
    pump.poll()
    pump.store.set_limit("stopped:149", number=1, actor=ACTOR, now=NOW)
    assert numbers(pump.poll()) == waiting[-1:]


def test_long_line_crowds_out_no_other_key_or_share(pump):
    pump.enqueue(*keys(["stopped", "order:{}"]), share="a")
    pump.enqueue("stopped:1", share="a")
    pump.enqueue(join_keys(["stopped", "order:x"]), share="b")
    pump.enqueue(*keys(["stopped", "item:{}"]), share="a")
    pump.poll()
    remembered = {(subqueue.share, subqueue.key) for subqueue in pump.remembered()}
    assert remembered >= {("a", "stopped:1"), ("b", join_keys(["stopped", "order:x"]))}


def test_remembered_subqueues_that_never_run_dry_starve_no_forgotten_one(pump):
    waiting = pump.enqueue(*customers(60))
    started = pump.poll()
    pump.store.report(list(map(succeeded, started)), now=NOW)
    for _ in range(150):
        pump.enqueue(*customers(5), due_at=NOW)
        started += pump.run(2)
    assert set(waiting) <= set(numbers(started))


def test_more_locked_jobs_than_fit_hide_no_other_and_let_the_pump_rest(pump):
    pump.tune(page=25)
    waiting = pump.enqueue(*keys(["key:{}"]))
    for number in waiting:
        pump.store.hold(new_job(number).id)
    assert pump.poll() == []
    pump.store.release(new_job(waiting[100]).id)
    assert numbers(pump.poll()) == (waiting[100],)


def test_plain_jobs_are_never_forgotten(pump):
    plain = pump.enqueue(*[None] * 60)
    pump.enqueue(*keys(["stopped:{}"]))
    assert numbers(pump.run(60)) == plain


def test_slot_that_is_reserved_for_a_forgotten_subqueue_is_used(pump):
    waiting = pump.enqueue(*customers(60))
    running = pump.poll()
    owner = BlockedSubqueue(Subqueue("default", 0, key=customers(60)[-1]), T0)
    pump.store.tables.reservations["vendor"] = Reservation(owner, NOW + HOUR)
    pump.store.report([succeeded(running[0])], now=NOW)
    assert numbers(pump.claim().jobs) == waiting[-1:]


def test_claim_goes_on_to_forgotten_jobs_when_the_remembered_ones_have_started(pump):
    waiting = pump.enqueue(*keys(["stopped", "order:{}"]))
    pump.poll()
    pump.store.set_limit("stopped", number=1_000, actor=ACTOR, now=NOW)
    assert numbers(pump.claim(limit=2 * ROOM).jobs) == waiting[: 2 * ROOM]
