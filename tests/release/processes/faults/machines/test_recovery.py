"""Processes that are killed: how soon, and at what cost, their jobs run again."""

import os
import signal
from datetime import timedelta

import pytest
from django.db import connection

from backwave_django import operations
from backwave_django.models import Job, Lease, Outcome, Pump
from backwave_django.monitor import database_clock
from backwave_django.store import default_store
from tests.release.processes.app import jobs as field_jobs
from tests.release.processes.faults import jobs
from tests.release.processes.faults.final_checks import SLACK_SECONDS, TimeBounds
from tests.release.processes.faults.runner import QUICK_TIMINGS
from tests.release.processes.faults.seeding import claim_for_dead_pump
from tests.release.processes.processes import children_of
from tests.support.waiting import until

LEASE = QUICK_TIMINGS["LEASE_DURATION"]
#: Nobody waits for this one: who runs again was recovered in another way.
ENDLESS = {"LEASE_DURATION": 600}


def kinds(handle):
    rows = Outcome.objects.filter(job_id=handle.id).order_by("run")
    return list(rows.values_list("kind", flat=True))


def from_elsewhere():
    """Let the pumps in the registry be those of another host: nobody sees that they are gone."""
    Pump.objects.update(boot_id="another boot of another host")


@pytest.mark.long
def test_a_job_of_another_hosts_dead_process_waits_for_its_lease_and_no_longer(
    runner, ledger, assert_healthy
):
    handle = field_jobs.until.enqueue(str(runner.gate))
    first = runner.start_pump_and_wait()
    until(lambda: ledger.of("start"))
    from_elsewhere()
    first.kill()
    expires_at = Lease.objects.get().expires_at
    second = runner.start_pump_and_wait()
    until(lambda: len(ledger.of("start")) == 2)
    lapsed = Outcome.objects.get(job_id=handle.id)
    assert expires_at <= lapsed.finished_at
    maximum = timedelta(seconds=QUICK_TIMINGS["MAINTENANCE_INTERVAL"] + 2 + SLACK_SECONDS)
    assert lapsed.finished_at <= expires_at + maximum
    runner.open_gate()
    until(lambda: handle.refresh().state == "succeeded")
    assert_healthy()
    assert runner.stop(second) == [0]
    assert kinds(handle) == ["lapsed", "succeeded"]
    assert [entry.run for entry in ledger.of("finish")] == [2]


@pytest.mark.long
def test_jobs_are_recovered_although_the_rows_of_their_pump_are_gone(
    runner, ledger, assert_healthy
):
    handles = field_jobs.until.enqueue_many([(str(runner.gate),)] * 2)
    first = runner.start_pump_and_wait()
    until(lambda: len(ledger.of("start")) == 2)
    from_elsewhere()
    first.kill()
    Pump.objects.all().delete()
    Lease.objects.filter(job_id=handles[0].id).delete()
    operations.purge(now=database_clock())
    second = runner.start_pump_and_wait()
    until(lambda: len(ledger.of("start")) == 4)
    runner.open_gate()
    until(lambda: all(handle.refresh().state == "succeeded" for handle in handles))
    assert_healthy()
    assert runner.stop(second) == [0]
    assert [Job.objects.get(pk=handle.id).spent for handle in handles] == [0, 0]


@pytest.mark.long
def test_a_job_of_the_future_belongs_to_nobody_and_runs_once(runner, ledger, assert_healthy):
    later = field_jobs.noop.options(delay=timedelta(seconds=LEASE + 1)).enqueue()
    first, *others = (runner.start_pump_and_wait() for _ in range(3))
    first.kill()
    until(lambda: later.refresh().state == "succeeded")
    outcome, job = Outcome.objects.get(job_id=later.id), Job.objects.get(pk=later.id)
    assert outcome.started_at is not None
    assert outcome.started_at >= job.due_at
    assert_healthy()
    assert runner.stop(*others) == [0, 0]
    assert [entry.attempt for entry in ledger.of("start") if entry.job_id == later.id] == [1]


@pytest.mark.long
def test_the_only_attempt_survives_a_deploy_and_the_death_of_its_process(
    runner, ledger, assert_healthy
):
    handle = jobs.only_once.enqueue(str(runner.gate))
    first = runner.start_pump_and_wait(SHUTDOWN_TIMEOUT=0.5)
    until(lambda: ledger.of("start"))
    first.terminate()
    assert first.wait() == 4
    job = Job.objects.get(pk=handle.id)
    assert (job.state, job.spent) == ("scheduled", 0)
    second = runner.start_pump_and_wait(**ENDLESS)
    until(lambda: len(ledger.of("start")) == 2)
    second.kill()
    third = runner.start_pump_and_wait(**ENDLESS)
    runner.open_gate()
    until(lambda: handle.refresh().state == "succeeded")
    assert runner.stop(third) == [0]
    assert kinds(handle)[:2] == ["released", "lapsed"]
    assert [entry.attempt for entry in ledger.of("start")] == [1, 1, 1]


