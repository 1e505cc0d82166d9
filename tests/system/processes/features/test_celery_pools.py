"""What must be the same in each kind of pool, and with each supported version of Celery."""

import pytest
from celery import exceptions

from backwave_django.models import Job
from tests.celery_broker.conftest import app  # noqa: F401 - a fixture
from tests.support.celery.mill import work
from tests.system.processes.features.test_celery import PATIENCE, Mill

pytestmark = pytest.mark.usefixtures("app")


@pytest.fixture
def mill(runner, tmp_path):
    return Mill(runner, tmp_path / "book")


def await_last_job(mill):
    mill.runner.until(lambda: not Job.objects.filter(terminal_at=None).exists())


@pytest.mark.not_on_pool("chooses a pool of processes itself")
def test_a_task_that_is_revoked_with_sigkill_is_not_blamed_for_its_process(mill):
    result = work.sleeper.delay("a", stubborn=True)
    worker = mill.start(TESTED_POOL_TYPE="processes")
    mill.runner.until(lambda: mill.has_begun and any("sleeping a" in each for each in mill.notes))
    result.revoke(terminate=True, signal="SIGKILL")
    with pytest.raises(exceptions.TaskRevokedError):
        result.get(PATIENCE)
    await_last_job(mill)
    assert "ignored a" not in mill.notes
    assert ("killed its process" in worker.log, "ERROR" in worker.log) == (False, False)
    assert "was cancelled" in worker.log
