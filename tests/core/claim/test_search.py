"""Claims of a pump that relies on its memory: large levels, turns, and other claims."""

from collections import Counter

import pytest

from backwave_django.core.claim.memory import ClaimCache
from backwave_django.core.claim.tables import Level, Survey
from backwave_django.core.limits.keys import join_keys
from tests.conformance.summaries import numbers
from tests.core.claim.pumps import MOMENT, NOW, Watched, customers
from tests.support.builders import (
    ACTOR,
    DAY,
    HOUR,
    OTHER_PUMP,
    SECOND,
    T0,
    claim_request,
    new_job,
    succeeded,
)


def test_full_vendor_costs_one_key_and_hides_no_other_job(pump):
    pump.enqueue(*customers(300))
    running = pump.poll()
    assert numbers(running) == (1, 2)
    assert pump.claim().exhausted
    assert pump.read == {"keys": 1}
    others = pump.enqueue("idle", None, due_at=NOW)
    assert numbers(pump.claim().jobs) == others
    pump.store.report([succeeded(running[0])], now=NOW)
    assert numbers(pump.claim().jobs) == (3,)
    assert pump.read["subqueues"] < 10


def test_backlog_of_one_key_is_listed_instead_of_read(pump):
    pump.enqueue(*["stopped"] * 150)
    pump.enqueue("stopped", priority=1, due_at=NOW + DAY)
    idle = pump.enqueue("idle")
    pump.enqueue(*["stopped"] * 150)
    assert numbers(pump.claim().jobs) == idle
    assert pump.read["jobs"] < 100
    pump.poll()
    answer = pump.claim()
    assert (answer.exhausted, answer.next_due, pump.read["jobs"]) == (True, NOW, 0)


def test_keys_that_wait_for_their_rate_cost_nothing_until_they_open(pump):
    keys = [f"hourly:{number}" for number in range(100)]
    pump.enqueue(*keys, *keys)
    assert len(pump.poll(limit=50)) == 100
    pump.claim()
    answer = pump.claim()
    assert (answer.exhausted, pump.read.total()) == (True, 0)
    assert len(pump.poll(NOW + HOUR, limit=50)) == 100


def test_keys_open_at_their_time_between_two_full_measurements(pump):
    pump.store.set_limit("hourly:*", rate="1/second", actor=ACTOR, now=T0)
    keys = [f"hourly:{number}" for number in range(40)]
    pump.enqueue(*keys, *keys)
    assert [len(pump.poll(at, limit=50)) for at in (NOW, NOW, NOW + SECOND)] == [40, 0, 40]


def test_changed_limit_of_one_key_among_many_applies_to_the_next_claim(pump):
    keys = [f"hourly:{number}" for number in range(100)]
    pump.enqueue(*keys, *keys)
    pump.poll(limit=50)
    pump.claim()
    pump.store.set_limit("hourly:77", rate="9/hour", actor=ACTOR, now=NOW)
    assert [job.limit_key for job in pump.claim().jobs] == ["hourly:77"]


def test_pump_that_still_reads_a_blocked_backlog_starts_a_lower_priority(pump):
    pump.enqueue(*(join_keys(["stopped", f"c{number}"]) for number in range(500)), priority=9)
    urgent = pump.enqueue("idle", priority=9)
    pump.enqueue(*(join_keys(["stopped", f"d{number}"]) for number in range(500)), priority=9)
    plain = pump.enqueue(None)
    answer = pump.claim()
    assert (numbers(answer.jobs), answer.exhausted) == (plain, False)
    assert numbers(pump.poll()) == urgent


def test_burst_of_new_jobs_is_read_in_pages(pump):
    pump.enqueue(*customers(60))
    pump.poll()
    pump.enqueue(*["stopped"] * 200, due_at=NOW + MOMENT)
    idle = pump.enqueue("idle", due_at=NOW + MOMENT)
    assert numbers(pump.claim(NOW + MOMENT).jobs) == idle


def test_clock_that_was_set_back_makes_the_pump_look_again(pump):
    pump.enqueue(*customers(300))
    pump.poll(NOW + HOUR)
    new = pump.enqueue("idle", due_at=NOW)
    assert numbers(pump.poll(NOW)) == new


def test_pump_stops_reading_while_it_has_enough_to_choose_from(pump):
    pump.tune(max_subqueues=200)
    expected = pump.enqueue(*(f"key:{number}" for number in range(400)))
    started = [job for _ in range(4) for job in pump.claim(limit=1).jobs]
    assert pump.read["jobs"] == 0
    assert numbers(started + pump.poll()) == expected


def test_jobs_that_another_pump_took_are_passed_in_few_steps(pump):
    expected = pump.enqueue(*(f"key:{number}" for number in range(400)))
    for _ in range(9):
        pump.claim(limit=1)
    pump.tune(page=400)
    pump.store.claim(claim_request(limit=300, pump_id=OTHER_PUMP), now=NOW)
    assert numbers(pump.claim(limit=2).jobs) == expected[309:311]


