"""The runs that an operator has started with "Run schedule now"."""

import re
from datetime import UTC, datetime

import pytest

import backwave_django as backwave
from backwave_django import monitor, operations
from backwave_django.models import Job
from backwave_django.testing import Harness
from tests.admin.conftest import checked_html
from tests.support.admin.schedules import url

pytestmark = pytest.mark.django_db


@backwave.job("tests.manual_runs.bill")
def bill(ctx=backwave.context()):
    if ctx.scheduled_for is not None:
        raise backwave.GiveUp


@pytest.fixture
def harness():
    start = datetime(2026, 3, 1, tzinfo=UTC)
    with Harness(now=start, schedules=["billing"]) as opened:
        backwave.save_schedule("billing", "0 3 * * *", job=bill)
        yield opened


def run_by_hand(harness):
    job_id = operations.trigger_schedule("billing", actor="maria").job_id
    harness.advance(minutes=1)
    return str(job_id)


def listed_runs(client):
    """The ID of each run on the schedule's page, and whether it is marked."""
    page = checked_html(client.get(url("change", "billing")))
    assert "No past runs" not in page
    rows = re.findall(r'<th scope="row"><a href="[^"]*/job/([^/]+)/(.*?)</th>', page)
    return [(job_id, "Started by hand" in rest) for job_id, rest in rows]


@pytest.mark.parametrize("count", [4, 31])
def test_page_lists_the_newest_runs_that_were_started_by_hand(admin_client, harness, count):
    ids = [run_by_hand(harness) for _ in range(count)]
    assert listed_runs(admin_client) == [(job_id, True) for job_id in reversed(ids[-30:])]


def test_both_kinds_are_listed_but_only_scheduled_runs_decide_the_state(admin_client, harness):
    first = run_by_hand(harness)
    harness.advance(hours=4)
    last = run_by_hand(harness)
    scheduled = str(Job.objects.get(scheduled_for__isnull=False).pk)
    assert listed_runs(admin_client) == [(last, True), (scheduled, False), (first, True)]
    assert monitor.read_schedule_view("billing", clock=harness.now).status == "failing"
    assert "The last scheduled runs failed." in admin_client.get(url("change", "billing")).text
