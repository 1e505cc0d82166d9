"""A workflow that was cancelled, or has lost a step, stays stopped, and its page says so."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from threading import Barrier

import pytest
from django.core.management import CommandError, call_command
from django.db import connections
from django.urls import reverse

import backwave_django as backwave
from backwave_django import operations
from backwave_django.core.lifecycle.workflow_seals import WORKFLOW_CANCELLED
from backwave_django.models import Job, Workflow
from backwave_django.testing import Harness
from testproject.shop.models import Customer
from tests.admin.conftest import checked_html
from tests.support.admin.forms import Form
from tests.support.admin.job_list import LIST
from tests.support.factories import DependencyFactory, JobFactory, LeaseFactory, WorkflowFactory

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

WORKFLOWS = reverse("admin:backwave_workflow_changelist")
broken, done = set(), []


@backwave.job("ended.work")
def work(name):
    if name in broken:
        raise backwave.GiveUp("the gateway is down")
    done.append(name)


@backwave.job("ended.gather")
def gather():
    backwave.current().gather("parts", [work.s("charge"), work.options(delay=3600).s("later")])


@pytest.fixture
def harness():
    broken.add("charge")
    done.clear()
    with Harness(raises=False) as opened:
        yield opened


def url(page, flow):
    return reverse(f"admin:backwave_workflow_{page}", args=[flow.id])


def fail_at_charge(harness, *, with_side_step=False):
    """Return a workflow whose charge has failed, in an outage that is over now."""
    with backwave.workflow("checkout") as flow:
        flow.add(work.s("check"), name="check")
        charge = flow.add(work.s("charge"), name="charge")
        flow.add(work.s("ship"), after=charge, name="ship")
        if with_side_step:
            flow.add(work.options(delay=3600).s("side"), name="side")
    harness.run_until_idle()
    broken.clear()
    done.clear()
    return backwave.WorkflowHandle(flow.id)


@pytest.mark.parametrize("with_side_step", [False, True])
def test_no_requeue_charges_a_cancelled_order(admin_client, harness, capsys, with_side_step):
    flow = fail_at_charge(harness, with_side_step=with_side_step)
    charge = flow.steps["charge"]
    assert Form(admin_client, url("cancel", flow)).send(reason="refunded").startswith("Cancelled")
    JobFactory.create(state="dead_lettered", queue="other")
    form = Form.for_jobs(admin_client, f"{LIST}?state=dead_lettered", "requeue")
    left_out = f"1 job is left out: {WORKFLOW_CANCELLED}."
    assert left_out in form.text
    assert "dependent job" not in form.text
    assert form.send().startswith(f"Requeued 1 job. {left_out}")
    assert "its workflow was cancelled" in charge.requeue(actor="bob").detail
    for arguments in ([str(charge.id)], ["--type=ended.work"]):
        with suppress(CommandError):
            call_command("backwave_requeue", *arguments)
        assert "workflow was cancelled" in capsys.readouterr().out
    harness.run_until_idle()
    assert done == []


def test_step_of_a_cancelled_workflow_says_so_and_offers_no_requeue(admin_client, harness):
    flow = fail_at_charge(harness)
    flow.cancel(actor="maria")
    charge, ship = (
        checked_html(admin_client.get(reverse("admin:backwave_job_change", args=[step.id])))
        for step in (flow.steps["charge"], flow.steps["ship"])
    )
    for page in (charge, ship):
        assert "Its workflow has been cancelled." in page
        assert "backwave_requeue" not in page
    assert "Requeue job…" not in charge


def test_retry_lifts_the_seal(harness):
    flow = fail_at_charge(harness)
    assert [flow.cancel(actor="maria").result for _ in range(2)] == ["done", "refused"]
    broken.add("charge")
    assert flow.retry(backwave.RetryScope.FAILED, actor="maria").result == "done"
    harness.run_until_idle()
    broken.clear()
    flow.steps["charge"].requeue(actor="bob")
    harness.run_until_idle()
    assert done == ["charge", "ship"]


def test_requeue_of_an_outside_parent_leaves_a_cancelled_workflow_alone(harness):
    charge = work.enqueue("charge")
    with backwave.workflow("shipping") as flow:
        flow.add(work.s("ship"), after=charge)
    harness.run_until_idle()
    broken.clear()
    operations.cancel_workflow(flow.id, actor="maria")
    assert [each.result for each in charge.requeue(actor="bob").dependents] == ["refused"]
    harness.run_until_idle()
    assert done == ["charge"]


def test_cancellation_with_parts_seals_their_workflow_until_they_are_taken_up_again(harness):
    with backwave.workflow("batch") as flow:
        flow.add(gather.s(), name="gather")
    harness.run_until_idle()
    broken.clear()
    operations.cancel_workflow(flow.id, with_parts=True, actor="maria")
    part = Job.objects.get(state="dead_lettered")
    assert operations.requeue(part.pk, actor="bob")[0].result == "refused"
    flow.handle.retry(with_parts=True, actor="maria")
    harness.run_until_idle()
    assert done == ["charge"]
    harness.advance(hours=1)
    assert done == ["charge", "later"]


@pytest.mark.django_db(transaction=True)
def test_cancellation_and_requeue_at_the_same_time_leave_no_job_waiting():
    together = Barrier(2, timeout=30)

    def act(operation, target):
        together.wait()
        try:
            operation(target, actor="maria")
        finally:
            connections.close_all()

    with ThreadPoolExecutor(2) as people:
        for _ in range(10):
            charge = JobFactory.create(workflow=WorkflowFactory.create().pk, state="dead_lettered")
            both = [operations.cancel_workflow, operations.requeue]
            list(people.map(act, both, [charge.workflow, charge.pk]))
    assert not Job.objects.filter(terminal_at=None).exists()


def test_order_is_not_shipped_after_its_failed_charge_was_deleted(admin_client, harness):
    flow = fail_at_charge(harness)
    ship = flow.steps["ship"]
    assert operations.delete(flow.steps["charge"], actor="maria")[0].result == "done"
    for scope in backwave.RetryScope:
        assert flow.retry(scope, actor="maria").result == "refused"
    assert "was deleted" in ship.requeue(actor="maria").detail
    harness.run_until_idle()
    assert done == []
    assert operations.delete(ship, actor="maria")[0].result == "done"
    assert flow.refresh().status == backwave.progress_of(flow)["state"] == "failed"
    with pytest.raises(backwave.JobFailed, match="has been deleted"):
        flow.wait(1, raises=True)
    page = checked_html(admin_client.get(url("change", flow)))
    assert "A job that did not succeed was deleted." in page
    assert "Restart workflow" not in page
    for status, count in (("succeeded", 0), ("failed", 1)):
        assert (
            len(admin_client.get(WORKFLOWS, {"status": status}).context["cl"].result_list) == count
        )


@pytest.mark.parametrize("is_in_workflow", [False, True])
def test_plain_dependent_of_a_deleted_failure_never_starts(harness, is_in_workflow):
    charge = work.enqueue("charge")
    if is_in_workflow:
        with backwave.workflow("shipping") as flow:
            ship = flow.add(work.s("ship"), after=charge)
    else:
        ship = work.options(after=charge).enqueue("ship")
    harness.run_until_idle()
    operations.delete(charge, actor="maria")
    assert operations.requeue(ship.id, actor="maria")[0].result == "refused"
    if is_in_workflow:
        assert operations.restart_workflow(flow.id, actor="maria").result == "refused"
    harness.advance(timedelta(minutes=5))
    assert done == []


def test_deleted_success_changes_nothing(harness):
    flow = backwave.chain(work.s("check"), work.s("charge"), work.s("ship")).enqueue()
    harness.run_until_idle()
    broken.clear()
    operations.delete(Job.objects.get(state="succeeded").pk, actor="maria")
    flow.retry(backwave.RetryScope.FAILED, actor="maria")
    harness.run_until_idle()
    assert (done, flow.refresh().status) == (["check", "charge", "ship"], "succeeded")


def test_page_says_that_a_step_still_runs(admin_client):
    flow = WorkflowFactory.create()
    running = LeaseFactory.create(job__workflow=flow.pk).job
    waiting = JobFactory.create(workflow=flow.pk, state="awaiting", pending_parents=1)
    DependencyFactory.create(parent=running, child=waiting)
    operations.cancel_workflow(flow.pk, actor="maria")
    page = checked_html(admin_client.get(url("change", flow)))
    assert "Being cancelled" in page
    assert "1 job was asked to stop, and is still running." in page
    assert "Retry workflow" not in page
    assert "being cancelled" in checked_html(admin_client.get(WORKFLOWS))


def test_page_names_the_parts_that_go_on_and_offers_to_cancel_them(admin_client, harness):
    with backwave.workflow("batch") as flow:
        flow.add(gather.s())
    harness.run_until_idle()
    operations.cancel_workflow(flow.id, actor="maria")
    page = checked_html(admin_client.get(url("change", flow)))
    assert "Being cancelled" in page
    assert "1 part is still running or waiting:" in page
    assert str(Job.objects.get(state="scheduled").pk) in page
    assert Form(admin_client, url("cancel", flow)).send(reason="x") == "The action included 1 part."
    assert "Being cancelled" not in checked_html(admin_client.get(url("change", flow)))


def test_page_and_retry_form_use_words_that_need_no_explanation(admin_client, harness):
    flow = fail_at_charge(harness)
    assert "33% (1/3 succeeded)" in checked_html(admin_client.get(url("change", flow)))
    form = Form(admin_client, url("retry", flow)).send_mistake(drop_events="on", reason="x")
    assert "To drop events, choose “failed jobs and all jobs after them”, or" in form.text
    form.send(drop_events="")
    assert "<div>Waits for charge</div>" in checked_html(admin_client.get(url("change", flow)))


def test_restarted_workflow_and_its_copy_link_to_each_other(admin_client, harness):
    flow = fail_at_charge(harness)
    Form(admin_client, url("restart", flow)).send(reason="x")
    copy = backwave.WorkflowHandle(flow.refresh().record.restarted_as)
    page = checked_html(admin_client.get(url("change", flow)))
    assert url("change", copy) in page
    assert "failed and restarted" in page
    for text in ("Retry workflow", "Restart workflow", "Cancel workflow", "was cancelled "):
        assert text not in page
    assert url("change", flow) in checked_html(admin_client.get(url("change", copy)))
    form = Form.for_jobs(admin_client, f"{LIST}?state=dead_lettered", "requeue")
    assert f"its workflow was restarted, as workflow {copy.id}" in form.text


def test_retry_form_lists_the_cancelled_steps(admin_client, harness):
    flow = backwave.chain(work.s("check"), work.s("ship")).enqueue()
    flow.cancel(actor="maria")
    form = Form(admin_client, url("retry", flow))
    assert "run too, and keep their delays: ended.work, ended.work." in form.text
    assert form.send(reason="x") == "Requeued 2 jobs."


def test_retry_form_includes_failed_parts_as_it_is(admin_client, harness):
    @backwave.job("ended.insist")
    def insist():
        backwave.current().gather("parts", [work.s("charge")], raises=True)

    with backwave.workflow("batch") as flow:
        flow.add(insist.s())
    harness.run_until_idle()
    assert flow.handle.refresh().status == "failed"
    broken.clear()
    Form(admin_client, url("retry", flow)).send(reason="x")
    harness.run_until_idle()
    assert flow.handle.refresh().status == "succeeded"


def test_percentage_that_counts_parts_has_no_count_of_steps_beside_it(admin_client, harness):
    broken.clear()
    with backwave.workflow("batch") as flow:
        flow.add(gather.s())
    harness.run_until_idle()
    page = checked_html(admin_client.get(url("change", flow)))
    assert "50% (including parts and partly done jobs)" in page


def test_filter_finds_each_status_that_a_label_names(admin_client, harness):
    failed = fail_at_charge(harness)
    failed.cancel(actor="maria")
    stopping = WorkflowFactory.create()
    LeaseFactory.create(job__workflow=stopping.pk)
    operations.cancel_workflow(stopping.pk, actor="maria")
    expected = {"cancelled": {failed.id, stopping.pk}, "failed": {failed.id}, "running": set()}
    for status, ids in expected.items():
        rows = admin_client.get(WORKFLOWS, {"status": status}).context["cl"].result_list
        assert {row.pk for row in rows} == ids


def test_dashboard_offers_no_requeue_that_would_change_nothing(admin_client, harness):
    def offers_requeue():
        dashboard = admin_client.get(reverse("admin:app_list", args=["backwave"]))
        failures = admin_client.get(reverse("admin:backwave_failuregroup_changelist"))
        return ["Requeue" in checked_html(page) for page in (dashboard, failures)]

    fail_at_charge(harness).cancel(actor="maria")
    assert offers_requeue() == [False, False]
    broken.add("charge")
    fail_at_charge(harness)
    assert offers_requeue() == [True, True]


@backwave.job("ended.ship")
def ship_order():
    backwave.current().gather("parts", [work.s("charge"), work.s("pack")], raises=True)


@backwave.job("ended.ship_all")
def ship_all():
    backwave.current().gather("orders", [ship_order.s()], raises=True)


@pytest.mark.parametrize("step", [ship_order, ship_all])
@pytest.mark.parametrize("stop", ["restart", "cancel"])
def test_parts_of_a_stopped_workflow_are_not_run_from_their_own_row(
    admin_client, harness, stop, step
):
    flow = backwave.chain(step.s(), work.s("mail")).enqueue()
    harness.run_until_idle()
    parts = backwave.WorkflowHandle(Workflow.objects.get(name="ended.ship parts").pk)
    broken.clear()
    getattr(flow, stop)(actor="maria")
    harness.run_until_idle()
    done.clear()
    for action in (parts.retry, parts.restart):
        answer = action(actor="maria")
        assert (answer.result, str(flow.id) in answer.detail) == ("refused", True)
    harness.run_until_idle()
    assert done == []
    page = checked_html(admin_client.get(url("change", parts)))
    assert f'<a href="{url("change", flow)}">' in page
    assert "Retry workflow…" not in page
    assert "Restart workflow…" not in page
    confirmation = Form(admin_client, url("retry", parts)).text
    assert "This workflow cannot run" in confirmation
    assert "takes the cancellation back" not in confirmation
    if stop == "cancel":
        flow.retry(with_parts=True, actor="maria")
        harness.run_until_idle()
        assert done == ["charge", "mail"]


def test_restart_of_a_cancelled_workflow_warns_and_keeps_both_facts(admin_client, harness):
    flow = fail_at_charge(harness)
    flow.cancel(actor="maria", reason="withdrawn")
    form = Form(admin_client, url("restart", flow))
    assert "This workflow was cancelled." in form.text
    form.send(reason="by mistake")
    page = checked_html(admin_client.get(url("change", flow)))
    assert "The workflow was cancelled" in page
    assert "The workflow was restarted" in page
    listed = admin_client.get(WORKFLOWS, {"status": "cancelled"})
    assert "failed, cancelled and restarted" in checked_html(listed)


def test_workflow_with_one_cancelled_step_can_still_be_cancelled(admin_client, harness):
    with backwave.workflow("checkout") as flow:
        first = flow.add(work.options(delay=60).s("check"), name="check")
        flow.add(work.s("ship"), after=first)
    first = backwave.WorkflowHandle(flow.id).steps["check"]
    first.cancel(actor="maria")
    page = checked_html(admin_client.get(url("change", flow)))
    assert ">Incomplete</p>" in page
    assert "Cancel workflow…" in page
    Form(admin_client, url("cancel", flow)).send(reason="withdrawn")
    assert ">Cancelled</p>" in checked_html(admin_client.get(url("change", flow)))
    assert first.requeue(actor="maria").result == "refused"


def test_step_under_a_hold_shows_its_reason(admin_client, harness):
    carrier = backwave.Limit("ended.carrier", 1)

    @backwave.job("ended.book", limit=carrier)
    def book():
        raise backwave.Snooze(600, hold=carrier, outage=True)

    book.enqueue()
    harness.run_until_idle()
    flow = backwave.chain(book.s(), work.s("mail")).enqueue()
    assert "Limit key ended.carrier is on hold." in admin_client.get(url("change", flow)).text


def test_parts_name_their_parent_job_and_its_subject(admin_client, login_with, harness):
    customer = Customer.objects.create()
    parent = ship_order.options(about=customer).enqueue()
    harness.run_until_idle()
    links = (
        reverse("admin:backwave_job_change", args=[parent.id]),
        reverse("admin:shop_customer_change", args=[customer.pk]),
    )
    for page in (WORKFLOWS, url("change", Workflow.objects.get())):
        html = checked_html(admin_client.get(page))
        assert all(f'<a href="{link}">' in html for link in links)
    assert "shop.customer" not in login_with("view_workflow").get(WORKFLOWS).text


@pytest.mark.parametrize("term", ["Checkout", "maria", "order withdrawn", "maria cancel"])
def test_audit_log_is_searched_by_workflow_person_and_reason(admin_client, harness, term):
    flow = fail_at_charge(harness)
    flow.cancel(actor="Maria", reason="The order was withdrawn.")
    operations.pause("default", actor="tom", reason="a deploy")
    found = admin_client.get(reverse("admin:backwave_operatoraction_changelist"), {"q": term})
    assert [entry.target for entry in found.context["cl"].result_list] == [str(flow.id)]
