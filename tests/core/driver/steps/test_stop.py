from datetime import timedelta

import pytest

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.groups import PumpStopConditions
from tests.support.core.drivers import (
    EXPIRE,
    SETTLE,
    T0,
    TICK,
    advance_with_idle_store,
    answer_with_empty_results,
    at,
    attempt_succeeded,
    busy_claim,
    claim,
    claimed,
    empty_result_for,
    execute,
    fault,
    job,
    jobs,
    jobs_settled,
    leases_expired,
    report,
    report_applied,
    started_driver,
)

DONE = c.Exit(abandoned=0, unrecorded=0)

COMPLETE_CLAIM = claim(3, may_overlook_for=timedelta(0))
BUSY_COMPLETE_CLAIM = busy_claim(3, may_overlook_for=timedelta(0))


def polled(*found, stop, **answer):
    """What a driver under a stop rule does about the answer to its second claim."""
    driver = started_driver(job(0), pool_size=3, stop=stop)
    driver.step(TICK, now=at(1))
    return driver, driver.step(claimed(*found, **answer), now=at(1))


def worked_off():
    """A driver that stops when idle, and has sent a claim after its only job."""
    driver, _ = polled(stop=PumpStopConditions(when_idle=True))
    driver.step(attempt_succeeded(0), now=at(1))
    driver.step(report_applied(0), now=at(1))
    return driver


def test_until_idle_ends_when_nothing_is_due_and_nothing_runs():
    driver = worked_off()
    for _ in range(2):
        assert driver.step(claimed(next_due=at(9)), now=at(1)) == (SETTLE,)
        assert driver.step(jobs_settled(), now=at(1)) == (BUSY_COMPLETE_CLAIM,)
    assert driver.step(claimed(next_due=at(9)), now=at(1)) == (DONE,)
    assert driver.has_stopped


def test_until_idle_sweeps_once_a_poll_while_sweeps_have_work_and_release_no_job():
    driver = worked_off()
    for second, poll in ((1, BUSY_COMPLETE_CLAIM), (2, COMPLETE_CLAIM)):
        assert driver.step(claimed(), now=at(second)) == (SETTLE,)
        assert driver.step(jobs_settled(1), now=at(second)) == (poll,)
        assert driver.step(claimed(), now=at(second)) == ()
        assert driver.step(TICK, now=at(second + 1)) == (COMPLETE_CLAIM,)
    answer_with_empty_results(driver, [claim(3)], now=at(3))
    assert driver.has_stopped


def test_until_idle_waits_until_it_may_expire_the_leases_of_lost_jobs():
    driver = worked_off()
    driver.step(e.LostJobsFound(), now=at(1))
    answer_with_empty_results(driver, [claim(3)], now=at(1))
    advance_with_idle_store(driver, 10, 20, 29)
    assert not driver.has_stopped
    assert driver.step(TICK, now=at(30)) == (COMPLETE_CLAIM,)
    assert driver.step(claimed(), now=at(30)) == (EXPIRE,)
    assert driver.step(leases_expired(1), now=at(30))[0] == COMPLETE_CLAIM
    assert driver.step(claimed(job(1)), now=at(30))[0] == execute(1)


def test_until_idle_ends_if_another_pump_has_expired_the_leases():
    driver = worked_off()
    driver.step(e.LostJobsFound(), now=at(1))
    answer_with_empty_results(driver, [claim(3)], now=at(1))
    advance_with_idle_store(driver, 20)
    assert not driver.has_stopped
    answer_with_empty_results(driver, driver.step(TICK, now=at(30)), now=at(30))
    assert driver.has_stopped


def test_until_idle_halts_if_a_sweep_keeps_failing():
    driver, second = worked_off(), 1
    commands = [claim(3)]
    while not driver.has_stopped:
        assert second < 600
        if not commands:
            second += 1
            commands += driver.step(TICK, now=at(second))
        elif isinstance(command := commands.pop(0), c.StoreCommand):
            event = fault(command) if command == SETTLE else empty_result_for(command)
            commands += driver.step(event, now=at(second))
    assert isinstance(commands[-1], c.Halt)
    assert "maintenance keeps failing" in str(commands[-1])


