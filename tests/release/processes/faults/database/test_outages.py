"""A PostgreSQL that stops, hangs, or only lets itself be read, under pumps at work."""

import os
import signal
import subprocess
import sys
from datetime import timedelta
from functools import partial

import pytest
from django.db import connection

from backwave_django.models import Job, Outcome, Pump
from backwave_django.monitor import database_clock
from tests.release.processes.app import jobs as field_jobs
from tests.release.processes.app.ledger import now
from tests.release.processes.faults import jobs
from tests.release.processes.faults.pausing import sleep_for
from tests.release.processes.faults.runner import QUICK_TIMINGS, count_lines, cpu_seconds
from tests.release.processes.faults.seeding import (
    claim_for_dead_pump,
    count_scheduled_jobs,
    schedule_every_second,
)
from tests.release.processes.faults.servers import (
    JOB_SESSIONS,
    hold_locks,
    kill_sessions,
    read_only_database,
)
from tests.release.processes.processes import Process
from tests.support.waiting import until

LEASE = QUICK_TIMINGS["LEASE_DURATION"]


def _degraded(process: Process, times: int) -> bool:
    return process.log.count("database call failed") >= times


def _pumps_failing(process: Process) -> int:
    log = process.log
    return log.count("database call failed") - log.count("database recovered")


@pytest.mark.smoke
def test_a_restart_under_a_busy_pump_loses_nothing(runner, ledger, assert_healthy, own_server):
    jobs.work.enqueue_many([(0.02,)] * 150)
    process = runner.start_pump_and_wait(POOL_SIZE=8)
    until(lambda: len(ledger.of("finish")) >= 16)
    own_server.stop()
    own_server.start()
    until(lambda: Job.objects.filter(state="succeeded").count() == 150)
    assert_healthy()
    assert runner.stop(process) == [0]
    # Bodies that lost their own connection have failed; nobody's outcome was lost.
    assert {kind for (kind,) in Outcome.objects.values_list("kind")} <= {"succeeded", "failed"}


@pytest.mark.parametrize("way", ["stopped", "hanging"])
@pytest.mark.long
def test_no_lease_of_a_healthy_pump_is_taken_after_an_outage_longer_than_it(
    runner, ledger, assert_healthy, own_server, way
):
    field_jobs.until.enqueue_many([(str(runner.gate),)] * 4)
    processes = [runner.start_pump_and_wait(pumps=2, PUMPS=2, POOL_SIZE=1) for _ in range(2)]
    until(lambda: len(ledger.of("start")) == 4)
    if way == "stopped":
        own_server.stop("immediate")
    else:
        own_server.suspend()
    # Everybody finds out by himself, however silent the server is.
    until(lambda: all(_pumps_failing(process) == 2 for process in processes))
    sleep_for(LEASE + 1)
    if way == "stopped":
        own_server.start()
    else:
        own_server.resume()
    until(lambda: all(_pumps_failing(process) == 0 for process in processes))
    swept_at = now()
    until(lambda: now() - swept_at > 2 * QUICK_TIMINGS["MAINTENANCE_INTERVAL"])
    runner.open_gate()
    until(lambda: Job.objects.filter(state="succeeded").count() == 4)
    assert_healthy()
    assert runner.stop(*processes) == [0, 0]
    assert [entry.attempt for entry in ledger.of("finish")] == [1] * 4
    assert not Outcome.objects.exclude(kind="succeeded").exists()


@pytest.mark.long
def test_outcomes_wait_for_the_database_in_silence(runner, ledger, assert_healthy, own_server):
    field_jobs.until.enqueue_many([(str(runner.gate),)] * 4)
    later = field_jobs.noop.options(priority=-1).enqueue_many([()] * 3)
    process = runner.start_pump_and_wait()
    until(lambda: len(ledger.of("start")) == 4)
    own_server.stop("immediate")
    runner.open_gate()
    until(lambda: len(ledger.of("finish")) == 4)
    lines, used, began = count_lines(process.log_path), cpu_seconds(process), now()
    sleep_for(3)
    spent = now() - began
    assert count_lines(process.log_path) - lines <= 2 * spent + 5
    assert cpu_seconds(process) - used < 0.2 * spent
    own_server.start()
    until(lambda: Job.objects.filter(state="succeeded").count() == 4 + len(later))
    assert_healthy()
    assert runner.stop(process) == [0]
    assert {entry.attempt for entry in ledger.entries()} == {1}


def test_sessions_that_are_read_only_are_given_up(runner, ledger, assert_healthy, own_server):
    handle = field_jobs.until.enqueue(str(runner.gate))
    process = runner.start_pump_and_wait()
    until(lambda: ledger.of("start"))
    with read_only_database(own_server.name):
        queued = field_jobs.noop.enqueue()
        until(lambda: "database call failed" in process.log)
        lines, used, began = count_lines(process.log_path), cpu_seconds(process), now()
        sleep_for(LEASE + 1)
        spent = now() - began
        # A standby is asked again patiently.
        assert count_lines(process.log_path) - lines <= 2 * spent
        assert cpu_seconds(process) - used < 0.2 * spent
        assert queued.refresh().state == "scheduled"
    until(lambda: "database recovered" in process.log)
    runner.open_gate()
    until(lambda: Job.objects.filter(state="succeeded").count() == 2)
    assert_healthy()
    assert runner.stop(process) == [0]
    assert list(Outcome.objects.filter(job_id=handle.id).values_list("kind", "attempt")) == [
        ("succeeded", 1)
    ]


