"""Signals, exit codes, and what bodies leave behind."""

import os
import signal
import sys
from datetime import timedelta
from pathlib import Path

import pytest
from django.utils import timezone

from backwave_django import Retry
from backwave_django.core.actions import Actor
from backwave_django.jobs.ids import new_id
from backwave_django.models import Job, Outcome, Pump
from backwave_django.models.environment import Environment
from backwave_django.store import default_store
from tests.release.processes.app import jobs
from tests.release.processes.processes import children_of, descendants_of, enqueue_unknown, is_alive
from tests.support.paths import ROOT


@pytest.mark.smoke
@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGINT], ids=["TERM", "INT"])
def test_a_deploy_lets_running_jobs_finish_and_begins_none(runner, ledger, signum):
    jobs.until.enqueue_many([(str(runner.gate),)] * 30)
    process = runner.runpumps(POOL_SIZE=20)
    runner.until(lambda: len(ledger.of("start")) == 20)
    process.signal(signum)
    runner.until(lambda: len(ledger.of("asked")) == 20)
    runner.open_gate()
    assert process.wait() == 0
    assert len(ledger.of("start")) == len(ledger.of("finish")) == 20
    assert runner.runpumps("--drain").wait() == 0
    assert len(ledger.of("finish")) == 30
    assert {entry.attempt for entry in ledger.entries()} == {1}


def test_a_job_that_outlives_the_grace_is_free_at_once(runner, ledger, is_on_pool):
    handle = jobs.stubborn.enqueue()
    # A pool needs a second to kill the job, and then leaves nothing running.
    process = runner.runpumps(SHUTDOWN_TIMEOUT=4 if is_on_pool else 1)
    runner.until(lambda: ledger.of("start"))
    process.terminate()
    assert process.wait() == (0 if is_on_pool else 4)
    job = Job.objects.get(pk=handle.id)
    assert (job.state, job.spent) == ("scheduled", 0)
    if is_on_pool:
        assert f"{handle.id} (field.stubborn) was released" in process.log
    else:
        assert f"they will run again: field.stubborn {handle.id}" in process.log


def test_a_job_that_deploys_keep_interrupting_backs_off_and_ends(runner, ledger):
    handle = jobs.until.enqueue(str(runner.gate))
    for earlier, state in ((9, "scheduled"), (99, "dead_lettered")):
        starts = len(ledger.of("start"))
        Job.objects.update(interrupted=earlier, due_at=timezone.now())
        process = runner.runpumps(SHUTDOWN_TIMEOUT=0.1)
        runner.until(lambda starts=starts: len(ledger.of("start")) > starts)
        process.terminate()
        assert process.wait() == 4
        job = Job.objects.get(pk=handle.id)
        assert (job.state, job.spent) == (state, 0)
        outcome = Outcome.objects.latest("id")
        assert "the worker shut down" in outcome.message
        assert job.terminal_at or job.due_at > outcome.finished_at
        assert ("will run again" in process.log) == (state == "scheduled")
        assert (f"job {handle.id} was dead-lettered" in process.log) == (state != "scheduled")


@pytest.mark.long
def test_a_rolling_deploy_does_not_make_a_job_miss_its_deadline(runner, ledger):
    deadline = timezone.now() + timedelta(minutes=5)
    jobs.until.options(retry=Retry(initial=600), deadline=deadline).enqueue(str(runner.gate))
    Job.objects.update(interrupted=3)
    process = runner.runpumps(SHUTDOWN_TIMEOUT=0.1)
    runner.until(lambda: ledger.of("start"))
    process.terminate()
    assert process.wait() == 4
    assert Job.objects.get().due_at < deadline
    runner.open_gate()
    runner.runpumps()
    runner.until(lambda: Job.objects.get().state == "succeeded")


@pytest.mark.long
def test_every_attempt_is_a_line_without_any_configuration(runner):
    good, bad = jobs.noop.enqueue(), jobs.fail.enqueue()
    process = runner.runpumps("--drain")
    assert process.wait() == 0
    assert f"job {good.id} (field.noop) succeeded: attempt 1, queue default" in process.log
    assert f"job {bad.id} (field.fail) failed on attempt 1, no further attempt" in process.log


