"""Workflows: a list, a page for each, and a question before each action."""

import cProfile
import pstats
import re

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse

import backwave_django as backwave
from backwave_django.models import Job, OperatorAction, Workflow
from backwave_django.testing import Harness
from tests.admin.conftest import VIEW_PERMISSIONS, checked_html, confirm_action, flash_messages
from tests.support.factories import JobFactory, LeaseFactory, WorkflowFactory
from tests.support.jobs.workflow_jobs import plan_outcomes, work

pytestmark = pytest.mark.django_db

LIST = reverse("admin:backwave_workflow_changelist")
LOOK = (*VIEW_PERMISSIONS, "view_workflow")


def url(page, workflow_id):
    return reverse(f"admin:backwave_workflow_{page}", args=[workflow_id])


@pytest.fixture
def harness():
    plan_outcomes()
    with Harness(raises=False) as opened:
        yield opened


@pytest.fixture
def failed(harness):
    """A workflow whose second of three steps failed."""
    plan_outcomes(charge=["fail"])
    with backwave.workflow("checkout 7") as flow:
        ok = flow.add(work.s("validate"), name="validate")
        paid = flow.add(work.s("charge"), after=ok, name="pay")
        flow.add(work.s("pack"), after=paid)
    harness.run_until_idle()
    return flow


def test_list_shows_each_workflow_with_what_its_jobs_add_up_to(login_with, failed):
    text = checked_html(login_with(*LOOK).get(LIST))
    for words in ("checkout 7", "failed", "succeeded", "dead-lettered"):
        assert words in text.lower()


def test_list_takes_the_same_number_of_statements_for_any_number_of_workflows(login_with, harness):
    client = login_with(*LOOK)
    counts = []
    for _ in range(2):
        for _ in range(10):
            backwave.chain(work.s("a"), work.s("b")).enqueue()
        with CaptureQueriesContext(connection) as captured:
            checked_html(client.get(LIST))
        counts.append(len(captured))
    assert counts[0] == counts[1]


def test_list_says_how_workflows_come_about_when_there_is_none(login_with):
    assert "No workflows yet." in checked_html(login_with(*LOOK).get(LIST))


def test_list_is_searched_by_id(login_with, failed):
    backwave.chain(work.s("a")).enqueue(name="another one")
    client = login_with(*LOOK)
    text = checked_html(client.get(LIST, {"q": str(failed.id)}))
    assert "checkout 7" in text
    assert "another one" not in text
    assert "checkout 7" not in checked_html(client.get(LIST, {"q": "no id"}))


def test_page_shows_members_with_their_steps_and_what_they_wait_for(login_with, harness):
    with backwave.workflow("checkout 8") as flow:
        ok = flow.add(work.s("validate"), name="validate")
        flow.add(work.s("charge"), after=ok, name="pay")
    text = checked_html(login_with(*LOOK).get(url("change", flow.id)))
    for words in ("checkout 8", "Running", "validate", "pay", "awaiting", str(ok.id)):
        assert words in text, words
    assert text.count(str(ok.id)) == 3, "in picture and table, and by its id"
    assert "Cancel workflow…" not in text, "no permission, no control"


def add_documents(harness, count):
    """Run a job for each document, of which the last one fails. Return the workflow's page."""
    plan_outcomes(**{f"doc-{count - 1}": ["fail"]})
    with backwave.workflow("documents") as flow:
        for number in range(count):
            flow.add(work.s(f"doc-{number}", {"password": "hunter2", "title": "<b>"}))
    harness.run_until_idle()
    return url("change", flow.id)


