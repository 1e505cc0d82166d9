"""A pump in a web process, whose clock is set back while it shuts down."""

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.groups import PumpStopConditions
from tests.support.core.drivers import at, job, started_driver


def test_job_is_not_released_before_the_process_exits():
    driver = started_driver(job(1), stop=PumpStopConditions(is_embedded=True))
    driver.step(e.DrainRequested(), now=at(0.5))
    commands = [*driver.step(e.Ticked(), now=at(-3600)), *driver.step(e.Ticked(), now=at(-3500))]
    assert any(isinstance(each, c.SignalCancel) for each in commands)
    assert not any(isinstance(each, c.Release | c.Exit) for each in commands)
