"""One request to stop counts once, however many processes get it, and however often."""

import signal

import pytest

from backwave_django.models import Job
from tests.release.processes.app import jobs
from tests.release.processes.faults.pausing import sleep_for
from tests.release.processes.processes import signal_descendants

PROCESSES = pytest.mark.parametrize("processes", ["1", pytest.param("2", marks=pytest.mark.long)])


@PROCESSES
def test_repeated_sigterm_lets_a_payment_finish(runner, ledger, processes):
    payment = jobs.pay.enqueue(str(runner.gate))
    worker = runner.runpumps("--processes", processes)
    runner.until(lambda: ledger.of("start"))
    for pause in (0.05, 1.5, 0.2):
        worker.terminate()
        sleep_for(pause)
    runner.open_gate()
    assert (worker.wait(), payment.refresh().state) == (0, "succeeded")


@pytest.mark.long
def test_sigterm_for_uv_and_its_worker_lets_a_payment_finish(runner, ledger, need_program):
    payment = jobs.pay.enqueue(str(runner.gate))
    launcher = runner.runpumps(prefix=[need_program("uv"), "run", "--no-project"])
    runner.until(lambda: ledger.of("start"))
    signal_descendants(launcher.pid, signal.SIGTERM)
    sleep_for(0.1)
    launcher.terminate()
    sleep_for(1)
    runner.open_gate()
    assert (launcher.wait(), payment.refresh().state) == (0, "succeeded")


def test_job_whose_subprocess_dies_of_the_stop_signal_runs_again(runner, tmp_path):
    gate = str(runner.gate)
    jobs.transcode.enqueue_many([(gate, how) for how in ("plain", "wrapped", "step")])
    jobs.atranscode.enqueue(gate)
    jobs.transcode_apart.enqueue(gate)
    worker = runner.runpumps(POOL_SIZE=5)
    runner.until(lambda: len(list(tmp_path.glob("gate.*"))) == 5)
    signal_descendants(worker.pid, signal.SIGTERM)
    sleep_for(0.1)
    worker.terminate()
    assert worker.wait() == 0
    rows = Job.objects.values_list("state", "spent", "interrupted", "failed_at")
    assert set(rows) == {("scheduled", 0, 1, None)}
    runner.open_gate()
    assert runner.runpumps("--drain").wait() == 0
    assert set(Job.objects.values_list("state", flat=True)) == {"succeeded"}


@pytest.mark.long
def test_other_failures_of_subprocesses_count(runner, tmp_path):
    stopped_alone = jobs.transcode.enqueue(str(runner.gate), "plain")
    failing = jobs.misbehave_at_stop.enqueue(str(runner.gate), "fail")
    worker = runner.runpumps()
    runner.until((tmp_path / "gate.plain").exists)
    signal_descendants(worker.pid, signal.SIGTERM)
    runner.until(lambda: stopped_alone.refresh().state == "dead_lettered")
    worker.terminate()
    runner.until(lambda: "shutting down" in worker.log)
    runner.open_gate()
    assert (worker.wait(), failing.refresh().state) == (0, "dead_lettered")


@pytest.mark.parametrize(
    "options",
    [
        ["--drain", "--max-time", "{seconds}s"],
        pytest.param(["--max-time", "{seconds}"], marks=pytest.mark.long),
        pytest.param(["--processes", "2", "--max-time", "0.5 min"], marks=pytest.mark.long),
    ],
)
def test_max_time_lets_running_jobs_finish_and_leaves_the_backlog(
    runner, ledger, options, is_on_pool
):
    jobs.until.enqueue_many([(str(runner.gate),)] * 20)
    seconds = 20 if is_on_pool else 3  # The pool's processes have to start in this time.
    worker = runner.runpumps(*(option.format(seconds=seconds) for option in options))
    runner.until(lambda: len(ledger.of("asked")) == len(ledger.of("start")) > 0)
    runner.open_gate()
    assert worker.wait() == 0
    assert set(Job.objects.values_list("state", "run")) == {("succeeded", 1), ("scheduled", 0)}
