"""The annotation decides whether JSON stays plain data, whatever the database holds."""

import json
from dataclasses import dataclass
from enum import Enum
from io import StringIO
from typing import TypedDict

import pytest
from django.core.management import CommandError, call_command
from django.db.models import TextChoices
from django.urls import reverse
from pydantic import BaseModel

import backwave_django as backwave
from backwave_django.jobs.payload.codec import encode_call
from backwave_django.models import Schedule
from tests.admin.conftest import confirm_action
from tests.support.admin.forms import Form
from tests.support.factories import ScheduleFactory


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
        (Size | str, ""),
        (set[Size], ["s"]),
        (list[Size | str] | None, ["s", "discontinued"]),
        (Options | PlainOptions, {"count": 1, "note": "urgent"}),
    ],
)
def test_command_passes_choices_and_typed_dicts_unchanged(annotation, value, harness):
    @backwave.job("tests.typed.take")
    def take(argument: annotation): ...

    call_command("backwave_enqueue", take.wire_name, "--args", json.dumps([value]))
    harness.assert_enqueued(take, value)


@pytest.mark.slow
def test_run_form_takes_the_json_of_a_choice(admin_client, harness):
    @backwave.job("tests.typed.pack", schedulable=True)
    def pack(size: Size): ...

    url = reverse("admin:backwave_jobtype_run", args=[pack.wire_name])
    confirm_action(admin_client, url, **{"argument-size": '"s"'})
    harness.assert_enqueued(pack, "s")


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [{"options": {"count": 2}}, [{"count": 2}]])
def test_edited_schedule_keeps_its_dict(arguments, admin_client, harness):
    @backwave.job("tests.typed.rebuild", schedulable=True)
    def rebuild(options: Options | dict):
        return Options(**options).count

    harness.schedules = True
    values = {"name": "nightly", "wire_name": rebuild.wire_name, "arguments": '[{"count": 1}]'}
    values |= {"every": "60", "timezone": "UTC", "catch_up": "skip"}
    confirm_action(admin_client, reverse("admin:backwave_schedule_add"), **values)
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


def enqueue_json(job_type, *options, given=PLAIN):
    """Return what the job gets from the command, and the command's notes."""
    out, notes = StringIO(), StringIO()
    arguments = (job_type.wire_name, "--args", json.dumps(given), *options)
    call_command("backwave_enqueue", *arguments, stdout=out, stderr=notes)
    return backwave.JobHandle(out.getvalue().strip()).wait(1).output, notes.getvalue()


def test_earlier_jobs_do_not_change_the_value(report):
    assert enqueue_json(report) == (TYPED, "")
    report.enqueue(*PLAIN).wait(1)
    assert enqueue_json(report) == (TYPED, "")
    with pytest.raises(CommandError, match="not a valid Mode"):
        enqueue_json(report, given={"mode": "fsat"})


@pytest.mark.slow
def test_only_the_edited_argument_of_a_schedule_is_converted(admin_client):
    @backwave.job("tests.typed.nightly", schedulable=True)
    def nightly(old: Options, pair, blob: bytes, new: Options): ...

    kept = {"old": {"count": 1}, "pair": (1, 2), "blob": b"\x00"}
    payload = encode_call((), kept | {"new": {"count": 2}})
    row = ScheduleFactory.create(wire_name=nightly.wire_name, payload=payload)
    form = Form(admin_client, reverse("admin:backwave_schedule_edit", args=[row.pk]))
    form.send(arguments=form.values["arguments"][0].replace('"count": 2', '"count": 3'))
    assert nightly.decode(Schedule.objects.get().payload, 1).kwargs == kept | {"new": Options(3)}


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
