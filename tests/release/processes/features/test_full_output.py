"""A worker whose output goes to a full disk."""

import pytest

from tests.release.processes.app import jobs


@pytest.mark.platform("linux")
@pytest.mark.not_on_pool("only the worker itself prints a banner")
def test_jobs_run_although_the_banner_cannot_be_written(runner):
    handle = jobs.noop.enqueue()
    to_full_disk = ["sh", "-c", 'exec "$@" >/dev/full', "sh"]
    worker = runner.runpumps("--drain", prefix=to_full_disk, environ={"PYTHONUNBUFFERED": ""})
    assert worker.wait() == 0, runner.logs()
    assert handle.refresh().state == "succeeded"
