"""``outage=True``, as authors and operators meet it."""

import re
from contextlib import suppress
from datetime import timedelta
from html import unescape
from io import StringIO

import pytest
from django.contrib.auth.models import Permission, User
from django.core.management import call_command
from django.urls import reverse

import backwave_django as backwave
from backwave_django import monitor, operations
from backwave_django.monitor.formats import format_instant
from backwave_django.testing import Harness
from tests.admin.conftest import confirm_action
from tests.support.admin.job_list import shown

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


def test_dashboard_and_queues_show_an_outage_before_its_alert(
    vendor, harness, admin_client, client
):
    waiting = vendor.call.enqueue_many([(7,)] * 3)
    harness.run_until_idle()
    vendor.call.options(delay=3600).enqueue(8)
    note = (
        "Jobs with the limit key outages.shop:7 report an outage.",
        f"It began {format_instant(harness.now, now=harness.now)}.",
        "3 jobs with this key are waiting.",
    )
    for name in ("dashboard", "queue"):
        page = admin_client.get(reverse(f"admin:backwave_{name}_changelist")).text
        assert all(sentence in page for sentence in note)
        link = unescape(re.search(r'href="([^"]*limit_key=[^"]*)"', page)[1])
        assert set(shown(admin_client.get(link))) == {job.id for job in waiting}
    assert "</span> outage</span>" in page
    assert alerts(harness) == []
    assert "has met an outage of limit key outages.shop:7" in why(waiting[0])

    user = User.objects.create(username="support", is_staff=True)
    user.user_permissions.add(Permission.objects.get(codename="view_queue"))
    client.force_login(user)
    pages = [
        client.get(reverse(f"admin:backwave_{name}_changelist")).text
        for name in ("dashboard", "queue")
    ]
    assert "hidden from you" in pages[0]
    assert "waiting for an outage to end" in pages[1]
    assert "outages.shop" not in "".join(pages)


def test_dashboard_shows_a_long_outage_once(vendor, harness, admin_client):
    vendor.call.enqueue_many([(7,)] * 9)
    for minutes in (1, 20):
        harness.advance(minutes=minutes)
        rows = admin_client.get(reverse("admin:backwave_dashboard_changelist")).context["alerts"]
        assert [row.code for row in rows if row.code in {"outage", "held"}] == ["outage"]


@pytest.mark.parametrize("signal", [backwave.Snooze, backwave.RetryAfter])
def test_lift_makes_only_the_jobs_due_that_met_the_outage(vendor, harness, signal):
    vendor.error = backwave.Snooze(600)
    others = [vendor.call.enqueue(7), vendor.call.options(delay=600).enqueue(7)]
    harness.run_until_idle()
    vendor.error = signal(600, hold=SHOP, outage=True)
    met = vendor.call.enqueue_many([(7,)] * 3)
    others.append(vendor.call.enqueue(8))
    harness.run_until_idle()
    vendor.error = None
    assert operations.lift_hold("outages.shop:7", actor="maria")
    harness.run_until_idle()
    assert {job.refresh().state for job in met} == {"succeeded"}
    assert {job.refresh().record.due_at for job in others} == {harness.now + timedelta(minutes=10)}


def test_outage_goes_on_after_a_lift_that_came_too_early(vendor, harness):
    began_at = harness.now
    vendor.error = backwave.Snooze(3600, hold=SHOP, outage=True)
    vendor.call.enqueue(7)
    harness.advance(minutes=30)
    operations.lift_hold("outages.shop:7", actor="maria")
    vendor.call.enqueue(7)
    harness.run_until_idle()
    (alert,) = alerts(harness)
    assert f"It began {format_instant(began_at, now=harness.now)}." in alert.text


def test_lift_wakes_all_jobs_of_a_shared_call(harness):
    search = backwave.Limit("outages.search", 1)
    errors = [backwave.Snooze(600, hold=search, outage=True)]

    @backwave.job("outages.index", batch=backwave.Batch(10), limit=search)
    def index(ids: list[int]) -> None:
        if errors:
            raise errors.pop()

    handles = index.enqueue_many([([number],) for number in range(3)])
    harness.run_until_idle()
    operations.lift_hold(search.key, actor="maria")
    harness.run_until_idle()
    assert {job.refresh().state for job in handles} == {"succeeded"}
