"""Actions on everything that a list of jobs shows."""

from datetime import timedelta

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

from backwave_django.admin.jobs import selection
from backwave_django.core.errors import StoreUnavailable
from backwave_django.models import Job, OperatorAction, Outcome
from backwave_django.store.sql.time_limits import StatementTimeout
from tests.admin.conftest import VIEW_PERMISSIONS, checked_html, flash_messages
from tests.support.admin.job_list import LIST, many
from tests.support.factories import (
    CheckpointFactory,
    DependencyFactory,
    JobFactory,
    OutcomeFactory,
    PumpFactory,
    QueueFactory,
    ScheduleFactory,
)

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

LOG = reverse("admin:backwave_operatoraction_changelist")
DEAD = f"{LIST}?state=dead_lettered&type=mail.*"


def ask(client, url, action):
    """Choose an action for all that a list shows; return the page that asks."""
    response = client.post(url, {"action": action, "everything": "1"})
    checked_html(response)
    return response


def confirm(client, url, action, **values):
    """Choose an action for all that a list shows, and send the form of the page that asks."""
    asked = ask(client, url, action)
    hidden = dict(asked.context["about"].hidden)
    sent = {"action": action, "seen": asked.context["seen"], **hidden, **values}
    return client.post(url, sent, follow=True)


@pytest.fixture
def dead():
    many(3, wire_name="mail.push", state="dead_lettered")
    many(2, wire_name="shop.charge", state="dead_lettered")
    many(2, wire_name="mail.send", state="cancelled")
    return many(600, wire_name="mail.send", state="dead_lettered")


def test_page_shows_the_number_the_types_the_first_jobs_and_what_is_in_the_way(login_with, dead):
    QueueFactory.create(name="default", paused=True, paused_by="maria", paused_at=timezone.now())
    text = checked_html(ask(login_with(*VIEW_PERMISSIONS, "requeue_job"), DEAD, "requeue"))
    for words in (
        "603 jobs",
        "mail.send: 600, mail.push: 3",
        "Show the first 20 jobs",
        "Queue default is paused. maria paused it",
        "backwave_requeue --state=dead_lettered --type=&#x27;mail.*&#x27;",
    ):
        assert words in text
    assert not OperatorAction.objects.exists()


def test_page_says_that_a_requeue_leaves_out_cancelled_jobs(login_with, dead):
    client = login_with(*VIEW_PERMISSIONS, "requeue_job")
    words = "Cancelled jobs are not included."
    assert words in checked_html(ask(client, LIST, "requeue"))
    for state in ("dead_lettered", "cancelled"):
        assert words not in checked_html(ask(client, f"{LIST}?state={state}", "requeue"))


@pytest.mark.parametrize("is_ticked", [False, True])
def test_requeue_offers_only_the_options_that_apply(admin_client, is_ticked):
    jobs = many(2, state="dead_lettered")
    chosen = {"_selected_action": [job.pk for job in jobs]} if is_ticked else {"everything": "1"}

    def fields():
        form = admin_client.post(LIST, {"action": "requeue", **chosen}).context["form"]
        assert all(field.help_text for field in form)
        return set(form.fields) - {"reason"}

    Job.objects.filter(pk=jobs[0].pk).update(unique_key="charge:7")
    assert fields() == set()
    CheckpointFactory.create(job=jobs[1], value='{"rows":7}')
    assert fields() == {"from_beginning"}
    JobFactory.create(state="succeeded", unique_key="charge:7", terminal_at=timezone.now())
    assert fields() == {"from_beginning", "repeat_succeeded"}


def test_action_takes_all_that_match_and_has_one_entry_in_the_log(login_with, dead):
    client = login_with(*VIEW_PERMISSIONS, "requeue_job")
    response = confirm(client, DEAD, "requeue", reason="smtp is back")
    assert flash_messages(response) == ["Requeued 603 jobs."]
    assert response.redirect_chain == [(DEAD, 302)]
    left = Job.objects.exclude(state="scheduled").values_list("wire_name", "state").distinct()
    assert set(left) == {("shop.charge", "dead_lettered"), ("mail.send", "cancelled")}
    log = checked_html(client.get(LOG))
    assert log.count("smtp is back") == 1
    entry = OperatorAction.objects.get(part_of=None)
    assert f'<a href="{LOG}?part_of={entry.pk}">603 jobs</a>' in log
    assert client.get(f"{LOG}?part_of={entry.pk}").context["cl"].older_link
    (job_entry,) = client.get(LOG, {"q": str(dead[0].pk)}).context["cl"].result_list
    assert job_entry.part_of_id == entry.pk


