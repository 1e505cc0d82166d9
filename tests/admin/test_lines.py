"""A line of jobs behind one that fails explains itself."""

import shlex
import sys

import pytest
from django.core.management import call_command
from django.urls import reverse
from django.utils import timezone

import backwave_django as backwave
from backwave_django.models import Job
from backwave_django.monitor import read_overview
from backwave_django.monitor.health.alerts import compute_alerts
from backwave_django.monitor.jobs.lines import stopped_by_condition
from backwave_django.testing import Harness
from testproject.shop.models import Customer, Order
from tests.admin.conftest import checked_html
from tests.release.projects.projects import run
from tests.support.browser import launch_browser


@pytest.fixture
def harness(db):
    with Harness(raises=False) as opened:
        yield opened


@pytest.fixture
def order(db):
    customer = Customer.objects.create(name="Ann", email="ann@example.com")
    return Order.objects.create(number="W-42", customer=customer, placed_at=timezone.now())


@pytest.fixture
def delivered():
    return []


@pytest.fixture
def line(harness, order, delivered):
    """Twelve jobs with a deadline, of which the first has failed."""

    @backwave.job("lines.deliver", unique="hook:1", if_duplicate="wait")
    def deliver(n):
        delivered.append(n)

    harness.fail_next(deliver)
    jobs = deliver.options(about=order, deadline=5).enqueue_many([(n,) for n in range(12)])
    deliver.options(
        unique="hook:2", if_duplicate="allow_after_failure", delay=1, deadline=5, queue="unserved"
    ).enqueue(99)
    backwave.operations.pause("unserved", actor="maria")
    harness.run_until_idle()
    return jobs


def url_of(job):
    return reverse("admin:backwave_job_change", args=[job.id])


def test_subject_shows_the_failing_job_and_counts_the_others(admin_client, order, line):
    page = admin_client.get(reverse("admin:shop_order_change", args=[order.pk])).content.decode()
    assert [job for job in line if url_of(job) in page] == line[:1]
    assert "Attempt 1 failed (" in page
    assert "11 more jobs are in line behind it." in page


def test_job_shows_its_position_and_links_to_the_first(admin_client, line):
    line[1].cancel(actor="maria")
    line[1].requeue(actor="maria")
    page = checked_html(admin_client.get(url_of(line[5])))
    assert "number 5 in line" in page
    assert f'href="{url_of(line[0])}"' in page
    assert "Attempt 1 failed (" in page
    assert "The next attempt is due" in page
    assert "waiting for parents" not in page
    assert "number 12 in line" in line[1].explain()[0].text


def test_workflow_step_is_in_line_behind_a_job_that_is_being_cancelled(admin_client, harness):
    pages = []

    @backwave.job("lines.step", unique="step", if_duplicate="allow_after_failure")
    def step():
        if not pages:
            first.cancel(actor="maria")
            with backwave.workflow("again") as flow:
                flow.add(step.s())
            url = reverse("admin:backwave_workflow_change", args=[flow.handle.id])
            pages.append(admin_client.get(url))

    first = step.enqueue()
    harness.run_until_idle()
    assert "in line</span>" in checked_html(pages[0])


def test_alert_and_its_command_cover_the_jobs_that_expired_in_line(
    harness, admin_client, line, delivered
):
    line[0].wait(60)
    harness.advance(seconds=1)
    (alert,) = (each for each in compute_alerts(clock=harness.now) if each.code == "failing")
    assert "11 more jobs have missed their deadlines" in alert.text
    assert alert in read_overview(clock=harness.now).alerts
    listed = admin_client.get(f"{reverse('admin:backwave_job_changelist')}?{alert.about[1]}")
    assert {job.pk for job in listed.context["cl"].result_list} == {job.id for job in line}
    call_command(*shlex.split(alert.remedy.partition("manage.py ")[2]))
    harness.run_until_idle()
    assert delivered == list(range(12))


@pytest.mark.database("postgresql")
def test_dead_letters_are_read_once_for_all_expired_jobs(db):
    assert "hashed SubPlan" in Job.objects.filter(stopped_by_condition("deliver:abc")).explain()


@pytest.fixture
def jazzmin(settings, monkeypatch, tmp_path):
    install = ("install", "-q", "--python", sys.executable, "--no-deps", "--target", "theme")
    run(sys.executable, "-m", "uv", "pip", *install, "django-jazzmin", cwd=tmp_path)
    monkeypatch.syspath_prepend(tmp_path / "theme")
    settings.INSTALLED_APPS = ["jazzmin", *settings.INSTALLED_APPS]
    # Overriding these makes Django look for the apps' templates and static files again.
    settings.TEMPLATES, settings.STATIC_ROOT = settings.TEMPLATES, settings.STATIC_ROOT


@pytest.mark.long
@pytest.mark.usefixtures("jazzmin", "line")
def test_save_button_stays_beside_the_form_under_jazzmin(
    live_server, admin_client, order, tmp_path
):
    with launch_browser(tmp_path) as browser:
        browser.log_in(admin_client.cookies, live_server.url)
        browser.set_viewport(1400)
        browser.open(live_server.url + reverse("admin:shop_order_change", args=[order.pk]))
        save, field, jobs = (
            browser.run(f"document.querySelector('{selector}').getBoundingClientRect().top")
            for selector in ("#jazzy-actions", "#id_number", "#bw-jobs")
        )
    assert save < field < jobs
