from datetime import timedelta

import pytest

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.groups import PumpStopConditions
from backwave_django.core.housekeeping import Housekeeping, HousekeepingBudget
from tests.support.core import drivers as d

TOOK = timedelta(milliseconds=50)


@pytest.mark.parametrize(
    ("seconds", "is_urgent", "allowance"),
    [
        (0.44, False, "none"),
        (0.45, False, "brief"),
        (1, True, "none"),
        (2, False, "full"),
        (-60, False, "brief"),
    ],
)
def test_busy_worker_rests_nine_times_as_long_as_it_has_worked(seconds, is_urgent, allowance):
    budget = HousekeepingBudget()
    budget.record_start(now=d.T0)
    budget.record_work(TOOK, now=d.T0)
    assert budget.allowance(now=d.at(seconds), is_urgent=is_urgent) == allowance


def test_busy_worker_yields_before_its_first_batch_too():
    budget = HousekeepingBudget()
    assert budget.allowance(now=d.T0) is Housekeeping.FULL
    budget.record_start(now=d.T0)
    assert budget.allowance(now=d.at(1)) is Housekeeping.BRIEF


def test_urgent_jobs_do_not_put_housekeeping_off_forever():
    budget = HousekeepingBudget()
    budget.record_work(TOOK, now=d.T0)
    budget.record_start(now=d.at(3))
    assert budget.allowance(now=d.at(3), is_urgent=True) is Housekeeping.BRIEF


def next_request(driver, event, seconds):
    commands = (*driver.step(event, now=d.at(seconds)), *driver.step(d.IDLE, now=d.at(seconds)))
    (request,) = (each.request for each in commands if isinstance(each, c.Claim))
    return request


@pytest.mark.parametrize(
    ("settings", "allowance"),
    [
        ({}, "brief"),
        ({"stop": PumpStopConditions(when_idle=True)}, "brief"),
        ({"runs_in_real_time": False}, "full"),
    ],
)
def test_pump_claims_again_when_its_rest_is_over(settings, allowance):
    driver = d.started_driver(d.job(1), **settings)
    assert next_request(driver, d.TICK, 1).housekeeping == allowance
    driver.step(d.claimed(housekeeping_took=TOOK, needs_housekeeping=True), now=d.at(1))
    assert driver.wake_at == d.at(1.45)
    assert next_request(driver, d.TICK, 1.45).housekeeping == allowance


def test_outdated_jobs_are_passed_over_during_the_rest():
    driver = d.started_driver(d.job(1, limit_key="former"))
    released = e.AttemptReleased(lease_id=d.lease(1), started_at=d.T0, rekeying_took=TOOK)
    assert next_request(driver, released, 0).outdated == {("default", 0, "former")}
    driver.step(d.report_applied(1), now=d.T0)
    driver.step(d.claimed(), now=d.T0)
    assert next_request(driver, d.TICK, 0.45).outdated == set()


def rest_from_rekeying(*started, pool_size):
    """Return a driver that rests for 0.45 s, and whose next claim has ``started`` these jobs."""
    driver = d.started_driver(d.job(1, limit_key="former"), pool_size=pool_size)
    released = e.AttemptReleased(lease_id=d.lease(1), started_at=d.T0, rekeying_took=TOOK)
    next_request(driver, released, 0)
    driver.step(d.report_applied(1), now=d.T0)
    driver.step(d.claimed(*d.jobs(*started)), now=d.T0)
    return driver


@pytest.mark.parametrize(("starts", "seconds"), [(0, 0.02), (5, 0.12), (25, 0.45)])
def test_rest_from_rekeying_is_shorter_the_fewer_jobs_start(starts, seconds):
    driver = rest_from_rekeying(*range(2, 2 + starts), pool_size=30)
    assert driver.wake_at == d.at(seconds)
    assert next_request(driver, d.TICK, seconds).outdated == set()


def test_rest_from_rekeying_takes_its_full_time_if_jobs_need_all_slots():
    driver = rest_from_rekeying(2, pool_size=1)
    assert next_request(driver, d.attempt_succeeded(2), 0.4).outdated == {("default", 0, "former")}
