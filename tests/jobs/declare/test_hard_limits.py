"""The options that go with ``timeout_mode="kill"``."""

import pytest

import backwave_django as backwave
from backwave_django.jobs.declare.overrides import JobOptionOverrides
from backwave_django.testing import Harness
from tests.support.pumps.attempts import temporary_job_type


def convert():
    return "converted"


@pytest.mark.parametrize(
    ("declared", "overridden", "expected"),
    [
        ({"timeout_mode": "kill", "memory_limit": 9}, {}, (True, 9)),
        ({}, {"timeout_mode": "kill", "memory_limit": 9}, (True, 9)),
        ({"timeout_mode": "kill", "memory_limit": 9}, {"timeout_mode": "signal"}, (False, None)),
        ({"timeout_mode": "kill", "own_process": True}, {"timeout_mode": "raise"}, (True, None)),
    ],
)
def test_hard_limit_brings_a_process(declared, overridden, expected):
    with temporary_job_type(convert, **declared) as job:
        JobOptionOverrides({"*": overridden})(job)
        assert (job.own_process, job.memory_limit) == expected


def test_hard_limit_without_a_process_is_refused():
    with pytest.raises(backwave.InvalidOption, match="needs a process to kill"):
        backwave.job("hard.refused", timeout_mode="kill", own_process=False)(convert)
    with (
        temporary_job_type(convert, timeout_mode="kill") as job,
        pytest.raises(backwave.ConfigurationError, match="turns own_process off"),
    ):
        JobOptionOverrides({"*": {"own_process": False}})(job)


def test_job_with_a_hard_limit_runs_in_a_harness(db):
    with Harness(), temporary_job_type(convert, timeout=1, timeout_mode="kill") as job:
        assert job.enqueue().wait(1).output == "converted"
