"""Job types: how often they run and fail, how long that takes, and a form that runs one job."""

from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Literal

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone
from msgspec.structs import astuple

import backwave_django as backwave
from backwave_django import monitor
from backwave_django.admin import job_types
from backwave_django.core.lifecycle.attempt_counts import ALL_TIME
from backwave_django.models import Job, OperatorAction
from testproject.shop.models import Order
from tests.admin.conftest import checked_html, confirm_action, flash_messages
from tests.support.factories import AttemptCountFactory

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

VIEW = "view_jobtype"
LIST = reverse("admin:backwave_jobtype_changelist")
NOON = datetime(2027, 3, 1, 12, 0, tzinfo=UTC)


def about_order(order, *_others, **_named):
    return Order(pk=order)


@backwave.job("tests.admin.export", schedulable=True, about=about_order)
def export(
    order: int,
    day: date,
    *,
    kind: Literal["csv", "pdf"] = "csv",
    share: Decimal = Decimal("0.5"),
    note: str | None = None,
    dry_run: bool = False,
    options: dict[str, int] | None = None,
    extra: object = 7,
) -> None:
    """Write an order into a file.

    More that nobody who runs it needs to know.
    """


@backwave.job("tests.admin.closed")
def closed() -> None:
    """Not open to people."""


@pytest.fixture(autouse=True)
def _room_for_all(monkeypatch):
    """The tests together declare more job types than the page shows."""
    monkeypatch.setattr(job_types, "MAX_SHOWN", 100_000)


def url(page, name="tests.admin.export"):
    return reverse(f"admin:backwave_jobtype_{page}", args=[name])


def count(number, name="tests.admin.export", **values):
    AttemptCountFactory.create(wire_name=name, number=number, **values)


def test_list_shows_the_most_failures_first_and_how_long_runs_took(login_with):
    count(900)
    count(3, name="elsewhere", kind="failed", wait_step=5, run_step=0)
    count(1, name="elsewhere")
    count(5, name="long.ago", period=timezone.now() - timedelta(hours=25))
    count(5, name="ever", period=ALL_TIME)
    client = login_with(VIEW)
    rows = client.get(LIST).context["rows"]
    figures = {view.name: astuple(runs) for view, _url, runs, *_rest in rows}
    assert next(iter(figures)) == "elsewhere"
    assert figures["elsewhere"] == ("4", "75 %", True, ("1.7 s", "2.9 s"), ("6.7 ms", "6.2 s"))
    assert figures["tests.admin.export"][:4] == ("900", "0 %", False, ("200 ms", "290 ms"))
    assert figures["tests.admin.closed"][0] == "0", "this process knows it"
    assert not {"long.ago", "ever"} & set(figures)
    assert "elsewhere" in checked_html(client.get(LIST))


def test_list_takes_the_same_statements_for_any_number_of_types_and_shows_the_worst(
    login_with, monkeypatch
):
    client, counts = login_with(VIEW), []
    for number in range(2):
        for each in range(20):
            count(1, name=f"type.{number}.{each}", kind="failed")
        with CaptureQueriesContext(connection) as captured:
            client.get(LIST)
        counts.append(len(captured))
    assert counts[0] == counts[1] <= 7
    monkeypatch.setattr(job_types, "MAX_SHOWN", 30)
    response = client.get(LIST)
    assert len(response.context["rows"]) == 30
    assert "more job types are not shown." in checked_html(response)


def test_hours_are_in_the_users_time_zone(settings):
    settings.TIME_ZONE = "Asia/Kolkata"  # 5:30 ahead: at noon in UTC, it is 17:30
    with timezone.override("Asia/Kolkata"):
        count(1, period=NOON - timedelta(minutes=35))  # 16:55
        count(2, period=NOON - timedelta(minutes=30), kind="failed")  # 17:00
        count(4, period=NOON + timedelta(minutes=25))  # 17:55, by a clock that is ahead
        count(8, period=NOON - timedelta(hours=23, minutes=30))  # 18:00 yesterday
        count(16, period=NOON - timedelta(hours=23, minutes=35))  # 17:55 yesterday
        view = monitor.read_job_type_view("tests.admin.export", clock=NOON)
        (listed,) = (
            each
            for each in monitor.read_job_type_views(clock=NOON)
            if each.name == "tests.admin.export"
        )
    assert view is not None
    for hours in (view.history.periods, listed.history.periods):
        assert [hours[place].number for place in (0, 1, 23)] == [6, 1, 8]
        assert hours[0].at == NOON - timedelta(minutes=30)
    for total in (view.history.total, listed.history.total):
        assert (total.number, total.failed, total.run_time_percentile(0.5)) == (
            15,
            2,
            timedelta(seconds=6.5),
        )


