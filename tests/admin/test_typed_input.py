"""The admin's forms give a job what was typed."""

from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from typing import Any, Literal
from zoneinfo import ZoneInfo

import pydantic
import pytest
from cryptography.fernet import Fernet
from django.urls import reverse
from django.utils import timezone

import backwave_django as backwave
from backwave_django.jobs.payload.codec import decode_call, encode_call
from backwave_django.models import Job, Limit, Schedule
from backwave_django.testing import Harness
from tests.admin.conftest import checked_html
from tests.support.admin import schedules
from tests.support.admin.forms import Form, log_in
from tests.support.factories import ScheduleFactory

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

calls = []
ZURICH_NOON = datetime(2027, 3, 1, 12, 0, 0, 5, tzinfo=ZoneInfo("Europe/Zurich"))
LONG = "12345678901234567.89"
TOKEN = "hunter2"  # noqa: S105 - a sample


@dataclass
class Line:
    price: Decimal
    weight: float


class Model(pydantic.BaseModel):
    price: Decimal


@backwave.job("typed.text", schedulable=True)
def text(glue: str = "-", separator: str = ", ", body: str = "Hello,\nbye.\n"):
    calls.append((glue, separator, body))


@backwave.job("typed.defaults", schedulable=True)
def defaults(
    *,
    limit: int | None = 100,
    prefix: str = "Re: ",
    size: int = 7,
    kind: Literal["a", "b"] | None = "a",
    api_key: str = "hidden",
    at: datetime = ZURICH_NOON,
):
    calls.append(
        {"limit": limit, "prefix": prefix, "size": size, "kind": kind, "api_key": api_key, "at": at}
    )


@backwave.job("typed.numbers", schedulable=True)
def numbers(
    *,
    prices: list[Decimal] | None = None,
    by_name: dict[str, Decimal | None] | None = None,
    line: Line | None = None,
    model: Model | None = None,
    other: Any = None,
):
    calls.append(next(value for value in (prices, by_name, line, model, other) if value))


@backwave.job("typed.unique", schedulable=True, unique=lambda: "one", if_duplicate="allow")
def unique(): ...


@backwave.job("typed.private")
def private(days: int = 1): ...


@backwave.job("typed.approval")
def approval():
    calls.append(backwave.current().wait_for("approval", timeout="1 day"))


@pytest.fixture
def harness():
    calls.clear()
    with Harness(now=timezone.now()) as opened:
        yield opened


def run_form(client, job_type):
    return Form(client, reverse("admin:backwave_jobtype_run", args=[job_type.wire_name]))


def typed(**values):
    return {f"argument-{name}": value for name, value in values.items()}


def call_of(harness):
    harness.advance(minutes=1)
    (call,) = calls
    return call


def test_text_keeps_its_whitespace_after_one_warning(admin_client, harness):
    form = run_form(admin_client, text).send_mistake(**typed(glue=" | "))
    assert form.text.count("begins or ends with whitespace") == 1
    form.send()
    assert call_of(harness) == (" | ", ", ", "Hello,\nbye.\n")


def test_typed_line_breaks_are_line_feeds(admin_client, harness):
    run_form(admin_client, text).send(**typed(glue="a\r\nb"))
    assert call_of(harness)[0] == "a\nb"


@pytest.mark.parametrize("cleared", [{}, {"limit": None}, {"prefix": ""}, {"kind": None}], ids=str)
def test_cleared_field_is_empty_and_the_others_keep_their_defaults(admin_client, harness, cleared):
    run_form(admin_client, defaults).send(**typed(**dict.fromkeys(cleared, "")))
    untouched = {"limit": 100, "prefix": "Re: ", "size": 7, "kind": "a", "api_key": "hidden"}
    assert call_of(harness) == untouched | {"at": ZURICH_NOON} | cleared


def test_cleared_number_that_cannot_be_none_is_an_error(admin_client):
    form = run_form(admin_client, defaults).send_mistake(**typed(size=""))
    assert "Enter a value. The default is 7." in form.text


@pytest.mark.parametrize("is_scheduled", [False, True], ids=["run", "schedule"])
@pytest.mark.parametrize(
    ("name", "written", "expected"),
    [
        ("prices", f"[0.10, {LONG}]", [Decimal("0.10"), Decimal(LONG)]),
        ("by_name", '{"a": 0.10, "b": null}', {"a": Decimal("0.10"), "b": None}),
        ("line", f'{{"price": {LONG}, "weight": 0.10}}', Line(Decimal(LONG), 0.1)),
        ("model", f'{{"price": {LONG}}}', Model(price=Decimal(LONG))),
        ("other", "[0.10, 1]", [0.1, 1]),
    ],
    ids=lambda value: value if str(value).isidentifier() else "",
)
def test_decimals_keep_their_digits(
    admin_client, harness, *, is_scheduled, name, written, expected
):
    if is_scheduled:
        values = {"wire_name": "typed.numbers", "arguments": f'{{"{name}": {written}}}'}
        Form(admin_client, schedules.ADD).send(**schedules.FORM | values)
        Form(admin_client, schedules.url("edit", "mine")).send(cron="0 3 * * *")
        Form(admin_client, schedules.url("run", "mine")).send()
    else:
        run_form(admin_client, numbers).send(**typed(**{name: written}))
    assert repr(call_of(harness)) == repr(expected)


