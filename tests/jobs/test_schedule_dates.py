"""The start and end of schedules, as a project's own tests see them."""

from datetime import UTC, date, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

import backwave_django as backwave
from backwave_django import monitor
from backwave_django.jobs.schedules import schedules
from backwave_django.models import Schedule
from backwave_django.store import default_store
from backwave_django.store.declared_schedules import sync_schedules
from backwave_django.testing import Harness

pytestmark = pytest.mark.django_db

ZURICH = ZoneInfo("Europe/Zurich")
NOW = datetime(2027, 10, 1, tzinfo=UTC)
runs = []


@backwave.job("tests.dates.note")
def note(ctx=backwave.context()):
    runs.append(f"{ctx.scheduled_for.astimezone(ZURICH):%a %m-%d %H:%M}")


@pytest.fixture
def harness(monkeypatch):
    monkeypatch.setattr(schedules, "_declared", [])
    runs.clear()
    with Harness(now=NOW) as harness:
        yield harness


def decorate(name, cron=None, *, job, **options):
    backwave.schedule(cron, name=name, **options)(job)


@pytest.mark.parametrize("create", [decorate, backwave.add_schedule, backwave.save_schedule])
def test_every_other_friday_keeps_its_time_when_the_clocks_change(harness, create):
    start = datetime(2027, 10, 22, tzinfo=ZURICH)
    create("pay", every=timedelta(weeks=2), start_at=start, end_at=date(2027, 11, 19), job=note)
    sync_schedules(default_store(), now=NOW)
    harness.advance(days=90)
    assert runs == ["Fri 10-22 00:00", "Fri 11-05 00:00", "Fri 11-19 00:00"]
    assert monitor.read_schedule_view("pay", clock=harness.now).status == "ended"
    assert "schedule" not in {alert["code"] for alert in backwave.status()["alerts"]}


@pytest.mark.parametrize(
    ("start", "end"),
    [
        (date(2027, 10, 5), date(2027, 10, 6)),
        (" 2027-10-05", "2027-10-06 "),
        ("2027-10-05 09:00", "2027-10-06T09:00"),
        ("2027-10-05T07:00Z", "2027-10-07 08:59+02:00"),
        (datetime(2027, 10, 4, 7, 0, 0, 1, tzinfo=UTC), datetime(2027, 10, 6, 7, tzinfo=UTC)),
    ],
)
def test_cron_runs_from_its_start_to_its_end_inclusive(harness, start, end):
    backwave.save_schedule("a", "0 9 * * *", timezone=ZURICH, start_at=start, end_at=end, job=note)
    harness.advance(days=10)
    assert runs == ["Tue 10-05 09:00", "Wed 10-06 09:00"]


def test_start_in_the_past_sets_the_rhythm_and_catches_nothing_up(harness):
    start = "2020-01-01 00:20Z"
    backwave.save_schedule("a", every="1 hour", start_at=start, catch_up="coalesce", job=note)
    harness.advance(hours=2)
    assert runs == ["Fri 10-01 02:20", "Fri 10-01 03:20"]


def test_later_end_revives_a_schedule_without_catching_up(harness):
    backwave.save_schedule("a", "0 9 * * *", timezone=ZURICH, end_at="2027-10-01", job=note)
    harness.advance(days=5)
    backwave.save_schedule("a", "0 9 * * *", timezone=ZURICH, end_at="2027-10-06", job=note)
    harness.advance(days=5)
    assert runs == ["Fri 10-01 09:00", "Wed 10-06 09:00"]


def test_new_end_does_not_skip_the_run_that_is_due(harness):
    backwave.save_schedule("a", every="1 hour", end_at="2027-11-01", job=note)
    harness.schedules = False
    harness.advance(minutes=61)
    backwave.save_schedule("a", every="1 hour", end_at="2027-12-01", job=note)
    harness.schedules = True
    assert harness.run_until_idle() == 1


@pytest.mark.parametrize("create", [decorate, backwave.add_schedule, backwave.save_schedule])
def test_run_that_a_short_outage_has_covered_is_made_up_for_by_default(harness, create):
    create("nightly", "0 2 * * *", timezone="UTC", job=note)
    sync_schedules(default_store(), now=NOW)
    harness.schedules = False
    harness.advance(hours=2, minutes=10)
    harness.schedules = True
    harness.advance(hours=1)
    assert runs == ["Fri 10-01 04:00"]


