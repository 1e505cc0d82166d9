"""Parents and their children. A command serves all that it was asked to serve, or ends."""

import json
import os
import signal
import socket
import sys

import pytest
from django.core.management import call_command
from django.utils import timezone

from backwave_django import monitor, operations
from backwave_django.core.actions import Actor
from backwave_django.jobs.handles import JobHandle
from backwave_django.jobs.ids import new_id
from backwave_django.models import Job, Lease, Notice, Pump
from tests.release.processes.app import jobs
from tests.release.processes.processes import await_death, children_of, enqueue_unknown, is_alive
from tests.support.paths import ROOT
from tests.support.pumps.probes import answer
from tests.support.waiting import until


def pids() -> set[int]:
    return set(Pump.objects.filter(stopped_at=None).values_list("pid", flat=True))


def test_a_dead_child_is_replaced_and_its_jobs_are_recovered_at_once(runner, ledger, is_on_pool):
    handle = jobs.kill_process.enqueue()
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    address = f"127.0.0.1:{port}"
    parent = runner.runpumps("--processes", "2", "--http-bind", address, LEASE_DURATION=600)
    runner.until(lambda: ledger.of("finish"))
    runner.until(lambda: handle.refresh().state == "succeeded")
    runner.until(lambda: len(found := pids()) == 2 and found == set(children_of(parent.pid)))
    if is_on_pool:  # The new child's first process starts after its pump.
        runner.until(lambda: answer(port, "/readyz")[0] == 200)
    assert answer(port, "/readyz") == (200, "2 of 2 pumps are running\n")
    parent.terminate()
    assert parent.wait() == 0


def test_child_that_waits_for_its_restart_does_not_start_during_a_shutdown(runner):
    parent = runner.runpumps("--processes", "2")
    for deaths in (1, 2, 3):  # The same child dies each time, so its restarts back off.
        runner.until(lambda: len(found := pids()) == 2 and found == set(children_of(parent.pid)))
        os.kill(Pump.objects.filter(stopped_at=None).latest("started_at").pid, signal.SIGKILL)
        runner.until(lambda deaths=deaths: parent.log.count("died with exit code") == deaths)
    parent.terminate()
    assert parent.wait() == 0


@pytest.mark.long
def test_children_drain_when_their_parent_is_gone(runner, ledger):
    parent = runner.runpumps("--processes", "2")
    runner.until(lambda: len(pids()) == 2)
    children = pids()
    jobs.until.enqueue(str(runner.gate))
    runner.until(lambda: ledger.of("start"))
    parent.kill()
    runner.open_gate()
    for child in children:
        await_death(child)
    assert len(ledger.of("finish")) == 1
    assert not pids()


def test_a_signal_to_every_process_of_a_service_is_one_request(runner, ledger):
    jobs.until.enqueue_many([(str(runner.gate),)] * 4)
    parent = runner.runpumps("--processes", "2", SHUTDOWN_TIMEOUT=60)
    runner.until(lambda: len(ledger.of("start")) == 4)
    children = children_of(parent.pid)
    for pid in children:
        os.kill(pid, signal.SIGTERM)
    parent.terminate()
    runner.until(lambda: len(ledger.of("asked")) == 4)
    runner.open_gate()
    assert parent.wait() == 0
    assert len(ledger.of("start")) == len(ledger.of("finish")) == 4


@pytest.mark.long
def test_a_second_signal_to_the_parent_ends_its_children(runner, ledger):
    jobs.stubborn.enqueue()
    parent = runner.runpumps("--processes", "2", SHUTDOWN_TIMEOUT=300)
    runner.until(lambda: len(pids()) == 2)
    children = pids()
    runner.until(lambda: ledger.of("start"))
    parent.signal(signal.SIGINT)
    runner.until(lambda: ledger.of("asked"))
    runner.until(lambda: parent.signal(signal.SIGINT) or not is_alive(parent.pid))
    assert parent.wait() == 130
    for child in children:
        await_death(child)


#: A project whose new children wait or die, as ``CHILDREN`` says, once the file ``TURN`` exists.
MANAGE = """
import os, sys, time
import django
from django.core.management import execute_from_command_line

if "--child-of" in sys.argv and os.path.exists(os.environ["TURN"]):
    parent = os.getppid()
    while os.environ["CHILDREN"] == "wait" and os.getppid() == parent:
        time.sleep(0.1)
    sys.exit(1)
django.setup()
from backwave_django import alerting
from backwave_django.pumps.supervisor import supervisor

alerting.ALERT_POLL_SECONDS = supervisor._REPORT_OVERDUE_SECONDS = 0.1
supervisor.MAX_DEATHS = 2
execute_from_command_line()
"""


