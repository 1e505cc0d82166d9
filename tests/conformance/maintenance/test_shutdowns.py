"""Pumps that die while they are stopping."""

import pytest

from backwave_django.core.driver.verdicts import outcome_for_timeout
from backwave_django.core.lifecycle.leases import PUMP_DIED_MESSAGE, Progress
from backwave_django.core.lifecycle.retries import RetryPolicies
from backwave_django.core.limits.keys import (
    NO_LIMIT_KEY,
    DeclaredLimits,
    LimitSpec,
    LimitTable,
    join_keys,
)
from backwave_django.core.limits.rates import Rate
from backwave_django.models import Pump
from backwave_django.store.maintenance import shutdown_locks
from backwave_django.store.maintenance.shutdown_locks import read_shutdown_lock
from backwave_django.store.store import DatabaseStore
from tests.support.builders import (
    ACTOR,
    HOUR,
    MINUTE,
    OTHER_PUMP,
    PUMP,
    SECOND,
    T0,
    claim_request,
    heartbeat_request,
    new_job,
    pump_info,
    schedule_spec,
    uid,
)
from tests.support.waiting import until

ONCE = RetryPolicies(at_most_once=frozenset({"shop.pay"}))
SILENT = T0 + 8 * SECOND
DECLARED = DeclaredLimits(
    LimitTable({"customer:*": LimitSpec(1), "vendor": LimitSpec(rate=Rate.parse("5/second"))})
)


@pytest.fixture(autouse=True)
def _first_heartbeat_gets_the_lock(monkeypatch):
    monkeypatch.setattr(shutdown_locks, "MAX_WAIT_SECONDS", 30)


def begin_to_stop(store, *, at=T0):
    store.register(pump_info(), now=T0)
    (job,) = store.claim(claim_request(retries=ONCE), now=T0).jobs
    progress = (Progress(lease_id=job.lease_id, done=3, total=4),)
    beat = heartbeat_request(job.lease_id, renews=False, is_stopping=True, progress=progress)
    store.heartbeat(beat, now=at)
    return beat


def free_lock(store):
    store.close()
    if isinstance(store, DatabaseStore):
        until(lambda: read_shutdown_lock(store, PUMP).is_free)


def release(store, *, now=SILENT, outage_ended_at=None):
    return store.release_killed_pump_leases(
        outage_ended_at=outage_ended_at, declared=DECLARED, now=now
    ).count


@pytest.mark.parametrize(("ran_for", "blamed"), [(59 * SECOND, 0), (MINUTE, 1)])
def test_expired_lease_counts_as_a_shutdown_and_earlier_losses_stay(
    store, observe, ran_for, blamed
):
    store.enqueue([new_job(1)])
    store.claim(claim_request(pump_id=OTHER_PUMP), now=T0)
    store.expire_dead_pump_leases(pumps=[OTHER_PUMP], now=T0)
    begin_to_stop(store, at=T0 + ran_for)
    assert store.expire_leases(limit=10, now=T0 + HOUR).count == 1
    assert observe().jobs[uid(1)]["progress"] == '[3, 4, ""]'
    (job,) = store.claim(claim_request(), now=T0 + HOUR).jobs
    assert (job.lost, job.interrupted, job.blamed, job.spent, job.due_at) == (1, 1, blamed, 0, T0)


@pytest.mark.shutdown_locks
def test_leases_end_early_only_after_silence_with_a_free_lock_and_no_outage(store, observe):
    store.enqueue([new_job(1)])
    assert not store.settle(limit=10, now=T0).has_shutdown_locks
    begin_to_stop(store)
    assert store.settle(limit=10, now=T0).has_shutdown_locks
    assert release(store) == 0
    free_lock(store)
    assert release(store, now=SILENT - SECOND) == 0
    assert release(store, outage_ended_at=T0 + SECOND) == 0
    assert release(store, outage_ended_at=T0 - SECOND) == 1
    assert observe().pumps[PUMP]["health"] == "stopped"
    assert not store.settle(limit=10, now=SILENT).has_shutdown_locks
    (job,) = store.claim(claim_request(), now=SILENT).jobs
    assert (job.lost, job.interrupted) == (0, 1)


