"""Jobs in tests that freeze the time with freezegun, whose dates have classes of their own."""

import runpy
import subprocess
import sys
from contextlib import nullcontext
from datetime import UTC, date, datetime, timedelta
from io import StringIO

import pytest
from django.core.management import call_command
from django.utils import timezone
from freezegun import freeze_time

import backwave_django as backwave
from backwave_django.core.lifecycle.checkpoints import StoredCheckpoint
from backwave_django.jobs.payload.typed import scalars
from backwave_django.store.sql.values import StringValueConverter, build_row_factory
from backwave_django.testing import Harness
from tests.support.paths import ROOT

pytestmark = pytest.mark.django_db


@backwave.job("frozen.stamp")
def stamp(given, ctx=backwave.context()):
    today = ctx.remember("today", timezone.localdate)
    ctx.snooze("night", timezone.now() + timedelta(hours=8))
    return given, today, timezone.now()


def test_frozen_dates_are_arguments_answers_and_outputs():
    with freeze_time("2027-01-05 12:00"), Harness(schedules=False) as harness:
        job = stamp.options(due_at=timezone.now()).enqueue([timezone.now(), date(2027, 1, 1)])
        harness.advance(hours=9)
    noon = datetime(2027, 1, 5, 12, tzinfo=UTC)
    assert job.refresh().output == ([noon, date(2027, 1, 1)], date(2027, 1, 5), noon)
    assert type(job.output[1]) is date


@pytest.mark.parametrize("frozen", ["converters", "first row"])
def test_frozen_test_leaves_no_reader_of_rows_that_drops_time_zones(frozen):
    """The store keeps both for the whole process, so later tests use them too."""
    with freeze_time("2027-01-05") if frozen == "converters" else nullcontext():
        converters = StringValueConverter().converters
    with freeze_time("2027-01-05") if frozen == "first row" else nullcontext():
        read = build_row_factory(StoredCheckpoint, StoredCheckpoint._fields, converters)
    row = read((1, "accept", "1", 1, 1, 1, 0, "2027-01-05 12:00:00"))
    assert row.saved_at == datetime(2027, 1, 5, 12, tzinfo=UTC)


def test_virtual_now_moves_on_from_the_frozen_time():
    with freeze_time("2027-01-05"):
        with Harness(virtual_now=True, schedules=False) as harness:
            harness.advance(days=1)
            assert timezone.now() == timezone.datetime(2027, 1, 6, tzinfo=UTC)
            assert stamp.enqueue(None).wait(86_400).output[1] == timezone.localdate(
                datetime(2027, 1, 6, tzinfo=UTC)
            )
        assert timezone.now() == datetime(2027, 1, 5, tzinfo=UTC)


def test_virtual_now_outlasts_a_freeze_inside_the_harness():
    start = datetime(2020, 1, 1, tzinfo=UTC)
    for _ in range(2):
        with Harness(now=start, virtual_now=True, schedules=False):
            with freeze_time("2027-01-05"):
                assert timezone.now() == start
            assert timezone.now() == start
        with freeze_time("2027-01-05"):
            assert timezone.now() == datetime(2027, 1, 5, tzinfo=UTC)


FREEZE_AFTER_STARTUP = """
import sys, django, freezegun
django.setup()
import backwave_django.testing.plugin
loaded = set(sys.modules)
with freezegun.freeze_time("2027-01-05"):
    print(*sorted(name for name in set(sys.modules) - loaded if name.startswith("backwave")))
"""


@pytest.mark.slow
def test_freezing_loads_none_of_our_modules():
    """They would keep the frozen classes in their tables, and so would the libraries they load."""
    command = [sys.executable, "-c", FREEZE_AFTER_STARTUP]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)
    assert result.stdout.split() == []


MOCK_AFTER_FREEZE = f"""{FREEZE_AFTER_STARTUP}
from unittest.mock import create_autospec
from backwave_django import operations
mocked = create_autospec(operations)
print(*[name for name in operations.__all__ if not hasattr(mocked, name)])
"""


@pytest.mark.slow
def test_mock_of_operations_has_all_functions_after_a_frozen_test():
    command = [sys.executable, "-c", MOCK_AFTER_FREEZE]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)
    assert result.stdout.split() == []


def test_command_converts_a_date_that_is_annotated_while_the_time_is_frozen():
    with freeze_time("2027-01-05"), Harness(schedules=False) as harness:

        @backwave.job("frozen.report")
        def report(day: date) -> str:
            return day.isoformat()

        job_id = call_command_for_id("frozen.report", '["2027-01-02"]')
        harness.run_until_idle()
    assert backwave.JobHandle(job_id).refresh().output == "2027-01-02"


def call_command_for_id(wire_name, arguments):
    stdout = StringIO()
    call_command("backwave_enqueue", wire_name, "--args", arguments, stdout=stdout)
    return stdout.getvalue().strip()


def test_fields_for_dates_are_known_if_they_were_first_needed_in_a_frozen_test():
    with freeze_time("2027-01-05"):
        loaded = runpy.run_path(scalars.__file__)
    assert {date, datetime} <= loaded["FIELD_CLASS_BY_TYPE"].keys()
