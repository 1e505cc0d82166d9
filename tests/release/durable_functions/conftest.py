from datetime import timedelta

import pytest

import backwave_django as backwave
from backwave_django.models import Outcome
from backwave_django.testing import Harness
from tests.support.pumps.attempts import temporary_job_type

DAY = timedelta(days=1)


def ctx():
    return backwave.current()


def last_error(handle):
    outcome = Outcome.objects.filter(job_id=handle.id).exclude(message=None).latest("id")
    return f"{outcome.error_class.rpartition('.')[2]}: {outcome.message}"


@pytest.fixture
def harness(db):
    with Harness(raises=False) as harness:
        yield harness


@pytest.fixture
def start(harness):
    """Enqueue a function, and run it until it waits or ends."""

    def start(body, *, attempts=1, **options):
        with temporary_job_type(
            body, retry=backwave.Retry(max_attempts=attempts), **options
        ) as job:
            handle = job.enqueue()
        harness.run_until_idle()
        return handle

    return start