def test_busy_key_is_passed_over_if_other_jobs_can_start(pump):
    pump.busy = {"customer:1"}
    _, other = pump.enqueue("customer:1", "customer:2")
    answer = pump.claim()
    assert (numbers(answer.jobs), answer.next_due) == ((other,), NOW)


def test_claim_waits_for_one_busy_key_if_it_would_otherwise_get_nothing(pump):
    pump.busy = {"customer:1", "customer:2"}
    first, _ = pump.enqueue("customer:1", "customer:2")
    assert numbers(pump.claim().jobs) == (first,)


def test_claim_names_the_other_queue_for_which_it_leaves_a_slot(pump):
    pump.enqueue("customer:1", "customer:1")
    (running,) = pump.claim().jobs
    pump.enqueue("customer:1", queue="mail", priority=7)
    assert pump.claim(queues=("mail",), pump_id=OTHER_PUMP).jobs == ()
    pump.store.report([succeeded(running)], now=NOW)
    pump.enqueue("customer:1", due_at=NOW)
    pump.store.cancel([new_job(2).id], actor=ACTOR, now=NOW)
    search = pump.search()
    assert search.run().jobs == ()
    assert [each[:2] for each in search.subqueues_with_freed_slots()] == [("mail", -7)]


def test_keys_take_turns_under_a_vendor_while_plain_jobs_keep_arriving(pump):
    first, second = customers(2)
    pump.store.set_limit("vendor", number=1, actor=ACTOR, now=T0)
    pump.enqueue(*[first] * 20, second)
    running, started = [], []
    for _ in range(4):
        pump.store.report(list(map(succeeded, running)), now=NOW)
        pump.enqueue(None, None, due_at=NOW)
        running = pump.claim(limit=3).jobs
        started += [job.limit_key for job in running]
    assert second in started


def test_job_that_another_transaction_has_locked_holds_up_no_other_key(pump):
    locked, other = pump.enqueue("customer:1", "customer:2")
    pump.store.hold(new_job(locked).id)
    answer = pump.claim(limit=1)
    assert numbers(answer.jobs) == (other,)


def test_full_batch_ends_the_search(pump):
    (first,) = pump.enqueue("customer:1", priority=1)
    pump.enqueue(None)
    assert numbers(pump.claim(limit=1).jobs) == (first,)


def test_level_whose_keyed_jobs_have_gone_since_the_survey_is_plain(pump, monkeypatch):
    plain = pump.enqueue(None)
    level = Level("default", 0, has_plain=True, keyed_until=T0)
    survey = Survey([level], {"default": None}, frozenset(), clock=NOW)
    monkeypatch.setattr(Watched, "survey", lambda _self: survey)
    assert (numbers(pump.claim().jobs), pump.remembered()) == (plain, [])


def test_reservation_is_brief_until_a_busy_pumps_job_has_waited_for_a_minute(pump):
    pump.enqueue("customer:1")
    pump.claim()
    pump.enqueue("customer:1", queue="mail", due_at=NOW)
    lengths = []
    for seconds in (1, 3, 50, 60):
        now = NOW + seconds * SECOND
        pump.claim(now, queues=("mail",))
        lengths.append((pump.store.tables.reservations["customer:1"].until - now) / SECOND)
    assert lengths == [3, 3, 3, 20]


def test_backlog_is_remembered_beyond_the_jobs_that_a_claim_has_read(pump):
    pump.enqueue(*["backlog"] * 30, *(f"key:{number}" for number in range(39)))
    started = Counter(job.limit_key for job in pump.poll(limit=20))
    assert (started["backlog"], started.total()) == (30, 69)


def test_queue_limit_that_fills_before_its_lock_starts_nothing(pump, monkeypatch):
    pump.store.set_limit("queue:default", number=1, actor=ACTOR, now=T0)
    pump.enqueue(None, None)

    def lock_after_another_claim(_self, keys, **_options):
        pump.store.claim(claim_request(pump_id=OTHER_PUMP), now=NOW)
        return set(keys)

    monkeypatch.setattr(Watched, "lock", lock_after_another_claim)
    assert (pump.claim().jobs, len(pump.store.tables.leases)) == ((), 1)


def test_jobs_start_promptly_under_a_strict_rate_and_if_others_wait_for_their_key(pump):
    pump.store.set_limit("quota", rate="9/day strict", actor=ACTOR, now=T0)
    pump.enqueue("quota", "customer:1", "customer:1", "customer:2", None)
    answer = pump.claim()
    start_immediately = {
        job.limit_key for job in answer.jobs if job.lease_id in answer.start_immediately
    }
    assert (len(answer.jobs), start_immediately) == (4, {"quota", "customer:1"})


