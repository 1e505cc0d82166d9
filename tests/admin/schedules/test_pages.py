"""Schedules: what people see of them, what they may do, and what they may make."""

import json
from datetime import timedelta

import pytest
from django.contrib.admin.utils import quote
from django.core.management import call_command
from django.db import connection
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

import backwave_django as backwave
from backwave_django.jobs.schedules import schedules
from backwave_django.models import Job, OperatorAction, Schedule
from tests.admin.conftest import VIEW_PERMISSIONS as LOOK
from tests.admin.conftest import checked_html, confirm_action, flash_messages
from tests.support.admin.schedules import ADD, FORM, url
from tests.support.factories import JobFactory, ScheduleFactory

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

VIEW = (*LOOK, "view_schedule")
LIST = reverse("admin:backwave_schedule_changelist")
ACTIONS = {
    "pause": "pause_schedule",
    "resume": "pause_schedule",
    "run": "trigger_schedule",
    "delete": "delete_schedule",
}


@backwave.job("tests.admin.cleanup", queue="bulk", schedulable=True)
def cleanup(days: int, note: str = "") -> None:
    """Open to people."""


@backwave.job("tests.admin.secret")
def secret() -> None:
    """Not open to people."""


@pytest.fixture(autouse=True)
def _fresh(monkeypatch):
    monkeypatch.setattr(schedules, "_declared", [])


def planned(name="nightly", **values):
    """A schedule that a pump has planned."""
    now = timezone.now()
    given = {"cursor": now, "next_at": now + timedelta(hours=1), "created_at": now}
    return ScheduleFactory.create(name=name, **{**given, **values})


# Looking


@pytest.mark.parametrize(
    ("count", "is_retired", "text"),
    [(14, False, "14 runs of"), (1, True, "1 run of"), (1, False, ""), (0, True, "")],
)
def test_page_says_how_to_cancel_a_backlog_of_runs(admin_client, count, is_retired, text):
    planned(retired_at=timezone.now() if is_retired else None)
    JobFactory.create_batch(count, schedule="nightly")
    address = reverse("admin:backwave_schedule_change", args=["nightly"])
    page = checked_html(admin_client.get(address))
    assert text in page
    assert ("backwave_cancel --schedule nightly --state scheduled" in page) == bool(text)


def test_list_shows_rule_zone_state_next_run_and_last_outcome(login_with):
    planned(cron="0 2 * * *", timezone="Europe/Zurich")
    ticks = [timezone.now() - timedelta(days=days) for days in (1, 2)]
    for tick, state in zip(ticks, ("dead_lettered", "succeeded"), strict=True):
        JobFactory.create(
            schedule="nightly", scheduled_for=tick, state=state, created_at=timezone.now()
        )
    text = checked_html(login_with(*VIEW).get(LIST))
    for words in ("At 02:00 every day", "0 2 * * * Europe/Zurich", "active", "dead-lettered"):
        assert words in text
    assert "</span> succeeded</span>" not in text, "only the last one is told in words"
    assert 'aria-label="1 dead-lettered, 1 succeeded"' in text
    assert "Add schedule" not in text


def test_list_shows_what_is_wrong(login_with):
    planned("bad", cron="61 * * * *")
    planned("late", next_at=timezone.now() - timedelta(minutes=5))
    planned("off", enabled=False)
    planned("old", owner="default", retired_at=timezone.now())
    planned("lost", problem="no pump knows the job type 'x'")
    now = timezone.now()
    planned("busy", skipped=1234, last_skipped_at=now, last_skip_reason="overlap")
    text = checked_html(login_with(*VIEW).get(LIST))
    for words in (
        "the minute field cannot be &#x27;61&#x27;",
        "> error<",
        "overdue",
        "The last scheduled run did not start. Start a pump that knows this job type.",
        "paused",
        "retired",
        "no pump knows the job type",
        "1,234 runs",
        "an earlier job had not finished",
    ):
        assert words in text


