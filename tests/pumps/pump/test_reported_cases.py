"""Bugs that were reported about other job systems in 2026, tried here over virtual time.

``test_faults.py`` has one more, which needs an event loop.
"""

from datetime import datetime, timedelta

import pytest

import backwave_django as backwave
from backwave_django import operations
from backwave_django.core.schedules.rules import Rule
from backwave_django.models import Job
from backwave_django.monitor import alerts
from backwave_django.store import default_store
from backwave_django.testing import Harness
from tests.pumps.any_values import RUNNABLE, any_job
from tests.support import factories as f
from tests.support.builders import ACTOR, MINUTE, OTHER_PUMP, T0, claim_request, new_job, succeeded

pytestmark = pytest.mark.django_db


def next_run(cron: str, zone: str, *, after: str) -> datetime | None:
    instant = datetime.fromisoformat(after)
    return Rule(cron=cron, timezone=zone).timetable(anchor=instant).next_after(instant)


def test_late_end_of_a_lost_job_does_not_free_its_limit_again():
    # https://github.com/rails/solid_queue/pull/761
    store, later = default_store(), T0 + 2 * MINUTE
    store.set_limit("queue:default", number=1, actor=ACTOR, now=T0)
    store.enqueue([new_job(1), new_job(2)])
    (lost,) = store.claim(claim_request(), now=T0).jobs
    store.expire_leases(limit=10, now=later)
    assert len(store.claim(claim_request(pump_id=OTHER_PUMP), now=later).jobs) == 1
    store.report([succeeded(lost, at=later)], now=later)
    assert store.claim(claim_request(), now=later).jobs == ()


def test_duplicates_do_not_pile_up_behind_a_lost_job():
    # https://github.com/rails/solid_queue/issues/804
    with Harness() as harness:
        first = any_job.options(unique="one").enqueue(0)
        harness.crash_pump()
        assert any_job.options(unique="one").enqueue(0).id == first.id


def test_unique_key_does_not_outlive_its_job():
    # https://github.com/taskforcesh/bullmq/issues/4311
    with Harness() as harness:
        any_job.options(unique="one").enqueue(0)
        harness.crash_pump()
        Job.objects.all()._raw_delete("default")
        second = any_job.options(unique="one").enqueue(0)
        harness.advance(minutes=2)
        assert second.refresh().state == "succeeded"


def test_ignored_failure_leaves_no_job_waiting():
    # https://github.com/taskforcesh/bullmq/issues/4332
    with Harness() as harness:
        parents = any_job.options(max_attempts=1).enqueue_many([(0,), (0,)])
        child = any_job.options(after=parents, after_mode="on_any").enqueue(0)
        harness.fail_next(any_job)
        harness.run_until_idle()
        assert child.refresh().state == "succeeded"


def test_misspelled_time_zone_stops_its_own_schedule_only():
    # https://github.com/timgit/pg-boss/pull/864
    with Harness() as harness:
        for name, zone in (("bad", "America/New_Yrok"), ("good", "UTC")):
            f.ScheduleFactory.create(
                name=name, cron="* * * * *", timezone=zone, created_at=harness.now, **RUNNABLE
            )
        harness.advance(minutes=2)
        assert set(Job.objects.values_list("schedule", flat=True)) == {"good"}
        assert ("schedule", "bad") in [alert.about for alert in alerts(clock=harness.now)]


def test_hourly_schedule_runs_in_the_hour_that_comes_twice():
    # https://github.com/celery/celery/issues/10107
    found = next_run("0 * * * *", "America/Los_Angeles", after="2026-11-01 08:00Z")
    assert found == datetime.fromisoformat("2026-11-01 09:00Z")


def test_daily_schedule_keeps_its_day_where_clocks_change_in_odd_ways():
    # https://github.com/celery/celery/pull/10608
    for cron, zone, after, hours in (
        ("50 3 * * *", "Pacific/Chatham", "2026-09-26 03:50+12:45", 23),
        ("50 3 * * *", "Pacific/Chatham", "2026-04-04 03:50+13:45", 25),
        ("0 23 * * *", "Antarctica/Troll", "2026-10-24 23:00+02:00", 26),
    ):
        expected = datetime.fromisoformat(after) + timedelta(hours=hours)
        assert next_run(cron, zone, after=after) == expected


def test_empty_groups_in_a_chain_keep_its_order():
    # https://github.com/celery/celery/pull/10321
    with Harness() as harness:
        empty = backwave.parallel([])
        backwave.chain(any_job.s(0), empty, any_job.s(0), empty).enqueue()
        assert sorted(Job.objects.values_list("state", flat=True)) == ["awaiting", "scheduled"]
        assert harness.run_until_idle() == 2


def test_failed_jobs_with_the_same_key_do_not_abort_a_requeue():
    # https://github.com/tinyhumansai/tinycortex/pull/139
    ids = [f.JobFactory.create(state="dead_lettered", unique_key=key).pk for key in "aab"]
    answers = operations.requeue(ids, actor=ACTOR, now=T0)
    assert sorted(answer.result for answer in answers) == ["conflict", "done", "done"]
