"""The page of a project's own row shows the jobs about it, and they lead back."""

from datetime import timedelta

import pytest
from django.contrib.auth.models import Permission
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

import backwave_django as backwave
from backwave_django import monitor
from backwave_django.models import Job
from backwave_django.monitor.jobs import details
from backwave_django.testing import Harness
from testproject.shop.models import Customer, Order
from tests.admin.conftest import checked_html
from tests.support.factories import (
    JobFactory,
    LeaseFactory,
    OutcomeFactory,
    PumpFactory,
    QueueFactory,
)
from tests.support.tables import analyze

pytestmark = pytest.mark.django_db

JOBS = reverse("admin:backwave_job_changelist")
HEADING = "Background jobs</h2>"


@pytest.fixture
def order():
    customer = Customer.objects.create(name="Ann", email="ann@example.com")
    return Order.objects.create(number="W-42", customer=customer, placed_at=timezone.now())


@pytest.fixture
def supporter(login_with, django_user_model):
    """Log in somebody who may also change orders."""

    def log_in(*rights):
        client = login_with(*(rights or ["view_job"]))
        user = django_user_model.objects.get(pk=client.session["_auth_user_id"])
        user.user_permissions.add(Permission.objects.get(codename="change_order"))
        return client

    return log_in


def page_of(order):
    return reverse("admin:shop_order_change", args=[order.pk])


def about(order, **values):
    return JobFactory.create(about=f"shop.order:{order.pk}", **values)


def test_order_shows_its_jobs_with_the_reason_of_each(supporter, order):
    now = timezone.now()
    pump = PumpFactory.create(queues=["default", "mail"], seen_at=now + timedelta(minutes=5))
    QueueFactory.create(name="mail", paused=True, paused_by="maria", pause_reason="outage")
    about(order, wire_name="shop.charge", state="succeeded", run=1)
    late = about(order, wire_name="shop.receipt", queue="mail")
    dead = about(order, wire_name="shop.invoice", state="dead_lettered", run=1, spent=1)
    OutcomeFactory.create(job=dead, error_class="TimeoutError", message="hunter2")
    running = about(order, wire_name="shop.label", state="leased", run=1)
    LeaseFactory.create(job=running, pump_id=pump.pk, expires_at=now + timedelta(minutes=1))
    JobFactory.create(wire_name="shop.other", about=f"shop.order:{order.pk}0")
    text = checked_html(supporter().get(page_of(order)))
    for words in (
        HEADING,
        "shop.charge",
        "Queue mail is paused.",
        "The last attempt raised TimeoutError.",
        "has been running this job for",
        reverse("admin:backwave_job_change", args=[late.pk]),
        f"{JOBS}?about=shop.order%3A{order.pk}",
    ):
        assert words in text, words
    assert "shop.other" not in text
    assert "hunter2" not in text, "messages are for job pages"
    places = [text.index(name) for name in ("shop.label", "shop.receipt", "shop.invoice")]
    assert places == sorted(places), "what has not ended comes first"


def test_page_without_the_permission_or_without_jobs_says_no_more_than_it_should(supporter, order):
    assert "No jobs. Old jobs are deleted" in checked_html(supporter().get(page_of(order)))
    about(order)
    client = supporter("view_queue")
    with CaptureQueriesContext(connection) as captured:
        assert HEADING not in checked_html(client.get(page_of(order)))
    assert not [query for query in captured if "backwave_job" in query["sql"]], "nothing is read"


def test_form_works_as_before_beside_the_jobs(supporter, order):
    client = supporter()
    assert HEADING not in client.get(page_of(order)).content.decode().partition("<form")[0]
    refused = client.post(page_of(order), {"number": ""})
    assert "Please correct the errors below" in checked_html(refused)
    assert HEADING in checked_html(refused)


def test_page_reads_as_much_for_many_jobs_as_for_a_few(supporter, order):
    client, counts = supporter(), []
    client.get(page_of(order))  # Django remembers some of what it has read
    for _ in range(2):
        for _ in range(details.MAX_JOBS_PER_SUBJECT):
            about(order)
        with CaptureQueriesContext(connection) as captured:
            text = checked_html(client.get(page_of(order)))
        assert text.count("shop.send_receipt") == details.MAX_JOBS_PER_SUBJECT
        counts.append(len(captured))
    assert counts[0] == counts[1]


@pytest.mark.django_db(transaction=True)
def test_jobs_of_an_order_are_found_by_an_index_among_all_others(order, request):
    Job.objects.bulk_create(JobFactory.build_batch(1_000, state="succeeded"))
    about(order)
    analyze(request)
    with CaptureQueriesContext(connection) as captured:
        assert (
            len(monitor.read_jobs_about_subject(f"shop.order:{order.pk}", clock=timezone.now()))
            == 1
        )
    explain = "EXPLAIN QUERY PLAN" if connection.vendor == "sqlite" else "EXPLAIN"
    for query in captured.captured_queries[:2]:
        with connection.cursor() as cursor:
            cursor.execute(f"{explain} {query['sql']}")
            plan = str(cursor.fetchall())
        assert "backwave_job_about" in plan
        assert "sort" not in plan.lower()
        assert "TEMP B-TREE" not in plan


def test_job_leads_to_its_order_if_the_user_may_see_that(supporter, login_with, order):
    job = about(order)
    url = reverse("admin:backwave_job_change", args=[job.pk])
    assert f'<a href="{page_of(order)}">shop.order:{order.pk}</a>' in checked_html(
        supporter().get(url)
    )
    text = checked_html(login_with("view_job").get(url))
    assert f"shop.order:{order.pk}" in text
    assert page_of(order) not in text


@pytest.mark.parametrize(
    "text",
    [
        "ticket 881",
        "shop.order",
        "auth.user",
        "auth.user:",
        "no.such:1",
        "a.b.c:1",
        "backwave.outcome:1",
    ],
)
def test_any_text_can_be_a_subject(login_with, text):
    job = JobFactory.create(about=text)
    assert text in checked_html(
        login_with().get(reverse("admin:backwave_job_change", args=[job.pk]))
    )
    found = login_with().get(JOBS, {"about": text})
    assert [each.pk for each in found.context["cl"].result_list] == [job.pk]


def test_job_that_waits_for_an_event_is_not_just_scheduled(supporter, order):
    @backwave.job("mixins.approve")
    def approve():
        backwave.current().wait_for("approval", timeout="1 day")

    with Harness() as harness:
        approve.options(about=order).enqueue()
        harness.run_until_idle()
        page = supporter().get(reverse("admin:shop_order_change", args=[order.pk]))
    (row,) = page.context["backwave"]["jobs"]
    assert "waiting for an event" in row.badge
