"""The stacks and logs of attempts that do not come back, with real workers."""

import os
import signal
from io import StringIO

from django.core.management import call_command

from backwave_django.models import Job, Lease, Outcome
from tests.release.processes.faults.evidence import jobs

LINE = "# hangs here"


def why(handle):
    call_command("backwave_why", str(handle.id), stdout=(output := StringIO()))
    return output.getvalue()


def assert_has_evidence(outcome):
    assert LINE in outcome.traceback, (outcome.job.wire_name, outcome.job.payload)
    assert "backwave_django/" not in outcome.traceback
    assert "calling the bank" in outcome.log


def test_timeout_keeps_the_stack_and_the_log(runner):
    cases = [
        *((jobs.plain, way) for way in ("socket", "own loop", "async_to_sync")),
        *((jobs.isolated, way) for way in ("socket", "C")),
        *((jobs.on_loop, way) for way in jobs.AWAITS if way != "blocking"),
        *(
            (jobs.isolated_async, way)
            for way in ("await", "sync_to_async", "to_thread", "blocking")
        ),
    ]
    handles = [job.options(timeout=3).enqueue(way) for job, way in cases]
    worker = runner.runpumps(POOL_SIZE=20, LEASE_DURATION=6)
    runner.until(lambda: Job.objects.filter(cause="timed_out").count() == len(handles))
    for outcome in Outcome.objects.all():
        assert_has_evidence(outcome)
        assert outcome.traceback.endswith("JobTimedOut: exceeded its timeout of 3 s\n")
    assert set(Job.objects.values_list("fingerprint", flat=True)) == {"timed_out"}
    assert LINE in handles[0].history().attempts[0].failure.traceback
    assert LINE in why(handles[0])
    runner.until(lambda: worker.log.count(LINE) >= len(handles))
    assert worker.log.count("no further attempt") == len(handles)


def test_running_jobs_show_where_they_are_and_keep_that_after_a_kill(runner):
    handles = [jobs.plain.enqueue("socket"), jobs.on_loop.enqueue("blocking")]
    out_of_memory = jobs.isolated.enqueue("socket")
    timed_out = jobs.plain.options(timeout=2).enqueue("socket")
    worker = runner.start_pump(POOL_SIZE=4, LEASE_DURATION=120)
    runner.until(lambda: all(LINE in why(each) for each in (*handles, out_of_memory)))
    assert "calling the bank" in why(handles[0])
    assert "lease" not in handles[0].explain()[0].text
    lease = Lease.objects.get(job=out_of_memory.id)
    assert lease.active_at < lease.sampled_at

    os.kill(int(lease.log.split()[-1]), signal.SIGKILL)
    runner.until(Outcome.objects.filter(job=out_of_memory.id).exists)
    worker.kill()
    runner.start_pump(QUEUES=["other"])
    runner.until(lambda: Outcome.objects.count() == 4)
    for outcome in Outcome.objects.all():
        assert_has_evidence(outcome)
        heading = "Stack at the timeout" if outcome.job_id == timed_out.id else "Stack sampled at 2"
        assert outcome.traceback.startswith(heading)
    assert Job.objects.filter(fingerprint="lost").count() == 2


def test_attempt_that_a_shutdown_cuts_off_keeps_its_log(runner):
    for job, way in ((jobs.plain, "socket"), (jobs.isolated, "socket"), (jobs.on_loop, "await")):
        job.enqueue(way)
    worker = runner.runpumps(POOL_SIZE=3, SHUTDOWN_TIMEOUT=0)
    runner.until(lambda: Lease.objects.exclude(log=None).count() == 3)
    runner.stop(worker)
    assert Outcome.objects.filter(kind="released", log__contains="calling the bank").count() == 3
