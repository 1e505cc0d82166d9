"""The guide to schedules that follow rows."""

from datetime import UTC, datetime, timedelta

import pytest
from django.apps.registry import Apps
from django.db import connection, models

from backwave_django.models import Job
from backwave_django.testing import Harness
from tests.release.docs.pages import Guide, manage
from tests.support.rows import DAY, HOUR, START, store_schedules

GUIDE = Guide("write/row-schedules.md")


class Row(models.Model):
    """Serves as the guide's appointment, invoice and shop."""

    email = models.EmailField(default="ada@example.com")
    zone = models.CharField(max_length=40, default="UTC")
    starts_at = models.DateTimeField(null=True)
    next_letter_at = models.DateTimeField(null=True)
    next_letter = models.IntegerField(default=1)
    is_cancelled = models.BooleanField(default=False)
    is_paid = models.BooleanField(default=False)
    is_active = models.BooleanField(default=True)

    class Meta:
        apps = Apps()
        app_label = "guide"

    def __str__(self):
        return self.email


@pytest.fixture
def declare(transactional_db, project):
    """Return a function that runs one of the guide's blocks, and stores its schedule."""

    def declare(block):
        module = project.run(block)
        store_schedules()
        return module

    with connection.schema_editor() as editor:
        editor.create_model(Row)
    project.module("bookings.models", Appointment=Row)
    project.module("billing.models", Invoice=Row)
    project.module("shops.models", Shop=Row)
    yield declare
    with connection.schema_editor() as editor:
        editor.delete_model(Row)


def test_reminder_waits_for_the_morning_and_follows_a_move(declare, mailoutbox):
    declare(GUIDE.block("def remind"))
    with Harness(now=START) as harness:
        Row.objects.create(starts_at=START + DAY + 6 * HOUR)
        harness.advance(hours=7)
        assert len(mailoutbox) == 0
        harness.advance(hours=1)
        assert len(mailoutbox) == 1
        Row.objects.update(starts_at=START + 5 * DAY + 12 * HOUR)
        harness.advance(days=9)
    assert len(mailoutbox) == 2


def test_the_guides_test_passes(declare, project):
    declare(GUIDE.block("def remind"))
    project.run(GUIDE.block("def test_reminder")).test_reminder_comes_a_day_ahead(None)


@pytest.mark.parametrize("outage", [0, 40])
def test_letters_come_in_order_even_after_an_outage(declare, mailoutbox, outage):
    declare(GUIDE.block("def dun"))
    Row.objects.create(next_letter_at=START + 7 * DAY)
    with Harness(now=START + outage * DAY, virtual_now=True) as harness:
        harness.advance(days=60)
    assert [mail.subject for mail in mailoutbox] == [f"Reminder {n}" for n in (1, 2, 3)]


def test_each_shop_is_synced_in_its_own_night(declare, project):
    synced = []
    project.module("shops.supplier", sync=lambda _shop_id: synced.append(harness.now))
    declare(GUIDE.block("def sync"))
    Row.objects.create(zone="Asia/Tokyo")
    with Harness(now=START) as harness:
        harness.advance(days=1)
    (time,) = synced
    assert timedelta(0) <= time - datetime(2027, 3, 1, 17, tzinfo=UTC) < 2 * HOUR


def test_switch_cancels_the_old_jobs(declare):
    declare(GUIDE.block("def remind")).remind.options(delay=DAY).enqueue(1)
    manage(GUIDE.command("backwave_cancel"))
    assert Job.objects.get().state == "cancelled"
