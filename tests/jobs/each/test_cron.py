"""Schedules that give each row a run at each time."""

from datetime import timedelta

import pytest
from django.db.models import CharField, F, Value
from django.db.models.functions import NullIf

import backwave_django as backwave
from backwave_django import operations
from backwave_django.models import Job
from backwave_django.testing import Harness
from tests.support.rows import (
    DAY,
    HOUR,
    START,
    Visit,
    active,
    count_missed,
    deploy,
    list_cancel_reasons,
    read_ledger,
)


@pytest.fixture(autouse=True)
def _utc(settings):
    settings.TIME_ZONE = "UTC"


def add(zone="", **fields):
    return Visit.objects.create(zone=zone, **fields).pk


def test_each_row_runs_in_its_own_zone(harness, note, ran):
    deploy(note, "0 10 * * MON", timezone=F("zone"))
    tokyo, plain, york = add("Asia/Tokyo"), add(), add("America/New_York")
    harness.advance(days=8)
    week = [(tokyo, HOUR), (plain, 10 * HOUR), (york, 15 * HOUR)]
    assert ran == [(pk, START + days * DAY + at) for days in (0, 7) for pk, at in week]


class ZoneField(CharField):
    """Stores ``None`` as an empty string, as django-timezone-field does."""

    def from_db_value(self, value, _expression, _connection):
        return value or None

    def get_prep_value(self, value):
        return value or ""


def test_row_without_a_zone_runs_whether_its_field_is_null_or_empty(harness, note, ran):
    def each():
        return active().annotate(own_zone=NullIf("zone", Value("null"), output_field=ZoneField()))

    deploy(note, "0 10 * * *", each=each, timezone=F("own_zone"))
    rows = [add("null"), add("")]
    harness.advance(days=1)
    assert sorted(ran) == [(pk, START + 10 * HOUR) for pk in rows]


@pytest.mark.parametrize("name", ["zone", "annotated_zone"])
def test_zone_runs_although_its_rows_are_not_those_of_the_projects_day(harness, note, ran, name):
    def each(time):
        return Visit.objects.filter(day=time.date()).annotate(annotated_zone=F("zone"))

    deploy(note, "0 7 * * *", each=each, timezone=F(name))
    tokyo = add("Asia/Tokyo", day=(START + 2 * DAY).date())
    harness.advance(days=3)
    assert ran == [(tokyo, START + 2 * DAY - 2 * HOUR)]


@pytest.mark.usefixtures("small_pages")
def test_reversed_queryset_has_all_its_pages(harness, note, ran):
    deploy(note, "0 7 * * *", each=lambda: active().order_by("step").reverse())
    rows = [add() for _ in range(5)]
    harness.advance(days=1)
    assert sorted(pk for pk, _at in ran) == rows


@pytest.mark.parametrize("timezone", ["UTC", F("zone")])
def test_schedule_that_gains_each_does_not_repeat_its_last_run(harness, note, ran, timezone):
    deploy(backwave.job("rows.all")(lambda: None), "0 2 * * *", each=None)
    pk = add()
    harness.advance(hours=12)
    deploy(note, "0 2 * * *", timezone=timezone)
    harness.advance(days=1)
    assert ran == [(pk, START + DAY + 2 * HOUR)]


def test_schedule_that_gains_zones_does_not_repeat_its_last_run(note, ran):
    with Harness(now=START) as first:
        deploy(note, "0 6 * * MON")
        pk = add("Europe/Berlin")
        first.advance(hours=6)
    with Harness(now=START + 2 * DAY) as second:  # The next walk was due on Monday.
        deploy(note, "0 9 * * MON", timezone=F("zone"))
        second.advance(days=6)
    assert ran == [(pk, START + 6 * HOUR), (pk, START + 7 * DAY + 8 * HOUR)]


def test_harness_may_begin_before_the_schedule_was_resumed(note, ran):
    deploy(note, "0 2 * * *")
    operations.pause_schedule("visits", actor="ada")
    operations.resume_schedule("visits", actor="ada")
    add()
    with Harness(now=START - 1000 * DAY) as harness:
        harness.advance(days=1)
    assert len(ran) == 1


