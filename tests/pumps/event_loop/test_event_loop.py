"""Async job functions: tasks on the event loop of the process."""

import asyncio
import inspect
import threading
import time
from collections import Counter
from datetime import timedelta

import pytest
from django.utils.decorators import sync_and_async_middleware

import backwave_django as backwave
from backwave_django.core.groups import PumpStopConditions
from backwave_django.models import Job, Lease, Outcome
from backwave_django.pumps.event_loop.loops import EventLoops
from tests.support.interpreter import HAS_GIL
from tests.support.pumps.running import RunningNode
from tests.support.pumps.shared_state import BEGUN, GO, SEEN
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

DRAIN = PumpStopConditions(when_idle=True)
AT_ONCE = backwave.Retry(max_attempts=3, initial=timedelta(0), maximum=timedelta(0), jitter=0)
ONCE = backwave.Retry(max_attempts=1)
#: All its jobs have to wait there at the same time. One loop runs them, so they can share it.
MEETING: list[asyncio.Barrier] = []


@backwave.job("loop.meet")
async def meet() -> int:
    await MEETING[-1].wait()
    return threading.active_count()


@backwave.job("loop.wait", retry=AT_ONCE)
async def wait(name: str = "") -> None:
    BEGUN.set()
    try:
        await asyncio.sleep(600)
    finally:
        SEEN.append(f"cleaned up {name}".strip())


@backwave.job("loop.wait_briefly", retry=ONCE, timeout=timedelta(seconds=0.2))
async def wait_briefly() -> None:
    await wait()


@backwave.job("loop.block", retry=ONCE)
async def block() -> str:
    BEGUN.set()
    GO.wait(60)
    return "unblocked"


@backwave.job("loop.plain")
def plain() -> str:
    return threading.current_thread().name


@backwave.job("loop.leave_tasks")
async def leave_tasks() -> None:
    async def stray():
        try:
            await asyncio.sleep(600)
        finally:
            SEEN.append("stray ended")

    async def exits():
        raise SystemExit(3)

    SEEN.append(asyncio.create_task(stray()))
    SEEN.append(asyncio.create_task(exits()))
    await asyncio.sleep(0.01)


@backwave.job("loop.nap")
async def nap(*, sync: bool, ctx: backwave.JobContext = backwave.context()) -> None:
    BEGUN.set()
    if sync:
        ctx.wait(1)
    await ctx.asleep(600)


@backwave.job("loop.pay", retry=AT_ONCE)
async def pay(ctx: backwave.JobContext = backwave.context()) -> str:
    async def charge() -> str:
        SEEN.append("charged")
        BEGUN.set()
        await asyncio.to_thread(GO.wait, 60)
        return "receipt"

    receipt = await ctx.aremember("charge", charge)
    await asyncio.sleep(0 if ctx.lease_token == 2 else 600)
    return receipt


@backwave.job("loop.pay_many", retry=AT_ONCE)
async def pay_many(how: str, ctx: backwave.JobContext = backwave.context()) -> None:
    async def charge(name: str) -> None:
        SEEN.append(name)
        await asyncio.to_thread(GO.wait, 60)

    async def end_first_attempt() -> None:
        while ctx.lease_token == 1:
            await asyncio.sleep(0.01)
            if ctx.stopping or (how == "failure" and len(SEEN) == 3):
                BEGUN.set()
                call, value = (int, "no number") if how == "failure" else (asyncio.sleep, 0)
                await ctx.aremember("late", call, value)

    calls = [*(ctx.aremember(name, charge, name) for name in "abc"), end_first_attempt()]
    if how == "group":
        async with asyncio.TaskGroup() as group:
            for call in calls:
                group.create_task(call)
    else:
        await asyncio.gather(*calls)


@backwave.job("loop.compute_delay", retry_delay=lambda _attempt, _error: _count_jobs())
async def compute_delay() -> None:
    raise ValueError("as it should")


def _count_jobs() -> timedelta:
    return timedelta(hours=Job.objects.count())


