"""The previous release goes on working while this tree is installed and migrates the tables."""

import os
import sys

import pytest
from django.core.management import call_command
from django.db import connection

import backwave_django as backwave
from backwave_django import WorkflowHandle, monitor, operations
from backwave_django.models import Job, Outcome, Pump, Workflow
from tests.release.formats.archives import PREVIOUS_RELEASE, unpack
from tests.release.formats.record import HERE
from tests.release.processes.faults.servers import fetch
from tests.support.paths import ROOT

#: Enqueues until the file in its argument exists, and then prints how many jobs it has enqueued.
ENQUEUE = """
import django, os, sys, threading
django.setup()
from keeper.jobs import echo
count = 0
while count < 20 or not os.path.exists(sys.argv[1]):
    count += bool(echo.enqueue(count))
    threading.Event().wait(0.03)
print(count)
"""
START_WORKFLOWS = """
import django
django.setup()
from backwave_django import chain
from keeper.jobs import echo, end
chain(end.s("gave_up"), echo.s(1)).enqueue(name="failing")
chain(echo.s(2), echo.s(3)).enqueue(name="resumed")
"""
#: Reads the failures and the alerts as a web process does, and requeues the job in its argument.
LOOK_AND_REQUEUE = """
import django, sys
django.setup()
import backwave_django as backwave
from backwave_django import monitor
overview = monitor.read_overview(clock=monitor.database_clock())
job = backwave.JobHandle(sys.argv[1])
print(len(overview.failures), job.history().attempts[0].kind, job.requeue(actor="sam").result)
"""
JOBS = """
import backwave_django as backwave
from keeper.settings import *

@backwave.job("start", own_process=True)
def start():
    pass

@backwave.job("use_store", own_process=True, retry=backwave.Retry(max_attempts=1))
def use_store():
    backwave.current().remember_atomic("enqueue", lambda: start.enqueue() and None)
"""
BATCH_JOBS = """
import os
import backwave_django as backwave
from keeper.settings import *

@backwave.job("index", **({"batch": backwave.Batch(5)} if hasattr(backwave, "Batch") else {}))
def index(ids: list[int]):
    with open(os.environ["CALLS"], "a") as file:
        print(*ids, file=file)
"""
ITEM_JOBS = """
import os
import backwave_django as backwave
from keeper.settings import *

@backwave.job("push", batch=backwave.Batch(12), retry=backwave.Retry(9, initial=0.01))
def push(ids: list[int], ctx=backwave.context()):
    for item in ids:
        if (item + ctx.attempt) % 5 == 0 and ctx.attempt < 4:
            ctx.fail(item, ValueError("try again"))
            continue
        with open(os.environ["CALLS"], "a") as file:
            print(item, file=file)
        if hasattr(ctx, "done"):
            ctx.done(item)
"""
ENQUEUE_LISTS = """
import django
django.setup()
from batch_jobs import push
push.enqueue_many([([number, number + 1, number + 2],) for number in range(0, 600, 3)])
"""
ENQUEUE_ITEMS = """
import django
django.setup()
from batch_jobs import index
index.enqueue_many([([number],) for number in range(600)])
"""


def succeeded() -> int:
    return int(fetch("SELECT count(*) FROM backwave_job WHERE state = %s", "succeeded")[0][0])


@pytest.fixture
def without_tables(database_url):
    call_command("migrate", "backwave", "zero", verbosity=0)
    yield
    call_command("migrate", verbosity=0)


def test_previous_release_has_other_code_than_this_tree():
    def sources(root):
        paths = (root / "backwave_django").rglob("*.py")
        return {path.relative_to(root): path.read_bytes() for path in paths}

    assert sources(unpack(PREVIOUS_RELEASE)) != sources(ROOT)


def test_missing_history_is_an_error(monkeypatch, tmp_path):
    monkeypatch.setattr("tests.release.formats.archives.ROOT", tmp_path)
    with pytest.raises(RuntimeError, match="git fetch --unshallow"):
        unpack(PREVIOUS_RELEASE)


