"""Values at the ends of what Python and the database take."""

from datetime import UTC, datetime

import pytest
from django.urls import reverse

import backwave_django as backwave
from backwave_django.models import Job, Outcome
from backwave_django.monitor import database_clock
from backwave_django.testing import Harness
from tests.support import factories as f
from tests.support.pumps.any_values import INSTANTS, RUNNABLE
from tests.support.pumps.inspection import look

pytestmark = pytest.mark.django_db


def test_job_that_is_due_when_the_calendar_begins_runs():
    job = f.JobFactory.create(due_at=datetime.min.replace(tzinfo=UTC), **RUNNABLE)
    with Harness() as harness:
        harness.run_until_idle()
    assert Job.objects.get(pk=job.pk).state == "succeeded"


@pytest.mark.parametrize(
    ("instant", "zone"), [(INSTANTS[-1], "Asia/Tokyo"), (INSTANTS[0], "America/Denver")]
)
def test_admin_shows_jobs_at_the_ends_of_the_calendar(admin_client, settings, instant, zone):
    settings.TIME_ZONE = zone
    job = f.JobFactory.create(due_at=instant, **RUNNABLE)
    assert admin_client.get(reverse("admin:backwave_job_changelist")).status_code == 200
    assert admin_client.get(reverse("admin:backwave_job_change", args=[job.pk])).status_code == 200


def test_pages_open_beside_a_queue_without_a_name_and_counts_that_cannot_be(admin_client):
    now = database_clock()
    f.QueueFactory.create(name="")
    f.AttemptCountFactory.create(wire_name="a.b", period=now, run_step=101)
    f.AttemptCountFactory.create(wire_name="a.c", period=now, number=0)
    look(admin_client, now=now)


@pytest.mark.parametrize("model", ["queue", "jobtype"])
def test_counts_that_no_sum_holds_are_left_out(admin_client, model):
    for kind in ("failed", "gave_up"):
        f.AttemptCountFactory.create(kind=kind, number=2**63 - 1)
    assert admin_client.get(reverse(f"admin:backwave_{model}_changelist")).status_code == 200


@backwave.job("extremes.nul", retry=backwave.Retry(max_attempts=3))
def nul(where: str) -> str:
    if where == "error":
        raise ValueError("a \0 byte")
    return "a \0 byte"


def test_nul_in_an_output_or_in_an_error_does_not_leave_a_job_running():
    with Harness(raises=False) as harness:
        output, error = nul.enqueue("output"), nul.enqueue("error")
        harness.advance(hours=1)
    assert (output.refresh().state, output.cause) == ("dead_lettered", "output_refused")
    assert (error.refresh().state, error.cause) == ("dead_lettered", "failed")
    messages = Outcome.objects.filter(job_id=error.id).values_list("message", flat=True)
    assert list(messages) == [r"a \x00 byte"] * 3
