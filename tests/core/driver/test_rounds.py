from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from tests.support.core.drivers import (
    DRAIN,
    IDLE,
    SECOND,
    T0,
    TICK,
    at,
    attempt_succeeded,
    heartbeat_returned,
    jobs,
    lease,
    release,
    report,
    report_applied,
    started_driver,
)


def after_slow_heartbeat(seconds):
    """Return a pump with two jobs and 10 s to stop, whose first heartbeat took this long."""
    driver = started_driver(*jobs(1, 2), progress_interval=SECOND, shutdown_timeout=10 * SECOND)
    driver.step(DRAIN, now=T0)
    commands = driver.step(heartbeat_returned(), now=at(seconds))
    assert not any(isinstance(command, c.StoreCommand) for command in commands)
    assert driver.wake_at <= at(seconds)
    return driver


def test_after_a_slow_round_the_ends_of_attempts_come_first():
    driver = after_slow_heartbeat(2)
    assert driver.step(e.AttemptBegan(lease_id=lease(2)), now=at(2)) == ()
    assert driver.step(attempt_succeeded(1), now=at(2))[0] == report(1)


def test_no_slow_round_begins_that_could_outlast_the_shutdown():
    driver = after_slow_heartbeat(4)
    assert driver.step(IDLE, now=at(4)) == ()
    assert driver.wake_at == at(8)


def test_job_that_ended_during_the_last_round_is_not_released():
    driver = after_slow_heartbeat(12)
    assert driver.step(TICK, now=at(12)) == ()
    assert driver.step(attempt_succeeded(1), now=at(12)) == (report(1),)
    driver.step(report_applied(1), now=at(13))
    assert driver.step(IDLE, now=at(13)) == (c.Release(outcomes=(release(2, now=at(13)),)),)
