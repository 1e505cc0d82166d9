"""A job that is exclusive, or has timed out, keeps its lease while its function may be running."""

import json
import signal
import sys
from datetime import timedelta

import pytest
from django.utils import timezone

import backwave_django as backwave
from backwave_django.models import Job, Lease, Pump
from tests.release.processes.app.jobs import pay
from tests.release.processes.faults.overlaps import jobs
from tests.release.processes.faults.pausing import sleep_for
from tests.release.processes.faults.proxies import DatabaseProxy
from tests.release.processes.processes import signal_descendants
from tests.support.web_servers import answers, free_port


@pytest.mark.not_on_pool("is about a thread that outlives its timeout")
def test_timed_out_job_holds_its_limit_until_its_function_ends(runner, ledger):
    gate = str(runner.gate)
    first, second = jobs.alone.options(timeout=1).enqueue(gate), jobs.alone.enqueue(gate)
    threaded = jobs.awaits_thread.options(timeout=1).enqueue(gate)
    runner.runpumps()
    runner.until(lambda: Lease.objects.exclude(pending_timeout=None).count() == 2)
    assert (first.refresh().state, second.refresh().state) == ("leased", "scheduled")
    assert threaded.refresh().state == "leased"
    runner.until(lambda: "has timed out" in first.explain()[0].text)
    runner.open_gate()
    runner.until(lambda: second.refresh().state == "succeeded")
    assert first.refresh().cause == threaded.wait(60).record.cause == "timed_out"


@pytest.mark.smoke
@pytest.mark.not_on_pool("is about a thread that outlives its timeout")
def test_retry_starts_only_when_the_timed_out_function_has_ended(runner, ledger):
    retry = backwave.Retry(max_attempts=2, initial=0)
    handles = [
        job.options(timeout=1, retry=retry).enqueue(str(runner.gate))
        for job in (jobs.free, jobs.free_thread)
    ]
    runner.runpumps()
    runner.until(lambda: ledger.of("cancelled"))
    # By the time that a later job has run, a reported timeout would have led to a retry.
    jobs.free.options(delay=1).enqueue(__file__).wait(60, raises=True)
    assert [handle.refresh().record.run for handle in handles] == [1, 1]
    runner.open_gate()
    for handle in handles:
        attempts = handle.wait(60).history().attempts
        assert [attempt.kind for attempt in attempts] == ["timed_out", "succeeded"]


@pytest.mark.not_on_pool("is about a thread that outlives its timeout")
def test_drain_does_not_wait_for_a_hung_function(runner):
    handle = jobs.free.options(timeout=0.5).enqueue(str(runner.gate))
    assert runner.runpumps("--drain", LEASE_DURATION=3600).wait() == 4
    assert handle.refresh().cause == "timed_out"


@pytest.mark.long
@pytest.mark.database("postgresql", "mysql")  # SQLite refuses two pumps beside atomic jobs.
@pytest.mark.not_on_pool("is about a thread that outlives its timeout")
def test_drain_keeps_the_lease_while_another_pump_keeps_the_function_alive(runner, ledger):
    handle = jobs.free.options(timeout=0.5).enqueue(str(runner.gate))
    jobs.free.options(queue="other").enqueue(str(runner.gate))
    worker = runner.runpumps("--drain", "--group=other")
    runner.until(lambda: ledger.of("cancelled"))
    runner.until(lambda: "did not stop" in worker.log or handle.refresh().state != "leased")
    assert handle.refresh().state == "leased"
    runner.open_gate()
    assert (worker.wait(), handle.refresh().cause) == (0, "timed_out")


@pytest.mark.not_on_pool("is about a thread that outlives its timeout")
@pytest.mark.parametrize("method", ["remember", "remember_atomic"])
def test_step_that_ends_after_the_timeout_is_kept_but_ends_its_attempt(runner, ledger, method):
    retry = backwave.Retry(max_attempts=2, initial=0)
    handle = jobs.slow_step.options(timeout=1, retry=retry).enqueue(method)
    runner.runpumps()
    handle.wait(60, raises=True)
    assert [[entry.run for entry in ledger.of(name)] for name in ("charge", "mail")] == [[1], [2]]


@pytest.mark.long
@pytest.mark.parametrize("job", [jobs.alone, jobs.free], ids=["exclusive", "free"])
@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGKILL])
def test_timeout_counts_even_if_the_worker_ends_before_the_function(runner, ledger, signum, job):
    handle = job.options(timeout=1).enqueue(str(runner.gate))
    worker = runner.runpumps(SHUTDOWN_TIMEOUT=0)
    runner.until(lambda: "did not stop" in worker.log)
    worker.signal(signum)
    worker.wait()
    runner.open_gate()
    assert runner.runpumps("--drain").wait() == 0
    assert (handle.refresh().cause, len(ledger.of("start"))) == ("timed_out", 1)


