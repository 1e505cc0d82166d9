from datetime import timedelta

import pytest
from django.tasks.exceptions import InvalidTask

import backwave_django as backwave
from backwave_django.models import Job
from backwave_django.testing import Harness
from tests.release.docs.pages import Guide, manage

GUIDE = Guide("integrate/use-django-tasks.md")


@pytest.fixture
def tasks(project, settings):
    given = project.run(GUIDE.block("TASKS = "), INSTALLED_APPS=[])
    assert given.INSTALLED_APPS == ["backwave_django"]
    settings.BACKWAVE, settings.TASKS = {}, given.TASKS
    block = GUIDE.block("def send_receipt")
    return project.run(block)


def test_pumps_run_the_task(project, tasks, transactional_db):
    manage(GUIDE.command("migrate"))
    result = project.run(GUIDE.block("send_receipt.enqueue")).result
    assert result.status == "READY"
    manage(GUIDE.command("runpumps"), "--drain")
    result.refresh()
    assert (result.status, result.return_value) == ("SUCCESSFUL", "sent the receipt of order 42")
    with pytest.raises(TypeError):
        tasks.send_receipt.enqueue()


def test_task_has_the_options_of_a_job(project, tasks, db):
    project.run(GUIDE.block("job_options"))
    first, second = (project.run(GUIDE.block("job_of")).handle for _ in range(2))
    job = Job.objects.get()
    assert first.id == second.id == job.id
    assert (first.refresh().record.priority, backwave.job_of(tasks.charge).timeout) == (
        10,
        timedelta(seconds=120),
    )
    assert "gateway" in job.limit_key


def test_unique_key_also_blocks_after_a_success(project, tasks, harness):
    project.run(GUIDE.block("job_options"))
    project.run(GUIDE.block("job_of"))
    assert harness.run_until_idle() == 1
    assert not project.run(GUIDE.block("job_of")).handle.created
    again = backwave.job_of(tasks.charge).options(unique="charge:42", if_duplicate="allow")
    assert again.enqueue(42).created


def test_queue_that_no_group_serves_is_refused(tasks):
    with pytest.raises(InvalidTask, match="billing"):
        tasks.send_receipt.using(queue_name="billing")


def test_task_runs_on_a_schedule(project, tasks, transactional_db):
    project.run(GUIDE.block("job_options"))
    project.run(GUIDE.block("def remind_customers"))
    manage(GUIDE.command("migrate"))
    with Harness() as harness:
        assert harness.advance(days=1) == 1
