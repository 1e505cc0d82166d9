"""A platform kills a worker before its shutdown is over.

The leases are longer than a test's patience, unless the test is about waiting for them.
"""

import json
import os
import signal
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from django.db import connection
from django.db.models import F

from backwave_django.models import FailureGroup, Job, Outcome, Pump
from testproject.devpgbouncer import PgBouncer
from tests.release.processes.app import jobs
from tests.release.processes.containers import kill_container, stop_container
from tests.release.processes.faults.pausing import sleep_for
from tests.release.processes.faults.servers import fetch
from tests.release.processes.processes import await_death
from tests.support.web_servers import answers, free_port

SETTINGS = {
    "LEASE_DURATION": 600,
    "HEARTBEAT_INTERVAL": 200,
    "SHUTDOWN_TIMEOUT": 300,
    "POOL_SIZE": 8,
}
ON_SERVERS = pytest.mark.database("postgresql", "mysql")


def await_locks(runner):
    """Wait until each running pump has its shutdown lock."""
    running = Pump.objects.filter(pk__in=Job.objects.values("lease__pump_id"))
    runner.until(lambda: not running.filter(shutdown_lock_server=None).exists())


def deploy(runner, worker):
    stop_container(worker)
    await_locks(runner)
    kill_container(worker)


def await_run(runner, run, *, count):
    runner.until(lambda: Job.objects.filter(state="leased", run=run).count() == count)


def assert_only_interrupted(times=1):
    rows = Job.objects.filter(at_most_once=False)
    assert set(rows.values_list("lost", "crashed", "spent", "interrupted", "failed_at")) == {
        (0, 0, 0, times, None)
    }


@ON_SERVERS
@pytest.mark.parametrize(
    "processes",
    [
        "1",
        pytest.param("2", marks=pytest.mark.long),
    ],
)
def test_jobs_resume_on_another_host_before_their_leases_end(runner, ledger, container, processes):
    gate = str(runner.gate)
    jobs.until.enqueue(gate)
    jobs.await_file.enqueue(gate)
    jobs.deaf.enqueue()
    payment = jobs.pay.enqueue(gate)
    old = runner.start_pump("--processes", processes, prefix=container, **SETTINGS)
    runner.until(lambda: len(ledger.of("start")) == 4)
    runner.start_pump(prefix=container, **SETTINGS)
    deploy(runner, old)
    await_run(runner, 2, count=3)
    assert_only_interrupted()
    assert (payment.refresh().state, FailureGroup.objects.count()) == ("leased", 0)


@ON_SERVERS
@pytest.mark.long
def test_six_jobs_all_run_after_three_deploys_and_the_doctor_says_so_once(
    runner, ledger, container
):
    jobs.until.enqueue_many([(str(runner.gate),)] * 6)
    for run in (1, 2, 3, 4):
        worker = runner.start_pump(prefix=container, **SETTINGS)
        runner.until(lambda run=run: len(ledger.of("start")) == 6 * run)
        if run < 4:
            stop_container(worker)
            await_locks(runner)
            # Only a further heartbeat shows the doctor how long the platform has waited.
            seen_again = Pump.objects.filter(seen_at__gt=F("stopping_since"))
            runner.until(seen_again.filter(pk__in=Job.objects.values("lease__pump_id")).exists)
            kill_container(worker)
    assert_only_interrupted(times=3)
    doctor = runner.manage("backwave_doctor")
    assert (doctor.wait(), doctor.log.count("keep being killed")) == (0, 1)
    assert "is failing" not in doctor.log


@ON_SERVERS
@pytest.mark.long
@pytest.mark.parametrize("server", ["gunicorn", "uvicorn"])
def test_jobs_of_a_web_process_resume(runner, ledger, container, server):
    port, module = free_port(), "tests.release.processes.app.web"
    options = {
        "gunicorn": [f"--bind=127.0.0.1:{port}", f"{module}:wsgi"],
        "uvicorn": [f"--port={port}", f"{module}:asgi"],
    }
    environ = {"PYTHONPATH": ".", "FIELD_SETTINGS": json.dumps(SETTINGS)}
    jobs.until.enqueue(str(runner.gate))
    web = runner.start(*container, sys.executable, "-m", server, *options[server], environ=environ)
    runner.until(lambda: answers(port) and ledger.of("start"))
    deploy(runner, web)
    runner.start_pump(prefix=container, **SETTINGS)
    await_run(runner, 2, count=1)
    assert_only_interrupted()


def check_that_expired_leases_count_as_a_shutdown(runner, ledger, **options):
    jobs.until.enqueue(str(runner.gate))
    payment = jobs.pay.enqueue(str(runner.gate))
    old = runner.start_pump(LEASE_DURATION=6, **options)
    runner.until(lambda: len(ledger.of("start")) == 2)
    stop_container(old)
    runner.until(Pump.objects.filter(health="draining").exists)
    kill_container(old)
    runner.start_pump(LEASE_DURATION=6, **options)
    await_run(runner, 2, count=1)
    assert_only_interrupted()
    runner.until(lambda: payment.refresh().state == "dead_lettered")
    assert "killed during its shutdown" in Outcome.objects.get(job_id=payment.id).message
    assert not Pump.objects.exclude(shutdown_lock_server=None).exists()


