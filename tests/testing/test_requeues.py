"""What a requeue does to dependents, progress and cancellations.

Each test names the reports of its fault in other queues.
"""

from datetime import timedelta

import pytest

import backwave_django as backwave
from backwave_django import operations
from backwave_django.core.actions import Actor
from backwave_django.testing import Harness

pytestmark = pytest.mark.django_db


@backwave.job("requeues.step", retry=backwave.Retry(max_attempts=1))
def step() -> None: ...


@backwave.job("requeues.rows", retry=backwave.Retry(max_attempts=2))
def rows(*, cancel: bool = False, ctx: backwave.JobContext = backwave.context()) -> None:
    if ctx.lease_token > 2 - cancel:
        return
    ctx.progress(ctx.attempt, 20)
    if cancel:
        backwave.JobHandle(ctx.job_id).cancel(actor="ada")
    raise ValueError("bad row")


@pytest.fixture
def harness():
    with Harness(raises=False) as opened:
        yield opened


def requeue(harness, handle):
    operations.requeue([handle.id], actor=Actor(name="ada"), now=harness.now)


def test_dependent_follows_its_parent_through_repeated_failures(harness):
    """RQ 1093 and 2074, BullMQ 3320."""
    parent = step.enqueue()
    child = step.options(after=parent).enqueue()
    for _ in range(2):
        harness.fail_next(step)
        harness.run_until_idle()
        assert child.refresh().state == "cancelled"
        requeue(harness, parent)
    harness.run_until_idle()
    assert child.refresh().state == "succeeded"


def test_dependent_of_a_cancelled_parent_comes_back_and_waits_for_the_others(harness):
    """RQ 1691, BullMQ 4248."""
    first, slow = step.enqueue(), step.options(delay=timedelta(hours=1)).enqueue()
    child = step.options(after=[first, slow]).enqueue()
    first.cancel(actor="ada")
    assert harness.run_until_idle() == 0
    requeue(harness, first)
    assert (harness.run_until_idle(), child.refresh().state) == (1, "awaiting")
    assert (harness.advance(hours=1), child.refresh().state) == (2, "succeeded")


def test_failure_keeps_its_true_progress_and_a_requeue_starts_clean(harness):
    """meteor-job-collection 215, Antenna 1235, Bull 1097, gbrain 2974."""
    handle = rows.options(deadline=harness.now + timedelta(hours=1)).enqueue()
    harness.advance(days=1)
    assert (handle.refresh().state, handle.progress) == ("dead_lettered", (2, 20, ""))
    requeue(harness, handle)
    record = handle.refresh().record
    assert (record.progress, record.terminal_at, record.spent) == (None, None, 0)
    harness.run_until_idle()
    assert (handle.refresh().state, handle.progress) == ("succeeded", None)


def test_failure_after_a_cancellation_is_not_retried_and_a_requeue_is_not_cancelled(harness):
    """Procrastinate 1131, RQ 1408, OCA queue 773."""
    handle = rows.enqueue(cancel=True)
    assert (harness.advance(hours=1), handle.refresh().state) == (1, "cancelled")
    requeue(harness, handle)
    assert (harness.run_until_idle(), handle.refresh().state) == (1, "succeeded")


@pytest.mark.parametrize(
    "requeue",
    [
        lambda handle: handle.requeue(actor="ada"),
        lambda handle: backwave.operations.requeue([handle], actor="ada")[0],
    ],
)
def test_single_requeue_does_not_repeat_a_key_that_has_succeeded(db, requeue):
    charges = []

    @backwave.job("requeues.charge", unique="order:1", if_duplicate="allow_after_failure")
    def charge(*, fails):
        if fails:
            raise backwave.GiveUp
        charges.append(1)

    with Harness(raises=False) as harness:
        failed = charge.enqueue(fails=True)
        harness.run_until_idle()
        charge.enqueue(fails=False)
        harness.run_until_idle()
        assert (requeue(failed).result, charges) == ("conflict", [1])
        assert failed.requeue(repeat_succeeded=True, actor="ada").result == "done"
