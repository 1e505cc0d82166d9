"""Forms and commands leave JSON as it is for a job that expects plain data."""

import json
from dataclasses import dataclass
from typing import TypedDict

import pytest
from django.core.management import call_command
from django.db.models import TextChoices
from django.urls import reverse

import backwave_django as backwave
from backwave_django.models import Schedule
from tests.admin.conftest import confirm_action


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


@pytest.mark.ci
def test_run_form_takes_the_json_of_a_choice(admin_client, harness):
    @backwave.job("tests.typed.pack", schedulable=True)
    def pack(size: Size): ...

    url = reverse("admin:backwave_jobtype_run", args=[pack.wire_name])
    confirm_action(admin_client, url, **{"argument-size": '"s"'})
    harness.assert_enqueued(pack, "s")


@pytest.mark.ci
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
