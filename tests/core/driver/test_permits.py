"""Jobs under strict rates wait for permits, but never for long, and never in vain."""

from datetime import timedelta

import pytest

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.limits.permits import (
    MAX_EXTRA_TIME,
    CallWindow,
    Permit,
    PermitResult,
    StrictRate,
)
from backwave_django.core.limits.rates import Rate
from backwave_django.core.limits.refunds import Charge
from tests.support.core.drivers import (
    DRAIN,
    T0,
    TICK,
    answer_with_empty_results,
    at,
    attempt_succeeded,
    claimed,
    fault,
    heartbeat_returned,
    jobs,
    lease,
    started_driver,
    unknown_leases_released,
)

REFUSED = c.AnswerPermit(lease_id=lease(1), window=None)
CHARGE = Charge("vendor", Rate.parse("2/second strict"), T0)
PERMIT = Permit(CallWindow(T0, at(0.01)), counted_at=T0, admitted_at=T0)


def driver_with_jobs(rate="2/second", **settings):
    """Return a full pump whose jobs 1 and 2 need permits."""
    driver = started_driver(pool_size=2, **settings)
    driver.step(e.JobsDueHinted(queue="default", priority=0), now=T0)
    rates = (StrictRate("vendor", Rate.parse(rate, strict=True)),)
    strict_rates = {lease(1): rates, lease(2): rates}
    charges = dict.fromkeys(strict_rates, (Charge(*rates[0], T0),))
    (execute,) = driver.step(
        claimed(*jobs(1, 2), strict_rates=strict_rates, charges=charges), now=T0
    )
    assert execute.need_permits == {lease(1), lease(2)}
    return driver


def want(driver, *numbers, now=T0):
    (event,) = e.merge_events(e.PermitsWanted(lease_ids=(lease(each),)) for each in numbers)
    return the_request(driver.step(event, now=now))


def the_request(commands):
    (command,) = (each for each in commands if isinstance(each, c.RequestPermits))
    return command


def result(*granted, retry_at=None, permit=PERMIT):
    answer = PermitResult(
        permits={lease(number): permit for number in granted},
        retry_at={lease(1): retry_at, lease(2): retry_at} if retry_at else {},
        clock=T0,
    )
    return e.PermitsReturned(answer=answer)


def test_only_the_jobs_of_a_claim_that_have_strict_rates_get_permits():
    driver = started_driver(pool_size=2)
    driver.step(e.JobsDueHinted(queue="default", priority=0), now=T0)
    rates = (StrictRate("vendor", Rate.parse("2/second", strict=True)),)
    driver.step(claimed(*jobs(1, 2), strict_rates={lease(2): rates}), now=T0)
    assert [each.lease_id for each in want(driver, 1, 2).request.applications] == [lease(2)]


def test_job_without_a_permit_asks_again_when_the_rate_allows_it():
    driver = driver_with_jobs()
    assert [each.lease_id for each in want(driver, 2, 1).request.applications] == [
        lease(1),
        lease(2),
    ]
    assert driver.step(result(1, retry_at=at(0.4)), now=T0) == (
        c.AnswerPermit(lease_id=lease(1), window=PERMIT.window),
    )
    assert driver.step(TICK, now=at(0.3)) == ()
    assert driver.wake_at == at(0.4)
    (application,) = the_request(driver.step(TICK, now=at(0.4))).request.applications
    assert application.lease_id == lease(2)


def test_each_missed_permit_is_given_back_and_makes_the_next_one_longer():
    driver = driver_with_jobs()
    applications = []
    for _ in range(12):
        applications += want(driver, 1, now=at(0.02)).request.applications
        driver.step(result(1), now=at(0.02))
    assert [each.missed for each in applications[:3]] == [None, PERMIT, PERMIT]
    extra_times = [each.extra_time for each in applications]
    assert [each.total_seconds() for each in extra_times[:4]] == [0, 0.02, 0.04, 0.08]
    assert extra_times[-1] == MAX_EXTRA_TIME
    (other,) = want(driver, 2, now=at(0.02)).request.applications
    assert not other.extra_time


def test_job_that_needs_longer_than_two_periods_to_use_a_permit_gets_one_that_long():
    driver = driver_with_jobs()
    want(driver, 1)
    driver.step(result(1), now=T0)
    answer_with_empty_results(driver, driver.step(TICK, now=at(3)), now=at(3))
    (application,) = want(driver, 1, now=at(3)).request.applications
    assert application.extra_time == timedelta(seconds=3)


def test_permits_allow_for_a_slow_store_while_it_is_slow():
    driver, now, times = driver_with_jobs(), T0, []
    for seconds in (0.05, *[0] * 20):
        times.append(want(driver, 1, now=now).request.delivery_time.total_seconds())
        now += timedelta(seconds=seconds)
        driver.step(result(1), now=now)
    assert times[1] > 0.1
    assert times[0] < times[-1] < 0.02


@pytest.mark.parametrize(("own_process", "seconds"), [(False, 0), (True, 0.3)])
def test_only_a_job_with_its_own_process_is_expected_to_be_late(own_process, seconds):
    names = frozenset(job.wire_name for job in jobs(1) if own_process)
    (application,) = want(driver_with_jobs(own_process=names), 1, now=at(0.3)).request.applications
    assert (application.admitted_at, application.process_time.total_seconds()) == (T0, seconds)


