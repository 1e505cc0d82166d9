"""What enqueueing a task answers, what is refused, and what can be read of it."""

import pickle
from datetime import UTC, datetime, timedelta

import pytest
from asgiref.sync import async_to_sync
from django.db import transaction
from django.tasks import default_task_backend, task, task_backends
from django.tasks.base import TaskResultStatus
from django.tasks.exceptions import (
    InvalidTask,
    InvalidTaskBackend,
    TaskResultDoesNotExist,
    TaskResultMismatch,
)
from django.tasks.signals import task_enqueued
from django.test import override_settings

import backwave_django as backwave
from backwave_django.jobs.ids import new_id
from backwave_django.models import Job
from backwave_django.tasks import BackwaveBackend, BackwaveTask
from backwave_django.testing import Harness
from tests.support.tasks import declared

T0 = datetime(2040, 1, 1, tzinfo=UTC)
HOUR = timedelta(hours=1)
OURS = "backwave_django.tasks.BackwaveBackend"
READY = TaskResultStatus.READY


@backwave.job("tasks.plain")
def plain() -> None:
    """A job that is no task."""


@pytest.fixture
def harness(db):
    with Harness(now=T0) as opened:
        yield opened


def test_the_backend_offers_all_that_a_backend_can():
    backend = task_backends["default"]
    assert backend == default_task_backend
    assert isinstance(backend, BackwaveBackend)
    offers = ("supports_defer", "supports_async_task", "supports_get_result", "supports_priority")
    assert all(getattr(backend, name) for name in offers)
    assert isinstance(declared.add, BackwaveTask)
    assert declared.add.get_backend() is backend


def test_a_task_is_stored_at_once_and_ready(db):
    result = declared.post.enqueue("ann@example.com")
    job = Job.objects.get(pk=result.id)
    assert (job.wire_name, job.queue, job.priority) == (
        "tests.support.tasks.declared.post",
        "mail",
        -7,
    )
    assert (result.status, result.enqueued_at) == (READY, job.created_at)
    assert (result.task, result.args, result.kwargs) == (declared.post, ["ann@example.com"], {})
    assert (result.started_at, result.finished_at, result.last_attempted_at) == (None,) * 3
    assert (result.errors, result.worker_ids, result.backend) == ([], [], "default")
    with pytest.raises(ValueError, match="Task has not finished yet"):
        _ = result.return_value


@pytest.mark.parametrize("enqueue", [declared.add.enqueue, async_to_sync(declared.add.aenqueue)])
def test_the_stored_result_is_the_one_that_enqueue_gave(db, enqueue):
    result = enqueue(1, b={"x": (1, 2)})
    assert declared.add.get_result(result.id) == result
    assert async_to_sync(declared.add.aget_result)(result.id) == result
    assert result.kwargs == {"b": {"x": [1, 2]}}


@pytest.mark.django_db(transaction=True)
def test_a_task_exists_if_and_only_if_its_transaction_commits():
    with transaction.atomic():
        kept = declared.add.enqueue(1)
    with pytest.raises(ZeroDivisionError), transaction.atomic():
        dropped = declared.add.enqueue(1 / 0)
    with transaction.atomic():
        dropped = declared.add.enqueue(2)
        transaction.set_rollback(True)
    assert default_task_backend.get_result(kept.id) == kept
    with pytest.raises(TaskResultDoesNotExist):
        default_task_backend.get_result(dropped.id)


def test_a_task_can_be_changed_for_one_call(db):
    changed = declared.add.using(priority=5, queue_name="mail").using(run_after=T0)
    result = changed.enqueue(1)
    assert (declared.add.priority, declared.add.queue_name, declared.add.run_after) == (
        *(0, "default", None),
    )
    assert declared.add.get_result(result.id).task == changed
    job = Job.objects.get(pk=result.id)
    assert (job.queue, job.priority, job.due_at) == ("mail", -5, T0)