def test_until_idle_goes_on_while_something_runs():
    driver, done = polled(stop=PumpStopConditions(when_idle=True))
    assert done == ()
    assert driver.step(TICK, now=at(2)) == (claim(2),)


def test_until_idle_goes_on_while_due_work_is_withheld():
    driver = worked_off()
    for _ in range(2):
        assert driver.step(claimed(next_due=at(1)), now=at(1)) == (SETTLE,)
        driver.step(jobs_settled(), now=at(1))
    assert driver.step(claimed(next_due=at(1)), now=at(1)) == ()
    assert driver.step(TICK, now=at(2)) == (COMPLETE_CLAIM,)


def test_once_ends_after_what_one_claim_brought():
    driver = started_driver(*jobs(1, 2), pool_size=3, stop=PumpStopConditions(once=True))
    assert driver.step(TICK, now=at(1)) == ()
    driver.step(attempt_succeeded(1), now=at(1))
    assert driver.step(attempt_succeeded(2), now=at(1)) == (report(1, 2),)
    assert driver.step(report_applied(1, 2), now=at(1)) == (DONE,)


def test_once_tries_again_when_its_claim_faulted():
    driver = started_driver(job(1), pool_size=3, stop=PumpStopConditions(max_jobs=9))
    asked = driver.step(TICK, now=at(1))
    driver.step(fault(*asked), now=at(1))
    advance_with_idle_store(driver, 2)
    assert not driver.has_stopped


def test_a_pump_that_finds_nothing_once_exits():
    assert started_driver(pool_size=3, stop=PumpStopConditions(once=True)).has_stopped


def test_claims_are_cut_to_the_jobs_that_are_left():
    driver = started_driver(*jobs(1), pool_size=5, stop=PumpStopConditions(max_jobs=3))
    (command,) = driver.step(TICK, now=at(1))
    assert command == busy_claim(2, turn_offset=command.request.turn_offset, in_order=True)
    assert driver.step(claimed(*jobs(2, 3), exhausted=False), now=at(1)) == (execute(2, 3),)
    assert driver.step(TICK, now=at(2)) == ()
    for number in (1, 2):
        driver.step(attempt_succeeded(number), now=at(2))
    assert driver.step(attempt_succeeded(3), now=at(2)) == (report(1, 2, 3),)
    assert driver.step(report_applied(1, 2, 3), now=at(2)) == (DONE,)


def test_a_stopped_pump_still_renews_and_sweeps():
    driver = started_driver(*jobs(1), pool_size=3, stop=PumpStopConditions(once=True))
    assert driver.wake_at == at(5)


def test_a_rule_of_no_jobs_is_refused():
    with pytest.raises(AssertionError):
        PumpStopConditions(max_jobs=0)


def test_no_rule_means_for_ever():
    driver = started_driver(pool_size=3)
    advance_with_idle_store(driver, 1, 2, 3)
    assert not driver.has_stopped
    assert driver.step(TICK, now=T0) == ()


def test_finishing_pump_claims_no_more_and_gives_its_job_no_deadline():
    driver = started_driver(job(1), pool_size=3)
    assert driver.step(e.FinishRequested(when_idle=False), now=at(1)) == ()
    assert not driver.draining
    assert driver.step(attempt_succeeded(1), now=at(2)) == (report(1),)
    assert driver.step(report_applied(1), now=at(2)) == (DONE,)


def test_pump_that_is_to_finish_when_idle_looks_once_more():
    driver = started_driver(pool_size=3)
    assert driver.step(e.FinishRequested(when_idle=True), now=at(1)) == (COMPLETE_CLAIM,)
    assert driver.step(claimed(), now=at(1)) == (DONE,)
