"""Real pumps walk the rows, and check them before each kind of job."""

import logging
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import connection
from django.utils import timezone

import backwave_django as backwave
from backwave_django import monitor, operations
from backwave_django.core.groups import PumpStopConditions
from backwave_django.jobs.each import querysets
from backwave_django.jobs.schedules import schedules
from backwave_django.models import AttemptCount, Job
from backwave_django.store import default_store
from backwave_django.store.schedules.walks import Walk, read_schedule
from tests.support.pumps.running import RunningNode
from tests.support.rows import HOUR, Visit, deploy, list_cancel_reasons, read_ledger

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]
REMINDER = {"at": "starts_at", "before": "1 day"}


def book(count):
    soon = timezone.now() + HOUR
    return [Visit.objects.create(starts_at=soon).pk for _ in range(count)]


def drain():
    with RunningNode(stop=PumpStopConditions(when_idle=True), QUEUES=["default"]) as node:
        assert node.join() == 0


def walk_now():
    operations.trigger_schedule("visits", actor="ada")
    drain()


@pytest.mark.parametrize("kind", ["plain", "async", "atomic", "batch"])
def test_job_runs_only_for_the_rows_that_remain(own_schedules, kind):
    ran = []

    async def note_async(visit_id):
        ran.append(visit_id)

    def note(visit_id):
        ran.extend(visit_id if kind == "batch" else [visit_id])

    options = {"atomic": {"atomic": True}, "batch": {"batch": backwave.Batch(10)}}.get(kind, {})
    deploy(
        backwave.job("rows.real", **options)(note_async if kind == "async" else note), **REMINDER
    )
    gone, *kept = book(3)
    operations.pause_job_type("rows.real", actor="ada")
    walk_now()
    Visit.objects.filter(pk=gone).delete()
    operations.resume_job_type("rows.real", actor="ada")
    drain()
    assert (sorted(ran), list_cancel_reasons()) == (kept, ["left"])


def test_idle_walks_leave_no_log_no_statistics_and_no_observer(
    own_schedules, note, caplog, monkeypatch
):
    monkeypatch.setattr("backwave_django.jobs.observers.observers._declared", ())
    monkeypatch.setattr("backwave_django.jobs.observers.observers._matching", {})
    backwave.on_outcome("succeeded")(backwave.job("rows.observer")(lambda _event: None))
    deploy(note, every=1, **REMINDER)
    caplog.set_level(logging.INFO, logger="backwave")
    with RunningNode(stop=PumpStopConditions(max_jobs=1), QUEUES=["default"]) as node:
        node.join()
    assert read_ledger().walked_at is not None
    assert set(Job.objects.values_list("wire_name", flat=True)) == {"backwave.walk.visits"}
    assert ("walk" not in caplog.text, AttemptCount.objects.exists()) == (True, False)


def test_walk_that_fails_raises_an_alert(own_schedules, note):
    def each():
        raise backwave.GiveUp("no rows today")

    deploy(note, each=each, every=1, **REMINDER)
    with RunningNode(stop=PumpStopConditions(max_jobs=1), QUEUES=["default"]) as node:
        node.join()
    alerts = monitor.compute_alerts(clock=monitor.database_clock())
    assert any("cannot walk its rows" in alert.text for alert in alerts)


@pytest.mark.parametrize("options", [REMINDER, {"every": 3600}])
def test_walks_at_the_same_time_enqueue_each_run_once(own_schedules, note, monkeypatch, options):
    monkeypatch.setattr(querysets, "PAGE_SIZE", 5)
    deploy(note, **options | ({"start_at": default_store().clock()} if "every" in options else {}))
    book(60)

    def walk(_number):
        store = default_store()
        try:
            Walk(store, schedules.following_rows()["visits"], read_schedule(store, "visits")).run()
        finally:
            connection.close()

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(walk, range(3)))
    assert Job.objects.count() == read_ledger().enqueued == 60
