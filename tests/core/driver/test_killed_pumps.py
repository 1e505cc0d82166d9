from backwave_django.core.contract import SweepResult
from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from tests.support.core.drivers import (
    DRAIN,
    SECOND,
    SETTLE,
    T0,
    TICK,
    at,
    empty_result_for,
    fault,
    heartbeat,
    job,
    new_driver,
    started_driver,
)

LOCKS_SEEN = e.SweepReturned(
    answer=SweepResult(count=0, full=False, clock=T0, has_shutdown_locks=True)
)


def run_until_sweep(driver, second):
    """Answer all commands while another pump is stopping, and return the sweep for it, if any."""
    commands = list(driver.step(TICK, now=at(second)))
    for command in commands:
        if isinstance(command, c.ReleaseKilledPumpLeases):
            return command
        event = LOCKS_SEEN if command == SETTLE else empty_result_for(command)
        commands += driver.step(event, now=at(second))
    return None


def test_stop_is_recorded_at_once():
    driver = started_driver(job(1), progress_interval=SECOND)
    assert driver.step(DRAIN, now=T0)[1:] == (heartbeat(1, renews=False, is_stopping=True),)


def test_pump_that_only_finishes_its_jobs_is_not_stopping():
    driver = started_driver(job(1), progress_interval=SECOND)
    finish = e.FinishRequested(when_idle=False)
    assert driver.step(finish, now=at(1)) == (heartbeat(1, renews=False),)


def test_stopping_pump_retries_every_second():
    driver = started_driver(job(1), progress_interval=SECOND)
    commands = driver.step(DRAIN, now=T0)[1:]
    for second in range(4):
        driver.step(fault(*commands), now=at(second))
        commands = driver.step(TICK, now=at(second + 1))
        assert commands == (heartbeat(1, is_stopping=True),)


def test_new_pump_lets_the_others_reconnect_first():
    driver = new_driver()
    assert run_until_sweep(driver, 0) is None
    assert run_until_sweep(driver, 5) == c.ReleaseKilledPumpLeases(outage_ended_at=None)


def test_sweep_after_an_error_names_the_end_of_that_outage():
    driver = started_driver()
    driver.step(fault(run_until_sweep(driver, 5)), now=at(5))
    assert run_until_sweep(driver, 6) is None
    assert run_until_sweep(driver, 10) == c.ReleaseKilledPumpLeases(outage_ended_at=at(6))


def test_end_of_an_outage_moves_back_with_the_clock():
    driver = started_driver()
    driver.step(fault(run_until_sweep(driver, 5)), now=at(5))
    run_until_sweep(driver, 6)
    run_until_sweep(driver, 6 - 3600)
    sweep = run_until_sweep(driver, 10 - 3600)
    assert sweep == c.ReleaseKilledPumpLeases(outage_ended_at=at(6 - 3600))
