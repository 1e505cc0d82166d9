"""Settings of the project that Backwave has to respect."""

import json

import pytest

from tests.release.processes.app.jobs import noop

LOGGING = """
LOGGING = {
    "version": 1,
    "formatters": {"json": {"format": '{"logger": "%(name)s", "job": "%(job_id)s"}'}},
    "filters": {"jobs": {"name": "backwave.job"}},
    "handlers": {"j": {"class": "logging.StreamHandler", "formatter": "json", "filters": ["jobs"]}},
    "root": {"handlers": ["j"], "level": "INFO"},
}
"""
ENQUEUE_DUE_AND_LATER = """
from datetime import UTC, datetime, timedelta
from tests.release.processes.app.jobs import noop
for hours in (-1, 1):
    noop.options(due_at=datetime.now(UTC) + timedelta(hours=hours)).enqueue()
"""
SHOW_STATES_AND_HOURS_OF_AGE = """
from datetime import UTC, datetime, timedelta
for job in Job.objects.order_by("due_at"):
    print(job.state, (datetime.now(UTC) - job.created_at) // timedelta(hours=1))
"""


@pytest.fixture
def manage(runner, tmp_path):
    def run(settings: str, *arguments: str) -> str:
        (tmp_path / "own.py").write_text(
            f"from tests.release.processes.app.settings import *\n{settings}"
        )
        process = runner.manage(*arguments, f"--pythonpath={tmp_path}", "--settings=own")
        assert process.wait() == 0, process.log
        return str(process.log)

    return run


@pytest.mark.parametrize("disable", [True, False])
def test_each_line_goes_once_to_the_handler_of_the_project(manage, disable):
    job_id = str(noop.enqueue().id)
    settings = f"{LOGGING}LOGGING['disable_existing_loggers'] = {disable}"
    log = manage(settings, "runpumps", "--group", "field", "--drain")
    lines = [json.loads(line) for line in log.splitlines() if job_id in line]
    assert lines == [{"logger": "backwave.job", "job": job_id}]


@pytest.mark.not_on_pool("starts no worker")
def test_default_for_primary_keys_needs_no_migration(manage):
    settings = "DEFAULT_AUTO_FIELD = 'django.db.models.AutoField'"
    manage(settings, "makemigrations", "backwave", "--check", "--dry-run")


@pytest.mark.long
@pytest.mark.database("sqlite", "postgresql")
@pytest.mark.parametrize("zone", ["America/Phoenix", "Asia/Tokyo"])
def test_the_time_zone_of_a_database_moves_no_job(manage, zone):
    settings = f"DATABASES['default']['TIME_ZONE'] = {zone!r}"
    manage(settings, "shell", "-c", ENQUEUE_DUE_AND_LATER)
    manage(settings, "runpumps", "--group", "field", "--drain")
    log = manage(settings, "shell", "-c", SHOW_STATES_AND_HOURS_OF_AGE)
    assert log.splitlines()[-2:] == ["succeeded 0", "scheduled 0"]
