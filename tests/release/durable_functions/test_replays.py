"""What a function finds when it starts again from the top, and what is refused instead."""

from contextlib import suppress
from datetime import timedelta
from http import HTTPStatus
from itertools import islice
from operator import attrgetter

import pytest
from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.core.exceptions import ValidationError
from django.db import connection
from django.test.utils import CaptureQueriesContext

import backwave_django as backwave
from backwave_django.core.signals import Released
from backwave_django.jobs.runtime import saved
from backwave_django.models import Job
from tests.release.durable_functions.conftest import DAY, ctx, last_error
from tests.release.durable_functions.jobs import part
from tests.support.jobs.replays import failing_once
from tests.support.pumps.attempts import temporary_job_type


def wait_in_chunks():
    for n, chunk in enumerate(ctx().chunks(range(12), size=2)):
        with chunk:
            pass
        with suppress(Exception):
            ctx().gather(f"batch {n}", [part.s(fails=False)])


def call_in_chunks():
    for n, chunk in enumerate(ctx().chunks(range(12), size=2)):
        with chunk:
            pass
        ctx().remember(f"batch {n}", int)


def wait_after_break():
    for chunk in ctx().chunks(range(12), size=2):
        with chunk:
            break
    ctx().snooze("night", DAY)


def wait_after_own_position():
    for page in range(ctx().position or 0, 3):
        with ctx().checkpoint(page + 1):
            pass
        ctx().snooze(f"page {page}", 5)


def wait_in_call():
    ctx().remember("outer", ctx().snooze, "inner", 5)


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (wait_in_chunks, "use a plain loop"),
        (call_in_chunks, "use a plain loop"),
        (wait_after_break, "raise backwave.Snooze"),
        (wait_after_own_position, "put the wait before the checkpoint"),
        (wait_in_call, "wait before or after"),
    ],
)
def test_what_a_replay_would_skip_or_repeat_is_refused_for_good(start, body, text):
    handle = start(body, attempts=20).wait(DAY)
    assert (handle.state, handle.cause, Job.objects.count()) == ("dead_lettered", "gave_up", 1)
    assert text in last_error(handle)


def test_wait_before_a_checkpoint_works(start):
    seen = []

    def body():
        for page in range(ctx().position or 0, 3):
            ctx().snooze(f"page {page}", 5)
            with ctx().checkpoint(page + 1):
                seen.append(page)

    assert (start(body).wait(DAY).state, seen) == ("succeeded", [0, 1, 2])


def test_finished_loop_gives_no_rows_that_came_during_a_wait(start):
    seen, pending = [], [1, 2, 3]

    def body():
        for rows, name in ((Group.objects.all(), "groups"), (list(pending), None)):
            for chunk in ctx().chunks(rows, name=name):
                with chunk as found:
                    seen.extend(map(str, found))
        ctx().snooze("night", DAY)

    Group.objects.create(name="early")
    handle = start(body)
    Group.objects.create(name="late")
    pending.clear()
    assert (handle.wait(2 * DAY).state, seen) == ("succeeded", ["early", "1", "2", "3"])


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_loop_in_a_remembered_call_keeps_its_position_to_itself(start, is_interrupted):
    seen = []

    def load(rows):
        for chunk in ctx().chunks(rows, size=2):
            with chunk as found:
                seen.extend(found)
            if is_interrupted:
                raise Released("interrupted")

    def body():
        ctx().remember("first", load, [1, 2, 3])
        ctx().snooze("night", DAY)
        ctx().remember("second", load, [4, 5, 6])
        load([7, 8, 9])

    assert (start(body).wait(2 * DAY).state, seen) == ("succeeded", list(range(1, 10)))


@pytest.mark.parametrize("days", [-1, 1])
def test_sleep_for_the_time_that_is_left(start, harness, days):
    began = harness.now

    def body():
        ctx().snooze("start", began + days * DAY - harness.now)
        ctx().snooze("next", 60)
        return harness.now

    assert start(body).wait(2 * DAY).output == began + max(days, 0) * DAY + timedelta(seconds=60)


@pytest.mark.parametrize("change", ["requeue", "delete"])
def test_gather_keeps_its_answer_once_a_later_step_is_saved(start, harness, change):
    done = []

    def body():
        (hotel,) = ctx().gather("book", [part.s(fails=True)])
        step = "tickets" if hotel.state == "succeeded" else "refund"
        ctx().remember(step, done.append, step)
        ctx().snooze("feedback", DAY)
        return hotel.cause.value

    handle, booking = start(body), Job.objects.filter(wire_name="waits.part")
    if change == "requeue":
        backwave.JobHandle(booking.get().pk).requeue(actor="ada")
    else:
        booking.delete()
    assert (handle.wait(2 * DAY).output, done) == ("gave_up", ["refund"])


def test_repaired_part_counts_for_a_parent_that_failed_of_it(start):
    def body():
        (hotel,) = ctx().gather("book", [part.s(fails=True)])
        return ctx().remember("tickets", str.upper, hotel.output)

    handle = start(body)
    for job_id in (handle.id, Job.objects.get(wire_name="waits.part").pk):
        assert backwave.JobHandle(job_id).requeue(actor="ada").result == "done"
    assert handle.wait(DAY).output == "MADE"


