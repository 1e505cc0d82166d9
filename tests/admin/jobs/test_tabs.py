"""The list of jobs says which are due, delayed and retrying, and what they are about."""

from datetime import timedelta

import pytest
from django.utils import timezone

from tests.admin.conftest import VIEW, text_of
from tests.admin.jobs.test_changelist import LIST, shown
from tests.support.factories import T0, JobFactory

pytestmark = pytest.mark.django_db


def test_due_delayed_and_retrying_jobs_have_a_tab_each(person):
    later, failed = timezone.now() + timedelta(hours=1), {"fingerprint": "ab", "failed_at": T0}
    jobs = {
        "due": [JobFactory.create(), JobFactory.create(limit_key="k", **failed)],
        "delayed": [JobFactory.create(due_at=later)],
        "retrying": [JobFactory.create(due_at=later, **failed)],
    }
    JobFactory.create(state="dead_lettered", due_at=later, **failed)
    client = person()
    tabs = {tab.label: tab for tab in client.get(LIST).context["cl"].tabs}
    for name, expected in jobs.items():
        response = client.get(LIST + tabs[name].link)
        assert shown(response) == [job.pk for job in expected]
        assert tabs[name].number.number == len(expected)
        assert [tab.label for tab in response.context["cl"].tabs if tab.chosen] == [name]
    assert "must be one of due" in text_of(client.get(f"{LIST}?timing=soon"))


def test_arguments_are_previewed_for_those_who_may_see_them_and_without_secrets(person):
    named = '"to": "<b>maria", "api_key": "hunter2", "more": {"password": "hunter2"}'
    JobFactory.create(payload=f'{{"args": ["hunter2"], "kwargs": {{{named}}}}}')
    JobFactory.create(payload=f'{{"args": [], "kwargs": {{"text": "{"x" * 5_000}"}}}}')
    JobFactory.create(payload="not JSON")
    assert "maria" not in text_of(person().get(LIST))
    page = text_of(person(*VIEW, "view_job_sensitive").get(LIST))
    assert "…, to=&quot;&lt;b&gt;maria&quot;, api_key=" in page
    assert "hunter2" not in page
    assert "x" * 20 not in page
