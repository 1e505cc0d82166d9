"""Which exceptions of jobs a harness raises in the test, and which it only records."""

from datetime import timedelta

import pytest

import backwave_django as backwave
from backwave_django.testing import Harness

ERRORS = {"bug": KeyError, "ctrl-c": KeyboardInterrupt, "decision": backwave.GiveUp}


@backwave.job("harness_errors.raises")
def raises(kind: str) -> None:
    raise ERRORS[kind](kind)


@backwave.job("harness_errors.araises")
async def araises(kind: str) -> None:
    raise ERRORS[kind](kind)


@backwave.job("harness_errors.answers")
def answers() -> int:
    return 21


@pytest.fixture
def harness(db):
    with Harness() as opened:
        yield opened


@pytest.mark.parametrize("job", [raises, araises], ids=["plain", "async"])
def test_exception_of_a_job_is_recorded_and_raised_with_its_variables(harness, job):
    handle = job.enqueue("bug")
    with pytest.raises(KeyError) as caught:
        harness.advance(days=1)
    assert caught.traceback[-1].locals == {"kind": "bug"}
    assert (handle.refresh().state, handle.record.spent) == ("scheduled", 1)
    harness.raises = False
    assert handle.wait(timedelta(days=1)).state == "dead_lettered"


def test_decisions_and_planned_failures_are_not_raised(harness):
    raises.enqueue("decision")
    handles = answers.enqueue_many([(), ()])
    harness.fail_next(answers)
    harness.fail_next(answers, backwave.GiveUp("planned"))
    assert harness.run_until_idle() == 3
    assert [handle.refresh().state for handle in handles] == ["scheduled", "dead_lettered"]


def test_ctrl_c_ends_the_test_even_if_jobs_may_fail(harness):
    harness.raises = False
    raises.enqueue("ctrl-c")
    with pytest.raises(KeyboardInterrupt):
        harness.run_until_idle()
