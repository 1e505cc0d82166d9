"""A pump that stops waits for the callbacks of atomic jobs, for up to its shutdown timeout."""

import pytest

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.groups import PumpStopConditions
from tests.support.core.drivers import (
    DRAIN,
    IDLE,
    T0,
    TICK,
    advance_with_idle_store,
    answer_with_empty_results,
    at,
    attempt_committed,
    attempt_succeeded,
    cancel,
    claimed,
    empty_result_for,
    heartbeat_returned,
    job,
    jobs,
    lease,
    started_driver,
)
from tests.support.core.steps import DRAINED, HURRY, STOPPING

BEGAN = e.CallbacksBegan(lease_id=lease(1))
CUT_OFF = c.Exit(abandoned=1, unrecorded=0)
WHEN_IDLE = PumpStopConditions(when_idle=True)


def in_callbacks(*others, pool_size=3, **settings):
    """Return a driver whose job 1 has committed at T0."""
    driver = started_driver(job(1), *others, pool_size=pool_size, **settings)
    driver.step(BEGAN, now=T0)
    return driver


def find_exit_time(driver, *, since):
    """Wake the driver whenever it asks, with an idle store, and return when it has exited."""
    now = since
    while not driver.has_stopped:
        now = max(now, driver.wake_at)
        assert now < at(600), "the pump does not exit"
        answer_with_empty_results(driver, driver.step(TICK, now=now), now=now)
    return now


def with_missed_lease():
    """Return a draining driver whose heartbeat has missed the lease of atomic job 1 at 0.5 s."""
    driver = started_driver(job(1), pool_size=1)
    driver.step(DRAIN, now=T0)
    driver.step(e.CancelHinted(), now=at(0.5))
    answer = heartbeat_returned(lost=(1,)).answer
    driver.step(e.HeartbeatReturned(answer=answer, may_have_committed=(lease(1),)), now=at(0.5))
    return driver


def test_lease_of_a_committed_job_is_not_renewed():
    driver = in_callbacks(job(2))
    commands = driver.step(TICK, now=at(20))
    assert commands == (c.Heartbeat(leases=(lease(2),)),)


def test_drain_ends_with_the_callbacks():
    driver = in_callbacks()
    assert driver.step(DRAIN, now=T0) == (STOPPING,)
    advance_with_idle_store(driver, 14)
    assert driver.step(attempt_committed(1), now=at(14)) == (DRAINED,)


def test_drain_cuts_callbacks_off_at_the_shutdown_timeout():
    driver = in_callbacks()
    driver.step(DRAIN, now=T0)
    advance_with_idle_store(driver, 20, 29)
    assert driver.step(TICK, now=at(30)) == (CUT_OFF,)


def test_embedded_pump_waits_for_callbacks_until_its_process_exits():
    driver = in_callbacks(stop=PumpStopConditions(is_embedded=True))
    driver.step(DRAIN, now=T0)
    advance_with_idle_store(driver, 20, 40)
    assert driver.step(e.ProcessExiting(), now=at(40)) == (CUT_OFF,)


@pytest.mark.parametrize("stop", [PumpStopConditions(once=True), PumpStopConditions(max_jobs=1)])
def test_pump_that_claims_no_more_waits_for_the_shutdown_timeout(stop):
    assert find_exit_time(in_callbacks(stop=stop), since=T0) == at(30)


def test_pump_that_claims_no_more_exits_with_the_callbacks():
    driver = in_callbacks(stop=PumpStopConditions(once=True))
    assert driver.step(attempt_committed(1), now=at(1)) == (DRAINED,)


def test_pump_that_stops_when_idle_waits_from_its_first_empty_claim():
    assert at(30) <= find_exit_time(in_callbacks(stop=WHEN_IDLE), since=T0) <= at(32)


def test_pump_that_stops_when_idle_gives_up_although_callbacks_hold_every_slot():
    driver = in_callbacks(pool_size=1, stop=WHEN_IDLE)
    assert at(30) <= find_exit_time(driver, since=T0) <= at(32)


def test_callbacks_that_hold_every_slot_are_not_cut_off_while_jobs_wait():
    driver = in_callbacks(pool_size=1, stop=WHEN_IDLE)
    advance_with_idle_store(driver, 29)
    claim, *others = driver.step(TICK, now=at(30))
    assert claim.request.limit == 1
    commands = driver.step(claimed(job(2)), now=at(30))
    assert not any(isinstance(command, c.Execute) for command in commands)
    assert driver.unrecorded_job_ids == (job(2).job_id,)
    answer_with_empty_results(driver, (*others, *commands), now=at(30))
    advance_with_idle_store(driver, 31, 100, 200, 201, 202)
    assert not driver.has_stopped
    assert not driver.unrecorded_job_ids
    assert isinstance(driver.step(attempt_committed(1), now=at(202))[0], c.Claim)


