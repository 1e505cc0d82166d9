"""Waits and calls beside each other, in the tasks of an async job."""

import asyncio
from contextlib import suppress
from datetime import timedelta

import pytest
from asgiref.sync import async_to_sync

import backwave_django as backwave
from backwave_django.jobs.runtime.durable import concurrency
from backwave_django.models import Lease
from tests.release.durable_functions.conftest import DAY, ctx, last_error
from tests.release.durable_functions.jobs import part


async def first_of(**arms):
    tasks = {asyncio.create_task(arm): name for name, arm in arms.items()}
    done, left = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in left:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    return sorted(tasks[task] for task in done)


async def decide():
    return await first_of(
        **{name: ctx().await_for(name, timeout=9 * DAY) for name in ("yes", "no")}
    )


@pytest.mark.parametrize("is_async", [True, False])
def test_reminder_comes_on_time_while_the_job_waits(start, harness, is_async):
    began, sent = harness.now, []

    async def send():
        sent.append(harness.now - began)

    async def remind():
        await asyncio.sleep(0.02)
        await ctx().asnooze("nudge", DAY)
        await ctx().aremember("reminder", send)

    async def body():
        waits = ctx().await_for("approval", timeout=3 * DAY), remind()
        late, _ = await asyncio.gather(*waits, return_exceptions=True)
        return type(late).__name__

    handle = start(body if is_async else lambda: async_to_sync(body)())  # noqa: PLW0108
    assert Lease.objects.count() == 0
    assert (handle.wait(4 * DAY).output, sent) == ("WaitTimeout", [DAY])


@pytest.mark.parametrize("order", [("yes", "no"), ("no", "yes")])
def test_first_of_two_events_stays_the_first(start, order):
    winners = []

    async def body():
        winners.append(await decide())
        await ctx().asnooze("night", DAY)

    handle = start(body)
    for name in order:
        handle.send(name)
    assert (handle.wait(2 * DAY).state, winners) == ("succeeded", [[order[0]]] * 2)


def test_wait_in_a_task_group_lets_a_call_finish(start):
    charges = []

    async def charge():
        charges.append(1)
        await asyncio.sleep(0.05)

    async def body():
        async with asyncio.TaskGroup() as group:
            group.create_task(ctx().aremember("charge", charge))
            group.create_task(ctx().asnooze("night", DAY))

    assert (start(body).wait(2 * DAY).state, charges) == ("succeeded", [1])


def test_event_reaches_its_task_while_a_call_is_running(start):
    async def body():
        approved = asyncio.Event()

        async def approve():
            await ctx().await_for("approval", timeout=DAY)
            approved.set()

        async def call():
            await backwave.JobHandle(ctx().job_id).asend("approval")
            await approved.wait()

        await asyncio.gather(approve(), ctx().aremember("call", call))

    assert start(body).refresh().state == "succeeded"


def test_call_that_lost_a_race_is_not_made_in_a_replay(start):
    calls = []

    async def body():
        begun = asyncio.Event()

        async def slow():
            calls.append("slow")
            begun.set()
            await asyncio.Event().wait()

        winner = await first_of(
            slow=ctx().aremember("slow", slow), quick=ctx().aremember("quick", begun.wait)
        )
        await ctx().asnooze("night", DAY)
        return winner

    assert (start(body).wait(2 * DAY).output, calls) == (["quick"], ["slow"])


@pytest.mark.parametrize(("hours", "winner"), [(1, "parts"), (30, "limit")])
def test_gather_races_a_sleep_and_the_loser_holds_nothing_up(start, harness, hours, winner):
    began = harness.now

    def calls(*delays):
        return [part.options(delay=timedelta(hours=each)).s(fails=False) for each in delays]

    async def body():
        found = await first_of(
            parts=ctx().agather("parts", calls(hours, 0)), limit=ctx().asnooze("limit", DAY)
        )
        await ctx().agather("next", calls(2))
        return found, harness.now - began

    assert start(body).wait(3 * DAY).output == ([winner], timedelta(hours=min(hours, 24) + 2))


