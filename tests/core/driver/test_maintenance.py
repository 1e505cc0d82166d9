from typing import Any
from uuid import UUID

import pytest

from backwave_django.core.driver import commands as c
from backwave_django.core.driver.maintenance import HeartbeatScheduler, MaintenanceQueue
from tests.support.core.drivers import EXPIRE, SECOND, SETTLE, T0, at, config, require_time
from tests.support.core.maintenance import PURGE, take_all

DISPOSE = c.ExpireDeadPumpLeases(pumps=(UUID(int=9),))


def contact(**settings: Any) -> HeartbeatScheduler:
    return HeartbeatScheduler(config=config(**settings), now=T0)


def upkeep(**settings: Any) -> MaintenanceQueue:
    return MaintenanceQueue(config=config(**settings), now=T0)


def test_a_fresh_pump_may_not_sweep():
    assert not contact().can_expire_leases(now=at(3600))


def test_contact_without_a_heartbeat_is_not_enough_to_sweep():
    link = contact()
    for second in range(0, 61, 20):
        link.record_result(now=at(second))
    assert not link.can_expire_leases(now=at(60))


@pytest.mark.parametrize(("interval", "wait"), [(20, 30), (1, 11)])
def test_sweep_waits_for_a_peer_whose_call_hangs_and_then_backs_off(interval, wait):
    link = contact(heartbeat_interval=interval * SECOND, lease_duration=60 * SECOND)
    link.record_result(now=T0)
    link.record_heartbeat_result(clock=T0, now=T0)
    assert not link.can_expire_leases(now=at(wait - 0.1))
    assert link.can_expire_leases(now=at(wait))


@pytest.mark.parametrize(("gap", "may_sweep"), [(3, True), (10, True), (11, False)])
def test_slow_answers_do_not_keep_a_pump_with_frequent_heartbeats_from_sweeping(gap, may_sweep):
    link = contact(heartbeat_interval=SECOND, lease_duration=60 * SECOND)
    for second in range(0, 60, gap):
        link.record_result(now=at(second))
        link.record_heartbeat_result(clock=at(second), now=at(second))
    assert link.can_expire_leases(now=at(second)) is may_sweep


def test_a_fault_breaks_contact():
    link = contact()
    link.record_result(now=T0)
    link.record_heartbeat_result(clock=T0, now=T0)
    link.record_store_error(now=at(30))
    link.record_result(now=at(31))
    assert not link.can_expire_leases(now=at(60))
    link.record_heartbeat_result(clock=T0, now=at(31))
    assert not link.can_expire_leases(now=at(60))
    assert link.can_expire_leases(now=at(61))


def test_silence_longer_than_a_lease_would_have_left_breaks_contact():
    link = contact()
    link.record_result(now=T0)
    link.record_heartbeat_result(clock=T0, now=T0)
    link.record_result(now=at(40))
    assert link.can_expire_leases(now=at(40))
    link.record_result(now=at(80.1))
    assert not link.can_expire_leases(now=at(80.1))


def test_the_silence_of_a_pump_that_just_waits_for_its_heartbeat_breaks_nothing():
    link = contact(heartbeat_interval=50 * SECOND)
    link.record_result(now=T0)
    link.record_heartbeat_result(clock=T0, now=T0)
    link.record_result(now=at(55))
    assert link.can_expire_leases(now=at(60))
    link.record_result(now=at(120))
    assert not link.can_expire_leases(now=at(120))


def test_a_fault_wants_a_heartbeat_and_a_recovery_after_the_backoff():
    link = contact()
    link.record_heartbeat_result(clock=T0, now=T0)
    link.record_store_error(now=at(5))
    assert (link.next_heartbeat_at, link.recover, link.retry_at) == (at(5), True, at(6))
    assert link.is_waiting_to_retry(now=at(5.9))
    assert not link.is_waiting_to_retry(now=at(6))


def test_backoff_doubles_up_to_ten_seconds_or_half_a_heartbeat_interval():
    for poll, beat, waits in ((4, 30, [4, 8, 10, 10]), (30, 30, [10, 10]), (1, 6, [1, 2, 3, 3])):
        link = contact(poll_interval=poll * SECOND, heartbeat_interval=beat * SECOND)
        seen = []
        for _ in waits:
            link.record_store_error(now=T0)
            seen.append((require_time(link.retry_at) - T0).total_seconds())
        assert seen == waits


def test_an_answer_restores_the_backoff():
    link = contact()
    link.record_store_error(now=T0)
    link.record_store_error(now=T0)
    link.record_result(now=T0)
    assert link.retry_at is None
    link.record_store_error(now=T0)
    assert link.retry_at == at(1)


