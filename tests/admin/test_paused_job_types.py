"""Pausing a job type in the admin, with the commands and through ``operations``."""

from datetime import timedelta
from io import StringIO

import pytest
from django.core.management import CommandError, call_command
from django.urls import reverse
from django.utils import timezone

import backwave_django as backwave
from backwave_django import monitor, operations
from backwave_django.models import Job, OperatorAction, Schedule
from backwave_django.models.queue import JobTypePause
from backwave_django.store import default_store
from backwave_django.testing import Harness
from tests.admin.conftest import VIEW_PERMISSIONS, checked_html, confirm_action, flash_messages
from tests.support.builders import ACTOR, T0
from tests.support.factories import (
    AttemptCountFactory,
    FailureGroupFactory,
    JobFactory,
    PumpFactory,
    ScheduleFactory,
    current_period,
)

pytestmark = pytest.mark.django_db

NAME = "pauses.export"
OPERATOR = (*VIEW_PERMISSIONS, "view_jobtype", "view_failuregroup", "pause_jobtype")
PAUSE = reverse("admin:backwave_jobtype_pause", args=[NAME])
RESUME = reverse("admin:backwave_jobtype_resume", args=[NAME])
TYPES = reverse("admin:backwave_jobtype_changelist")
FAILURES = reverse("admin:backwave_failuregroup_changelist")
DASHBOARD = reverse("admin:app_list", args=["backwave"])


@backwave.job(NAME, aliases=["pauses.old_export"])
def export() -> None:
    pass


@backwave.job("pauses.mail")
def mail() -> None:
    pass


def run(*arguments):
    out = StringIO()
    call_command(*arguments, stdout=out, stderr=out)
    return out.getvalue()


def alerts():
    return monitor.compute_alerts(clock=monitor.database_clock())


@pytest.mark.parametrize("page", [TYPES, FAILURES])
def test_operator_pauses_and_resumes_a_type_from_a_list(login_with, page):
    JobFactory.create(
        wire_name=NAME, state="dead_lettered", fingerprint="ab12", failed_at=timezone.now()
    )
    FailureGroupFactory.create(wire_name=NAME, fingerprint="ab12")
    AttemptCountFactory.create(wire_name=NAME, kind="failed", period=current_period())
    client = login_with(*OPERATOR)
    assert PAUSE in checked_html(client.get(page))

    response = confirm_action(client, PAUSE, length="60", reason="bad <deploy>")
    assert flash_messages(response) == [f"Paused job type {NAME}."]
    assert "Reason: “bad &lt;deploy&gt;”. The pause ends in " in checked_html(response)
    assert RESUME in checked_html(client.get(page))
    dashboard = checked_html(client.get(DASHBOARD))
    assert f"Job type {NAME} is paused." in dashboard
    assert "old_export is paused" not in dashboard
    assert RESUME in dashboard

    assert flash_messages(confirm_action(client, RESUME, reason="fixed")) == [
        f"Resumed job type {NAME}."
    ]
    assert "is paused." not in checked_html(client.get(DASHBOARD))
    entries = OperatorAction.objects.filter(target_kind="job_type", target=NAME).order_by("pk")
    assert [(entry.action, entry.reason, entry.after["paused"]) for entry in entries] == [
        ("pause", "bad <deploy>", True),
        ("resume", "fixed", False),
    ]


def test_pause_needs_its_permission_and_a_reason(login_with):
    client = login_with(*VIEW_PERMISSIONS, "view_jobtype", "pause_queue")
    assert PAUSE not in checked_html(client.get(TYPES))
    assert client.post(PAUSE, {"seen": 0, "reason": "outage"}).status_code == 403
    assert "reason" in confirm_action(login_with(*OPERATOR), PAUSE).context["form"].errors
    assert not OperatorAction.objects.exists()


def test_paused_jobs_wait_and_say_why_while_others_run(login_with):
    with Harness() as harness:
        handle, other = export.enqueue(), mail.enqueue()
        under_alias = export.enqueue()
        Job.objects.filter(pk=under_alias.id).update(wire_name="pauses.old_export")
        run("backwave_pause", "--type", f" {NAME.upper()} ", "--reason=outage", "--actor=maria")
        assert harness.run_until_idle() == 1
        assert other.refresh().state == "succeeded"
        assert harness.advance(days=3) == 0

        why = run("backwave_why", str(handle.id))
        assert f"Job type {NAME} is paused. maria paused it" in why
        assert "is due" not in why
        page = login_with().get(reverse("admin:backwave_job_change", args=[handle.id]))
        assert "when its type is resumed" in checked_html(page)

        assert run("backwave_resume", "--type", NAME) == f"Resumed job type {NAME}.\n"
        assert harness.run_until_idle() == 2
    assert run("backwave_resume", "--type", NAME) == f"Job type {NAME} is not paused.\n"


def test_timed_pause_ends_and_never_shortens_another():
    with Harness() as harness:
        export.enqueue()
        until = harness.now + timedelta(hours=4)
        assert operations.pause_job_type(NAME, until=until, actor=ACTOR, now=harness.now)
        with pytest.raises(CommandError, match="resume the job type first"):
            run("backwave_pause", "--type", NAME, "--for=1h")
        assert harness.advance(hours=3) == 0
        assert harness.advance(hours=2) == 1