def test_list_takes_the_same_number_of_statements_for_any_number_of_schedules(login_with):
    client = login_with(*VIEW)
    counts = []
    for batch in range(2):
        for number in range(10):
            name = f"s{batch}{number}"
            planned(name)
            JobFactory.create(schedule=name, scheduled_for=timezone.now())
        with CaptureQueriesContext(connection) as captured:
            client.get(LIST)
        counts.append(len(captured))
    assert counts[0] == counts[1]
    assert counts[0] < 12


def test_page_leads_to_all_jobs_of_the_schedule(login_with):
    planned("a&b c")
    job = JobFactory.create(schedule="a&b c")
    client = login_with(*VIEW)
    text = checked_html(client.get(url("change", quote("a&b c"))))
    link = next(part.split('"')[0] for part in text.split('href="') if "?schedule=" in part[:60])
    assert client.get(link).context["cl"].result_list == [job]


def test_page_shows_the_next_ten_runs_on_both_clocks(login_with):
    planned(cron="30 2 * * *", timezone="Asia/Kathmandu")
    text = checked_html(login_with(*VIEW).get(url("change", "nightly")))
    assert text.count("02:30:00 +0545") >= 10
    assert text.count("20:45:00") >= 10


def test_page_of_a_broken_schedule_opens(login_with):
    planned("bad", cron="61 * * * *", timezone="Mars/Olympus", catch_up="all")
    text = checked_html(login_with(*VIEW).get(url("change", "bad")))
    assert "No upcoming runs." in text
    assert "the minute field" in text


def test_arguments_are_hidden_from_those_who_may_not_see_them(login_with):
    planned(payload='{"args":[],"kwargs":{"user":"ann@example.com","password":"hunter2"}}')
    assert "ann@example.com" not in checked_html(login_with(*VIEW).get(url("change", "nightly")))
    text = checked_html(login_with(*VIEW, "view_job_sensitive").get(url("change", "nightly")))
    assert "ann@example.com" in text
    assert "hunter2" not in text
    assert "ann@example.com" not in checked_html(login_with(*VIEW, "view_job_sensitive").get(LIST))


def test_page_shows_drift_from_the_code(login_with):
    backwave.schedule("0 2 * * *", timezone="UTC", name="nightly")(secret)
    spec = schedules.specs()[0]
    same = {"wire_name": spec.wire_name, "payload": spec.payload, "catch_up": spec.catch_up}
    planned(owner="default", cron="0 3 * * *", **same)
    text = checked_html(login_with(*VIEW).get(url("change", "nightly")))
    assert "Differs from the code (rule)" in text
    assert "This schedule is defined in code. Change it there." in text


@pytest.mark.parametrize("name", ["a/b", "x y", "ünï", "50%", 'q"uote', "_2F"])
def test_any_name_has_a_page(login_with, name):
    planned(name)
    client = login_with(*VIEW, *ACTIONS.values())
    page = next(
        part.split('"')[0]
        for part in checked_html(client.get(LIST)).split('<th scope="row"><a href="')[1:]
    )
    text = checked_html(client.get(page))
    pause = next(part.split('"')[0] for part in text.split('href="') if "/pause/" in part[:200])
    confirm_action(client, pause, reason="because")
    assert Schedule.objects.get().enabled is False


# Acting


def test_pause_and_resume_ask_for_a_reason(login_with):
    planned()
    client = login_with(*VIEW, "pause_schedule")
    assert "enqueues no jobs until" in checked_html(client.get(url("pause", "nightly")))
    assert "This field is required" in checked_html(confirm_action(client, url("pause", "nightly")))
    assert Schedule.objects.get().enabled
    response = confirm_action(client, url("pause", "nightly"), reason="vendor")
    assert flash_messages(response) == ["Paused schedule nightly."]
    assert not Schedule.objects.get().enabled
    confirm_action(client, url("resume", "nightly"), reason="vendor is back")
    assert Schedule.objects.get().enabled
    log = OperatorAction.objects.order_by("id").values_list("action", "reason", "result")
    assert list(log) == [("pause", "vendor", "done"), ("resume", "vendor is back", "done")]


