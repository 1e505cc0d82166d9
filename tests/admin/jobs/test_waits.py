"""What operators see of a job that waits, and how they act on its steps."""

from datetime import timedelta
from io import StringIO

import pytest
from django.core.management import call_command
from django.urls import reverse
from django.utils import timezone
from django.utils.html import strip_tags

import backwave_django as backwave
from backwave_django.models import Job, OperatorAction
from backwave_django.testing import Harness
from tests.admin.conftest import VIEW_PERMISSIONS, checked_html, confirm_action, flash_messages
from tests.support.admin.waiting_jobs import order, part
from tests.support.factories import JobFactory
from tests.support.pumps.attempts import temporary_job_type


def sleeper():
    backwave.current().snooze("night", timedelta(days=1))


def gatherer():
    backwave.current().gather("parts", [part.options(delay=3600).s()] * 2)


@pytest.fixture
def harness(db):
    with Harness(raises=False) as harness:
        yield harness


@pytest.fixture
def start(harness):
    def start(body, **options):
        with temporary_job_type(body) as job:
            handle = job.options(**options).enqueue()
        harness.run_until_idle()
        return handle

    return start


@pytest.fixture
def waiting(start):
    return start(order)


def url(handle, view="change"):
    return reverse(f"admin:backwave_job_{view}", args=[handle.id])


def steps_on(client, handle):
    rows = client.get(url(handle)).context["steps"]
    return [(row.step.name, row.step.kind, row.step.status.split()[0], row.result) for row in rows]


def listed(client, **query):
    page = client.get(reverse("admin:backwave_job_changelist"), query, follow=True)
    return {job.pk: strip_tags(job.badge)[2:] for job in page.context["cl"].page.rows}


def test_page_shows_steps_instead_of_attempts(login_with, waiting):
    text = checked_html(login_with().get(url(waiting)))
    assert text.count("waiting for the event “&lt;b&gt;approval”") == 1
    assert not any(each in text for each in ("snoozed", "0.0 s", "Send event", "shelf 7"))
    assert steps_on(login_with(*VIEW_PERMISSIONS, "view_job_sensitive"), waiting) == [
        ("reserve", "call", "done", '"shelf 7"'),
        ("pause", "sleep", "ended", ""),
        ("checks", "gather", "1", ""),
        ("<b>approval", "event", "waiting,", ""),
    ]


def test_command_lists_the_steps_without_their_results(waiting):
    call_command("backwave_why", str(waiting.id), stdout=(out := StringIO()))
    lines = out.getvalue().splitlines()
    assert lines[0].endswith("waiting for an event, queue default")
    assert [line.split("”")[0] for line in lines if line.startswith("  ")] == [
        f"  step “{name}" for name in ("reserve", "pause", "checks", "<b>approval")
    ]
    assert "shelf 7" not in out.getvalue()


def test_log_names_the_wait_and_its_end(start, harness, caplog):
    caplog.set_level("INFO", "backwave.job")
    start(order)
    until = f"{harness.now + timedelta(days=3):%Y-%m-%d %H:%M:%S} UTC"
    assert "is waiting for the jobs of 'checks':" in caplog.text
    assert f"is waiting for the event '<b>approval' until {until}:" in caplog.text


def test_list_says_what_jobs_wait_for_and_finds_them_by_name(login_with, start, waiting):
    line = {"unique": "account=7", "if_duplicate": "wait"}
    first, second, third = start(sleeper, **line), start(sleeper, **line), start(gatherer)
    assert listed(login_with(), q=" night ") == {first.id: "sleeping"}
    assert listed(login_with(), q="account=7") == {first.id: "sleeping", second.id: "in line"}
    assert listed(login_with(), q="parts")[third.id] == "gathering"
    assert listed(login_with(), q="<b>approval") == {waiting.id: "waiting for an event"}


@pytest.mark.django_db
def test_only_jobs_in_the_tab_of_retries_are_marked_as_retrying(login_with):
    failed = {"run": 1, "spent": 1, "fingerprint": "f", "failed_at": timezone.now()}
    late, due = (
        JobFactory.create(due_at=timezone.now() + timedelta(hours=hours), **failed)
        for hours in (1, -1)
    )
    assert listed(login_with(), timing="retrying") == {late.pk: "retrying"}
    assert listed(login_with(), timing="due") == {due.pk: "scheduled"}