@pytest.mark.long
@pytest.mark.parametrize(
    ("signum", "code"), [(signal.SIGTERM, 143), (signal.SIGINT, 130)], ids=["TERM", "INT"]
)
def test_a_second_signal_ends_it_now(runner, ledger, signum, code):
    jobs.stubborn.enqueue()
    process = runner.runpumps(SHUTDOWN_TIMEOUT=300)
    runner.until(lambda: ledger.of("start"))
    process.signal(signum)
    runner.until(lambda: "waiting up to 300 s for 1 running job; press Ctrl-C again" in process.log)
    runner.until(lambda: process.signal(signum) or not is_alive(process.pid))
    assert process.wait() == code
    assert runner.runpumps("--drain").wait() == 0
    assert [entry.run for entry in ledger.of("finish")] == [2]


@pytest.mark.long
@pytest.mark.parametrize("options", ["", "--reload"])
def test_one_sigint_for_the_group_of_uv_run_is_one_request(runner, ledger, need_program, options):
    handle = jobs.until.enqueue(str(runner.gate))
    uv = str(Path(sys.executable).with_name("uv"))
    launcher = [need_program("setsid"), uv, "run", "--offline", "--no-project", "-v"]
    process = runner.runpumps(*options.split(), prefix=launcher, SHUTDOWN_TIMEOUT=300)
    runner.until(lambda: ledger.of("start"))
    os.killpg(process.pid, signal.SIGINT)
    runner.until(lambda: "SIGINT, forwarding" in process.log and "shutting down" in process.log)
    runner.open_gate()
    assert process.wait() == 0
    assert handle.refresh().state == "succeeded"


def test_children_of_bodies_can_be_stopped(runner):
    handle = jobs.child_signals.enqueue()
    assert runner.runpumps("--drain").wait() == 0
    assert handle.refresh().output == {"code": -15, "blocked": "0" * 16}


def test_threads_that_bodies_leave_behind_do_not_keep_the_process(runner, ledger):
    jobs.leave_behind.enqueue()
    process = runner.runpumps(SHUTDOWN_TIMEOUT=300)
    runner.until(lambda: ledger.of("finish"))
    process.terminate()
    assert process.wait() == 0


@pytest.mark.long
def test_jobs_that_fail_are_a_clean_end(runner, ledger):
    jobs.fail.enqueue()
    assert runner.runpumps("--once").wait() == 0
    assert not Job.objects.exclude(state="dead_lettered").exists()
    jobs.noop.enqueue_many([()] * 3)
    assert runner.runpumps("--max-jobs", "2").wait() == 0
    assert len(ledger.of("start")) == 2


WRONG = {
    "nowhere": (["--group", "nowhere"], {}, 'BACKWAVE["GROUPS"] has: field, other'),
    "bad setting": ([], {"FIELD_SETTINGS": '{"POOL_SIZE": "many"}'}, '["POOL_SIZE"]'),
    "no file": ([], {"DATABASE_URL": "sqlite:////no/such/place"}, "Cannot use database"),
    "no server": ([], {"DATABASE_URL": "postgres://u:hunter2@127.0.0.1:1/d"}, "refused"),
    "no tables": ([], {"DATABASE_URL": "sqlite://:memory:"}, "run manage.py migrate"),
}


@pytest.mark.long
def test_what_cannot_work_is_refused_with_a_sentence(runner):
    started = {
        name: runner.runpumps(*options, environ=environ)
        for name, (options, environ, _) in WRONG.items()
    }
    for name, (_, _, said) in WRONG.items():
        process = started[name]
        assert process.wait() == 1, name
        assert said in process.log
        assert "hunter2" not in process.log
        assert "Traceback" not in process.log


