"""Projects whose only pumps are those of ``runpumps --drain``, each time on a new machine."""

import pytest
from django.core.management import call_command

from backwave_django.models import Job, Lease, Pump, Schedule, SettleQueue
from backwave_django.monitor import database_clock
from tests.release.processes.app import jobs
from tests.release.processes.faults.runner import QUICK_TIMINGS
from tests.release.processes.faults.seeding import count_scheduled_jobs, schedule_every_second
from tests.support.waiting import until


def drain(runner, *options, **settings):
    process = runner.runpumps("--drain", *options, **QUICK_TIMINGS | settings)
    assert process.wait() == 0, process.log
    return process.log


@pytest.mark.parametrize("has_lease", [True, False])
@pytest.mark.long
def test_drain_runs_the_job_of_a_lost_pump(runner, ledger, has_lease):
    handle = jobs.until.enqueue(str(runner.gate))
    first = runner.start_pump_and_wait()
    until(lambda: ledger.of("start"))
    Pump.objects.update(boot_id="another boot of another host")
    first.kill()
    runner.open_gate()
    until(lambda: Lease.objects.get().expires_at < database_clock())
    Pump.objects.all().delete()
    if not has_lease:
        Lease.objects.all().delete()
    drain(runner)
    assert handle.refresh().state == "succeeded"


@pytest.mark.long
def test_drain_waits_for_no_heartbeat_if_the_lost_pump_was_on_its_machine(runner, ledger):
    handle = jobs.until.enqueue(str(runner.gate))
    first = runner.start_pump_and_wait()
    until(lambda: ledger.of("start"))
    first.kill()
    runner.open_gate()
    until(lambda: Lease.objects.get().expires_at < database_clock())
    drain(runner, HEARTBEAT_INTERVAL=600, LEASE_DURATION=3_600)
    assert handle.refresh().state == "succeeded"


def test_drain_runs_a_schedule_that_is_due(runner):
    schedule_every_second()
    until(lambda: Schedule.objects.get().next_at < database_clock())
    drain(runner)
    assert count_scheduled_jobs() >= 1


def test_drain_runs_a_job_whose_parent_has_ended(runner):
    parent = jobs.noop.enqueue()
    child = jobs.noop.options(after=parent).enqueue()
    # As if the parent had ended before the child was committed.
    ended = {"state": "succeeded", "cause": "succeeded", "terminal_at": database_clock()}
    Job.objects.filter(pk=parent.id).update(**ended)
    assert SettleQueue.objects.exists()
    drain(runner)
    assert child.refresh().state == "succeeded"


@pytest.mark.long
def test_drain_runs_all_of_many_jobs_that_wait_for_one(runner):
    parent = jobs.noop.enqueue()
    jobs.noop.options(after=parent).enqueue_many([()] * 1_100)
    assert "next run" not in drain(runner, POOL_SIZE=50, MAINTENANCE_INTERVAL=600)
    assert Job.objects.filter(state="succeeded").count() == 1_101


@pytest.mark.long
@pytest.mark.parametrize("processes", ["1", "2"])
def test_drain_warns_once_of_the_jobs_that_a_rate_holds_back(runner, processes):
    call_command("backwave_limit", "--queue", "default", "--rate", "1/hour")
    jobs.noop.enqueue_many([()] * 3)
    log = drain(runner, "--processes", processes)
    assert Job.objects.filter(state="scheduled").count() == 2
    assert log.count("due jobs in queue default, left for the next run: 2") == 1


def test_drain_warns_of_a_job_that_became_due_after_its_group_had_stopped(runner):
    parent = jobs.until.enqueue(str(runner.gate))
    jobs.noop.options(after=parent, queue="other").enqueue()
    process = runner.runpumps("--drain", "--group", "other", **QUICK_TIMINGS)
    until(Pump.objects.filter(group="other", stopped_at__isnull=False).exists)
    runner.open_gate()
    assert process.wait() == 0
    assert "due jobs in queue other, left for the next run: 1" in process.log
