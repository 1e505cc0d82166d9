"""Small jobs that compute take turns on few threads, and their outcomes are gathered."""

from datetime import timedelta

import pytest

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from tests.support.core.drivers import (
    DRAIN,
    T0,
    at,
    claimed,
    job,
    lease,
    report_applied,
    started_driver,
)

TYPE = job(1).wire_name
SECOND = timedelta(seconds=1)


def begun(*jobs, threads=2, start_immediately=frozenset(), **settings):
    """Return a driver that knows that jobs of TYPE compute, and its command to run ``jobs``."""
    driver = started_driver(pool_size=len(jobs), **settings)
    driver.step(e.JobTypesMeasured({TYPE: threads}), now=T0)
    driver.step(e.JobsDueHinted(queue="default", priority=0), now=T0)
    execute, *_ = driver.step(claimed(*jobs, start_immediately=start_immediately), now=T0)
    return driver, execute


def end(driver, *numbers, now=T0):
    ends = tuple(e.AttemptSucceeded(lease(number), T0, now) for number in numbers)
    commands = driver.step(e.AttemptsEnded(ends), now=now) + driver.step(e.InboxEmpty(), now=now)
    return [len(each.outcomes) for each in commands if isinstance(each, c.Report)]


def many(count):
    return [job(number) for number in range(1, count + 1)]


@pytest.mark.parametrize(
    "change",
    [
        {"at_most_once": True},
        {"lost": 1},
        {"deadline": at(60)},
        {"wire_name": "other"},
    ],
)
def test_jobs_that_a_wait_could_harm_are_not_held_back(change):
    _, execute = begun(job(1), job(2)._replace(**change))
    assert execute.held_back == {lease(1): 2}


def test_job_that_must_start_promptly_is_not_held_back():
    _, execute = begun(job(1), job(2), start_immediately=frozenset({lease(2)}))
    assert execute.held_back == {lease(1): 2}


@pytest.mark.parametrize(
    ("slots", "threads", "reported"), [(30, 2, 24), (20, 2, 14), (8, 2, 6), (8, 4, 4)]
)
def test_outcomes_wait_until_only_a_reserve_of_jobs_is_left(slots, threads, reported):
    driver, _ = begun(*many(slots), threads=threads)
    assert driver.ends_before_report == reported
    assert end(driver, *range(1, reported)) == []
    assert end(driver, reported) == [reported]


def test_short_jobs_are_reported_all_together():
    driver, _ = begun(*many(3), threads=1)
    assert end(driver, 1, 2) == []
    assert end(driver, 3) == [3]


@pytest.mark.parametrize("threads", [1, 2])
def test_outcomes_wait_only_briefly_for_a_slow_job(threads):
    driver, _ = begun(*many(10), threads=threads)
    assert end(driver, 1) == []
    assert driver.wake_at == at(0.05)
    assert end(driver, 2, now=at(0.05)) == [2]


def test_later_reports_do_not_wait_for_a_slow_job():
    driver, _ = begun(*many(3), threads=1)
    later = at(0.05)
    assert end(driver, 1, 2, now=later) == [2]
    driver.step(report_applied(1, 2), now=later)
    driver.step(claimed(job(4), job(5)), now=later)
    assert end(driver, 4, now=later) == []
    assert end(driver, 5, now=later) == [2]


@pytest.mark.parametrize("own_process", [frozenset(), frozenset({"once"})])
def test_no_outcome_waits_beside_a_job_that_must_not_run_twice(own_process):
    once = job(11)._replace(wire_name="once", at_most_once=True)
    driver, _ = begun(*many(10), once, own_process=own_process)
    assert end(driver, 11) == [1]


def test_no_outcome_waits_in_a_shutdown():
    driver, _ = begun(*many(10))
    driver.step(DRAIN, now=T0)
    assert driver.ends_before_report == 0
    assert end(driver, 1) == [1]


def signals(driver, seconds):
    commands = driver.step(e.Ticked(), now=at(seconds))
    return [each.lease_id for each in commands if isinstance(each, c.SignalCancel)]


def test_timeout_runs_from_the_start_of_the_attempt():
    driver, execute = begun(job(1), timeout=SECOND)
    assert execute.timed == (lease(1),)
    assert signals(driver, 1) == []
    assert driver.timeout_at == at(2)
    driver.step(e.AttemptBegan(lease_id=lease(1), at=at(1.5)), now=at(2))
    assert signals(driver, 2.4) == []
    assert signals(driver, 2.5) == [lease(1)]
