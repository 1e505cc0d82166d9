"""What a program reads from the handle of a job that has not succeeded."""

import pickle
from contextlib import suppress
from unittest import mock

import pytest

import backwave_django as backwave
from backwave_django import operations
from backwave_django.testing import Harness

pytestmark = pytest.mark.django_db


@backwave.job("tests.failed.log_in")
def log_in(password):
    raise backwave.GiveUp(f"{password} was refused")


def start_workflow():
    with backwave.workflow("login") as flow:
        flow.add(log_in.s("hunter2"), name="a")
    return flow.handle


def catch_failure(handle):
    with suppress(backwave.JobFailed):
        handle.wait(5, raises=True)


@pytest.mark.parametrize("start", [start_workflow, lambda: log_in.enqueue("hunter2")])
def test_error_of_a_wait_has_no_password(start):
    with Harness(raises=False), pytest.raises(backwave.JobFailed, match="was refused") as caught:
        start().wait(5, raises=True)
    assert "hunter2" not in str(caught.value)


def test_handle_that_was_pickled_by_1_4_has_no_output():
    with Harness(raises=False, strict=True):
        handle = log_in.enqueue("hunter2").wait(5)
        del handle._seen_state  # Version 1.4 has only the other slots.
        assert pickle.loads(pickle.dumps(handle)).output is None  # noqa: S301 - our own data


def test_type_is_the_name_that_finds_the_job():
    log_in.enqueue("hunter2")
    (job,) = backwave.find_jobs(type=log_in)
    assert job.type == job.record.type == job.history().type == "tests.failed.log_in"


@pytest.mark.parametrize(
    "learn_state",
    [
        lambda flow: flow.steps["a"].state,
        lambda flow: flow.steps["a"].cause,
        lambda flow: flow.steps["a"].history(),
        lambda flow: flow.steps["a"].explain(),
        lambda flow: flow.steps["a"].send("event"),
        lambda flow: flow.steps["a"].cancel(actor="ada"),
        lambda flow: operations.cancel(flow.steps.values(), actor="ada"),
        lambda flow: flow.status,
        lambda flow: flow.counts,
        lambda flow: backwave.find_jobs(workflow=flow.id, state="dead_lettered"),
        lambda flow: backwave.find_jobs(workflow=flow.id, with_history=True),
        backwave.progress_of,
        catch_failure,
    ],
)
def test_output_may_be_read_however_the_state_was_learnt(learn_state):
    with Harness(raises=False, strict=True):
        flow = start_workflow().wait(5)
        learn_state(flow)
        assert flow.steps["a"].output is None


def test_output_may_be_read_after_cancelling_the_workflow():
    with Harness(strict=True):
        flow = start_workflow()
        flow.cancel(actor="ada")
        assert flow.steps["a"].output is None


def test_observer_may_read_the_output():
    outputs = []

    @backwave.on_outcome("dead_lettered", jobs=[log_in])
    @backwave.job("tests.failed.observe")
    def observe(event):
        outputs.append(backwave.JobHandle(event.job_id).output)

    with Harness(raises=False, strict=True) as harness:
        log_in.enqueue("hunter2")
        harness.run_until_idle()
    assert outputs == [None]


def test_state_from_before_the_failure_is_no_check():
    def read_output():
        flow = start_workflow()
        assert (flow.status, flow.steps["a"].state) == ("running", "scheduled")
        assert backwave.find_jobs(state="scheduled")
        return flow.wait(5).steps["a"].output

    with pytest.raises(AssertionError, match="read as None"), Harness(raises=False, strict=True):
        read_output()


def test_workflow_handle_follows_a_mock_of_its_record_or_counts():
    flow = start_workflow()
    record = mock.Mock(steps={}, counts={"dead_lettered": 1})
    with mock.patch.object(backwave.WorkflowHandle, "record", record):
        assert (flow.name, flow.steps, flow.is_finished) == (record.name, {}, True)
    with mock.patch.object(backwave.WorkflowHandle, "counts", record.counts):
        assert flow.is_finished
