"""``outage=True``, as authors and operators meet it."""

from contextlib import suppress
from datetime import timedelta
from io import StringIO

import pytest
from django.core.management import call_command
from django.urls import reverse

import backwave_django as backwave
from backwave_django import monitor
from backwave_django.monitor.formats import format_instant
from backwave_django.testing import Harness
from tests.admin.conftest import confirm_action

pytestmark = pytest.mark.django_db

SHOP = backwave.Limit("outages.shop:*", 4, by="shop")


class Vendor:
    """Raises ``error`` for each call, while it has one."""

    def __init__(self):
        self.error = backwave.Snooze(60, hold=SHOP, outage=True)
        self.calls = 0

        @backwave.job("outages.call", limit=SHOP)
        def call(shop):
            self.calls += 1
            if self.error:
                raise self.error

        self.call = call


@pytest.fixture
def harness():
    with Harness() as harness:
        yield harness


@pytest.fixture
def vendor(harness):
    return Vendor()


def why(handle):
    call_command("backwave_why", str(handle.id), stdout=(out := StringIO()))
    return " ".join(out.getvalue().split())


def alerts(harness):
    return [each for each in monitor.compute_alerts(clock=harness.now) if each.code == "outage"]


@pytest.mark.parametrize("signal", [backwave.Snooze, backwave.RetryAfter])
def test_vendor_gets_one_call_after_each_hold(vendor, harness, signal):
    vendor.error = signal(60, hold=SHOP, outage=True)
    handles = vendor.call.enqueue_many([(7,)] * 20)
    assert harness.run_until_idle() == 4
    assert harness.advance(minutes=10) == 10
    vendor.error = None
    harness.advance(minutes=1)
    assert {each.refresh().state for each in handles} == {"succeeded"}


@pytest.mark.parametrize(("seconds", "attempts_used"), [(5, 0), (60, 0), (90, 1)])
def test_outage_of_any_task_in_a_group_counts(harness, seconds, attempts_used):
    @backwave.job("outages.tasks", limit=SHOP)
    async def tasks(shop):
        outage = backwave.Snooze(60, hold=SHOP, outage=True)
        raise ExceptionGroup("", [backwave.Snooze(seconds, hold=SHOP), outage])

    handle = tasks.enqueue(7)
    with suppress(ExceptionGroup):  # The harness takes a group for a mistake.
        harness.run_until_idle()
    assert handle.refresh().record.spent == attempts_used
    assert monitor.read_limit_views(["outages.shop:7"], clock=harness.now)["outages.shop:7"].outage


def test_operator_sees_when_the_outage_began_and_ends_it(vendor, harness, admin_client):
    began_at = harness.now
    vendor.call.enqueue(7)
    harness.advance(seconds=30 * 60 + 30)
    waiting = vendor.call.enqueue_many([(7,)] * 5)[-1]
    note = f"An outage began {format_instant(began_at, now=harness.now)}."
    limits_page = reverse("admin:backwave_limit_changelist")
    assert note in admin_client.get(limits_page).content.decode()
    assert " ".join(note.split()) in why(waiting)
    lift = reverse("admin:backwave_limit_lift", args=["outages.shop_3A7"])
    confirm_action(admin_client, lift, reason="the vendor is back")
    assert "outage began" not in admin_client.get(limits_page).content.decode()
    assert (alerts(harness), harness.crash_pump()) == ([], 4)


def test_slow_minute_is_explained(vendor, harness, admin_client):
    vendor.call.options(deadline=harness.now + timedelta(seconds=30)).enqueue(7)
    harness.advance(seconds=61)
    waiting = vendor.call.enqueue_many([(7,)] * 2)[-1]
    assert harness.crash_pump() == 1
    page = admin_client.get(reverse("admin:backwave_limit_changelist")).content.decode()
    with suppress(SystemExit):  # No pump is running.
        call_command("backwave_status", stdout=(status := StringIO()))
    for text in (why(waiting), page, status.getvalue()):
        assert "outages.shop:7 runs one job at a time" in text
        assert "An outage began" in text
    assert "Lift hold" in page


def test_one_alert_names_a_patterns_keys_after_ten_minutes_although_no_job_is_due(vendor, harness):
    vendor.error = backwave.Snooze(3600, hold=SHOP, outage=True)
    vendor.call.enqueue_many([(7,), (8,), (9,)])
    harness.advance(seconds=599)
    assert alerts(harness) == []
    harness.advance(seconds=1)
    (alert,) = alerts(harness)
    assert (alert.severe, alert.about) == (False, ("limit", "outages.shop:*"))
    assert "outages.shop:7" in alert.text
    assert "2 more keys of outages.shop:*" in alert.text


def test_calls_that_hang_for_ten_minutes_are_one_outage(harness):
    @backwave.job("outages.hang", limit=SHOP)
    def hang(shop, ctx=backwave.context()):
        ctx.wait(600)
        raise backwave.Snooze(60, hold=SHOP, outage=True)

    hang.enqueue(7)
    harness.run_until_idle()
    assert alerts(harness) == []
    harness.advance(seconds=60)
    assert [alert.about for alert in alerts(harness)] == [("limit", "outages.shop:*")]


def test_outage_that_ends_within_ten_minutes_raises_no_alert(vendor, harness):
    vendor.error = backwave.Snooze(590, hold=SHOP, outage=True)
    vendor.call.enqueue(7)
    harness.run_until_idle()
    vendor.error = None
    harness.advance(seconds=610)
    assert alerts(harness) == []


def test_long_hold_without_an_outage_raises_no_alert(vendor, harness):
    vendor.error = backwave.Snooze(3600, hold=SHOP)
    vendor.call.enqueue(7)
    harness.advance(minutes=20)
    assert alerts(harness) == []
