"""The studio's tasks for Celery."""

import os
import subprocess
from pathlib import Path

from celery.utils.log import get_task_logger
from opentelemetry import trace

from tests.release.processes.studio import jobs
from tests.release.processes.studio.settings import app

KEPT = []


@app.task(name="look")
def look():
    return jobs.look()


@app.task(name="look_apart")
def look_apart():
    return jobs.look()


@app.task(name="flaky", autoretry_for=(ConnectionError,), max_retries=3, default_retry_delay=0)
def flaky():
    raise ConnectionError("the bank does not answer")


@app.task(name="expected", throws=(LookupError,))
def expected():
    raise LookupError("no such order")


@app.task(name="traced")
def traced():
    trace.get_tracer(__name__).start_span("in a task").end()


@app.task(name="log")
def log():
    get_task_logger(__name__).warning("from a task")


@app.task(name="grow")
def grow(megabytes):
    KEPT.append(b"x" * megabytes * 2**20)
    return os.getpid()


@app.task(name="render")
def render(path):
    """Start a program, write down both pids, and wait."""
    program = subprocess.Popen(["sleep", "600"])  # noqa: S607 - any sleep
    Path(path).write_text(f"{os.getpid()} {program.pid}")
    program.wait()


@app.task(name="log_in")
def log_in(user, password):
    raise PermissionError(f"{user} cannot log in with {password}")
