"""Maintenance with pumps that live briefly, and maintenance that fails."""

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.driver.handover import (
    EarlierPump,
    build_registered_event,
    earlier_pump_lookback,
)
from backwave_django.core.driver.maintenance import MaintenanceBackoff, MaintenanceQueue
from tests.support.core import drivers as d
from tests.support.core.drivers import EXPIRE, SECOND, SETTLE, T0, at, config
from tests.support.core.maintenance import PURGE, take_all

INTERVAL = 20 * SECOND


def lived(start: float, stop: float | None) -> EarlierPump:
    return EarlierPump(at(start), at(start), None if stop is None else at(stop))


def learns(*others: EarlierPump, second: float) -> e.Registered:
    return build_registered_event(
        others, started_at=at(second), heartbeat_interval=INTERVAL, now=at(second)
    )


def test_the_first_pump_inherits_nothing_and_purges():
    assert learns(second=100) == e.Registered(reachable_since=at(100), purges=True)


def test_short_lives_add_up_to_unbroken_contact():
    others = [lived(start, start + 4) for start in range(60, 100, 4)]
    assert learns(*others, second=100).reachable_since == at(70)
    lookback = earlier_pump_lookback(heartbeat_interval=INTERVAL, lease_duration=3 * INTERVAL)
    assert at(100) - lookback < at(60)


def test_contact_from_before_an_outage_is_not_inherited():
    others = [lived(0, 20), lived(20, None), lived(85, 95)]
    assert learns(*others, second=100).reachable_since == at(95)


def test_pumps_with_gaps_between_them_inherit_the_silence_of_the_leases():
    def reachable_since(silence):
        return build_registered_event(
            [], started_at=at(600), heartbeat_interval=INTERVAL, lease_silence=silence, now=at(600)
        ).reachable_since

    assert reachable_since(300 * SECOND) == at(310)
    assert reachable_since(29 * SECOND) == at(600)


def test_only_the_first_pump_of_a_period_purges():
    assert not learns(lived(101, 102), second=103).purges
    assert learns(lived(104, None), second=103).purges
    assert learns(lived(99, 102), second=103).purges


def test_a_pump_that_is_done_finishes_its_first_round_of_maintenance():
    driver = d.new_driver()
    driver.step(e.Registered(reachable_since=at(-30), purges=True), now=T0)
    driver.step(e.FinishRequested(when_idle=False), now=T0)
    assert driver.step(d.heartbeat_returned(), now=T0) == (EXPIRE,)
    assert driver.step(d.leases_expired(), now=T0) == (SETTLE,)
    assert driver.step(d.jobs_settled(), now=T0) == (PURGE,)
    exit_now = c.Exit(abandoned=0, unrecorded=0)
    assert driver.step(e.SweepReturned(answer=d.sweep_result(1_000, full=True)), now=T0) == (
        exit_now,
    )


def test_a_new_pump_that_inherits_no_contact_leaves_leases_alone():
    driver = d.new_driver()
    driver.step(e.Registered(reachable_since=T0, purges=False), now=T0)
    assert driver.step(d.heartbeat_returned(), now=T0)[1:] == (SETTLE,)


def test_a_failing_sweep_is_repeated_once_and_then_backs_off_up_to_a_limit():
    failing, pauses = MaintenanceBackoff(every=5 * SECOND), []
    for _ in range(7):
        failing.record_store_error(SETTLE, now=T0)
        pauses.append(sum(failing.should_postpone(SETTLE, now=at(second)) for second in range(200)))
    assert pauses == [0, 5, 10, 20, 40, 80, 80]
    assert not failing.should_postpone(EXPIRE, now=T0)


def test_a_success_ends_the_backoff():
    failing = MaintenanceBackoff(every=5 * SECOND)
    failing.record_store_error(SETTLE, now=T0)
    failing.record_result(SETTLE)
    failing.record_store_error(SETTLE, now=T0)
    assert not failing.should_postpone(SETTLE, now=T0)


def test_a_purge_that_was_queued_before_another_one_failed_waits_too():
    chores = MaintenanceQueue(config=config(), now=T0)
    chores.queue_command(PURGE)
    chores.failing.record_store_error(PURGE, now=T0)
    assert take_all(chores) == []
    chores.queue_due_commands(now=at(59))
    assert PURGE not in take_all(chores)
    chores.queue_due_commands(now=at(60))
    assert take_all(chores) == [PURGE]