def test_large_workflow_has_its_failure_first_and_filters_and_pages(admin_client, harness):
    page = add_documents(harness, 30)

    def documents(query):
        text = checked_html(admin_client.get(f"{page}?{query}"))
        return [int(number) for number in re.findall(r"name=&quot;doc-(\d+)", text)]

    text = checked_html(admin_client.get(page))
    for words in (
        '<progress max="100" value="96"',
        "1 job has failed.",
        "doc-29 was planned to fail",
        'href="?state=dead_lettered#',
        'href="?page=2#',
    ):
        assert words in text
    assert ("hunter2" in text, "<b>" in text) == (False, False)
    assert documents("") == documents("page=x") == [29, *range(24)]
    assert documents("page=2") == documents(f"page={10**30}") == [*range(24, 29)]
    assert documents("state=dead_lettered") == [29]
    assert documents("state=succeeded&page=2") == [*range(25, 29)]
    assert documents("state=leased") == documents("state=<b>") == []


def test_page_takes_the_same_number_of_statements_for_any_size(admin_client, harness):
    counts = []
    for page in (add_documents(harness, 2), add_documents(harness, 30)):
        with CaptureQueriesContext(connection) as captured:
            checked_html(admin_client.get(page))
        counts.append(len(captured))
    assert counts[0] == counts[1]


@pytest.mark.parametrize("permission", ["view_job", "view_job_sensitive"])
def test_arguments_need_the_same_permissions_as_on_a_jobs_page(login_with, harness, permission):
    text = checked_html(login_with("view_workflow", permission).get(add_documents(harness, 2)))
    assert ("RuntimeError" in text, "doc-0" in text) == (True, False)


def test_step_with_many_parents_only_counts_them(admin_client, harness):
    with backwave.workflow("merge") as flow:
        flow.add(work.s("merge"), after=[flow.add(work.s(name)) for name in "abcd"])
    assert "Waits for 4 jobs" in checked_html(admin_client.get(url("change", flow.id)))


def test_job_page_leads_to_the_workflow(login_with, failed):
    job = Job.objects.get(pk=failed.steps["pay"].id)
    page = reverse("admin:backwave_job_change", args=[job.pk])
    text = checked_html(login_with(*LOOK).get(page))
    assert url("change", failed.id) in text
    assert "Waits for" in text
    assert "Dependent jobs" in text


@pytest.mark.parametrize("workflow_id", ["404", "00000000-0000-0000-0000-000000000404"])
def test_page_of_nothing_leads_to_the_list(login_with, workflow_id):
    page = reverse("admin:backwave_workflow_change", args=[workflow_id])
    response = login_with(*LOOK).get(page, follow=True)
    assert f"The workflow {workflow_id} does not exist" in checked_html(response)


def test_retry_asks_then_brings_failures_back(login_with, failed, harness):
    client = login_with(*LOOK, "retry_workflow")
    assert "Retry workflow…" in checked_html(client.get(url("change", failed.id)))
    ask = url("retry", failed.id)
    assert "wait for each other as before" in checked_html(client.get(ask))
    assert not OperatorAction.objects.exists()
    response = confirm_action(client, ask, scope="failed", reason="gateway is back")
    assert flash_messages(response) == ["Requeued 2 jobs."]
    action = OperatorAction.objects.get()
    assert (action.action, action.reason, action.source) == ("retry", "gateway is back", "admin")
    assert failed.handle.status == "running"


def test_restart_leads_to_the_new_workflow(login_with, failed):
    client = login_with(*LOOK, "restart_workflow")
    response = confirm_action(client, url("restart", failed.id), reason="all of it")
    assert flash_messages(response) == ["Enqueued 3 jobs."]
    new = Workflow.objects.exclude(pk=failed.id).get()
    assert response.redirect_chain == [(url("change", new.pk), 302)]


def test_cancel_ends_what_waits(login_with, harness):
    handle = backwave.chain(work.s("a"), work.s("b")).enqueue()
    client = login_with(*LOOK, "cancel_workflow")
    response = confirm_action(client, url("cancel", handle.id), reason="wrong order")
    assert flash_messages(response) == ["Cancelled 2 jobs, or asked them to stop."]
    assert handle.status == "cancelled"


