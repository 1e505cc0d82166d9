"""An exception decides the same inside a task group as outside."""

import asyncio

import pytest

import backwave_django as backwave
from backwave_django.testing import Harness

PAID: list[str] = []
RAISED: list[BaseException] = []


async def throw(error: BaseException) -> None:
    raise error


async def throw_all() -> None:
    async with asyncio.TaskGroup() as group:
        for error in RAISED:
            group.create_task(throw(error))


@backwave.job("task_groups.any", give_up_on=(KeyError,))
async def retries_most() -> None:
    await throw_all()


@backwave.job("task_groups.some", retry_on=(OSError,))
async def retries_some() -> None:
    await throw_all()


@backwave.job("task_groups.groups", retry_on=(ExceptionGroup,))
async def retries_groups() -> None:
    await throw_all()


@backwave.job("task_groups.pay")
async def pay(ctx: backwave.JobContext = backwave.context()) -> None:
    async def charge() -> object:
        PAID.append("charge")
        return object()

    async with asyncio.TaskGroup() as group:
        group.create_task(ctx.aremember("charge", charge))


@pytest.fixture
def harness(db):
    with Harness(raises=False) as harness:
        yield harness


@pytest.mark.parametrize(
    ("job", "errors", "state", "kind"),
    [
        (retries_most, [backwave.GiveUp()], "dead_lettered", "gave_up"),
        (retries_most, [backwave.Snooze(60)], "scheduled", "snoozed"),
        (retries_most, [backwave.Snooze(60), backwave.GiveUp()], "dead_lettered", "gave_up"),
        (retries_most, [backwave.Snooze(60), OSError()], "scheduled", "failed"),
        (retries_most, [OSError(), backwave.GiveUp()], "dead_lettered", "gave_up"),
        (retries_most, [OSError(), KeyError()], "dead_lettered", "gave_up"),
        (retries_some, [backwave.RetryAfter(60)], "scheduled", "failed"),
        (retries_some, [backwave.Snooze(60), OSError()], "scheduled", "failed"),
        (retries_some, [OSError(), ExceptionGroup("", [OSError()])], "scheduled", "failed"),
        (retries_some, [OSError(), ValueError()], "dead_lettered", "gave_up"),
        (retries_groups, [ValueError()], "scheduled", "failed"),
        (retries_groups, [ValueError(), backwave.GiveUp()], "dead_lettered", "gave_up"),
    ],
)
def test_exceptions_of_tasks_decide_what_happens_to_the_job(harness, job, errors, state, kind):
    RAISED[:] = errors
    handle = job.enqueue()
    harness.run_until_idle()
    assert (handle.refresh().state, [each.kind for each in handle.history().attempts]) == (
        state,
        [kind],
    )


def test_call_whose_answer_cannot_be_stored_is_paid_once(harness):
    PAID.clear()
    handle = pay.enqueue()
    harness.advance(days=1)
    assert (handle.refresh().state, PAID) == ("dead_lettered", ["charge"])
