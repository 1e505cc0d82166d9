"""Job types that a pump imports while it runs."""

from copy import replace

import pytest

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.groups import PumpStopConditions
from backwave_django.core.lifecycle.retries import RetryPolicies
from tests.support.core.drivers import (
    DRAIN,
    T0,
    claimed,
    job,
    lease,
    report_applied,
    started_driver,
)

PACK = frozenset({"shop.pack"})


def load(driver):
    """Tell the driver what a worker does that has imported the type of job 1."""
    config = replace(driver.config, retries=RetryPolicies(at_most_once=PACK), own_process=PACK)
    return driver.step(e.AttemptReleased(lease_id=lease(1), started_at=T0, config=config), now=T0)


@pytest.mark.parametrize(
    "stop", [PumpStopConditions(), PumpStopConditions(once=True), PumpStopConditions(max_jobs=1)]
)
def test_released_job_is_claimed_again_with_the_options_of_its_type(stop):
    driver = started_driver(job(1), stop=stop)
    _report, claim = load(driver)
    assert claim.request.retries.at_most_once == PACK
    driver.step(report_applied(1), now=T0)
    execute, *_ = driver.step(claimed(job(2)), now=T0)
    assert execute == c.Execute(jobs=(job(2),), own_process=frozenset({lease(2)}))


def test_draining_pump_does_not_claim_it_again():
    driver = started_driver(job(1))
    driver.step(DRAIN, now=T0)
    assert [type(command) for command in load(driver)] == [c.Report]