@pytest.mark.parametrize("run_after", [T0 + HOUR, HOUR])
def test_a_task_runs_no_earlier_than_it_was_asked_to(harness, run_after):
    result = declared.add.using(run_after=run_after).enqueue(1)
    result.refresh()
    assert declared.add.get_result(result.id).task.run_after == T0 + HOUR
    harness.advance(minutes=59)
    result.refresh()
    assert result.status == READY
    harness.advance(minutes=1)
    result.refresh()
    assert result.return_value == 1


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"priority": 101}, "priority must be a whole number between -100 and 100"),
        ({"priority": -101}, "priority must be a whole number between -100 and 100"),
        ({"priority": 3.1}, "priority must be a whole number between -100 and 100"),
        ({"queue_name": "nowhere"}, "Queue 'nowhere' is not valid for backend"),
        ({"run_after": datetime(2040, 1, 1)}, "run_after must be an aware datetime"),  # noqa: DTZ001
    ],
)
def test_what_no_pump_could_run_is_refused_where_it_is_said(changes, said):
    with pytest.raises(InvalidTask, match=said):
        declared.add.using(**changes)


def test_a_task_is_validated_again_when_it_is_enqueued():
    mail = declared.add.using(queue_name="mail")
    only_default = {"default": {"BACKEND": OURS, "QUEUES": ["default"]}}
    with (
        override_settings(TASKS=only_default),
        pytest.raises(InvalidTask, match="Queue 'mail' is not valid"),
    ):
        mail.enqueue(1)


def test_functions_that_no_pump_can_import_are_refused():
    def local():
        """Inside of another function."""

    for function in (local, any, lambda: None):
        with pytest.raises(InvalidTask, match="must be defined at a module level"):
            task(function)
    with pytest.raises(InvalidTask, match="does not have a first argument of 'context'"):
        task(takes_context=True)(declared.add.func)


def test_an_unknown_backend_is_refused():
    with pytest.raises(InvalidTaskBackend, match="'unknown' doesn't exist"):
        declared.add.using(backend="unknown")


@pytest.mark.parametrize(
    ("args", "said"),
    [
        ((), "missing a required argument: 'a'"),
        ((1, 2, 3), "too many positional arguments"),
        ((T0,), "Unsupported type"),
        ((float("nan"),), "argument 'a'"),
        (("\0",), "argument 'a'"),
    ],
)
def test_arguments_that_do_not_fit_are_refused_before_anything_is_stored(db, args, said):
    with pytest.raises(TypeError, match=said):
        declared.add.enqueue(*args)
    assert not Job.objects.exists()


def test_results_that_are_not_there_are_said_to_be_missing(db):
    for missing in ("123", "", str(new_id()), str(plain.enqueue().id)):
        with pytest.raises(TaskResultDoesNotExist):
            default_task_backend.get_result(missing)


def test_a_result_of_another_task_is_no_result_of_this_one(db):
    result = declared.add.enqueue(1)
    with pytest.raises(TaskResultMismatch, match="Task does not match"):
        declared.post.get_result(result.id)


def test_a_task_is_still_the_function_that_it_was():
    assert declared.add.call(1, b=2) == 3
    assert async_to_sync(declared.add.acall)(1) == 1
    assert declared.anything_async.call() is None
    assert (declared.add.name, declared.add.module_path) == (
        "add",
        "tests.support.tasks.declared.add",
    )


@pytest.mark.slow  # which has the newest Django
@pytest.mark.skipif("not hasattr(declared.add, '_reconstruct')", reason="tasks pickle from 6.1 on")
def test_a_task_and_its_result_can_be_pickled(db):
    result = declared.add.enqueue(1)
    assert pickle.loads(pickle.dumps(declared.add)) == declared.add  # noqa: S301 - our own bytes
    assert pickle.loads(pickle.dumps(result)) == result  # noqa: S301 - our own bytes


def test_a_receiver_that_fails_does_not_undo_the_enqueue(db, caplog):
    def receive(**_news):
        raise RuntimeError("no receiver today")

    task_enqueued.connect(receive)
    try:
        result = declared.add.enqueue(1)
    finally:
        task_enqueued.disconnect(receive)
    assert declared.add.get_result(result.id) == result
    assert "no receiver today" in caplog.text