def test_pump_without_a_free_slot_sleeps_while_a_limit_withholds_jobs():
    driver = in_callbacks(pool_size=1, stop=WHEN_IDLE)
    advance_with_idle_store(driver, 29)
    for event in (TICK, IDLE, TICK, IDLE, TICK):
        commands = list(driver.step(event, now=at(30)))
        for command in commands:
            is_claim = isinstance(command, c.Claim)
            answer = claimed(next_due=at(30)) if is_claim else empty_result_for(command)
            commands += driver.step(answer, now=at(30))
    assert driver.wake_at > at(30)


@pytest.mark.parametrize("pool_size", [1, 3])
def test_pump_that_does_not_stop_waits_for_any_length_of_time(pool_size):
    driver = in_callbacks(pool_size=pool_size)
    advance_with_idle_store(driver, 1, 100, 200)
    assert not driver.has_stopped


def test_time_for_callbacks_begins_once_other_jobs_have_ended():
    driver = in_callbacks(job(2), stop=PumpStopConditions(once=True))
    advance_with_idle_store(driver, 50)
    driver.step(attempt_succeeded(2), now=at(50))
    advance_with_idle_store(driver, 50)
    assert find_exit_time(driver, since=at(50)) == at(80)


def test_job_that_a_callback_enqueues_runs_and_restarts_the_time():
    driver = in_callbacks(stop=WHEN_IDLE)
    advance_with_idle_store(driver, 1, 2, 3, 20)
    commands = driver.step(TICK, now=at(22))
    assert isinstance(commands[0], c.Claim)
    assert driver.step(claimed(job(2)), now=at(22))[0].jobs == jobs(2)
    advance_with_idle_store(driver, 40)
    assert not driver.has_stopped


def test_drain_does_not_prolong_a_wait_that_has_begun():
    driver = in_callbacks(stop=PumpStopConditions(once=True))
    answer_with_empty_results(driver, driver.step(DRAIN, now=at(10)), now=at(10))
    assert find_exit_time(driver, since=at(10)) == at(30)


def test_drain_gives_its_whole_time_to_callbacks_that_hold_every_slot():
    driver = in_callbacks(pool_size=1, stop=WHEN_IDLE)
    answer_with_empty_results(driver, driver.step(DRAIN, now=at(10)), now=at(10))
    assert find_exit_time(driver, since=at(10)) == at(40)


def test_wait_keeps_its_length_if_the_clock_is_set_back():
    driver = in_callbacks(stop=PumpStopConditions(once=True))
    driver.step(TICK, now=at(-100))
    assert find_exit_time(driver, since=at(-100)) == at(-70)


def test_timeout_in_a_callback_is_signalled_but_not_reported():
    driver = in_callbacks(pool_size=1, timeouts=HURRY)
    assert driver.step(TICK, now=at(3)) == (cancel(1, c.CancelReason.TIMEOUT),)
    assert driver.step(IDLE, now=at(3)) == ()


def test_drain_waits_for_callbacks_that_have_lost_their_slot():
    driver = started_driver(job(1), pool_size=1, timeouts=HURRY)
    advance_with_idle_store(driver, 3, 8)
    driver.step(BEGAN, now=at(8))
    driver.step(DRAIN, now=at(8))
    assert find_exit_time(driver, since=at(8)) == at(38)


def test_drain_waits_although_a_heartbeat_has_missed_the_lease_first():
    driver = with_missed_lease()
    driver.step(BEGAN, now=at(1))
    assert find_exit_time(driver, since=at(1)) == at(30)


def test_drain_waits_only_a_moment_for_an_atomic_job_that_has_lost_its_lease():
    assert find_exit_time(with_missed_lease(), since=at(0.5)) == at(1.5)


def test_moment_of_doubt_keeps_its_length_if_the_clock_is_set_back():
    driver = with_missed_lease()
    driver.step(TICK, now=at(-100))
    assert find_exit_time(driver, since=at(-100)) == at(-99)


def test_commit_is_heard_before_the_ends_that_arrived_with_it():
    ended = attempt_succeeded(2)
    assert e.merge_events([ended, BEGAN]) == [BEGAN, e.AttemptsEnded((ended,))]
