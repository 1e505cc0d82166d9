"""Modules that were written for Celery run as jobs, and hear of what jobs cannot do."""

import subprocess
import sys
from datetime import timedelta

import pytest
from django.db import transaction

import backwave_django as backwave
from backwave_django import celery
from backwave_django.celery import AsyncResult, shared_task
from backwave_django.jobs.declare.registry import registry
from backwave_django.models import Job
from backwave_django.testing import Harness
from tests.support.celery.club import tasks
from tests.support.pumps.running import RunningNode
from tests.support.waiting import until

MINUTE = timedelta(minutes=1)


@pytest.fixture(autouse=True)
def _forget():
    tasks.ATTEMPTS.clear()


@pytest.fixture
def harness(db):
    with Harness(raises=False) as harness:
        yield harness


def test_a_project_that_came_from_celery_runs_its_tasks(child_environ):
    results = [tasks.add.delay(2, y=3), tasks.letter.apply_async(args=["ada"], countdown=0)]
    assert [result.state for result in results] == ["PENDING", "PENDING"]
    subprocess.run(
        [sys.executable, "-m", "django", "runpumps", "--drain"],
        env={**child_environ, "DJANGO_SETTINGS_MODULE": "tests.support.celery.club.settings"},
        check=True,
        timeout=60,
    )
    assert [(result.state, result.get()) for result in results] == [
        ("SUCCESS", 5),
        ("SUCCESS", None),
    ]
    names = Job.objects.order_by("wire_name").values_list("wire_name", "queue")
    assert list(names) == [
        ("club.letter", "mail"),
        ("tests.support.celery.club.tasks.add", "default"),
    ]


@pytest.mark.django_db(transaction=True)
@pytest.mark.cost("slow")
def test_pumps_retry_and_time_out_as_celery_does():
    with RunningNode(QUEUES=["default"]):
        fetched, failed, late = tasks.fetch.delay(2), tasks.fragile.delay(), tasks.slow.delay()
        assert fetched.get() == "fetched"
        with pytest.raises(backwave.BackwaveError, match="Busy"):
            failed.get(timeout=30)
        late.handle.wait(30)
        until(lambda: "cleaned up" in tasks.ATTEMPTS)
    assert (late.failed(), late.handle.cause) == (True, backwave.Cause.TIMED_OUT)
    assert tasks.ATTEMPTS.count("fragile") == 1
    assert [each for each in tasks.ATTEMPTS if fetched.id in each] == [
        (retries, fetched.id) for retries in range(3)
    ]


def test_only_declared_exceptions_are_retried(harness):
    for error in ("busy", "wrong"):
        tasks.poll.delay(error)
        harness.advance(hours=1)
    assert len(tasks.ATTEMPTS) == 3 + 1


def test_self_retry_raises_the_cause_when_no_retries_are_left(harness):
    result = tasks.fetch.delay(99)
    harness.advance(hours=1)
    assert [retries for retries, _ in tasks.ATTEMPTS] == [0, 1, 2, 3]
    assert "Busy" in str(Job.objects.get().outcomes.latest("run").error_class)
    assert result.failed()


def test_a_task_whose_pump_died_runs_again_only_with_acks_late(harness):
    results = [tasks.add.delay(1), tasks.careful.delay()]
    assert harness.crash_pump() == 2
    harness.advance(hours=1)
    assert [result.state for result in results] == ["FAILURE", "SUCCESS"]


def test_options_of_a_call_become_those_of_the_job(harness, settings):
    settings.CELERY_BROKER_URL = "redis://cache"
    call = {"countdown": 60, "expires": 90, "queue": "mail", "priority": 7}
    job = tasks.add.apply_async([1], {"y": 2}, **call).handle.record
    assert (job.queue, job.priority) == ("mail", -7), "Redis starts low numbers first"
    assert (job.due_at, job.deadline) == (harness.now + MINUTE, harness.now + 1.5 * MINUTE)


