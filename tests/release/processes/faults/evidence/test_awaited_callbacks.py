"""A worker that stops waits for the ``on_commit`` callbacks of atomic jobs, but not for ever."""

import json
import sys
from datetime import timedelta

import pytest
from django.contrib.auth.models import Group
from django.utils import timezone

from backwave_django.models import Job, Pump
from tests.release.processes.app import jobs as field_jobs
from tests.release.processes.faults.evidence import jobs
from tests.release.processes.faults.runner import QUICK_TIMINGS
from tests.support.waiting import until
from tests.support.web_servers import answers, free_port

LONG = pytest.mark.long
SIGTERM = ""
WAYS_TO_STOP = pytest.mark.parametrize(
    ("way", "own_process"),
    [
        pytest.param(SIGTERM, False, id="SIGTERM"),
        pytest.param("--drain", True),
        pytest.param(SIGTERM, True, id="SIGTERM-own_process", marks=LONG),
        pytest.param("--drain", False, marks=LONG),
        pytest.param("--once", False, marks=LONG),
        pytest.param("--max-jobs=1", False, marks=LONG),
        pytest.param("--max-time=15", False, marks=LONG),
    ],
)


def has_begun():
    return Group.objects.filter(name="began").exists()


def has_called_back():
    return Group.objects.filter(name="called back").exists()


def start_and_stop_in_callback(runner, way, *, own_process, **settings):
    top = {"JOB_OPTIONS": {"evidence.gated_callback": {"own_process": own_process}}}
    worker = runner.start_pump(*way.split(), top=top, **settings)
    until(has_begun)
    if way == SIGTERM:
        worker.terminate()
    return worker


def wait_for_heartbeats_or_exit(*, seconds):
    """Wait until the first pump has sent heartbeats for that long, or has stopped."""
    later = timezone.now() + timedelta(seconds=seconds)
    pumps = Pump.objects.order_by("started_at")
    until(lambda: (pump := pumps.first()).stopped_at or pump.seen_at > later)


@WAYS_TO_STOP
def test_worker_exits_only_after_the_callback(runner, way, own_process):
    handle = jobs.gated_callback.enqueue(str(runner.gate))
    worker = start_and_stop_in_callback(runner, way, own_process=own_process)
    wait_for_heartbeats_or_exit(seconds=16 if "--max-time" in way else 3)
    assert Pump.objects.get().stopped_at is None
    runner.open_gate()
    assert worker.wait() == 0
    assert has_called_back()
    assert handle.refresh().state == "succeeded"
    assert "lost" not in worker.log


@WAYS_TO_STOP
def test_callback_is_cut_off_after_the_shutdown_timeout(runner, way, own_process):
    handle = jobs.gated_callback.enqueue(str(runner.gate))
    worker = start_and_stop_in_callback(runner, way, own_process=own_process, SHUTDOWN_TIMEOUT=3)
    assert worker.wait() == 4
    assert f"callbacks were cut off: evidence.gated_callback {handle.id}" in worker.log
    job = Job.objects.get(pk=handle.id)
    assert (job.state, job.run) == ("succeeded", 1)
    assert Pump.objects.get().stopped_at - job.terminal_at >= timedelta(seconds=3)


@LONG
def test_time_for_callbacks_begins_once_no_other_job_is_left(runner):
    jobs.gated_callback.enqueue(str(runner.gate))
    field_jobs.until.enqueue(str(runner.gate))
    worker = start_and_stop_in_callback(runner, "--drain", own_process=False, SHUTDOWN_TIMEOUT=3)
    wait_for_heartbeats_or_exit(seconds=4)
    runner.open_gate()
    assert worker.wait() == 0
    assert has_called_back()


@LONG
def test_drain_runs_a_job_that_is_enqueued_during_a_callback(runner):
    jobs.gated_callback.enqueue(str(runner.gate))
    worker = start_and_stop_in_callback(runner, "--drain", own_process=False)
    wait_for_heartbeats_or_exit(seconds=3)
    late = field_jobs.until.enqueue(str(runner.gate))
    runner.open_gate()
    assert worker.wait() == 0
    assert late.refresh().state == "succeeded"


@LONG
@pytest.mark.platform("linux")
@pytest.mark.not_on_pool("only the process of the job would grow")
def test_process_above_its_memory_limit_is_replaced_only_after_the_callback(runner):
    jobs.gated_callback.enqueue(str(runner.gate))
    field_jobs.leak.enqueue(320)
    worker = start_and_stop_in_callback(runner, "--max-memory=300MB", own_process=False)
    until(lambda: "finishing its jobs to be replaced" in worker.log)
    wait_for_heartbeats_or_exit(seconds=3)
    assert Pump.objects.get().stopped_at is None
    runner.open_gate()
    until(has_called_back)
    assert runner.stop(worker) == [0]


@LONG
@pytest.mark.platform("posix")
@pytest.mark.not_on_pool("a web process has no pool")
@pytest.mark.parametrize(
    "command",
    ["gunicorn --bind=127.0.0.1:{port} {module}:wsgi", "uvicorn --port={port} {module}:asgi"],
    ids=["gunicorn", "uvicorn"],
)
def test_web_process_exits_only_after_the_callback(runner, command):
    jobs.gated_callback.enqueue(str(runner.gate))
    port = free_port()
    arguments = command.format(port=port, module="tests.release.processes.app.web").split()
    environ = {"PYTHONPATH": ".", "FIELD_SETTINGS": json.dumps(QUICK_TIMINGS)}
    server = runner.start(sys.executable, "-m", *arguments, environ=environ)
    runner.until(lambda: answers(port))
    runner.until(has_begun)
    server.terminate()
    wait_for_heartbeats_or_exit(seconds=3)
    assert Pump.objects.get().stopped_at is None
    runner.open_gate()
    server.wait()
    assert has_called_back()
