"""A pump and a web process of a release go on working while this tree's migrations are applied."""

import os
import sys

import pytest
from django.core.management import call_command
from django.db import connection
from django.db.migrations.executor import MigrationExecutor

import backwave_django as backwave
from backwave_django.core.limits.keys import join_keys
from backwave_django.models import Job, Lease, Limit, Outcome, Pump, Schedule
from tests.support.paths import ROOT
from tests.system.processes.faults.servers import fetch
from tests.system.processes.processes import ProcessRunner
from tests.system.released.archives import PREVIOUS_RELEASE, RELEASES, unpack
from tests.system.released.record import HERE

pytestmark = pytest.mark.cost("slow")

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
SAVE = """
import django, backwave_django as backwave
django.setup()
from keeper.jobs import echo
backwave.save_schedule("echo:7", every=1, job=echo.s(7))
"""
#: A settings module that also declares a job with its own process.
CONVERTER = """
import logging, backwave_django as backwave
from keeper.settings import *

@backwave.job("convert", own_process=True)
def convert():
    logging.getLogger("converter").warning("opening bad.pdf")
    backwave.current().wait(60)
"""
SLEEPER = """
import os, time, backwave_django as backwave
from keeper.settings import *

@backwave.job("sleep", timeout=2, retry=backwave.Retry(max_attempts=1))
def sleep(seconds):
    time.sleep(seconds)
    return os.getpid()

@backwave.job("start", own_process=True)
def start():
    pass

@backwave.job("use_store", own_process=True, retry=backwave.Retry(max_attempts=1))
def use_store():
    backwave.current().remember_atomic("enqueue", lambda: start.enqueue() and None)
"""


@backwave.job("tests.old_pumps.remind")
def remind():
    pass


def succeeded() -> int:
    return int(fetch("SELECT count(*) FROM backwave_job WHERE state = %s", "succeeded")[0][0])


def has_migrations_ahead() -> bool:
    executor = MigrationExecutor(connection)
    return bool(executor.migration_plan(executor.loader.graph.leaf_nodes("backwave")))


@pytest.fixture
def runner(database_url, tmp_path):
    options = "?transaction_mode=IMMEDIATE&timeout=20" if connection.vendor == "sqlite" else ""
    environ = {"DATABASE_URL": database_url + options, "DJANGO_SETTINGS_MODULE": "keeper.settings"}
    runner = ProcessRunner(environ=os.environ | environ, directory=tmp_path)
    call_command("migrate", "backwave", "zero", verbosity=0)
    yield runner
    runner.close()
    print(runner.logs())  # noqa: T201 - shown with a failure
    call_command("migrate", verbosity=0)


def test_previous_release_has_other_code_than_this_tree(tmp_path):
    def sources(root):
        paths = (root / "backwave_django").rglob("*.py")
        return {path.relative_to(root): path.read_bytes() for path in paths}

    assert sources(unpack(PREVIOUS_RELEASE, directory=tmp_path)) != sources(ROOT)


def test_missing_history_is_an_error(monkeypatch, tmp_path):
    monkeypatch.setattr("tests.system.released.archives.ROOT", tmp_path)
    with pytest.raises(RuntimeError, match="git fetch --unshallow"):
        unpack(PREVIOUS_RELEASE, directory=tmp_path)


@pytest.mark.parametrize(
    "release",
    [
        release
        if release == PREVIOUS_RELEASE
        else pytest.param(release, marks=pytest.mark.cost("long"))
        for release in RELEASES
    ],
)
@pytest.mark.database(each=True)
def test_old_pump_works_during_and_after_the_migrations(runner, tmp_path, release):
    def start(code, *arguments):  # -P keeps this checkout, the working directory, off the path.
        path = os.pathsep.join(map(str, (code, HERE / "project")))
        return runner.start(sys.executable, "-P", *arguments, environ={"PYTHONPATH": path})

    old = unpack(release, directory=tmp_path)
    where = start(old, "-c", "import backwave_django; print(backwave_django.__file__)")
    assert start(old, "-m", "django", "migrate").wait() == 0
    assert (where.wait(), where.log.startswith(str(old))) == (0, True)
    is_needed_anyway = release in {PREVIOUS_RELEASE, "1.6.0", "1.7.0"}  # Tests below run those two.
    assert has_migrations_ahead() or is_needed_anyway, "this release can leave COMMITS"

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
    pump.terminate()
    assert (pump.wait(), "halted" in pump.log) == (0, False)
    assert not Job.objects.exclude(spent=0).exists()
    assert Outcome.objects.filter(kind="succeeded").count() == Outcome.objects.count() == total


