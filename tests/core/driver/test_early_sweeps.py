from backwave_django.core.driver import events as e
from backwave_django.core.driver.early_sweeps import EarlySweeps
from tests.support.core.drivers import SETTLE, T0, TICK, at, job, jobs_settled, started_driver

URGENT = e.SettleHinted(is_urgent=True)


def sweep_times(*, hints, urgent=()):
    """Return the milliseconds of the sweeps that follow hints at these milliseconds."""
    sweeps, times = EarlySweeps(now=T0), []
    for time in range(0, 6000, 5):
        if sweeps.take_if_due(now=at(time / 1000)):
            times.append(time)
        if time in hints:
            sweeps.record_hint(is_urgent=time in urgent, now=at(time / 1000))
    return times


def test_a_hint_is_followed_by_two_sweeps():
    driver = started_driver(job(1), pool_size=1)
    assert driver.step(URGENT, now=T0) == ()
    for now in (at(0.025), at(0.075)):
        assert driver.wake_at == now
        assert driver.step(TICK, now=now) == (SETTLE,)
        assert driver.step(jobs_settled(), now=now) == ()
    assert driver.wake_at == at(5)


def test_steady_hints_back_off_to_one_sweep_per_second():
    assert sweep_times(hints=range(2000)) == [25, 75, 175, 375, 775, 1575, 2575, 3575]


def test_an_urgent_hint_ends_the_backoff():
    assert sweep_times(hints=range(1001), urgent=[1000])[-3:] == [775, 1025, 1075]


def test_a_quiet_second_ends_the_backoff():
    assert sweep_times(hints=[0, 500, 2000]) == [25, 75, 600, 800, 2025, 2075]


def test_a_clock_set_back_keeps_the_sweep_as_far_away():
    driver = started_driver(job(1), pool_size=1)
    driver.step(URGENT, now=T0)
    driver.step(TICK, now=at(-3600))
    assert driver.wake_at == at(-3599.975)