@pytest.mark.long
@pytest.mark.not_on_pool("is about a thread that outlives its timeout")
def test_worker_lets_go_after_a_lease_duration_and_names_own_process(runner):
    handle = jobs.alone.options(timeout=1).enqueue(str(runner.gate))
    worker = runner.runpumps(LEASE_DURATION=7)
    runner.until(lambda: handle.refresh().cause == "timed_out")
    assert "own_process=True" in worker.log


def test_job_that_outlasts_a_shutdown_resumes_only_when_its_process_is_gone(runner, ledger):
    exclusive, other = jobs.alone.enqueue(str(runner.gate)), jobs.free.enqueue(str(runner.gate))
    payment = pay.enqueue(str(runner.gate))
    keyed_payment = pay.options(unique="payment", if_duplicate="allow_after_failure").enqueue(
        str(runner.gate)
    )
    old = runner.runpumps(SHUTDOWN_TIMEOUT=0, LEASE_DURATION=600)
    runner.until(lambda: len(ledger.of("start")) == 4)
    assert runner.stop(old) == [4]
    assert (exclusive.refresh().state, other.refresh().state) == ("leased", "scheduled")
    assert not Lease.objects.filter(expires_at__gt=timezone.now() + timedelta(seconds=8)).exists()
    new = runner.runpumps()
    runner.until(lambda: len(ledger.of("start")) == 6)
    assert Job.objects.values_list("lost", "interrupted").get(pk=exclusive.id) == (0, 1)
    assert not Pump.objects.exclude(problem="").exists()
    for worker, handle in ((old, payment), (new, keyed_payment)):
        lines = [line for line in worker.log.splitlines() if str(handle.id) in line]
        assert any("may already have done its work" in line for line in lines)
    assert "too often" not in old.log


@pytest.mark.long
def test_stuck_log_handler_does_not_keep_an_abandoned_job_running(runner, ledger):
    jobs.delays_exit.enqueue(str(runner.gate))
    worker = runner.runpumps(SHUTDOWN_TIMEOUT=0)
    runner.until(lambda: ledger.of("start"))
    assert runner.stop(worker) == [4]


@pytest.mark.database("postgresql", "mysql")
@pytest.mark.long
def test_worker_whose_proxy_ends_first_keeps_its_exclusive_job(runner, ledger, database_url):
    exclusive, other = jobs.alone.enqueue(str(runner.gate)), jobs.free.enqueue(str(runner.gate))
    with DatabaseProxy(database_url) as sidecar:
        environ = {"DATABASE_URL": sidecar.url}
        old = runner.runpumps(environ=environ, LEASE_DURATION=600, SHUTDOWN_TIMEOUT=300)
        runner.until(lambda: len(ledger.of("start")) == 2)
        runner.runpumps(MAINTENANCE_INTERVAL=0.5)
        old.terminate()
        runner.until(Pump.objects.exclude(shutdown_lock_server=None).exists)
    runner.until(Job.objects.filter(pk=other.id, run=2).exists)
    assert Job.objects.values_list("state", "run").get(pk=exclusive.id) == ("leased", 1)
    assert [(entry.job_id, entry.run) for entry in ledger.of("short")] == [(other.id, 1)]


@pytest.mark.parametrize(
    "command",
    [
        "uvicorn --port={port} {module}:endless_asgi",
        pytest.param(
            "gunicorn --preload --threads=4 --bind=127.0.0.1:{port} {module}:endless_wsgi",
            marks=pytest.mark.long,
        ),
    ],
)
def test_web_process_keeps_its_leases_during_its_last_request(runner, ledger, command, is_on_pool):
    handles = [kind.enqueue(str(runner.gate)) for kind in (jobs.alone, jobs.free, pay)]
    port, environ = free_port(), {"FIELD_SETTINGS": json.dumps({"SHUTDOWN_TIMEOUT": 0})}
    arguments = command.format(port=port, module="tests.release.processes.app.web").split()
    server = runner.start(sys.executable, "-m", *arguments, environ=environ)
    runner.until(lambda: answers(port))
    runner.until(lambda: len(ledger.of("start")) == 3)
    server.terminate()
    runner.until(lambda: ledger.of("cancelled"))
    sleep_for(4.5)  # By now, a worker of its own would have given up on its pumps.
    runner.open_gate()
    runner.until(Pump.objects.exclude(stopped_at=None).exists)
    # A pool has killed the jobs at the end of their grace.
    states = ["scheduled", "scheduled", "dead_lettered"] if is_on_pool else ["succeeded"] * 3
    assert [handle.refresh().state for handle in handles] == states
    signal_descendants(server.pid, signal.SIGKILL)
    server.kill()
