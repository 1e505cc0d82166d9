"""Which progress message a user reads, after retries and during loops."""

import pytest

import backwave_django as backwave
from backwave_django import progress_of
from backwave_django.testing import Harness

DECLINED = "The bank has declined the payment."


@pytest.fixture
def harness(transactional_db):
    with Harness(raises=False) as harness:
        yield harness


def decline(ctx):
    ctx.progress(1, 3, DECLINED, data="receipt")
    raise ConnectionError


def report_data(ctx):
    ctx.progress(data="receipt")


def snooze(_ctx):
    raise backwave.Snooze(1)


def wait_after_data(ctx):
    report_data(ctx)
    ctx.snooze("settle", 1)


def save_steps(ctx):
    ctx.remember("charge", int)
    ctx.remember("book", int)


def run_attempts(harness, *attempts, **options):
    """Run a job whose attempts call these functions in turn."""

    @backwave.job("tests.messages.pay", **options)
    def pay(ctx=backwave.context()):
        attempts[ctx.lease_token - 1](ctx)

    handle = pay.enqueue()
    if save_steps in attempts:
        harness.run_until_idle()
        harness.stop_next(pay)
    harness.advance(hours=1)
    assert handle.refresh().record.run == len(attempts)
    return handle


@pytest.mark.parametrize(
    "retries",
    [
        [repr],
        [report_data],
        [snooze, repr],
        [wait_after_data, wait_after_data],
        [save_steps, save_steps],
    ],
    ids=["silent", "data", "snooze", "wait", "deploy"],
)
def test_success_erases_the_message_of_a_failed_attempt(harness, retries):
    handle = run_attempts(harness, decline, *retries)
    assert (handle.state, progress_of(handle)["message"]) == ("succeeded", "")
    assert (handle.progress, handle.progress.data) == ((1, 3, ""), "receipt")


def test_success_of_an_atomic_job_erases_it_too(harness):
    assert run_attempts(harness, decline, repr, atomic=True).progress == (1, 3, "")


def test_success_of_an_async_job_erases_it_too(harness):
    @backwave.job("tests.messages.apay")
    async def pay(ctx=backwave.context()):
        if ctx.attempt == 1:
            decline(ctx)

    handle = pay.enqueue()
    harness.advance(hours=1)
    assert (handle.refresh().state, handle.progress) == ("succeeded", (1, 3, ""))


def test_retry_keeps_a_message_that_it_reports_itself(harness):
    handle = run_attempts(harness, decline, lambda ctx: ctx.progress(message=DECLINED))
    assert handle.progress == (1, 3, DECLINED)


def test_message_outlasts_a_snooze_without_a_failure(harness):
    def pause(ctx):
        ctx.progress(1, 3, "Charged")
        snooze(ctx)

    assert run_attempts(harness, pause, repr).progress == (1, 3, "Charged")


def chunks(ctx, **options):
    rows = ctx.track(range(4), **options) if options else range(4)
    for chunk in ctx.chunks(rows, size=2, name="internal"):
        with chunk:
            pass


def track(ctx, **options):
    list(ctx.track(range(4), **options))


@pytest.mark.parametrize("loop", [chunks, track])
@pytest.mark.parametrize(
    ("before", "options", "shown"),
    [
        ("", {}, ""),
        ("Collecting products", {}, "Collecting products"),
        ("Collecting products", {"total": 4}, "Collecting products"),
        ("Collecting products", {"message": "Writing"}, "Writing"),
    ],
)
def test_loop_shows_its_own_message_or_else_the_jobs(harness, loop, before, options, shown):
    def collect(ctx):
        ctx.progress(message=before)
        loop(ctx, **options)

    assert run_attempts(harness, collect).progress == (4, 4, shown)


@pytest.mark.parametrize("loop", [chunks, track])
def test_loop_shows_no_message_of_an_earlier_loop(harness, loop):
    def loop_twice(ctx):
        loop(ctx, message="Reading")
        track(ctx)

    assert run_attempts(harness, loop_twice).progress == (4, 4, "")


@pytest.mark.parametrize("loop", [chunks, track])
def test_loop_does_not_adopt_the_message_of_a_failure(harness, loop):
    assert run_attempts(harness, decline, loop).progress == (4, 4, "")


def test_loop_keeps_the_jobs_message_across_a_deploy(harness):
    @backwave.job("tests.messages.collect")
    def collect(ctx=backwave.context()):
        if ctx.lease_token == 1:
            ctx.progress(message="Collecting products")
        chunks(ctx)

    harness.stop_next(collect)
    handle = collect.enqueue().wait(5)
    assert (handle.record.run, handle.progress) == (2, (4, 4, "Collecting products"))
