"""A drain that a reload cuts short."""

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from tests.support.core.drivers import (
    T0,
    TICK,
    at,
    attempt_succeeded,
    cancel,
    job,
    lease,
    report,
    report_applied,
    started_driver,
)


def released_leases(commands):
    return [
        outcome.lease_id
        for command in commands
        if isinstance(command, c.Release)
        for outcome in command.outcomes
    ]


def test_jobs_are_asked_to_stop_and_are_soon_released():
    driver = started_driver(job(1), pool_size=1)
    driver.step(e.DrainRequested(), now=T0)
    assert driver.step(e.DrainCutShort(), now=at(2)) == (cancel(1, c.CancelReason.DRAIN),)
    assert driver.wake_at == at(2.25)
    assert released_leases(driver.step(TICK, now=at(2.25))) == [lease(1)]


def test_drain_waits_for_an_at_most_once_job_and_its_outcome():
    driver = started_driver(job(1), job(2, at_most_once=True), pool_size=2)
    driver.step(e.DrainRequested(), now=T0)
    assert driver.step(e.DrainCutShort(), now=at(1)) == (cancel(1, c.CancelReason.DRAIN),)
    assert driver.step(TICK, now=at(2)) == ()
    assert driver.step(attempt_succeeded(2), now=at(2)) == (report(2),)
    assert driver.step(TICK, now=at(4)) == ()
    assert driver.step(report_applied(2), now=at(4)) == ()
    assert released_leases(driver.step(TICK, now=at(4.25))) == [lease(1)]
