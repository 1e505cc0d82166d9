"""Processes that die hard, freeze, or lose their connections."""

from collections import Counter
from datetime import UTC, datetime

import pytest
from django.db import connection

from backwave_django.models import Job, Lease, Outcome, Pump
from tests.release.processes.app import jobs
from tests.release.processes.app.ledger import now
from tests.release.processes.faults.pausing import freeze, thaw
from tests.support.factories import JobFactory, ScheduleFactory
from tests.support.variants import long_except

SHORT_LEASE = {"LEASE_DURATION": 2, "HEARTBEAT_INTERVAL": 0.4, "MAINTENANCE_INTERVAL": 0.5}


def kinds(job_id):
    return list(
        Outcome.objects.filter(job_id=job_id).order_by("run").values_list("kind", flat=True)
    )


@pytest.mark.smoke
def test_a_job_of_a_killed_process_runs_again_at_once_on_its_host(runner, ledger):
    handle = jobs.until.enqueue(str(runner.gate))
    first = runner.runpumps(LEASE_DURATION=600)
    runner.until(lambda: ledger.of("start"))
    first.kill()
    runner.open_gate()
    second = runner.runpumps("--drain", LEASE_DURATION=600)
    assert second.wait() == 0
    assert [entry.run for entry in ledger.of("start")] == [1, 2]
    assert kinds(handle.id) == ["lapsed", "succeeded"]
    assert not Lease.objects.exists()


@pytest.mark.parametrize("option", long_except(["--once", "--drain"], "--once"))
def test_a_short_run_after_a_kill_enqueues_due_schedules_and_purges(runner, ledger, option):
    jobs.until.enqueue(str(runner.gate))
    first = runner.runpumps(LEASE_DURATION=600)
    runner.until(lambda: ledger.of("start"))
    first.kill()
    runner.open_gate()
    long_ago = datetime(2020, 1, 1, tzinfo=UTC)
    # A pump leaves the purge to one that has just started.
    Pump.objects.update(started_at=long_ago)
    old = JobFactory.create(state="succeeded", terminal_at=long_ago)
    ScheduleFactory.create(
        wire_name=jobs.noop.wire_name,
        cron="0 0 1 1 *",
        catch_up="coalesce",
        created_at=long_ago,
        cursor=long_ago,
        next_at=long_ago.replace(year=2021),
        owner=None,
    )
    assert runner.runpumps(option, LEASE_DURATION=600).wait() == 0
    run = Job.objects.get(wire_name=jobs.noop.wire_name)
    assert run.state == {"--once": "scheduled", "--drain": "succeeded"}[option]
    assert not Job.objects.filter(pk=old.pk).exists()
    assert not Lease.objects.exists()


def test_a_drain_runs_the_killed_jobs_of_its_last_group_too(runner, ledger):
    handles = jobs.until.options(queue="other").enqueue_many([(str(runner.gate),)])
    first = runner.runpumps(group="other")
    runner.until(lambda: ledger.of("start"))
    first.kill()
    runner.open_gate()
    assert runner.runpumps("--group", "other", "--drain").wait() == 0
    assert kinds(handles[0].id) == ["lapsed", "succeeded"]


@pytest.mark.smoke
def test_a_job_of_a_lost_process_is_inherited_when_its_lease_lapses(runner, ledger):
    handle = jobs.until.enqueue(str(runner.gate))
    first = runner.runpumps(**SHORT_LEASE)
    runner.until(lambda: ledger.of("start"))
    second = runner.runpumps(**SHORT_LEASE)
    runner.until(lambda: "group field" in second.log)
    freeze(first)
    stopped_at = now()
    runner.until(lambda: len(ledger.of("start")) == 2)
    began, again = ledger.of("start")
    assert (began.pid, again.pid) == (first.pid, second.pid)
    # The lease, as long again because its pump was just seen, two sweeps, and a slow machine.
    assert again.at - stopped_at < 2 * 2 + 2 * 0.5 + 10
    runner.open_gate()
    runner.until(lambda: Job.objects.get(pk=handle.id).state == "succeeded")
    thaw(first)
    # The first body ends late. Its outcome is refused, and its pump goes on.
    runner.until(lambda: len(ledger.of("finish")) == 2)
    first.terminate()
    assert first.wait() == 0
    assert handle.refresh().output == second.pid
    assert kinds(handle.id) == ["lapsed", "succeeded"]


