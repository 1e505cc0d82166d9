"""A pump whose pool is still starting its first process."""

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from tests.support.core.drivers import at, empty_result_for, new_driver


def run(driver, event, *, now):
    """Return the kinds of all commands that follow from an event, if the store has no jobs."""
    commands = list(driver.step(event, now=now))
    for command in commands:
        if isinstance(command, c.StoreCommand):
            commands += driver.step(empty_result_for(command), now=now)
    return set(map(type, commands))


def test_only_claims_wait_for_the_first_process():
    driver = new_driver(awaits_first_process=True)
    hint = e.JobsDueHinted(queue="default", priority=0)
    issued = set().union(*(run(driver, hint, now=at(second)) for second in range(31)))
    assert {c.Heartbeat, c.SettleJobs, c.ExpireLeases} <= issued
    assert c.Claim not in issued
    assert c.Claim in run(driver, e.FirstStartEnded(), now=at(30))


def test_waiting_pump_does_not_wake_up_to_poll():
    driver = new_driver(awaits_first_process=True)
    for _ in range(5):
        run(driver, e.Ticked(), now=at(0))
    assert driver.wake_at == at(5)


def test_stop_request_ends_the_wait():
    driver = new_driver(awaits_first_process=True)
    run(driver, e.Ticked(), now=at(0))
    assert c.Exit in run(driver, e.DrainRequested(), now=at(1))
