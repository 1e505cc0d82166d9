"""The first page: what is wrong, with the action beside it, as far as a person may see it."""

from datetime import timedelta

import pytest
from django.contrib.admin.sites import AdminSite, all_sites
from django.db import connection
from django.template import RequestContext, Template
from django.test import RequestFactory
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

from backwave_django.admin import JobAdmin
from backwave_django.models import Job
from tests.admin.conftest import checked_html
from tests.support.admin.dashboard import EVERYTHING, PAGE, fail, pump
from tests.support.factories import (
    AttemptCountFactory,
    JobFactory,
    LeaseFactory,
    OperatorActionFactory,
    PumpFactory,
    QueueFactory,
    ScheduleFactory,
)

pytestmark = pytest.mark.django_db


def test_page_says_in_one_line_that_all_is_well(login_with):
    pump()
    AttemptCountFactory.create(number=3)
    text = checked_html(login_with(*EVERYTHING).get(PAGE))
    assert "Nothing needs your attention." in text
    assert "Last hour: 3 succeeded, 0 failed." in text


@pytest.mark.parametrize(
    ("executing", "cause"), [(2, "All of its pumps' slots are in use"), (0, "Its pumps have free")]
)
def test_page_notes_jobs_that_wait_before_the_health_check_fails(login_with, executing, cause):
    pump(pool_size=2, executing=executing)
    at = timezone.now() - timedelta(minutes=29)
    JobFactory.create(due_at=at, created_at=at)
    page = login_with(*EVERYTHING, "view_queue").get(PAGE)
    (row,) = page.context["alerts"]
    assert (row.headline, row.bad) == ("Jobs in queue default have been due for 29 min.", False)
    assert row.text.startswith(cause)


def test_page_shows_dead_letters_retries_and_lost_pumps_with_what_to_do(login_with):
    pump()
    for _ in range(2):
        fail("mail.campaign")
    fail("mail.news", state="scheduled")
    lost = PumpFactory.create(group="bulk", seen_at=timezone.now() - timedelta(minutes=9))
    client = login_with(*EVERYTHING, "requeue_job")
    response = client.get(PAGE)
    text = checked_html(response)
    for words in (
        "mail.campaign is failing with TimeoutError.",
        "2 jobs were dead-lettered. The failure was first seen ",
        "mail.news is failing with TimeoutError.",
        "1 job is waiting for its next attempt.",
        f"Pump {lost} is gone.",
        "runpumps --group bulk",
    ):
        assert words in text, words
    assert "hunter2" not in text, "messages are for job pages"
    (row,) = [row for row in response.context["alerts"] if row.headline.startswith("mail.campaign")]
    asked = client.post(row.links[0].url, {"action": "requeue", "everything": "1"})
    assert "2 jobs" in checked_html(asked)
    assert Job.objects.filter(state="dead_lettered").count() == 2, "it only asks"


def test_lost_pump_raises_no_alert_once_it_is_replaced(login_with):
    now = timezone.now()
    PumpFactory.create(seen_at=now - timedelta(minutes=9))
    pump(started_at=now - timedelta(minutes=8))
    assert "is gone" not in checked_html(login_with(*EVERYTHING).get(PAGE))


def test_page_shows_queues_running_jobs_schedules_and_actions(login_with):
    now = timezone.now()
    QueueFactory.create(name="reports", paused=True, paused_by="maria", pause_reason="outage")
    JobFactory.create(queue="reports")
    LeaseFactory.create(
        job__wire_name="imports.rows",
        acquired_at=now - timedelta(hours=2),
        expires_at=now + timedelta(minutes=1),
    )
    ScheduleFactory.create(name="nightly", cursor=now, next_at=now + timedelta(hours=1))
    OperatorActionFactory.create(action="pause", target_kind="queue", target="reports", at=now)
    text = checked_html(login_with(*EVERYTHING, "pause_queue").get(PAGE))
    for words in (
        "Queue reports is paused.",
        "imports.rows",
        "2 h",
        "nightly",
        "ops: pause queue reports",
    ):
        assert words in text, words
    assert reverse("admin:backwave_queue_resume", args=["reports"]) in text


