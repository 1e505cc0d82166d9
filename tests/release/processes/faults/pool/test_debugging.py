"""A group of processes under ``--reload`` and ``--pdb``."""

import pytest

import backwave_django as backwave
from backwave_django.models import Pump
from tests.release.processes.buggy import jobs
from tests.release.processes.features.test_debugging import runpumps, save  # noqa: F401 - fixtures
from tests.release.processes.processes import is_alive
from tests.support.factories import JobFactory

# ruff: noqa: F811 - the fixtures
pytestmark = pytest.mark.long

CODE = """
import os
import backwave_django as backwave

@backwave.job("orders.version")
def version():
    return [{version!r}, os.getpid(), os.getppid()]
"""


def test_reload_replaces_the_pool_and_its_fork_server(runpumps, save, finish):
    def run_job():
        job = JobFactory.create(wire_name="orders.version", payload='{"args": [], "kwargs": {}}')
        return finish(backwave.JobHandle(job.pk)).output

    save(CODE.format(version="first"))
    terminal = runpumps("--reload", POOL_TYPE="processes")
    terminal.read_until("in processes")
    version, *old_pids = run_job()
    assert version == "first"
    save(CODE.format(version="second"))
    terminal.read_until("changed, restarting")
    terminal.read_until("started with")
    assert run_job()[0] == "second"
    assert not any(map(is_alive, old_pids))


RENDERING = """
import backwave_django as backwave
from django.template.loader import render_to_string

@backwave.job("orders.render")
def render():
    return render_to_string("receipt.txt")
"""


def test_reload_shows_an_edited_template_to_the_pool(runner, runpumps, save, finish, tmp_path):
    def render():
        job = JobFactory.create(wire_name="orders.render", payload='{"args": [], "kwargs": {}}')
        return finish(backwave.JobHandle(job.pk)).output

    template = tmp_path / "orders/templates/receipt.txt"
    template.parent.mkdir()
    template.write_text("old")
    save(RENDERING)
    runpumps("--reload", POOL_TYPE="processes")
    assert render() == "old"
    for text in ("new", "newer"):
        template.write_text(text)
        runner.until(lambda text=text: render() == text)
    assert Pump.objects.count() == 1  # As on threads, the worker has not restarted.


def test_pdb_runs_jobs_in_the_workers_process(runpumps):
    jobs.django_task.enqueue("tea")
    terminal = runpumps("--pdb", "--drain", POOL_TYPE="processes")
    terminal.read_until("(Pdb) ")
    assert terminal.ask_debugger("p word") == "'tea'"
    assert terminal.processes() == [Pump.objects.get().pid]
    terminal.type("c\n")
    assert terminal.wait() == 0
    assert "in processes" not in terminal.screen
