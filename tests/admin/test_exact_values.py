"""A form gives a job what was typed, or keeps the input and says why not."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import Any, Literal, TypedDict

import pytest
from django.urls import reverse

import backwave_django as backwave
from backwave_django.jobs.payload.codec import decode_call, encode_call
from backwave_django.models import Job, Schedule
from tests.support.admin.forms import Form
from tests.support.factories import ScheduleFactory

pytestmark = [pytest.mark.slow, pytest.mark.django_db]


class Box(TypedDict):
    size: int


@dataclass(frozen=True)
class Login:
    word: str = "hunter2"


LOGIN = Login()


def open_run_form(client, annotation, *defaults):
    def take(value):
        pass

    take.__annotations__, take.__defaults__ = {"value": annotation}, defaults
    backwave.job("exact.take", schedulable=True)(take)
    return Form(client, reverse("admin:backwave_jobtype_run", args=["exact.take"]))


def read_argument():
    args, kwargs = decode_call(Job.objects.get().payload)
    return repr(*args, *kwargs.values())


@pytest.mark.parametrize(
    ("annotation", "typed"),
    [
        (list[str], "[1.10]"),
        (list[str], "[true]"),
        (list[int], "null"),
        (dict[str, Decimal], '{"a": "abc"}'),
        (dict[str, int], '{"a": "abc"}'),
        (tuple[int, int], '"abc"'),
        (tuple[int, int], "[1]"),
        (set[str], "5"),
        (int | str, "[1]"),
        (list[float], "[9007199254740993]"),
        (list[Literal[1]], "[true]"),
        (Sequence[int], '"abc"'),
        (Box, '{"size": "big"}'),
    ],
)
def test_inexact_value_is_refused_and_kept(admin_client, annotation, typed):
    form = open_run_form(admin_client, annotation).send_mistake(
        **{"argument-value": typed}, reason="x"
    )
    assert "Argument 'value'" in form.text
    assert (form.values["argument-value"], Job.objects.count()) == ([typed], 0)


@pytest.mark.parametrize(
    ("annotation", "typed", "expected"),
    [
        (int | str, '"42"', "42"),
        (str | float, "5", 5.0),
        (list[int] | list[str], '["1"]', ["1"]),
        (set[str], '["a"]', ["a"]),
        (tuple[int, date], '[1, "2027-03-01"]', (1, date(2027, 3, 1))),
        (dict[str, Decimal], '{"a": 1.10}', {"a": Decimal("1.10")}),
        (list[int] | None, "null", None),
        (Box, '{"size": 1, "more": 2}', {"size": 1, "more": 2}),
        (Any, "null", None),
    ],
)
def test_exact_value_reaches_the_job(admin_client, annotation, typed, expected):
    open_run_form(admin_client, annotation).send(**{"argument-value": typed}, reason="x")
    assert read_argument() == repr(expected)


def test_decimal_with_more_digits_is_not_the_default(admin_client):
    open_run_form(admin_client, Decimal, Decimal("1.0")).send(
        **{"argument-value": "1.00"}, reason="x"
    )
    assert read_argument() == "Decimal('1.00')"


@pytest.mark.parametrize(
    ("annotation", "default", "expected"),
    [
        (list[int], [1], "JSON for the type list[int]. Default: [1]"),
        (dict, {"password": "hunter2"}, 'Default: {"password": "*'),
        (Login, LOGIN, "Default: Login(…)"),
    ],
)
def test_json_field_shows_its_type_and_its_default(admin_client, annotation, default, expected):
    text = open_run_form(admin_client, annotation, default).text
    assert (expected in text, "hunter2" in text) == (True, False)


@pytest.fixture
def schedule_form(admin_client):
    @backwave.job("exact.tag", schedulable=True, priority=3)
    def tag(*, tag: str, size: int = 0):
        pass

    backwave.job("exact.mail", schedulable=True, queue="mail", priority=9)(lambda: None)
    payload = encode_call((), {"tag": 2.5})
    row = ScheduleFactory.create(wire_name="exact.tag", payload=payload, priority=3)
    return Form(admin_client, reverse("admin:backwave_schedule_edit", args=[row.pk]))


def test_schedule_refuses_only_an_inexact_value_that_was_changed(schedule_form):
    assert "must be of type str" in schedule_form.send_mistake(arguments='{"tag": 1.10}').text
    schedule_form.send(arguments='{"tag": 2.5, "size": 1}')
    assert decode_call(Schedule.objects.get().payload)[1] == {"tag": 2.5, "size": 1}


def test_queue_and_priority_follow_a_new_job_type(schedule_form):
    schedule_form.send(wire_name="exact.mail", arguments="{}")
    assert Schedule.objects.values_list("queue", "priority").get() == ("mail", 9)


def test_schedule_form_says_what_is_missing_and_that_the_end_has_passed(schedule_form):
    form = schedule_form.send_mistake(cron="", every="")
    assert "Enter a cron expression or an interval." in form.text
    assert "Its end has passed" in form.send(every="1h", end_at="2020-01-01")
