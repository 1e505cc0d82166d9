"""Under a harness, jobs and handles wait in virtual time."""

import asyncio
from datetime import timedelta

import pytest
from asgiref.sync import async_to_sync

import backwave_django as backwave
from backwave_django.models import Outcome
from backwave_django.testing import Harness


@backwave.job("harness_waits.waits")
def waits(ctx: backwave.JobContext = backwave.context()) -> float:
    ctx.wait(timedelta(hours=2))
    with ctx.checkpoint(1):
        return ctx.lease_left.total_seconds()


@backwave.job("harness_waits.sleeps")
async def sleeps(ctx: backwave.JobContext = backwave.context()) -> float:
    await ctx.asleep(timedelta(hours=2))
    return ctx.lease_left.total_seconds()


@backwave.job("harness_waits.polls")
def polls(ctx: backwave.JobContext = backwave.context()) -> None:
    while True:
        ctx.wait(1)


@backwave.job("harness_waits.answers")
def answers() -> int:
    return 21


@backwave.job("harness_waits.impatient")
def impatient() -> None:
    answers.enqueue().wait(60)


@backwave.job("harness_waits.side_by_side")
async def side_by_side(ctx: backwave.JobContext = backwave.context()) -> None:
    await asyncio.gather(ctx.asleep(20), ctx.asleep(30), ctx.asleep(10))


@pytest.fixture
def harness(db):
    with Harness() as opened:
        yield opened


@pytest.mark.parametrize("job", [waits, sleeps], ids=["plain", "async"])
def test_waits_move_the_virtual_time_and_lose_no_lease(harness, job):
    began = harness.now
    handles = job.enqueue_many([()] * 10)  # more than one claim
    assert harness.run_until_idle() == 10
    assert harness.now - began == timedelta(hours=20)
    assert {handle.refresh().output for handle in handles} == {60}
    assert set(Outcome.objects.values_list("kind", flat=True)) == {"succeeded"}


def test_job_that_polls_forever_raises_an_error(harness, monkeypatch):
    monkeypatch.setattr("backwave_django.testing.inline.MAX_WAITS", 50)
    polls.enqueue()
    with pytest.raises(RuntimeError, match="has waited 50 times"):
        harness.run_until_idle()


def test_handle_waits_in_virtual_time_and_no_longer_than_necessary(harness):
    began = harness.now
    handle = answers.options(delay=timedelta(days=2)).enqueue()
    with pytest.raises(backwave.WaitTimeout):
        handle.wait(timedelta(days=1))
    assert async_to_sync(handle.await_)(timedelta(days=9)).output == 21
    assert harness.now - began == timedelta(days=2)


def test_job_that_waits_for_another_is_refused_with_a_hint(harness):
    impatient.enqueue()
    with pytest.raises(RuntimeError, match="one job at a time"):
        harness.run_until_idle()


def test_waits_at_the_same_time_do_not_add_up(harness):
    began = harness.now
    side_by_side.enqueue().wait(0)
    assert harness.now - began == timedelta(seconds=30)
