"""``ctx.remember_atomic`` commits a call's writes together with its result."""

import asyncio
import threading
from contextlib import suppress

import pytest
from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group, User
from django.core.mail import send_mail
from django.db import IntegrityError, OperationalError, connection, transaction

import backwave_django as backwave
from backwave_django.core.groups import PumpStopConditions
from backwave_django.models import Checkpoint, Lease
from backwave_django.testing import Harness
from tests.release.durable_functions.conftest import DAY, ctx, last_error
from tests.support.pumps.attempts import call_on_new_thread, temporary_job_type
from tests.support.pumps.running import RunningNode


def book(name="booking"):
    return Group.objects.create(name=name).name


def bookings():
    return list(Group.objects.order_by("name").values_list("name", flat=True))


def run_on_pump(body):
    with temporary_job_type(body, retry=backwave.Retry(max_attempts=1)) as job:
        handle = job.enqueue()
        with RunningNode(stop=PumpStopConditions(when_idle=True)) as node:
            node.join()
    return handle.refresh()


def test_step_before_a_wait_writes_once_in_a_strict_harness(db, mailoutbox):
    def confirm():
        send_mail("Booked", "", None, ["ada@example.com"])
        return book()

    def body():
        booking = ctx().remember_atomic("book", confirm)
        ctx().snooze("wait", DAY)
        return booking

    with Harness(strict=True, run_twice=True) as harness, temporary_job_type(body) as job:
        handle = job.enqueue()
        harness.stop_next(job)
        harness.advance(days=2)
    assert (handle.refresh().output, bookings(), len(mailoutbox)) == ("booking", ["booking"], 1)


def test_step_that_raises_writes_nothing_and_raises_again_after_a_wait(start, harness):
    calls = []

    def decline():
        calls.append(book())
        raise ValueError("declined")

    def body():
        try:
            ctx().remember_atomic("book", decline)
        except ValueError as error:
            ctx().snooze("wait", DAY)
            return str(error)

    handle = start(body)
    harness.advance(days=2)
    assert (handle.refresh().output, len(calls), bookings()) == ("declined", 1, [])


async def book_later():
    return "never"


def book_and_break_the_transaction():
    book()
    with suppress(IntegrityError):
        book()


@pytest.mark.parametrize(
    ("call", "error"),
    [
        (lambda: [book(), object()], "GiveUp: the call was rolled back"),
        (book_later, "pass a synchronous function"),
        (lambda: [book(), ctx().remember("inner", str)], "InsideTransaction"),
        (
            lambda: [book(), transaction.set_rollback(True)],
            "put transaction.atomic() around",
        ),
        (book_and_break_the_transaction, "put transaction.atomic() around"),
    ],
)
@pytest.mark.django_db(transaction=True)
def test_step_that_cannot_be_finished_writes_nothing(call, error):
    handle = run_on_pump(lambda: ctx().remember_atomic("book", call))
    assert (handle.state, bookings()) == ("dead_lettered", [])
    assert error in last_error(handle)


def test_step_in_an_atomic_job_is_refused(start):
    handle = start(lambda: ctx().remember_atomic("book", book), atomic=True)
    assert last_error(handle).startswith("InsideTransaction")


def test_result_is_the_same_step_as_that_of_remember(start, harness):
    methods = ["remember_atomic", "remember"]

    def body():
        booking = getattr(ctx(), methods.pop())("book", book)
        ctx().snooze("wait", DAY)
        return booking

    handle = start(body)
    harness.advance(days=2)
    assert (handle.refresh().output, methods, bookings()) == ("booking", [], ["booking"])


def test_direct_call_rolls_back_only_its_step(db):
    def body():
        book("kept")
        with suppress(ZeroDivisionError):
            ctx().remember_atomic("book", lambda: [book(), 1 / 0])

    with temporary_job_type(body) as job:
        job()
    assert bookings() == ["kept"]


def book_with_a_broken_callback():
    transaction.on_commit(lambda: 1 / 0)
    return book()


def continue_after_a_broken_callback():
    with suppress(ValueError):
        ctx().remember("earlier", int, "x")  # Its exception is saved with the next step.
    first = ctx().remember_atomic("book", book_with_a_broken_callback)
    return [first, ctx().remember_atomic("next", book, "next")]


