"""A job in the pool can always be stopped, and its end hits no other job."""

import os
import re
import resource
import signal
from pathlib import Path

import psutil
import pytest

from backwave_django.models import Job, Lease, Outcome, Pump
from tests.release.processes.faults.evidence.test_logs import messages
from tests.release.processes.faults.pool import jobs
from tests.release.processes.processes import await_death
from tests.support.waiting import until

LONG = pytest.mark.long


def await_hang(runner):
    """Return the pids of the process that hangs, and of its program."""
    log = runner.until(Lease.objects.filter(log__contains="hanging").first).log
    return [int(pid) for pid in re.findall(r"(?:in|with) (\d+)", log)]


@pytest.mark.parametrize("listens", [False, pytest.param(True, marks=LONG)])
@pytest.mark.parametrize(
    "cause", ["timeout", pytest.param("cancel", marks=LONG), pytest.param("lease", marks=LONG)]
)
def test_stopped_job_takes_only_its_own_process_along(
    *, runner, start_pool, finish, settings, cause, listens
):
    bystander = jobs.pid.enqueue(str(runner.gate))
    hung = jobs.hang.options(timeout=2 if cause == "timeout" else 600).enqueue(listens=listens)
    start_pool(POOL_SIZE=2)
    pids = await_hang(runner)
    if cause == "cancel":
        hung.cancel(actor="test")
        settings.BACKWAVE = {"GROUPS": {"field": {"POOL_TYPE": "processes"}}}
        assert listens or "is killed" in " ".join(reason.text for reason in hung.explain())
    elif cause == "lease":
        Lease.objects.filter(job=hung.id).delete()
    for pid in pids:
        await_death(pid)
    runner.open_gate()
    assert finish(bystander).state == "succeeded"
    assert Outcome.objects.filter(job=bystander.id).count() == 1
    if cause != "lease":
        assert finish(hung).cause == ("timed_out" if cause == "timeout" else "operator")


@LONG
@pytest.mark.platform("linux")
def test_killed_job_leaves_its_stack_but_no_core_dump(start_pool, finish, tmp_path):
    _, max_size = resource.getrlimit(resource.RLIMIT_CORE)
    pattern = Path("/proc/sys/kernel/core_pattern").read_text()
    if max_size != resource.RLIM_INFINITY or not pattern.startswith("core"):
        pytest.skip("this system writes no core dumps into the working directory")
    worker = start_pool()
    hung = jobs.hang_with_core_dumps.options(timeout=1).enqueue(str(tmp_path))
    assert finish(hung).cause == "timed_out"
    until(lambda: "in hang_with_core_dumps" in worker.log.partition("was killed")[2], seconds=30)
    assert list(tmp_path.glob("core*")) == []


@LONG
def test_log_of_a_killed_job_does_not_say_that_python_has_crashed(runner, start_pool, finish):
    worker = start_pool()
    finish(jobs.hang.options(timeout=1).enqueue())
    runner.until(lambda: "in hang" in worker.log.partition("was killed")[2])
    assert "Fatal Python error" not in worker.log


@LONG
@pytest.mark.parametrize("is_new", [False, True], ids=["pooled", "new"])
def test_log_ties_the_pid_of_a_killed_process_to_its_job(runner, start_pool, is_new):
    handle = jobs.hang.enqueue()
    Job.objects.update(crashed=int(is_new))
    worker = start_pool()
    pid, _program = await_hang(runner)
    os.kill(pid, signal.SIGKILL)
    crash = runner.until(Outcome.objects.first)
    (line, *_) = [each for each in worker.log.splitlines() if "killed its process" in each]
    assert str(handle.id) in line
    assert f"SIGKILL (pid {pid})" in line
    assert str(pid) not in crash.message  # Equal crashes must stay in one group.


@pytest.mark.smoke
def test_crash_blames_only_its_job_and_leaves_its_type_in_the_pool(
    start_pool, finish, admin_client, settings
):
    before = [jobs.convert.enqueue("good.pdf", pages=3) for _ in range(4)]
    worker = start_pool()
    bad = finish(jobs.convert.enqueue("bad.pdf"))
    after = [finish(jobs.convert.enqueue("good.pdf")) for _ in range(2)]
    crash = Outcome.objects.exclude(kind="succeeded").get()
    assert (crash.job_id, crash.kind, messages(crash.log)) == (
        bad.id,
        "crashed",
        ["opening bad.pdf"],
    )
    assert "in convert" in crash.traceback
    (first,), (second,) = ({finish(each).output for each in handles} for handles in (before, after))
    assert len({first, second, bad.output}) == 3
    settings.BACKWAVE = {"GROUPS": {"field": {"POOL_TYPE": "processes"}}}
    page = admin_client.get("/admin/backwave/jobtype/pool.convert/change/").text
    assert "pool.convert" in page
    assert "for an hour" not in worker.log + page


@LONG
def test_group_of_threads_keeps_starting_processes_after_a_crash(start_pool, finish, admin_client):
    bad = jobs.convert.enqueue("bad.pdf")
    Job.objects.update(lost=1)  # Otherwise it would take its worker along.
    worker = start_pool(POOL_TYPE="threads")
    finish(bad)
    pids = {finish(jobs.convert.enqueue("good.pdf")).output for _ in range(2)}
    assert len(pids - {worker.pid}) == 2
    assert worker.log.count("each job gets a new process") == 1
    page = admin_client.get("/admin/backwave/jobtype/pool.convert/change/")
    assert "Each job gets a new process" in page.text


@pytest.mark.parametrize(
    "fate",
    [
        "killed with the job in its socket",
        *(pytest.param(each, marks=LONG) for each in ("killed", "frozen", "orphaned")),
    ],
)
def test_job_for_a_dead_idle_process_gets_another(runner, ledger, start_pool, finish, fate):
    start_pool()
    idle = finish(jobs.pid.enqueue()).output
    if fate in {"killed", "orphaned"}:
        os.kill(idle if fate == "killed" else psutil.Process(idle).ppid(), signal.SIGKILL)
        await_death(idle)
    else:
        os.kill(idle, signal.SIGSTOP)
    handle = jobs.once.options(timeout=5).enqueue()
    if fate == "killed with the job in its socket":
        runner.until(Pump.objects.filter(executing=1, succeeded=1).exists)
        os.kill(idle, signal.SIGKILL)
    assert finish(handle).state == "succeeded"
    assert Outcome.objects.filter(job=handle.id).count() == 1
    assert len(ledger.of("start")) == 2
