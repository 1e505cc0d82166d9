"""The ``on_commit`` callbacks of an atomic job with its own process run after its success."""

import re

import pytest
from django.contrib.auth.models import Group

from tests.release.processes.faults.evidence import jobs

LONG = pytest.mark.long


@pytest.mark.parametrize(
    ("timeout", "heartbeat"),
    [(1, 20), pytest.param(60, 0.2, marks=LONG)],
    ids=["timeout", "lease"],
)
def test_callback_may_outlast_the_timeout_and_the_lease(runner, timeout, heartbeat):
    handle = jobs.slow_callback.options(timeout=timeout).enqueue(2.5)
    worker = runner.runpumps(HEARTBEAT_INTERVAL=heartbeat)
    runner.until(lambda: Group.objects.exists() or "may not have finished" in worker.log)
    runner.stop(worker)
    assert (handle.refresh().state, Group.objects.count()) == ("succeeded", 1)
    assert "exceeded its timeout" not in worker.log


@LONG
@pytest.mark.parametrize("heartbeat", [0.2, 20])
@pytest.mark.parametrize("mode", ["signal", "kill"])
def test_callback_that_hangs_is_killed_and_the_success_stands(runner, mode, heartbeat):
    handle = jobs.slow_callback.options(timeout=2).enqueue(600)
    top = {"JOB_OPTIONS": {"evidence.slow_callback": {"timeout_mode": mode}}}
    worker = runner.start_pump(top=top, LEASE_DURATION=60, HEARTBEAT_INTERVAL=heartbeat)
    runner.until(lambda: "its on_commit callbacks may not have finished" in worker.log)
    assert runner.stop(worker) == [0]
    assert handle.refresh().state == "succeeded"
    assert "exceeded its timeout" not in worker.log
    assert "in <lambda>" in worker.log


def test_crash_in_a_callback_is_logged_as_an_error_and_the_success_stands(runner):
    handle = jobs.crashing_callback.enqueue()
    worker = runner.runpumps()
    runner.until(lambda: "may not have finished" in worker.log)
    assert handle.refresh().state == "succeeded"
    assert re.search(f"ERROR.*{handle.id}.*exit code 7", worker.log)
