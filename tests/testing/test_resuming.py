"""Long jobs that continue after a deploy, a failure or a crash, over virtual time."""

from contextlib import suppress
from datetime import timedelta
from typing import Any

import pytest
from asgiref.sync import sync_to_async
from django.contrib.auth import get_user_model
from django.db import transaction

import backwave_django as backwave
from backwave_django.core.errors import InsideTransaction
from backwave_django.models import Checkpoint, Job
from backwave_django.testing import Harness
from testproject.bench.models import Row
from tests.support.jobs.resuming import SLOW, kinds
from tests.support.pumps.attempts import temporary_job_type

CONTEXT = backwave.context()


@pytest.fixture
def harness(db):
    with Harness(raises=False) as harness:
        yield harness


def write(names):
    """Usernames are unique: who writes a row twice fails."""
    users = get_user_model()
    users.objects.bulk_create(users(username=f"row {name}") for name in names)


def written():
    return get_user_model().objects.count()


def test_job_that_a_deploy_stops_continues_after_its_last_chunk(harness):
    seen = []

    def body(ctx: backwave.JobContext = CONTEXT) -> Any:
        seen.append(ctx.position)
        for chunk in ctx.chunks(range(10), size=3):
            with chunk as rows:
                write(rows)
        return ctx.position

    with temporary_job_type(body) as job:
        handle = job.enqueue()
        due_at = Job.objects.get(pk=handle.id).due_at
        harness.stop_next(job, after=2)
        assert harness.run_until_idle() == 2
    assert (kinds(handle), seen) == (["released", "succeeded"], [None, {"rows": 6}])
    assert (written(), handle.refresh().output) == (10, {"rows": 10})
    found = Job.objects.get(pk=handle.id)
    assert (found.spent, found.due_at) == (0, due_at)


def test_chunks_of_a_queryset_follow_the_primary_key(harness):
    write(range(5))
    read: list[str] = []

    def body(ctx: backwave.JobContext = CONTEXT) -> None:
        users = get_user_model().objects.order_by("-username")
        for chunk in ctx.chunks(users, size=2):
            with chunk as rows:
                read.extend(row.username for row in rows)

    with temporary_job_type(body) as job:
        job.enqueue()
        harness.stop_next(job)
        harness.run_until_idle()
    assert read == [f"row {number}" for number in range(5)]


def test_attempts_count_from_the_last_progress(harness):
    """Six failures with progress in between, and three attempts allowed."""

    def body(ctx: backwave.JobContext = CONTEXT) -> None:
        done = ctx.position or 0
        if done < 6:
            with ctx.checkpoint(done + 1):
                write([done])
            raise ValueError("and stop")

    with temporary_job_type(body, retry=SLOW) as job:
        handle = job.options(deadline=timedelta(minutes=2)).enqueue()
        assert harness.advance(minutes=10) == 7
    assert (handle.refresh().state, written()) == ("succeeded", 6)


@pytest.mark.parametrize("saves", [(), ("same",), ("a", "b", "same")])
def test_job_that_gets_no_further_runs_out_of_attempts(harness, saves):
    def body(ctx: backwave.JobContext = CONTEXT) -> None:
        for position in saves:
            with ctx.checkpoint(position):
                pass
        raise ValueError("always here")

    with temporary_job_type(body, retry=SLOW) as job:
        handle = job.enqueue()
        assert harness.advance(hours=1) == 3
    assert handle.refresh().state == "dead_lettered"


def test_paid_call_is_made_once(harness):
    calls = []

    def charge(amount: int, *, currency: str) -> dict[str, object]:
        calls.append(amount)
        return {"amount": amount, "currency": currency}

    def body(ctx: backwave.JobContext = CONTEXT) -> Any:
        receipt = ctx.remember("charge", charge, 5, currency="EUR")
        if ctx.attempt == 1 and ctx.lease_token == 1:
            raise ValueError("after the call")
        return receipt

    with temporary_job_type(body, retry=SLOW) as job:
        handle = job.enqueue()
        harness.advance(minutes=1)
    assert (calls, handle.refresh().output) == ([5], {"amount": 5, "currency": "EUR"})


def test_answer_that_cannot_be_stored_ends_the_job_and_is_not_paid_for_again(harness):
    calls = []

    def charge() -> object:
        calls.append(1)
        return object()

    def body(ctx: backwave.JobContext = CONTEXT) -> None:
        ctx.remember("charge", charge)

    with temporary_job_type(body, retry=SLOW) as job:
        handle = job.enqueue()
        harness.advance(hours=1)
    assert (len(calls), handle.refresh().cause) == (1, "gave_up")


@pytest.mark.django_db(transaction=True)
def test_chunk_is_not_written_again_when_an_error_follows_its_commit():
    """The job function cannot know that the rows are there, and tries them once more."""

    def fail() -> None:
        raise ConnectionError("the answer was lost")

    def body(ctx: backwave.JobContext = CONTEXT) -> Any:
        while ctx.position is None:
            with suppress(ConnectionError), ctx.checkpoint("end"):
                Row.objects.create(n=1)
                transaction.on_commit(fail)
        return ctx.position

    with temporary_job_type(body) as job, Harness(raises=False) as harness:
        handle = job.enqueue()
        assert harness.run_until_idle() == 2
    assert (kinds(handle), Row.objects.count()) == (["released", "succeeded"], 1)