def test_a_hint_brings_the_heartbeat_forward():
    link = contact()
    link.record_heartbeat_result(clock=T0, now=T0)
    link.record_hint(now=at(3))
    assert link.next_heartbeat_at == at(3)
    link.record_heartbeat_sent(now=T0)
    link.record_heartbeat_result(clock=at(4), now=at(4))
    assert link.next_heartbeat_at == at(24)


def test_a_hint_during_a_heartbeat_wants_another():
    link = contact()
    link.record_heartbeat_sent(now=T0)
    link.record_hint(now=at(1))
    link.record_heartbeat_result(clock=at(2), now=at(2))
    assert link.next_heartbeat_at == at(2)


def test_a_clock_set_back_moves_what_is_set():
    link = contact()
    link.shift_deadlines(-SECOND)
    assert (link.next_heartbeat_at, link.retry_at) == (at(-1), None)
    link.record_store_error(now=at(-1))
    link.shift_deadlines(-SECOND)
    assert (link.next_heartbeat_at, link.retry_at) == (at(-2), at(-1))


def test_a_clock_set_back_keeps_the_length_of_contact():
    link = contact()
    link.record_result(now=T0)
    link.record_heartbeat_result(clock=T0, now=T0)
    link.shift_deadlines(at(-3600) - T0)
    assert not link.can_expire_leases(now=at(-3571))
    assert link.can_expire_leases(now=at(-3570))


def test_sweeps_are_due_at_the_start_and_at_every_interval():
    chores = upkeep()
    chores.queue_due_commands(now=T0)
    assert take_all(chores) == [EXPIRE, SETTLE]
    chores.queue_due_commands(now=at(4.9))
    assert not chores.has_due_commands()
    chores.queue_due_commands(now=at(5))
    assert take_all(chores) == [EXPIRE, SETTLE]


def test_expired_leases_wait_for_the_next_interval_when_it_is_too_early():
    chores = upkeep()
    chores.queue_due_commands(now=T0)
    assert chores.take(can_expire_leases=False) == (SETTLE,)
    assert chores.take(can_expire_leases=True) == ()


def test_nothing_is_taken_when_only_expired_leases_are_due():
    chores = upkeep()
    chores.queue_command(EXPIRE)
    assert chores.take(can_expire_leases=False) == ()


def test_purges_are_due_once_a_minute():
    chores = upkeep(maintenance_interval=3600 * SECOND)
    chores.queue_due_commands(now=T0)
    take_all(chores)
    assert chores.next_check_at == at(60)
    chores.queue_due_commands(now=at(60))
    assert take_all(chores) == [PURGE]
    assert chores.next_check_at == at(120)


def test_an_unfinished_purge_rests_for_as_long_as_its_batch_took():
    chores = upkeep(maintenance_interval=3600 * SECOND)
    chores.queue_due_commands(now=at(60))
    assert PURGE in take_all(chores)
    chores.rest_before_next_purge(now=at(62))
    chores.queue_due_commands(now=at(63))
    chores.requeue_deferred_commands()
    assert (take_all(chores), chores.next_check_at) == ([], at(64))
    chores.queue_due_commands(now=at(64))
    assert take_all(chores) == [PURGE]


def test_where_everything_is_kept_no_purge_is_due():
    chores = upkeep(purges=False, maintenance_interval=3600 * SECOND)
    chores.queue_due_commands(now=T0)
    take_all(chores)
    assert chores.next_check_at == at(3600)
    chores.queue_due_commands(now=at(60))
    assert not chores.has_due_commands()


def test_a_maintenance_command_is_queued_once():
    chores = upkeep()
    chores.queue_command(SETTLE)
    chores.queue_command(SETTLE)
    assert take_all(chores) == [SETTLE]


def test_disposals_come_first():
    chores = upkeep()
    chores.queue_due_commands(now=T0)
    chores.queue_command_first(DISPOSE)
    assert take_all(chores, can_expire_leases=False) == [DISPOSE, SETTLE]


def test_a_clock_set_back_moves_the_maintenance_commands():
    chores = upkeep()
    chores.queue_due_commands(now=T0)
    chores.shift_deadlines(-SECOND)
    assert chores.next_check_at == at(4)


def test_a_clock_that_was_set_forward_wants_another_heartbeat_once():
    link = contact()
    link.record_heartbeat_sent(now=at(20))
    link.record_heartbeat_result(clock=at(140), now=at(21))
    assert link.next_heartbeat_at == at(21)
    link.record_heartbeat_sent(now=at(21))
    link.record_heartbeat_result(clock=at(140), now=at(22))  # nobody follows that clock
    assert link.next_heartbeat_at == at(42)


def test_an_answer_that_was_waited_for_wants_no_other_heartbeat():
    link = contact()
    link.record_heartbeat_sent(now=at(20))
    link.record_heartbeat_result(clock=at(30), now=at(30))
    assert link.next_heartbeat_at == at(50)
