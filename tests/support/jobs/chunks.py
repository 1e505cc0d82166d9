"""Running a job that works in chunks."""

import pytest

import backwave_django as backwave
from backwave_django.models import Outcome
from backwave_django.testing import Harness
from testproject.bench.models import Row
from tests.support.pumps.attempts import temporary_job_type

CONTEXT = backwave.context()
TEN = list(range(10))


@pytest.fixture
def harness(db):
    Row.objects.bulk_create(Row(n=n) for n in TEN)
    with Harness(raises=False) as harness:
        yield harness


def run(harness, loops, *, stop_after):
    """Return the rows that a job gets from ``loops(ctx)``, and how its last attempt ended."""
    seen = []

    def body(ctx=CONTEXT):
        for loop in loops(ctx):
            for chunk in loop:
                with chunk as rows:
                    seen.extend(getattr(row, "n", row) for row in rows)

    with temporary_job_type(body) as job:
        handle = job.enqueue()
        harness.stop_next(job, after=stop_after)
        harness.run_until_idle()
    return seen, Outcome.objects.filter(job_id=handle.id).latest("run")
