"""What a program reads from the handle of a job that has not succeeded."""

import pickle
from contextlib import suppress
from unittest import mock

import pytest
from asgiref.sync import async_to_sync

import backwave_django as backwave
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
        handle = backwave.JobHandle(log_in.enqueue("hunter2").wait(5).id).refresh()
        del handle._seen_state  # Version 1.4 has only the other slots.
        assert pickle.loads(pickle.dumps(handle)).output is None  # noqa: S301 - our own data


def test_type_is_the_name_that_finds_the_job():
    log_in.enqueue("hunter2")
    (job,) = backwave.find_jobs(type=log_in)
    assert job.type == job.record.type == job.history().type == "tests.failed.log_in"


@pytest.mark.parametrize("is_async", [False, True])
def test_missing_output_after_a_wait_raises(is_async):
    async def read(handle):
        return (await handle.await_(5)).output

    with Harness(raises=False):
        handle = log_in.enqueue("hunter2")
        assert handle.state == "scheduled"  # That says nothing about its end.
        with pytest.raises(backwave.JobFailed, match="is dead_lettered") as caught:
            _ = async_to_sync(read)(handle) if is_async else handle.wait(5).output
    assert caught.value.job_id == handle.id
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize(
    "check",
    [lambda job: job.state, lambda job: job.cause, lambda job: job.history(), catch_failure],
)
def test_output_is_none_once_this_handle_has_shown_the_failure(check):
    with Harness(raises=False):
        handle = log_in.enqueue("hunter2").wait(5)
        check(backwave.JobHandle(handle.id))
        with pytest.raises(backwave.JobFailed):
            _ = handle.output
        check(handle)
        assert handle.output is None


def test_handle_that_was_not_waited_for_gives_none():
    with Harness(raises=False, strict=True):
        flow = start_workflow()
        backwave.WorkflowHandle(flow.id).wait(5)
        assert flow.refresh().steps["a"].output is None


@pytest.mark.parametrize("is_async", [False, True])
def test_missing_output_of_a_step_raises_after_a_wait_for_its_workflow(is_async):
    with Harness(raises=False):
        with backwave.workflow("login") as builder:
            first = builder.add(log_in.s("hunter2"), name="a")
            builder.add(log_in.s("hunter2"), name="b", after=first)
        flow = builder.handle
        assert (flow.status, flow.steps["a"].state) == ("running", "scheduled")
        waited = async_to_sync(flow.await_)(5) if is_async else flow.wait(5)
        assert waited.is_finished
        with pytest.raises(backwave.JobFailed, match="is dead_lettered"):
            _ = waited.steps["a"].output
        assert waited.steps["a"].state == "dead_lettered"
        with pytest.raises(backwave.JobFailed, match="is cancelled"):
            _ = pickle.loads(pickle.dumps(waited.steps["b"])).output  # noqa: S301 - our own data


@pytest.mark.parametrize(
    "check",
    [
        lambda flow: flow.status,
        lambda flow: flow.steps["a"].state,
        lambda flow: flow.steps["a"].history(),
        catch_failure,
    ],
)
def test_output_of_a_step_is_none_once_its_workflow_has_shown_the_failure(check):
    with Harness(raises=False):
        flow = start_workflow().wait(5)
        step = flow.steps["a"]
        check(flow)
        assert (step.output, flow.steps["a"].output) == (None, None)


def test_workflow_handle_that_was_pickled_by_2_0_still_works():
    with Harness(raises=False):
        flow = backwave.WorkflowHandle.__new__(backwave.WorkflowHandle)
        flow.id, flow._record = start_workflow().id, None
        assert flow.steps["a"].output is None
        assert (flow.wait(5).status, flow.steps["a"].output) == ("failed", None)


@pytest.mark.parametrize(
    ("check", "expected"),
    [
        ("is_finished", ("dead_lettered", None)),
        ("state", ("succeeded", [None])),
    ],
)
def test_failed_part_gives_no_result_unless_its_state_was_read(check, expected):
    @backwave.job("tests.failed.collect")
    def collect(ctx=backwave.context()):
        parts = ctx.gather("logins", [log_in.s("hunter2")])
        return [part.output for part in parts if getattr(part, check)]

    with Harness(raises=False):
        handle = collect.enqueue().wait(5)
    assert (handle.state, handle.output) == expected


def test_failed_parent_gives_none():
    @backwave.job("tests.failed.clean_up")
    def clean_up(ctx=backwave.context()):
        outputs = [ctx.output_of(log_in), ctx.parents[0].output]
        assert ctx.state_of(log_in) == "dead_lettered"
        return [*outputs, ctx.parents[0].wait(5).output]

    with Harness(raises=False, strict=True):
        later = clean_up.options(after=log_in.enqueue("hunter2"), after_mode="on_any")
        assert later.enqueue().wait(5).output == [None] * 3


def test_workflow_handle_follows_a_mock_of_its_record_or_counts():
    flow = start_workflow()
    record = mock.Mock(steps={}, counts={"dead_lettered": 1})
    with mock.patch.object(backwave.WorkflowHandle, "record", record):
        assert (flow.name, flow.steps, flow.is_finished) == (record.name, {}, True)
    with mock.patch.object(backwave.WorkflowHandle, "counts", record.counts):
        assert flow.is_finished