def test_missed_permit_is_given_back_again_only_if_the_store_was_certainly_busy():
    driver = driver_with_jobs()
    want(driver, 1)
    driver.step(result(1), now=T0)
    want(driver, 1)
    driver.step(result(), now=T0)
    command = the_request(driver.step(TICK, now=at(0.01)))
    assert command.request.applications[0].missed == PERMIT
    driver.step(fault(command), now=at(0.01))
    driver.step(TICK, now=at(1.5))
    driver.step(heartbeat_returned(), now=at(1.5))
    command = the_request(driver.step(unknown_leases_released(), now=at(1.5)))
    assert command.request.applications[0].missed is None


@pytest.mark.parametrize(("rate", "seconds"), [("2/second", 2), ("2/day", 60)])
def test_job_that_would_wait_for_long_gives_up_its_slot_at_once(rate, seconds):
    driver = driver_with_jobs(rate)
    want(driver, 1)
    assert driver.step(result(retry_at=at(seconds)), now=T0) == (REFUSED,)


def test_job_gives_up_its_slot_if_the_store_does_not_answer():
    driver = driver_with_jobs()
    want(driver, 1)
    assert driver.wake_at == at(2)
    assert driver.step(TICK, now=at(2)) == (REFUSED,)
    assert not any(isinstance(each, c.AnswerPermit) for each in driver.step(result(1), now=at(2)))


def test_shutdown_releases_the_jobs_that_wait():
    driver = driver_with_jobs()
    want(driver, 1)
    driver.step(result(retry_at=at(1)), now=T0)
    assert REFUSED in driver.step(DRAIN, now=T0)


def release(driver, number, **fields):
    """End an attempt, and return the commands that follow."""
    return driver.step(e.AttemptReleased(lease_id=lease(number), started_at=T0, **fields), now=T0)


def test_job_that_ends_uncalled_gives_back_its_start_and_its_permit():
    driver = driver_with_jobs()
    want(driver, 1)
    driver.step(result(1), now=T0)
    refunds = the_request(release(driver, 1)).request.refunds
    assert refunds == (CHARGE, CHARGE._replace(is_call=True))


def test_job_that_was_called_gets_no_refund():
    assert release(driver_with_jobs(), 1, ran=True) == ()


def test_job_that_its_rate_has_refused_gets_no_refund():
    driver = driver_with_jobs()
    want(driver, 1)
    driver.step(result(retry_at=at(2)), now=T0)
    assert release(driver, 1) == ()


def test_shutdown_waits_for_a_refund_whose_key_was_busy():
    driver = driver_with_jobs()
    driver.step(DRAIN, now=T0)
    answer_with_empty_results(driver, release(driver, 2, ran=True), now=T0)
    _refund, report = release(driver, 1)
    busy = PermitResult(permits={}, retry_at={}, clock=T0, busy_refunds=(CHARGE,))
    driver.step(e.PermitsReturned(answer=busy), now=T0)
    answer_with_empty_results(driver, (report,), now=T0)
    now = driver.wake_at
    assert the_request(driver.step(TICK, now=now)).request.refunds == (CHARGE,)
    assert driver.step(result(), now=now) == (c.Exit(abandoned=0, unrecorded=0),)


def test_end_of_a_shutdown_refunds_only_the_jobs_without_a_permit():
    driver = driver_with_jobs(shutdown_timeout=timedelta(0))
    want(driver, 1)
    driver.step(result(1), now=T0)
    assert the_request(driver.step(DRAIN, now=T0)).request.refunds == (CHARGE,)


def test_jobs_that_are_claimed_during_a_shutdown_are_refunded():
    driver = started_driver(pool_size=2)
    driver.step(e.JobsDueHinted(queue="default", priority=0), now=T0)
    driver.step(DRAIN, now=T0)
    commands = driver.step(claimed(*jobs(1), charges={lease(1): (CHARGE,)}), now=T0)
    assert the_request(commands).request.refunds == (CHARGE,)


def test_timeout_starts_with_the_permit():
    driver = driver_with_jobs("2/minute", timeout=timedelta(seconds=0.2))
    driver.step(attempt_succeeded(2), now=T0)
    driver.step(e.PermitsWanted(lease_ids=(lease(1), lease(2))), now=T0)
    assert driver.find_overdue_leases(now=at(0.5)) == []
    driver.step(result(1), now=at(0.5))
    assert [driver.find_overdue_leases(now=at(each)) for each in (0.6, 0.7)] == [[], [lease(1)]]


def test_wait_keeps_its_length_when_the_clock_is_set_back():
    driver = driver_with_jobs()
    answer_with_empty_results(driver, driver.step(TICK, now=at(0.2)), now=at(0.2))
    want(driver, 1, now=at(0.2))
    driver.step(result(retry_at=at(0.5)), now=at(0.2))
    driver.step(TICK, now=at(-9.8))
    assert driver.wake_at == at(-9.5)