def begun_again(ledger, handle):
    """Wait for the second run; return the pids of both, after a look at the order of things."""
    until(lambda: len(ledger.of("start")) == 2, what="the job begins again")
    until(lambda: handle.refresh().state == "succeeded")
    first, again = ledger.of("start")
    (finish,) = ledger.of("finish")
    assert first.at < again.at < finish.at
    assert (first.run, again.run) == (1, 2)
    lost, succeeded = Outcome.objects.filter(job_id=handle.id).order_by("run")
    assert (lost.kind, succeeded.kind) == ("lapsed", "succeeded")
    assert lost.next_due_at == Job.objects.get(pk=handle.id).created_at, "it keeps its place"
    return first.pid, again.pid


@pytest.mark.long
def test_a_killed_job_does_not_wait_for_its_back_off(runner, ledger, assert_healthy):
    handle = jobs.patient.enqueue(str(runner.gate))
    first = runner.start_pump_and_wait(**ENDLESS)
    until(lambda: ledger.of("start"))
    first.kill()
    second = runner.start_pump_and_wait(**ENDLESS)
    assert begun_again(ledger, handle) == (first.pid, second.pid)
    assert_healthy()
    assert runner.stop(second) == [0]


@pytest.mark.long
def test_a_lapsed_job_of_another_host_does_not_wait_any_longer(runner, ledger, assert_healthy):
    handle = jobs.patient.enqueue(str(runner.gate))
    first = runner.start_pump_and_wait()
    until(lambda: ledger.of("start"))
    from_elsewhere()
    first.kill()
    expires_at = Lease.objects.get().expires_at
    second = runner.start_pump_and_wait()
    assert begun_again(ledger, handle) == (first.pid, second.pid)
    assert expires_at <= Outcome.objects.get(job_id=handle.id, kind="lapsed").finished_at
    assert_healthy()
    assert runner.stop(second) == [0]


@pytest.mark.long
def test_a_parent_frees_the_jobs_of_a_dead_child_although_nobody_starts(
    runner, ledger, assert_healthy
):
    handles = jobs.first_waits.enqueue_many([(str(runner.gate),)] * 2)
    parent = runner.start_pump_and_wait("--processes", "2", pumps=2, POOL_SIZE=1, **ENDLESS)
    until(lambda: len(ledger.of("start")) == 2)
    killed, drains = ledger.of("start")
    parent.terminate()  # from here on no child starts, and none looks for dead ones
    until(lambda: Pump.objects.filter(health="draining").count() == 2)
    os.kill(killed.pid, signal.SIGKILL)
    until(lambda: Job.objects.filter(state="scheduled", lost=1).count() == 1)
    assert Lease.objects.get().job_id == drains.job_id
    assert drains.pid in children_of(parent.pid)
    runner.open_gate()
    assert parent.wait() == 5  # a process died during the shutdown
    assert runner.start_pump("--drain").wait() == 0
    assert {handle.refresh().state for handle in handles} == {"succeeded"}
    assert_healthy()
    assert len(ledger.of("finish")) == 2


@pytest.mark.long
def test_a_wrong_guess_about_who_is_dead_is_harmless(runner, ledger, assert_healthy):
    handle = jobs.first_waits.enqueue(str(runner.gate))
    process = runner.start_pump_and_wait(**ENDLESS)
    until(lambda: ledger.of("start"))
    (pump_id,) = Pump.objects.values_list("id", flat=True)
    default_store().expire_dead_pump_leases(pumps=[pump_id], now=database_clock())
    until(lambda: handle.refresh().state == "succeeded")
    assert Outcome.objects.filter(job_id=handle.id).count() == 2
    runner.open_gate()
    until(lambda: len(ledger.of("finish")) == 2)
    until(lambda: process.log.count("lost its lease") == 1)
    assert_healthy()
    assert runner.stop(process) == [0]
    assert kinds(handle) == ["lapsed", "succeeded"]


@pytest.mark.parametrize(
    "count", [600, pytest.param(100_000, marks=pytest.mark.long)], ids=["small", "large"]
)
@pytest.mark.timeout(900)
def test_many_leases_that_lapse_at_once_hold_up_nobody(runner, ledger, assert_healthy, count):
    if connection.vendor == "mysql":
        # Each sweep reads all leases, which is slower there. 1,000 processes have this many slots.
        count = min(count, 20_000)
    jobs.query.options(queue="elsewhere").enqueue_many([()] * count)
    for _ in range(count // 100):
        claim_for_dead_pump("elsewhere", limit=100)
    assert Lease.objects.count() == count
    # A sweep first reads all leases, and its timeout is a fraction of the lease.
    process = runner.start_pump_and_wait(LEASE_DURATION=LEASE + count // 2000)
    fresh = field_jobs.noop.enqueue()
    until(lambda: ledger.of("start"), seconds=15)
    stranded = Lease.objects.filter(queue="elsewhere")
    for left in reversed(range(0, count, 1000)):
        until(lambda left=left: not stranded[left:].exists(), what="more are free again")
    assert Job.objects.filter(queue="elsewhere", state="scheduled").count() == count
    until(lambda: fresh.refresh().state == "succeeded")
    assert_healthy(TimeBounds(lease=LEASE + count / 1000))
    assert runner.stop(process) == [0]
    assert not Lease.objects.exists()
