"""Finding jobs by pump and time, and searches that no index serves."""

from datetime import timedelta

import pytest

from backwave_django import operations
from backwave_django.models import FormerPump, Pump
from backwave_django.monitor.jobs import selection
from tests.admin.conftest import checked_html
from tests.support.factories import (
    MINUTE,
    T0,
    JobFactory,
    LeaseFactory,
    OutcomeFactory,
    PumpFactory,
    uuid7,
)
from tests.tools.admin_tour.pages import url

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

LIST = url("job_changelist")


def found(client, query):
    return client.get(LIST + query).context["cl"].result_list


def test_jobs_are_found_by_the_host_or_the_process_that_ran_them(admin_client):
    one, other = PumpFactory.create_batch(2, hostname="web-7")
    ran, running = OutcomeFactory.create(pump_id=one.pk), LeaseFactory.create(pump_id=other.pk)
    LeaseFactory.create()
    assert found(admin_client, "?pump=web-7") == [running.job, ran.job]
    assert found(admin_client, f"?pump=web-7:{one.pid}") == [ran.job]
    assert found(admin_client, "?pump=web-7:9999999999") == []


def test_attempts_keep_the_host_of_a_purged_pump_as_long_as_the_operator_log(admin_client):
    job = OutcomeFactory.create(pump_id=PumpFactory.create(hostname="web-7").pk).job
    operations.purge(now=T0 + timedelta(days=2))
    assert not Pump.objects.exists()
    assert "default on web-7" in checked_html(admin_client.get(url("job_change", job.pk)))
    assert found(admin_client, "?pump=web-7") == [job]
    later = PumpFactory.create(seen_at=T0 + timedelta(days=300))
    operations.purge(now=T0 + timedelta(days=400))
    assert FormerPump.objects.get().pk == later.pk


@pytest.mark.parametrize("state", ["", "succeeded"])
def test_search_by_time_begins_at_that_time(admin_client, monkeypatch, state):
    monkeypatch.setattr(selection, "SEARCH_SECONDS", 0)
    monkeypatch.setattr(selection, "MAX_JOBS_SCANNED_PER_STATEMENT", 2)
    times = [T0 + 10 * number * MINUTE for number in range(6)]
    jobs = [JobFactory.create(id=uuid7(0, at=t), state="succeeded", terminal_at=t) for t in times]
    query = f"?state={state}&since=2025-06-02T12:05&until=2025-06-02T12:15"
    assert found(admin_client, query) == [jobs[1]]


@pytest.mark.parametrize("state", ["", "scheduled", "succeeded"])
def test_search_stops_says_so_and_continues_without_a_gap(admin_client, monkeypatch, state):
    monkeypatch.setattr(selection, "SEARCH_SECONDS", 0)
    monkeypatch.setattr(selection, "MAX_JOBS_SCANNED_PER_STATEMENT", 3)
    for number in range(11):
        values = {"tags": {"a": "b"} if number % 4 else {}, "limit_key": [None, "k"][number % 2]}
        JobFactory.create(state=state or "cancelled", **values)
    link, seen = f"?state={state}&tag=a=b", []
    assert "The search got as far as" in checked_html(admin_client.get(LIST + link))
    while link:
        listed = admin_client.get(LIST + link).context["cl"]
        seen += listed.result_list
        link = listed.older_link
    assert seen == [job for job in found(admin_client, f"?state={state}") if job.tags]


def test_search_by_tag_goes_on_while_it_has_time(admin_client, monkeypatch):
    monkeypatch.setattr(selection, "SEARCH_SECONDS", 60)
    monkeypatch.setattr(selection, "MAX_JOBS_SCANNED_PER_STATEMENT", 2)
    job = JobFactory.create(tags={"a": "b"})
    JobFactory.create_batch(5)
    assert found(admin_client, "?tag=a=b") == [job]


def test_search_leads_back_to_the_page_before(admin_client, monkeypatch):
    monkeypatch.setattr("backwave_django.admin.JobAdmin.list_per_page", 2)
    for key in (None, "k") * 3:
        JobFactory.create(tags={"a": "b"}, limit_key=key)
    pages = [admin_client.get(f"{LIST}?state=scheduled&tag=a=b").context["cl"]]
    for _ in range(2):
        pages.append(admin_client.get(LIST + pages[-1].older_link).context["cl"])
    assert found(admin_client, pages[2].newer_link) == pages[1].result_list


def test_search_that_stopped_leads_back_without_a_gap(admin_client, monkeypatch):
    monkeypatch.setattr(selection, "SEARCH_SECONDS", 0)
    monkeypatch.setattr(selection, "MAX_JOBS_SCANNED_PER_STATEMENT", 2)
    jobs = [JobFactory.create(tags={} if number % 3 else {"a": "b"}) for number in range(12)]
    page = admin_client.get(f"{LIST}?tag=a=b").context["cl"]
    while page.older_link:
        page = admin_client.get(LIST + page.older_link).context["cl"]
    seen = set(page.result_list)
    while page.newer_link:
        page = admin_client.get(LIST + page.newer_link).context["cl"]
        seen |= set(page.result_list)
    assert seen == {job for job in jobs if job.tags}


@pytest.mark.parametrize("query", ["?type=rare", "?q=rare", "?state=succeeded&type=rare"])
def test_rare_type_is_found_however_old_its_jobs_are(admin_client, monkeypatch, query):
    monkeypatch.setattr(selection, "SEARCH_SECONDS", 0)
    monkeypatch.setattr(selection, "MAX_JOBS_SCANNED_PER_STATEMENT", 2)
    job = JobFactory.create(wire_name="rare", state="succeeded")
    JobFactory.create_batch(3, state="succeeded")
    assert found(admin_client, query) == [job]
