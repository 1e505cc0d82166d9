"""What becomes of the limit and the unique key of a job whose pump is lost."""

import pytest

from backwave_django.models import Job
from backwave_django.store import default_store
from backwave_django.testing import Harness
from tests.support.builders import ACTOR, MINUTE, OTHER_PUMP, T0, claim_request, new_job, succeeded
from tests.support.pumps.any_values import any_job

pytestmark = pytest.mark.django_db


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
        first = any_job.options(unique="one", if_duplicate="allow_after_failure").enqueue(0)
        harness.crash_pump()
        assert (
            any_job.options(unique="one", if_duplicate="allow_after_failure").enqueue(0).id
            == first.id
        )


def test_unique_key_does_not_outlive_its_job():
    # https://github.com/taskforcesh/bullmq/issues/4311
    with Harness() as harness:
        any_job.options(unique="one", if_duplicate="allow_after_failure").enqueue(0)
        harness.crash_pump()
        Job.objects.all()._raw_delete("default")
        second = any_job.options(unique="one", if_duplicate="allow_after_failure").enqueue(0)
        harness.advance(minutes=2)
        assert second.refresh().state == "succeeded"
