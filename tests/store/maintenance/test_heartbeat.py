"""Heartbeats that meet locks, and words that no database keeps."""

import pytest
from django.db import transaction

from backwave_django.core.lifecycle.leases import Progress, PumpStatus, RenewalStatus
from backwave_django.models import Job, Lease, Pump
from backwave_django.store import PumpStore
from tests.support.builders import (
    ACTOR,
    MINUTE,
    PUMP,
    T0,
    claim_request,
    heartbeat_request,
    new_job,
    pump_info,
)


@pytest.mark.database("postgresql", "mysql")
def test_registry_row_that_an_operator_holds_stops_no_heartbeat(store: PumpStore) -> None:
    store.register(pump_info(), now=T0)
    store.enqueue([new_job(1)])
    (job,) = store.claim(claim_request(), now=T0).jobs
    with transaction.atomic():
        Pump.objects.select_for_update().get(pk=PUMP)
        answer = store.heartbeat(heartbeat_request(job.lease_id), now=T0 + MINUTE)
    assert (answer.registered, answer.renewals[0].health) == (True, RenewalStatus.RENEWED)
    assert Lease.objects.get().expires_at == T0 + 2 * MINUTE
    assert Pump.objects.get().seen_at == T0
    store.heartbeat(heartbeat_request(job.lease_id), now=T0 + MINUTE)
    assert Pump.objects.get().seen_at == T0 + MINUTE


def test_words_that_no_database_keeps_are_cleaned(store: PumpStore) -> None:
    store.register(pump_info(), now=T0)
    store.enqueue([new_job(1)])
    (job,) = store.claim(claim_request(), now=T0).jobs
    said = Progress(lease_id=job.lease_id, done=1, total=None, message="a\0b\ud800" + "x" * 300)
    status = PumpStatus(problem="c\0d")
    store.heartbeat(heartbeat_request(job.lease_id, progress=(said,), status=status), now=T0)
    lease = Lease.objects.get()
    assert (lease.progress_done, lease.progress_total) == (1, None)
    assert lease.progress_message == ("a\\x00b\\ud800" + "x" * 300)[:200]
    assert Pump.objects.get().problem == "c\\x00d"
    store.retire(pump_id=PUMP, problem="e\0f", now=T0)
    assert Pump.objects.get().problem == "e\\x00f"


def test_drain_is_received_with_the_next_beat(store: PumpStore) -> None:
    store.register(pump_info(), now=T0)
    assert not store.heartbeat(heartbeat_request(), now=T0).drain_requested
    assert store.request_drain(PUMP, actor=ACTOR, now=T0)
    assert store.heartbeat(heartbeat_request(), now=T0).drain_requested


@pytest.mark.database("sqlite")
def test_news_on_sqlite_do_not_wait_for_a_job_that_is_writing(store: PumpStore) -> None:
    store.enqueue([new_job(1)])
    (job,) = store.claim(claim_request(), now=T0).jobs
    progress = (Progress(lease_id=job.lease_id, done=1, total=2),)
    with transaction.atomic():
        Job.objects.update(priority=1)
        assert store.heartbeat(heartbeat_request(job.lease_id, renews=False), now=T0).stored
        assert not store.heartbeat(
            heartbeat_request(job.lease_id, progress=progress, renews=False), now=T0
        ).stored
    assert store.heartbeat(
        heartbeat_request(job.lease_id, progress=progress, renews=False), now=T0
    ).stored