@pytest.mark.cost("long")
def test_pump_of_ab0cb6a_leaves_jobs_with_several_keys(runner, tmp_path):
    call_command("migrate", verbosity=0)
    connection.close()
    path = os.pathsep.join(map(str, (unpack("ab0cb6a", directory=tmp_path), HERE / "project")))
    runner.open_gate()
    command, old = (sys.executable, "-P"), {"PYTHONPATH": path}
    assert runner.start(*command, "-c", ENQUEUE, str(runner.gate), environ=old).wait() == 0
    several = list(Job.objects.values_list("pk", flat=True)[:5])
    Job.objects.filter(pk__in=several).update(limit_key=join_keys(["vendor", "customer:7"]))
    runner.start(*command, "-m", "django", "runpumps", environ=old)
    runner.until(lambda: succeeded() == 15)
    # The claim that finds this job has seen the others too.
    Job.objects.filter(pk=several.pop()).update(limit_key="zebra")
    runner.until(lambda: succeeded() == 16)
    assert not Job.objects.filter(pk__in=several, run__gt=0).exists()
    new = {"PYTHONPATH": os.pathsep.join(map(str, (ROOT, HERE / "project")))}
    runner.start(*command, "-m", "django", "runpumps", environ=new)
    runner.until(lambda: succeeded() == 20)


@pytest.mark.cost("long")
def test_old_pump_runs_a_saved_schedule_and_old_migrate_leaves_it_alone(runner, tmp_path):
    def start(code, *arguments):
        path = os.pathsep.join(map(str, (code, HERE / "project")))
        return runner.start(sys.executable, "-P", *arguments, environ={"PYTHONPATH": path})

    old = unpack("ab0cb6a", directory=tmp_path)
    call_command("migrate", verbosity=0)
    connection.close()
    assert start(ROOT, "-c", SAVE).wait() == 0
    assert start(old, "-m", "django", "migrate").wait() == 0
    pump = start(old, "-m", "django", "runpumps")
    runner.until(succeeded)
    pump.terminate()
    assert (pump.wait(), "halted" in pump.log) == (0, False)
    row = Schedule.objects.get(name="echo:7")
    assert (row.retired_at, bool(row.shape)) == (None, True)
    assert Job.objects.filter(schedule="echo:7", output="7").exists()


def test_pump_of_1_0_starts_nothing_under_an_operators_strict_rate(runner, tmp_path):
    def start(code, *arguments):
        path = os.pathsep.join(map(str, (code, HERE / "project")))
        return runner.start(sys.executable, "-P", *arguments, environ={"PYTHONPATH": path})

    call_command("migrate", verbosity=0)
    connection.close()
    runner.open_gate()
    assert start(ROOT, "-c", ENQUEUE, str(runner.gate)).wait() == 0
    limit = Limit.objects.create(key="gateway", rate="3/day strict", source="operator")
    old = start(unpack("1.0.0", directory=tmp_path), "-m", "django", "runpumps")
    runner.until(lambda: "nothing starts under gateway" in old.log)
    new = start(ROOT, "-m", "django", "runpumps")
    echoes = Job.objects.filter(limit_key="gateway")
    runner.until(lambda: echoes.filter(state="succeeded").count() >= 3)
    new.terminate()
    assert (new.wait(), echoes.filter(run__gt=0).count()) == (0, 3)
    limit.delete()
    runner.until(lambda: not echoes.exclude(state="succeeded").exists())
    old.terminate()
    assert (old.wait(), "halted" in old.log) == (0, False)