def test_a_dry_run_says_what_would_run_and_ends(runner):
    process = runner.runpumps("--dry-run", "--group", "other", POOL_SIZE=7)
    assert process.wait() == 0
    assert f"pid {process.pid}" in process.log
    assert "group field: 1 pump of 7 slots, queues default" in process.log
    assert "    LEASE_DURATION = 1 min\n" in process.log
    assert "group other: 1 pump of 1 slot, queues other, critical, mail" in process.log


@pytest.mark.long
def test_a_process_behind_a_rolling_deploy_hands_back_what_it_does_not_know(runner, ledger):
    job_id = new_id()
    enqueue_unknown("field.next_release", job_id=job_id)
    old = runner.runpumps()
    runner.until(lambda: Job.objects.filter(pk=job_id, unroutable_since__isnull=False).exists())
    assert Job.objects.get(pk=job_id).state == "scheduled"
    old.terminate()
    assert old.wait() == 0
    # It rests for a while, so that those who cannot run it do not pass it round.
    default_store().run_now([job_id], actor=Actor(name="test"), now=timezone.now())
    new = runner.runpumps("--drain", environ={"FIELD_RELEASE": "2"})
    assert new.wait() == 0
    (entry,) = ledger.entries()
    assert (entry.job_id, entry.attempt) == (job_id, 1)
    assert Job.objects.get(pk=job_id).state == "succeeded"


def begin_to_convert(runner):
    handle = jobs.convert.enqueue(str(runner.gate))
    runner.until(Path(f"{runner.gate}.begun").exists)
    return handle


@pytest.mark.long
def test_signal_to_the_main_process_alone_lets_programs_of_jobs_finish(runner):
    parent = runner.runpumps("--processes", "2", SHUTDOWN_TIMEOUT=300)
    handle = begin_to_convert(runner)
    parent.terminate()  # as with KillMode=mixed
    runner.until(lambda: "waiting up to" in parent.log)
    runner.open_gate()
    assert (parent.wait(), handle.refresh().state) == (0, "succeeded")


#: Does what the pause container of a pod does: it reaps all processes that have lost their parent.
PAUSE = """
import os, subprocess, sys
main = subprocess.Popen(sys.argv[1:]).pid
while (ended := os.wait())[0] != main: pass
os._exit(abs(os.waitstatus_to_exitcode(ended[1])))
"""


@pytest.mark.long
def test_process_1_warns_and_a_shared_namespace_leaves_no_zombies(runner, namespace):
    alone = runner.runpumps("--drain", prefix=namespace)
    assert (alone.wait(), "shareProcessNamespace" in alone.log) == (0, True)
    pod = runner.runpumps(prefix=[*namespace, sys.executable, "-c", PAUSE])
    handle = begin_to_convert(runner)
    (pause,) = children_of(pod.pid)
    runner.until(lambda: len(children_of(pause)) == 1)
    assert "shareProcessNamespace" not in pod.log
    os.kill(*children_of(pause), signal.SIGTERM)
    runner.open_gate()
    assert (pod.wait(), handle.refresh().state) == (0, "succeeded")


def test_in_a_shared_namespace_a_signal_during_the_start_is_not_lost(runner, namespace, tmp_path):
    (tmp_path / "slow.py").write_text("import signal\nprint('loading')\nsignal.pause()\n")
    environ = {"FIELD_APPS": "slow", "PYTHONPATH": f"{tmp_path}{os.pathsep}{ROOT}"}
    pod = runner.runpumps(prefix=[*namespace, sys.executable, "-c", PAUSE], environ=environ)
    runner.until(lambda: "loading" in pod.log)
    os.kill(descendants_of(pod.pid)[-1], signal.SIGTERM)
    assert pod.wait() == signal.SIGTERM


@pytest.mark.parametrize("processes", ["1", pytest.param("2", marks=pytest.mark.long)])
def test_another_environments_name_ends_it_with_3(runner, processes):
    process = runner.runpumps("--processes", processes, HEARTBEAT_INTERVAL=0.2)
    runner.until(lambda: Pump.objects.count() == int(processes))
    Environment.objects.create(name="production")
    process.was_signalled = True  # to end badly is what it should
    assert process.wait() == 3