@pytest.mark.database("sqlite")
def test_without_a_server_jobs_wait_for_their_leases(runner, ledger, container):
    check_that_expired_leases_count_as_a_shutdown(runner, ledger, prefix=container)


@pytest.mark.database("postgresql")
@pytest.mark.long
def test_behind_a_pooler_jobs_wait_for_their_leases(runner, ledger, container, request):
    program = request.getfixturevalue("need_program")("pgbouncer")
    with (
        TemporaryDirectory() as folder,
        PgBouncer(program, url=runner.environ["DATABASE_URL"], directory=Path(folder)) as pooler,
    ):
        environ = {"DATABASE_URL": pooler.url}
        check_that_expired_leases_count_as_a_shutdown(
            runner, ledger, prefix=container, environ=environ
        )
        assert (
            fetch(
                "SELECT 1 FROM pg_locks l JOIN pg_database d ON d.oid = l.database"
                " WHERE locktype = 'advisory' AND datname = current_database()"
            )
            == []
        )


def misbehave_during_shutdown(runner, ledger, how, *options):
    """Return a job, and its worker, which is stopping. The job has yet to pass the gate."""
    handle = jobs.misbehave_at_stop.enqueue(str(runner.gate), how)
    worker = runner.start_pump(*options, **SETTINGS)
    runner.until(lambda: ledger.of("start"))
    worker.terminate()
    await_locks(runner)
    return handle, worker


@ON_SERVERS
@pytest.mark.long
def test_worker_that_holds_the_gil_keeps_its_job(runner, ledger, container):
    handle, worker = misbehave_during_shutdown(runner, ledger, "gil")
    runner.start_pump_and_wait(prefix=container, **SETTINGS)
    runner.open_gate()
    assert (worker.wait(), handle.refresh().state, len(ledger.of("start"))) == (0, "succeeded", 1)


@pytest.mark.database("postgresql")
@pytest.mark.long
@pytest.mark.parametrize("fault", ["restart", "crashed session"])
@pytest.mark.not_on_pool("needs a job that holds its pump's GIL")
def test_silent_worker_keeps_its_job_when_the_server_loses_its_locks(
    runner, ledger, own_server, fault
):
    handle, worker = misbehave_during_shutdown(runner, ledger, "gil")
    runner.open_gate()
    runner.until(runner.gate.with_suffix(f".{worker.pid}").exists)
    if fault == "restart":
        own_server.stop()
        own_server.start()
    else:
        os.kill(fetch("SELECT pg_backend_pid()")[0][0], signal.SIGKILL)
        sleep_for(2)
    connection.close()
    runner.start_pump_and_wait(**SETTINGS)  # It knows nothing of the outage.
    assert (worker.wait(), handle.refresh().state, len(ledger.of("start"))) == (0, "succeeded", 1)


@ON_SERVERS
@pytest.mark.long
def test_forked_process_does_not_hold_the_lock(*, runner, ledger, container, tmp_path, is_on_pool):
    handle, worker = misbehave_during_shutdown(runner, ledger, "fork")
    runner.open_gate()
    (note,) = runner.until(lambda: list(tmp_path.glob("gate.*")))
    try:
        worker.kill()
        runner.start_pump(prefix=container, **SETTINGS)
        runner.until(lambda: handle.refresh().state == "succeeded")
    finally:
        if is_on_pool:
            await_death(int(note.suffix[1:]))
        else:
            os.kill(int(note.suffix[1:]), signal.SIGKILL)


@ON_SERVERS
@pytest.mark.long
@pytest.mark.not_on_pool("needs a job that crashes its pump's process")
def test_crash_that_the_parent_sees_is_a_loss_even_during_a_shutdown(runner, ledger):
    _handle, worker = misbehave_during_shutdown(runner, ledger, "segfault", "--processes", "2")
    runner.open_gate()
    assert worker.wait() == 5
    assert Job.objects.values_list("lost", "interrupted").get() == (1, None)


@pytest.mark.long
def test_kill_after_max_jobs_is_a_loss(runner, ledger, container):
    jobs.until.enqueue(str(runner.gate))
    worker = runner.start_pump("--max-jobs", "1", prefix=container)
    runner.until(Pump.objects.filter(problem__contains="no more jobs").exists)
    kill_container(worker)
    runner.start_pump()
    await_run(runner, 2, count=1)
    assert Job.objects.values_list("lost", "interrupted").get() == (1, None)


@pytest.mark.database("postgresql")
@pytest.mark.long
def test_parent_records_the_shutdown_of_a_child_that_holds_the_gil(runner, tmp_path, container):
    runner.open_gate()
    jobs.misbehave_at_stop.enqueue(str(runner.gate), "gil")
    worker = runner.runpumps("--processes", "2", prefix=container, LEASE_DURATION=12)
    runner.until(lambda: list(tmp_path.glob("gate.*")))
    stop_container(worker)
    sleep_for(4)
    kill_container(worker)
    runner.start_pump(prefix=container, LEASE_DURATION=12)
    runner.until(Job.objects.filter(state="succeeded").exists)
    assert not Outcome.objects.filter(error_class__contains="JobLost").exists()
    assert not FailureGroup.objects.exists()
