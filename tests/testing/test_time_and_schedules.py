"""The one clock of a harness, and the schedules that a test chooses."""

from datetime import UTC, datetime, timedelta
from io import StringIO

import pytest
from django.contrib.auth.models import Group, User
from django.core.management import call_command
from django.db import IntegrityError, transaction
from django.utils import timezone
from django.utils.timezone import now as imported_now

import backwave_django as backwave
from backwave_django import operations
from backwave_django.jobs.schedules import schedules
from backwave_django.models import Schedule
from backwave_django.store import default_store
from backwave_django.store.declared_schedules import sync_schedules
from backwave_django.testing import Harness

pytestmark = pytest.mark.django_db

PAST = datetime(2025, 3, 1, tzinfo=UTC)
ran = []


@backwave.job("tests.clock.note")
def note(name="plain"):
    ran.append(name)


@backwave.job("tests.clock.other")
def other():
    ran.append("other")


@backwave.job("tests.clock.catches")
def catches(*, guarded):
    Group.objects.create(name="once")
    try:
        (transaction.atomic()(Group.objects.create) if guarded else Group.objects.create)(
            name="once"
        )
    except IntegrityError:
        ran.append("caught")


@pytest.fixture
def stored(monkeypatch):
    monkeypatch.setattr(schedules, "_declared", [])
    backwave.add_schedule("often", every=3600, job=note.s("often"))
    backwave.add_schedule("daily", "0 2 * * *", job=note.s("daily"))
    backwave.add_schedule("third", every=timedelta(hours=12), job=other)
    sync_schedules(default_store(), now=default_store().clock())


@pytest.fixture(autouse=True)
def _nothing_ran():
    ran.clear()


def test_commands_count_from_the_virtual_time():
    with Harness() as harness:
        harness.advance(days=1)
        call_command("backwave_pause", "default", "--for", "1h", stdout=StringIO())
        note.enqueue()
        assert harness.advance(minutes=59) == 0
        assert harness.advance(minutes=1) == 1
    assert abs(default_store().clock() - timezone.now()) < timedelta(hours=1)


def test_timezone_now_follows_on_request():
    with Harness(now=PAST):
        assert timezone.now().year > PAST.year
    with Harness(now=PAST, virtual_now=True) as harness:
        harness.advance(days=1)
        joined = User.objects.create(username="ada").date_joined
        assert timezone.now() == imported_now() == joined == PAST + timedelta(days=1)
        with timezone.override("Asia/Tokyo"):
            assert timezone.template_localtime(PAST).hour == 9
    assert timezone.now().year > PAST.year


def test_timezone_now_stays_naive_without_time_zones(settings):
    settings.USE_TZ = False
    with Harness(now=PAST, virtual_now=True):
        assert timezone.now() == PAST.astimezone().replace(tzinfo=None)


@pytest.mark.usefixtures("stored")
@pytest.mark.parametrize(
    ("chosen", "counts"),
    [(True, (24, 1, 2)), (False, (0, 0, 0)), (["daily"], (0, 1, 0)), ([other, "daily"], (0, 1, 2))],
)
def test_chosen_schedules_run_from_a_time_in_the_past(chosen, counts):
    with Harness(now=PAST, schedules=chosen) as harness:
        harness.advance(days=1)
    assert tuple(map(ran.count, ("often", "daily", "other"))) == counts


@pytest.mark.parametrize("age_hours", [0, 5, 23.99, 30, -30])
@pytest.mark.parametrize("now", [None, PAST, datetime(2040, 3, 1, tzinfo=UTC)])
def test_schedules_count_from_the_start_whenever_they_were_stored(monkeypatch, now, age_hours):
    monkeypatch.setattr(schedules, "_declared", [])
    backwave.add_schedule("daily", every="1 day", job=note.s("daily"), catch_up="coalesce")
    backwave.add_schedule("paused", every="1 day", job=other)
    sync_schedules(default_store(), now=timezone.now() - timedelta(hours=age_hours))
    Schedule.objects.filter(name="paused").update(enabled=False)
    with Harness(now=now) as harness:
        operations.resume_schedule("paused", actor=backwave.Actor(name="ada"), now=harness.now)
        assert harness.advance(hours=23, minutes=59) == 0
        assert harness.advance(minutes=1) == 2
    assert not Schedule.objects.exclude(skipped=0, problem="").exists()


@pytest.mark.parametrize("now", [PAST, datetime(2040, 3, 1, tzinfo=UTC)])
def test_jobs_from_before_the_harness_run_on_any_date(now, caplog):
    backwave.chain(note.s("first"), note.s("second")).enqueue()
    note.options(due_at=now + timedelta(days=1)).enqueue("later")
    with Harness(now=now) as harness:
        assert harness.run_until_idle() == 2
        assert harness.advance(days=1) == 1
    assert ran == ["first", "second", "later"]
    assert "open it before the code that enqueues" in caplog.text


