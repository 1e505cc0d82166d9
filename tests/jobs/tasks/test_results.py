"""Jobs in every state as results of tasks, whatever has become of them and of their history."""

import pytest
from django.tasks.base import TaskResultStatus

import backwave_django as backwave
from backwave_django.core.bounds import UNTIL_RESUMED
from backwave_django.core.lifecycle.states import Cause
from tests.support.factories import (
    MINUTE,
    SECOND,
    T0,
    JobFactory,
    LeaseFactory,
    OutcomeFactory,
    uuid7,
)
from tests.support.tasks import declared

READY, RUNNING, FAILED, SUCCESSFUL = TaskResultStatus
ADD = {
    "wire_name": "tests.support.tasks.declared.add",
    "payload": '{"args":[],"kwargs":{"a":1,"b":2}}',
}
PUMP, OTHER = uuid7(1), uuid7(2)

pytestmark = pytest.mark.django_db


def read(job):
    return declared.add.get_result(str(job.pk))


def classes(result):
    return [error.exception_class.__name__ for error in result.errors]


@pytest.mark.parametrize(
    ("state", "status"),
    [
        ("scheduled", READY),
        ("awaiting", READY),
        ("succeeded", SUCCESSFUL),
        ("dead_lettered", FAILED),
        ("quarantined", FAILED),
        ("expired", FAILED),
        ("cancelled", FAILED),
    ],
)
def test_each_state_has_a_status(state, status):
    result = read(JobFactory.create(state=state, output="3", **ADD))
    assert (result.status, result.finished_at) == (status, T0 if status.name in OVER else None)
    assert result.is_finished == (status.name in OVER)


OVER = {"FAILED", "SUCCESSFUL"}


def test_arguments_are_shown_as_the_caller_passed_them():
    by_position = ADD["payload"][:-1] + ',"positional":1}'
    result = read(JobFactory.create(**ADD | {"payload": by_position}))
    assert (result.args, result.kwargs) == ([1], {"b": 2})


def test_between_attempts_a_task_is_ready_and_has_errors():
    job = JobFactory.create(run=1, spent=1, **ADD)
    OutcomeFactory.create(job=job, pump_id=PUMP)
    result = read(job)
    assert (result.status, result.attempts, result.worker_ids) == (READY, 1, [str(PUMP)])
    assert (result.started_at, result.last_attempted_at) == (T0 - 10 * SECOND,) * 2
    assert classes(result) == ["TimeoutError"]
    assert result.task.run_after is None


def test_task_that_a_pause_has_postponed_has_no_run_after():
    assert read(JobFactory.create(due_at=UNTIL_RESUMED, **ADD)).task.run_after is None


def test_a_running_task_counts_the_attempt_that_runs():
    job = JobFactory.create(state="leased", run=3, spent=1, **ADD)
    OutcomeFactory.create(job=job, run=1, pump_id=PUMP, started_at=T0 - MINUTE)
    OutcomeFactory.create(job=job, run=2, pump_id=PUMP, kind="snoozed", error_class=None)
    LeaseFactory.create(job=job, pump_id=OTHER)
    result = read(job)
    assert (result.status, result.worker_ids) == (RUNNING, [str(PUMP), str(OTHER)])
    assert (result.started_at, result.last_attempted_at) == (T0 - MINUTE, T0 - 10 * SECOND)


def test_what_ended_while_it_was_read_is_still_running():
    job = JobFactory.create(state="leased", run=1, **ADD)
    OutcomeFactory.create(job=job, run=1, pump_id=PUMP, kind="succeeded", error_class=None)
    assert (read(job).status, read(job).attempts) == (RUNNING, 1)


@pytest.mark.parametrize(
    ("kind", "name"), [("lapsed", "JobLost"), ("cancelled", "Cancelled"), ("timed_out", "Known")]
)
def test_an_attempt_that_raised_nothing_still_has_a_reason(kind, name):
    known = "tests.jobs.tasks.test_results.Known" if name == "Known" else None
    job = JobFactory.create(state="dead_lettered", run=1, spent=1, **ADD)
    OutcomeFactory.create(job=job, kind=kind, error_class=known, traceback=None)
    result = read(job)
    assert classes(result) == [name]
    assert result.errors[0].traceback


class Known(Exception):
    """A class that can be imported."""


@pytest.mark.parametrize("cause", [cause for cause in Cause if cause is not Cause.SUCCEEDED])
def test_a_failure_without_a_history_has_one_error_that_can_be_imported(cause):
    state = {"expired": "expired", "unroutable": "quarantined"}.get(cause, "dead_lettered")
    result = read(JobFactory.create(state=state, cause=cause.value, spent=2, **ADD))
    (error,) = result.errors
    assert issubclass(error.exception_class, BaseException)
    assert error.traceback.startswith(f"{error.exception_class_path}: ")
    assert (result.attempts, result.worker_ids) == (2, ["", ""])


def test_a_task_that_no_pump_could_run_says_what_they_missed():
    job = JobFactory.create(state="quarantined", run=1, **ADD)
    path = "backwave_django.UnknownJobType"
    OutcomeFactory.create(job=job, kind="unroutable", error_class=path, message="no such type")
    assert (classes(read(job)), read(job).attempts) == (["UnknownJobType"], 0)
    assert read(job).errors[0].exception_class is backwave.UnknownJobType


def test_a_task_whose_queue_is_served_no_longer_can_still_be_read():
    assert read(JobFactory.create(queue="gone", **ADD)).task.queue_name == "gone"


@pytest.mark.parametrize(
    ("counts", "reason"),
    [
        ({"interrupted": 10, "blamed": 10}, "interrupted too often"),
        ({"interrupted": 100, "at_most_once": True}, "interrupted too often"),
        ({"interrupted": 12, "at_most_once": True}, "must not start twice"),
    ],
)
def test_interrupted_task_without_a_history_says_why_it_ended(counts, reason):
    result = read(JobFactory.create(state="dead_lettered", cause="interrupted", **ADD, **counts))
    assert classes(result) == ["JobLost"]
    assert reason in result.errors[0].traceback


def test_error_of_an_interruption_has_a_class():
    job = JobFactory.create(state="dead_lettered", cause="interrupted", run=1, **ADD)
    error = "backwave_django.JobInterrupted"
    OutcomeFactory.create(job=job, run=1, kind="released", error_class=error, message="shut down")
    assert classes(read(job)) == ["JobLost"]