def test_call_that_a_shared_timeout_has_cancelled_is_not_made_in_a_replay(start, monkeypatch):
    monkeypatch.setattr(concurrency, "BACKGROUND_TASK_AFTER_SECONDS", 0.1)
    calls = []

    async def body():
        loop = asyncio.get_running_loop()

        async def book():
            calls.append("book")
            limit.reschedule(loop.time())
            await asyncio.Event().wait()

        with suppress(TimeoutError):
            async with asyncio.timeout(0.4 if calls else None) as limit:
                await ctx().aremember("quote", asyncio.sleep, 0.4)
                await ctx().aremember("book", book)
        await ctx().asnooze("night", DAY)

    assert (start(body).wait(2 * DAY).state, calls) == ("succeeded", ["book"])


def test_requeue_from_a_timeout_keeps_the_calls_beside_the_wait(start, harness):
    calls = []

    async def charge():
        await ctx().asnooze("cool off", 60)
        await ctx().aremember("charge", calls.append, "charge")

    async def body():
        waits = (ctx().await_for(name, timeout=DAY) for name in ("legal", "sales"))
        return await asyncio.gather(*waits, charge())

    handle = start(body).wait(2 * DAY)
    assert "WaitTimeout" in last_error(handle)
    handle.requeue(from_step="legal", actor="ada")
    harness.advance(hours=1)
    assert [handle.send(name, name).result for name in ("legal", "sales")] == ["done"] * 2
    assert (handle.wait(DAY).output, calls) == (["legal", "sales", None], ["charge"])


async def in_timeout():
    async with asyncio.timeout(600):
        await ctx().asnooze("night", DAY)


async def in_wait_for():
    with suppress(Exception):
        await asyncio.wait_for(ctx().await_for("approval", timeout=DAY), 600)


async def in_wait():
    await asyncio.wait([asyncio.create_task(ctx().asnooze("night", DAY))], timeout=600)


@pytest.mark.parametrize("body", [in_timeout, in_wait_for, in_wait])
def test_timeout_of_asyncio_around_a_wait_is_refused(start, body):
    assert "CannotReplay: an asyncio timeout surrounds the wait" in last_error(start(body))


def test_ticker_does_not_keep_a_job_from_sleeping(start, monkeypatch, caplog):
    monkeypatch.setattr(concurrency, "BACKGROUND_TASK_AFTER_SECONDS", 0.05)

    async def body():
        ticker = asyncio.create_task(asyncio.sleep(3600))
        await ctx().asnooze("night", DAY)
        ticker.cancel()

    assert start(body).wait(2 * DAY).state == "succeeded"
    assert "a wait cancelled a task that nothing awaits" in caplog.text


def test_plain_sleep_that_races_a_wait_is_named(start, monkeypatch):
    monkeypatch.setattr(concurrency, "BACKGROUND_TASK_AFTER_SECONDS", 0.05)
    monkeypatch.setattr(concurrency, "MAX_BLOCKED_WAIT_SECONDS", 0.1)

    async def body():
        await first_of(event=ctx().await_for("approval", timeout=DAY), limit=asyncio.sleep(3600))

    assert "ctx.asnooze() instead of asyncio.sleep()" in last_error(start(body))


def test_operator_ends_one_of_several_waits(start):
    async def body():
        return await decide()

    handle = start(body)
    assert handle.end_wait(actor="ada").detail == "name one of its waits: 'yes', 'no'"
    answers = [handle.end_wait("no", actor="ada").result for _ in range(2)]
    assert (answers, handle.send("no").result) == (["done", "conflict"], "conflict")
    assert handle.wait(60).output == ["no"]


def test_of_two_waits_that_end_together_the_first_to_begin_wins(start, monkeypatch):
    begin_step = concurrency.StepScheduler._begin_step

    async def answer_late(scheduler, begin):
        pending = await begin_step(scheduler, begin)
        while pending.wait.name == "yes" and not scheduler._parked:
            await asyncio.sleep(0.001)
        return pending

    monkeypatch.setattr(concurrency.StepScheduler, "_begin_step", answer_late)
    assert start(decide).wait(10 * DAY).output == ["yes"]
