"""Pumps in the processes that serve the site."""

import os
import signal
import sys

import pytest

from backwave_django.core.lifecycle.states import JobState
from backwave_django.models import Pump
from tests.release.processes.app import jobs
from tests.release.processes.app.ledger import Ledger
from tests.release.processes.processes import Process, ProcessRunner, signal_descendants
from tests.support.web_servers import answers, free_port

pytestmark = pytest.mark.django_db(transaction=True)


def started(runner: ProcessRunner, *arguments: str) -> Process:
    environ = {"PYTHONPATH": ".", "FIELD_SETTINGS": "{}"}
    return runner.start(sys.executable, "-m", *arguments, environ=environ)


@pytest.mark.parametrize("server", ["gunicorn", "uvicorn"])
@pytest.mark.long
def test_a_web_process_runs_jobs_and_lets_them_finish_when_it_ends(
    runner: ProcessRunner, ledger: Ledger, server: str
) -> None:
    port = free_port()
    if server == "gunicorn":
        # Loaded before the fork: nothing may start in the process that only forks.
        options = [
            "--preload",
            "--workers=1",
            f"--bind=127.0.0.1:{port}",
            "tests.release.processes.app.web:wsgi",
        ]
    else:
        options = [f"--port={port}", "tests.release.processes.app.web:asgi"]
    process = started(runner, server, *options)
    handle = jobs.until.enqueue(str(runner.gate))
    if server == "gunicorn":
        runner.until(lambda: answers(port), what="the site answers")
    (begun,) = runner.until(lambda: ledger.of("start"), what="the job starts")
    assert (begun.pid == process.pid) is (server == "uvicorn")
    assert Pump.objects.count() == 1

    process.terminate()
    runner.until(lambda: ledger.of("asked"), what="the job is asked to stop")
    runner.open_gate()
    assert process.wait() in {0, -15}
    assert handle.refresh().state is JobState.SUCCEEDED
    assert len(ledger.of("start")) == len(ledger.of("finish")) == 1


@pytest.mark.parametrize(
    "command",
    [
        "gunicorn --preload --threads=4 --bind=127.0.0.1:{port} {module}:endless_wsgi",
        pytest.param(
            "gunicorn --preload --bind=127.0.0.1:{port} {module}:endless_wsgi",
            marks=pytest.mark.long,
        ),
        "uvicorn --port={port} {module}:endless_asgi",
    ],
)
def test_shutdown_begins_while_a_request_is_still_being_served(runner, ledger, command):
    port, running = free_port(), jobs.until.enqueue(str(runner.gate))
    arguments = command.format(port=port, module="tests.release.processes.app.web").split()
    server = started(runner, *arguments)
    runner.until(lambda: answers(port))
    runner.until(lambda: ledger.of("start"))
    server.terminate()
    runner.until(Pump.objects.exclude(stopping_since=None).exists)
    late = jobs.pay.enqueue(str(runner.gate))
    runner.open_gate()
    runner.until(Pump.objects.exclude(stopped_at=None).exists)
    assert (running.refresh().state, late.refresh().state) == ("succeeded", "scheduled")
    signal_descendants(server.pid, signal.SIGKILL)
    server.kill()


@pytest.mark.long
def test_sigint_for_gunicorn_stops_the_pumps_of_a_uvicorn_worker(runner, ledger):
    jobs.until.enqueue(str(runner.gate))
    options = [
        "--worker-class=uvicorn.workers.UvicornWorker",
        f"--bind=127.0.0.1:{free_port()}",
        "--graceful-timeout=300",
        "--timeout=300",
    ]
    server = started(runner, "gunicorn", *options, "tests.release.processes.app.web:asgi")
    runner.until(lambda: ledger.of("start"))
    os.kill(server.pid, signal.SIGINT)
    runner.until(Pump.objects.exclude(stopping_since=None).exists)
    signal_descendants(server.pid, signal.SIGKILL)
    server.kill()


@pytest.mark.long
def test_jobs_run_during_the_last_request_before_max_requests(runner):
    port, handle = free_port(), jobs.pay.enqueue(str(runner.gate))
    runner.open_gate()
    options = ["--preload", "--max-requests=1", "--timeout=300", f"--bind=127.0.0.1:{port}"]
    server = started(runner, "gunicorn", *options, "tests.release.processes.app.web:endless_wsgi")
    runner.until(lambda: answers(port))
    runner.until(lambda: handle.refresh().state == "succeeded")
    assert Pump.objects.get().stopping_since is None
    signal_descendants(server.pid, signal.SIGKILL)
    server.kill()


@pytest.mark.long
def test_uvicorn_without_a_lifespan_causes_a_warning(runner):
    port = free_port()
    server = started(
        runner,
        "uvicorn",
        "--lifespan=off",
        f"--port={port}",
        "tests.release.processes.app.web:asgi",
    )
    runner.until(lambda: answers(port))
    runner.until(lambda: "uvicorn cuts off running jobs" in server.log)
