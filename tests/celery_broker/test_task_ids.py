"""Backwave's commands, with the IDs that Celery returns."""

from io import StringIO

import pytest
from celery import chain, group
from django.core.management import CommandError, call_command

from backwave_django import find_jobs, operations
from backwave_django.models import Job
from backwave_django.testing import Harness
from tests.support.celery.mill.work import add
from tests.support.management.commands import run

pytestmark = pytest.mark.usefixtures("app", "db")


def jobs():
    return Job.objects.filter(wire_name__startswith="celery:").order_by("pk")


@pytest.mark.parametrize("task_id", [None, "invoice 42"])
def test_each_command_takes_the_id_of_a_waiting_task(task_id):
    result = add.apply_async((1, 2), countdown=60, task_id=task_id)
    job_id = str(jobs().get().pk)
    assert job_id in run("backwave_why", f" {result.id} ")
    for command, states in (
        ("cancel", ["cancelled"]),
        ("requeue", ["scheduled"]),
        ("cancel", ["cancelled"]),
        ("delete", []),
    ):
        assert job_id in run(f"backwave_{command}", result.id)
        assert [job.state for job in jobs()] == states


def test_task_that_was_published_again_is_its_newest_job_but_is_deleted_as_a_whole():
    with Harness() as harness:
        add.apply_async((1, 2), task_id="again")
        harness.run_until_idle()
        add.apply_async((1, 2), task_id="again", countdown=60)
        assert str(jobs().last().pk) in run("backwave_why", "again")
        run("backwave_cancel", "again")
        assert [job.state for job in jobs()] == ["succeeded", "cancelled"]
        harness.run_until_idle()
        run("backwave_delete", "again")
    assert not jobs().exists()
    with pytest.raises(CommandError, match="a Celery task that has no job, only a stored result"):
        run("backwave_why", "again")


def test_saved_group_is_named():
    result = group(add.s(1, 2), add.s(3, 4)).delay()
    result.save()
    with pytest.raises(CommandError, match="is the ID of a Celery group"):
        run("backwave_why", result.id)


def test_task_that_is_not_published_yet_gets_a_note():
    result, err = chain(add.s(1, 2), add.s(3)).delay(), StringIO()
    with pytest.raises(CommandError):
        call_command("backwave_why", result.id, stderr=err)
    assert "a later task of a chain or chord has no job until its turn comes" in err.getvalue()


def test_operation_with_the_id_of_a_task_says_how_to_find_its_job(caplog):
    result = add.apply_async((1, 2), countdown=60)
    operations.cancel(result.id, actor="ada")
    assert (
        "a Celery task, so nothing was changed: for its jobs, call find_jobs(about=" in caplog.text
    )
    operations.cancel(find_jobs(about=result.id), actor="ada")
    assert jobs().get().state == "cancelled"