@sync_and_async_middleware
def either_way(handler):
    async def around(ctx):
        SEEN.append("before")
        try:
            return await handler(ctx)
        finally:
            SEEN.append("after")

    return around if inspect.iscoroutinefunction(handler) else handler


def plain_only(handler):
    def around(ctx):
        SEEN.append(threading.current_thread().name)
        return handler(ctx)

    return around


def states() -> Counter[str]:
    return Counter(Job.objects.values_list("state", flat=True))


def threads_of_pumps() -> list[threading.Thread]:
    return [thread for thread in threading.enumerate() if thread.name.startswith("backwave-")]


def test_hundreds_of_jobs_wait_at_the_same_time_on_a_few_threads():
    MEETING.append(asyncio.Barrier(400))
    handles, of_other_tests = meet.enqueue_many([()] * 400), set(threads_of_pumps())
    with RunningNode(stop=DRAIN, POOL_SIZE=400) as running:
        assert running.join() == 0
    assert states() == {"succeeded": 400}
    assert (handles[0].refresh().output or 99) < 20
    assert until(lambda: set(threads_of_pumps()) <= of_other_tests)


def test_cancelled_job_ends_where_it_waits_and_cleans_up():
    handle = wait.enqueue()
    with RunningNode():
        BEGUN.wait(30)
        handle.cancel(actor="test")
        until(lambda: states() == {"cancelled": 1})
    assert SEEN == ["cleaned up"]


@pytest.mark.usefixtures("_timeout_once_begun")
def test_timeout_ends_a_job_where_it_waits():
    handle = wait_briefly.enqueue()
    with RunningNode(stop=DRAIN) as running:
        assert running.join() == 0
    assert SEEN == ["cleaned up"]
    assert (handle.refresh().state, Job.objects.get().cause) == ("dead_lettered", "timed_out")


def test_job_that_lost_its_lease_ends_where_it_waits():
    wait.enqueue()
    with RunningNode(HEARTBEAT_INTERVAL=0.1):
        BEGUN.wait(30)
        Lease.objects.all().delete()
        until(lambda: SEEN == ["cleaned up"])
        Job.objects.all().delete()


def test_shutdown_releases_waiting_jobs_without_using_an_attempt():
    wait.enqueue_many([(f"{number}",) for number in range(50)])
    with RunningNode(POOL_SIZE=50, SHUTDOWN_TIMEOUT=1) as running:
        until(lambda: Lease.objects.count() == 50)
        running.node.drain()
        assert running.join() == 0
    assert states() == {"scheduled": 50}
    assert set(Job.objects.values_list("spent", flat=True)) == {0}


def test_job_that_blocks_the_loop_is_named_while_others_run(caplog):
    blocking = block.enqueue()
    with RunningNode():
        BEGUN.wait(30)
        other = plain.enqueue()
        until(lambda: other.refresh().state == "succeeded")
        (line,) = until(
            lambda: [t for t in caplog.messages if "has blocked the event loop for" in t]
        )
        GO.set()
        until(lambda: blocking.refresh().output == "unblocked")
    assert line.startswith(f"job {blocking.id} (loop.block) has blocked")
    if HAS_GIL:
        assert line.endswith("in block")
        assert __file__ in line
    else:
        assert line.endswith("its line is unknown without the GIL")


def test_new_jobs_run_on_another_loop_when_the_first_one_is_blocked_permanently(caplog):
    loops, thread_names = EventLoops(), []
    first = loops.current()
    first.begin([])
    loops.replace_blocked()
    assert loops.current() is first
    first._loop.call_soon_threadsafe(GO.wait, 60)
    until(lambda: first.blocked_for)
    loops.replace_blocked()
    second = loops.current()
    second._loop.call_soon_threadsafe(lambda: thread_names.append(threading.current_thread().name))
    assert until(lambda: thread_names) == ["backwave-loop-2"]
    second._loop.call_soon_threadsafe(GO.wait, 60)
    until(lambda: second.blocked_for)
    with pytest.raises(RuntimeError, match="jobs block two event loops"):
        loops.replace_blocked()
    GO.set()
    loops.close()