def test_secret_is_asked_for_again_after_a_mistake(admin_client, settings, harness):
    settings.BACKWAVE = {**settings.BACKWAVE, "SECRET_KEYS": [Fernet.generate_key()]}

    @backwave.job("typed.secret", schedulable=True, secret=["token"])
    def secret(count: int, token: str = "default token"):  # noqa: S107 - a sample
        calls.append((count, token))

    form = run_form(admin_client, secret).send_mistake(**typed(count="many", token=TOKEN))
    assert TOKEN not in form.text
    assert "Enter this secret again." in form.text
    form = form.send_mistake(**typed(count="3"))
    form.send(**typed(token=TOKEN))
    assert call_of(harness) == (3, TOKEN)


def test_two_people_run_one_type_with_different_arguments(harness):
    forms = {name: run_form(log_in(name), text) for name in ("maria", "bob")}
    for name, form in forms.items():
        assert form.send(**typed(glue=name)) == "Enqueued a job of type typed.text."
    assert Job.objects.count() == 2


def test_run_of_a_unique_job_whose_twin_waits_says_so(admin_client):
    unique.enqueue()
    message = run_form(admin_client, unique).send()
    assert message == "Nothing was changed: another job already has this unique key."


@pytest.mark.parametrize("wire_name", ["typed.private", "typed.removed"])
def test_schedule_keeps_a_type_that_is_not_schedulable(admin_client, wire_name):
    payload = encode_call((), {"days": 3})
    ScheduleFactory.create(name="old", wire_name=wire_name, payload=payload)
    form = Form(admin_client, schedules.url("edit", "old"))
    assert form.send(cron="0 3 * * *") == "Saved schedule old."
    row = Schedule.objects.get()
    assert (row.wire_name, row.payload, row.cron) == (wire_name, payload, "0 3 * * *")
    assert "only change when it runs" in form.send_mistake(arguments='{"days": 4}').text


def test_mistake_does_not_hide_the_change_of_a_colleague():
    url = reverse("admin:backwave_limit_set", args=["vendor"])
    form = Form(log_in("maria"), url)
    Form(log_in("bob"), url).send(number="1", reason="x")
    form = form.send_mistake(number="many", reason="x")
    assert form.send(number="9").startswith("bob got there first")
    assert Limit.objects.get(pk="vendor").limit == 1


def test_time_with_a_zone_is_readable_and_survives_an_edit(admin_client):
    job = numbers.enqueue(other=ZURICH_NOON)
    page = checked_html(admin_client.get(reverse("admin:backwave_job_change", args=[job.id])))
    assert "2027-03-01 12:00:00.000005+01:00" in page
    assert "ZoneInfo" not in page
    payload = encode_call((), {"at": ZURICH_NOON, "size": 1})
    ScheduleFactory.create(name="noon", wire_name="typed.defaults", payload=payload)
    form = Form(admin_client, schedules.url("edit", "noon"))
    form.send(arguments=form.values["arguments"][0].replace('"size": 1', '"size": 2'))
    assert repr(decode_call(Schedule.objects.get().payload)[1]) == repr(
        {"at": ZURICH_NOON, "size": 2}
    )


@pytest.fixture
def send_event_url(harness):
    job = approval.enqueue()
    harness.run_until_idle()
    return reverse("admin:backwave_job_send_event", args=[job.id])


def test_event_needs_a_value_and_a_word_needs_quotes(admin_client, harness, send_event_url):
    form = Form(admin_client, send_event_url).send_mistake()
    assert "To send none, type null." in form.text
    form = form.send_mistake(value="yes")
    assert "JSON has text in double quotes" in form.text
    form.send(value="null")
    assert call_of(harness) is None


@pytest.mark.parametrize(("more", "who"), [(["view_operatoraction"], "bob"), ([], "Somebody")])
def test_late_approver_learns_who_decided(login_with, harness, send_event_url, more, who):
    form = Form(login_with("view_job", "send_job_event", *more), send_event_url)
    Form(log_in("bob"), send_event_url).send(value="false")
    assert call_of(harness) is False
    assert f"{who} got there first" in form.send_mistake(value="true").text