def test_old_pump_works_during_and_after_the_migrations(without_tables, runner):
    def start(code, *arguments):  # -P keeps this checkout, the working directory, off the path.
        path = os.pathsep.join(map(str, (code, HERE / "project")))
        return runner.start(sys.executable, "-P", *arguments, environ={"PYTHONPATH": path})

    old = unpack(PREVIOUS_RELEASE)
    where = start(old, "-c", "import backwave_django; print(backwave_django.__file__)")
    assert start(old, "-m", "django", "migrate").wait() == 0
    assert (where.wait(), where.log.startswith(str(old))) == (0, True)

    pump = start(old, "-m", "django", "runpumps")
    senders = [start(old, "-c", ENQUEUE, str(runner.gate))]
    runner.until(succeeded)
    call_command("migrate", verbosity=0)
    connection.close()
    before = succeeded()
    runner.until(lambda: succeeded() > before + 20, what="the old code goes on")
    senders.append(start(ROOT, "-c", ENQUEUE, str(runner.gate)))
    runner.open_gate()
    assert [sender.wait() for sender in senders] == [0, 0]
    total = sum(int(sender.log) for sender in senders)
    runner.until(lambda: succeeded() == total)
    assert operations.erase_owner("acme", actor="ada") == "erasing"
    runner.until(lambda: operations.owner_status("acme") == "erased")
    pump.terminate()
    assert (pump.wait(), "halted" in pump.log) == (0, False)
    assert not Job.objects.exclude(spent=0).exists()
    assert Outcome.objects.filter(kind="succeeded").count() == Outcome.objects.count() == total


def test_job_that_the_previous_release_requeues_is_back_if_it_fails_again(runner):
    def start(*arguments):
        path = os.pathsep.join(map(str, (unpack(PREVIOUS_RELEASE), HERE / "project")))
        return runner.start(sys.executable, "-P", *arguments, environ={"PYTHONPATH": path})

    def list_failures():
        return monitor.read_failure_groups(now=monitor.database_clock())

    pump = start("-m", "django", "runpumps")
    assert start("-c", START_WORKFLOWS).wait() == 0
    runner.until(list_failures)
    (job,) = backwave.find_jobs(state="dead_lettered")
    job.dismiss(actor="maria")
    assert list_failures() == []
    old = start("-c", LOOK_AND_REQUEUE, str(job.id))
    assert (old.wait(), old.log.split()[-3:]) == (0, ["0", "gave_up", "done"])
    runner.until(lambda: job.refresh().record.run == 2 and job.is_finished)
    assert (len(list_failures()), backwave.find_jobs(dismissed=True)) == (1, [])
    pump.terminate()
    assert (pump.wait(), "halted" in pump.log) == (0, False)


def test_health_check_reports_an_old_pump_beside_a_longer_retention(runner):
    def list_codes():
        return [alert.code for alert in monitor.compute_alerts(clock=monitor.database_clock())]

    path = os.pathsep.join(map(str, (unpack(PREVIOUS_RELEASE), HERE / "project")))
    runner.start(sys.executable, "-P", "-m", "django", "runpumps", environ={"PYTHONPATH": path})
    runner.until(Pump.objects.exists)
    assert "early_purge" not in list_codes()
    backwave.job("formats.bill", retention={"SUCCEEDED": None})(lambda: None)
    assert "early_purge" in list_codes()


def test_old_processes_honour_a_restart_and_run_a_resumed_workflow(runner):
    path = (unpack(PREVIOUS_RELEASE), HERE / "project")
    environ = {"PYTHONPATH": os.pathsep.join(map(str, path))}

    def start_old(*arguments):
        return runner.start(sys.executable, "-P", *arguments, environ=environ)

    assert start_old("-c", START_WORKFLOWS).wait() == 0
    failing, resumed = (WorkflowHandle(row.pk) for row in Workflow.objects.order_by("name"))
    resumed.cancel(actor="ada")
    pump = start_old("-m", "django", "runpumps")
    runner.until(lambda: failing.refresh().is_finished)
    copy = WorkflowHandle(failing.restart(actor="ada").restarted_as)
    assert resumed.retry(actor="ada").result == "done"
    runner.until(lambda: copy.refresh().is_finished and resumed.refresh().is_finished)
    assert resumed.status == "succeeded"

    failed = Job.objects.get(workflow=failing.id, state="dead_lettered")
    requeue = start_old("-m", "django", "backwave_requeue", str(failed.pk))
    assert (requeue.wait(), "workflow was restarted" in requeue.log) == (1, True)
    pump.terminate()
    assert pump.wait() == 0
    assert Outcome.objects.filter(job_id=failed.pk).count() == 1


@pytest.fixture
def calls(tmp_path):
    return tmp_path / "calls"


