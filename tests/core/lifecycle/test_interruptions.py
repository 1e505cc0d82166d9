from datetime import timedelta

import pytest

from backwave_django.core.driver.verdicts import outcome_for_release
from backwave_django.core.lifecycle.interruptions import (
    LEASE_GONE_FAILURE,
    was_interrupted_too_often,
)
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.lifecycle.states import JobState
from tests.support.core.drivers import T0, at, job

NO_DELAY = Retry(initial=0, maximum=0).encode()


def waits_until_dead(*, seconds=1, ran=True, interrupted=0, blamed=0, **cause):
    """Return the wait after each interruption of a job that is always interrupted."""
    waits = []
    while True:
        leased = job(1, interrupted=interrupted + len(waits), blamed=blamed, retry=NO_DELAY)
        outcome = outcome_for_release(leased, started_at=T0, ran=ran, now=at(seconds), **cause)
        if outcome.state is JobState.DEAD_LETTERED:
            return waits
        blamed += outcome.is_blamed
        waits.append(max(outcome.due_at - at(seconds), timedelta(0)))


@pytest.mark.parametrize("cause", [{"seconds": 60}, {"failure": LEASE_GONE_FAILURE}])
def test_the_tenth_interruption_ends_a_job(cause):
    assert [wait.total_seconds() for wait in waits_until_dead(**cause)] == [0] * 3 + [1] * 6


@pytest.mark.parametrize(
    "cause",
    [
        {"seconds": 59},
        {"ran": False, "failure": LEASE_GONE_FAILURE},
        {"is_outage": True, "failure": LEASE_GONE_FAILURE},
    ],
    ids=["early shutdown", "never began", "outage"],
)
def test_blameless_interruptions_end_a_job_only_after_days(cause):
    waits = waits_until_dead(**cause)
    assert len(waits) == 99
    assert sum(waits, timedelta(0)) > timedelta(days=2)


@pytest.mark.parametrize("blameless", [12, 99])
def test_blameless_interruptions_use_up_none_of_the_ten(blameless):
    assert waits_until_dead(seconds=60, interrupted=blameless) == [timedelta(seconds=1)] * 9


@pytest.mark.parametrize(
    ("ran_for", "time_left", "wait"),
    [(1, None, 1), (1, 300, 1), (1, 1, 0.5), (60, None, 600), (60, 300, 150), (60, -1, 600)],
)
def test_only_blame_brings_the_retry_delay_and_no_wait_reaches_the_deadline(
    ran_for, time_left, wait
):
    retry, deadline = Retry(initial=600, jitter=0).encode(), time_left and at(ran_for + time_left)
    leased = job(1, interrupted=3, retry=retry, deadline=deadline)
    outcome = outcome_for_release(leased, started_at=T0, ran=True, now=at(ran_for))
    assert outcome.due_at == at(ran_for + wait)


def test_blamed_interruptions_use_up_none_of_the_hundred():
    assert len(waits_until_dead(seconds=1, interrupted=9, blamed=9)) == 99


def test_blame_ends_with_a_reset_by_a_pump_that_does_not_know_it():
    leased = job(1, interrupted=3, blamed=9)
    outcome = outcome_for_release(leased, started_at=T0, ran=True, now=at(60))
    assert outcome.state is JobState.SCHEDULED


def test_job_that_must_not_start_twice_ends_at_its_first_interruption():
    outcome = outcome_for_release(job(1, at_most_once=True), started_at=T0, ran=True, now=at(1))
    assert outcome.state is JobState.DEAD_LETTERED
    assert "must not start twice" in outcome.failure.message


def test_job_that_must_not_start_twice_records_what_interrupted_it():
    leased, failure = job(1, at_most_once=True), LEASE_GONE_FAILURE
    outcome = outcome_for_release(leased, started_at=T0, ran=True, failure=failure, now=at(1))
    assert (outcome.state, outcome.failure) == (JobState.DEAD_LETTERED, failure)


@pytest.mark.parametrize(
    ("at_most_once", "earlier", "ran", "is_too_often"),
    [
        (False, 99, True, True),
        (True, 99, False, True),
        (True, 99, True, False),
        (True, 0, True, False),
    ],
)
def test_the_counts_of_a_dead_letter_say_which_rule_ended_it(
    at_most_once, earlier, ran, is_too_often
):
    leased = job(1, at_most_once=at_most_once, interrupted=earlier)
    failure = None if ran else LEASE_GONE_FAILURE
    outcome = outcome_for_release(leased, started_at=T0, ran=ran, failure=failure, now=at(1))
    row = {"at_most_once": at_most_once, "interrupted": earlier + 1, "blamed": outcome.is_blamed}
    assert outcome.state is JobState.DEAD_LETTERED
    assert was_interrupted_too_often(cause=outcome.cause, **row) is is_too_often
    assert not was_interrupted_too_often(cause="operator", **row)
