"""An exclusive job keeps its lease while its function may be running."""

from datetime import timedelta

import pytest

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.groups import PumpStopConditions
from tests.support.core.drivers import (
    DRAIN,
    IDLE,
    SECOND,
    T0,
    TICK,
    advance_with_idle_store,
    answer_with_empty_results,
    at,
    attempt_succeeded,
    fault,
    heartbeat,
    heartbeat_returned,
    job,
    lease,
    release,
    release_unknown_leases,
    report_applied,
    reported_outcome,
    started_driver,
)
from tests.support.core.steps import HURRY, timed_out


def overrunning(**settings):
    driver = started_driver(job(1, is_exclusive=True), pool_size=1, timeouts=HURRY, **settings)
    advance_with_idle_store(driver, 3)
    return driver


@pytest.mark.parametrize("ends_at", [4, 30])
def test_timeout_is_reported_when_the_function_ends(ends_at):
    driver = overrunning()
    advance_with_idle_store(driver, ends_at)
    commands = driver.step(attempt_succeeded(1), now=at(ends_at))
    assert reported_outcome(commands) == timed_out(1, now=at(3))
    assert c.Claim in map(type, commands)


def test_end_of_another_job_leaves_the_timeout_withheld():
    other = job(2, own_timeout_seconds=60)
    driver = started_driver(job(1, is_exclusive=True), other, pool_size=2, timeouts=HURRY)
    advance_with_idle_store(driver, 4)
    driver.step(attempt_succeeded(2), now=at(4))
    assert reported_outcome(driver.step(IDLE, now=at(4))).lease_id == lease(2)


def test_nothing_times_out_in_the_debugger():
    driver = overrunning(is_debugging=True)
    assert reported_outcome(driver.step(attempt_succeeded(1), now=at(4))).kind == "succeeded"


def test_lease_is_renewed_and_known_after_the_slot_is_replaced():
    driver = overrunning()
    advance_with_idle_store(driver, 8)
    beat = heartbeat(1, timeouts=(timed_out(1, now=at(3)),))
    assert driver.step(e.CancelHinted(), now=at(9)) == (beat,)
    driver.step(fault(beat), now=at(9))
    driver.step(TICK, now=at(10))
    assert driver.step(heartbeat_returned(), now=at(10)) == (release_unknown_leases(1),)


@pytest.mark.parametrize("set_back", [0, 100])
def test_pump_lets_go_a_lease_duration_after_the_timeout(set_back):
    driver = overrunning()
    advance_with_idle_store(driver, 8, 8 - set_back, 62.9 - set_back)
    assert driver.wake_at == at(63 - set_back)
    commands = driver.step(TICK, now=at(63 - set_back))
    assert commands[0] == c.WarnOfOverlap(lease_id=lease(1))
    assert reported_outcome(commands) == timed_out(1, now=at(3))


@pytest.mark.parametrize("timeout", [None, 3])
def test_shutdown_releases_only_the_other_jobs(timeout):
    exclusive = job(1, is_exclusive=True, own_timeout_seconds=timeout)
    driver = started_driver(exclusive, job(2), shutdown_timeout=4 * SECOND)
    driver.step(DRAIN, now=T0)
    advance_with_idle_store(driver, 2, 3)
    timeouts = (timed_out(1, now=at(3)),) if timeout else ()
    assert driver.step(TICK, now=at(4)) == (
        c.Release(outcomes=(release(2, now=at(4)),)),
        heartbeat(1, timeouts=timeouts, renews=False, is_stopping=True),
    )
    driver.step(report_applied(2), now=at(4))
    assert driver.step(heartbeat_returned(), now=at(4)) == (c.Exit(abandoned=2, unrecorded=0),)
    assert driver.has_left_leases


def test_embedded_pump_keeps_its_leases_until_its_process_exits():
    stop = PumpStopConditions(is_embedded=True)
    driver = started_driver(job(1), shutdown_timeout=timedelta(0), stop=stop)
    answer_with_empty_results(driver, driver.step(DRAIN, now=T0), now=T0)
    assert driver.wake_at == at(5)
    assert driver.step(TICK, now=at(40)) == (heartbeat(1, is_stopping=True),)
    driver.step(heartbeat_returned(), now=at(41))
    answer_with_empty_results(driver, driver.step(IDLE, now=at(41)), now=at(41))
    assert driver.step(e.ProcessExiting(), now=at(42)) == (
        c.Release(outcomes=(release(1, now=at(42)),)),
    )
