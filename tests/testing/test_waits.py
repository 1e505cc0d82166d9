"""Functions that sleep, wait for events and gather jobs, over virtual time."""

import asyncio
from contextlib import suppress
from datetime import datetime, timedelta
from itertools import repeat

import pytest
from django.core.exceptions import SynchronousOnlyOperation
from django.db import transaction

import backwave_django as backwave
from backwave_django import operations
from backwave_django.core.actions import Actor
from backwave_django.core.errors import InsideTransaction, InvalidOption, JobGone, UsageError
from backwave_django.models import Job, Lease, Outcome, Workflow
from backwave_django.testing import Harness
from tests.support.jobs.resuming import SLOW, kinds
from tests.support.pumps.attempts import temporary_job_type

DAY = timedelta(days=1)
ADA = Actor(name="ada")
ONE = backwave.Limit("waits", 1)


@backwave.job("waits.square", retry=backwave.Retry(max_attempts=1), limit=ONE)
def square(number):
    if number < 0:
        raise backwave.GiveUp
    return number**2


@backwave.job("waits.ordered", unique="key", if_duplicate="wait")
def ordered():
    return None


@pytest.fixture
def harness(db):
    with Harness() as harness:
        yield harness


def ctx():
    return backwave.current()


def approval():
    try:
        return ctx().wait_for("approval", timeout=3 * DAY)
    except backwave.WaitTimeout:
        return "late"


def why(handle):
    return " ".join(reason.text for reason in handle.explain())


def test_sleep_holds_no_slot_uses_no_attempt_and_repeats_no_step(harness):
    sent, began = [], harness.now

    def body():
        ctx().remember("welcome", sent.append, harness.now)
        with suppress(Exception):
            ctx().snooze("trial", 14 * DAY)
        ctx().remember("reminder", sent.append, harness.now)
        return ctx().attempt

    with temporary_job_type(body, at_most_once=True) as job:
        handle = job.options(deadline=60).enqueue()
        harness.advance(days=13)
        assert (handle.refresh().state, Lease.objects.count()) == ("scheduled", 0)
        assert "sleeping at “trial”" in why(handle)
        operations.run_now([handle.id], actor=ADA, now=harness.now)
        harness.advance(days=2)
    assert (sent, handle.refresh().output) == ([began, began + 14 * DAY], 1)
    assert kinds(handle) == ["snoozed", "snoozed", "succeeded"]


def test_deploy_that_changes_and_adds_waits_does_not_restart_the_clock(harness):
    waits, began = {"trial": "2 days"}, harness.now

    def body():
        for name, length in waits.items():
            ctx().snooze(name, length)
        return harness.now

    with temporary_job_type(body) as job:
        handle = job.enqueue()
        harness.advance(days=1)
        waits = {"new": began - DAY, "none": 0, "trial": "9 days"}
        assert handle.wait(10 * DAY).output == began + 2 * DAY


@pytest.mark.parametrize(
    "value", [True, None, False, "", {"by": datetime.fromisoformat("2030-01-01T00:00Z")}]
)
@pytest.mark.parametrize("early", [True, False])
def test_event_gives_its_value(harness, value, early):
    with temporary_job_type(approval) as job:
        handle = job.enqueue()
        if not early:
            harness.advance(days=1)
            assert "waiting for the event “approval”. The wait times out in 2" in why(handle)
        assert [handle.send("approval", each).result for each in (value, 2)] == ["done", "conflict"]
        harness.run_until_idle()
    assert (handle.refresh().state, handle.output) == ("succeeded", value)
    assert handle.send("other").result == "refused"


def test_event_belongs_to_the_transaction_of_its_sender(harness):
    with temporary_job_type(approval) as job:
        handle = job.enqueue()
        harness.run_until_idle()
        with suppress(ZeroDivisionError), transaction.atomic():
            handle.send("approval", 1)
            raise ZeroDivisionError
        assert harness.run_until_idle() == 0
        assert handle.wait(3 * DAY).output == "late"


