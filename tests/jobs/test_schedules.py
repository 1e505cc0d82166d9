"""Schedules that code declares: what is stored of them, and what is refused."""

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from django.test import override_settings

import backwave_django as backwave
from backwave_django.checks.declarations import check_declared_schedules
from backwave_django.core.errors import (
    InvalidDeclaration,
    InvalidOption,
    UnknownJobType,
    UnserializableValue,
    WrongArguments,
)
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.core.schedules.schedule import CatchUp, ScheduleSpec
from backwave_django.jobs.schedule_arguments import build_operator_schedule_spec
from backwave_django.jobs.schedules import schedules
from backwave_django.models import Job

QUARTER = timedelta(minutes=15)


@backwave.job("tests.schedules.nightly")
def nightly() -> None:
    """Needs nothing."""


@backwave.job(
    "tests.schedules.cleanup",
    queue="bulk",
    priority=7,
    tags={"team": "ops"},
    limit=backwave.Limit("disk", 2),
    version=3,
    schedulable=True,
)
def cleanup(days: int, *, dry_run: bool = False) -> None:
    """Needs something."""


@pytest.fixture(autouse=True)
def _fresh(monkeypatch):
    """Schedules of this test alone."""
    monkeypatch.setattr(schedules, "_declared", [])


def only():
    (spec,) = schedules.specs()
    return spec


# Declaring


def test_the_decorator_schedules_a_job_type():
    decorated = backwave.schedule(
        "0 2 * * *", timezone="Europe/Zurich", catch_up="coalesce", no_overlap=True
    )(nightly)
    assert decorated is nightly
    assert only() == ScheduleSpec(
        name="tests.schedules.nightly",
        rule=ScheduleRule(cron="0 2 * * *", timezone="Europe/Zurich"),
        wire_name="tests.schedules.nightly",
        queue="default",
        payload=only().payload,
        catch_up=CatchUp.COALESCE,
        no_overlap=True,
    )


def test_a_call_with_arguments_can_be_scheduled():
    backwave.add_schedule("cleanup", every=900, job=cleanup.s(30, dry_run=True))
    assert only() == ScheduleSpec(
        name="cleanup",
        rule=ScheduleRule(every_seconds=900.0),
        wire_name="tests.schedules.cleanup",
        queue="bulk",
        priority=7,
        payload=only().payload,
        payload_version=3,
        tags=only().tags,
        limit_key="disk",
        catch_up=CatchUp.COALESCE,
    )
    assert cleanup.decode(only().payload, 3).kwargs == {"days": 30, "dry_run": True}
    assert only().tags == '{"team":"ops"}'


def test_options_of_a_call_go_before_the_job_types_own():
    call = cleanup.options(queue="urgent", priority=-1, tags={"why": "quarter"}).s(1)
    backwave.add_schedule("cleanup", "0 0 1 */3 *", job=call)
    spec = only()
    assert (spec.queue, spec.priority) == ("urgent", -1)
    assert spec.tags == '{"team":"ops","why":"quarter"}'


def test_a_job_type_that_needs_nothing_needs_no_call():
    backwave.add_schedule("plain", "0 0 * * *", job=nightly)
    assert only().wire_name == "tests.schedules.nightly"


@override_settings(TIME_ZONE="Asia/Kathmandu")
def test_the_zone_is_the_projects_unless_one_is_given():
    backwave.schedule("0 2 * * *")(nightly)
    backwave.add_schedule("utc", "0 2 * * *", job=nightly, timezone="UTC")
    assert [spec.rule.timezone for spec in schedules.specs()] == ["Asia/Kathmandu", "UTC"]


def test_schedules_come_by_name():
    for name in ("b", "a", "c"):
        backwave.add_schedule(name, every=QUARTER, job=nightly)
    assert [spec.name for spec in schedules.specs()] == ["a", "b", "c"]


def test_a_module_that_is_loaded_again_replaces_its_schedules():
    backwave.schedule("0 2 * * *")(nightly)
    code: Any = nightly.__wrapped__  # type: ignore[attr-defined]  # what the decorator got
    again: Any = backwave.job("tests.schedules.nightly")(code)
    backwave.schedule("0 3 * * *")(again)
    assert only().rule.cron == "0 3 * * *"


# What is refused


@pytest.mark.parametrize(
    ("declaration", "option", "hint"),
    [
        ({"cron": "61 * * * *"}, "cron", "the minute field cannot be '61'"),
        ({"cron": "hourly"}, "cron", "use five fields"),
        ({"cron": 5}, "cron", "pass a cron expression"),
        ({}, "every", "pass a cron expression"),
        ({"cron": "* * * * *", "every": QUARTER}, "cron", "not both"),
        ({"every": "1 month"}, "every", "use days for months"),
        ({"every": timedelta(milliseconds=10)}, "every", "must be from one second to ten years"),
        ({"every": timedelta(days=9999)}, "every", "a number of seconds, from 0 s to 3,660 days"),
        ({"every": QUARTER, "timezone": "Mars/Olympus"}, "timezone", "not found: use an IANA name"),
        ({"every": QUARTER, "timezone": 1}, "timezone", "must be an IANA name"),
        ({"every": QUARTER, "name": ""}, "name", "must be a string of 1 to 200 characters"),
        ({"every": QUARTER, "name": "x\0"}, "name", "must not contain NUL"),
        ({"every": QUARTER, "catch_up": "all"}, "catch_up", "must be 'skip' or 'coalesce'"),
    ],
)
def test_invalid_schedule_is_refused_at_declaration(declaration, option, hint):
    cron = declaration.pop("cron", None)
    with pytest.raises(InvalidOption) as refusal:
        backwave.schedule(cron, **declaration)
    assert refusal.value.option == option
    assert hint in refusal.value.hint
    assert schedules.specs() == ()