def test_action_that_comes_too_late_says_so(login_with, failed):
    client = login_with(*LOOK, "cancel_workflow")
    backwave.operations.cancel_workflow(failed.id, actor="bob")
    response = confirm_action(client, url("cancel", failed.id), reason="too late")
    assert flash_messages(response) == [
        "Nothing was changed: all jobs of the workflow have finished."
    ]


@pytest.mark.parametrize("name", ["cancel", "retry", "restart"])
def test_each_action_has_a_permission_of_its_own(login_with, failed, name):
    others = {"cancel_workflow", "retry_workflow", "restart_workflow"} - {f"{name}_workflow"}
    client = login_with(*LOOK, *others)
    assert client.get(url(name, failed.id)).status_code == 403
    assert client.post(url(name, failed.id), {"reason": "x"}).status_code == 403
    assert not OperatorAction.objects.exists()


@pytest.mark.parametrize("name", ["cancel", "retry", "restart"])
def test_no_action_without_a_reason(login_with, failed, name):
    client = login_with(*LOOK, f"{name}_workflow")
    checked_html(confirm_action(client, url(name, failed.id), reason=" ", scope="failed"))
    assert not OperatorAction.objects.exists()


def test_nobody_sees_workflows_without_the_permission(login_with, failed):
    client = login_with("view_job")
    assert client.get(LIST).status_code == 403
    assert client.get(url("change", failed.id)).status_code == 403


@pytest.mark.parametrize("permissions", [(), ("view_job_sensitive",)])
def test_two_half_done_steps_of_four_fill_a_quarter_of_the_bar(login_with, permissions):
    flow = WorkflowFactory.create().pk
    JobFactory.create_batch(2, workflow=flow)
    LeaseFactory.create(job__workflow=flow, job__progress='[4, 8, ""]')
    LeaseFactory.create(
        job__workflow=flow,
        job__payload='{"args": [], "kwargs": {"password": "hunter2"}}',
        progress_done=5,
        progress_total=10,
        progress_message="<b>Tried hunter2",
    )
    text = checked_html(login_with(*LOOK, *permissions).get(url("change", flow)))
    bars = re.findall(r'<progress max="(\d+)" value="(\d+)"', text)
    assert bars == [("100", "25"), ("8", "4"), ("10", "5")]
    assert ("&lt;b&gt;Tried" in text, "hunter2" in text) == (bool(permissions), False)


def test_page_does_no_work_for_each_step_that_is_not_under_way(login_with, monkeypatch):
    monkeypatch.setattr("backwave_django.monitor.workflows.MAX_NODES", 30)  # the diagram's limit
    client = login_with(*LOOK)

    def count_calls(steps):
        flow = WorkflowFactory.create()
        for state, run in (("succeeded", 1), ("scheduled", 0), ("dead_lettered", 1)):
            Job.objects.bulk_create(
                JobFactory.build_batch(steps, workflow=flow.pk, state=state, run=run)
            )
        assert "33% (" in client.get(url("change", flow.pk)).content.decode()
        with cProfile.Profile() as profile:
            client.get(url("change", flow.pk))
        return pstats.Stats(profile).total_calls

    assert count_calls(400) - count_calls(100) < 900


def test_page_counts_the_parts_of_a_step_as_progress_of_does(login_with, harness):
    @backwave.job("tests.workflow_pages.half")
    def half(ctx=backwave.context()):
        ctx.progress(1, 2)
        ctx.snooze("rest", 60)

    @backwave.job("tests.workflow_pages.gather")
    def gather(ctx=backwave.context()):
        ctx.gather("parts", [half.s(), work.s("part")])

    with backwave.workflow("import") as flow:
        flow.add(work.s("last"), after=[flow.add(gather.s()), flow.add(work.s("first"))])
    harness.run_until_idle()
    assert backwave.progress_of(backwave.WorkflowHandle(flow.id))["percent"] == 58
    assert "58% (" in checked_html(login_with(*LOOK).get(url("change", flow.id)))