def test_page_of_a_type_says_what_it_does_and_leads_to_its_jobs(login_with):
    count(1_234)
    count(5, kind="timed_out")
    text = checked_html(login_with(VIEW, "view_job").get(url("change")))
    for words in ("Write an order into a file.", "1,239", "?type=tests.admin.export", "Durations"):
        assert words in text
    assert "More that nobody" not in text
    assert "Run one job now" not in text, "no permission, no control"
    assert "Show jobs" not in checked_html(login_with(VIEW).get(url("change")))
    count(1, name="elsewhere")
    text = checked_html(login_with(VIEW, "run_jobtype").get(url("change", "elsewhere")))
    assert "This job type is only declared in other processes." in text
    assert "Run one job now" not in text
    assert (
        "does not exist"
        in flash_messages(login_with(VIEW).get(url("change", "no.such"), follow=True))[0]
    )


def test_form_runs_one_job_with_arguments_of_their_types(login_with):
    client = login_with(VIEW, "run_jobtype", "view_job")
    values = {
        "order": "42",
        "day": "2027-03-01",
        "kind": "pdf",
        "share": "0.25",
        "note": "twice",
        "dry_run": "on",
        "options": '{"copies": 2}',
        "extra": "[1]",
    }
    sent = {f"argument-{name}": value for name, value in values.items()}
    response = confirm_action(client, url("run"), reason="the customer lost it", **sent)
    job = Job.objects.get()
    assert flash_messages(response) == ["Enqueued a job of type tests.admin.export."]
    assert response.redirect_chain[-1][0] == reverse("admin:backwave_job_change", args=[job.pk])
    call = export.decode(job.payload, job.payload_version)
    assert list(call.kwargs.values()) == [
        *(42, date(2027, 3, 1), "pdf", Decimal("0.25"), "twice", True),
        *({"copies": 2}, [1]),
    ]
    assert job.about == "shop.order:42"
    action = OperatorAction.objects.get()
    assert (action.action, action.target, action.reason) == (
        "run",
        "tests.admin.export",
        "the customer lost it",
    )
    assert action.after == {"job": str(job.pk)}, "arguments may be sensitive"


def test_empty_fields_leave_their_arguments_to_the_function(login_with):
    client = login_with(VIEW, "run_jobtype")
    sent = {"argument-order": "42", "argument-day": "2027-03-01"}
    response = confirm_action(client, url("run"), **sent)
    assert response.redirect_chain[-1][0] == LIST, "who may not see jobs stays with their types"
    job = Job.objects.get()
    call = export.decode(job.payload, job.payload_version)
    assert call.kwargs == {"order": 42, "day": date(2027, 3, 1)}


@pytest.mark.parametrize(
    ("argument", "value", "words"),
    [
        ("order", "many", "Enter a whole number."),
        ("order", "", "This field is required."),
        ("day", "soon", "Enter a valid date."),
        ("kind", "exe", "not one of the available choices"),
        ("options", "{copies", "This is not valid JSON (Expecting property name"),
        ("extra", '{"a": NaN}', "NaN is not a finite number"),
    ],
)
def test_error_is_shown_beside_its_field(login_with, argument, value, words):
    sent = {"argument-order": "42", "argument-day": "2027-03-01", f"argument-{argument}": value}
    assert words in checked_html(
        confirm_action(login_with(VIEW, "run_jobtype"), url("run"), **sent)
    )
    assert not Job.objects.exists()
    assert not OperatorAction.objects.exists()


@pytest.mark.parametrize("name", ["tests.admin.closed", "elsewhere"])
def test_types_that_are_not_open_to_users_are_not_run(login_with, name):
    count(1, name="elsewhere")
    client = login_with(VIEW, "run_jobtype")
    assert "There is currently nothing for this action to change." in checked_html(
        client.get(url("run", name))
    )
    assert flash_messages(confirm_action(client, url("run", name))) == [
        "Nothing was changed: this job type cannot be run here: its code needs schedulable=True."
    ]
    assert not Job.objects.exists()
