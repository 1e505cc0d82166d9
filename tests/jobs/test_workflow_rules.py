"""What a requeue, a retry and a restart do in each state of a workflow."""

from datetime import timedelta

import pytest

import backwave_django as backwave
from backwave_django import operations
from backwave_django.models import Job
from backwave_django.testing import Harness
from tests.support.factories import JobFactory, LeaseFactory, WorkflowFactory

pytestmark = pytest.mark.django_db

broken, done = set(), []
ALL = ["charge", "check", "remind", "ship"]


@backwave.job("rules.work")
def work(name):
    if name in broken:
        raise backwave.GiveUp("the gateway is down")
    done.append(name)


@backwave.job("rules.approve")
def approve():
    done.append(backwave.current().wait_for("approval", timeout=timedelta(days=30)))


@backwave.job("rules.gather")
def gather():
    backwave.current().gather("parts", [work.s("charge")])


@pytest.fixture
def harness():
    broken.clear()
    done.clear()
    with Harness(raises=False) as opened:
        yield opened


def start_order(harness, history):
    """Return an order with this history. Its reminder is due after two weeks."""
    with backwave.workflow("order") as flow:
        flow.add(work.s("check"), name="check")
        charge = flow.add(work.s("charge"), name="charge")
        flow.add(work.s("ship"), after=charge, name="ship")
        flow.add(work.options(delay=timedelta(days=14)).s("remind"), name="remind")
    for event in history.split():
        match event:
            case "outage":
                broken.add("charge")
                harness.run_until_idle()
                broken.clear()
            case "weeks":
                harness.advance(days=15)
            case _:
                assert getattr(flow.handle, event)(actor="maria").result == "done"
    if "restart" in history:
        harness.advance(days=15)
    done.clear()
    return flow.handle


def act(flow, action):
    if action in flow.steps:
        return flow.steps[action].requeue(actor="bob")
    return getattr(flow, action)(actor="bob")


#: What runs afterwards, or the words of a refusal. The name of a step stands for its requeue.
RULES = {
    "": {"charge": "scheduled", "retry": "no job", "restart": "not finished"},
    "outage": {
        "charge": ["charge", "remind", "ship"],
        "retry": ["charge", "remind", "ship"],
        "restart": "not finished",
    },
    "outage weeks": {"charge": ["charge", "ship"], "retry": ["charge", "ship"], "restart": ALL},
    "weeks": {"charge": "succeeded", "retry": "no job", "restart": ALL},
    "cancel": {"charge": "only a retry", "retry": ALL, "restart": ALL},
    "outage cancel": {
        "charge": "only a retry",
        "remind": "only a retry",
        "retry": ["charge", "remind", "ship"],
        "restart": ALL,
    },
    "outage weeks restart": {"charge": "restarted", "retry": "restarted", "restart": "restarted"},
    "cancel restart": {"charge": "restarted", "retry": "restarted", "restart": "restarted"},
}


@pytest.mark.parametrize(
    ("history", "action"), [(history, action) for history in RULES for action in RULES[history]]
)
def test_action_runs_only_what_the_state_of_the_workflow_allows(harness, history, action):
    flow = start_order(harness, history)
    expected = RULES[history][action]
    before = set(Job.objects.values_list("pk", "state"))
    answer = act(flow, action)
    if isinstance(expected, list):
        harness.advance(days=15)
        assert (answer.result, sorted(done)) == ("done", expected)
        return
    assert (answer.result, expected in answer.detail) == ("refused", True)
    assert set(Job.objects.values_list("pk", "state")) == before
    if expected == "restarted":
        assert str(flow.refresh().record.restarted_as) in answer.detail


def test_nothing_takes_up_a_workflow_that_is_still_stopping():
    flow = WorkflowFactory.create()
    LeaseFactory.create(job__workflow=flow.pk)
    failed = JobFactory.create(workflow=flow.pk, state="dead_lettered")
    handle = backwave.WorkflowHandle(flow.pk)
    handle.cancel(actor="maria")
    assert "only a retry" in operations.requeue(failed.pk, actor="bob")[0].detail
    assert "being cancelled" in handle.retry(actor="bob").detail
    assert "being cancelled" in handle.restart(actor="bob").detail


def test_resumed_step_keeps_its_delay(harness):
    start_order(harness, "cancel retry")
    harness.advance(days=13)
    assert sorted(done) == ["charge", "check", "ship"]
    harness.advance(days=1)
    assert done[-1] == "remind"


def test_resumed_step_waits_for_its_event_again(harness):
    with backwave.workflow("order") as flow:
        flow.add(approve.s(), name="approve")
    harness.run_until_idle()
    flow.handle.cancel(actor="maria")
    flow.handle.retry(actor="maria")
    assert harness.run_until_idle() == 1
    flow.handle.steps["approve"].send("approval", "approved")
    harness.run_until_idle()
    assert done == ["approved"]