@pytest.mark.parametrize("is_instant", [False, True])
def test_a_task_that_expires_before_it_is_due_is_revoked(harness, is_instant):
    expires = harness.now + MINUTE if is_instant else 60
    result = tasks.add.apply_async([1, 2], eta=harness.now + 2 * MINUTE, expires=expires)
    harness.advance(3 * MINUTE)
    assert result.state == "REVOKED"


def test_a_check_names_the_settings_and_tasks_that_stay_with_celery(child_environ):
    code = (
        "import celery, django; django.setup(); from django.conf import settings;"
        "settings.CELERY_TASK_TIME_LIMIT = 5; celery.shared_task(name='left.behind')(django.setup);"
        "from django.core.management import call_command; call_command('check')"
    )
    environ = {**child_environ, "DJANGO_SETTINGS_MODULE": "tests.support.celery.club.settings"}
    command = [sys.executable, "-c", code]
    shown = subprocess.run(command, env=environ, capture_output=True, text=True, check=True).stderr
    assert "ignores CELERY_TASK_TIME_LIMIT, task left.behind." in shown


def test_a_priority_is_refused_where_its_direction_is_unknown(harness):
    with pytest.raises(backwave.InvalidOption, match="CELERY_BROKER_URL"):
        tasks.add.apply_async([1], priority=7)


def test_delay_on_commit_waits_for_the_commit(harness, django_capture_on_commit_callbacks):
    with django_capture_on_commit_callbacks(execute=True), transaction.atomic():
        tasks.add.delay_on_commit(1)
        assert not Job.objects.exists()
    assert Job.objects.count() == 1


def test_eager_tasks_run_where_they_are_called(db, settings):
    settings.CELERY_TASK_ALWAYS_EAGER = True
    assert tasks.add.delay(1).get() == 2
    assert isinstance(tasks.fragile.delay().result, tasks.Busy)
    settings.CELERY_TASK_EAGER_PROPAGATES = True
    with pytest.raises(tasks.Busy):
        tasks.fragile.delay()
    assert not Job.objects.exists()


def test_a_task_can_be_called_like_its_function(db):
    assert tasks.add(1) == 2
    with pytest.raises(tasks.Busy):
        tasks.fetch(1)


def test_unknown_and_cancelled_results_have_celery_states(harness):
    assert AsyncResult("0199a0a0-0000-7000-8000-000000000000").state == "PENDING"
    result = tasks.add.delay(1)
    result.handle.cancel(actor="test")
    assert (AsyncResult(result.id).status, result.ready()) == ("REVOKED", True)


@pytest.mark.parametrize(
    ("options", "hint"),
    [
        ({"base": object}, "on_outcome"),
        ({"rate_limit": "10/m"}, "limit="),
        ({"serializer": "pickle"}, "guide"),
        ({"retry_kwargs": {"link": 1}}, "on_outcome"),
    ],
    ids=lambda value: next(iter(value)) if isinstance(value, dict) else "",
)
def test_what_a_job_cannot_do_is_refused_by_the_declaration(options, hint):
    with pytest.raises(backwave.InvalidOption, match=hint):
        shared_task(**options)(tasks.add.run)


def test_what_a_job_cannot_do_is_refused_by_the_call(db):
    with pytest.raises(backwave.InvalidOption, match="on_outcome"):
        tasks.add.apply_async([1], link=tasks.letter)
    with pytest.raises(AttributeError, match=r"backwave\.chain"):
        tasks.add.s(1)
    with pytest.raises(ImportError, match=r"backwave\.chain"):
        from backwave_django.celery import chain  # noqa: F401, PLC0415 - it is not there
    with pytest.raises(backwave.InvalidOption, match="declare it"):
        tasks.fetch.retry(max_retries=9)
    assert not hasattr(celery, "anything_else")


def test_every_task_is_open_to_people_who_make_schedules():
    assert registry.get("tests.support.celery.club.tasks.add").schedulable