def test_event_between_the_wait_and_its_report_is_not_lost(harness):
    def body():
        try:
            return approval()
        finally:
            backwave.JobHandle(ctx().job_id).send("approval", "just now")

    with temporary_job_type(body) as job:
        handle = job.enqueue()
        harness.run_until_idle()
    assert handle.refresh().output == "just now"


def test_retry_sees_the_same_timeout(harness):
    seen = []

    def body():
        seen.append(approval())
        if ctx().attempt == 1:
            raise backwave.RetryAfter(DAY)

    with temporary_job_type(body, retry=SLOW) as job:
        handle = job.enqueue()
        harness.advance(days=3)
        assert handle.send("approval", 1).result == "conflict"
        harness.advance(days=1)
    assert seen == ["late", "late"]


def test_job_that_always_fails_after_its_waits_runs_out_of_attempts(harness):
    def body():
        ctx().snooze("first", 5)
        approval()
        ctx().gather("parts", [square.s(1)])
        raise backwave.RetryAfter(1)

    with temporary_job_type(body, retry=SLOW) as job:
        handle = job.enqueue()
        assert handle.wait(4 * DAY).state == "dead_lettered"
    assert kinds(handle) == ["snoozed"] * 3 + ["failed"] * 3


def test_gather_enqueues_once_and_returns_all_handles_in_order(harness):
    read = []

    def calls():
        read.append(1)
        yield from (square.s(3), square.s(-1), square.s(2))
        yield square.options(deadline=harness.now).s(4)

    def body():
        assert ctx().gather("nothing", []) == []
        parts = ctx().gather("squares", calls())
        return [[part.state.value, part.output] for part in parts], len(ctx().parents)

    with temporary_job_type(body, limit=ONE) as job:
        flow = backwave.chain(job.s(), square.s(9)).enqueue()
        harness.advance(minutes=1)
        first, last = Job.objects.filter(workflow=flow.id).order_by("id")
        parts = [["succeeded", 9], ["dead_lettered", None], ["succeeded", 4], ["expired", None]]
        assert (list(backwave.JobHandle(first.pk).output), read) == ([parts, 0], [1])
        assert last.due_at >= first.terminal_at
        copy = flow.restart(actor="ada").restarted_as
    assert Job.objects.filter(workflow=copy, pending_parents=0).count() == 1
    assert Workflow.objects.filter(size=4, name__endswith=" squares").count() == 1


def gathers_a_late_job():
    return [part.state.value for part in ctx().gather("parts", [square.options(delay=DAY).s(1)])]


def test_requeued_job_waits_for_its_requeued_children(harness):
    with temporary_job_type(gathers_a_late_job) as job:
        handle = job.enqueue()
        harness.run_until_idle()
        assert "waiting at “parts” for 1 job that it gathers" in why(handle)
        child = Job.objects.get(wire_name="waits.square").pk
        operations.cancel([handle.id, child], actor=ADA, now=harness.now)
        operations.requeue([handle.id], actor=ADA, now=harness.now)
        operations.requeue([child], actor=ADA, now=harness.now + DAY)
        assert handle.wait(2 * DAY).output == ["succeeded"]


def test_deleted_child_is_an_error(harness):
    with temporary_job_type(gathers_a_late_job) as job:
        job.enqueue()
        harness.run_until_idle()
        Job.objects.filter(wire_name="waits.square").delete()
        with pytest.raises(JobGone):
            harness.advance(days=1)


@pytest.mark.parametrize("how", ["in order", "gather", "task group"])
def test_async_function_waits_too(harness, how):
    async def body():
        waits = [
            lambda: ctx().await_for("approval", timeout=9 * DAY),
            lambda: ctx().asnooze("pause", DAY),
            lambda: ctx().agather("parts", [square.s(5)]),
        ]
        if how == "in order":
            found = [await wait() for wait in waits]
        elif how == "gather":
            found = await asyncio.gather(*(wait() for wait in waits))
        else:
            async with asyncio.TaskGroup() as group:
                tasks = [group.create_task(wait()) for wait in waits]
            found = [task.result() for task in tasks]
        return [found[0], found[2][0].output]

    with temporary_job_type(body) as job:
        handle = job.enqueue()
        harness.advance(days=2)
        handle.send("approval", "yes")
        assert handle.wait(DAY).output == ["yes", 25]


