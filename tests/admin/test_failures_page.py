"""The Failures page: what goes wrong, since when, and the buttons that fix it."""

from datetime import timedelta

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

from backwave_django import monitor
from backwave_django.admin.failures import traceback_excerpt
from backwave_django.models import FailureGroup, Job, OperatorAction
from tests.admin.conftest import checked_html, confirm_action, flash_messages
from tests.support.admin.failures import PAGE, VIEW, act_on_all
from tests.support.browser import launch_browser
from tests.support.factories import FailureGroupFactory, JobFactory, OutcomeFactory, uuid7
from tests.support.monitor.failures import worst_failures

pytestmark = pytest.mark.django_db


def fail(wire_name, fingerprint="ab12", error="smtplib.SMTPServerDisconnected", **known):
    """Make a failure of a job type: two jobs that ended, and one that is being retried."""
    now = timezone.now()
    times = {"first_at": now - timedelta(hours=6), "last_at": now}
    group = FailureGroupFactory.create(
        wire_name=wire_name, fingerprint=fingerprint, error_class=error, **times, **known
    )
    for state in ("scheduled", "dead_lettered", "dead_lettered"):
        failed = {"fingerprint": fingerprint, "failed_at": now, "run": 1, "spent": 1}
        job = JobFactory.create(wire_name=wire_name, state=state, **failed)
        OutcomeFactory.create(job=job, error_class=error, message="hunter2", state=state)
    return group


def test_page_names_what_fails_and_keeps_one_error_of_several_types_together(login_with):
    fail("mail.send")
    fail("billing.charge", "cd34", "TimeoutError")
    fail("mail.push")
    JobFactory.create(state="succeeded")
    response = login_with(*VIEW).get(PAGE)
    text = checked_html(response)
    errors = {
        (error.name, str(error.jobs)): [each.row.wire_name for each in error.failures]
        for error in response.context["errors"]
    }
    assert errors == {
        ("TimeoutError", "3"): ["billing.charge"],
        ("SMTPServerDisconnected", "6"): ["mail.push", "mail.send"],
    }
    row = response.context["errors"][0].failures[0].row
    assert (row.dead.number, row.retrying.number, row.hours[0]) == (2, 1, 3)
    assert "6 h ago" in text


@pytest.mark.parametrize(
    ("state", "label"),
    [("dead_lettered", "Dead-lettered"), ("quarantined", "Dead-lettered or quarantined")],
)
def test_count_of_finished_jobs_is_named_after_their_states(login_with, state, label):
    group = fail("mail.send")
    Job.objects.filter(state="dead_lettered").update(state=state)
    client = login_with(*VIEW, "acknowledge_failuregroup")
    assert f"<dt>{label}</dt>" in checked_html(client.get(PAGE))
    assert f">{label}</th>" in checked_html(
        client.get(reverse("admin:app_list", args=["backwave"]))
    )
    url = reverse("admin:backwave_failuregroup_acknowledge", args=[group.pk])
    assert f"2 {label.lower()}" in checked_html(client.get(url))


def test_message_and_traceback_are_for_those_who_may_see_them(login_with):
    fail("mail.send")
    text = checked_html(login_with(*VIEW).get(PAGE))
    assert "hunter2" not in text
    assert "shop/jobs.py" not in text
    assert "Messages and tracebacks are hidden." in text
    assert "shop/jobs.py" in checked_html(login_with(*VIEW, "view_job_sensitive").get(PAGE))


def test_excerpt_shows_where_it_happened_however_long_the_message_is():
    frames = "".join(f'  File "shop/{name}.py", line 3, in f\n    g()\n' for name in "abc")
    lines = f"Traceback (most recent call last):\n{frames}ValueError: {'long ' * 500}\n"
    shown = traceback_excerpt(monitor.FailureSample(1, uuid7(1), "", lines))
    assert "a.py" not in shown
    assert "c.py" in shown
    assert len(shown) < 600
    assert traceback_excerpt(monitor.FailureSample(1, uuid7(1), "lost", None)) == "lost"


