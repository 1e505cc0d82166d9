"""Forms and commands leave JSON as it is for a job that expects plain data."""

import json
import tracemalloc
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from enum import Enum
from io import StringIO
from typing import TypedDict

import pytest
from django.core.management import CommandError, call_command
from django.db.models import TextChoices
from django.urls import reverse
from pydantic import BaseModel

import backwave_django as backwave
from backwave_django.jobs.ids import new_id
from backwave_django.models import Job, OperatorAction, Schedule
from tests.admin.conftest import checked_html, confirm_action, flash_messages


class Size(TextChoices):
    SMALL = "s"


@dataclass
class Options:
    count: int


class PlainOptions(TypedDict):
    count: int


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Size, ""),
        (set[Size], ["s"]),
        (list[Size] | None, ["s", "discontinued"]),
        (Options | PlainOptions, {"count": 1, "note": "urgent"}),
    ],
)
def test_command_passes_choices_and_typed_dicts_unchanged(annotation, value, harness):
    @backwave.job("tests.typed.take")
    def take(argument: annotation): ...

    call_command("backwave_enqueue", take.wire_name, "--args", json.dumps([value]))
    harness.assert_enqueued(take, value)


@pytest.mark.cost("slow")
def test_run_form_takes_the_json_of_a_choice(admin_client, harness):
    @backwave.job("tests.typed.pack", schedulable=True)
    def pack(size: Size): ...

    url = reverse("admin:backwave_jobtype_run", args=[pack.wire_name])
    confirm_action(admin_client, url, **{"argument-size": '"s"'})
    harness.assert_enqueued(pack, "s")


@pytest.mark.cost("slow")
@pytest.mark.parametrize("arguments", [{"options": {"count": 2}}, [{"count": 2}]])
def test_edited_schedule_keeps_its_dict(arguments, admin_client, harness):
    @backwave.job("tests.typed.rebuild", schedulable=True)
    def rebuild(options: Options):
        return Options(**options).count

    harness.schedules = True
    values = {"name": "nightly", "wire_name": rebuild.wire_name, "arguments": '[{"count": 1}]'}
    values |= {"every": "60", "timezone": "UTC", "catch_up": "skip"}
    confirm_action(admin_client, reverse("admin:backwave_schedule_add"), **values)
    Schedule.objects.update(payload='{"args":[],"kwargs":{"options":{"count":1}}}')  # as in 1.2
    url = reverse("admin:backwave_schedule_edit", args=["nightly"])
    confirm_action(admin_client, url, **values | {"arguments": json.dumps(arguments)})
    harness.advance(seconds=61)
    assert harness.assert_ran(rebuild, {"count": 2}).output == 2


class Mode(Enum):
    FAST = "fast"


PLAIN, TYPED = ({"count": 1}, "fast"), (Options(1), Mode.FAST)
MIXED = PLAIN[0], Mode.FAST


@pytest.fixture
def report(harness):
    @backwave.job("tests.typed.report", schedulable=True)
    def report(options: Options | None = None, mode: Mode | None = None):
        return options, mode

    return report


def enqueue_json(job_type, *options, given=PLAIN):
    """Return what the job gets from the command, and the command's notes."""
    out, notes = StringIO(), StringIO()
    arguments = (job_type.wire_name, "--args", json.dumps(given), *options)
    call_command("backwave_enqueue", *arguments, stdout=out, stderr=notes)
    return backwave.JobHandle(out.getvalue().strip()).wait(1).output, notes.getvalue()


@pytest.mark.parametrize(
    ("calls", "expected"),
    [
        ([], TYPED),
        ([PLAIN], MIXED),
        ([PLAIN, TYPED], TYPED),
        ([TYPED, PLAIN], MIXED),
        ([PLAIN, (), (None, None)], MIXED),
        ([(PLAIN[0], Mode.FAST)], (PLAIN[0], Mode.FAST)),
    ],
)
def test_command_passes_the_form_that_the_code_last_passed(report, calls, expected):
    for call in calls:
        report.enqueue(*call)
    output, notes = enqueue_json(report)
    assert output == expected
    assert ("Options | dict" in notes) is (expected != TYPED)


def test_enum_gets_a_member_although_stored_jobs_have_strings(report):
    report.enqueue(mode="fast").wait(1)
    output, notes = enqueue_json(report)
    assert output == TYPED
    assert "stored jobs have plain values" in notes
    with pytest.raises(CommandError, match="not a valid Mode"):
        enqueue_json(report, given={"mode": "fsat"})


@pytest.mark.parametrize("error", [AttributeError, backwave.GiveUp])
def test_failed_job_is_no_evidence(report, harness, error):
    harness.fail_next(report, error)
    report.enqueue(*PLAIN)
    harness.run_until_idle()
    assert enqueue_json(report) == (TYPED, "")