def test_pump_that_ignores_the_dates_of_a_schedule_is_reported(runner, tmp_path):
    def alert_codes():
        return {alert["code"] for alert in backwave.status()["alerts"]}

    call_command("migrate", verbosity=0)
    connection.close()
    path = os.pathsep.join(map(str, (unpack("1.1.0", directory=tmp_path), HERE / "project")))
    command = (sys.executable, "-P", "-m", "django", "runpumps")
    old = runner.start(*command, environ={"PYTHONPATH": path})
    runner.until(Pump.objects.exists)
    assert "dates_ignored" not in alert_codes()
    backwave.save_schedule("later", every="1 day", start_at="2999-01-01", job=remind)
    assert "dates_ignored" in alert_codes()
    old.terminate()
    assert (old.wait(), "halted" in old.log) == (0, False)
    assert "dates_ignored" not in alert_codes()


@pytest.mark.cost("long")
@pytest.mark.platform("posix")
def test_pump_of_1_6_gets_the_log_of_a_process_that_runs_this_tree(runner, tmp_path):
    call_command("migrate", verbosity=0)
    connection.close()
    (tmp_path / "converter.py").write_text(CONVERTER)
    installed = tmp_path / "installed"
    installed.symlink_to(unpack("1.6.0", directory=tmp_path))
    path = os.pathsep.join(map(str, (installed, tmp_path, HERE / "project")))
    environ = {"PYTHONPATH": path, "DJANGO_SETTINGS_MODULE": "converter"}
    django = (sys.executable, "-P", "-m", "django")
    runner.start(*django, "runpumps", environ=environ)
    runner.until(Pump.objects.exists)

    # The package is upgraded in place, and the pump is not restarted yet.
    installed.unlink()
    installed.symlink_to(ROOT)
    assert runner.start(*django, "backwave_enqueue", "convert", environ=environ).wait() == 0
    runner.until(Lease.objects.filter(log__endswith="opening bad.pdf").exists)


class Installation:
    """A project whose copy of the package can be replaced under its running processes."""

    def __init__(self, runner, folder, *, versions):
        self._runner = runner
        # A worker would keep its version if the link were itself on the path, as a release's is.
        self._link = folder / "backwave_django"
        first, self._second = (version / "backwave_django" for version in versions)
        self._link.symlink_to(first)
        (folder / "sleeper.py").write_text(SLEEPER)
        self._environ = {
            "PYTHONPATH": os.pathsep.join(map(str, (folder, HERE / "project"))),
            "DJANGO_SETTINGS_MODULE": "sleeper",
            "PYTHONSAFEPATH": "1",
        }

    def start(self, *command):
        return self._runner.start(sys.executable, "-m", "django", *command, environ=self._environ)

    def enqueue(self, name, arguments="[]"):
        assert self.start("backwave_enqueue", name, "--args", arguments).wait() == 0

    def replace_package(self):
        self._link.unlink()
        self._link.symlink_to(self._second)


@pytest.fixture(params=["upgrade", "rollback"])
def installation(request, runner, tmp_path):
    call_command("migrate", verbosity=0)
    connection.close()
    versions = [unpack("1.7.0", directory=tmp_path), ROOT]
    if request.param == "rollback":
        versions.reverse()
    return Installation(runner, tmp_path, versions=versions)


@pytest.mark.cost("long")
@pytest.mark.platform("posix")
def test_process_of_another_version_than_its_pump_runs_only_one_job(runner, installation):
    # A job that ignores its timeout moves its type to processes, in either version.
    worker = installation.start("runpumps")
    installation.enqueue("sleep", "[600]")
    runner.until(lambda: "a new worker takes its slot" in worker.log)
    installation.replace_package()
    done = Job.objects.filter(wire_name="sleep", state="succeeded")
    for count in (1, 2):
        installation.enqueue("sleep", "[0]")
        runner.until(lambda count=count: done.count() == count)
    assert len({backwave.JobHandle(job.pk).refresh().output for job in done} - {worker.pid}) == 2


@pytest.mark.cost("long")
@pytest.mark.platform("linux")
def test_forks_can_use_the_store_after_the_package_is_replaced(runner, installation):
    installation.start("runpumps")
    installation.enqueue("start")
    runner.until(Job.objects.filter(wire_name="start", state="succeeded").exists)
    installation.replace_package()
    installation.enqueue("use_store")
    outcome = runner.until(Outcome.objects.filter(job__wire_name="use_store").first)
    assert outcome.kind == "succeeded", outcome.traceback
