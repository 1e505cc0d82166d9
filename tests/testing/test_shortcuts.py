"""The statements that a harness leaves out, and the cases in which it must not."""

from datetime import UTC, datetime, timedelta

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

import backwave_django as backwave
from backwave_django.models import Lease
from backwave_django.testing import Harness
from backwave_django.testing.shortcuts import MAX_DUE_JOBS_READ
from tests.support.pumps.attempts import temporary_job_type

pytestmark = pytest.mark.django_db

START = datetime(2025, 3, 1, tzinfo=UTC)
#: PostgreSQL leases a job, and records its outcome, in one statement each.
MAX_STATEMENTS_OF_A_TEST = {"postgresql": 21, "sqlite": 27, "mysql": 27}
MAX_STATEMENTS_OF_A_SCHEDULED_RUN = {"postgresql": 28, "sqlite": 34, "mysql": 34}
ran = []


@backwave.job("tests.shortcuts.note")
def note(name="plain"):
    ran.append(name)


@pytest.fixture
def harness():
    ran.clear()
    with Harness(now=START, raises=False) as harness:
        yield harness


def test_harness_with_one_job_takes_few_statements():
    with CaptureQueriesContext(connection) as queries, Harness() as harness:
        note.enqueue()
        assert harness.run_until_idle() == 1
    assert len(queries) <= MAX_STATEMENTS_OF_A_TEST[connection.vendor]


def test_scheduled_run_takes_few_statements(harness):
    backwave.save_schedule("often", cron="*/5 * * * *", job=note.s())
    with CaptureQueriesContext(connection) as one_run:
        assert harness.advance(minutes=5) == 1
    with CaptureQueriesContext(connection) as two_runs:
        assert harness.advance(minutes=10) == 2
    assert len(two_runs) - len(one_run) <= MAX_STATEMENTS_OF_A_SCHEDULED_RUN[connection.vendor]


@pytest.mark.database("postgresql")
def test_plain_job_needs_neither_the_survey_nor_the_report_for_batches(harness):
    handle = note.enqueue()
    with CaptureQueriesContext(connection) as queries:
        harness.run_until_idle()
    assert handle.refresh().state == "succeeded"
    slow_to_plan = ("WITH RECURSIVE served", "WITH input")
    assert [query for query in queries if query["sql"].startswith(slow_to_plan)] == []


@pytest.mark.database("postgresql")
def test_output_that_the_server_refuses_does_not_break_the_test(harness):
    with connection.cursor() as cursor:
        cursor.execute("ALTER TABLE backwave_job ADD CHECK (output::int > 0)")
    with temporary_job_type(lambda: "no number") as job:
        handle = job.enqueue()
        harness.run_until_idle()
    assert (handle.refresh().state, handle.cause) == ("dead_lettered", "output_refused")


@pytest.mark.parametrize("count", [3, MAX_DUE_JOBS_READ + 1])
def test_jobs_run_by_priority_however_many_are_due(harness, count):
    for priority in range(count):
        note.options(priority=priority).enqueue(priority)
    harness.run_until_idle()
    assert ran == list(reversed(range(count)))


def test_job_runs_although_it_is_due_before_the_last_claimed_one(harness):
    def enqueue_overdue_job():
        note.options(due_at=START - timedelta(hours=1)).enqueue("overdue")

    with temporary_job_type(enqueue_overdue_job) as job:
        job.enqueue()
        assert harness.run_until_idle() == 2
    assert ran == ["overdue"]


def test_leased_job_without_a_lease_is_recovered(harness):
    note.enqueue()
    harness.crash_pump()
    Lease.objects.all().delete()
    harness.advance(hours=1)
    assert ran == ["plain"]


def test_lease_without_a_job_is_deleted(harness):
    note.enqueue()
    harness.crash_pump()
    with connection.cursor() as cursor:
        cursor.execute("DELETE FROM backwave_job")
    harness.run_until_idle()
    assert not Lease.objects.exists()