def test_run_now_makes_a_job(login_with):
    planned(wire_name="tests.admin.cleanup")
    client = login_with(*VIEW, "trigger_schedule")
    response = confirm_action(client, url("run", "nightly"))
    assert flash_messages(response) == ["Enqueued a job for schedule nightly."]
    job = Job.objects.get()
    assert (job.wire_name, job.schedule, job.scheduled_for) == (
        "tests.admin.cleanup",
        "nightly",
        None,
    )


def test_run_now_says_why_it_did_not(login_with):
    planned(no_overlap=True)
    JobFactory.create(schedule="nightly")
    client = login_with(*VIEW, "trigger_schedule")
    (text,) = flash_messages(confirm_action(client, url("run", "nightly")))
    assert text.startswith("Nothing was changed: an earlier job of the schedule has not finished")
    assert Job.objects.count() == 1


def test_declared_schedule_can_only_be_paused_and_run(login_with):
    planned(owner="default", payload='{"args":[],"kwargs":{"days":1}}')
    client = login_with(*VIEW, *ACTIONS.values(), "change_schedule")
    text = checked_html(client.get(url("change", "nightly")))
    assert "Pause schedule…" in text
    assert "Run schedule now…" in text
    assert "Delete schedule…" not in text
    assert "Change schedule…" not in text
    before = Schedule.objects.values().get()
    assert " disabled>" in checked_html(client.get(url("edit", "nightly")))
    for action, values in (("edit", {**FORM, "cron": "1 1 1 1 *"}), ("delete", {})):
        (text,) = flash_messages(confirm_action(client, url(action, "nightly"), **values))
        assert text.startswith("Nothing was changed:")
    assert Schedule.objects.values().get() == before


def test_delete_asks_then_deletes(login_with):
    planned()
    JobFactory.create(schedule="nightly")
    client = login_with(*VIEW, "delete_schedule")
    assert "Jobs that the schedule has enqueued remain." in checked_html(
        client.get(url("delete", "nightly"))
    )
    response = confirm_action(client, url("delete", "nightly"), reason="old")
    assert flash_messages(response) == ["Deleted schedule nightly."]
    assert not Schedule.objects.exists()
    assert Job.objects.exists()


@pytest.mark.parametrize("action", sorted(ACTIONS))
def test_each_action_needs_its_own_permission(login_with, action):
    planned()
    others = set(ACTIONS.values()) - {ACTIONS[action]}
    client = login_with(*VIEW, *others, "add_schedule", "change_schedule")
    for response in (
        client.get(url(action, "nightly")),
        client.post(url(action, "nightly"), {"reason": "x", "seen": "0"}),
    ):
        assert response.status_code == 403
    assert Schedule.objects.get().enabled
    assert not Job.objects.exists()


@pytest.mark.parametrize("action", sorted(ACTIONS))
def test_a_get_changes_nothing_and_a_post_needs_its_token(login_with, action):
    planned()
    client = login_with(*VIEW, *ACTIONS.values())
    client.get(url(action, "nightly"), {"reason": "x"})
    strict = Client(enforce_csrf_checks=True)
    strict.cookies = client.cookies
    assert strict.post(url(action, "nightly"), {"reason": "x"}).status_code == 403
    assert Schedule.objects.get().enabled
    assert not Job.objects.exists()


def test_who_may_look_may_not_act(login_with):
    planned()
    client = login_with(*VIEW)
    text = checked_html(client.get(url("change", "nightly")))
    for words in ("Pause sch", "Run sch", "Delete sch", "Change sch"):
        assert words not in text
    assert client.get(ADD).status_code == 403
    assert client.post(url("change", "nightly"), {}).status_code == 403
    assert client.post(LIST, {"action": "delete_selected"}).status_code == 403


