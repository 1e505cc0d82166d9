"""People set jobs back by hand, or save an instance that they read before the job ran."""

import pytest
from django.utils import timezone

from backwave_django.models import Job, Lease, Outcome
from backwave_django.store import default_store
from tests.builders import claim_request
from tests.pumps.any_values import any_job
from tests.pumps.running import RunningNode
from tests.pumps.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)


def test_running_job_that_is_set_back_keeps_its_lease_and_halts_no_pump(caplog):
    edited, other = any_job.enqueue_many([(0,), (0,)])
    default_store().claim(claim_request(limit=1), now=timezone.now())
    Job.objects.update(state="scheduled", run=0)
    with RunningNode():
        until(lambda: other.refresh().state == "succeeded" or "halted" in caplog.text)
    assert "halted" not in caplog.text
    assert (edited.refresh().state, Lease.objects.get().job.run) == ("leased", 1)


def test_ended_job_that_is_overwritten_runs_again_and_halts_no_pump(caplog):
    stale = Job.objects.get(pk=any_job.enqueue(0).id)
    with RunningNode():
        until(Outcome.objects.exists)
        stale.save()
        until(lambda: Outcome.objects.count() == 2 or "halted" in caplog.text)
    assert "halted" not in caplog.text
    assert Job.objects.values_list("state", "run").get() == ("succeeded", 2)
