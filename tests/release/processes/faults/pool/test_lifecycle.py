"""How the processes of a pool start and end."""

import os
from datetime import timedelta

import pytest

from backwave_django.models import Job, Lease, Outcome
from tests.release.processes.app import jobs as field_jobs
from tests.release.processes.faults.pausing import sleep_for
from tests.release.processes.faults.pool import jobs
from tests.release.processes.faults.pool.test_stopping import await_hang
from tests.release.processes.processes import await_death, descendants_of, is_alive
from tests.support.waiting import until

pytestmark = pytest.mark.long


@pytest.fixture
def with_services(tmp_path):
    top = {"SERVICES": f"{jobs.__name__}.register_services"}
    return {"top": top, "environ": {"POOL_FOLDER": str(tmp_path)}}


@pytest.fixture
def start_busy_pool(runner, ledger, start_pool, tmp_path):
    """A function that starts a pool whose first process is busy, and whose others never start."""

    def start(**settings):
        jobs.pid.enqueue(str(runner.gate))
        worker = start_pool(environ={"POOL_SLOW_IMPORT": str(tmp_path)}, **settings)
        first = runner.until(lambda: next(tmp_path.glob("*.importing"), None))
        first.with_suffix(".go").touch()
        runner.until(ledger.entries)
        return worker, int(first.stem)

    return start


def test_waiting_jobs_take_the_first_process_that_becomes_free(
    runner, start_busy_pool, finish, tmp_path
):
    worker, first = start_busy_pool(POOL_SIZE=20)
    handles = [jobs.pid.options(timeout=2).enqueue() for _ in range(19)]
    runner.until(lambda: Lease.objects.count() == 20)
    sleep_for(3)
    assert Lease.objects.count() == 20
    assert len(list(tmp_path.glob("*.importing"))) <= 1 + 4
    runner.open_gate()
    assert {finish(handle).output for handle in handles} == {first}
    descendants = descendants_of(worker.pid)
    assert runner.stop(worker) == [0]
    until(lambda: not any(map(is_alive, descendants)), seconds=20)


def test_job_is_put_back_while_no_process_starts(
    *, runner, ledger, start_pool, finish, tmp_path, with_services
):
    (tmp_path / "broken").touch()
    handle = jobs.once.enqueue()
    start_pool(**with_services)
    runner.until(Outcome.objects.exists)
    assert (ledger.entries(), Job.objects.get().spent) == ([], 0)
    (tmp_path / "broken").unlink()
    assert finish(handle).state == "succeeded"


def test_jobs_wait_for_a_busy_process_while_memory_is_short(
    *, runner, start_pool, finish, with_headroom
):
    handles = [jobs.pid.enqueue(str(runner.gate)) for _ in range(4)]
    Job.objects.filter(pk=handles[-1].id).update(lost=1)
    worker = start_pool(POOL_SIZE=4, prefix=with_headroom(0))
    runner.until(lambda: "wait for a busy process" in worker.log)
    runner.open_gate()
    (pid,) = {finish(handle).output for handle in handles}
    assert pid not in {None, worker.pid}
    assert Outcome.objects.count() == 4


def test_group_of_threads_falls_back_to_them_while_memory_is_short(
    start_pool, finish, with_headroom
):
    field_jobs.overdue.options(timeout=1).enqueue(600)
    worker = start_pool(POOL_TYPE="threads", prefix=with_headroom(0))
    assert finish(field_jobs.overdue.enqueue(0)).output == worker.pid
    assert "there is no memory for another" in worker.log


def test_each_idle_pump_keeps_one_process(
    *, runner, ledger, start_pool, finish, tmp_path, with_services
):
    handles = [jobs.pid.enqueue(str(runner.gate)) for _ in range(6)]
    start_pool(POOL_SIZE=3, PUMPS=2, **with_services)
    runner.until(lambda: len(ledger.entries()) == 6)
    runner.open_gate()
    pids = {finish(handle).output for handle in handles}
    until(lambda: sum(map(is_alive, pids)) == 2, seconds=90)
    sleep_for(2)
    assert sum(map(is_alive, pids)) == 2
    assert len(list(tmp_path.glob("*.closed"))) == 4
    assert finish(jobs.pid.enqueue()).output in pids