def test_jobs_that_come_while_a_user_reads_the_page_are_left_alone(login_with):
    now = timezone.now()
    many(2, state="dead_lettered", terminal_at=now - timedelta(minutes=1))
    client = login_with(*VIEW_PERMISSIONS, "requeue_job")
    asked = ask(client, LIST, "requeue")
    late = JobFactory.create(state="dead_lettered", terminal_at=timezone.now())
    hidden = dict(asked.context["about"].hidden)
    sent = {"action": "requeue", "seen": asked.context["seen"], **hidden}
    assert flash_messages(client.post(LIST, sent, follow=True)) == ["Requeued 2 jobs."]
    assert Job.objects.get(state="dead_lettered") == late


def test_request_does_a_bounded_number_of_jobs_and_says_that_there_are_more(
    login_with, monkeypatch
):
    monkeypatch.setattr(selection, "MAX_JOBS_PER_ACTION", 5)
    many(12)
    client = login_with(*VIEW_PERMISSIONS, "cancel_job")
    assert "More than 5 jobs match. The action applies to the first 5 of them." in checked_html(
        ask(client, LIST, "cancel")
    )
    more = "Cancelled 5 jobs. More jobs match: repeat the action to continue."
    messages = [flash_messages(confirm(client, LIST, "cancel")) for _ in range(3)]
    assert messages == [[more], [more], ["Cancelled 2 jobs."]]


def test_request_that_takes_long_stops_after_a_step(login_with, monkeypatch):
    monkeypatch.setattr(selection, "ACTION_TIME_LIMIT", timedelta(0))
    many(1_100)
    client = login_with(*VIEW_PERMISSIONS, "cancel_job")
    assert flash_messages(confirm(client, LIST, "cancel")) == [
        (
            "Cancelled 500 jobs. More jobs match: repeat the action to continue. 600 jobs are left "
            "out. For each: the time for one request ran out, or it needs no change."
        )
    ]


@pytest.mark.parametrize(
    "as_of", ["", "soon", "2027-02-31T00:00", "9999-12-31T23:59", "2025-01-01"]
)
def test_instant_that_was_tampered_with_selects_no_job_of_the_future(admin_client, as_of):
    late = JobFactory.create(created_at=timezone.now() + timedelta(hours=1))
    values = {"action": "cancel", "everything": "1", "seen": "0", "as_of": as_of}
    assert flash_messages(admin_client.post(LIST, values, follow=True))[0].startswith(
        "Nothing was changed:"
    )
    assert Job.objects.get(state="scheduled") == late


def test_search_counts_as_a_condition(login_with):
    wanted = JobFactory.create(wire_name="gone.task")
    JobFactory.create()
    client = login_with(*VIEW_PERMISSIONS, "cancel_job")
    assert flash_messages(confirm(client, f"{LIST}?q=gone.task", "cancel")) == ["Cancelled 1 job."]
    assert Job.objects.get(state="cancelled") == wanted


@pytest.mark.parametrize("action", ["cancel", "requeue", "run_now", "move", "delete"])
def test_condition_that_cannot_be_read_selects_nothing(admin_client, action):
    many(3)
    many(3, state="dead_lettered")
    url = f"{LIST}?since=2hh"
    page = checked_html(admin_client.get(url))
    assert "since=2hh: use how long ago" in page
    assert "No job matches." in page
    response = admin_client.post(url, {"action": action, "everything": "1"}, follow=True)
    assert flash_messages(response)[0].startswith(
        "Nothing was changed: since='2hh': use how long ago"
    )
    assert not OperatorAction.objects.exists()


def test_selection_that_takes_too_long_to_find_changes_nothing(admin_client, monkeypatch):
    def give_up(*args, **kwargs):
        raise StatementTimeout(3)

    monkeypatch.setattr("backwave_django.monitor.MatchingJobs.count_jobs", give_up)
    response = admin_client.post(LIST, {"action": "cancel", "everything": "1"}, follow=True)
    assert flash_messages(response) == [
        "Nothing was changed: finding the jobs took longer than 3 seconds. Add conditions."
    ]