@pytest.mark.django_db(transaction=True)
def test_callback_that_raises_leaves_the_step_finished(caplog):
    assert run_on_pump(continue_after_a_broken_callback).output == bookings() == ["booking", "next"]
    assert "ZeroDivisionError" in caplog.text


def test_callback_that_raises_fails_the_test_but_not_the_job(db):
    with Harness() as harness, temporary_job_type(continue_after_a_broken_callback) as job:
        handle = job.enqueue()
        with pytest.raises(ZeroDivisionError):
            harness.run_until_idle()
    assert handle.refresh().output == ["booking", "next"]


@pytest.mark.database("postgresql", "mysql")
@pytest.mark.django_db(transaction=True)
def test_step_that_outlasts_its_lease_is_neither_written_nor_saved():
    def lose_lease():
        call_on_new_thread(lambda: [Lease.objects.all().delete(), connection.close()])
        return book()

    has_ended = threading.Event()

    def body():
        try:
            ctx().remember_atomic("book", lose_lease)
        finally:
            has_ended.set()

    with temporary_job_type(body) as job, RunningNode(stop=PumpStopConditions(max_jobs=1)):
        job.enqueue()
        assert has_ended.wait(60)
    assert (bookings(), Checkpoint.objects.filter(name="book").count()) == ([], 0)


@pytest.mark.django_db(transaction=True)
def test_concurrent_steps_of_an_async_job_have_a_transaction_each():
    async def body():
        results = await asyncio.gather(
            ctx().aremember_atomic("a", book, "a"),
            ctx().aremember_atomic("b", lambda: [book("b"), 1 / 0]),
            sync_to_async(book)("c"),
            return_exceptions=True,
        )
        return [str(each) for each in results]

    assert run_on_pump(body).output == ["a", "division by zero", "c"]
    assert bookings() == ["a", "c"]


@pytest.mark.django_db(transaction=True)
def test_step_that_an_async_job_cancels_is_rolled_back():
    has_begun, may_end = threading.Event(), threading.Event()

    def book_slowly():
        has_begun.set()
        may_end.wait(60)
        return book()

    async def body():
        step = asyncio.create_task(ctx().aremember_atomic("book", book_slowly))
        await asyncio.to_thread(has_begun.wait, 60)
        step.cancel()
        for _ in range(10):
            await asyncio.sleep(0)
        may_end.set()
        await asyncio.wait([step])
        return step.cancelled()

    assert (run_on_pump(body).output, bookings()) == (True, [])


@pytest.mark.django_db(transaction=True)
def test_job_that_cancels_a_step_too_late_continues_with_its_result():
    has_committed, may_end = threading.Event(), threading.Event()

    def book_with_a_slow_callback():
        transaction.on_commit(lambda: [has_committed.set(), may_end.wait(60)])
        return book()

    async def give_up(deadline):
        await asyncio.to_thread(has_committed.wait, 60)
        deadline.reschedule(0)
        while not deadline.expired():
            await asyncio.sleep(0)
        may_end.set()

    async def body():
        try:
            async with asyncio.timeout(None) as deadline:
                watcher = None if may_end.is_set() else asyncio.create_task(give_up(deadline))
                return await ctx().aremember_atomic("book", book_with_a_slow_callback)
        except TimeoutError:
            await watcher
            return "gave up"

    assert (run_on_pump(body).output, bookings()) == ("booking", ["booking"])


@pytest.mark.database("postgresql")
@pytest.mark.django_db(transaction=True)
def test_commit_that_the_server_refuses_is_an_error_of_the_step():
    group = Group.objects.create(name="guests")
    calls = []

    def add_guest():
        calls.append(User.objects.create(username="ada").groups.add(group))

    def body():
        try:
            ctx().remember_atomic("add", add_guest)
        except OperationalError as error:
            return str(error)

    with temporary_job_type(body) as job:
        handle = job.enqueue()
    with transaction.atomic():
        Group.objects.select_for_update().get()  # The commit waits for it, to check a foreign key.
        with RunningNode(stop=PumpStopConditions(max_jobs=1), LEASE_DURATION=12) as node:
            node.join()
    assert ("lock timeout" in str(handle.refresh().output), len(calls)) == (True, 1)
