from uuid import UUID

import pytest

from backwave_django.core.lifecycle.progress import (
    JobReport,
    choose_job_with_message,
    overall_percent,
    overall_state,
    percent_from_counts,
)
from backwave_django.core.lifecycle.states import JobState


def job(state, *progress, number=0, has_started=True):
    return JobReport(UUID(int=number), JobState(state), has_started, *progress)


@pytest.mark.parametrize(
    ("jobs", "state", "percent"),
    [
        ([], "gone", None),
        ([job("scheduled", has_started=False)], "waiting", None),
        ([job("scheduled", 29, 100)], "running", 29),
        ([job("leased", 5, None), job("leased", 0, 0)], "running", None),
        ([job("leased", 7, 7)], "running", 99),
        ([job("leased", 30, 10), job("leased", -5, 10)], "running", 50),
        ([job("dead_lettered", 1, 2), job("awaiting", has_started=False)], "running", 25),
        ([job("expired"), job("cancelled"), job("succeeded")], "failed", 33),
        ([job("quarantined")], "failed", None),
        ([job("cancelled", 1, 1), job("succeeded")], "cancelled", 99),
        ([job("succeeded", 1, 10)], "succeeded", 100),
    ],
)
def test_jobs_add_up_to_one_state_and_percentage(jobs, state, percent):
    assert (overall_state(jobs), overall_percent(jobs, parts={})) == (state, percent)


@pytest.mark.parametrize(("reported", "percent"), [((), 75), ((0, None, "busy"), 75), ((0, 9), 0)])
def test_job_without_a_total_counts_as_its_parts_do(reported, percent):
    whole, half = job("awaiting", *reported, number=1), job("awaiting", number=2)
    parts = {whole.id: [half, job("succeeded")], half.id: [job("leased", 1, 2)]}
    assert overall_percent([whole], parts=parts) == percent


def test_cycle_of_parts_has_no_percentage():
    whole = job("awaiting")
    assert overall_percent([whole], parts={whole.id: [whole] * 9}) is None


@pytest.mark.parametrize(
    ("states", "chosen"),
    [
        (["succeeded"], "succeeded"),
        (["succeeded", "cancelled"], None),
        (["succeeded", "scheduled"], "scheduled"),
        (["scheduled", "leased"], "leased"),
        (["leased", "dead_lettered"], "dead_lettered"),
    ],
)
def test_message_is_a_failed_jobs_or_else_a_running_ones(states, chosen):
    found = choose_job_with_message([job(state, 0, None, state) for state in states])
    assert (found and found.message) == chosen


@pytest.mark.parametrize(
    ("counts", "under_way", "percent"),
    [
        ({}, [], 0),
        ({"succeeded": 4}, [], 100),
        ({"succeeded": 1, "scheduled": 3}, [], 25),
        ({"succeeded": 1, "leased": 1, "scheduled": 2}, [job("leased", 1, 2)], 37),
        ({"succeeded": 1, "leased": 1}, [job("leased", 2, 2)], 99),
    ],
)
def test_percent_from_counts_adds_the_jobs_that_are_under_way(counts, under_way, percent):
    by_state = {JobState(state): count for state, count in counts.items()}
    assert percent_from_counts(by_state, under_way, parts={}) == percent
