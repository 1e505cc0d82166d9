"""The admin leads an operator through the outage of a provider."""

import re
from datetime import timedelta

import pytest
from django.contrib import admin
from django.utils import timezone

from backwave_django import operations
from backwave_django.core.actions import Actor
from backwave_django.models import FailureGroup, Job, Outcome
from tests.admin.conftest import checked_html, flash_messages
from tests.support.admin.dashboard import EVERYTHING, PAGE, fail, pump
from tests.support.factories import JobFactory
from tests.tools.admin_tour.pages import url

pytestmark = pytest.mark.django_db

MESSAGE = "503 <b>Unavailable</b> for https://pay.example/?token="
PAUSE = url("jobtype_pause", "shop.charge")


@pytest.fixture
def outage():
    pump()
    jobs = [fail("shop.charge", state="scheduled", max_attempts=2) for _ in range(3)]
    Outcome.objects.update(message=f"{MESSAGE}hunter2")
    return jobs


def test_the_alert_does_not_date_a_dead_letter_by_the_first_failed_attempt(admin_client):
    fail("shop.charge"), fail("shop.charge")
    FailureGroup.objects.update(first_at=timezone.now() - timedelta(minutes=5, seconds=10))
    (alert,) = admin_client.get(PAGE).context["alerts"]
    assert alert.text.startswith("2 jobs were dead-lettered. The failure was first seen 5 min ago")


@pytest.mark.parametrize("has_dead_letters", [False, True])
def test_the_alert_has_the_message_and_offers_a_pause(admin_client, outage, has_dead_letters):
    if has_dead_letters:
        fail("shop.charge")
    response = admin_client.get(PAGE)
    (alert,) = response.context["alerts"]
    assert "503 &lt;b&gt;Unavailable" in checked_html(response)
    assert alert.message == f"{MESSAGE}********"
    assert PAUSE in [link.url for link in alert.links]
    assert "Pause job type" in checked_html(admin_client.get(PAUSE))


def test_the_message_and_the_pause_need_their_permissions(login_with, outage):
    page = checked_html(login_with(*EVERYTHING).get(PAGE))
    assert ("is failing" in page, "Unavailable" in page, PAUSE in page) == (True, False, False)


def test_a_paused_job_type_is_not_offered_a_pause(admin_client, outage):
    operations.pause_job_type("shop.charge", actor=Actor(name="ada"), now=timezone.now())
    page = checked_html(admin_client.get(PAGE))
    assert (PAUSE in page, "Resume job type" in page) == (False, True)


def test_a_tile_counts_the_retries_of_all_failures(admin_client, outage):
    for number in range(6):
        fail(f"type{number}", state="scheduled")
    fail("shop.charge"), JobFactory.create()
    tiles = {tile.label: str(tile.number) for tile in admin_client.get(PAGE).context["tiles"]}
    assert tiles["Being retried"] == "9"


def test_run_now_is_the_first_button_of_a_failure(admin_client, outage):
    dead, other = fail("shop.charge"), fail("mail.news", state="scheduled")
    response = admin_client.get(url("failuregroup_changelist"))
    failure = response.context["errors"][0].failures[0]
    assert [action.name for action in failure.job_actions] == [
        "run_now",
        "requeue",
        "dismiss",
        "cancel",
    ]
    assert re.findall(r'name="action" value="(\w+)"', checked_html(response))[0] == "run_now"
    sent = {"action": "run_now", "everything": "1", "seen": 0}
    done = admin_client.post(failure.jobs_url, sent, follow=True)
    assert flash_messages(done)[0].startswith("3 jobs are due now.")
    waiting = Job.objects.exclude(pk=dead.pk).filter(due_at__gt=timezone.now())
    assert list(waiting) == [other]


def test_a_last_attempt_that_is_still_to_come_differs_from_a_used_one(admin_client, outage):
    dead = fail("shop.charge", max_attempts=2)
    Job.objects.filter(pk=dead.pk).update(spent=2)
    for job, shown in ((outage[0], "next: 2/2"), (dead, "2/2")):
        for address in (url("job_change", job.pk), f"{url('job_changelist')}?state={job.state}"):
            assert f">{shown}<" in checked_html(admin_client.get(address))


def test_the_sidebar_leads_to_the_dashboard(login_with, outage):
    client = login_with(*EVERYTHING)
    sidebar = checked_html(client.get(url("job_changelist"))).split('id="nav-sidebar"')[1]
    (address,) = re.findall(r'<a href="([^"]+)">Dashboard</a>', sidebar)
    assert "shop.charge is failing" in checked_html(client.get(address))


def test_the_dashboard_is_not_listed_for_a_user_who_would_see_nothing(login_with):
    client = login_with("view_workflow")
    assert "Dashboard" not in checked_html(client.get(url("workflow_changelist")))
    assert client.get(url("dashboard_changelist")).status_code == 403


def test_the_dashboard_is_not_listed_without_the_pages_that_it_links(admin_client, monkeypatch):
    monkeypatch.delitem(admin.site._registry, Job)
    assert "Dashboard" not in admin_client.get("/admin/").content.decode()