class Declined(Exception):
    def __init__(self, code, *, card):
        super().__init__(f"declined with {code}")
        self.code, self.card, self.response = code, card, object()


@pytest.mark.parametrize(
    ("error", "read"),
    [
        (Declined(402, card="visa"), attrgetter("code", "card")),
        (
            FileNotFoundError(2, "No such file", "a.txt"),
            lambda error: (error.errno, error.filename),
        ),
        (ValidationError({"iban": ["Too short."]}), lambda error: error.message_dict),
        (Group.DoesNotExist("no group"), repr),
        (Declined(HTTPStatus.GONE, card="visa"), lambda error: error.code.name),
        (KeyError(HTTPStatus.GONE), attrgetter("args")),
        (ExceptionGroup("two", [KeyError(1), OSError()]), lambda error: repr(error.exceptions)),
    ],
    ids=lambda value: type(value).__name__,
)
def test_call_that_has_raised_raises_again_after_a_wait(start, error, read):
    calls, seen = [], []

    def charge():
        calls.append(1)
        raise error

    def body():
        try:
            ctx().remember("charge", charge)
        except type(error) as caught:
            seen.append((str(caught), read(caught)))
            ctx().snooze("new card", DAY)

    assert start(body).wait(2 * DAY).state == "succeeded"
    assert (calls, seen) == ([1], [(str(error), read(error))] * 2)


def test_retry_repeats_the_call_that_the_job_failed_of(start):
    step = failing_once(calls := [])

    def body():
        try:
            step("flaky")
        finally:
            step("log")

    assert (start(body, attempts=2).wait(DAY).state, calls) == (
        "succeeded",
        ["flaky", "log", "flaky"],
    )


def test_retry_repeats_the_calls_whose_failures_the_job_has_collected(start):
    step = failing_once(calls := [])

    def body():
        failed = []
        for name in ("flaky 1", "good", "flaky 2"):
            try:
                step(name)
            except ConnectionError:
                failed.append(name)
        assert not failed

    assert start(body, attempts=2).wait(DAY).state == "succeeded"
    assert calls == ["flaky 1", "good", "flaky 2", "flaky 1", "flaky 2"]


@pytest.mark.parametrize("is_wrapped", [False, True])
def test_retry_of_a_later_call_does_not_repeat_a_handled_failure(start, is_wrapped):
    step = failing_once(calls := [])

    def body():
        try:
            step("flaky charge")
        except ConnectionError:
            step("refund")
            try:
                step("flaky mail")
            except ConnectionError:
                if is_wrapped:
                    raise ValueError("no mail")  # noqa: B904
                raise

    assert start(body, attempts=2).wait(DAY).state == "succeeded"
    assert calls == ["flaky charge", "refund", "flaky mail", "flaky mail"]


@pytest.mark.parametrize("is_async", [False, True])
def test_failed_call_is_not_made_again_after_an_interrupted_refund(start, is_async):
    calls = []

    def call(name):
        calls.append(name)
        if calls == ["ship"]:
            raise ConnectionError
        if calls == ["ship", "refund"]:  # Like a kill, this leaves no chance to save anything.
            raise Released("interrupted")

    def body():
        try:
            ctx().remember("ship", call, "ship")
        except ConnectionError:
            ctx().remember("refund", call, "refund")

    async def abody():
        try:
            await ctx().aremember("ship", sync_to_async(call), "ship")
        except ConnectionError:
            await ctx().aremember("refund", sync_to_async(call), "refund")

    assert start(abody if is_async else body).wait(DAY).state == "succeeded"
    assert calls == ["ship", "refund", "refund"]


def test_no_step_starts_while_a_wait_ends_the_attempt(start):
    step = failing_once(calls := [])

    def body():
        step("reserve")
        try:
            ctx().wait_for("paid", timeout=DAY)
            step("ship")
        finally:
            step("release")

    handle = start(body)
    handle.send("paid")
    assert (handle.wait(DAY).state, calls) == ("succeeded", ["reserve", "ship", "release"])


@pytest.mark.parametrize("is_reached", [True, False])
def test_event_after_the_timeout_does_not_count_in_a_paused_queue(start, harness, is_reached):
    ends_at, queue = harness.now + timedelta(seconds=4), backwave.QueueHandle("default")

    def body():
        with suppress(backwave.WaitTimeout):
            return ctx().wait_for("accept", timeout=ends_at)
        return "expired"

    if not is_reached:
        queue.pause(actor="ada")
    handle = start(body)
    queue.pause(actor="ada")
    harness.advance(seconds=12)
    assert handle.send("accept", "yes").result == ("conflict" if is_reached else "done")
    queue.resume(actor="ada")
    assert handle.wait(DAY).output == "expired"


