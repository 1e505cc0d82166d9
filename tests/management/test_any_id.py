"""Commands take each ID that Backwave shows or returns, or say what it is."""

import pytest
from django.core.management import CommandError
from django.tasks import task

import backwave_django as backwave
from backwave_django.models import Job
from backwave_django.testing import Harness
from tests.support.factories import JobFactory, PumpFactory
from tests.support.management.commands import run

pytestmark = pytest.mark.django_db
ACTIONS = ["backwave_cancel", "backwave_requeue", "backwave_delete"]


@backwave.job("any_id.step")
def step():
    pass


@task
def django_task():
    pass


def test_why_explains_a_workflow_beginning_with_the_job_that_holds_it_up():
    with Harness() as harness:
        flow = backwave.chain(step.s(), step.options(delay=3600).s(), *[step.s()] * 21).enqueue()
        harness.run_until_idle()
        head, first, reason, *_, last = run("backwave_why", flow.id).splitlines()
    assert head.startswith(f"Workflow any_id.step + 22 {flow.id}: running (1 ")
    assert str(Job.objects.get(state="scheduled").pk) in first
    assert reason.startswith("* ")
    assert last == "Not listed: 2 jobs."


@pytest.mark.parametrize("command", ACTIONS)
def test_action_says_that_an_id_is_a_workflows_and_changes_nothing(command):
    job, flow = step.enqueue(), backwave.chain(step.s(), step.s()).enqueue()
    with pytest.raises(CommandError, match="is the ID of a workflow") as caught:
        run(command, job.id, flow.id)
    assert not Job.objects.filter(state="cancelled").exists()
    advice = str(caught.value).removesuffix(".").partition("pass ")[2].split()
    assert run("backwave_cancel", *advice) == "Cancelled 2 jobs.\n"


@pytest.mark.parametrize("command", ACTIONS)
def test_workflow_option_says_that_an_id_is_a_jobs(command):
    with pytest.raises(CommandError, match=r"is the ID of a job\. Pass it without --workflow"):
        run(command, "--workflow", step.enqueue().id)


@pytest.mark.parametrize("command", ["backwave_why", *ACTIONS])
def test_command_says_that_an_id_is_a_pumps(command):
    with pytest.raises(CommandError, match="is the ID of a pump"):
        run(command, PumpFactory().pk)


def test_each_command_takes_the_id_of_a_django_task():
    task_id = django_task.enqueue().id
    assert "django_task" in run("backwave_why", task_id)
    for command in ("cancel", "requeue", "cancel", "delete"):
        assert task_id in run(f"backwave_{command}", task_id)
    assert not Job.objects.exists()


@pytest.mark.parametrize("dots", ["…", "..."])
def test_commands_take_the_short_id_that_the_admin_lists(admin_client, dots):
    job, other = step.enqueue(), step.enqueue()
    shown = f"{str(job.id)[:8]}…{str(job.id)[-4:]}"
    assert shown in admin_client.get("/admin/backwave/job/").content.decode()
    assert str(job.id) in run("backwave_why", shown.replace("…", dots))
    run("backwave_cancel", shown.replace("…", dots))
    assert (job.refresh().state, other.refresh().state) == ("cancelled", "scheduled")


def test_short_id_of_several_jobs_or_of_none_changes_nothing():
    ids = [f"01a2c53e-0000-7000-8000-0000000{n}9bfd" for n in (1, 2)]
    for job_id in ids:
        JobFactory.create(id=job_id)
    with pytest.raises(CommandError, match=f"several jobs.*{ids[0]}, {ids[1]}"):
        run("backwave_cancel", "01a2c53e…9bfd")
    with pytest.raises(CommandError, match="No job has the short ID"):
        run("backwave_cancel", "01a2c53e…9bfe")
    assert not Job.objects.filter(state="cancelled").exists()