def test_operator_sends_the_event_once(login_with, waiting):
    client, action = login_with(*VIEW_PERMISSIONS, "send_job_event"), url(waiting, "send_event")
    assert "Send event" in checked_html(client.get(url(waiting)))
    name = client.get(action).context["form"].initial["name"]
    assert "This is not valid JSON" in checked_html(
        confirm_action(client, action, name=name, value="{")
    )
    mistyped = checked_html(confirm_action(client, action, name="aproval", value="1"))
    assert "”, not for “aproval”" in mistyped
    first, second = (
        confirm_action(client, action, name=name, value=f' "{word}" ') for word in "ab"
    )
    assert flash_messages(first) == ["Sent the event “<b>approval”."]
    assert "got there first" in checked_html(second)
    assert waiting.wait(60).output == "a"
    assert OperatorAction.objects.get(result="done").after == {"event": name}
    assert steps_on(client, waiting)[-1] == (name, "event", "received", "")


def test_operator_sends_an_event_without_a_value(login_with, waiting):
    confirm_action(
        login_with(*VIEW_PERMISSIONS, "send_job_event"),
        url(waiting, "send_event"),
        name="<b>approval",
        value="null",
    )
    assert (waiting.wait(60).state, waiting.output) == ("succeeded", None)


def test_operator_ends_a_wait_and_requeues_from_it(login_with, waiting, harness):
    client = login_with(*VIEW_PERMISSIONS, "end_job_wait", "run_job_now", "requeue_job")
    text = checked_html(client.get(url(waiting)))
    assert ("End wait" in text, "Run job now" in text) == (True, False)
    ended = flash_messages(confirm_action(client, url(waiting, "end_wait"), name="<b>approval"))
    assert ended == ["Ended the wait “<b>approval”. The job is due now."]
    assert waiting.wait(timedelta(days=2)).state == "dead_lettered"
    confirm_action(client, url(waiting, "requeue"), from_step="<b>approval")
    harness.run_until_idle()
    assert waiting.send("<b>approval", 5).result == "done"
    assert waiting.wait(60).output == 5
    assert list(OperatorAction.objects.order_by("pk").values_list("action", "after")) == [
        ("end_wait", {"wait": "<b>approval"}),
        ("requeue", {"state": "scheduled", "from_step": "<b>approval"}),
    ]


@pytest.mark.parametrize("with_parts", [True, False])
def test_cancelling_offers_to_cancel_the_gathered_jobs(login_with, start, with_parts):
    client, action = login_with(*VIEW_PERMISSIONS, "cancel_job"), url(start(gatherer), "cancel")
    assert "Also cancel 2 gathered jobs" in checked_html(client.get(action))
    confirm_action(client, action, **{"with_parts": "on"} if with_parts else {})
    assert Job.objects.filter(state="cancelled").count() == (3 if with_parts else 1)


def reserving(work):
    def body():
        try:
            work(backwave.current())
        finally:
            backwave.current().remember("<b>release", int)

    return body


def test_cancelling_names_the_step_that_will_not_run(login_with, start, caplog):
    handle = start(reserving(lambda ctx: ctx.snooze("night", 3600)))
    client, words = (
        login_with(*VIEW_PERMISSIONS, "cancel_job"),
        "Step “&lt;b&gt;release” will not run",
    )
    assert words not in client.get(url(handle, "change")).content.decode()
    assert words in client.get(url(handle, "cancel")).content.decode()
    confirm_action(client, url(handle, "cancel"))
    assert words in client.get(url(handle, "change")).content.decode()
    assert "step '<b>release' will not run" in caplog.text


def test_page_warns_of_a_retry_after_a_later_step(login_with, db):
    with Harness(raises=False) as harness, temporary_job_type(reserving(_fail)) as job:
        handle = job.enqueue()
        harness.run_until_idle()
    assert "A retry repeats step “work”" in checked_html(
        login_with(*VIEW_PERMISSIONS).get(url(handle, "change"))
    )


def _fail(ctx):
    ctx.remember("work", int, "not a number")
