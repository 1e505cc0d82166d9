"""Runs the jobs that ``store_old_forms`` has stored, after the steps of the changelog."""

import json
from collections import Counter
from datetime import datetime

from celery import Celery
from celery.result import AsyncResult
from django.core.management import call_command

import backwave_django as backwave
from backwave_django.models import Job, Lease
from backwave_django.testing import Harness
from keeper.old_forms import call_api, describe, fail_once, ship
from keeper.store import VALUE
from keeper.upgrade import DATA, check_nothing_is_lost, load

LIMITS = {
    "function": backwave.Limit("tenant:*", 2, by="tenant"),
    "pattern": backwave.Limit("host:*", 2, by=lambda *_args, **_kwargs: "*"),
    "queue": backwave.Limit("key:queue:video", 2),
}


def declare_jobs_and_tasks():
    for name, limit in LIMITS.items():
        backwave.job(f"old.{name}", limit=limit)(call_api)
    app = Celery("keeper")
    app.config_from_object("django.conf:settings", namespace="CELERY")
    app.set_default()
    app.task(name="old.describe")(describe)
    app.task(name="old.fail_once", bind=True, max_retries=1)(fail_once)
    app.task(name="old.ship")(ship)


def check_limits_hold(harness):
    harness.crash_pump()
    running = Counter(Lease.objects.exclude(limit_key=None).values_list("limit_key", flat=True))
    assert running == {"tenant:7": 1, "host:*": 2, "key:queue:video": 2}, running


def check_typed_task_is_kept(handle, payload):
    assert (handle.refresh().state, handle.cause) == ("quarantined", "undecodable"), handle.cause
    assert "@backwave.job('old.ship')" in handle.history().attempts[-1].failure.message
    assert Job.objects.get(pk=handle.id).payload == payload


def main():
    data = json.loads((DATA / "old_forms" / "1.8.1.json").read_text())
    load(data)
    call_command("migrate", verbosity=0)
    check_nothing_is_lost(data)
    declare_jobs_and_tasks()
    handles = {name: backwave.JobHandle(text) for name, text in data["jobs"].items()}
    typed = handles.pop("typed")
    payload = Job.objects.get(pk=typed.id).payload
    with Harness(now=datetime.fromisoformat(data["at"]), raises=False, schedules=False) as harness:
        check_limits_hold(harness)
        harness.advance(days=2)
    check_typed_task_is_kept(typed, payload)
    assert {handle.refresh().state for handle in handles.values()} == {"succeeded"}
    outputs = {name: handle.output for name, handle in handles.items()}
    outputs |= {name: AsyncResult(str(handles[name].id)).result for name in ("retrying", "waiting")}
    assert outputs == {
        "succeeded": "1 ",
        "retrying": "second attempt",
        "waiting": f"{VALUE!r} Zoë",
        **{f"{name} {number}": 7 for name in LIMITS for number in range(3)},
    }, outputs
