"""``timeout_mode="kill"`` ends a job's process and its programs, whatever they are doing."""

import re
from contextlib import suppress

import psutil
import pytest
from django.contrib.auth.models import Group

from backwave_django.models import Job, Lease, Outcome
from tests.release.processes.faults.evidence import jobs
from tests.release.processes.faults.evidence.test_stacks import assert_has_evidence


def find_living_processes(logs):
    """Return those of the processes in the logs that still run."""
    pids = re.findall(r"(?:from|and) (\d+)", "\n".join(logs))
    assert pids
    living = []
    for pid in map(int, pids):
        with suppress(psutil.NoSuchProcess):
            if psutil.Process(pid).status() != psutil.STATUS_ZOMBIE:
                living.append(pid)
    return living


# A process that is stuck in C code has only half a second to write its stack.
@pytest.mark.smoke
def test_each_kind_of_hang_ends_as_an_ordinary_timeout(runner):
    ways = ("socket", "C", "programs", "polite")
    handles = [jobs.hard.options(timeout=3).enqueue(way) for way in ways]
    handles += [jobs.hard_async.options(timeout=3).enqueue(way) for way in ("await", "blocking")]
    handles.append(
        jobs.hard.options(
            timeout=3, unique="exclusive", if_duplicate="allow_after_failure"
        ).enqueue("C")
    )
    handles.append(jobs.hard_atomic.options(timeout=3).enqueue())
    worker = runner.runpumps(POOL_SIZE=8)
    runner.until(lambda: Job.objects.filter(cause="timed_out").count() == len(handles))
    for outcome in Outcome.objects.all():
        assert_has_evidence(outcome)
        assert outcome.traceback.startswith("Stack at the timeout")
        assert "cleaning up" not in outcome.log
    runner.until(lambda: not find_living_processes(Outcome.objects.values_list("log", flat=True)))
    runner.until(lambda: worker.log.count("exceeded its timeout") == len(handles))
    assert "did not stop" not in worker.log
    assert not Group.objects.exists()


def test_programs_end_with_a_job_that_a_shutdown_kills(runner):
    jobs.hard.options(timeout=600).enqueue("programs")
    worker = runner.runpumps(SHUTDOWN_TIMEOUT=2)
    log = runner.until(lambda: Lease.objects.values_list("log", flat=True).first() or False)
    runner.stop(worker)
    runner.until(lambda: not find_living_processes([log]))


def test_option_in_the_settings_gives_a_job_its_process(runner):
    jobs.plain.enqueue("C")
    options = {"evidence.plain": {"timeout": 2, "timeout_mode": "kill"}}
    runner.start_pump(top={"JOB_OPTIONS": options})
    runner.until(Outcome.objects.exists)
    assert Outcome.objects.get().kind == "timed_out"


@pytest.mark.database("postgresql")
@pytest.mark.long
def test_process_ends_while_its_pump_waits_for_the_database(runner, proxy):
    jobs.hard.options(timeout=5).enqueue("socket")
    runner.runpumps(environ={"DATABASE_URL": proxy.url}, LEASE_DURATION=3600)
    log = runner.until(lambda: Lease.objects.values_list("log", flat=True).first() or False)
    proxy.hang()
    runner.until(lambda: not find_living_processes([log]))
    proxy.resume()
    runner.until(Outcome.objects.exists)
    assert Outcome.objects.get().kind == "timed_out"
    assert_has_evidence(Outcome.objects.get())


@pytest.mark.database("postgresql", "mysql")
def test_limit_fires_after_a_wait_for_a_connection(runner, proxy):
    proxy.connect_seconds = 0.5
    handle = jobs.hard_atomic_regex.options(timeout=1).enqueue()
    runner.runpumps(environ={"DATABASE_URL": proxy.url})
    runner.until(lambda: handle.refresh().cause == "timed_out")