@pytest.mark.long
def test_async_jobs_of_a_killed_process_wait_together_again(runner, ledger):
    jobs.await_file.enqueue_many([(str(runner.gate),)] * 150)
    first = runner.runpumps(POOL_SIZE=150)
    runner.until(lambda: len(ledger.of("start")) == 150)
    first.kill()
    second = runner.runpumps("--drain", POOL_SIZE=150)
    runner.until(lambda: len(ledger.of("start")) == 300)
    runner.open_gate()
    assert second.wait() == 0
    assert {entry.pid for entry in ledger.of("finish")} == {second.pid}
    assert Counter(Job.objects.values_list("state", "spent")) == {("succeeded", 0): 150}


@pytest.mark.long
def test_what_had_not_begun_has_spent_nothing(runner, ledger):
    jobs.until.enqueue_many([(str(runner.gate),)] * 6)
    first = runner.runpumps(POOL_SIZE=2)
    runner.until(lambda: len(ledger.of("start")) == 2)
    first.kill()
    runner.open_gate()
    assert runner.runpumps("--drain", POOL_SIZE=2).wait() == 0
    finished = ledger.of("finish")
    assert sorted(entry.run for entry in finished) == [1, 1, 1, 1, 2, 2]
    assert len({entry.job_id for entry in finished}) == 6


@pytest.mark.smoke
def test_a_job_longer_than_its_lease_runs_once(runner, ledger):
    settings = {"LEASE_DURATION": 3, "HEARTBEAT_INTERVAL": 0.3, "MAINTENANCE_INTERVAL": 0.2}
    processes = [runner.runpumps(**settings) for _ in range(2)]
    runner.until(lambda: Pump.objects.count() == 2)
    jobs.sleep.enqueue(9)
    runner.until(lambda: ledger.of("finish"))
    for process in processes:
        process.terminate()
    assert [process.wait() for process in processes] == [0, 0]
    assert len(ledger.of("start")) == 1


def test_a_full_pump_leaves_the_waiting_jobs_to_another(runner, ledger):
    jobs.until.enqueue_many([(str(runner.gate),)] * 5)
    full = runner.runpumps(POOL_SIZE=2)
    runner.until(lambda: len(ledger.of("start")) == 2)
    other = runner.runpumps(POOL_SIZE=4)
    runner.until(lambda: len(ledger.of("start")) == 5)
    assert Counter(entry.pid for entry in ledger.of("start")) == {full.pid: 2, other.pid: 3}
    assert set(Job.objects.values_list("run", flat=True)) == {1}


@pytest.mark.smoke
@pytest.mark.database("postgresql")
def test_connections_that_are_cut_cost_no_outcome(runner, ledger):
    handles = jobs.until.enqueue_many([(str(runner.gate),)] * 4)
    process = runner.runpumps(**SHORT_LEASE)
    runner.until(lambda: len(ledger.of("start")) == 4)
    for _ in range(5):
        runner.until(lambda: cut("backwave:field:%"), what="the pump is connected")
    runner.open_gate()
    runner.until(lambda: cut("backwave:field:%"), what="the pump is connected")
    runner.until(lambda: Job.objects.filter(state="succeeded").count() == 4)
    process.terminate()
    assert process.wait() == 0
    assert len(ledger.of("start")) == 4
    assert all(kinds(handle.id) == ["succeeded"] for handle in handles)


@pytest.mark.database("postgresql")
def test_hints_come_back_after_their_connection_was_cut(runner, ledger):
    process = runner.runpumps(POLL_INTERVAL=600, HEARTBEAT_INTERVAL=19)
    runner.until(lambda: cut("backwave:hints:%"), what="somebody listens")
    runner.until(lambda: sessions("backwave:hints:%"), what="somebody listens again")
    jobs.noop.enqueue()
    runner.until(lambda: ledger.of("start"))
    process.terminate()
    assert process.wait() == 0
    assert process.log.count("lost the connection for wake-up notifications") == 1


@pytest.mark.long
def test_two_claimers_never_take_the_same_job(runner, ledger, number_of_jobs):
    jobs.noop.enqueue_many([()] * number_of_jobs)
    process = runner.runpumps("--processes", "4", "--drain", POOL_SIZE=8)
    assert process.wait(seconds=60 + number_of_jobs / 100) == 0
    runs = Counter(entry.job_id for entry in ledger.of("start"))
    assert len(runs) == number_of_jobs
    assert set(runs.values()) == {1}
    assert Job.objects.filter(state="succeeded").count() == number_of_jobs
    assert len({entry.pid for entry in ledger.entries()}) > 1


def cut(name: str) -> int:
    """Cut the sessions of this name; return how many there were."""
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity "
            "WHERE datname = current_database() AND application_name LIKE %s",
            [name],
        )
        return int(cursor.fetchone()[0])


def sessions(name: str) -> int:
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() "
            "AND application_name LIKE %s AND query LIKE '%%LISTEN%%'",
            [name],
        )
        return int(cursor.fetchone()[0])
