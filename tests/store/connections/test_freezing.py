"""A process that is frozen while it has locked a lease does not keep the job from other pumps."""

from datetime import timedelta
from typing import Any

import pytest
from django.db import Error, connection, transaction

from backwave_django.core.errors import StoreUnavailable
from backwave_django.models import Lease
from backwave_django.store import default_store
from backwave_django.store.maintenance.heartbeat import UPDATE_PUMP_STATUS
from tests.store.conftest import OpenStore
from tests.support.builders import HOUR, T0, claim_request, heartbeat_request, new_job, succeeded
from tests.support.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.database("postgresql"),
    pytest.mark.django_db(transaction=True),
]


def is_locked() -> bool:
    with connection.cursor() as cursor:
        cursor.execute("SELECT xmax::text <> '0' FROM backwave_lease")
        return bool(cursor.fetchone()[0])


@pytest.mark.long
def test_job_is_recovered_from_a_pump_that_is_frozen_in_its_heartbeat(
    open_store: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    if connection.get_database_version() < (17,):
        pytest.skip("needs transaction_timeout")
    frozen, other = open_store(lease_duration=timedelta(seconds=9)), open_store()
    other.enqueue([new_job(1)])
    (job,) = other.claim(claim_request(), now=T0).jobs
    executor: Any = frozen.executor
    run = executor._run_statement

    def freeze(statement: object, parameters: object, *, place: int = 0) -> object:
        if statement is UPDATE_PUMP_STATUS:
            until(is_locked)
            until(lambda: other.expire_leases(limit=1, now=T0 + HOUR).count, seconds=30)
        return run(statement, parameters, place=place)

    monkeypatch.setattr(executor, "_run_statement", freeze)
    with pytest.raises(StoreUnavailable):
        frozen.heartbeat(heartbeat_request(job.lease_id), now=T0)
    assert not Lease.objects.exists()


def test_atomic_job_is_recovered_from_a_process_that_is_frozen_before_the_commit(
    open_store: OpenStore,
) -> None:
    other = open_store()
    other.enqueue([new_job(1)])
    (job,) = other.claim(claim_request(), now=T0).jobs

    @transaction.atomic
    def freeze() -> None:
        default_store().report_in_transaction(succeeded(job), max_wait=timedelta(seconds=2), now=T0)
        until(lambda: other.expire_leases(limit=1, now=T0 + HOUR).count, seconds=20)

    with pytest.raises((Error, StoreUnavailable)):
        freeze()
    connection.close()
    assert not Lease.objects.exists()
