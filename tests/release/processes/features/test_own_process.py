"""Attempts that have a process to themselves."""

import json
import sys

import pytest
from django.contrib.auth.models import Group

from backwave_django.models import Job, Lease, Outcome
from tests.release.processes.app import jobs
from tests.release.processes.jobs import sender, unheard
from tests.release.processes.processes import await_death

TRACED = {
    "DJANGO_SETTINGS_MODULE": "tests.release.processes.traced_settings",
    "FIELD_APPS": "tests.release.processes",
}


def test_attempts_in_their_own_process_return_run_out_of_time_and_out_of_memory(runner, ledger):
    process = runner.runpumps()
    away, late, greedy = (job.enqueue() for job in (jobs.apart, jobs.stuck, jobs.greedy))
    runner.until(lambda: Job.objects.filter(terminal_at=None).count() == 0)
    assert away.refresh().state == "succeeded", process.log
    assert away.output not in {None, process.pid}
    assert (Group.objects.get().name, Job.objects.get(pk=away.id).tags) == (
        "from afar",
        {"where": "afar"},
    )
    assert Outcome.objects.get(job_id=late.id).kind == "timed_out"
    assert Outcome.objects.get(job_id=greedy.id).error_class == "MemoryError"
    # The process that held the interpreter is gone, and has said where it was.
    runner.until(lambda: "did not stop, and its process was killed" in process.log)
    assert "in stuck" in process.log
    process.terminate()
    assert process.wait() == 0


@pytest.mark.parametrize(
    "seconds",
    [pytest.param(3, id="returns", marks=pytest.mark.long), pytest.param(600, id="hangs")],
)
def test_timed_out_process_overlaps_neither_its_retry_nor_its_limits_next_job(
    runner, tmp_path, seconds
):
    path = str(tmp_path / "lock")
    late = jobs.lock_file.enqueue(path, seconds)
    jobs.lock_file.options(timeout=60).enqueue(path, 0)
    runner.runpumps()
    runner.until(lambda: not Job.objects.filter(terminal_at=None).exists())
    assert not Outcome.objects.filter(error_class="BlockingIOError").exists()
    assert Outcome.objects.filter(job_id=late.id).earliest("started_at").kind == "timed_out"
    assert Outcome.objects.count() == 3


@pytest.mark.long
def test_deaf_attempts_end_when_they_are_cancelled_and_with_their_pump(runner, ledger):
    process = runner.runpumps(HEARTBEAT_INTERVAL=0.3)
    first, second = jobs.deaf.enqueue(), jobs.deaf.enqueue()
    runner.until(lambda: Lease.objects.filter(progress_done__gt=1).count() == 2)
    runner.until(lambda: Lease.objects.filter(log__endswith="hearing nothing").count() == 2)
    pids = {lease.job_id: lease.progress_done or 0 for lease in Lease.objects.all()}
    first.cancel(actor="field")
    runner.until(lambda: first.refresh().state == "cancelled")
    await_death(pids[first.id])
    process.kill()
    await_death(pids[second.id])


@pytest.mark.long
def test_attempt_in_its_own_process_sees_that_its_lease_is_renewed(runner):
    handle = jobs.careful.enqueue()
    runner.runpumps(HEARTBEAT_INTERVAL=0.3)
    runner.until(lambda: handle.refresh().state == "succeeded")


@pytest.mark.long
def test_attempts_keep_their_own_process_and_their_trace_with_opentelemetry(runner):
    sender.enqueue()
    process = runner.runpumps("--max-jobs", "2", environ=TRACED)
    assert process.wait() == 0, process.log
    lines = [line for line in process.log.splitlines() if line.startswith("span ")]
    spans = [json.loads(line.removeprefix("span ")) for line in lines]
    first, sent, second = sorted(spans, key=lambda span: span["start_time"])
    assert (sent["name"], sent["parent_id"]) == ("send default", first["context"]["span_id"])
    assert second["parent_id"] == sent["context"]["span_id"]
    outcomes = [span["attributes"]["backwave.outcome"] for span in (first, second)]
    assert outcomes == ["succeeded", "crashed"]
    assert "logged apart" in process.log
    assert "counted_apart" in process.log


@pytest.mark.long
def test_collector_that_hangs_does_not_turn_a_success_into_a_timeout(runner):
    unheard.enqueue()
    assert runner.runpumps("--max-jobs", "1", environ=TRACED).wait() == 0
    assert Outcome.objects.get().kind == "succeeded"


@pytest.mark.long
def test_job_gets_its_own_process_after_another_has_changed_the_directory(runner):
    jobs.wander.enqueue(), jobs.apart_and_idle.enqueue()
    command = [sys.executable, "testproject/manage.py", "runpumps", "--group", "field", "--drain"]
    assert runner.start(*command, environ={"FIELD_SETTINGS": '{"POOL_SIZE": 1}'}).wait() == 0
    assert set(Job.objects.values_list("state", flat=True)) == {"succeeded"}


def test_without_a_temporary_folder_jobs_are_released_or_run_in_the_pump(runner, is_on_pool):
    declared, suspect = jobs.apart_and_idle.enqueue(), jobs.noop.enqueue()
    Job.objects.filter(pk=suspect.id).update(lost=1)
    start = "import tempfile, runpy; tempfile.tempdir = '/no/such'; runpy.run_module('django', "
    start += "run_name='__main__')"
    process = runner.start(sys.executable, "-c", start, "runpumps", "--group", "field", "--once")
    assert process.wait() == 0
    assert "could not start a process for a job" in process.log
    assert declared.refresh().state == "scheduled"
    assert suspect.refresh().state == ("scheduled" if is_on_pool else "succeeded")
    assert Job.objects.get(pk=declared.id).spent == 0


@pytest.mark.long
@pytest.mark.not_on_pool("is about moving jobs off threads")
def test_log_and_page_say_why_a_type_runs_in_separate_processes(runner, admin_client):
    url, note = "/admin/backwave/jobtype/field.overdue/change/", "separate processes for an hour"
    assert note not in admin_client.get(url).text
    late = jobs.overdue.options(timeout=1).enqueue(20)
    first, last = (jobs.overdue.enqueue(0) for _ in range(2))
    process = runner.runpumps(POOL_SIZE=1)
    runner.until(lambda: last.refresh().state == "succeeded")
    assert first.refresh().output == last.output != process.pid
    assert "processes are reused" in process.log
    assert process.log.count(note) == 1
    runner.until(lambda: late.refresh().cause == "timed_out")
    assert f"{note}. These processes are reused" in admin_client.get(url).text


def test_success_erases_the_progress_message_of_a_failed_attempt(runner):
    handle = jobs.declined_apart.enqueue()
    runner.runpumps()
    runner.until(lambda: handle.refresh().state == "succeeded")
    assert handle.progress == (1, 3, "")
