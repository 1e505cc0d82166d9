"""A group of processes whose first process is slow to start, or does not start."""

import os
import signal
from urllib.error import URLError
from urllib.request import urlopen

import pytest

from backwave_django.models import Job, Lease, Outcome, Pump
from testproject.devpostgres import free_port
from tests.release.processes.app import jobs as field_jobs
from tests.release.processes.faults.pausing import sleep_for
from tests.release.processes.faults.pool import jobs as pool_jobs
from tests.release.processes.faults.pool.bakery import jobs
from tests.release.processes.processes import await_death, descendants_of

pytestmark = pytest.mark.platform("linux")
LONG = pytest.mark.long


@pytest.fixture
def start_held(runner, start_bakery, tmp_path):
    """A function that starts a worker, and returns once its pool is held at a stage."""

    def start(stage, *options, **settings):
        (tmp_path / f"hold-{stage}").touch()
        worker = start_bakery("fork", *options, **settings)
        runner.until(lambda: any(tmp_path.glob(f"*.{stage}")))
        await_heartbeat(runner)  # By now, an ordinary pump would have claimed.
        return worker

    return start


def await_heartbeat(runner):
    pump = runner.until(Pump.objects.filter(group="field").last)
    runner.until(Pump.objects.filter(pk=pump.pk, seen_at__gt=pump.seen_at).exists)


class Probe:
    def __init__(self):
        self.address = f"127.0.0.1:{free_port()}"

    def is_ready(self):
        try:
            with urlopen(f"http://{self.address}/readyz", timeout=30):
                return True
        except URLError as error:
            getattr(error, "close", bool)()
            return False


def test_rate_holds_although_the_project_is_slow_to_import(runner, ledger, start_held, tmp_path):
    jobs.order.enqueue_many([()] * 30)
    start_held("import", POOL_SIZE=20)
    sleep_for(2)  # The rate would allow further claims meanwhile.
    assert not Lease.objects.exists()
    (tmp_path / "hold-import").unlink()
    runner.until(lambda: len(ledger.entries()) >= 5)
    starts = sorted(entry.at for entry in ledger.entries())
    assert starts[4] - starts[0] >= 1


@pytest.mark.long
def test_strict_rate_holds_while_a_process_is_replaced(
    runner, ledger, start_bakery, finish, tmp_path
):
    start_bakery("fork", POOL_SIZE=20, LEASE_DURATION=60)
    finish(jobs.look.enqueue())
    (tmp_path / "hold-services").touch()
    finish(jobs.print_and_hang.enqueue())
    jobs.order_strictly.enqueue_many([()] * 10)
    sleep_for(4)
    (tmp_path / "hold-services").unlink()
    runner.until(lambda: len(ledger.entries()) >= 5)
    starts = sorted(entry.at for entry in ledger.entries())
    assert starts[4] - starts[0] >= 1


@LONG
def test_kill_during_the_start_costs_no_job(runner, start_held, start_bakery, finish, tmp_path):
    handles = [jobs.order.enqueue() for _ in range(2)]
    start_held("import", POOL_SIZE=2, LEASE_DURATION=3).kill()
    (tmp_path / "hold-import").unlink()
    start_bakery("fork")
    assert [finish(handle).state for handle in handles] == ["succeeded"] * 2
    assert Outcome.objects.count() == 2


@pytest.mark.parametrize(
    "options",
    [
        pytest.param((), id="alone"),
        pytest.param(("--processes", "2"), id="supervised", marks=LONG),
        pytest.param(("--reload",), id="reloading", marks=LONG),
    ],
)
def test_worker_is_ready_once_a_job_can_run(runner, start_held, finish, tmp_path, options):
    probe = Probe()
    start_held("services", "--http-bind", probe.address, *options)
    runner.until(lambda: Pump.objects.count() == (2 if "--processes" in options else 1))
    assert not probe.is_ready()
    (tmp_path / "hold-services").unlink()
    runner.until(probe.is_ready)
    assert finish(jobs.order.enqueue()).state == "succeeded"


@LONG
def test_other_groups_and_a_stop_signal_do_not_wait_for_the_pool(runner, start_held, finish):
    waiting = jobs.order.enqueue()
    worker = start_held("import", "--group", "other")
    assert finish(field_jobs.noop.options(queue="other").enqueue()).state == "succeeded"
    descendants = descendants_of(worker.pid)
    assert runner.stop(worker) == [0]
    assert not Outcome.objects.filter(job=waiting.id).exists()
    for pid in descendants:
        await_death(pid)


