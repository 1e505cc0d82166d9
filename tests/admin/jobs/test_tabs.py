"""The list of jobs says which are due, delayed and retrying, and what they are about."""

from datetime import timedelta

import pytest
from django.db import connection
from django.utils import timezone

from backwave_django.models import Job
from backwave_django.monitor.database import statement_timeout
from backwave_django.monitor.labels import state_label
from backwave_django.monitor.stats import counts
from tests.admin.conftest import VIEW_PERMISSIONS, checked_html
from tests.support.admin.job_list import LIST, shown, walk
from tests.support.factories import T0, DependencyFactory, JobFactory

pytestmark = pytest.mark.django_db


def test_due_delayed_and_retrying_jobs_have_a_tab_each(login_with):
    later, failed = timezone.now() + timedelta(hours=1), {"fingerprint": "ab", "failed_at": T0}
    jobs = {
        "due": [JobFactory.create(), JobFactory.create(limit_key="k", **failed)],
        "delayed": [JobFactory.create(due_at=later)],
        "retrying": [JobFactory.create(due_at=later, **failed)],
    }
    JobFactory.create(state="dead_lettered", due_at=later, **failed)
    client = login_with()
    tabs = {tab.label: tab for tab in client.get(LIST).context["cl"].tabs}
    for name, expected in jobs.items():
        response = client.get(LIST + tabs[name].link)
        assert shown(response) == [job.pk for job in expected]
        assert tabs[name].number.number == len(expected)
        assert [tab.label for tab in response.context["cl"].tabs if tab.chosen] == [name]
    assert "must be one of due" in checked_html(client.get(f"{LIST}?timing=soon"))


def numbers_of(client, query):
    tabs = client.get(f"{LIST}?{query}").context["cl"].tabs
    return {tab.label: str(tab.number) for tab in tabs if tab.number is not None}


@pytest.mark.parametrize(
    "query",
    ["type=mail.send", "type=mail.*", "queue=mail", "tag=to=ada", "about=ada", "q=mail.send"],
)
def test_counts_follow_the_filters(login_with, query):
    later, failed = timezone.now() + timedelta(hours=1), {"fingerprint": "ab", "failed_at": T0}
    own = {"wire_name": "mail.send", "queue": "mail", "tags": {"to": "ada"}, "about": "ada"}
    for values in (own, {}):
        JobFactory.create(**values)
        JobFactory.create(limit_key="k", **values)
        JobFactory.create(due_at=later, **failed, **values)
        JobFactory.create_batch(3, state="succeeded", **values)
        DependencyFactory.create(child=JobFactory.create(state="awaiting", **values))
    for state in ("dead_lettered", "cancelled", "leased"):
        JobFactory.create(state=state)
    expected = {"due": "2", "retrying": "1", "succeeded": "3", state_label("awaiting"): "1"}
    expected |= dict.fromkeys(("delayed", "running", "dead-lettered"), "0")
    assert numbers_of(login_with(), f"{query}&state=dead_lettered") == expected


def test_count_that_stops_early_is_a_minimum_and_never_zero(login_with, monkeypatch):
    monkeypatch.setattr("backwave_django.monitor.jobs.matches.MAX_JOBS_TESTED_PER_COUNT", 2)
    for state in ("succeeded", "cancelled"):
        JobFactory.create(state=state, wire_name="mail.old", terminal_at=T0 - timedelta(1))
        JobFactory.create_batch(3, state=state)
    JobFactory.create(state="succeeded", wire_name="mail.new", terminal_at=T0 + timedelta(1))
    client = login_with()
    numbers = numbers_of(client, "type=mail.*")
    assert (numbers["succeeded"], numbers["dead-lettered"]) == ("1+", "0")
    assert "cancelled" not in numbers
    assert "state=cancelled" in checked_html(client.get(f"{LIST}?type=mail.*"))
    assert numbers_of(client, "type=mail.old")["cancelled"] == "1"


@pytest.mark.parametrize("query", ["q=INV-7", "since=soon"])
def test_tabs_have_no_counts_beside_a_text_search_or_an_invalid_filter(admin_client, query):
    JobFactory.create(state="dead_lettered")
    assert numbers_of(admin_client, query) == {}


def test_arguments_are_previewed_for_those_who_may_see_them_and_without_secrets(login_with):
    named = '"to": "<b>maria", "api_key": "hunter2", "more": {"password": "hunter2"}'
    JobFactory.create(payload=f'{{"args": ["hunter2"], "kwargs": {{{named}}}}}')
    JobFactory.create(payload=f'{{"args": [], "kwargs": {{"text": "{"x" * 5_000}"}}}}')
    JobFactory.create(payload="not JSON")
    assert "maria" not in checked_html(login_with().get(LIST))
    page = checked_html(login_with(*VIEW_PERMISSIONS, "view_job_sensitive").get(LIST))
    assert "…, to=&quot;&lt;b&gt;maria&quot;, api_key=" in page
    assert "hunter2" not in page
    assert "x" * 20 not in page


def test_rare_states_have_a_tab_only_with_jobs(login_with):
    JobFactory.create(state="cancelled")
    labels = [tab.label for tab in login_with().get(LIST).context["cl"].tabs]
    assert labels[4:] == ["running", "succeeded", "dead-lettered", "cancelled"]


@pytest.mark.parametrize(("state", "column"), [("scheduled", "due"), ("cancelled", "ended")])
def test_jobs_are_sorted_in_both_directions_across_pages(login_with, state, column):
    jobs = [
        JobFactory.build(state=state, queue=f"q{n % 3}", limit_key=n % 2 or None, priority=-(n % 5))
        for n in range(55)
    ]
    for number, job in enumerate(reversed(jobs)):
        setattr(job, "due_at" if column == "due" else "terminal_at", T0 + timedelta(number))
    latest_first, client = [job.pk for job in Job.objects.bulk_create(jobs)], login_with()
    for order, expected in ((column, latest_first[::-1]), (f"-{column}", latest_first)):
        assert walk(client, "older", f"?state={state}&o={order}") == [expected[:50], expected[50:]]
    assert 'aria-sort="ascending"' in checked_html(client.get(f"{LIST}?state={state}&o={column}"))


def test_too_many_scheduled_jobs_stay_in_the_order_of_their_index(login_with, monkeypatch):
    monkeypatch.setattr(counts, "COUNT_LIMIT", 1)
    jobs = [JobFactory.create(queue=name, due_at=T0 - timedelta(ord(name))).pk for name in "ab"]
    response = login_with().get(f"{LIST}?state=scheduled&o=-due")
    assert shown(response) == jobs[::-1]
    assert "Sorted by queue, then by priority" in checked_html(response)


def test_searches_for_a_text_do_not_repeat_themselves(admin_client):
    queries = ("state=succeeded", "q=INV-7", "search=INV-7")
    pages = (checked_html(admin_client.get(f"{LIST}?{query}")) for query in queries)
    assert ["data-bw-manual" in page for page in pages] == [False, True, True]


@pytest.mark.database("postgresql")
def test_pages_read_without_jit_and_leave_the_callers_setting_alone():
    with connection.cursor() as cursor:
        cursor.execute("SET LOCAL jit = on")
        with statement_timeout():
            assert cursor.execute("SHOW jit").fetchone() == ("off",)
        assert cursor.execute("SHOW jit").fetchone() == ("on",)