def test_tasks_that_a_job_leaves_behind_end_with_it_and_stop_no_other(caplog):
    wait.enqueue()
    with RunningNode():
        BEGUN.wait(30)
        handle = leave_tasks.enqueue()
        until(lambda: handle.refresh().state == "succeeded")
        assert SEEN[2:] == ["stray ended"]
        assert states() == {"leased": 1, "succeeded": 1}
        wait_job = Job.objects.get(wire_name="loop.wait")
        backwave.JobHandle(wait_job.id).cancel(actor="test")
        until(lambda: states() == {"cancelled": 1, "succeeded": 1})
    assert "a task of a job tried to stop the event loop, which keeps running" in caplog.messages


def test_waiting_with_the_context_is_for_the_kind_of_function(caplog):
    refused, released = nap.enqueue(sync=True), nap.enqueue(sync=False)
    with RunningNode() as running:
        until(lambda: Outcome.objects.filter(job_id=refused.id, kind="failed").exists())
        until(lambda: Lease.objects.filter(job_id=released.id).exists())
        began = time.perf_counter()
        running.node.drain()
        assert running.join() == 0
        assert time.perf_counter() - began < 20, "it does not wait for SHUTDOWN_TIMEOUT"
    outcome = Outcome.objects.get(job_id=refused.id)
    assert (outcome.error_class or "").endswith("UsageError")
    assert "await ctx.asleep(duration)" in (outcome.message or "")
    assert Job.objects.get(pk=released.id).spent == 0


def test_shutdown_waits_until_the_answer_of_a_paid_call_is_saved():
    handle = pay.enqueue()
    with RunningNode(SHUTDOWN_TIMEOUT=3) as running:
        BEGUN.wait(30)
        running.node.drain()
        until(lambda: running.node.pumps[0].health_tracker.draining)
        GO.set()
        assert running.join() == 0
    assert handle.refresh().state == "scheduled"
    with RunningNode(stop=DRAIN) as running:
        assert running.join() == 0
    assert (handle.refresh().output, SEEN) == ("receipt", ["charged"])


@pytest.mark.parametrize("how", ["gather", "group", "failure"])
def test_calls_in_flight_are_saved_when_another_task_ends_the_attempt(how):
    handle = pay_many.enqueue(how)
    with RunningNode() as running:
        until(lambda: len(SEEN) == 3)
        if how != "failure":
            running.node.drain()
        BEGUN.wait(30)
        GO.wait(0.2)  # Calls that the end of the attempt cancels are gone by now.
        GO.set()
    with RunningNode(stop=DRAIN) as running:
        assert running.join() == 0
    assert (handle.refresh().state, sorted(SEEN)) == ("succeeded", ["a", "b", "c"])


def test_computed_wait_may_use_the_database():
    handle = compute_delay.enqueue()
    with RunningNode(stop=DRAIN) as running:
        assert running.join() == 0
    job = Job.objects.get(pk=handle.id)
    wait = job.due_at - Outcome.objects.get().finished_at
    assert abs(wait - timedelta(hours=1)) < timedelta(seconds=10)


@pytest.mark.usefixtures("_timeout_once_begun")
def test_middleware_for_both_kinds_stands_around_async_jobs():
    handle = wait_briefly.enqueue()
    with RunningNode(stop=DRAIN, middleware=[f"{__name__}.either_way"]) as running:
        running.join()
    assert SEEN == ["before", "cleaned up", "after"]
    assert handle.refresh().state == "dead_lettered"


def test_async_jobs_run_on_threads_under_middleware_for_plain_functions_alone():
    MEETING.append(asyncio.Barrier(1))
    meet.enqueue()
    with RunningNode(stop=DRAIN, middleware=[f"{__name__}.plain_only"]) as running:
        running.join()
    assert SEEN == ["backwave-test-1-1"]
    assert states() == {"succeeded": 1}