def test_failed_part_of_a_restarted_workflow_is_not_requeued(harness):
    broken.add("charge")
    with backwave.workflow("batch") as flow:
        flow.add(gather.s())
    harness.run_until_idle()
    broken.clear()
    flow.handle.restart(actor="maria")
    operations.requeue(
        Job.objects.filter(state="dead_lettered").values_list("pk", flat=True),
        actor="bob",
        with_parts=True,
    )
    harness.run_until_idle()
    assert done == ["charge"]


@pytest.mark.parametrize("stop", ["cancel", "close"])
def test_retry_leaves_out_a_step_that_was_cancelled_by_itself(harness, stop):
    with backwave.owned_by("acme"), backwave.workflow("order") as flow:
        gift = flow.add(work.s("gift"))
        flow.add(work.s("wrap"), after=gift)
        flow.add(work.options(delay=60).s("ship"))
    gift.cancel(actor="ada")
    if stop == "cancel":
        flow.handle.cancel(actor="bob")
    else:
        harness.advance(seconds=1)
        operations.close_owner("acme", actor="bob")
        harness.run_until_idle()
        operations.reopen_owner("acme", actor="bob")
    flow.handle.retry(actor="bob")
    harness.advance(minutes=1)
    assert done == ["ship"]


def test_retry_with_nothing_to_run_lets_a_step_be_requeued_again(harness):
    with backwave.workflow("order") as flow:
        gift = flow.add(work.s("gift"))
        flow.add(work.s("wrap"), after=gift)
    gift.cancel(actor="ada")
    flow.handle.cancel(actor="bob")
    assert gift.requeue(actor="bob").result == "refused"
    answer = flow.handle.retry(actor="bob")
    assert (answer.result, answer.jobs) == ("done", ())
    assert "requeue" in answer.detail
    gift.requeue(actor="bob")
    harness.run_until_idle()
    assert done == ["gift", "wrap"]


@pytest.mark.parametrize("days_before", [3, 20])
def test_restart_keeps_the_delay_of_each_step(harness, days_before):
    late = work.options(due_at=harness.now + timedelta(days=100)).s("late")
    order = backwave.chain(
        work.s("ship"), work.options(delay="14 days").s("remind"), late
    ).enqueue()
    harness.advance(days=days_before)
    order.cancel(actor="ada")
    done.clear()
    order.restart(actor="ada")
    harness.advance(days=13)
    assert done == ["ship"]
    harness.advance(days=1)
    assert done == ["ship", "remind"]
    harness.advance(days=86 - days_before)
    assert done == ["ship", "remind", "late"]


@backwave.job("rules.gather_later")
def gather_later():
    backwave.current().gather("parts", [work.options(delay=60).s("charge")], raises=True)


def cancel_order_whose_part_waits(harness):
    order = backwave.chain(gather_later.s()).enqueue()
    harness.run_until_idle()
    order.cancel(actor="ada")
    return order


def test_restart_waits_for_unfinished_parts(harness):
    order = cancel_order_whose_part_waits(harness)
    assert order.restart(actor="ada").result == "refused"
    harness.advance(minutes=2)
    assert done == ["charge"]
    assert order.restart(actor="ada").result == "done"


@pytest.mark.parametrize("is_retried", [False, True])
def test_part_of_a_cancelled_workflow_is_requeued_only_after_a_retry(harness, is_retried):
    order = cancel_order_whose_part_waits(harness)
    broken.add("charge")
    harness.advance(minutes=1)
    broken.clear()
    if is_retried:
        order.retry(actor="ada")
    operations.requeue(backwave.find_jobs(state="dead_lettered"), actor="bob")
    harness.run_until_idle()
    assert done == (["charge"] if is_retried else [])


def test_retry_from_the_beginning_repeats_what_a_cleanup_has_undone(harness):
    @backwave.job("rules.assemble")
    def assemble(ctx=backwave.context()):
        afterwards = work.options(after=ctx.job_id, after_mode="on_any")
        ctx.remember("cleanup", afterwards.enqueue, "release")
        ctx.remember("reserve", done.append, "reserve")
        ctx.snooze("dry", 60)
        done.append("assemble")

    order = backwave.chain(assemble.s()).enqueue()
    harness.run_until_idle()
    order.cancel(actor="ada")
    harness.run_until_idle()
    assert order.retry(from_beginning=True, actor="ada").result == "done"
    harness.advance(minutes=2)
    assert done == ["reserve", "release", "reserve", "assemble", "release"]