def test_user_without_view_permission_sees_nothing(login_with):
    planned()
    client = login_with("view_job", *ACTIONS.values(), "add_schedule")
    pages = [LIST, ADD, url("change", "nightly"), url("edit", "nightly")]
    pages += [url(action, "nightly") for action in ACTIONS]
    assert {client.get(page).status_code for page in pages} == {403}


def test_a_schedule_that_is_not_there_is_not_found(login_with):
    client = login_with(*VIEW, *ACTIONS.values(), "change_schedule")
    pages = [url("change", "x"), url("edit", "x"), *(url(action, "x") for action in ACTIONS)]
    for page in pages:
        response = client.get(page, follow=True)
        assert response.redirect_chain == [(LIST, 302)]
        assert flash_messages(response)[0].startswith("The schedule x does not exist")


# Making


def test_users_make_schedules_of_job_types_that_are_open_to_them(login_with):
    client = login_with(*VIEW, "add_schedule")
    assert "Add schedule" in checked_html(client.get(LIST))
    page = checked_html(client.get(ADD))
    assert "tests.admin.cleanup" in page
    assert "tests.admin.secret" not in page
    assert flash_messages(confirm_action(client, ADD, **FORM)) == ["Saved schedule mine."]
    made = Schedule.objects.get()
    assert (made.cron, made.timezone, made.wire_name, made.queue, made.owner) == (
        "0 2 * * *",
        "Europe/Zurich",
        "tests.admin.cleanup",
        "bulk",
        None,
    )
    assert json.loads(made.payload)["kwargs"] == {"days": 30}
    assert made.next_at is not None
    entry = OperatorAction.objects.get()
    assert (entry.action, entry.target, entry.reason) == ("create", "mine", "asked for")


def test_an_interval_is_written_as_users_write_it(login_with):
    client = login_with(*VIEW, "add_schedule")
    for text, seconds in (("90", 90), ("15m", 900), ("4h", 14400), ("1.5 d", 129600)):
        confirm_action(client, ADD, **{**FORM, "name": text, "cron": "", "every": text})
        assert Schedule.objects.get(name=text).every_seconds == seconds


@pytest.mark.parametrize(
    ("values", "words"),
    [
        ({"wire_name": "tests.admin.secret"}, "Select a valid choice"),
        ({"wire_name": "os.system"}, "Select a valid choice"),
        ({"wire_name": "subprocess.run"}, "Select a valid choice"),
        ({"arguments": '__import__("os").system("true")'}, "This is not valid JSON"),
        ({"arguments": '{"a": str(os.uname())}'}, "This is not valid JSON"),
        ({"arguments": "{}"}, "missing a required argument"),
        ({"arguments": '{"days": 1, "x": 2}'}, "got an unexpected keyword argument"),
        ({"arguments": "7"}, "Must be a JSON list"),
        ({"arguments": "[" * 100_000}, "This is not valid JSON"),
        ({"arguments": '{"days": NaN}'}, "NaN"),
        ({"cron": "61 * * * *"}, "The minute field cannot be"),
        ({"cron": "@reboot"}, "Use five fields"),
        ({"cron": ""}, "Enter a cron expression"),
        ({"every": "15m"}, "not both"),
        ({"cron": "", "every": "often"}, "such as 90, 15m, 4h or 1d"),
        ({"cron": "", "every": "0.1"}, "from one second to ten years"),
        ({"cron": "", "every": "9" * 30}, "such as 90, 15m, 4h or 1d"),
        ({"timezone": "Mars/Olympus"}, "Not found: use an IANA name"),
        ({"priority": "500"}, "integer from -100 to 100"),
        ({"queue": "nosuch"}, "No group serves this queue. Use one of: "),
        ({"catch_up": "all"}, "Select a valid choice"),
        ({"name": "taken"}, "A schedule with this name already exists"),
        ({"name": ""}, "This field is required"),
    ],
)
def test_what_cannot_be_is_refused_beside_its_field(login_with, values, words):
    planned("taken")
    client = login_with(*VIEW, "add_schedule")
    assert words in checked_html(confirm_action(client, ADD, **{**FORM, **values}))
    assert list(Schedule.objects.values_list("name", flat=True)) == ["taken"]


