"""Nothing repeats an ``at_most_once`` job, or overrides ``no_overlap``, without saying so."""

import shlex
from contextlib import suppress
from io import StringIO

import pytest
from django.core.management import call_command

import backwave_django as backwave
from backwave_django import monitor
from backwave_django.models import Job
from tests.release.actions.world import give_up, manage
from tests.support.factories import FailureGroupFactory, JobFactory, ScheduleFactory

WARNING = "work may already be done"


def fail(world, kind="plain", *, at_most_once=True):
    job = world.start(kind, at_most_once=at_most_once)
    world.hooks["first"] = give_up
    world.finish()
    assert job.refresh().state == "dead_lettered"
    return job


def follow_alert():
    alerts = monitor.compute_alerts(clock=monitor.database_clock())
    (alert,) = (each for each in alerts if each.code == "failing")
    return alert.text, manage(*shlex.split(alert.remedy.partition("manage.py ")[2]))


@pytest.mark.parametrize("at_most_once", [True, False])
def test_alerts_command_requeues_only_jobs_that_may_run_twice(world, at_most_once):
    job = fail(world, at_most_once=at_most_once)
    text, output = follow_alert()
    world.finish()
    assert world.done == ([] if at_most_once else ["first"])
    assert {WARNING in text, WARNING in output, str(job.id) in output} == {at_most_once}


@pytest.mark.parametrize("options", [(True, False), (False, True)])
def test_alert_spares_lost_jobs_after_a_deploy_has_changed_the_option(world, options):
    failure = {"wire_name": "actions.pay", "fingerprint": "lapsed"}
    FailureGroupFactory.create(**failure)
    for at_most_once in options:
        world.harness.advance(minutes=1)
        times = dict.fromkeys(("created_at", "failed_at", "terminal_at"), world.harness.now)
        JobFactory.create(state="dead_lettered", at_most_once=at_most_once, **failure, **times)
    assert WARNING in follow_alert()[0]
    assert not Job.objects.filter(state="scheduled").exists()


@pytest.mark.parametrize("name", ["status", "doctor", "failures"])
def test_reports_warn(world, name):
    fail(world)
    with suppress(SystemExit):
        call_command(f"backwave_{name}", stdout=(output := StringIO()))
    assert WARNING in output.getvalue()


def test_why_warns_on_the_job_and_on_its_dependent(world):
    job = fail(world, "workflow")
    for job_id in (job.id, Job.objects.get(cause="parent").pk):
        assert WARNING in manage("backwave_why", job_id)


def confirm_all_matches(world, job):
    values = {"action": "requeue", "everything": "1"}
    url = f"/admin/backwave/job/?state=dead_lettered&type={job.record.wire_name}"
    return world.client.post(url, values, follow=True).text


def workflow_page(world, action):
    return world.client.get(f"/admin/backwave/workflow/{world.workflow.id}/{action}/").text


WAYS_TO_REQUEUE = {
    "handle": lambda _, job: job.requeue(actor="ada").detail,
    "command": lambda _, job: manage("backwave_requeue", job.id),
    "conditions": lambda *_: manage("backwave_requeue", "--type=actions.*"),
    "admin": lambda world, job: world.page(job, "requeue"),
    "admin-matches": confirm_all_matches,
    "retry": lambda world, _: world.workflow.retry(actor="ada").detail,
    "restart": lambda world, _: world.workflow.restart(actor="ada").detail,
    "admin-retry": lambda world, _: workflow_page(world, "retry"),
    "admin-restart": lambda world, _: workflow_page(world, "restart"),
}


@pytest.mark.parametrize("at_most_once", [True, False])
@pytest.mark.parametrize("way", WAYS_TO_REQUEUE)
def test_each_way_to_requeue_warns(world, way, at_most_once, caplog):
    job = fail(world, "workflow", at_most_once=at_most_once)
    caplog.clear()
    assert (WARNING in WAYS_TO_REQUEUE[way](world, job)) == at_most_once
    assert (WARNING in caplog.text) == (at_most_once and way in {"handle", "retry", "restart"})


def test_requeue_with_parts_warns_of_them(world):
    part = backwave.job("actions.part", at_most_once=True)(give_up)

    @backwave.job("actions.whole", give_up_on=ValueError)
    def gather_and_fail():
        backwave.current().gather("parts", [part.s()])
        give_up()

    whole = gather_and_fail.enqueue().wait(5)
    assert WARNING in world.page(whole, "requeue")
    assert "Parts with at_most_once" in confirm_all_matches(world, whole)
    for selection in (["--type=actions.whole", "--dry-run"], [whole.id]):
        assert WARNING in manage("backwave_requeue", "--with-parts", *selection)


def test_job_that_has_never_started_needs_no_warning(world):
    job = world.start("plain", at_most_once=True)
    job.cancel(actor="ada")
    assert job.requeue(actor="ada").detail == ""


def test_one_warning_does_not_hide_another(world):
    ScheduleFactory.create(name="nightly", no_overlap=True)
    job = fail(world)
    Job.objects.update(schedule="nightly")
    JobFactory.create(schedule="nightly")
    output = manage("backwave_requeue", job.id)
    assert WARNING in output
    assert "no_overlap" in output


@pytest.mark.parametrize("no_overlap", [True, False])
def test_rerun_warns_that_it_ignores_no_overlap(world, no_overlap, caplog):
    ScheduleFactory.create(name="nightly", no_overlap=no_overlap)
    job = backwave.JobHandle(JobFactory.create(state="succeeded", schedule="nightly").pk)
    job.rerun(actor="ada")
    for text in (caplog.text, world.page(job, "rerun"), manage("backwave_rerun", job.id)):
        assert ("despite no_overlap: 1" in text) == no_overlap