def twice():
    ctx().snooze("same", 0)
    ctx().remember("same", int)


@transaction.atomic
def in_a_transaction():
    ctx().snooze("pause", 1)


@pytest.mark.parametrize(
    ("body", "error", "text"),
    [
        (twice, InvalidOption, "already used"),
        (in_a_transaction, InsideTransaction, "outside transaction.atomic"),
        (lambda: ctx().snooze("", 1), InvalidOption, "1 to 180"),
        (lambda: ctx().snooze("a\0", 1), InvalidOption, "NUL"),
        (lambda: ctx().snooze("a", -1), InvalidOption, "until=-1"),
        (lambda: ctx().snooze("a", datetime(2030, 1, 1)), InvalidOption, "time zone"),  # noqa: DTZ001
        (lambda: ctx().wait_for("a", timeout=None), InvalidOption, "timeout=None"),
        (lambda: ctx().gather("a", square.s(1)), InvalidOption, "must be calls"),
        (lambda: ctx().gather("a", [square]), InvalidOption, "must be calls"),
        (lambda: ctx().gather("a", [ordered.s()]), InvalidOption, "a step cannot"),
        (
            lambda: ctx().gather(
                "a", [square.options(unique="me", if_duplicate="allow_after_failure").s(1)]
            ),
            InvalidOption,
            "key",
        ),
        (lambda: ctx().gather("a", repeat(square.s(1))), InvalidOption, "at most 10,000"),
    ],
)
def test_bad_input_is_named_and_enqueues_nothing(harness, body, error, text):
    with temporary_job_type(lambda: body()) as job:  # noqa: PLW0108
        job.options(unique="me", if_duplicate="allow_after_failure").enqueue()
        with pytest.raises(error, match=text):
            harness.run_until_idle()
    assert Job.objects.count() == 1


def test_direct_call_cannot_wait(db):
    with temporary_job_type(approval) as job, pytest.raises(UsageError, match="called directly"):
        job()


def test_value_of_an_event_follows_the_rules_for_outputs(harness):
    handle = square.enqueue(1)
    with pytest.raises(backwave.UnserializableValue):
        handle.send("approval", object())
    with pytest.raises(backwave.PayloadTooLarge):
        handle.send("approval", "x" * 2**21)
    assert handle.send("approval").result == "done"


@pytest.mark.django_db
@pytest.mark.parametrize("is_async", [False, True])
def test_function_that_swallows_a_wait_does_not_succeed(is_async):
    def swallow():
        with suppress(BaseException):
            ctx().wait_for("approval", timeout=DAY)

    async def aswallow():
        with suppress(BaseException):
            await asyncio.gather(ctx().await_for("approval", timeout=DAY))

    with (
        Harness(raises=False) as harness,
        temporary_job_type(aswallow if is_async else swallow) as job,
    ):
        handle = job.enqueue()
        harness.run_until_idle()
        assert handle.refresh().state == "dead_lettered"
        assert "still waiting for the event 'approval'" in Outcome.objects.get().message


@pytest.mark.parametrize(
    ("call", "method"),
    [
        (lambda: ctx().snooze("pause", DAY), "asnooze"),
        (lambda: ctx().wait_for("approval", timeout=DAY), "await_for"),
        (lambda: ctx().gather("parts", [square.s(5)]), "agather"),
        (lambda: ctx().remember("answer", int), "aremember"),
        (lambda: ctx().position, "aposition"),
    ],
)
def test_a_sync_call_in_an_async_job_names_the_async_one(harness, call, method):
    async def body():
        call()

    with temporary_job_type(body) as job:
        job.enqueue()
        with pytest.raises(SynchronousOnlyOperation, match=rf"await ctx\.{method}\("):
            harness.run_until_idle()