def test_all_jobs_of_a_failure_are_requeued_and_stay_until_they_succeed(login_with):
    fail("mail.send")
    client = login_with(*VIEW, "requeue_job")
    response = act_on_all(client, "requeue", reason="smtp is back")
    assert flash_messages(response) == ["Requeued 2 jobs."]
    assert response.redirect_chain == [(PAGE, 302)]
    row = response.context["errors"][0].failures[0].row
    assert (row.dead.number, row.retrying.number) == (0, 3)
    Job.objects.update(fingerprint=None, failed_at=None)
    assert "No failures." in checked_html(client.get(PAGE))


def test_few_jobs_can_be_requeued_first_and_the_page_shows_what_became_of_them(login_with):
    fail("mail.send")
    failed = {"fingerprint": "ab12", "failed_at": timezone.now() - timedelta(hours=1)}
    for _ in range(20):
        JobFactory.create(wire_name="mail.send", state="dead_lettered", **failed)
    client = login_with(*VIEW, "requeue_job", "view_operatoraction")
    response = act_on_all(client, "requeue", number="10")
    assert flash_messages(response) == ["Requeued 10 jobs. If they succeed, 12 more jobs follow."]
    parts = OperatorAction.objects.exclude(part_of=None)
    tried = list(parts.values_list("target", flat=True))
    ended = {"state": "succeeded", "cause": "succeeded", "terminal_at": timezone.now()}
    Job.objects.filter(pk__in=tried[:7]).update(**ended, fingerprint=None, failed_at=None)
    Job.objects.filter(pk=tried[7]).update(failed_at=timezone.now())
    checked_html(response := client.get(PAGE))
    trial = response.context["errors"][0].failures[0].trial
    assert trial.endswith("7 succeeded, 1 failed again, 2 not run yet.")


def test_failure_that_was_acknowledged_comes_last_until_it_comes_back(login_with):
    known = fail("mail.send")
    fail("mail.push", "cd34", "TimeoutError")
    client = login_with(*VIEW, "acknowledge_failuregroup")
    url = reverse("admin:backwave_failuregroup_acknowledge", args=[known.pk])
    response = confirm_action(client, url, reason="a new server comes at noon")
    assert flash_messages(response) == ["Acknowledged the failure of mail.send."]
    assert "“a new server comes at noon”" in checked_html(response)
    assert [row.wire_name for row in worst_failures()] == ["mail.push", "mail.send"]
    assert OperatorAction.objects.get().reason == "a new server comes at noon"
    FailureGroup.objects.filter(pk=known.pk).update(back_at=timezone.now())
    assert "came back" in checked_html(client.get(PAGE))
    assert not any(row.is_acknowledged for row in worst_failures())


def test_page_takes_as_many_queries_for_one_failure_as_for_many(login_with):
    client = login_with(*VIEW, "view_job_sensitive", "requeue_job", "cancel_job")
    numbers = []
    for count in (1, 30):
        for number in range(count):
            fail(f"shop.type_{count}_{number}")
        with CaptureQueriesContext(connection) as queries:
            checked_html(client.get(PAGE))
        numbers.append(len(queries))
    # MySQL finds the failures and counts their jobs in two statements.
    assert numbers[0] == numbers[1] <= (13 if connection.vendor == "mysql" else 12)


@pytest.mark.django_db(transaction=True)
@pytest.mark.long
def test_user_with_a_phone_requeues_what_failed(live_server, admin_client, tmp_path):
    fail("mail.send_" + "a_very_long_name_" * 10)
    with launch_browser(tmp_path) as page:
        page.log_in(admin_client.cookies, live_server.url)
        page.set_viewport(390, scheme="dark")
        page.open(live_server.url + PAGE)
        assert page.run("document.documentElement.scrollWidth") == 390
        page.click_and_wait("button[value=requeue]")
        page.click_and_wait("input[type=submit]")
        assert "Requeued 2 jobs." in page.run("document.body.innerText")
        assert page.console_errors == []