@pytest.fixture
def start(runner, tmp_path, calls):
    """Start Python with the code of a release, and the jobs in the test's ``batch_jobs.py``."""

    def start(code, *arguments):
        path = os.pathsep.join(map(str, (code, tmp_path, HERE / "project")))
        environ = {"PYTHONPATH": path, "DJANGO_SETTINGS_MODULE": "batch_jobs", "CALLS": str(calls)}
        return runner.start(sys.executable, "-P", *arguments, environ=environ)

    return start


def test_pump_without_records_of_items_loses_none_beside_a_new_one(runner, tmp_path, start, calls):
    (tmp_path / "batch_jobs.py").write_text(ITEM_JOBS)
    old = unpack("2.2.0")
    assert start(ROOT, "-c", ENQUEUE_LISTS).wait() == 0
    # Each release goes on with jobs that the other has begun, and then both run.
    for code in (ROOT, old):
        assert start(code, "-m", "django", "runpumps", "--once").wait() == 0
    assert Job.objects.exclude(item_record=None).exists()
    for code in (old, ROOT):
        start(code, "-m", "django", "runpumps")
    runner.until(lambda: succeeded() == 200)
    assert set(map(int, calls.read_text().split())) == set(range(600))


def test_old_pump_runs_the_jobs_of_a_batch_alone_beside_a_new_one(runner, tmp_path, start, calls):
    (tmp_path / "batch_jobs.py").write_text(BATCH_JOBS)
    old = unpack("2.1.0")  # This is the last release without batches.
    pumps = [start(code, "-m", "django", "runpumps") for code in (old, ROOT)]
    runner.until(lambda: Pump.objects.count() == 2)
    assert start(ROOT, "-c", ENQUEUE_ITEMS).wait() == 0
    runner.until(lambda: succeeded() == 600)
    assert sorted(map(int, calls.read_text().split())) == list(range(600))
    old_pump = Pump.objects.get(pid=pumps[0].pid)
    assert not Outcome.objects.filter(pump_id=old_pump.pk).exclude(leader=None).exists()
    assert Outcome.objects.count() == 600


class Installation:
    """A project whose copy of the package can be replaced under its running processes."""

    def __init__(self, runner, folder, *, versions):
        self._runner = runner
        # A worker would keep its version if the link were itself on the path, as a release's is.
        self._link = folder / "backwave_django"
        first, self._second = (version / "backwave_django" for version in versions)
        self._link.symlink_to(first)
        self._metadata = folder / "backwave_django-0.dist-info" / "METADATA"
        self._metadata.parent.mkdir()
        self._metadata.write_text("Name: backwave-django\nVersion: 1\n")
        (folder / "own_jobs.py").write_text(JOBS)
        self._environ = {
            "PYTHONPATH": os.pathsep.join(map(str, (folder, HERE / "project"))),
            "DJANGO_SETTINGS_MODULE": "own_jobs",
            "PYTHONSAFEPATH": "1",
        }

    def start(self, *command):
        return self._runner.start(sys.executable, "-m", "django", *command, environ=self._environ)

    def enqueue(self, name):
        assert self.start("backwave_enqueue", name).wait() == 0

    def replace_package(self):
        self._link.unlink()
        self._link.symlink_to(self._second)
        self._metadata.write_text("Name: backwave-django\nVersion: 2\n")


@pytest.fixture(params=["upgrade", "rollback"])
def installation(request, runner, tmp_path):
    connection.close()
    versions = [unpack(PREVIOUS_RELEASE), ROOT]
    if request.param == "rollback":
        versions.reverse()
    return Installation(runner, tmp_path, versions=versions)


@pytest.mark.long
@pytest.mark.platform("posix")
def test_job_waits_for_a_restart_rather_than_run_in_another_version(runner, installation):
    worker = installation.start("runpumps")
    runner.until(Pump.objects.exists)
    installation.replace_package()
    installation.enqueue("start")
    assert runner.until(Outcome.objects.first).kind == "unroutable"
    assert "restart the worker" in worker.log
    assert Job.objects.values_list("state", "spent").get() == ("scheduled", 0)
    worker.terminate()
    worker.wait()
    installation.start("runpumps")
    runner.until(Job.objects.filter(state="succeeded").exists)


@pytest.mark.long
@pytest.mark.platform("linux")
def test_forks_can_use_the_store_after_the_package_is_replaced(runner, installation):
    installation.start("runpumps")
    installation.enqueue("start")
    runner.until(Job.objects.filter(wire_name="start", state="succeeded").exists)
    installation.replace_package()
    installation.enqueue("use_store")
    outcome = runner.until(Outcome.objects.filter(job__wire_name="use_store").first)
    assert outcome.kind == "succeeded", outcome.traceback
