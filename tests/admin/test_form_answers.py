"""Forms do what was chosen, and answer in the words of the pages."""

from datetime import UTC, datetime, timedelta

import pytest
from django.core.management import CommandError, call_command
from django.urls import reverse
from django.utils import timezone

import backwave_django as backwave
from backwave_django import operations
from backwave_django.models import Job, Queue, Schedule
from backwave_django.testing import Harness
from tests.support.admin.forms import Form, log_in
from tests.support.factories import JobFactory

pytestmark = pytest.mark.django_db

ADD_SCHEDULE = reverse("admin:backwave_schedule_add")


@backwave.job("answers.report", schedulable=True)
def report(names: list[str] | None = None):
    return backwave.current().wait_for("approval", timeout="1 day", choices=["yes", "no"])


def look_up(number):
    return {1: "one"}[number]


@pytest.mark.parametrize(
    "option",
    [
        {"owner": look_up},
        {"about": look_up},
        {"unique": look_up, "if_duplicate": "allow"},
        {"share": look_up},
        {"limit": backwave.Limit("answers:*", 1, by=look_up)},
    ],
    ids=lambda option: next(iter(option)),
)
def test_function_that_raises_gives_the_form_back(admin_client, option):
    @backwave.job("answers.look_up", schedulable=True, **option)
    def job(number: int): ...

    name = "by" if "limit" in option else next(iter(option))
    problem = f"the {name}= function look_up raised KeyError"
    form = Form(admin_client, reverse("admin:backwave_jobtype_run", args=["answers.look_up"]))
    again = form.send_mistake(**{"argument-number": "404"}, reason="a test")
    assert problem in again.text.lower().replace("keyerror", "KeyError")
    assert again.values["argument-number"] == ["404"]
    values = {"name": "x", "wire_name": "answers.look_up", "arguments": "[404]", "every": "1h"}
    again = Form(admin_client, ADD_SCHEDULE).send_mistake(**values)
    assert again.values["arguments"] == ["[404]"]
    assert "KeyError" in again.text or "unique" in option
    with pytest.raises(CommandError, match=problem):
        call_command("backwave_enqueue", "answers.look_up", "--args", "[404]")
    assert not Job.objects.exists()
    assert not Schedule.objects.exists()


def test_pause_until_you_resume_it_asks_about_a_typed_end(admin_client):
    form = Form(admin_client, reverse("admin:backwave_queue_pause", args=["mail"]))
    tomorrow = timezone.now() + timedelta(days=1)
    form = form.send_mistake(until_0=f"{tomorrow:%Y-%m-%d}", until_1="12:00", reason="a deploy")
    assert "You have entered an end." in form.text
    assert not Queue.objects.filter(paused=True).exists()
    form.send(length="time")
    assert Queue.objects.get().paused_until.date() == tomorrow.date()


@pytest.mark.parametrize("rule", [{"every": "30d"}, {"cron": "0 0 29 2 *"}])
def test_schedule_without_a_run_before_its_end_says_so(admin_client, rule):
    with Harness(now=datetime(2030, 1, 1, 12, tzinfo=UTC)):
        form = Form(admin_client, ADD_SCHEDULE)
        message = form.send(name="x", wire_name="answers.report", end_at="2030-01-03", **rule)
    assert message == "Saved schedule x. It has no run before its end, so it will never run."


def test_latecomer_gets_only_the_answer(admin_client):
    with Harness() as harness:
        job = report.enqueue()
        harness.run_until_idle()
        url = reverse("admin:backwave_job_send_event", args=[job.id])
        late = Form(admin_client, url)
        Form(log_in("maria"), url).send(choice="yes")
        page = late.send_mistake(choice="no").text
    assert "maria got there first" in page
    for words in ("The job continues", "Please correct", "nothing for this action", "<form"):
        assert words not in page


def test_messages_use_the_words_of_the_pages(admin_client):
    running, dead = (JobFactory.create(state=state) for state in ("leased", "dead_lettered"))
    answers = [
        *operations.requeue(running.pk, actor="maria"),
        *operations.cancel(dead.pk, actor="maria"),
        *operations.on_jobs("rerun", [dead.pk], actor="maria"),
    ]
    assert [answer.detail for answer in answers] == [
        "a job that is running cannot be requeued",
        "a job that is dead-lettered cannot be cancelled",
        "only a succeeded job can be rerun, and this one is dead-lettered",
    ]
    values = {"name": "x", "wire_name": "answers.report", "every": "1h", "cron": "0 * * * *"}
    page = Form(admin_client, ADD_SCHEDULE).send_mistake(**values).text
    assert "Enter a cron expression or an interval, not both." in page
    form = Form(admin_client, reverse("admin:backwave_jobtype_run", args=["answers.report"]))
    assert "list[str] | None" in form.text
