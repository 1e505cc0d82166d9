"""A job's progress stays until the job reports again."""

from itertools import count

import pytest
from django.db import connection

import backwave_django as backwave
from backwave_django.models import Job, Lease
from backwave_django.testing import Harness
from tests.support.factories import T0, LeaseFactory

pytestmark = pytest.mark.django_db


def test_resumed_job_has_its_earlier_progress(admin_client):
    lease = LeaseFactory.create(job__run=2, job__progress='[30, 100, "rows"]')
    assert backwave.JobHandle(lease.job_id).progress == (30, 100, "rows")
    for page in ("", f"job/{lease.job_id}/change/"):
        assert b'max="100" value="30"' in admin_client.get(f"/admin/backwave/{page}").content


@pytest.mark.parametrize(
    ("report", "expected"),
    [
        (None, (60, 100, "rows")),
        ({"message": "Row 17 has no SKU."}, (60, 100, "Row 17 has no SKU.")),
        ({"done": 0}, (0, None, "")),
        ({"total": 50}, (0, 50, "")),
    ],
)
def test_count_stays_until_a_later_attempt_reports_one(report, expected):
    @backwave.job("tests.records.flaky")
    def flaky(ctx=backwave.context()):
        if ctx.attempt == 1:
            ctx.progress(60, 100, "rows")
            raise backwave.RetryAfter(1)
        if report:
            ctx.progress(**report)
        raise backwave.GiveUp

    with Harness(raises=False):
        assert flaky.enqueue().wait(5).progress == expected


def end_jobs_before_statement(number):
    statements = count(1)

    def execute_or_end_first(execute, sql, *args):
        if next(statements) == number:
            Lease.objects.all().delete()
            Job.objects.update(
                state="succeeded", cause="succeeded", terminal_at=T0, progress='[95, 100, ""]'
            )
        return execute(sql, *args)

    return connection.execute_wrapper(execute_or_end_first)


@pytest.mark.parametrize("read", ["refresh", "history"])
def test_job_that_ends_during_a_read_keeps_its_progress(read):
    handle = backwave.JobHandle(LeaseFactory.create(progress_done=95, progress_total=100).job_id)
    with end_jobs_before_statement(2):
        getattr(handle, read)()
    assert handle.progress == (95, 100, "")


def test_job_that_ends_while_its_page_is_read_keeps_its_progress(admin_client):
    for number in count(1):
        lease = LeaseFactory.create(progress_done=95, progress_total=100)
        with end_jobs_before_statement(number):
            page = admin_client.get(f"/admin/backwave/job/{lease.job_id}/change/")
        assert b'max="100" value="95"' in page.content
        if Lease.objects.exists():  # The page has no more statements.
            break
