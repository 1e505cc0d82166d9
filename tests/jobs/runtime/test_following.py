"""What a page can read from a job's handle: its progress data, and the events that it waits for."""

import asyncio
from decimal import Decimal

import pytest
from cryptography.fernet import Fernet

import backwave_django as backwave
from backwave_django import operations
from backwave_django.models import Checkpoint
from backwave_django.testing import Harness
from tests.support.factories import JobFactory


@pytest.fixture
def harness(db):
    with Harness(raises=False) as harness:
        yield harness


def test_handle_lists_the_events_that_can_still_be_sent(harness):
    @backwave.job("tests.following.approve")
    async def approve(ctx=backwave.context()):
        if ctx.attempt == 1:
            raise backwave.RetryAfter(1)
        events = (ctx.await_for(name, timeout=60) for name in ("legal", "sales"))
        await asyncio.gather(*events, ctx.asnooze("nap", 30))

    handle = approve.enqueue()
    assert handle.waiting_for == ()
    harness.advance(seconds=2)
    assert sorted(handle.refresh().waiting_for) == ["legal", "sales"]
    handle.send("legal")
    assert handle.refresh().waiting_for == ("sales",)
    operations.pause("default", actor="ada")
    harness.advance(seconds=61)
    assert handle.refresh().waiting_for == ()


def test_last_data_outlasts_other_reports_and_waits(harness):
    @backwave.job("tests.following.draft")
    def draft(ctx=backwave.context()):
        def write():
            ctx.progress(1, 2, "writing", data="Dear")
            ctx.progress(data={"text": "Dear Ada"})

        ctx.remember("draft", write)
        ctx.snooze("first", 10)
        ctx.snooze("second", 10)
        ctx.progress(2, 2)

    handle = draft.enqueue()
    harness.run_until_idle()
    assert handle.refresh().progress == (1, 2, "writing")
    for _attempt in range(3):
        assert handle.refresh().progress.data == {"text": "Dear Ada"}
        harness.advance(seconds=10)
    assert (handle.state, handle.progress) == ("succeeded", (2, 2, ""))


@pytest.fixture
def secret_keys(settings):
    settings.BACKWAVE = settings.BACKWAVE | {"SECRET_KEYS": [Fernet.generate_key().decode()]}


def test_progress_of_a_remembered_call_outlasts_waits_without_its_secrets(secret_keys, harness):
    @backwave.job("tests.following.upload", secret=["token"])
    def upload(token, ctx=backwave.context()):
        ctx.progress(0, 10)
        ctx.remember("half", lambda: ctx.progress(5, 10, f"sent with {token}"))
        ctx.snooze("first", 10)
        ctx.snooze("second", 10)

    handle = upload.enqueue("hunter2hunter2")
    harness.run_until_idle()
    message = handle.refresh().progress.message
    assert not Checkpoint.objects.filter(value__contains="hunter2").exists()
    for state in ("scheduled", "succeeded"):
        harness.advance(seconds=10)
        assert (handle.refresh().state, handle.progress) == (state, (5, 10, message))


@pytest.mark.parametrize(
    ("reported", "shown"),
    [
        ((0.75, 1.0), (75, 100)),
        ((0.29, 1), (29, 100)),
        ((0.999, 1), (99, 100)),
        ((Decimal(1), 2.5), (40, 100)),
        ((3.0, 4.0), (3, 4)),
        ((2.5, 40), (2, 40)),
        ((1234.5, 5000), (1234, 5000)),
        ((0.75, None), (0, None)),
    ],
)
def test_fractions_keep_their_ratio(harness, caplog, reported, shown):
    @backwave.job("tests.following.fraction")
    def fraction(ctx=backwave.context()):
        ctx.progress(*reported)
        ctx.progress(message="busy")

    assert fraction.enqueue().wait(5).progress == (*shown, "busy")
    assert ("pass a total" in caplog.text) == (shown[1] is None)