def test_runs_that_were_missed_before_the_end_are_made_up_for_once(harness):
    dates = {"start_at": "2027-10-02 09:00", "end_at": "2027-10-04", "timezone": ZURICH}
    backwave.save_schedule("a", every="1 day", catch_up="coalesce", job=note, **dates)
    harness.schedules = False
    harness.advance(days=9)
    harness.schedules = True
    harness.advance(days=9)
    assert (runs, Schedule.objects.get(name="a").skipped) == (["Mon 10-04 09:00"], 2)


@pytest.mark.parametrize(
    ("dates", "message"),
    [
        ({"start_at": "next Friday"}, "start_at=.*must be a date or a datetime"),
        ({"start_at": ""}, "start_at=.*must be a date or a datetime"),
        ({"end_at": timedelta(days=3)}, "end_at=.*must be a date or a datetime"),
        ({"end_at": date.max}, "end_at=.*for no limit, leave it out"),
        ({"start_at": "2027-10-05", "end_at": "2027-10-04"}, "must not be before the start"),
        ({"start_at": "2027-10-05", "end_at": "2027-10-06"}, "would never run"),
    ],
)
def test_invalid_dates_are_refused(harness, dates, message):
    with pytest.raises(backwave.InvalidOption, match=message):
        backwave.save_schedule("a", "0 9 * * MON", job=note, **dates)
    assert not Schedule.objects.filter(name="a").exists()


@pytest.mark.parametrize("create", [backwave.add_schedule, backwave.save_schedule])
@pytest.mark.parametrize(("age", "count"), [(0, 1), (0.01, 1), (290, 1), (301, 0)])
def test_start_that_has_only_just_passed_is_the_first_run(harness, create, age, count):
    create("a", every="1 week", start_at=NOW - timedelta(seconds=age), job=note)
    sync_schedules(default_store(), now=NOW)
    assert (harness.advance(days=6), Schedule.objects.get(name="a").skipped) == (count, 0)


def test_start_that_is_moved_to_now_runs_once(harness):
    backwave.save_schedule("a", every="1 week", job=note)
    for every in ("1 week", "1 week", "2 weeks"):
        backwave.save_schedule("a", every=every, start_at=NOW, job=note)
        harness.advance(minutes=1)
    assert runs == ["Fri 10-01 02:00"]


def test_recent_start_of_a_short_interval_makes_up_for_nothing(harness):
    backwave.save_schedule("a", every=60, start_at=NOW - timedelta(seconds=150), job=note)
    assert (harness.run_until_idle(), Schedule.objects.get(name="a").skipped) == (0, 0)


@pytest.mark.parametrize(
    ("end", "never_runs"), [("2026-12-31", True), ("2027-10-20", True), ("2027-11-01", False)]
)
def test_schedule_that_will_never_run_is_reported(harness, caplog, end, never_runs):
    backwave.save_schedule("saved", "0 9 1 11 *", end_at=end, job=note)
    assert ("no run is left before its end" in caplog.text) is never_runs
    backwave.add_schedule("declared", "0 9 1 11 *", end_at=end, job=note)
    details = {row.name: row.detail for row in sync_schedules(default_store(), now=NOW)}
    assert (details["declared"] == "no run is left before its end") is never_runs


def test_ending_a_saved_schedule_is_not_reported(harness, caplog):
    backwave.save_schedule("a", "0 9 * * *", job=note)
    for _ in range(2):
        harness.advance(days=1)
        backwave.save_schedule("a", "0 9 * * *", end_at=NOW + timedelta(days=1), job=note)
    assert (len(runs), "no run is left" in caplog.text) == (1, False)


def test_saving_again_before_the_last_run_is_not_reported(harness, caplog):
    for _ in range(2):
        backwave.save_schedule("a", every="1 week", end_at=NOW + timedelta(days=8), job=note)
        harness.advance(days=5)
    assert (len(runs), "no run is left" in caplog.text) == (1, False)


@pytest.mark.parametrize(("every", "age"), [("1 week", 1), ("2 weeks", 2)])
def test_second_save_before_the_first_run_keeps_that_run(harness, caplog, every, age):
    backwave.save_schedule("a", every="1 week", start_at=NOW - timedelta(seconds=2), job=note)
    backwave.save_schedule("a", every=every, start_at=NOW - timedelta(seconds=age), job=note)
    assert "missed" not in {alert["code"] for alert in backwave.status()["alerts"]}
    assert (harness.advance(days=6), Schedule.objects.get(name="a").skipped) == (1, 0)
    assert "skipped its run" not in caplog.text
