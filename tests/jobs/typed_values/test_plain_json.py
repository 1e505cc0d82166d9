"""Forms and commands leave JSON as it is for a job that expects plain data."""

import json
from dataclasses import dataclass
from enum import Enum
from io import StringIO
from typing import TypedDict

import pytest
from django.core.management import call_command
from django.db.models import TextChoices
from django.urls import reverse
from pydantic import BaseModel

import backwave_django as backwave
from backwave_django.models import Job, Schedule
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


@pytest.fixture
def report(harness):
    @backwave.job("tests.typed.report", schedulable=True)
    def report(options: Options | None = None, mode: Mode | None = None):
        return options, mode

    return report


def enqueue_json(job_type, *options):
    """Return what the job gets from the command, and the command's notes."""
    out, notes = StringIO(), StringIO()
    arguments = (job_type.wire_name, "--args", json.dumps(PLAIN), *options)
    call_command("backwave_enqueue", *arguments, stdout=out, stderr=notes)
    return backwave.JobHandle(out.getvalue().strip()).wait(1).output, notes.getvalue()


@pytest.mark.parametrize(
    ("calls", "expected"),
    [
        ([], TYPED),
        ([PLAIN], PLAIN),
        ([PLAIN, TYPED], TYPED),
        ([TYPED, PLAIN], PLAIN),
        ([PLAIN, (), (None, None)], PLAIN),
        ([(PLAIN[0], Mode.FAST)], (PLAIN[0], Mode.FAST)),
    ],
)
def test_command_passes_the_form_that_the_code_last_passed(report, calls, expected):
    for call in calls:
        report.enqueue(*call)
    output, notes = enqueue_json(report)
    assert output == expected
    assert ("Options | dict" in notes) is (expected != TYPED)


def test_only_readable_jobs_of_the_code_and_the_current_version_count(report):
    first = report.enqueue(*TYPED).wait(1)
    plain = report.options(unique="one").enqueue(*PLAIN)
    first.rerun(actor="ada")
    Job.objects.filter(pk=report.enqueue(*TYPED).id).update(payload="{")
    enqueue_json(report, "--unique=one")
    assert enqueue_json(report)[0] == PLAIN
    Job.objects.filter(pk=plain.id).update(payload_version=2)
    assert enqueue_json(report)[0] == TYPED


@pytest.mark.cost("slow")
def test_forms_pass_plain_data_and_say_so(report, admin_client, harness):
    url = reverse("admin:backwave_jobtype_run", args=[report.wire_name])
    plain = report.enqueue(*PLAIN)
    assert "Options | dict" in checked_html(admin_client.get(url))
    values = {"argument-options": '{"count": 2}', "argument-mode": "Mode.FAST"}
    assert "mode stays plain" in str(flash_messages(confirm_action(admin_client, url, **values)))
    harness.assert_enqueued(report, {"count": 2}, "fast")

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
