"""The search of the Workflows page, and what each list says when a search finds nothing."""

from itertools import combinations

import pytest

from backwave_django.admin.base import changelist
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.workflows import WorkflowStatus, workflow_status_from_counts
from tests.admin.conftest import checked_html
from tests.support.factories import JobFactory, WorkflowFactory
from tests.tools.admin_tour.pages import url

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

WORKFLOWS = url("workflow_changelist")


def find(client, **params):
    return client.get(WORKFLOWS, params).context["cl"].result_list


def test_a_workflow_is_found_by_its_name_or_id(admin_client):
    wanted = WorkflowFactory.create(name="Übersicht 100% export-42")
    WorkflowFactory.create(name="nightly report 1000")
    for term in (wanted.name, " EXPORT\u200b", "übersicht", "42 export", "100%", '"export-42"'):
        assert find(admin_client, q=term) == [wanted], term
    assert find(admin_client, q=f" {wanted.pk} ") == [wanted]


def test_the_status_filter_agrees_with_the_status_column(admin_client):
    by_status = {}
    states = ("scheduled", "succeeded", "dead_lettered", "expired", "cancelled")
    for chosen in (each for size in range(4) for each in combinations(states, size)):
        workflow = WorkflowFactory.create(name="flow")
        for state in chosen:
            JobFactory.create(workflow=workflow.pk, state=state)
        status = workflow_status_from_counts(dict.fromkeys(map(JobState, chosen), 1))
        by_status.setdefault(status, set()).add(workflow)
    for status in WorkflowStatus:
        assert set(find(admin_client, status=status, q="flow")) == by_status[status], status
    assert find(admin_client, status="failed", q="other") == []


def test_a_search_that_runs_out_of_time_continues(admin_client, monkeypatch):
    monkeypatch.setattr(changelist, "WORKFLOW_SEARCH_SECONDS", 0)
    workflows = [WorkflowFactory.create(name=name) for name in ("old", "new", "new", "old", "new")]
    link, seen = "?q=old", []
    assert "Continue search" in checked_html(admin_client.get(WORKFLOWS + link))
    while link:
        listed = admin_client.get(WORKFLOWS + link).context["cl"]
        seen, link = seen + listed.result_list, listed.older_link
    assert sorted(each.pk for each in seen) == sorted([workflows[0].pk, workflows[3].pk])


@pytest.mark.parametrize(
    ("model", "query"),
    [
        ("workflow", "q=nothing"),
        ("workflow", "status=failed"),
        ("workflow", "status=nonsense"),
        ("operatoraction", "q=nothing"),
        ("operatoraction", "part_of=7"),
        ("job", "q=nothing"),
        ("job", "queue=nothing"),
        ("limit", "q=nothing"),
        ("schedule", "from=zzz"),
    ],
)
def test_an_empty_search_result_leads_back_to_the_whole_list(admin_client, model, query):
    page = checked_html(admin_client.get(f"{url(f'{model}_changelist')}?{query}"))
    note = page.split('class="bw-empty">')[1].split("</p>")[0]
    assert '<a href="?">Show all' in note
    assert " yet" not in note