@LONG
def test_timeout_of_a_new_process_does_not_count_its_services(
    runner, start_bakery, finish, tmp_path
):
    start_bakery("fork")
    finish(jobs.look.enqueue())
    (tmp_path / "hold-services").touch()
    handle = jobs.look_apart.options(timeout=2).enqueue()
    runner.until(lambda: len(list(tmp_path.glob("*.services"))) == 2)
    sleep_for(3)
    (tmp_path / "hold-services").unlink()
    assert finish(handle).state == "succeeded"


@LONG
@pytest.mark.parametrize(("kind", "job"), [("fork", jobs.look), ("thread", jobs.look_apart)])
def test_starts_that_fail_are_tried_at_growing_intervals(
    *, runner, start_bakery, finish, tmp_path, kind, job
):
    (tmp_path / "break-import").touch()
    handles = [job.enqueue() for _ in range(30)]
    probe = Probe()
    start_bakery(kind, "--http-bind", probe.address, POOL_SIZE=4)
    runner.until(lambda: len(list(tmp_path.glob("*.import"))) >= 4)
    *_, third, fourth = sorted(each.stat().st_mtime for each in tmp_path.glob("*.import"))
    assert fourth - third >= 4
    assert set(Outcome.objects.values_list("kind", flat=True)) == {"unroutable"}
    assert probe.is_ready() is (kind == "thread")
    (tmp_path / "break-import").unlink()
    assert {finish(handle).state for handle in handles} == {"succeeded"}
    assert probe.is_ready()


@LONG
@pytest.mark.parametrize(
    ("kind", "job", "count", "options"),
    [
        ("fork", jobs.look, 1, ()),
        ("fork", jobs.look, 500, ()),
        ("fork", jobs.look, 1, ("--processes", "2")),
        ("thread", jobs.look_apart, 1, ()),
    ],
)
def test_drain_fails_if_no_process_starts(*, start_bakery, tmp_path, kind, job, count, options):
    (tmp_path / "break-import").touch()
    job.enqueue_many([()] * count)
    assert start_bakery(kind, "--drain", *options, POOL_SIZE=4).wait() == 3
    assert set(Job.objects.values_list("state", "spent")) == {("scheduled", 0)}


@LONG
def test_child_whose_processes_cannot_start_lets_the_others_of_a_drain_finish(
    runner, ledger, start_bakery, tmp_path
):
    (tmp_path / "break-import").touch()
    running = jobs.await_gate.enqueue(str(runner.gate))
    jobs.look_apart.enqueue()
    worker = start_bakery("thread", "--drain", "--processes", "2", SHUTDOWN_TIMEOUT=1)
    runner.until(lambda: ledger.entries() and "exit code 3" in worker.log)
    sleep_for(3)  # A shutdown would have given up the running job by now.
    runner.open_gate()
    assert worker.wait() == 3
    assert running.refresh().state == "succeeded"


@LONG
def test_jobs_without_a_process_give_their_slots_to_jobs_on_threads(start_bakery, finish, tmp_path):
    (tmp_path / "break-import").touch()
    jobs.look_apart.enqueue_many([()] * 10)
    ordinary = jobs.look.enqueue()
    start_bakery("thread")
    assert finish(ordinary).state == "succeeded"
    # A job that kept its slot during the backoff would have made a try of its own.
    assert len(list(tmp_path.glob("*.import"))) <= 3


def test_drain_succeeds_although_a_further_process_is_still_starting(
    runner, ledger, start_bakery, tmp_path
):
    handles = [pool_jobs.pid.enqueue(str(runner.gate))]
    worker = start_bakery("fork", "--drain", POOL_SIZE=2)
    runner.until(ledger.entries)
    (tmp_path / "hold-services").touch()
    handles.append(pool_jobs.pid.enqueue())
    runner.until(lambda: len(list(tmp_path.glob("*.services"))) == 2)
    runner.open_gate()
    assert worker.wait() == 0
    assert [handle.refresh().state for handle in handles] == ["succeeded"] * 2


@LONG
def test_drain_that_is_stopped_during_its_first_start_succeeds(runner, start_held):
    jobs.look.enqueue()
    assert runner.stop(start_held("import", "--drain")) == [0]


@LONG
@pytest.mark.parametrize("is_busy", [False, True])
def test_last_process_is_replaced_at_once(*, runner, start_bakery, finish, tmp_path, is_busy):
    worker = start_bakery("fork")
    pid = finish(pool_jobs.pid.enqueue()).output
    if is_busy:
        finish(jobs.print_and_hang.enqueue())
    else:
        os.kill(pid, signal.SIGKILL)
        runner.until(lambda: f"ended by SIGKILL (pid {pid})" in worker.log)
    runner.until(lambda: len(list(tmp_path.glob("*.services"))) == 2)
