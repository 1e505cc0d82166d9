"""``ctx.spend`` and ``ctx.throttle`` in the pool."""

import psutil
import pytest

from backwave_django.monitor import database_clock
from backwave_django.monitor.limits import read_limit_views
from tests.release.processes.faults.pool.spending import jobs

pytestmark = pytest.mark.long


def test_each_job_of_a_process_spends_from_its_own_key_even_if_it_crashes(start_pool, finish):
    worker = start_pool(environ={"FIELD_APPS": jobs.__package__})
    first, second = finish(jobs.spend.enqueue("a", 30)), finish(jobs.spend.enqueue("b", 40))
    assert first.output == second.output != worker.pid
    assert finish(jobs.spend.enqueue("c", 50, crashes=True)).cause == "crashed"
    keys = [f"pool.tokens:{customer}" for customer in "abc"]
    views = read_limit_views(keys, clock=database_clock())
    assert [views[key].debt for key in keys] == [7, 17, 27]


def test_calls_of_all_processes_share_a_strict_rate(start_pool, finish):
    worker = start_pool(environ={"FIELD_APPS": jobs.__package__})
    outputs = [finish(handle).output for handle in jobs.throttle.enqueue_many([()] * 4)]
    assert worker.pid not in {pid for pid, _calls in outputs}
    calls = sorted(at for _pid, times in outputs for at in times)
    assert min(fourth - first for first, fourth in zip(calls, calls[3:], strict=False)) > 1


def test_job_that_is_killed_while_it_waits_leaves_only_its_own_debt(
    runner, start_pool, finish, tmp_path
):
    def debt():
        return read_limit_views(["pool.budget"], clock=database_clock())["pool.budget"].debt

    start_pool(environ={"FIELD_APPS": jobs.__package__})
    pid_file = tmp_path / "pid"
    killed = jobs.wait_for_tokens.enqueue(600, str(pid_file))
    runner.until(debt)
    psutil.Process(int(pid_file.read_text())).kill()
    assert finish(killed).cause == "crashed"
    assert debt() <= 600
    assert finish(jobs.wait_for_tokens.enqueue(1, str(pid_file))).state == "succeeded"


def test_job_does_not_wait_for_a_hold_that_outlasts_its_timeout(start_pool, finish):
    start_pool(environ={"FIELD_APPS": jobs.__package__})
    assert finish(jobs.meet_hold.enqueue()).state == "succeeded"
