"""The log of a job's own process is complete, however that process ends."""

import psutil
import pytest

from backwave_django.models import Lease, Outcome
from tests.release.processes.faults.evidence import jobs

LAST_LINES = ["opening good.pdf", "opening bad.pdf", "page 1", "page 2..."]


def messages(log):
    return [line.partition(": ")[2] for line in log.splitlines()]


def test_last_lines_before_a_crash_are_kept(runner):
    short = [jobs.convert.enqueue(end) for end in ("segfault", "kill", "exit")]
    short.append(jobs.convert.options(timeout=3).enqueue("C"))
    long = jobs.convert.enqueue("segfault", good_files=2_000)
    runner.runpumps(POOL_SIZE=5)
    runner.until(lambda: Outcome.objects.values("job").distinct().count() == 5)
    for handle in short:
        assert messages(Outcome.objects.filter(job=handle.id).earliest("id").log) == LAST_LINES
    outcome = Outcome.objects.filter(job=long.id).earliest("id")
    assert messages(outcome.log)[-4:] == LAST_LINES
    note = next(line for line in outcome.log.splitlines() if "more lines" in line)
    assert int(note.split()[1].replace(",", "")) + len(outcome.log.splitlines()) - 1 == 2_003
    assert "in convert" in outcome.traceback
    assert "opening" not in outcome.traceback


def test_last_lines_before_a_hang_in_c_outlast_the_worker(runner):
    jobs.convert.enqueue("C")
    worker = runner.start_pump()
    runner.until(Lease.objects.filter(log__endswith="page 2...").exists)
    worker.kill()
    runner.start_pump(QUEUES=["other"])
    runner.until(Outcome.objects.exists)
    assert messages(Outcome.objects.get().log) == LAST_LINES


def test_timeout_keeps_output_that_was_never_flushed(runner):
    for is_cooperative in (False, True):
        jobs.print_and_hang.enqueue(is_cooperative)
    runner.runpumps()
    runner.until(lambda: Outcome.objects.count() == 2)
    assert [messages(outcome.log or "") for outcome in Outcome.objects.all()] == [["page 1..."]] * 2


@pytest.mark.platform("linux")
def test_pump_reads_only_the_new_lines_of_a_long_log(runner):
    jobs.log_slowly.enqueue()
    worker = psutil.Process(runner.start_pump(LEASE_DURATION=60).pid)
    live = Lease.objects.filter(log__contains="row 6").exclude(log__contains="row 590")
    log = runner.until(lambda: live.values_list("log", flat=True).first())
    before = worker.io_counters().read_chars
    runner.until(live.exclude(log=log).exists)
    assert worker.io_counters().read_chars - before < 1_000_000
