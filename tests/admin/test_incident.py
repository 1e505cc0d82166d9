"""What the pages show of a bad day, and what that costs."""

from datetime import timedelta

import pytest
from django.core.management import call_command
from django.core.serializers import serialize
from django.db import connection
from django.utils import timezone

from backwave_django.jobs.tags import OBSERVED_JOB_TAG
from backwave_django.models import Checkpoint, Job, OperatorAction, Outcome
from tests.admin.conftest import checked_html
from tests.support import factories as f
from tests.tools.admin_tour import pages, timings
from tests.tools.admin_tour.incident import Incident

pytestmark = [pytest.mark.slow, pytest.mark.django_db]


@pytest.mark.django_db(transaction=True)
def test_every_page_keeps_to_its_number_of_queries(admin_client):
    Incident(dead=12)
    numbers = {
        name: len(timings.capture_queries(e))
        for name, e in timings.page_requests(admin_client).items()
    }
    assert max(numbers.pop(pages.DASHBOARD + span) for span in ("", ", 24h", ", 7d")) <= 30
    most = 12 + (connection.vendor == "mysql")  # It follows dependents in steps.
    assert {name: number for name, number in numbers.items() if number > most} == {}


@pytest.mark.django_db(transaction=True)
def test_limits_and_more_waiting_jobs_keep_pages_to_their_number_of_queries(admin_client):
    def queries(url: str) -> int:
        return len(timings.capture_queries(lambda: admin_client.get(url)))

    Incident(dead=12)
    order, numbers = pages.detail_urls()["order"], []
    alike = {"about": Job.objects.exclude(about=None)[0].about, "wire_name": "webhooks.deliver"}
    f.LimitFactory.create(key="queue:default", rate="5/minute")
    for tenant in range(4):
        f.JobFactory.create(limit_key=f"tenant:{tenant}", run=2, **alike)
        numbers.append(queries(order))
    job = Job.objects.get(limit_key="tenant:3")
    f.DependencyFactory.create(child=job)
    assert numbers[-1] <= numbers[0]
    assert queries(pages.url("job_change", job.pk)) <= 12
    assert queries(pages.list_urls()["queues"]) <= 12


def test_list_says_that_a_job_is_being_retried_and_what_it_raised(admin_client):
    f.FailureGroupFactory.create(fingerprint="ab", error_class="smtplib.SMTPException")
    f.JobFactory.create(
        fingerprint="ab", run=1, spent=1, due_at=timezone.now() + timedelta(hours=1)
    )
    text = checked_html(admin_client.get(pages.url("job_changelist")))
    assert "retrying</span>" in text
    assert ">SMTPException<" in text


def test_first_page_can_show_the_day(admin_client):
    f.AttemptCountFactory.create(number=1_234, period=f.current_period() - 300 * f.MINUTE)
    assert "1,234 succeeded" in checked_html(
        admin_client.get(pages.list_urls()[pages.DASHBOARD] + "?span=24h")
    )


def test_last_lines_of_a_running_job_are_sensitive(login_with):
    url = pages.url("job_change", f.LeaseFactory.create(log="hunter2").job_id)
    assert "hunter2" not in checked_html(login_with().get(url))
    assert "hunter2" in checked_html(login_with("view_job", "view_job_sensitive").get(url))


def test_job_of_an_observer_links_to_what_it_observed(admin_client):
    observed = f.JobFactory.create().pk
    url = pages.url("job_change", f.JobFactory.create(tags={OBSERVED_JOB_TAG: str(observed)}).pk)
    assert pages.url("job_change", observed) in checked_html(admin_client.get(url))


def test_erasing_a_business_object_leaves_no_trace_of_it():
    about, other = "shop.customer:42", f.JobFactory.create(about="shop.customer:421")
    for state in ("succeeded", "dead_lettered", "scheduled"):
        job = f.JobFactory.create(about=about, state=state, run=1)
        f.CheckpointFactory.create(job=job)
        f.OutcomeFactory.create(job=job)
    call_command("backwave_requeue", about=about)
    call_command("backwave_delete", about=about, include_waiting=True, number=3, reason="asked")
    assert (Job.objects.get(), Checkpoint.objects.count(), Outcome.objects.count()) == (other, 0, 0)
    assert "customer" not in serialize("json", OperatorAction.objects.all())
