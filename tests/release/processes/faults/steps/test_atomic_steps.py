"""What an atomic step writes is stored exactly once, with real workers."""

import pytest
from django.contrib.auth.models import Group

from backwave_django.models import Job
from tests.release.processes.faults.steps import jobs
from tests.support.waiting import until

BOTH_KINDS = pytest.mark.parametrize(
    "job",
    [jobs.sync_booking, pytest.param(jobs.async_booking, marks=pytest.mark.long)],
    ids=["sync", "async"],
)


def assert_booked_once(*, run):
    assert [group.name for group in Group.objects.all()] == [f"run {run}"]
    queued = Job.objects.filter(queue="unserved").values_list("wire_name", flat=True)
    assert sorted(queued) == ["backwave.send_mail", "field.noop"]


@BOTH_KINDS
@pytest.mark.parametrize(("dies", "calls"), [("before the commit", 2), ("after the commit", 1)])
def test_kill_around_the_commit(runner, ledger, job, dies, calls):
    handle = job.enqueue(dies)
    runner.start_pump(LEASE_DURATION=60).wait()
    runner.start_pump(LEASE_DURATION=60)
    until(lambda: handle.refresh().state == "succeeded")
    assert (handle.output, len(ledger.of("book"))) == ("BOOKED", calls)
    assert_booked_once(run=calls)


@pytest.mark.database("postgresql", "mysql")
@pytest.mark.parametrize("gets_response", [False, True])
def test_connection_ends_at_the_commit(runner, ledger, proxy, gets_response):
    proxy.delivers_last_response = gets_response
    runner.start_pump_and_wait(environ={"DATABASE_URL": proxy.url}, LEASE_DURATION=60)
    proxy.drop_response_to("OF-A-STEP")
    handle = jobs.sync_booking.enqueue(None, "of-a-step")
    runner.until(lambda: handle.refresh().state in {"succeeded", "dead_lettered"})
    assert proxy.response_dropped.is_set()
    assert (handle.output, len(ledger.of("book"))) == ("OF-A-STEP", 1)
    assert_booked_once(run=1)


@pytest.mark.long
def test_committed_step_does_not_raise_the_jobs_timeout(runner, ledger):
    handle = jobs.booking_with_a_hanging_callback.enqueue()
    runner.start_pump(LEASE_DURATION=60)
    runner.until(lambda: ledger.of("ended") and handle.refresh().state == "dead_lettered")
    assert (handle.cause, Group.objects.count()) == ("timed_out", 1)
    assert not ledger.of("compensated")
