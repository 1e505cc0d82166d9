"""The purge keeps the newest success of each live schedule."""

import pytest

from backwave_django.core.lifecycle.retention import Retention
from backwave_django.core.schedules.schedule import decide_schedule_run
from backwave_django.core.store_settings import StoreSettings
from tests.support.builders import (
    ACTOR,
    DAY,
    HOUR,
    SECOND,
    T0,
    claim_request,
    failed,
    schedule_spec,
    succeeded,
)

LATER = T0 + 40 * DAY


def declare(store, *specs):
    store.declare_schedules(specs, owner="shop", only_missing=False, now=T0)


def run(store, end, *, now):
    """Enqueue the runs that are due, end them, and return their IDs."""
    rows = store.load_schedules(after="", limit=100).schedules
    store.enqueue_runs([decide_schedule_run(row, now=now, known=None) for row in rows], now=now)
    jobs = store.claim(claim_request(), now=now).jobs
    store.report([end(job) for job in jobs], now=now)
    assert len(jobs) == len(rows)
    return {job.job_id for job in jobs}


def purge(store, *, now=LATER):
    while store.purge(limit=1, now=now).full:
        pass


def test_only_the_newest_success_stays_until_another_follows(store, observe):
    declare(store, schedule_spec("declared"))
    store.save_schedule(schedule_spec("by hand"), actor=ACTOR, now=T0)
    run(store, succeeded, now=T0 + HOUR)
    newest = run(store, succeeded, now=T0 + 2 * HOUR)
    run(store, failed, now=T0 + 3 * HOUR)
    purge(store)
    assert set(observe().jobs) == newest
    newest = run(store, succeeded, now=LATER + HOUR)
    purge(store, now=LATER + HOUR)
    assert set(observe().jobs) == newest


@pytest.mark.parametrize("kind", ["retired", "deleted", "saved"])
def test_success_of_any_other_schedule_goes(store, observe, kind):
    if kind == "saved":
        store.save_runtime_schedule(schedule_spec(), owner="saved", now=T0)
    else:
        declare(store, schedule_spec())
    run(store, succeeded, now=T0 + HOUR)
    declare(store)
    if kind == "deleted":
        store.delete_schedule("nightly", actor=ACTOR, now=T0 + HOUR)
    purge(store)
    assert not observe().jobs


def test_retention_of_zero_keeps_no_success(make_subject):
    subject = make_subject(StoreSettings(retention=Retention(succeeded=0 * DAY)))
    declare(subject.store, schedule_spec())
    run(subject.store, succeeded, now=T0 + HOUR)
    purge(subject.store, now=T0 + HOUR + SECOND)
    assert not subject.observe().jobs
