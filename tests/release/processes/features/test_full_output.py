"""A worker whose output goes to a full disk."""

import pytest

from tests.release.processes.app import jobs
from tests.support.paths import ROOT

WITH_WARNING = """
from django.core import checks
from tests.release.processes.app.settings import *

checks.register(lambda **_: [checks.Warning("Mind the gap.")])
"""


@pytest.mark.platform("linux")
@pytest.mark.not_on_pool("only the worker itself prints a banner")
def test_jobs_run_although_the_banner_cannot_be_written(runner):
    handle = jobs.noop.enqueue()
    to_full_disk = ["sh", "-c", 'exec "$@" >/dev/full', "sh"]
    worker = runner.runpumps("--drain", prefix=to_full_disk, environ={"PYTHONUNBUFFERED": ""})
    assert worker.wait() == 0, runner.logs()
    assert handle.refresh().state == "succeeded"


@pytest.mark.platform("linux")
@pytest.mark.not_on_pool("only the worker itself prints the warnings")
def test_jobs_run_although_the_warning_of_a_check_cannot_be_written(runner, tmp_path):
    (tmp_path / "warning_settings.py").write_text(WITH_WARNING)
    environ = {
        "DJANGO_SETTINGS_MODULE": "warning_settings",
        "PYTHONPATH": f"{tmp_path}:{ROOT}",
        "PYTHONUNBUFFERED": "",
    }
    worker = runner.runpumps("--dry-run", environ=environ)
    assert (worker.wait(), "Mind the gap." in worker.log) == (0, True), runner.logs()
    handle = jobs.noop.enqueue()
    to_full_disk = ["sh", "-c", 'exec "$@" 2>/dev/full', "sh"]
    worker = runner.runpumps("--drain", prefix=to_full_disk, environ=environ)
    assert worker.wait() == 0, runner.logs()
    assert handle.refresh().state == "succeeded"
