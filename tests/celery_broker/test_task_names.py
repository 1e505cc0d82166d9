"""Operators find a task by the name and the ID that Celery has for it."""

import pytest
from django.core.management import call_command
from django.urls import reverse

import backwave_django as backwave
from backwave_django.models import Job
from backwave_django.models.queue import JobTypePause

pytestmark = pytest.mark.django_db


@pytest.mark.parametrize("name", ["celery:mail:send", "celery:mail:*", "celery:mail:3a:send"])
def test_task_is_listed_and_found_by_its_real_name(app, admin_client, name):
    app.send_task("mail:send")
    app.send_task("mail.other")
    (job,) = backwave.find_jobs(type=name)
    assert Job.objects.get(pk=job.id).wire_name == "celery:mail:3a:send"
    for url in (
        reverse("admin:backwave_job_changelist"),
        reverse("admin:backwave_job_change", args=[job.id]),
    ):
        assert ">celery:mail:send" in admin_client.get(url).text


def test_task_is_paused_by_its_real_name(app):
    app.send_task("mail:send")
    call_command("backwave_pause", "--type", "celery:mail:send")
    assert JobTypePause.objects.get().name == "celery:mail:3a:send"


@pytest.mark.parametrize("task_id", [None, "invoice-17"])
def test_search_finds_a_task_by_its_id(app, task_id):
    wanted, _other = app.send_task("mail:send", task_id=task_id), app.send_task("mail:send")
    call_command("backwave_cancel", "--search", wanted.id)
    assert Job.objects.get(state="cancelled").about == wanted.id


def test_unnamed_step_is_shown_by_its_real_name(admin_client):
    @backwave.job("names.step")
    def step(): ...

    flow = backwave.chain(step.s(), step.s()).enqueue()
    Job.objects.update(wire_name="celery:mail:3a:send")
    page = admin_client.get(reverse("admin:backwave_workflow_change", args=[flow.id])).text
    assert ">celery:mail:send</a>" in page
    assert ":3a:" not in page
