"""Development on Windows and macOS. On Linux, these workers take the branches for macOS."""

import os
import subprocess
import sys
from contextlib import suppress

import psutil
import pytest

from backwave_django.models import Job, Outcome, Pump
from tests.support.factories import JobFactory
from tests.support.paths import ROOT
from tests.support.waiting import until

pytestmark = pytest.mark.database("sqlite")

SETTINGS = """
from testproject.settings import DATABASES, SECRET_KEY

INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "backwave_django", "orders"]
BACKWAVE = {"GROUPS": {"default": {"QUEUES": ["default"], "LEASE_DURATION": 3600}}}
"""
JOBS = """
import os, pathlib, subprocess, sys, threading
import backwave_django as backwave

@backwave.job("orders.work", {options})
def work():
    {body}

def hang():
    program = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(180)"])
    pathlib.Path("pid").write_text(str(program.pid), encoding="utf-8")
    threading.Event().wait()
"""


class Project:
    """A project with one job type, and its worker, whose leases outlast any test."""

    def __init__(self, folder, environ):
        self.folder = folder
        paths = [folder, ROOT]
        if sys.platform == "linux":
            paths.append(ROOT / "tests/support/like_macos")
        self.environ = environ | {
            "DJANGO_SETTINGS_MODULE": "orders.settings",
            "PYTHONPATH": os.pathsep.join(map(str, paths)),
        }
        (folder / "orders").mkdir()
        (folder / "orders/__init__.py").touch()
        (folder / "orders/settings.py").write_text(SETTINGS, encoding="utf-8")

    def save(self, body, options=""):
        code = JOBS.format(body=body, options=options)
        (self.folder / "draft").write_text(code, encoding="utf-8")
        (self.folder / "draft").replace(self.folder / "orders/jobs.py")

    def run_job(self, *options):
        JobFactory(wire_name="orders.work", payload='{"args": [], "kwargs": {}}')
        command = [sys.executable, "-m", "django", "runpumps", *options]
        with (self.folder / "log").open("ab") as log:
            self.worker = subprocess.Popen(
                command, cwd=self.folder, env=self.environ, stdout=log, stderr=log
            )

    def read(self, name):
        path = self.folder / name
        return path.read_text(encoding="utf-8", errors="replace") if path.exists() else ""


@pytest.fixture
def project(tmp_path, child_environ):
    project = Project(tmp_path, child_environ)
    yield project
    project.worker.kill()
    project.worker.wait()
    print(project.read("log"))  # noqa: T201 - shown if the test fails


def has_ended(pid):
    with suppress(psutil.NoSuchProcess):
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    return True


@pytest.mark.long
@pytest.mark.parametrize("options", ["", "atomic=True"])
def test_reload_survives_a_syntax_error_and_restarts_the_interrupted_job(project, options):
    project.save("hang()", options)
    project.run_job("--reload")
    program = int(until(lambda: project.read("pid")))
    project.save("return (")
    until(lambda: "waiting for a change" in project.read("log"))
    assert "SyntaxError" in project.read("log")
    until(lambda: has_ended(program))
    project.save("return 7", options)
    until(lambda: Job.objects.get().output == "7")
    worker = Pump.objects.get(stopped_at=None).pid
    project.worker.kill()
    until(lambda: has_ended(worker))
    assert not Pump.objects.filter(stopped_at=None).exists()


@pytest.mark.long
def test_reloader_ends_with_a_worker_that_is_done(project):
    project.save("return 7")
    project.run_job("--reload", "--drain")
    assert project.worker.wait(60) == 0
    assert (Job.objects.get().output, Pump.objects.get().problem) == ("7", "")


@pytest.mark.platform("posix")
def test_own_process_needs_no_fork(project):
    project.save("return os.getpid()", "own_process=True")
    project.run_job("--drain")
    assert project.worker.wait(60) == 0
    assert int(Job.objects.get().output) != project.worker.pid


@pytest.mark.long
@pytest.mark.platform("posix")
def test_timeout_ends_a_process_that_is_no_fork_and_its_programs(project):
    project.save("hang()", "own_process=True, timeout=3, retry=backwave.Retry(max_attempts=1)")
    project.run_job("--drain")
    assert project.worker.wait(60) == 0
    assert Outcome.objects.get().kind == "timed_out"
    until(lambda: has_ended(int(project.read("pid"))))