def test_requeue_warns_that_the_job_would_wait(login_with):
    job = JobFactory.create(wire_name=NAME, state="dead_lettered")
    run("backwave_pause", "--type", NAME)
    page = login_with(*VIEW_PERMISSIONS, "requeue_job").get(
        reverse("admin:backwave_job_requeue", args=[job.pk])
    )
    assert f"Job type {NAME} is paused." in checked_html(page)
    assert f"Job type {NAME} is paused." in run("backwave_requeue", str(job.pk))


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--type", "pauses.exprot"], f"Did you mean '{NAME}'"),
        (["--type", "xyz"], "No code, pump or stored job has the job type 'xyz'"),
        (["--type", "pauses.*"], f"matches: {NAME}, pauses.mail"),
        ([NAME], f"pass --type {NAME}"),
    ],
)
def test_name_that_would_pause_nothing_is_refused(arguments, message):
    with pytest.raises(CommandError, match=message):
        run("backwave_pause", *arguments)
    assert not OperatorAction.objects.exists()


def test_pausing_an_unknown_name_in_code_warns():
    with pytest.warns(UserWarning, match="'pauses.exprot', which no code") as caught:
        operations.pause_job_type("pauses.exprot", actor=ACTOR, now=timezone.now())
    assert caught[0].filename == __file__
    JobFactory.create(wire_name="other_service.export")
    assert operations.pause_job_type("other_service.export", actor=ACTOR, now=timezone.now())


def test_pause_follows_a_type_that_a_deploy_renames():
    with Harness() as harness:
        default_store().pause_job_type(
            "pauses.old_export", until=None, actor=ACTOR, now=harness.now
        )
        export.enqueue()
        assert harness.run_until_idle() == 0
        assert "1 job is waiting for the pause to end." in run("backwave_status")
        run("backwave_resume", "--type", NAME)
        assert harness.run_until_idle() == 1


def test_backlog_of_a_paused_type_can_be_cancelled_without_its_future_jobs(login_with):
    with Harness() as harness:
        held, future = export.enqueue(), export.options(delay=3600).enqueue()
        run("backwave_pause", "--type", NAME)
        harness.run_until_idle()
        assert "pass --timing paused" in run("backwave_cancel", "--timing=due", "--dry-run")
        jobs = reverse("admin:backwave_job_changelist")
        assert str(held.id) in checked_html(login_with().get(jobs, {"timing": "paused"}))
        run("backwave_cancel", "--timing=paused")
        assert (held.refresh().state, future.refresh().state) == ("cancelled", "scheduled")
        assert f"{NAME} is still paused" in run("backwave_resume", "--all")


def test_job_that_waits_for_a_paused_one_names_the_pause():
    child = mail.options(after=export.enqueue()).enqueue()
    run("backwave_pause", "--type", NAME)
    assert f"Job type {NAME} is paused." in run("backwave_why", str(child.id))


def test_pause_warns_of_a_schedule_whose_jobs_would_pile_up(login_with):
    ScheduleFactory.create(name="hourly-export", wire_name=NAME)
    warning = "such as hourly-export, keep enqueueing jobs"
    assert warning in checked_html(login_with(*OPERATOR).get(PAUSE))
    assert warning in run("backwave_pause", "--type", NAME)


@pytest.mark.parametrize(
    "harmless",
    [{"enabled": False}, {"no_overlap": True}, {"end_at": T0, "next_at": None}],
    ids=["paused", "no_overlap", "ended"],
)
def test_pause_warns_of_a_saved_schedule_behind_a_harmless_one(harmless):
    backwave.save_schedule("first", every=3600, job=export)
    Schedule.objects.update(**harmless)
    backwave.save_schedule(
        "second", every=3600, job=export, end_at=timezone.now() + timedelta(days=7)
    )
    assert "such as second, keep enqueueing jobs" in run("backwave_pause", "--type", NAME)


def test_pause_warns_of_a_schedule_that_was_saved_before_a_rename():
    backwave.save_schedule("older", every=3600, job=export)
    Schedule.objects.update(wire_name="pauses.old_export")
    assert "such as older, keep enqueueing jobs" in run("backwave_pause", "--type", NAME)


def test_pause_warns_of_no_schedule_that_is_paused_or_of_another_type():
    backwave.save_schedule("export", every=3600, job=export)
    Schedule.objects.update(enabled=False)
    backwave.save_schedule("saved-mail", every=3600, job=mail)
    ScheduleFactory.create(name="hourly-mail", wire_name=mail.wire_name)
    assert "keep enqueueing jobs" not in run("backwave_pause", "--type", NAME)


def test_queue_needs_no_pump_for_paused_jobs():
    export.enqueue()
    assert "unserved" in [alert.code for alert in alerts()]
    run("backwave_pause", "--type", NAME)
    assert [alert.code for alert in alerts()] == ["paused_type"]


def test_jobs_that_a_pause_has_held_raise_no_alarm_during_it_or_just_after_it(settings):
    settings.BACKWAVE = {**settings.BACKWAVE, "MAX_WAIT": {"default": 60}}
    now = timezone.now()
    long_ago = now - timedelta(minutes=30)
    PumpFactory.create(queues=["default"], seen_at=now)
    JobFactory.create(wire_name=NAME, due_at=long_ago, created_at=long_ago)
    assert "backlog" in [alert.code for alert in alerts()]
    run("backwave_pause", "--type", NAME)
    assert [(alert.code, alert.severe) for alert in alerts()] == [("paused_type", False)]
    run("backwave_resume", "--type", NAME)
    assert alerts() == ()
    JobTypePause.objects.update(paused_until=now - timedelta(minutes=2))
    assert "backlog" in [alert.code for alert in alerts()]