def test_plain_data_that_does_not_fit_gets_a_note(report):
    report.enqueue(*PLAIN)
    assert "does not fit" not in enqueue_json(report)[1]
    assert "has no field 'cuont'" in enqueue_json(report, given=[{"cuont": 1}])[1]


@pytest.mark.cost("long")
def test_memory_does_not_grow_with_the_audit_log(report, harness):
    report.enqueue(*PLAIN)
    fields = {"target_kind": "job_type", "target": report.wire_name, "action": "run"}
    jobs = [each.id for each in report.options(delay=60).enqueue_many([TYPED] * 300)]
    enqueue_json(report)
    OperatorAction.objects.bulk_create(
        OperatorAction(at=harness.now, after={"job": str(job)}, **fields)
        for job in (*jobs, *(new_id() for _ in range(25_000)))
    )
    tracemalloc.start()
    try:
        assert enqueue_json(report)[0] == MIXED
        assert tracemalloc.get_traced_memory()[1] < 8_000_000
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    ("annotation", "given", "value"),
    [
        (date, "2026-12-01", date(2026, 12, 1)),
        (list[date] | None, ["2026-12-01"], [date(2026, 12, 1)]),
        (Decimal, "9.50", Decimal("9.50")),
    ],
)
def test_command_passes_a_date_once_the_code_has(harness, annotation, given, value):
    @backwave.job("tests.typed.close")
    def close(month: annotation):
        return month

    output, notes = enqueue_json(close, given={"month": given})
    assert (output, "To pass one" in notes) == (given, True)
    close.enqueue(value)
    assert enqueue_json(close, given=[given]) == (value, "")
    with pytest.raises(CommandError, match="argument 'month'"):
        enqueue_json(close, given=["soon"])
    close.enqueue(given)
    assert enqueue_json(close, given=[given])[0] == given


def test_only_readable_jobs_of_the_code_and_the_current_version_count(report):
    first = report.enqueue(*TYPED).wait(1)
    plain = report.options(unique="one", if_duplicate="allow_after_failure").enqueue(*PLAIN)
    first.rerun(actor="ada")
    Job.objects.filter(pk=report.enqueue(*TYPED).id).update(payload="{")
    enqueue_json(report, "--unique=one")
    assert enqueue_json(report)[0] == MIXED
    Job.objects.filter(pk=plain.id).update(payload_version=2)
    assert enqueue_json(report)[0] == TYPED


@pytest.mark.cost("slow")
def test_forms_pass_plain_data_and_say_so(report, admin_client, harness):
    url = reverse("admin:backwave_jobtype_run", args=[report.wire_name])
    plain = report.enqueue(*PLAIN)
    assert "Options | dict" in checked_html(admin_client.get(url))
    values = {"argument-options": '{"count": 2}', "argument-mode": "Mode.FAST"}
    assert "mode becomes a member" in str(
        flash_messages(confirm_action(admin_client, url, **values))
    )
    harness.assert_enqueued(report, {"count": 2}, Mode.FAST)

    harness.schedules = True
    values = {"name": "nightly", "wire_name": report.wire_name, "arguments": '[{"count": 3}]'}
    values |= {"every": "60", "timezone": "UTC", "catch_up": "skip"}
    saved = confirm_action(admin_client, reverse("admin:backwave_schedule_add"), **values)
    assert "options stays plain" in str(flash_messages(saved))
    harness.advance(seconds=61)
    harness.assert_ran(report, {"count": 3})

    Job.objects.filter(pk=plain.id).update(payload="{")
    assert enqueue_json(report) == (TYPED, "")


class Build(BaseModel):
    source: dict


PASTED = {"$class": "Options", "count": 1}


@pytest.mark.parametrize(
    ("annotation", "given", "expected", "note"),
    [
        (Options | dict, PASTED, Options(1), ""),
        (dict, PASTED, PASTED, "'$class' stays"),
        (Build, {"$class": "Build", "source": PASTED}, Build(source=PASTED), "'$class' stays"),
        (dict, {"token": "********"}, {"token": "********"}, "masked"),
    ],
)
def test_pasted_json_gives_the_object_or_a_note(annotation, given, expected, note, harness):
    @backwave.job("tests.typed.take")
    def take(argument: annotation): ...

    notes = StringIO()
    call_command("backwave_enqueue", take.wire_name, "--args", json.dumps([given]), stderr=notes)
    harness.assert_enqueued(take, expected)
    assert note in notes.getvalue() if note else not notes.getvalue()


@pytest.mark.parametrize(
    ("annotation", "wrong", "right"),
    [(bool, "false", False), (float, "1", 1), (str | None, 7, None), (list[int], ["1"], [1])],
)
def test_scalar_of_another_type_gets_a_note(harness, annotation, wrong, right):
    @backwave.job("tests.typed.echo_scalar")
    def echo(value: annotation):
        return value

    output, notes = enqueue_json(echo, given={"value": wrong})
    assert (output, "does not fit" in notes) == (wrong, True)
    assert enqueue_json(echo, given=[right]) == (right, "")