def supervise(runner, tmp_path, **environ):
    (tmp_path / "manage.py").write_text(MANAGE)
    environ = {"TURN": str(tmp_path / "turn"), "PYTHONPATH": str(ROOT), **environ}
    command = ("runpumps", "--group", "field", "--processes", "2")
    return runner.start(sys.executable, str(tmp_path / "manage.py"), *command, environ=environ)


@pytest.mark.long
def test_parent_checks_for_alerts_and_feeds_the_watchdog_while_children_start(runner, tmp_path):
    (tmp_path / "turn").touch()
    alerts = json.dumps({"ALERTS": "builtins.print"})
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        name = f"backwave-{new_id()}"
        systemd.bind(f"\0{name}")
        systemd.settimeout(60)
        supervise(
            runner, tmp_path, CHILDREN="wait", NOTIFY_SOCKET=f"@{name}", FIELD_BACKWAVE=alerts
        )
        assert {systemd.recv(100) for _ in range(3)} == {b"WATCHDOG=1"}
    runner.until(Notice.objects.exists)


@pytest.mark.long
def test_first_signal_lets_jobs_finish_when_the_parent_has_already_given_up(
    runner, ledger, tmp_path
):
    jobs.until.enqueue(str(runner.gate))
    parent = supervise(runner, tmp_path, CHILDREN="die")
    runner.until(lambda: ledger.of("start") and len(pids()) == 2)
    (tmp_path / "turn").touch()
    (idle,) = pids() - {Pump.objects.get(pk=Lease.objects.get().pump_id).pid}
    os.kill(idle, signal.SIGKILL)
    runner.until(lambda: ledger.of("asked"))
    parent.terminate()
    runner.open_gate()
    assert (parent.wait(), len(ledger.of("finish"))) == (5, 1)


BODY = """
import backwave_django as backwave

@backwave.job("reloaded.version", retry=backwave.Retry(max_attempts=1))
def version():
    return {version}
"""


@pytest.mark.long
def test_changed_code_runs_next_and_a_syntax_error_is_survived(runner, ledger, tmp_path):
    app = tmp_path / "reloaded"
    app.mkdir()
    (app / "__init__.py").touch()
    code = app / "jobs.py"
    write(code, BODY.format(version=1), at=1)
    environ = {
        "FIELD_APPS": "reloaded",
        "PYTHONPATH": f"{tmp_path}{os.pathsep}{os.environ.get('PYTHONPATH', '')}",
        "PYTHONDONTWRITEBYTECODE": "1",
    }
    parent = runner.runpumps("--reload", environ=environ)
    runner.until(lambda: len(pids()) == 1)
    first = pids()
    assert output_of_a_run() == 1
    jobs.until.enqueue(str(runner.gate))
    runner.until(lambda: ledger.of("start"))
    write(code, BODY.format(version=2), at=2)
    runner.until(lambda: "changed, restarting" in parent.log)
    assert pids() == first, "the running job is waited for"
    runner.open_gate()
    # One look each time: between two looks the old one may go and the new one not be there yet.
    runner.until(lambda: len(pids() - first) == 1)
    assert pids().isdisjoint(first)
    assert len(children_of(parent.pid)) == 1
    assert output_of_a_run() == 2
    write(code, "def version(:", at=3)
    runner.until(lambda: "waiting for a change" in parent.log)
    assert "SyntaxError" in parent.log
    write(code, BODY.format(version=4), at=4)
    assert output_of_a_run() == 4
    parent.terminate()
    assert parent.wait() == 0
    assert [entry.attempt for entry in ledger.of("finish")] == [1]


def write(path, text, *, at):
    """Change a file so that its time of change differs, however fast the test is."""
    path.write_text(text)
    os.utime(path, (1_000_000_000 + at, 1_000_000_000 + at))


def output_of_a_run() -> object:
    job_id = new_id()
    enqueue_unknown("reloaded.version", job_id=job_id)
    until(lambda: Job.objects.get(pk=job_id).state == "succeeded")
    return JobHandle(job_id).refresh().output


QUICK = {"HEARTBEAT_INTERVAL": 0.2}
FROZEN = "has not responded"


def shut_down(pump):
    operations.drain(pump.pk, actor=Actor(name="maria"), now=timezone.now())


