"""Pumps that die while they are stopping."""

import pytest

from backwave_django.core.lifecycle.leases import Progress
from backwave_django.core.lifecycle.retries import RetryPolicies
from backwave_django.models import Pump
from backwave_django.store.maintenance.shutdown_locks import read_shutdown_lock
from backwave_django.store.store import DatabaseStore
from tests.support.builders import (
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
    uid,
)
from tests.support.waiting import until

ONCE = RetryPolicies(at_most_once=frozenset({"shop.pay"}))
SILENT = T0 + 8 * SECOND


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
    return store.release_killed_pump_leases(outage_ended_at=outage_ended_at, now=now).count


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
