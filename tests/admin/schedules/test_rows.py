"""The pages of a schedule with ``each``."""

import re
from html import unescape

import pytest
from django.db.models import F
from django.urls import reverse

import backwave_django as backwave
from backwave_django import monitor, operations
from backwave_django.models import Job
from backwave_django.testing import Harness
from tests.support.rows import HOUR, START, Visit, deploy, own_schedules, visit_table

__all__ = ["own_schedules", "visit_table"]


@pytest.fixture
def harness(own_schedules):
    with Harness(now=START, raises=False) as opened:
        yield opened


@pytest.fixture
def job(own_schedules):
    @backwave.job("rows.page")
    def job(visit_id):
        raise backwave.GiveUp("no")

    return job


def read(client, url=None):
    url = url or reverse("admin:backwave_schedule_change", args=["visits"])
    response = client.get(url)
    assert response.status_code == 200
    return unescape(response.text)


def test_page_counts_the_runs_and_links_to_their_jobs(harness, job, admin_client):
    deploy(job, at="starts_at", before="1 day")
    _missed, left, _failed = (
        Visit.objects.create(starts_at=START + hours * HOUR) for hours in (1, 5, 6)
    )
    operations.pause_job_type("rows.page", actor="ada")
    harness.advance(hours=2)
    left.delete()
    operations.resume_job_type("rows.page", actor="ada")
    harness.advance(hours=1)

    page = read(admin_client)
    facts = dict(re.findall(r"<dt>(.*?)</dt><dd>(.*?)</dd>", page))
    assert [facts[name] for name in ("Enqueued", "Cancelled", "Missed")] == ["3", "1", "1"]
    assert facts["Rule"].startswith("1 day before starts_at, for each row")
    assert "Rows missed their runs" in page
    for label, state in (("their failures", "dead_lettered"), ("the cancelled ones", "cancelled")):
        listed = read(admin_client, re.search(rf'href="([^"]*)">Show {label}', page)[1])
        assert [each.state for each in Job.objects.all() if str(each.pk) in listed] == [state]
    cancelled = Job.objects.get(state="cancelled").pk
    assert "its row had left" in read(
        admin_client, reverse("admin:backwave_job_change", args=[cancelled])
    )


def test_missed_alert_stays_until_it_is_acknowledged(harness, job):
    def is_alerting():
        return "missed" in [alert.code for alert in monitor.compute_alerts(clock=harness.now)]

    deploy(job, at="starts_at", before="1 day")
    Visit.objects.create(starts_at=START + HOUR)
    operations.pause_job_type("rows.page", actor="ada")
    harness.advance(hours=2)
    operations.trigger_schedule("visits", actor="ada")
    harness.advance(days=2)
    assert is_alerting()
    operations.acknowledge_schedule("visits", actor="ada")
    assert not is_alerting()


def test_schedule_fails_with_the_jobs_of_its_rows(harness, job, admin_client):
    deploy(job, "0 9 * * *", timezone=F("zone"))
    Visit.objects.create(zone="UTC")
    harness.advance(hours=10)
    view = monitor.read_schedule_view("visits", clock=harness.now)
    assert (view.status, view.drift) == ("failing", ())
    listed = read(admin_client, reverse("admin:backwave_schedule_changelist"))
    assert ("each row's zone" in listed, "differs by row" in listed) == (True, True)
    assert list(monitor.schedule_backlog_warnings("rows.page"))
