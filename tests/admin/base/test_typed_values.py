"""Forms and searches understand what people type, or say what is wrong with it."""

from datetime import UTC, date, datetime, timedelta

import pytest

import backwave_django as backwave
from backwave_django.jobs.payload.codec import decode_call
from backwave_django.models import Job, Limit, Queue, Schedule
from tests.admin.conftest import checked_html, confirm_action
from tests.support.factories import T0, JobFactory, ScheduleFactory
from tests.tools.admin_tour.pages import url

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

JOBS = url("job_changelist")
NAME = "tests.admin.typed"
SCHEDULE = {
    "name": "mine",
    "wire_name": NAME,
    "arguments": '{"ids": []}',
    "cron": "@daily",
    "timezone": "europe/zurich ",
    "catch_up": "skip",
}


@backwave.job(NAME, schedulable=True)
def typed(
    ids: list[int], day: date | None = None, wait: timedelta | None = None, extra: object = 7
) -> None:
    """Has parameters of several types."""


def listed(client, **query):
    return [job.pk for job in client.get(JOBS, query, follow=True).context["cl"].result_list]


def test_typed_times_are_in_the_zone_that_the_admin_shows(admin_client, settings):
    settings.TIME_ZONE = "Asia/Tokyo"
    job = JobFactory.create(state="dead_lettered")
    JobFactory.create(state="dead_lettered", terminal_at=T0 - timedelta(hours=1))
    assert listed(admin_client, since="2025-06-02 20:30") == [job.pk]
    everything = {"action": "requeue", "everything": "1"}
    asked = admin_client.post(f"{JOBS}?since=2025-06-02 20:30", everything)
    assert "--since=2025-06-02T20:30:00+09:00" in asked.context["command"]


@pytest.mark.parametrize(
    "query",
    [
        {"about": "shop.Order:42 "},
        {"tag": "tenant = acme"},
        {"q": "shop.Order:42"},
        {"q": "tenant = acme"},
    ],
)
def test_a_search_finds_what_its_clean_form_finds(admin_client, query):
    job = JobFactory.create(about="shop.order:42", tags={"tenant": "acme"})
    JobFactory.create()
    assert listed(admin_client, **query) == [job.pk]


@pytest.mark.parametrize(("query", "cause"), [("about=+", "empty"), ("tag=a=1&tag=b=2", "once")])
def test_a_condition_is_never_dropped(admin_client, query, cause):
    JobFactory.create(tags={"b": "2"})
    changes = admin_client.get(f"{JOBS}?{query}").context["cl"]
    assert cause in changes.problem
    assert not changes.result_list


def test_an_empty_list_and_null_are_arguments(admin_client):
    sent = {"argument-ids": "[]", "argument-wait": "5 min", "argument-extra": "null"}
    confirm_action(admin_client, url("jobtype_run", NAME), **sent)
    arguments = decode_call(Job.objects.get().payload)[1]
    assert arguments == {"ids": [], "wait": timedelta(minutes=5), "extra": None}


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("[" * 100_000, "nested too deeply"),
        ('["a"]', "[0]: it must be of type int"),
        ("5", "of type list"),
    ],
    ids=["deep", "item", "number"],
)
def test_wrong_json_is_an_error_of_its_field(admin_client, text, cause):
    response = confirm_action(admin_client, url("jobtype_run", NAME), **{"argument-ids": text})
    assert cause in response.context["form"].errors["argument-ids"][0]


def test_a_schedule_is_stored_in_clean_forms(admin_client):
    more = {"arguments": '[["1"], "2027-03-01"]', "queue": "Default"}
    confirm_action(admin_client, url("schedule_add"), **SCHEDULE | more)
    row = Schedule.objects.get(name="mine")
    assert (row.cron, row.timezone, row.queue) == ("0 0 * * *", "Europe/Zurich", "default")
    assert decode_call(row.payload)[1] == {"ids": [1], "day": date(2027, 3, 1)}


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [('{"ids": [], "day": "soon"}', "it must be of type date"), ("null", "a JSON list or object")],
)
def test_a_schedule_with_wrong_arguments_is_refused(admin_client, arguments, cause):
    sent = SCHEDULE | {"arguments": arguments}
    assert cause in checked_html(confirm_action(admin_client, url("schedule_add"), **sent))
    assert not Schedule.objects.filter(name="mine").exists()


def test_a_schedule_may_keep_a_queue_that_nothing_serves(admin_client):
    ScheduleFactory.create(name="mine", wire_name=NAME, queue="old")
    confirm_action(admin_client, url("schedule_edit", "mine"), **SCHEDULE, queue="old")
    assert Schedule.objects.filter(queue="old", cron="0 0 * * *").exists()


def test_the_end_of_a_pause_is_never_dropped(admin_client):
    pause, end = url("queue_pause", "mail"), {"until_0": "2099-01-01", "until_1": "00:00"}
    assert "not both" in checked_html(
        confirm_action(admin_client, pause, length="30", reason="x", **end)
    )
    confirm_action(admin_client, pause, length="time", reason="x", **end)
    assert Queue.objects.get().paused_until == datetime(2099, 1, 1, tzinfo=UTC)


def test_a_limit_key_loses_its_blanks_unless_a_job_has_them(admin_client):
    JobFactory.create(limit_key="odd ")
    for key in ("api ", "odd "):
        confirm_action(admin_client, url("limit_add"), key=key, rate="100/Minute", reason="x")
    limits = Limit.objects.filter(source="operator").values_list("key", "rate")
    assert dict(limits) == {"api": "100/minute", "odd ": "100/minute"}
