"""What the page of a rare schedule shows after the retention period."""

from datetime import UTC, datetime

import pytest

import backwave_django as backwave
from backwave_django import monitor, operations
from backwave_django.models import Job
from backwave_django.store import default_store
from backwave_django.store.declared_schedules import sync_schedules
from backwave_django.testing import Harness
from tests.support.admin.schedules import url

pytestmark = pytest.mark.django_db


def test_schedule_that_has_recovered_shows_its_success(admin_client):
    part = backwave.job("tests.last_success.part")(lambda: None)

    @backwave.schedule("0 3 1,15 * *", name="billing")
    @backwave.job("tests.last_success.bill")
    def bill(ctx=backwave.context()):
        if ctx.scheduled_for.day == 1:
            raise backwave.GiveUp
        ctx.gather("parts", [part.s()])

    start = datetime(2026, 2, 28, tzinfo=UTC)
    sync_schedules(default_store(), now=start)
    with Harness(now=start, schedules=["billing"], raises=False) as harness:
        harness.advance(days=24)
        list(operations.purge_steps(now=harness.now))
        view = monitor.read_schedule_view("billing", clock=harness.now)
        page = admin_client.get(url("change", "billing")).content.decode()
    assert [run.state for run in view.runs] == ["succeeded", "dead_lettered"]
    assert view.status == "active"
    assert str(view.runs[0].id) in page
    assert Job.objects.count() == 2