@pytest.mark.usefixtures("stored")
@pytest.mark.database("sqlite", "postgresql")  # On MySQL, the count depends on the declared queues.
def test_other_schedules_cost_no_rounds(django_assert_max_num_queries):
    with Harness(schedules=False) as harness, django_assert_max_num_queries(60):
        harness.advance(days=30)


@pytest.mark.usefixtures("stored")
def test_unknown_schedule_is_refused():
    with Harness(schedules=["dayly"]) as harness, pytest.raises(ValueError, match="daily, often"):
        harness.run_until_idle()
    with pytest.raises(TypeError, match="pass a list"):
        Harness(schedules="daily")


@pytest.mark.parametrize("chosen", [note, "digest"], ids=["job type", "name"])
@pytest.mark.parametrize("has_run", [False, True])
def test_chosen_schedule_may_be_deleted(chosen, has_run):
    with Harness() as harness:
        harness.schedules = [chosen]
        backwave.save_schedule("digest", every=3_600, job=note)
        if has_run:
            assert harness.advance(hours=1) == 1
        backwave.delete_schedule("digest")
        assert harness.advance(days=1) == 0
        harness.schedules = ["digets"]
        backwave.delete_schedule("digets")
        with pytest.raises(ValueError, match="no such schedule"):
            harness.advance(days=1)


@pytest.mark.usefixtures("stored")
def test_job_type_whose_declared_schedule_is_not_stored_is_refused():
    Schedule.objects.all().delete()
    with Harness(schedules=[other]) as harness, pytest.raises(ValueError, match="no such schedule"):
        harness.run_until_idle()


def test_writes_that_a_pump_would_keep_are_not_lost_silently():
    with Harness(raises=False) as harness:
        catches.enqueue(guarded=False)
        with pytest.raises(transaction.TransactionManagementError, match="a pump would keep"):
            harness.run_until_idle()


def test_caught_error_in_its_own_block_keeps_the_writes():
    with Harness() as harness:
        catches.enqueue(guarded=True)
        harness.run_until_idle()
    assert (ran, Group.objects.count()) == (["caught"], 1)


@pytest.mark.parametrize("delta", [90, 90.0, "90s", timedelta(seconds=90)])
def test_advance_takes_any_duration(delta):
    with Harness(now=PAST) as harness:
        harness.advance(delta)
        assert harness.now == PAST + timedelta(seconds=90)


@pytest.mark.parametrize(("days", "warns"), [(0, True), (3, False)])
def test_harness_warns_if_an_earlier_one_has_run_its_schedules_ahead(caplog, days, warns):
    with Harness(now=PAST) as harness:
        backwave.save_schedule("daily", every="1 day", job=note)
        harness.advance(days=3)
    with Harness(now=PAST + timedelta(days=days)) as harness:
        assert harness.advance(days=1) == (0 if warns else 1)
    assert ("an earlier harness has run the schedule 'daily'" in caplog.text) is warns


@pytest.fixture
def slow_schedule(monkeypatch):
    """Return a function that stores a daily schedule, whose jobs each take ``hours``."""

    def store(*, hours):
        @backwave.job("tests.clock.slow")
        def slow(ctx: backwave.JobContext = backwave.context()):
            ctx.remember("start", lambda: ran.append((ctx.scheduled_for.day, timezone.now().day)))
            ctx.snooze("work", timedelta(hours=hours))

        monkeypatch.setattr(schedules, "_declared", [])
        backwave.add_schedule("slow", "0 2 * * *", timezone="UTC", job=slow, no_overlap=True)
        sync_schedules(default_store(), now=PAST)

    return store


def return_just_before_second_run(harness):
    harness.schedules = False
    harness.advance(hours=25, minutes=59)
    harness.schedules = True
    harness.run_until_idle()


@pytest.mark.parametrize(
    ("hours", "days_due_and_started"),
    [(1, [(1, 2), (2, 2), (3, 3), (4, 4), (5, 5)]), (30, [(1, 2), (2, 3), (5, 5)])],
)
def test_first_run_after_downtime_waits_for_the_catch_up(
    slow_schedule, hours, days_due_and_started
):
    slow_schedule(hours=hours)
    with Harness(now=PAST, virtual_now=True) as harness:
        return_just_before_second_run(harness)
        harness.advance(days=3, minutes=2)
    assert ran == days_due_and_started


def test_cancelling_the_catch_up_starts_the_run_that_waits(slow_schedule):
    slow_schedule(hours=30)
    with Harness(now=PAST, virtual_now=True) as harness:
        return_just_before_second_run(harness)
        (catch_up,) = backwave.find_jobs(schedule="slow")
        harness.advance(hours=1)
        catch_up.cancel(actor="ada")
        harness.run_until_idle()
    assert ran == [(1, 2), (2, 2)]