def test_users_see_only_what_they_may_see_and_do(login_with):
    fail("mail.campaign")
    QueueFactory.create(name="reports", paused=True)
    JobFactory.create(queue="reports")
    text = checked_html(login_with("view_job").get(PAGE))
    assert "mail.campaign" in text
    assert "Requeue jobs…" not in text, "no permission, no control"
    assert "reports" not in text
    text = checked_html(login_with("view_queue").get(PAGE))
    assert "Queue reports is paused." in text
    assert "Resume queue…" not in text
    assert "mail.campaign" not in text


def test_page_takes_few_statements_for_any_number_of_rows(login_with):
    client = login_with(*EVERYTHING)
    counts = []
    for batch in range(2):
        for number in range(10):
            fail(f"type{number}")
            fail(f"other{number}", state="scheduled", queue=f"q{batch}{number}")
            LeaseFactory.create()
            ScheduleFactory.create()
        with CaptureQueriesContext(connection) as captured:
            checked_html(client.get(PAGE))
        counts.append(len(captured))
    assert counts[0] == counts[1]
    assert counts[0] <= 32


def test_project_shows_the_same_on_a_page_of_its_own(admin_user, django_user_model):
    fail("mail.campaign")
    page = Template("{% load backwave %}<h1>Shop</h1>{% backwave_overview %}")
    request = RequestFactory().get("/admin/")
    request.user = admin_user
    assert "mail.campaign is failing" in page.render(RequestContext(request))
    request.user = django_user_model.objects.create_user("guest", is_staff=True)
    with CaptureQueriesContext(connection) as captured:
        assert page.render(RequestContext(request)).strip() == "<h1>Shop</h1>"
    assert not [query for query in captured if "backwave" in query["sql"]], "nothing is read"


def test_page_of_the_project_ignores_sites_that_are_for_other_users(admin_user, request):
    class VendorSite(AdminSite):
        def has_permission(self, request):
            return request.user.vendor.is_active

    class PartnerSite(AdminSite):
        def has_permission(self, request):
            return hasattr(request.user, "partner")

    class PartnerJobAdmin(JobAdmin):
        def get_queryset(self, request):
            return super().get_queryset(request).filter(queue=request.user.partner)

    partners, vendors = PartnerSite(name="partners"), VendorSite(name="vendors")
    request.addfinalizer(lambda: all_sites.difference_update([partners, vendors]))
    partners.register(Job, PartnerJobAdmin)
    fail("mail.campaign")
    page_request = RequestFactory().get("/shop/")
    page_request.user = admin_user
    page = Template("{% load backwave %}{% backwave_overview %}")
    assert "mail.campaign is failing" in page.render(RequestContext(page_request))


@pytest.mark.parametrize("has_had_pumps", [False, True])
def test_page_says_that_no_worker_is_running(admin_client, settings, has_had_pumps):
    now = timezone.now()
    if has_had_pumps:
        at = now - timedelta(hours=3)
        PumpFactory.create(health="stopped", seen_at=at, stopped_at=at)
        ScheduleFactory.create(next_at=now + timedelta(hours=1))
    text = checked_html(admin_client.get(PAGE))
    assert ("No worker" in text, "Nothing needs" in text) == (True, False)
    settings.BACKWAVE = {**settings.BACKWAVE, "WORKERS_MAY_BE_ABSENT": True}
    assert "Nothing needs" in checked_html(admin_client.get(PAGE))


def test_many_alerts_of_one_kind_are_shortened_and_hide_no_other_kind(admin_client):
    for number in range(14):
        JobFactory.create(queue=f"q{number}")
    fail("shop.charge")
    context = admin_client.get(PAGE).context
    assert [row.code for row in context["alerts"]] == ["unserved"] * 4 + ["failing"]
    assert context["more_alerts"][-1].headline == "There are 4 more problems of this kind."
