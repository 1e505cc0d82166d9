"""The signals of tasks. These tests have no database: an attempt that read it would fail."""

import sys

import pytest
from django.tasks.signals import task_finished, task_started

import backwave_django as backwave
from backwave_django.core.driver.events import AttemptFailed, AttemptSucceeded
from backwave_django.jobs.ids import new_id
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.tasks import BackwaveBackend
from tests.support.pumps.attempts import AttemptHarness, build_leased_job
from tests.support.tasks import declared

PUMP = new_id()


@pytest.fixture
def heard():
    """What was sent: the signal, the status, the attempts, and the exception being handled."""
    told: list[tuple[object, ...]] = []

    def started(sender, task_result, **_more):
        assert sender is BackwaveBackend
        told.append(("started", task_result.status.name, task_result.attempts, None))

    def finished(sender, task_result, **_more):
        assert sender is BackwaveBackend
        status = task_result.status.name
        told.append(("finished", status, task_result.attempts, sys.exc_info()[0]))

    task_started.connect(started)
    task_finished.connect(finished)
    yield told
    task_started.disconnect(started)
    task_finished.disconnect(finished)


def attempt(task, *args, **fields):
    """Run one attempt of a task that has two."""
    values = {"retry": declared.TWICE.encode(), **fields}
    job = build_leased_job(backwave.job_of(task), *args, **values)
    return AttemptHarness().attempts.run(Assignment(job, pump_id=PUMP))


def test_a_success_is_told_when_it_begins_and_when_it_ends(heard):
    assert isinstance(attempt(declared.add, 1), AttemptSucceeded)
    assert heard == [("started", "RUNNING", 1, None), ("finished", "SUCCESSFUL", 1, None)]


def test_a_failure_is_finished_once_no_attempt_is_left(heard):
    for spent in (0, 1):
        assert isinstance(attempt(declared.fails, "own", spent=spent), AttemptFailed)
    assert heard == [
        ("started", "RUNNING", 1, None),
        ("started", "RUNNING", 2, None),
        ("finished", "FAILED", 2, declared.Refused),
    ]


@pytest.mark.parametrize(
    ("task", "argument", "kind"),
    [
        (declared.fails, "own", declared.Refused),
        (declared.returns, "code", backwave.UnserializableValue),
    ],
)
def test_receivers_find_the_error_in_the_result(task, argument, kind):
    errors = []

    def receive(task_result, **_more):
        errors.extend(task_result.errors)

    task_finished.connect(receive)
    try:
        attempt(task, argument, spent=1)
    finally:
        task_finished.disconnect(receive)
    (error,) = errors
    assert error.exception_class is kind
    assert kind.__name__ in error.traceback


def test_an_output_that_cannot_be_stored_is_a_failure(heard):
    attempt(declared.returns, "code")
    assert heard[1:] == [("finished", "FAILED", 1, backwave.UnserializableValue)]


@pytest.mark.parametrize("what", ["cancelled", "late"])
def test_an_end_that_is_decided_elsewhere_is_told_to_nobody(heard, what):
    task = declared.fails if what == "cancelled" else declared.times_out
    attempt(task, what)
    assert [signal for signal, *_ in heard] == ["started"]


def test_a_receiver_that_fails_costs_no_attempt(caplog):
    def receive(**_news):
        raise RuntimeError("no receiver today")

    task_started.connect(receive)
    task_finished.connect(receive)
    try:
        assert isinstance(attempt(declared.add, 1), AttemptSucceeded)
    finally:
        task_started.disconnect(receive)
        task_finished.disconnect(receive)
    assert caplog.text.count("RuntimeError: no receiver today") == 2