def test_step_of_a_workflow_that_runs_again_starts_over(harness):
    published = []

    def publish():
        ctx().remember("publish", published.append, ctx().output_of("fetch"))

    with temporary_job_type(publish) as job, backwave.workflow("site") as flow:
        fetch = flow.add(part.s(fails=True), name="fetch")
        flow.add(job.s(), after=fetch, after_mode="on_any")
    harness.run_until_idle()
    backwave.WorkflowHandle(flow.id).retry("failed_and_below", actor="ada")
    harness.run_until_idle()
    assert published == [None, "made"]


def test_requeue_from_a_step_keeps_the_earlier_ones(start):
    step = failing_once(calls := [])

    def body():
        for name in ("charge", "pack", "flaky ship"):
            step(name)

    handle = start(body)
    assert "no step 'pakc'" in handle.requeue(from_step="pakc", actor="ada").detail
    assert handle.requeue(from_step="pack", actor="ada").result == "done"
    assert handle.wait(DAY).state == "succeeded"
    assert calls == ["charge", "pack", "flaky ship", "pack", "flaky ship"]


def test_requeue_from_a_step_that_the_position_has_passed_is_refused(start):
    seen = []

    def body():
        for page in range(ctx().position or 0, 3):
            ctx().remember(f"page {page}", seen.append, page)
            ctx().snooze(f"pause {page}", 5)
            with ctx().checkpoint(page + 1):
                pass
        ctx().remember("report", seen.append, "report")
        raise ValueError

    handle = start(body).wait(DAY)
    assert "start from the beginning" in handle.requeue(from_step="page 1", actor="ada").detail
    for step in ("report", "page 0"):
        assert handle.requeue(from_step=step, actor="ada").result == "done"
        handle.wait(DAY)
    assert seen == [0, 1, 2, "report", "report", 0, 1, 2, "report"]


@pytest.mark.parametrize("slices_calls", [False, True])
def test_batches_from_one_iterator_continue_after_a_wait(start, slices_calls):
    def body():
        items = iter([False, False, True, False, True])
        calls, states = (part.s(fails=each) for each in items), []
        for number in range(3):
            batch = (
                islice(calls, 2) if slices_calls else (part.s(fails=x) for x in islice(items, 2))
            )
            states += [each.state != "succeeded" for each in ctx().gather(f"batch {number}", batch)]
        return states

    assert start(body).wait(DAY).output == [False, False, True, False, True]


def test_each_retry_makes_all_tries_of_a_call_that_always_fails(start):
    tries = []

    def fail(name):
        tries.append(name)
        raise ConnectionError

    def body():
        for _ in range(2):
            with suppress(ConnectionError):
                return ctx().remember("first", fail, "first")
        return ctx().remember("fallback", fail, "fallback")

    assert start(body, attempts=3).wait(DAY).state == "dead_lettered"
    assert tries == ["first", "first", "fallback"] * 3


def test_plain_function_in_aremember_is_called_once(start):
    mails = []

    async def body():
        await ctx().aremember("mail", mails.append, "hello")
        await ctx().asnooze("night", DAY)

    assert (start(body, attempts=3).wait(2 * DAY).state, mails) == ("succeeded", ["hello"])


def test_async_function_in_remember_is_named(start):
    async def mail():
        pass

    assert "await ctx.aremember" in last_error(start(lambda: ctx().remember("mail", mail)))


def test_cancelling_with_parts_spares_the_jobs_of_others(start):
    theirs = part.options(unique="theirs", if_duplicate="allow_after_failure", delay=DAY).enqueue(
        fails=False
    )
    calls = [
        part.options(unique=key, if_duplicate=key and "allow_after_failure", delay=DAY).s(
            fails=False
        )
        for key in ("theirs", "ours", None)
    ]
    handle = start(lambda: ctx().gather("parts", calls))
    handle.cancel(with_parts=True, actor="ada")
    assert [job.pk for job in Job.objects.exclude(state="cancelled")] == [theirs.id]


def statements_of_a_wake(start, harness, rounds):
    def body():
        for number in range(rounds):
            ctx().snooze(f"pause {number}", 0)
            ctx().remember(f"call {number}", str, number)
        ctx().wait_for("first", timeout=DAY)
        ctx().wait_for("second", timeout=DAY)

    start(body).send("first")
    with CaptureQueriesContext(connection) as queries:
        harness.run_until_idle()
    return sum("backwave_checkpoint" in query["sql"] for query in queries)


def test_wake_costs_a_statement_more_for_each_thousand_steps(start, harness):
    few, many = (statements_of_a_wake(start, harness, rounds) for rounds in (5, 600))
    assert many == few + 1


def test_large_answers_are_read_a_few_at_a_time(start, harness, monkeypatch):
    monkeypatch.setattr(saved, "_MAX_CHARS_PER_READ", 10_000)
    held = []

    def body():
        for number in range(30):
            assert len(ctx().remember(f"page {number}", lambda: "x" * 3000)) == 3000
            held.append(
                sum(row.size for row in ctx().started_steps.checkpoints.saved._prefetched.values())
            )
        ctx().snooze("night", DAY)

    assert start(body).wait(2 * DAY).state == "succeeded"
    assert 0 < max(held) < 10_000