def test_pump_polls_early_and_backs_off_while_another_queue_uses_its_key(pump):
    pump.enqueue("customer:1", queue="mail")
    pump.claim(queues=("mail",))
    pump.enqueue("customer:1", due_at=NOW)
    now, delays = NOW, []
    for _ in range(4):
        retry_at = pump.claim(now).next_opening
        delays.append((retry_at - now) / MOMENT)
        now = retry_at
    assert delays == [5, 5, 10, 20]


@pytest.mark.parametrize("limit", [1, 4])
@pytest.mark.parametrize("jobs_each", [1, 3])
def test_backlog_of_a_vendor_gives_turns_however_many_customers_it_has(pump, jobs_each, limit):
    pump.store.set_limit("vendor", number=999, actor=ACTOR, now=T0)
    pump.enqueue(*customers(10) * jobs_each, *customers(30)[10:] * jobs_each)
    others = pump.enqueue(None, None, None, "idle")
    started = [job for _ in range(12 // limit) for job in pump.claim(limit=limit).jobs]
    assert set(others) <= set(numbers(started))


def test_short_lived_pumps_begin_with_different_shares(pump):
    for share in "abcd":
        pump.enqueue(*["idle"] * 9, share=share)
    started = []
    for turn_offset in (0.0, 0.3, 0.6, 0.9):
        pump.memory = ClaimCache()
        started += numbers(pump.claim(limit=1, turn_offset=turn_offset).jobs)
    assert started == [1, 10, 19, 28]


def test_large_blocked_backlog_hides_a_job_for_few_full_claims(pump):
    pump.enqueue(
        *["stopped"] * 600, *(f"key:{n}" for n in range(45)), share="a", due_at=T0 + SECOND
    )
    pump.enqueue(*[None] * 9)
    started = [job.limit_key for _ in range(4) for job in pump.claim(limit=1).jobs]
    assert "key:0" in started


@pytest.mark.parametrize("limit", [1, 3, 10])
@pytest.mark.parametrize("number", [999, 2], ids=["vendor never full", "vendor often full"])
def test_plain_jobs_get_every_second_start_beside_a_vendors_customers(pump, number, limit):
    pump.store.set_limit("vendor", number=number, actor=ACTOR, now=T0)
    pump.store.set_limit("customer:*", number=999, actor=ACTOR, now=T0)
    pump.enqueue(*sorted(customers(5) * 20))
    pump.enqueue(*[None] * 60)
    started = pump.run(60, limit=limit)
    keys = Counter(job.limit_key for job in started)
    assert keys[None] >= 29
    assert len(keys) == 6


def test_new_share_starts_within_two_batches_beside_a_share_with_a_key_per_job(pump):
    pump.tune(max_subqueues=100)
    pump.enqueue(*(f"order:{number}" for number in range(600)), share="a")
    pump.run(50, limit=5)
    (new,) = pump.enqueue("order:x", share="b", due_at=NOW)
    assert new in numbers(pump.run(10, limit=5))


@pytest.mark.parametrize("restarts", [False, True])
def test_share_in_the_middle_of_a_backlog_gets_its_turn(pump, restarts):
    pump.tune(max_subqueues=100)
    pump.enqueue(*(f"order:{number}" for number in range(400)), share="a")
    pump.enqueue(*(f"order:{number}" for number in range(400)), share="a", due_at=T0 + 2 * SECOND)
    pump.run(50, limit=5)
    (late,) = pump.enqueue("order:x", share="b", due_at=T0 + SECOND)
    if restarts:
        pump.memory = ClaimCache()
    assert late in numbers(pump.run(10, now=NOW if restarts else NOW + SECOND, limit=5))


@pytest.mark.parametrize(
    "keys",
    [("a", "b", None), tuple(customers(3))],
    ids=["keys", "customers of one vendor"],
)
def test_keys_take_turns_among_pumps_that_start_one_job_each(pump, keys):
    for key in keys:
        pump.enqueue(*[key] * 40)
    started = Counter()
    for number in range(1, 37):
        pump.memory = ClaimCache()
        (job,) = pump.run(1, limit=1, turn_offset=number * 0.618034 % 1)
        started[job.limit_key] += 1
    assert min(started[key] for key in keys) >= 3


def test_many_locked_jobs_hide_none_behind_them(pump):
    pump.tune(page=4)
    *locked, free = pump.enqueue(*(f"key:{number}" for number in range(12)))
    for number in locked:
        pump.store.hold(new_job(number).id)
    assert numbers(pump.poll(limit=1)) == (free,)


def test_backlog_that_can_start_is_not_shelved(pump):
    pump.enqueue(*[f"key:{number}" for number in range(100)] * 3)
    for step in range(30):
        pump.run(10, now=NOW + step * SECOND)
        assert pump.shelved() == 0


def test_new_share_is_not_buried_by_the_burst_that_follows_it(pump):
    pump.enqueue(*["idle"] * 100, share="a")
    pump.run(5, limit=5)
    (new,) = pump.enqueue("idle", share="b", due_at=NOW)
    pump.enqueue(*["idle"] * 100, share="a", due_at=NOW)
    assert new in numbers(pump.run(5, limit=5))
