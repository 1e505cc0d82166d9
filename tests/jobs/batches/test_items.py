"""``ctx.done`` and ``ctx.fail`` give each item a result of its own."""

import itertools
import logging
from contextlib import suppress

import pytest
from django.db import transaction

import backwave_django as backwave
from backwave_django.models import Job, Outcome
from backwave_django.testing import Harness
from tests.jobs.batches.test_failures import declare, enqueue, read_ends


def enqueue_200_items(job_type, per_job):
    job_type.enqueue_many((some,) for some in itertools.batched(range(200), per_job, strict=True))


@pytest.mark.parametrize("per_job", [1, 200])
def test_one_bad_item_repeats_no_other(harness, calls, per_job):
    def body(ids, ctx):
        for item in ids:
            if item == 77:
                raise ValueError("bad item")
            calls.append(item)
            ctx.done(item)

    enqueue_200_items(declare(body), per_job)
    harness.advance(hours=1)
    # A raise names no item, so the later items of the bad one's own job share its fate.
    assert sorted(calls) == [item for item in range(200 if per_job == 1 else 77) if item != 77]
    assert [state for state, _spent in read_ends()].count("dead_lettered") == 1


@pytest.mark.parametrize("per_job", [1, 200])
@pytest.mark.parametrize("signal", [backwave.RetryAfter, backwave.Snooze])
def test_call_goes_on_after_a_429_without_using_an_attempt(harness, calls, signal, per_job):
    def body(ids, ctx):
        for number, item in enumerate(ids):
            if number == 20:
                raise signal(30)
            calls.append(item)
            ctx.done(item)

    enqueue_200_items(declare(body), per_job)
    assert harness.advance(hours=1) == 10
    assert sorted(calls) == list(range(200))
    assert set(read_ends()) == {("succeeded", 0)}


def test_calls_that_are_postponed_in_vain_are_named_once(harness, caplog):
    def body(_ids, _ctx):
        raise backwave.Snooze(30)

    enqueue(declare(body), 5)
    harness.advance(seconds=45)
    assert "ctx.done" not in caplog.text
    harness.advance(minutes=10)
    assert caplog.text.count("ctx.done") == 1


def test_job_runs_again_with_its_unfinished_items_and_a_requeue_revives_the_rest(harness, calls):
    def body(ids, ctx):
        calls.append(ids)
        if len(calls) == 1:
            ctx.fail(1, backwave.GiveUp("no such device"))
            ctx.fail(2, ValueError("try again"))
            ctx.fail(3, backwave.RetryAfter(600))

    handle = declare(body).enqueue([1, 2, 3, 4])
    harness.advance(seconds=599)
    assert calls == [[1, 2, 3, 4]]
    harness.advance(hours=1)
    assert (calls[1:], handle.refresh().state) == ([[2, 3]], "dead_lettered")
    assert handle.history().attempts[-1].failure.message == "no such device"
    handle.requeue(actor="ada")
    harness.run_until_idle()
    assert (calls[2:], handle.refresh().state) == ([[1]], "succeeded")
    assert Job.objects.values_list("batch_items", "item_record").get() == (4, None)


def fail_first_call(calls):
    def body(ids, ctx):
        calls.append(ids)
        if len(calls) == 1:
            ctx.fail(ids[-1], backwave.GiveUp("rejected"))

    return body


def test_requeue_from_the_beginning_runs_the_done_items_too(harness, calls):
    handle = declare(fail_first_call(calls)).enqueue([1, 2, 3])
    harness.run_until_idle()
    handle.requeue(actor="ada", from_beginning=True)
    harness.run_until_idle()
    assert calls == [[1, 2, 3]] * 2


@pytest.mark.parametrize(("convert", "expected"), [(reversed, [3, 2, 1]), (list, [3])])
def test_record_holds_only_for_the_list_that_it_was_made_for(harness, calls, convert, expected):
    index = declare(fail_first_call(calls))
    handle = index.enqueue([1, 2, 3])
    harness.run_until_idle()
    index.upcast(from_version=1)(lambda values: {"ids": list(convert(values["ids"]))})
    handle.requeue(actor="ada")
    with Harness(raises=False) as after_deploy:
        after_deploy.run_until_idle()
    assert calls[1:] == [expected]


