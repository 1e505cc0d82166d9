"""A retry keeps the failures that a function has handled, and warns where it cannot know."""

from contextlib import suppress
from itertools import takewhile

import pytest
from asgiref.sync import sync_to_async

from backwave_django.core.signals import CancelReason
from backwave_django.models import Job
from backwave_django.monitor.jobs.checkpoints import read_saved_steps
from tests.release.durable_functions.conftest import DAY, ctx, last_error
from tests.release.durable_functions.jobs import part
from tests.support.jobs.replays import failing_once


def refund_in_the_handler(step):
    try:
        step("flaky ship")
    except ConnectionError:
        step("refund")


def refund_afterwards(step):
    is_shipped = False
    with suppress(ConnectionError):
        is_shipped = step("flaky ship") is None
    if not is_shipped:
        step("refund")


def raise_in_the_handler(step):
    try:
        step("flaky ship")
    except ConnectionError:
        step("refund")
        if ctx().attempt == 1:
            raise KeyError  # noqa: B904


def fail_before_the_replayed_refund(step):
    try:
        step("flaky ship")
    except ConnectionError:
        if ctx().attempt == 2:
            raise KeyError  # noqa: B904
        step("refund")


def refund_in_a_checkpoint(step):
    try:
        step("flaky ship")
    except ConnectionError:
        if ctx().position is None:
            with ctx().checkpoint("refunded"):
                pass


@pytest.mark.parametrize(
    "handle",
    [
        refund_in_the_handler,
        refund_afterwards,
        raise_in_the_handler,
        fail_before_the_replayed_refund,
        refund_in_a_checkpoint,
    ],
)
def test_handled_failure_stays_when_plain_code_raises(start, handle, caplog):
    step = failing_once(calls := [])

    def body():
        handle(step)
        assert ctx().lease_token > 2

    job = start(body, attempts=4).wait(DAY)
    assert job.state == "succeeded"
    assert calls == ["flaky ship", "refund"][: 1 + (handle is not refund_in_a_checkpoint)]
    assert f"{job.id} ({job.record.wire_name}): a retry does not repeat step 'flaky" in caplog.text


def test_handled_failure_of_an_async_job_stays(start):
    calls = []

    @sync_to_async
    def call(name):
        calls.append(name)
        if name == "ship":
            raise ConnectionError

    async def body():
        try:
            await ctx().aremember("ship", call, "ship")
        except ConnectionError:
            await ctx().aremember("refund", call, "refund")
        assert ctx().lease_token > 1

    assert (start(body, attempts=2).wait(DAY).state, calls) == ("succeeded", ["ship", "refund"])


async def bill(step, refund):
    failed = []
    for number in range(3):
        try:
            await step(f"charge {number}")
            await step(f"mail {number}")
        except ConnectionError:
            failed.append(number)
            if refund == "in the loop":
                await step("refund")
    if failed and refund == "after the loop":
        await step("refund")
    assert ctx().lease_token > 1


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("failing", ["charge 0", "mail 1", "charge 2"])
@pytest.mark.parametrize("refund", ["never", "in the loop", "after the loop"])
def test_loop_of_several_steps_repeats_what_it_has_only_collected(start, is_async, failing, refund):
    calls = []

    def call(name):
        calls.append(name)
        if name == failing and calls.count(name) == 1:
            raise ConnectionError

    async def step(name):
        ctx().remember(name, call, name)

    def body():
        with suppress(StopIteration):
            bill(step, refund).send(None)

    async def abody():
        await bill(lambda name: ctx().aremember(name, sync_to_async(call), name), refund)

    assert start(abody if is_async else body, attempts=2).wait(DAY).state == "succeeded"
    assert len(calls) - len(set(calls)) == calls.count(failing) - 1 == (refund == "never")


@pytest.mark.parametrize("has_cleanup", [False, True])
def test_retry_after_a_later_step_is_logged(start, caplog, has_cleanup):
    step = failing_once([])

    def body():
        step("reserve")
        try:
            step("flaky work")
        finally:
            if has_cleanup:
                step("release")

    assert start(body, attempts=2).wait(DAY).state == "succeeded"
    assert ("'flaky work' although the later step 'release'" in caplog.text) == has_cleanup


def refuse():
    raise ConnectionError


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize("first_call", [int, refuse])
def test_cancelled_job_names_the_step_that_will_not_run(
    start, harness, caplog, *, is_async, is_running, first_call
):
    def cancel():
        if is_running:
            ctx().signals.cancel(CancelReason.OPERATOR)

    def body():
        with suppress(ConnectionError):
            ctx().remember("first", first_call)
        try:
            cancel()
            ctx().snooze("night", DAY)
        finally:
            ctx().remember("release", int)

    async def abody():
        with suppress(ConnectionError):
            await ctx().aremember("first", first_call)
        try:
            cancel()
            await ctx().asnooze("night", DAY)
        finally:
            await ctx().aremember("release", int)

    start(abody if is_async else body).cancel(actor="ada")
    (warning,) = read_saved_steps(Job.objects.get(state="cancelled"), clock=harness.now).warnings
    assert "“release” will not run" in warning
    assert caplog.text.count("step 'release' will not run") == 1


def test_remembered_enqueue_returns_the_handle(start):
    seen = []

    def body():
        handle = ctx().remember("notify", part.enqueue, fails=False)
        seen.append((handle, handle.created, ctx().remember("all", lambda: {"jobs": [handle]})))
        ctx().snooze("night", DAY)
        return handle.refresh().output

    assert (start(body).wait(2 * DAY).output, Job.objects.count()) == ("made", 2)
    assert seen[0] == seen[1]


@pytest.mark.parametrize(
    "batch",
    [
        lambda items: (part.s(fails=False) for _ in zip(range(2), items, strict=False)),
        lambda items: (part.s(fails=next(items) < 0) for _ in range(2)),
        lambda items: (part.s(fails=False) for _ in takewhile(lambda n: n % 3 < 2, items)),
    ],
)
def test_batches_that_a_replay_would_repeat_are_refused(start, batch):
    def body():
        items = iter(range(6))
        for number in range(2):
            ctx().gather(f"batch {number}", batch(items))

    assert "shares an iterator" in last_error(start(body))
    assert Job.objects.count() == 3
