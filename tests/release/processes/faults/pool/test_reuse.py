"""Which jobs share a process of the pool, and what one job leaves to the next."""

import json

import psutil
import pytest
from django.conf import settings
from django.db import connection

from backwave_django.models import Job, Outcome
from tests.release.processes.app import jobs as field_jobs
from tests.release.processes.faults.evidence.test_logs import messages
from tests.release.processes.faults.pool import jobs
from tests.release.processes.processes import await_death

LONG = pytest.mark.long
#: The size of Django's connection pool with ``"pool": True``.
DEFAULT_MAX_SIZE = 4


def test_process_takes_another_job_however_the_last_one_has_ended(start_pool, finish, admin_client):
    ends = ["return", "raise", "snooze", "wait"]
    for how in ends:
        jobs.end.enqueue(how)
    worker = start_pool(environ={"PYTHONUNBUFFERED": ""})
    last = finish(jobs.look_around.enqueue())
    assert last.output == [ends, 0, settings.LANGUAGE_CODE]
    assert messages(Outcome.objects.get(job=last.id).log) == ["looking around"]
    assert all(f"<{how}>" in worker.log for how in ends)
    assert "queues default, in processes" in worker.log
    assert "in processes" in admin_client.get("/admin/backwave/pump/").text


def test_each_kind_of_job_gets_its_kind_of_process(start_pool, finish):
    pooled = [job.enqueue() for job in (jobs.pid, jobs.hard, jobs.hard_async, jobs.once)]
    new = [job.enqueue() for job in (jobs.apart, jobs.apart, jobs.limited, jobs.pid, jobs.pid)]
    Job.objects.filter(pk=new[-1].id).update(lost=1)
    Job.objects.filter(pk=new[-2].id).update(crashed=1)
    worker = start_pool()
    assert finish(jobs.on_loop.enqueue()).output == worker.pid
    (pooled_pid,) = {finish(handle).output for handle in pooled}
    assert len({finish(handle).output for handle in new} - {pooled_pid, worker.pid}) == len(new)


@LONG
def test_hard_limit_in_a_group_of_threads_gets_a_new_process(start_pool, finish, admin_client):
    worker = start_pool(POOL_TYPE="threads")
    assert len({finish(jobs.hard.enqueue()).output for _ in range(2)}) == 2
    assert "queues default, on threads" in worker.log
    assert "on threads" in admin_client.get("/admin/backwave/pump/").text


@LONG
@pytest.mark.database("postgresql")
@pytest.mark.parametrize("has_django_pool", [False, True])
@pytest.mark.parametrize("mode", ["fresh", "persistent", "new_session"])
def test_process_has_one_clean_connection_until_it_is_idle(
    *, runner, ledger, start_pool, finish, mode, has_django_pool
):
    handles = [jobs.session.enqueue() for _ in range(4)]
    jobs.session.enqueue(str(runner.gate))
    start_pool(CONNECTIONS=mode, environ={"FIELD_POOL": "true"} if has_django_pool else {})
    pids, sessions, timeouts, locks = zip(*(finish(each).output for each in handles), strict=True)
    assert (len(set(pids)), set(timeouts), set(locks)) == (1, {"0"}, {0})
    assert (sessions[-1] == sessions[-2]) is (mode != "new_session")

    def count_connections():
        sockets = psutil.Process(pids[0]).net_connections()
        return sum(each.raddr[1:] == (int(connection.settings_dict["PORT"]),) for each in sockets)

    runner.until(lambda: len(ledger.of("start")) == 5)
    if has_django_pool and mode == "new_session":  # See "Known limitations".
        assert 1 <= count_connections() <= DEFAULT_MAX_SIZE
    else:
        assert count_connections() == 1
    runner.open_gate()
    runner.until(lambda: count_connections() == 0)


@LONG
@pytest.mark.database("postgresql")
def test_warnings_count_the_connections_of_a_pool(start_pool):
    environ = {"FIELD_POOL": json.dumps({"min_size": 3, "max_size": 20})}
    worker = start_pool("--dry-run", POOL_SIZE=1_000, environ=environ)
    assert worker.wait() == 0
    assert "keep 5 database connections open, and up to 1005 while jobs run" in worker.log
    assert "backwave.W005" not in worker.log


@LONG
def test_late_reports_of_a_job_do_not_reach_the_next(start_pool, finish):
    jobs.leave_thread.enqueue()
    start_pool()
    handle = finish(jobs.crash_beside_thread.enqueue())
    assert handle.progress is None
    assert messages(Outcome.objects.get(job=handle.id).log) == ["my own line"]


@LONG
def test_late_cancellation_of_a_job_does_not_reach_the_next(start_pool, finish):
    followers = []
    for step in range(15):
        jobs.cancel_itself.enqueue(step * 0.03)
        followers.append(jobs.listen.enqueue())
    start_pool(HEARTBEAT_INTERVAL=0.05)
    assert {finish(handle).output for handle in followers} == {False}


@LONG
@pytest.mark.platform("linux")
def test_process_above_max_memory_is_replaced_after_its_job(runner, ledger, start_pool, finish):
    worker = start_pool("--max-memory=300MB")
    before = finish(jobs.pid.enqueue()).output
    assert finish(jobs.pid.enqueue()).output == before
    assert finish(field_jobs.leak.enqueue(300)).state == "succeeded"
    await_death(before)
    assert finish(jobs.pid.enqueue()).state == "succeeded"
    assert len({entry.pid for entry in ledger.entries()}) == 1  # The pump's process is the same.
    assert runner.stop(worker) == [0]


@LONG
def test_processes_do_not_share_an_executor_that_the_project_creates_at_import(
    runner, ledger, start_pool, finish
):
    batches = [list(range(first, first + 200)) for first in (0, 1000)]
    handles = [jobs.echo_through_executor.enqueue(each, str(runner.gate)) for each in batches]
    start_pool(POOL_SIZE=2, environ={"POOL_EXECUTOR": "1"})
    runner.until(lambda: len(ledger.entries()) == 2)
    runner.open_gate()
    assert [finish(handle).output for handle in handles] == batches