@pytest.mark.shutdown_locks
def test_next_heartbeat_takes_a_lost_lock_again(store):
    store.enqueue([new_job(1)])
    beat = begin_to_stop(store)
    free_lock(store)
    store.heartbeat(beat, now=T0)
    assert release(store) == 0


@pytest.mark.shutdown_locks
def test_at_most_once_job_waits_for_its_lease(store, observe):
    store.enqueue([new_job(1, wire_name="shop.pay")])
    begin_to_stop(store)
    free_lock(store)
    assert release(store) == 0
    assert store.expire_leases(limit=10, now=T0 + MINUTE).count == 1
    job = observe().jobs[uid(1)]
    assert (job["state"], job["cause"]) == ("dead_lettered", "interrupted")


@pytest.mark.shutdown_locks
@pytest.mark.on_databases
@pytest.mark.database("postgresql", "mysql")
def test_free_lock_on_another_server_is_no_evidence_and_is_forgotten_with_the_lease(store):
    store.enqueue([new_job(1)])
    begin_to_stop(store)
    free_lock(store)
    Pump.objects.update(shutdown_lock_server="the former primary")
    assert release(store) == release(store, now=T0 + MINUTE) == 0
    assert not store.settle(limit=10, now=T0 + MINUTE).has_shutdown_locks


def assert_only_job_is_exclusive(store, *, expected):
    store.register(pump_info(), now=T0)
    (job,) = store.claim(claim_request(declared=DECLARED), now=T0).jobs
    store.heartbeat(heartbeat_request(job.lease_id, is_stopping=True), now=T0)
    free_lock(store)
    assert (job.is_exclusive, release(store)) == (expected, int(not expected))


@pytest.mark.shutdown_locks
@pytest.mark.parametrize(
    ("fields", "limited", "expected"),
    [
        ({"unique_key": "order-7"}, None, True),
        ({"limit_key": "customer:7"}, None, True),
        ({"limit_key": join_keys(["vendor", "customer:7"])}, None, True),
        ({"limit_key": "vendor"}, "vendor", True),
        ({}, "queue:default", True),
        ({"limit_key": "vendor"}, None, False),
        ({"limit_key": NO_LIMIT_KEY, "share": "shop"}, None, False),
    ],
)
def test_only_exclusive_jobs_wait_for_their_leases(store, fields, limited, expected):
    store.enqueue([new_job(1, **fields)])
    if limited:
        store.set_limit(limited, number=3, actor=ACTOR, now=T0)
    assert_only_job_is_exclusive(store, expected=expected)


@pytest.mark.shutdown_locks
@pytest.mark.parametrize("no_overlap", [False, True])
def test_run_of_a_schedule_is_exclusive_with_no_overlap(store, no_overlap):
    spec = schedule_spec(no_overlap=no_overlap)
    store.save_schedule(spec, actor=ACTOR, now=T0)
    store.trigger_schedule(spec.name, actor=ACTOR, now=T0)
    assert_only_job_is_exclusive(store, expected=no_overlap)


def test_lease_that_a_stopped_pump_has_left_is_not_taken_for_a_kill(store, observe):
    store.enqueue([new_job(1, wire_name="shop.pay")])
    begin_to_stop(store)
    store.retire(pump_id=PUMP, problem="", now=T0)
    assert store.expire_dead_pump_leases(pumps=[PUMP], now=SILENT).count == 1
    store.retire(pump_id=PUMP, problem=PUMP_DIED_MESSAGE, now=SILENT)
    assert observe().pumps[PUMP]["problem"] == ""
    assert "the worker shut down before" in str(observe().outcomes)


@pytest.mark.parametrize("is_final", [False, True])
def test_timeout_in_a_lease_is_recorded_when_that_expires(store, observe, is_final):
    store.enqueue([new_job(1, unique_key="order-7")])
    (job,) = store.claim(claim_request(), now=T0).jobs
    timeout = outcome_for_timeout(job, after=SECOND, final=is_final, started_at=T0, now=T0)
    store.heartbeat(heartbeat_request(job.lease_id, timeouts=(timeout,)), now=T0)
    assert store.expire_leases(limit=10, now=T0 + HOUR).count == 1
    row = observe().jobs[uid(1)]
    assert (row["state"], row["cause"], row["spent"]) == (timeout.state, timeout.cause, 1)
