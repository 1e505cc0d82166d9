"""What becomes of tasks that run: in the harness, and with a real pump."""

import logging

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth import get_user_model
from django.tasks import task
from django.tasks.base import TaskResultStatus
from django.tasks.signals import task_finished

import backwave_django as backwave
from backwave_django.core.errors import UnserializableValue
from backwave_django.models import Outcome
from tests.jobs.tasks.conftest import run_with_a_pump
from tests.support.tasks import declared

READY, FAILED, SUCCESSFUL = (
    TaskResultStatus.READY,
    TaskResultStatus.FAILED,
    TaskResultStatus.SUCCESSFUL,
)


def finished(run, result):
    """Run the task; return its result as it is then."""
    run()
    result.refresh()
    return result


@pytest.mark.parametrize("task", [declared.anything, declared.anything_async])
def test_a_task_runs_once_and_its_result_tells_when_and_where(run, task):
    result = task.enqueue(1, two=3)
    assert (result.status, result.is_finished, result.attempts) == (READY, False, 0)
    finished(run, result)
    assert (result.status, result.is_finished, result.attempts) == (SUCCESSFUL, True, 1)
    assert result.enqueued_at <= result.started_at <= result.finished_at
    assert result.last_attempted_at == result.started_at
    assert (result.task, result.args, result.kwargs) == (task, [1], {"two": 3})
    assert (result.return_value, result.errors) == (None, [])
    assert result.worker_ids == [str(Outcome.objects.get(job_id=result.id).pump_id)]


def test_a_task_that_is_enqueued_from_async_code_runs(run):
    result = async_to_sync(declared.add.aenqueue)(40, b=2)
    run()
    async_to_sync(result.arefresh)()
    assert (result.status, result.return_value) == (SUCCESSFUL, 42)


@pytest.mark.parametrize(
    ("what", "path", "last_line"),
    [
        ("value", "builtins.ValueError", "ValueError: no such order"),
        (
            "own",
            "tests.support.tasks.declared.Refused",
            "tests.support.tasks.declared.Refused: not today",
        ),
        ("exit", "builtins.SystemExit", "SystemExit: 3"),
        ("nested", "builtins.ValueError", "ValueError: inside"),
    ],
)
def test_a_task_that_raises_has_failed_with_its_own_exception(run, what, path, last_line):
    result = finished(run, declared.fails.enqueue(what))
    assert (result.status, result.is_finished, result.attempts) == (FAILED, True, 1)
    (error,) = result.errors
    assert error.exception_class_path == path
    assert issubclass(error.exception_class, BaseException)
    assert error.traceback.startswith("Traceback")
    assert error.traceback.splitlines()[-1] == last_line
    with pytest.raises(ValueError, match="Task failed"):
        _ = result.return_value


def test_outputs_are_plain_json_where_json_can_hold_them(run):
    shown = {what: declared.returns.enqueue(what) for what in ("tuple", "bytes", "date")}
    run()
    for result in shown.values():
        result.refresh()
    assert shown["tuple"].return_value == [1, [2]]
    assert shown["bytes"].return_value == "text"
    assert str(shown["date"].return_value) == "2026-11-02"


def test_an_output_that_cannot_be_stored_is_a_failure_that_is_not_retried(run):
    result = finished(run, declared.returns.enqueue("code"))
    assert (result.status, result.attempts) == (FAILED, 1)
    assert result.errors[0].exception_class is UnserializableValue
    assert issubclass(UnserializableValue, TypeError)


def test_a_task_sees_its_own_result_in_the_context(run):
    result = finished(run, declared.looks_around.enqueue(fail_first=False))
    assert result.return_value == [result.id, 1, [], {"fail_first": False}, []]


def test_a_task_that_is_retried_sees_what_came_before(run):
    result = finished(run, declared.looks_around.enqueue(True))  # noqa: FBT003 - by position
    path = "tests.support.tasks.declared.Refused"
    assert result.return_value == [result.id, 2, [True], {}, [path]]
    assert (result.attempts, len(result.worker_ids)) == (2, 2)
    assert [error.exception_class_path for error in result.errors] == [path]
    assert result.started_at <= result.last_attempted_at


def test_an_async_task_takes_a_context_too(run):
    result = finished(run, declared.looks_around_async.enqueue(name="ann"))
    assert result.return_value == [1, "ann"]


def test_a_task_commits_with_its_outcome_if_it_is_atomic(run):
    paid, refused = (declared.pays_out.enqueue(name) for name in ("ann", "nobody"))
    run()
    paid.refresh()
    refused.refresh()
    assert (paid.status, refused.status) == (SUCCESSFUL, FAILED)
    assert list(get_user_model().objects.values_list("username", flat=True)) == ["ann"]


def test_a_cancelled_task_has_an_error_that_says_so(run):
    result = finished(run, declared.fails.enqueue("cancelled"))
    assert (result.status, result.errors[-1].exception_class.__name__) == (FAILED, "Cancelled")


def test_the_framework_logs_each_step_of_a_task(run, caplog):
    with caplog.at_level(logging.DEBUG, logger="django.tasks"):
        good, bad = declared.add.enqueue(1), declared.fails.enqueue("value")
        run()
    for result, end, level in ((good, "SUCCESSFUL", "INFO"), (bad, "FAILED", "ERROR")):
        lines = [line for line in caplog.records if f"Task id={result.id}" in line.getMessage()]
        assert [line.levelname for line in lines] == ["DEBUG", "INFO", level]
        said = zip(lines, ("enqueued", "state=RUNNING", f"state={end}"), strict=True)
        assert all(words in line.getMessage() for line, words in said)
        assert (lines[-1].exc_info is not None) == (end == "FAILED")


@pytest.mark.django_db(transaction=True)
def test_a_keyboard_interrupt_in_a_pump_is_a_failure_like_any_other():
    result = finished(run_with_a_pump, declared.fails.enqueue("interrupt"))
    assert result.status == FAILED
    assert [error.exception_class for error in result.errors] == [KeyboardInterrupt]


@task(takes_context=True)
@backwave.job_options(retry=declared.TWICE)
def names_its_backend(context):
    result = context.task_result
    result.refresh()
    if context.attempt == 1:
        raise declared.Refused(f"{result.backend} {result.task.backend}")
    return [result.backend, result.task.backend]


def test_a_task_that_is_declared_for_another_backend_has_results_of_ours(run, settings):
    settings.TASKS = {
        "default": {"BACKEND": f"{'django.tasks'}.backends.immediate.ImmediateBackend"},
        "jobs": {"BACKEND": "backwave_django.tasks.BackwaveBackend"},
    }
    heard = []

    def hear(sender, task_result, **_):
        heard.append((sender.__name__, task_result.backend))

    result = names_its_backend.using(backend="jobs").enqueue()
    task_finished.connect(hear)
    try:
        run()
    finally:
        task_finished.disconnect(hear)
    result.refresh()
    assert "Refused: jobs jobs" in result.errors[0].traceback
    assert result.return_value == ["jobs", "jobs"]
    assert heard == [("BackwaveBackend", "jobs")]