def test_change_of_zone_repeats_no_local_time(harness, note, ran):
    deploy(note, "0 10 * * *", timezone=F("zone"))
    add("Asia/Tokyo")
    harness.advance(hours=2)
    Visit.objects.update(zone="America/New_York")
    harness.advance(hours=40)
    assert [at for _pk, at in ran] == [START + HOUR, START + DAY + 15 * HOUR]


def test_interval_runs_all_rows_of_the_moment(harness, note, ran):
    deploy(note, every="1 hour")
    first = add()
    harness.advance(minutes=90)
    second = add()
    harness.advance(minutes=40)
    assert ran == [(first, START + HOUR), (first, START + 2 * HOUR), (second, START + 2 * HOUR)]


def test_check_gets_the_time_of_the_run_even_after_midnight(harness, note, ran):
    def each(time):
        return Visit.objects.filter(day=time.date())

    deploy(note, "59 23 * * *", each=each, timezone=F("zone"), spread="2 hours")
    for _ in range(5):
        add("America/New_York", day=START.date())
    harness.advance(days=3)
    assert (len(ran), list_cancel_reasons()) == (5, [])


def test_spread_is_stable_and_ends_before_the_next_run(harness, note, ran):
    deploy(note, "30 * * * *", spread="5 hours")
    rows = [add() for _ in range(6)]
    harness.advance(minutes=150)
    for pk in rows:
        first, second = [at for each, at in ran if each == pk][:2]
        assert second - first == HOUR
    assert len({at.minute for _pk, at in ran}) > 2


def test_no_overlap_skips_only_the_row_that_is_busy(harness, ran):
    @backwave.job("rows.slow")
    def slow(visit_id, step, ctx=backwave.context()):
        if step == 2:
            ctx.snooze("slow", timedelta(minutes=90))
        ran.append(step)

    deploy(slow, "0 * * * *", no_overlap=True, fields=["step"])
    add(), add(step=2)
    harness.advance(minutes=170)
    assert (sorted(ran), read_ledger().overlapped, count_missed()) == ([1, 1, 2], 1, 0)


@pytest.mark.parametrize("timezone", ["UTC", F("zone")])
@pytest.mark.parametrize(
    ("options", "runs"), [({}, 2), ({"catch_up": "skip"}, 0), ({"within": "1 hour"}, 0)]
)
def test_outage_gives_one_run_or_a_missed_one(note, ran, options, runs, timezone):
    with Harness(now=START) as first:
        deploy(note, "0 9 * * *", timezone=timezone, **options)
        add(), add()
        first.run_until_idle()
    with Harness(now=START + 5 * DAY) as second:
        second.advance(hours=1)
    assert (len(ran), count_missed()) == (runs, 2 - runs)


def test_row_with_a_bad_zone_fails_once_and_can_be_requeued(harness, note, ran):
    deploy(note, "0 9 * * *", timezone=F("zone"))
    good, bad = add(), add("Mars/Olympus")
    harness.raises = False
    harness.advance(hours=12)
    failed = backwave.JobHandle(Job.objects.get(state="dead_lettered").pk)
    Visit.objects.update(zone="UTC")
    failed.requeue(actor="ada")
    harness.advance(hours=1)
    assert [pk for pk, _at in ran] == [good, bad]


def test_run_now_gives_each_row_a_run_and_keeps_the_planned_one(harness, note, ran):
    deploy(note, "0 9 * * *", timezone=F("zone"))
    add(), add("Europe/Berlin")
    for _ in range(2):
        operations.trigger_schedule("visits", actor="ada")
        harness.run_until_idle()
    assert len(ran) == 4
    harness.advance(hours=12)
    assert len(ran) == 6


def test_manual_walk_is_safe_to_repeat(harness, note):
    deploy(note, "0 9 * * *")
    add()
    harness.run_twice = True
    operations.trigger_schedule("visits", actor="ada")
    harness.run_until_idle()
    assert Job.objects.filter(wire_name="rows.note").count() == 1


def test_harness_runs_only_the_chosen_schedules(harness, note, ran):
    deploy(note, "0 9 * * *")
    add()
    harness.schedules = False
    harness.advance(days=1)
    assert not ran
    harness.schedules = [note]
    harness.advance(hours=10)
    assert ran