def test_dependents_that_take_too_long_to_count_get_no_number(admin_client, monkeypatch):
    def give_up(*args):
        raise StoreUnavailable("canceling statement due to statement timeout")

    monkeypatch.setattr("backwave_django.operations.count_dependents", give_up)
    DependencyFactory.create(parent=JobFactory.create(state="dead_lettered"))
    response = admin_client.post(LIST, {"action": "requeue", "everything": "1"})
    assert "Dependent jobs that were cancelled as a result are requeued too." in checked_html(
        response
    )


def test_queue_and_priority_of_all_that_match_are_changed(login_with):
    PumpFactory.create(queues=["bulk"], seen_at=timezone.now())
    many(3, queue="mail", priority=-5)
    client = login_with(*VIEW_PERMISSIONS, "move_job")
    url = f"{LIST}?queue=mail"
    refused = confirm(client, url, "move", queue="", priority="")
    assert "Choose a queue, a priority or both." in checked_html(refused)
    assert flash_messages(confirm(client, url, "move", queue="bulk", priority="")) == [
        "Changed 3 jobs."
    ]
    assert set(Job.objects.values_list("queue", "priority")) == {("bulk", -5)}
    confirm(client, f"{LIST}?queue=bulk", "move", queue="", priority="0")
    assert set(Job.objects.values_list("queue", "priority")) == {("bulk", 0)}


def test_delete_wants_the_number_typed_and_leaves_nothing_of_the_jobs(login_with):
    tagged = many(3, state="succeeded", tags={"customer": "42"}, payload='"ann@example.com"')
    for job in tagged:
        OutcomeFactory.create(job=job, log="line about ann@example.com")
    JobFactory.create(state="succeeded")
    client = login_with(*VIEW_PERMISSIONS, "delete_job")
    url = f"{LIST}?tag=customer%3D42"
    assert "Type 3 to confirm" in checked_html(ask(client, url, "delete"))
    for values, words in (
        ({"number": "4", "reason": "request 881"}, "The action would delete 3 jobs."),
        ({"number": "3"}, "This field is required."),
    ):
        assert words in checked_html(confirm(client, url, "delete", **values))
    assert Job.objects.count() == 4
    response = confirm(client, url, "delete", number="3", reason="request 881")
    assert flash_messages(response) == ["Deleted 3 jobs."]
    assert (Job.objects.count(), Outcome.objects.count()) == (1, 0)
    entry = OperatorAction.objects.get(part_of=None)
    assert (entry.reason, entry.before, entry.after) == (
        "request 881",
        {"tag": "customer"},
        {"done": 3},
    )
    assert "42" not in str(list(OperatorAction.objects.values_list("before", "after", "reason")))


def test_one_job_is_deleted_from_its_page(login_with):
    job = JobFactory.create(state="succeeded")
    client = login_with(*VIEW_PERMISSIONS, "delete_job")
    url = reverse("admin:backwave_job_delete", args=[job.pk])
    asked = client.get(url)
    assert "Number of jobs" not in checked_html(asked)
    values = {"seen": asked.context["seen"], "reason": "request 881"}
    response = client.post(url, values, follow=True)
    assert (flash_messages(response), response.redirect_chain) == (
        ["Deleted 1 job."],
        [(LIST, 302)],
    )
    assert not Job.objects.exists()


def test_cost_of_the_page_does_not_grow_with_the_selection(login_with):
    client = login_with(*VIEW_PERMISSIONS, "requeue_job")
    counts = []
    for size in (5, 700):
        many(size, state="dead_lettered")
        with CaptureQueriesContext(connection) as captured:
            ask(client, DEAD.replace("mail", "shop"), "requeue")
        counts.append(len(captured))
        jobs_read = [each["sql"] for each in captured if 'FROM "backwave_job"' in each["sql"]]
        assert all("LIMIT" in sql and "OFFSET" not in sql for sql in jobs_read)
    assert counts[0] == counts[1] <= 18


@pytest.mark.parametrize("sees_schedules", [False, True])
def test_delete_warns_of_a_schedule_that_matches_too(login_with, sees_schedules):
    many(1, state="succeeded", about="shop.customer:42")
    ScheduleFactory.create(name="monthly:42", about="shop.customer:42")
    ScheduleFactory.create(name="monthly:43", about="shop.customer:43")
    client = login_with("view_job", "delete_job", *["view_schedule"] * sees_schedules)
    sent = {"action": "delete", "everything": "1"}
    page = checked_html(client.post(f"{LIST}?about=shop.customer:42", sent))
    assert "1 schedule also matches" in page
    assert ("monthly:42" in page, "monthly:43" in page) == (sees_schedules, False)