@pytest.mark.long
def test_children_that_stop_or_die_are_replaced_and_three_deaths_raise_an_alert(runner):
    def replace(end):
        runner.until(lambda: len(pids()) == 2)
        pump = Pump.objects.filter(stopped_at=None).latest("started_at")
        end(pump)
        runner.until(lambda: len(found := pids()) == 2 and pump.pid not in found)

    def codes():
        return [
            each.code
            for each in monitor.compute_alerts(clock=monitor.database_clock())
            if each.severe
        ]

    parent = runner.runpumps("--processes", "2", **QUICK)
    replace(lambda pump: os.kill(pump.pid, signal.SIGTERM))
    replace(shut_down)
    assert parent.log.count("has stopped, replacing it") == 2
    for _ in range(3):
        assert codes() == []
        replace(lambda pump: os.kill(pump.pid, signal.SIGKILL))
    assert codes() == ["dying"]
    parent.terminate()
    assert parent.wait() == 0


@pytest.mark.long
@pytest.mark.not_on_pool("needs a job that holds its pump's GIL")
def test_frozen_child_is_replaced_and_its_job_runs_again(runner):
    handle = jobs.freeze.enqueue()
    parent = runner.runpumps("--max-memory", "9GB", LEASE_DURATION=5)
    runner.until(lambda: handle.refresh().state == "succeeded")
    assert FROZEN in parent.log


@pytest.mark.long
@pytest.mark.not_on_pool("needs a job that holds its pump's GIL")
def test_frozen_child_does_not_hold_up_the_shutdown(runner, ledger):
    jobs.freeze.enqueue()
    parent = runner.runpumps("--max-memory", "9GB", LEASE_DURATION=600, SHUTDOWN_TIMEOUT=0)
    runner.until(lambda: ledger.of("start"))
    parent.terminate()
    assert (parent.wait(), FROZEN in parent.log) == (5, True)
    assert (Job.objects.get().state, Lease.objects.count()) == ("scheduled", 0)


@pytest.mark.long
@pytest.mark.not_on_pool("needs a job that makes its pump's process grow")
def test_large_process_finishes_its_jobs_and_is_replaced(runner, ledger):
    long = jobs.until.enqueue(str(runner.gate))
    parent = runner.runpumps("--max-memory", " 0.3 GiB", SHUTDOWN_TIMEOUT=0, **QUICK)
    runner.until(lambda: ledger.of("start"))
    (first,) = pids()
    jobs.leak.enqueue(320)
    runner.until(Pump.objects.filter(health="draining").exists)
    later = jobs.sleep.enqueue(0)
    runner.open_gate()
    runner.until(lambda: later.refresh().state == "succeeded")
    assert long.refresh().output == first != later.output
    assert (Job.objects.get(pk=long.id).run, ledger.of("asked")) == (1, [])
    assert "finishing its jobs to be replaced" in parent.log


@pytest.mark.long
def test_size_that_cannot_work_is_refused(runner):
    wrong = {"500": "use a unit", "1MB": "a new process already has"}
    started = {size: runner.runpumps("--max-memory", size) for size in wrong}
    for size, process in started.items():
        assert process.wait() != 0
        assert wrong[size] in process.log


@pytest.mark.long
@pytest.mark.parametrize("more", [["--group", "other"], ["--processes", "2"]])
def test_command_ends_when_one_pump_has_made_its_attempts(runner, more):
    jobs.noop.enqueue()
    assert runner.runpumps("--max-jobs", "1", *more).wait() == 0
    assert Job.objects.get().state == "succeeded"


@pytest.mark.long
def test_process_ends_when_an_operator_shuts_one_of_its_pumps_down(runner):
    process = runner.runpumps("--group", "other", **QUICK)
    runner.until(lambda: Pump.objects.count() == 2)
    shut_down(Pump.objects.get(group="field"))
    assert process.wait() == 0


@pytest.mark.parametrize("options", ["--once", "--max-jobs 1", "--drain --reload"])
@pytest.mark.long
def test_jobs_that_stay_behind_are_counted(runner, options):
    call_command("backwave_limit", "--queue", "default", "--rate", "1/hour")
    jobs.noop.enqueue_many([()] * 3)
    process = runner.runpumps(*options.split())
    assert process.wait() == 0
    assert process.log.count("due jobs in queue default, left for the next run: 2") == 1


@pytest.mark.long
def test_reload_notices_a_new_module_of_jobs(runner, tmp_path):
    (tmp_path / "reloaded").mkdir()
    (tmp_path / "reloaded" / "__init__.py").touch()
    environ = {"FIELD_APPS": "reloaded", "PYTHONPATH": f"{tmp_path}{os.pathsep}{ROOT}"}
    runner.runpumps("--reload", environ=environ)
    first = runner.until(pids)
    code = "import backwave_django\nbackwave_django.job('reloaded.version')(lambda: 1)\n"
    (tmp_path / "draft").write_text(code)
    (tmp_path / "draft").rename(tmp_path / "reloaded" / "tasks.py")
    runner.until(lambda: pids() - first)
    assert output_of_a_run() == 1