def test_start_and_end_are_in_the_schedules_zone_and_survive_an_edit(admin_client):
    dates = {"start_at": "2099-01-09 09:00", "end_at": "2099-01-23", "timezone": "Asia/Tokyo"}
    confirm_action(admin_client, ADD, **FORM | dates | {"cron": "", "every": "14d"})
    before = Schedule.objects.values("name", "start_at", "end_at", "next_at").get()
    page = checked_html(admin_client.get(url("change", before["name"])))
    for instant in ("01-09 09:00:00", "01-23 09:00:00", "01-23 23:59:59"):
        assert f"2099-{instant} JST" in page
    assert "2099-02-06" not in page
    assert "every 1209600 s" in page
    edit = url("edit", before["name"])
    shown = admin_client.get(edit).context["form"].initial
    assert shown["start_at"] == "2099-01-09 09:00:00"
    assert flash_messages(confirm_action(admin_client, edit, **shown)) == ["Saved schedule mine."]
    assert Schedule.objects.values(*before).get() == before
    confirm_action(admin_client, edit, **shown | {"start_at": "", "end_at": "2020-01-01"})
    assert "ended" in checked_html(admin_client.get(LIST))


@pytest.mark.parametrize("field", ["start_at", "end_at"])
def test_unreadable_date_is_refused_beside_its_field(admin_client, field):
    form = confirm_action(admin_client, ADD, **FORM | {field: "8.1.2099"}).context["form"]
    assert "2027-01-08 09:00" in form.errors[field][0]
    assert not Schedule.objects.exists()


def test_users_change_schedules_that_users_made(login_with):
    maker = login_with(*VIEW, "add_schedule")
    confirm_action(maker, ADD, **FORM)
    client = login_with(*VIEW, "change_schedule", "view_job_sensitive")
    page = checked_html(client.get(url("edit", "mine")))
    assert "{&quot;days&quot;: 30}" in page
    values = {**FORM, "cron": "0 3 * * *", "arguments": '{"days": 7}', "name": "other"}
    confirm_action(client, url("edit", "mine"), **values)
    changed = Schedule.objects.get()
    assert (changed.name, changed.cron) == ("mine", "0 3 * * *")
    assert json.loads(changed.payload)["kwargs"] == {"days": 7}


def test_user_who_may_not_see_arguments_leaves_them_unchanged(login_with):
    confirm_action(login_with(*VIEW, "add_schedule"), ADD, **FORM)
    client = login_with(*VIEW, "change_schedule")
    page = checked_html(client.get(url("edit", "mine")))
    assert "30" not in page.split("<fieldset", 1)[1].split("</fieldset>", 1)[0]
    values = {**FORM, "cron": "0 3 * * *", "arguments": '{"days": 7}'}
    confirm_action(client, url("edit", "mine"), **values)
    changed = Schedule.objects.get()
    assert changed.cron == "0 3 * * *"
    assert json.loads(changed.payload)["kwargs"] == {"days": 30}


def test_without_open_job_types_the_form_says_what_to_do(login_with, monkeypatch):
    monkeypatch.setattr("backwave_django.admin.schedules.forms.registry.all", tuple)
    text = checked_html(login_with(*VIEW, "add_schedule").get(ADD))
    assert "schedulable=True" in text


def test_while_everything_is_paused_a_schedule_is_paused_and_not_overdue(admin_client):
    planned(next_at=timezone.now() - timedelta(hours=1))
    call_command("backwave_pause", "--all")
    for address in (LIST, url("change", "nightly")):
        text = checked_html(admin_client.get(address))
        assert "backwave_resume --all" in text
        assert "overdue" not in text
    # Only the schedule's own pause can be changed here.
    assert ("Pause schedule" in text, "Resume schedule" in text) == (True, False)
    call_command("backwave_resume", "--all")
    assert "overdue" in checked_html(admin_client.get(LIST))