def test_refusal_of_a_due_time_names_that_option():
    call = nightly.options(due_at=datetime(2030, 1, 1, tzinfo=UTC)).s()
    with pytest.raises(InvalidOption, match="due_at"):
        backwave.add_schedule("s", every=QUARTER, job=call)


@pytest.mark.parametrize(
    "option",
    [
        {"delay": QUARTER},
        {"deadline": QUARTER},
        {"unique": "k", "if_duplicate": "allow"},
        {"due_at": None, "unique": "k", "if_duplicate": "allow"},
    ],
)
def test_options_for_one_job_only_are_refused(option):
    with pytest.raises(InvalidOption, match="queue, priority, tags, about and owner"):
        backwave.add_schedule("s", every=QUARTER, job=nightly.options(**option).s())


def test_the_decorator_belongs_above_the_job():
    with pytest.raises(InvalidDeclaration, match=r"goes above @backwave\.job"):
        backwave.schedule("0 2 * * *")(lambda: None)  # type: ignore[type-var]  # the mistake


def test_a_name_is_declared_once():
    backwave.schedule("0 2 * * *")(nightly)
    backwave.schedule("0 14 * * *")(nightly)
    with pytest.raises(InvalidDeclaration, match="two schedules are named"):
        schedules.specs()
    (error,) = check_declared_schedules()
    assert error.id == "backwave.E033"
    assert "two schedules are named" in error.msg


def test_arguments_that_do_not_fit_are_reported_by_a_check():
    backwave.add_schedule("cleanup", every=QUARTER, job=cleanup.s("x", "y", "z"))  # type: ignore[call-arg, arg-type]  # the mistake
    with pytest.raises(WrongArguments, match="too many positional"):
        schedules.specs()
    assert [error.id for error in check_declared_schedules()] == ["backwave.E033"]


def test_unserializable_arguments_are_reported_by_a_check():
    backwave.add_schedule("cleanup", every=QUARTER, job=cleanup.s(object()))  # type: ignore[arg-type]  # the mistake
    with pytest.raises(UnserializableValue):
        schedules.specs()


def test_good_declarations_pass_the_check():
    backwave.schedule("0 2 * * *")(nightly)
    assert check_declared_schedules() == []


# Calls


@pytest.mark.django_db
def test_a_call_may_be_made_any_number_of_times():
    call = cleanup.s(30)
    handles = [call.enqueue() for _ in range(3)]
    assert len({handle.id for handle in handles}) == 3
    assert set(Job.objects.values_list("wire_name", flat=True)) == {"tests.schedules.cleanup"}


# What people may make


def person(**values):
    given = {
        "name": "mine",
        "wire_name": "tests.schedules.cleanup",
        "arguments": {"days": 7},
        "cron": "0 2 * * *",
    }
    return build_operator_schedule_spec(**{**given, **values})


def test_people_schedule_job_types_that_are_open_to_them():
    spec = person(timezone="Europe/Berlin", catch_up="coalesce", priority=-3)
    assert (spec.queue, spec.priority, spec.limit_key) == ("bulk", -3, "disk")
    assert cleanup.decode(spec.payload, 3).kwargs == {"days": 7}
    assert person(arguments=[7]).payload == person().payload
    assert person(cron=None, every=QUARTER, queue="x").rule == ScheduleRule(every_seconds=900.0)


@pytest.mark.parametrize(
    "wire_name",
    [
        "tests.schedules.nightly",  # not schedulable
        "os.system",
        "subprocess.run",
        "tests.jobs.test_schedules.cleanup",
        "django.core.management.call_command",
        "",
    ],
)
def test_nothing_else_can_be_scheduled_by_people(wire_name):
    with pytest.raises(UnknownJobType):
        person(wire_name=wire_name)


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({}, WrongArguments),
        ({"days": 1, "more": 2}, WrongArguments),
        ([1, 2, 3], WrongArguments),
        ('__import__("os").system("true")', InvalidOption),
        (None, InvalidOption),
        (7, InvalidOption),
    ],
)
def test_arguments_are_json_that_fits_the_signature(arguments, error):
    with pytest.raises(error):
        person(arguments=arguments)


@pytest.mark.parametrize("job", ["reports.nightly", backwave.chain(), print])
def test_schedule_of_something_else_than_one_job_is_refused(job):
    with pytest.raises(InvalidOption, match="a task or one call"):
        backwave.add_schedule("other", "0 2 * * *", job=job)