@pytest.mark.parametrize(
    ("reports", "repeated"),
    [("done", [7, 7]), ("done done", [7]), ("done fail", []), ("fail done done done", [])],
)
def test_each_done_counts_one_of_several_equal_items(harness, calls, reports, repeated):
    def body(ids, ctx):
        calls.append(ids)
        if len(calls) > 1:
            return
        for report in reports.split():
            if report == "done":
                ctx.done(7)
            else:
                ctx.fail(7, backwave.GiveUp("rejected"))
        raise backwave.Snooze(1)

    declare(body).enqueue_many([([7],)] * 3)
    harness.advance(minutes=1)
    assert list(itertools.chain(*calls[1:])) == repeated
    dead = [state for state, _spent in read_ends()].count("dead_lettered")
    assert dead == (2 if reports == "done fail" else 0)


@pytest.mark.parametrize("database", ["db", "transactional_db"])
def test_done_counts_only_if_its_transaction_commits(request, calls, database):
    def body(ids, ctx):
        calls.append(ids)
        if len(calls) > 1:
            return
        with transaction.atomic():
            ctx.done(0)
            with suppress(ValueError), transaction.atomic():
                ctx.done(1)
                raise ValueError
        with transaction.atomic():
            ctx.done(2)
            raise backwave.Snooze(1)

    request.getfixturevalue(database)
    with Harness() as harness:
        enqueue(declare(body), 3)
        harness.advance(minutes=1)
    assert calls == [[0, 1, 2], [1, 2]]


def test_async_function_reports_items(harness, calls):
    @backwave.job("batch.push", batch=backwave.Batch(9))
    async def push(ids: list[int], ctx=backwave.context()) -> None:
        calls.append(ids)
        ctx.done(ids[0])
        if len(calls) == 1:
            ctx.fail(3, backwave.GiveUp("rejected"))
        raise backwave.RetryAfter(1)

    push.enqueue([1, 2, 3])
    harness.advance(minutes=1)
    assert (calls, read_ends()) == ([[1, 2, 3], [2]], [("dead_lettered", 1)])


def test_run_twice_repeats_done_items(db, calls):
    def body(ids, ctx):
        calls.append(ids)
        ctx.done(ids[0])
        raise backwave.Snooze(1)

    with Harness(run_twice=True) as harness:
        enqueue(declare(body), 2)
        harness.advance(minutes=1)
    assert calls == [[0, 1], [0, 1], [1]]


def test_one_error_for_many_items_is_formatted_and_logged_once(harness, caplog):
    def body(ids, ctx):
        for item in ids:
            ctx.fail(item, backwave.GiveUp("x" * 300_000))

    enqueue(declare(body), 50)
    with caplog.at_level(logging.WARNING):
        harness.run_until_idle()
    assert set(read_ends()) == {("dead_lettered", 1)}
    assert len(caplog.records) == 1


def test_done_refuses_what_it_cannot_record(harness):
    @backwave.job("batch.atomic", batch=backwave.Batch(3), atomic=True)
    def atomic(ids: list[int], ctx=backwave.context()) -> None:
        ctx.done(*ids)

    @backwave.job("batch.plain")
    def plain(ids: list[int], ctx=backwave.context()) -> None:
        ctx.done(*ids)

    cures = {
        atomic: "does not work with atomic=True",
        plain: "needs a job type with batch",
        declare(lambda ids, ctx: ctx.done(ids)): "ctx.done(*items)",
    }
    handles = {job_type.enqueue([1]): cure for job_type, cure in cures.items()}
    harness.run_until_idle()
    for handle, cure in handles.items():
        assert cure in Outcome.objects.get(job_id=handle.id).message