def test_async_job_continues_too(harness):
    calls = []

    async def charge() -> str:
        calls.append(1)
        return "paid"

    async def body(ctx: backwave.JobContext = CONTEXT) -> Any:
        position = await ctx.aposition()
        receipt = await ctx.aremember("charge", charge)
        await ctx.acheckpoint("charged")
        await sync_to_async(write)([len(calls)])
        return [position, receipt]

    with temporary_job_type(body) as job:
        handle = job.enqueue()
        harness.stop_next(job, after=2)
        assert harness.run_until_idle() == 2
    assert (len(calls), written(), handle.refresh().output) == (1, 1, ["charged", "paid"])


def test_position_of_an_older_version_is_brought_forward(harness):
    def body(ctx: backwave.JobContext = CONTEXT) -> Any:
        if ctx.position is None:
            with ctx.checkpoint(7):
                pass
            raise ValueError("the old code breaks here")
        return ctx.position

    with temporary_job_type(body, retry=SLOW) as job:
        handle = job.enqueue()
        harness.run_until_idle()
        job.upcast_position(from_version=1)(lambda position: {"rows": position})
        harness.advance(minutes=1)
    assert handle.refresh().output == {"rows": 7}


def test_position_of_a_newer_version_is_left_to_a_pump_that_knows_it(harness):
    with temporary_job_type(lambda ctx=CONTEXT: ctx.position) as job:
        handle = job.enqueue()
        now = harness.now
        Checkpoint.objects.create(
            job_id=handle.id, name="", value="1", version=2, run=1, saves=1, saved_at=now
        )
        harness.run_until_idle()
        assert (kinds(handle), handle.refresh().state) == (["unroutable"], "scheduled")
        job.version = 2
        harness.advance(seconds=10)
    assert (handle.refresh().output, Job.objects.get(pk=handle.id).spent) == (1, 0)


def refused_by(use: Any) -> backwave.UsageError:
    """What a job function hears that uses its context like this."""
    heard = []

    def body(ctx: backwave.JobContext = CONTEXT) -> None:
        try:
            use(ctx)
        except backwave.UsageError as error:
            heard.append(error)

    with temporary_job_type(body) as job:
        job.enqueue()
        with Harness(raises=False) as harness:
            harness.run_until_idle()
    (error,) = heard
    return error


def _nested(ctx):
    with transaction.atomic(), ctx.checkpoint(1):
        pass


def _in_a_checkpoint(ctx):
    with ctx.checkpoint(1):
        ctx.remember("call", list)


def _twice(ctx):
    ctx.remember("call", list)
    ctx.remember("call", list)


def _without_with(ctx):
    ctx.checkpoint(1)
    ctx.checkpoint(2)


def _other_source(ctx):
    with ctx.checkpoint({"rows": 3}):
        pass
    ctx.chunks(get_user_model().objects.all())


def _shorter(ctx):
    with ctx.checkpoint({"rows": 3}):
        pass
    next(ctx.chunks([1, 2]))


@pytest.mark.django_db
@pytest.mark.parametrize(
    ("use", "kind", "words"),
    [
        (_nested, InsideTransaction, "outside transaction.atomic()"),
        (_in_a_checkpoint, InsideTransaction, "outside transaction.atomic()"),
        (_twice, backwave.InvalidOption, "name='call': was already used in this attempt"),
        (lambda ctx: ctx.remember("", list), backwave.InvalidOption, "1 to 200 characters"),
        (_without_with, backwave.UsageError, "use `with ctx.checkpoint(position):`"),
        (lambda ctx: ctx.checkpoint(None), backwave.InvalidOption, "means the beginning"),
        (lambda ctx: ctx.checkpoint("x" * 5000), backwave.PayloadTooLarge, "limit of 4,096"),
        (lambda ctx: ctx.chunks([], 0), backwave.InvalidOption, "size=0: must be an integer"),
        (_other_source, backwave.UsageError, "not saved by chunks() over a queryset"),
        (_shorter, backwave.UsageError, "3 rows were processed, but there are only 2"),
        (
            lambda ctx: next(ctx.chunks(get_user_model().objects.all()[:1])),
            backwave.UsageError,
            "sliced queryset",
        ),
    ],
)
def test_wrong_use_is_refused_in_words(use, kind, words):
    error = refused_by(use)
    assert isinstance(error, kind)
    assert words in str(error)


@pytest.mark.django_db
def test_function_that_is_called_as_plain_python_begins_at_the_beginning():
    def body(ctx: backwave.JobContext = CONTEXT) -> Any:
        assert ctx.position is None
        for chunk in ctx.chunks(range(3), size=2):
            with chunk as rows:
                write(rows)
        return ctx.remember("call", list), ctx.position

    with temporary_job_type(body) as job:
        assert job() == ([], {"rows": 3})
    assert written() == 3
