"""Bodies whose success is committed with what they wrote: the driver only frees their slots."""

from typing import Any

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.driver.driver import Driver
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
    busy_claim,
    cancel,
    claim,
    heartbeat_returned,
    job,
    jobs,
    lease,
    report,
    report_busy,
    started_driver,
)
from tests.support.core.steps import DRAINED, HURRY, STOPPING, timed_out


def test_committed_job_function_frees_its_slot_and_asks_for_a_poll():
    driver = started_driver(*jobs(1, 2), pool_size=2)
    assert driver.step(attempt_committed(1), now=T0) == (busy_claim(1),)


def test_nothing_is_reported_of_a_committed_job_function():
    driver = started_driver(*jobs(1, 2), pool_size=3)
    driver.step(attempt_succeeded(2), now=T0)
    assert driver.step(attempt_committed(1), now=T0)[0] == report(2)


def timed_out_driver(**settings: Any) -> Driver:
    """One body has just been timed out, and its outcome waits."""
    driver = started_driver(job(1), timeouts=HURRY, **settings)
    assert driver.step(TICK, now=at(3))[0] == cancel(1, c.CancelReason.TIMEOUT)
    driver.step(heartbeat_returned(), now=at(3))
    return driver


def test_outcome_that_was_decided_meanwhile_is_dropped():
    driver = timed_out_driver(pool_size=1)
    assert driver.step(attempt_committed(1), now=at(3)) == (claim(1),)


def test_busy_outcome_of_a_committed_job_function_is_not_offered_again():
    driver = timed_out_driver(pool_size=1)
    advance_with_idle_store(driver, 8, 62.9)
    asked = driver.step(TICK, now=at(63))
    assert c.Report(outcomes=(timed_out(1, now=at(3)),)) in asked
    driver.step(report_busy(1), now=at(63))
    driver.step(attempt_committed(1), now=at(63))
    answer_with_empty_results(driver, asked[2:], now=at(63))
    advance_with_idle_store(driver, 63, 64)
    asked_later = driver.step(TICK, now=at(64))
    assert not any(isinstance(one, c.Report) for one in asked_later)


def test_committed_job_function_whose_slot_was_replaced_is_forgotten():
    driver = timed_out_driver(pool_size=1)
    done = driver.step(TICK, now=at(8))
    assert c.ReplaceSlot(lease_id=lease(1)) in done
    driver.step(attempt_committed(1), now=at(8))
    answer_with_empty_results(driver, done, now=at(8))
    assert driver.step(DRAIN, now=at(8)) == (STOPPING, DRAINED)


def test_last_committed_job_function_ends_a_drain():
    driver = started_driver(job(1), pool_size=1)
    assert driver.step(DRAIN, now=T0) == (STOPPING,)
    assert driver.step(attempt_committed(1), now=at(1)) == (DRAINED,)


def test_lease_that_a_heartbeat_missed_because_it_was_committed():
    driver = started_driver(*jobs(1, 2), pool_size=2)
    driver.step(e.CancelHinted(), now=at(0.5))
    assert cancel(1, c.CancelReason.LEASE_LOST) in driver.step(
        heartbeat_returned(lost=(1,)), now=at(0.5)
    )
    driver.step(attempt_committed(1), now=at(1))
    assert driver.step(IDLE, now=at(1)) == ()