@pytest.mark.long
def test_djangos_pool_gives_up_sessions_that_are_read_only(
    runner, ledger, assert_healthy, own_server
):
    pool = {"OPTIONS": {"pool": {"min_size": 1, "max_size": 1, "timeout": 20}}}
    first = jobs.write_when.enqueue("first", str(runner.gate))
    process = runner.start_pump_and_wait(database=pool, environ={"PGAPPNAME": JOB_SESSIONS})
    until(lambda: ledger.of("start"))
    with read_only_database(own_server.name):
        kill_sessions(JOB_SESSIONS)  # the pool's, too
        runner.open_gate()
        until(lambda: ledger.of("finish"))
    second = jobs.write_when.enqueue("second", str(runner.gate))
    until(lambda: first.refresh().state == second.refresh().state == "succeeded")
    assert_healthy()
    assert runner.stop(process) == [0]


@pytest.mark.long
@pytest.mark.parametrize("purges", [False, True], ids=["small", "large"])
def test_every_duty_goes_on_after_the_tables_were_locked(
    runner, ledger, assert_healthy, own_server, purges
):
    own_server.set(idle_in_transaction_session_timeout="1s", statement_timeout="300ms")
    connection.cursor().execute("SET statement_timeout = 0")  # The test's own queries may wait.
    schedule_every_second()
    process = runner.start_pump_and_wait()
    for spell in range(1, 4):
        with hold_locks(own_server.url, "LOCK TABLE backwave_job IN ACCESS EXCLUSIVE MODE"):
            until(partial(_degraded, process, spell))
        until(lambda: _pumps_failing(process) == 0)
    made, seen_at = count_scheduled_jobs(), Pump.objects.get().seen_at
    until(lambda: count_scheduled_jobs() > made, what="schedules go on")
    until(lambda: Pump.objects.get().seen_at > seen_at, what="heartbeats go on")
    lost = jobs.query.options(queue="elsewhere").enqueue_many([()] * 3)
    claim_for_dead_pump("elsewhere", limit=3)
    until(lambda: Outcome.objects.filter(kind="lapsed").count() == 3, what="sweeps go on")
    assert {handle.refresh().state for handle in lost} == {"scheduled"}
    if purges:
        old = Job.objects.filter(state="succeeded")[:1].get()
        Job.objects.filter(id=old.id).update(terminal_at=database_clock() - timedelta(days=60))
        until(lambda: not Job.objects.filter(id=old.id).exists(), seconds=90)
    assert_healthy()
    assert runner.stop(process) == [0]


@pytest.mark.long
def test_a_shutdown_under_a_hanging_server_is_in_time_and_names_the_jobs(
    runner, ledger, own_server, is_on_pool
):
    running = field_jobs.stubborn.enqueue()
    ended = field_jobs.until.enqueue(str(runner.gate))
    process = runner.start_pump_and_wait(
        LEASE_DURATION=30, HEARTBEAT_INTERVAL=10, SHUTDOWN_TIMEOUT=2
    )
    until(lambda: len(ledger.of("start")) == 2)
    own_server.suspend()
    try:
        runner.open_gate()
        until(lambda: ledger.of("finish"))
        process.terminate()
        assert process.wait(seconds=2 + 5) == 4
    finally:
        own_server.resume()
    lines = [e for e in process.log.splitlines() if "they will run again" in e]
    # If the pool has killed the running job in time, both jobs are merely unrecorded.
    cut_off, unrecorded = (lines[0], lines[-1]) if is_on_pool else lines
    assert str(running.id) in cut_off
    assert str(ended.id) in unrecorded


@pytest.mark.long
def test_a_process_is_replaced_however_long_the_outage_lasts(runner, own_server):
    parent = runner.start_pump_and_wait("--processes", "2", "--max-memory", "9GB", pumps=2)
    pid = Pump.objects.first().pid
    own_server.stop()
    os.kill(pid, signal.SIGKILL)
    until(lambda: "cannot start without the database, retrying" in parent.log)
    own_server.start()
    until(lambda: Pump.objects.count() == 3)
    assert runner.stop(parent) == [0]


@pytest.mark.long
@pytest.mark.database("postgresql", "mysql")
@pytest.mark.not_on_pool("starts no worker")
def test_the_health_view_answers_while_the_database_is_silent(runner, proxy):
    script = (
        "from django.test import RequestFactory; from backwave_django import views;"
        "answer = views.health(RequestFactory().get('/')); print(answer.status_code)"
    )
    proxy.hang()
    command = [sys.executable, "-m", "django", "shell", "-v0", "-c", script]
    environ = {**runner.environ, "DATABASE_URL": proxy.url}
    assert subprocess.check_output(command, env=environ, text=True, timeout=60) == "503\n"
