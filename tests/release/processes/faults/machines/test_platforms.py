"""Systems that lack what Linux has."""

import signal

import pytest

from backwave_django.models import Outcome
from tests.release.processes.app import jobs as field_jobs
from tests.release.processes.faults import jobs
from tests.support.waiting import until

#: Run by the interpreter before anything else: what macOS and Windows do without.
WITHOUT = """
import multiprocessing, os, signal
for name in ("SIGALRM", "SIGHUP", "SIGUSR1", "SIGUSR2", "SIGQUIT", "setitimer", "alarm"):
    if hasattr(signal, name):
        delattr(signal, name)
del os.fork
multiprocessing.set_start_method("spawn")
"""


@pytest.mark.long
@pytest.mark.not_on_pool("imitates a system on which jobs get no processes")
def test_pumps_need_neither_alarms_nor_forks(runner, ledger, assert_healthy, tmp_path):
    (tmp_path / "sitecustomize.py").write_text(WITHOUT)
    path = f"{tmp_path}:{runner.environ['PYTHONPATH']}"
    process = runner.start_pump_and_wait(environ={"PYTHONPATH": path}, SHUTDOWN_TIMEOUT=1)
    field_jobs.noop.enqueue()
    until(lambda: ledger.of("start"))
    hung = jobs.hang.enqueue()
    until(lambda: hung.refresh().state == "dead_lettered")
    assert Outcome.objects.get(job_id=hung.id).kind == "timed_out"
    assert_healthy()
    process.signal(signal.SIGINT)
    assert process.wait() in {0, 4}


def test_a_shell_in_front_passes_the_signal_on_by_exec(runner, ledger, assert_healthy):
    process = runner.start_pump_and_wait(prefix=("/bin/sh", "-c", 'exec "$@"', "sh"))
    field_jobs.noop.enqueue()
    until(lambda: ledger.of("start"))
    assert_healthy()
    assert runner.stop(process) == [0]
