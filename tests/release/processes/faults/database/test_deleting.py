"""Jobs that somebody deletes from the database while pumps work with them."""

import pytest

from backwave_django.models import Dependency, Job, Lease, Outcome
from tests.release.processes.app.jobs import noop
from tests.release.processes.faults import jobs
from tests.support.waiting import until


def through_django(job_id):
    Job.objects.filter(id=job_id).delete()


def in_sql(job_id):
    Job.objects.filter(id=job_id)._raw_delete("default")


@pytest.mark.parametrize("delete", [through_django, in_sql])
def test_running_job_that_is_deleted_leaves_no_slot_taken_and_nobody_waiting(
    runner, ledger, assert_healthy, delete
):
    running = jobs.alone.enqueue(str(runner.gate))
    child = noop.options(after=running).enqueue()
    pump = runner.start_pump_and_wait(POOL_SIZE=2)
    until(lambda: ledger.of("start"))
    waiting = jobs.alone.enqueue(str(runner.gate))
    delete(running.id)
    until(lambda: len(ledger.of("start")) == 2, what="the next job under the limit of one starts")
    until(lambda: child.refresh().state == "cancelled")
    runner.open_gate()
    until(lambda: waiting.refresh().state == "succeeded")
    assert_healthy()
    assert runner.stop(pump) == [0]
    assert not Lease.objects.exists()
    assert not Outcome.objects.filter(job_id=running.id).exists()
    assert not Dependency.objects.filter(settled=False).exists()
    assert "ERROR" not in pump.log
