"""The cron check-ins of declared schedules."""

from datetime import timedelta

import pytest
from django.utils import timezone

import backwave_django as backwave
from backwave_django.jobs.schedules import schedules
from backwave_django.logs import warn_once
from backwave_django.models import Job
from backwave_django.store import default_store
from backwave_django.store.declared_schedules import sync_schedules
from backwave_django.testing import Harness
from tests.support.pumps.attempts import temporary_job_type
from tests.support.sentry.jobs import TWICE, charge, configure

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def _monitored(init_sentry, settings, monkeypatch):
    monkeypatch.setattr(schedules, "_declared", [])
    configure(settings, MONITOR_SCHEDULES=True)
    init_sentry()


def run_for(**duration):
    sync_schedules(default_store(), now=timezone.now())
    with Harness(raises=False) as harness:
        harness.advance(**duration)


def statuses(inbox):
    return [each["status"] for each in inbox.check_ins]


def test_a_run_is_one_check_in_through_its_retries(inbox):
    def report(ctx: backwave.JobContext = backwave.context()) -> None:
        assert ctx.attempt == 2

    with temporary_job_type(report, retry=TWICE) as job:
        backwave.schedule("0 2 * * *", name="reports.nightly", timezone="Europe/Zurich")(job)
        run_for(hours=24)
    assert statuses(inbox) == ["in_progress", "ok"]
    assert len({each["check_in_id"] for each in inbox.check_ins}) == 1
    assert {each["monitor_slug"] for each in inbox.check_ins} == {"reports-nightly"}
    assert inbox.check_ins[0]["monitor_config"] == {
        "schedule": {"type": "crontab", "value": "0 2 * * *"},
        "timezone": "Europe/Zurich",
    }


def test_a_dead_lettered_run_is_an_error(inbox):
    backwave.add_schedule("hourly", job=charge.s(1), every="1 hour")
    run_for(minutes=90)
    assert statuses(inbox) == ["in_progress", "error"]
    schedule = inbox.check_ins[0]["monitor_config"]["schedule"]
    assert schedule == {"type": "interval", "value": 60, "unit": "minute"}


def snooze_often(ctx: backwave.JobContext = backwave.context()) -> None:
    if ctx.lease_token < 14:
        raise backwave.Snooze(1)


def snooze_forever() -> None:
    raise backwave.Snooze(600)


def give_up() -> None:
    raise backwave.GiveUp("no such report")


def cancel_itself() -> None:
    raise backwave.Cancelled


@pytest.mark.parametrize(
    ("function", "options", "status"),
    [
        (snooze_often, {}, "ok"),
        (snooze_often, {"atomic": True}, "ok"),
        (give_up, {}, "error"),
        (cancel_itself, {}, "error"),
        (lambda: object(), {}, "error"),  # noqa: PLW0108 - a job is a function
    ],
    ids=["snoozes", "atomic", "gives up", "cancels itself", "output refused"],
)
def test_a_run_is_one_check_in_however_its_function_ends(inbox, function, options, status):
    with temporary_job_type(function, **options) as job:
        backwave.add_schedule("hourly", job=job.s(), every="1 hour")
        run_for(minutes=90)
    assert statuses(inbox) == ["in_progress", status]


@pytest.mark.parametrize("has_started", [True, False], ids=["snoozing", "never started"])
@pytest.mark.parametrize("end", ["cancelled", "expired", "quarantined"])
def test_a_run_that_ends_while_it_waits_closes_its_check_in(inbox, end, has_started):
    with temporary_job_type(snooze_forever) as job:
        backwave.add_schedule("daily", job=job.s(), every="1 day")
        sync_schedules(default_store(), now=timezone.now())
        with Harness(raises=False) as harness:
            if not has_started:
                backwave.QueueHandle("default").pause(actor="maria", reason="test")
            harness.advance(days=1, minutes=5)
            if end == "cancelled":
                backwave.JobHandle(Job.objects.get().pk).cancel(actor="maria")
            elif end == "expired":
                Job.objects.update(deadline=timezone.now())
            else:
                Job.objects.update(payload="[]")
            backwave.QueueHandle("default").resume(actor="maria", reason="test")
            harness.advance(minutes=30)
    assert Job.objects.get().terminal_at is not None
    assert statuses(inbox) == ["in_progress", "error"]


def test_a_requeued_run_sends_no_further_check_in(inbox):
    backwave.add_schedule("daily", job=charge.s(1), every="1 day")
    sync_schedules(default_store(), now=timezone.now())
    with Harness(raises=False) as harness:
        harness.advance(days=1, minutes=5)
        backwave.JobHandle(Job.objects.get().pk).requeue(actor="maria")
        harness.advance(minutes=5)
    assert (Job.objects.get().run, statuses(inbox)) == (4, ["in_progress", "error"])


def test_long_and_foreign_names_get_distinct_slugs(inbox):
    for name in ("x" * 60 + "a", "x" * 60 + "b", "отчёт", "счёт"):
        backwave.add_schedule(name, job=charge.s(1), every="1 hour")
    run_for(minutes=90)
    slugs = {each["monitor_slug"] for each in inbox.check_ins}
    assert [0 < len(each) <= 50 and each.isascii() for each in slugs] == [True] * 4


def test_an_interval_that_sentry_cannot_monitor_is_a_warning(inbox, caplog):
    warn_once.cache_clear()
    backwave.add_schedule("often", job=charge.s(1), every=timedelta(seconds=90))
    run_for(minutes=4)
    assert (inbox.check_ins, caplog.text.count("'often' sends no check-ins")) == ([], 1)


def test_saved_schedules_and_plain_jobs_send_none(inbox):
    backwave.save_schedule("of a customer", job=charge.s(1), every="1 hour")
    charge.enqueue(2)
    run_for(minutes=90)
    assert (inbox.check_ins, len(inbox.events)) == ([], 2)


def test_none_are_sent_by_default(inbox, settings):
    configure(settings)
    backwave.add_schedule("hourly", job=charge.s(1), every="1 hour")
    run_for(minutes=90)
    assert (inbox.check_ins, len(inbox.events)) == ([], 1)