@pytest.mark.parametrize(
    ("end", "options"), [("terminate", ()), ("kill", ()), ("terminate", ("--reload",))]
)
def test_no_process_outlives_its_worker(
    *, runner, start_pool, finish, tmp_path, with_services, end, options
):
    jobs.hang.enqueue()
    worker = start_pool(*options, POOL_SIZE=2, SHUTDOWN_TIMEOUT=2, **with_services)
    await_hang(runner)
    idle = finish(jobs.pid.enqueue()).output
    descendants = descendants_of(worker.pid)
    getattr(worker, end)()
    worker.wait()
    for pid in descendants:
        await_death(pid)
    assert end == "kill" or (tmp_path / f"{idle}.closed").exists()


EXECUTOR_WITH_CLEANUP = """
import atexit, concurrent.futures, pathlib, sys

executor = concurrent.futures.ThreadPoolExecutor()
executor.submit(int).result()
if "--forkserver-of" in sys.argv:
    atexit.register(pathlib.Path(__file__).with_name("cleaned").touch)
"""


def test_fork_server_runs_exit_handlers_despite_an_idle_executor(
    runner, start_pool, finish, tmp_path
):
    (tmp_path / "agent").mkdir()
    (tmp_path / "agent/jobs.py").write_text(EXECUTOR_WITH_CLEANUP)
    path = os.pathsep.join([runner.environ["PYTHONPATH"], str(tmp_path)])
    worker = start_pool(environ={"PYTHONPATH": path, "FIELD_APPS": f"{__package__},agent"})
    finish(jobs.pid.enqueue())
    assert runner.stop(worker) == [0]
    until((tmp_path / "agent/cleaned").exists, seconds=10)


def test_job_expires_if_its_deadline_passes_while_it_waits_for_a_process(
    runner, ledger, start_busy_pool, finish
):
    start_busy_pool(POOL_SIZE=2)
    handle = jobs.pid.options(deadline=timedelta(seconds=3)).enqueue()
    runner.until(Lease.objects.filter(job=handle.id).exists)
    sleep_for(3)
    runner.open_gate()
    assert (finish(handle).cause, len(ledger.entries())) == ("expired", 1)


def test_pool_keeps_the_code_that_its_worker_started_with(runner, start_pool, finish, tmp_path):
    source = tmp_path / "release" / "jobs.py"
    source.parent.mkdir()
    source.write_text("from tests.release.processes.faults.pool import jobs; jobs.STATE += ['old']")
    path = os.pathsep.join([runner.environ["PYTHONPATH"], str(tmp_path)])
    worker = start_pool(environ={"PYTHONPATH": path, "FIELD_APPS": f"{__package__},release"})
    until(lambda: len(descendants_of(worker.pid)) == 2, seconds=30)
    source.write_text(source.read_text().replace("old", "newer"))
    assert finish(jobs.look_around.enqueue()).output[0] == ["old"]


def test_process_cleans_up_after_a_job_that_stops_at_its_timeout(
    start_pool, finish, tmp_path, with_services
):
    start_pool(**with_services)
    pid = finish(jobs.pid.enqueue()).output
    assert finish(jobs.hang.options(timeout=1).enqueue(listens=True)).cause == "timed_out"
    await_death(pid)
    assert (tmp_path / f"{pid}.closed").exists()


def test_new_process_in_a_group_of_processes_has_the_same_setup(start_pool, finish, with_services):
    start_pool(**with_services)
    assert finish(jobs.state_apart.enqueue()).output == ["set up"]


def test_pool_of_a_group_of_threads_sets_up_no_unused_services(
    start_pool, finish, tmp_path, with_services
):
    (tmp_path / "broken").touch()  # as if the setup bound a port
    field_jobs.overdue.options(timeout=1).enqueue(600)
    worker = start_pool(POOL_TYPE="threads", **with_services)
    assert finish(field_jobs.overdue.enqueue(0)).output not in {None, worker.pid}


def test_worker_warns_of_missing_telemetry_and_of_a_cleanup_that_is_cut_off(
    runner, start_pool, finish, with_services
):
    with_services["environ"] |= {"POOL_WORKER_HAS_SENTRY": "1", "POOL_CLOSE_SECONDS": "600"}
    worker = start_pool(**with_services)
    finish(jobs.pid.enqueue())
    assert runner.stop(worker) == [0]
    assert "Sentry is set up in the worker, but not in" in worker.log
    assert "did not finish its cleanup" in worker.log
