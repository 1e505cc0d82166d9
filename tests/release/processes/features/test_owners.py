"""Real workers stop and erase an owner's work, also if one of them is killed meanwhile."""

from backwave_django import operations, owned_by
from backwave_django.models import Job, Lease, Outcome
from tests.release.processes.app import jobs


def test_erasure_stops_running_jobs_and_survives_a_killed_worker(runner, ledger):
    with owned_by("acme"):
        jobs.until.enqueue_many([(str(runner.gate),)] * 2)
        worker = runner.runpumps(POOL_SIZE=2)
        runner.until(lambda: len(ledger.of("start")) == 2)
        jobs.noop.enqueue_many([()] * 1_000)
    other = jobs.noop.options(owner="globex").enqueue()

    # The owner's jobs fill every slot.
    operations.erase_owner("acme", actor="ada")
    runner.until(lambda: Lease.objects.filter(cancel_requested=True).count() == 2)
    runner.until(lambda: "has not finished" in operations.owner_status("acme").obstacle)
    worker.kill()
    jobs.noop.options(owner="acme").enqueue()

    runner.runpumps()
    runner.until(lambda: operations.owner_status("acme") == "erased")
    runner.until(lambda: other.refresh().state == "succeeded")
    assert (len(ledger.of("start")), Job.objects.count(), Outcome.objects.count()) == (3, 1, 1)