def test_percentage_keeps_its_total_at_the_end(harness):
    @backwave.job("tests.following.share")
    def share(ctx=backwave.context()):
        ctx.progress(0.5, 1)
        ctx.progress(1, 1)

    assert share.enqueue().wait(5).progress == (100, 100, "")


@pytest.mark.parametrize("has_step", [False, True])
def test_replay_keeps_its_newer_progress(harness, has_step):
    done = []
    part = backwave.job("tests.following.count")(lambda: done.append(1))

    @backwave.job("tests.following.counter")
    def counter(ctx=backwave.context()):
        ctx.progress(len(done), 3)
        if has_step:
            ctx.remember("step", int)
        ctx.progress(message=f"{len(done)} done", data=len(done))
        ctx.gather("parts", [part.s()] * 3)

    progress = counter.enqueue().wait(5).progress
    assert (progress, progress.data) == ((3, 3, "3 done"), 3)


@pytest.mark.parametrize(
    ("state", "result", "detail"),
    [
        ("cancelled", "refused", "is cancelled"),
        ("expired", "refused", "is expired"),
        ("dead_lettered", "done", "only if it is requeued"),
    ],
)
def test_sender_learns_that_nobody_is_waiting(harness, state, result, detail):
    job = JobFactory.create(state=state, terminal_at=harness.now)
    answer = backwave.JobHandle(job.pk).send("approval")
    assert (answer.result, Checkpoint.objects.exists()) == (result, result == "done")
    assert detail in answer.detail


def test_requeue_does_not_bring_back_a_discarded_draft(harness):
    drafts = [None, "refund 5"]

    @backwave.job("tests.following.redraft")
    def redraft(ctx=backwave.context()):
        ctx.remember("start", ctx.progress, data="thinking")
        ctx.snooze("first", 1)
        ctx.remember("draft", lambda: ctx.progress(data=drafts.pop()))
        ctx.snooze("second", 1)
        raise backwave.GiveUp

    handle = redraft.enqueue().wait(9)
    assert handle.progress.data == "refund 5"
    handle.requeue(from_step="draft", actor="ada")
    assert handle.wait(9).progress.data is None


def test_replay_gets_the_data_of_a_gathered_job(harness):
    @backwave.job("tests.following.part")
    def part(ctx=backwave.context()):
        ctx.progress(1, data=[])

    @backwave.job("tests.following.whole")
    def whole(ctx=backwave.context()):
        (handle,) = ctx.gather("parts", [part.s()])
        ctx.snooze("nap", 1)
        return handle.progress.done, handle.progress.data

    assert whole.enqueue().wait(9).output == (1, [])


def test_limits_of_progress_are_reported(harness, caplog):
    @backwave.job("tests.following.large")
    def large(ctx=backwave.context()):
        ctx.progress(1, message="x" * 201, data="x" * 65_000)
        with pytest.raises(backwave.PayloadTooLarge, match=r"progress data .* 65,536"):
            ctx.progress(2, data="x" * 66_000)

    handle = large.enqueue().wait(1)
    assert (handle.state, len(handle.progress.data)) == ("succeeded", 65_000)
    assert "was cut to 200 characters" in caplog.text


def test_job_progress_is_exported():
    assert backwave.JobProgress(1, 2, "").data is None


def test_progress_differs_if_only_its_data_does(harness):
    @backwave.job("tests.following.stream")
    def stream(text, ctx=backwave.context()):
        ctx.progress(data=text)

    first, same, other = (stream.enqueue(text).wait(1).progress for text in "aab")
    assert first == same == (0, None, "")
    assert first != other
    assert len({first, same, other}) == 2


def test_replay_without_remaining_rows_keeps_the_higher_count(harness):
    remaining = iter([1, 2, 3, 4])

    @backwave.job("tests.following.remaining")
    def work(ctx=backwave.context()):
        ctx.progress(0, 4, "starting", data=0)
        for row in remaining:
            ctx.progress(row, 4, "working", data=row)
        ctx.snooze("rest", 1)

    progress = work.enqueue().wait(5).progress
    assert (progress, progress.data) == ((4, 4, "working"), 4)
