"""Synchronous jobs that use the async ORM inside ``asyncio.run()``."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from contextvars import copy_context
from functools import partial

import pytest
from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async
from django.contrib.auth.models import Group
from django.db import OperationalError, close_old_connections, connection, connections, transaction

import backwave_django as backwave
from backwave_django.core.groups import PumpStopConditions
from backwave_django.testing import Harness
from tests.support.pumps.running import RunningNode
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.django_db(transaction=True)

#: How long an abandoned call gives its job to overtake it. A correct job never does.
HEAD_START_SECONDS = 0.2


def run(function, **options):
    """Run one attempt of ``function`` in a pump, and return its state and the stored names."""
    job_type = backwave.job("own_loops.job", retry=backwave.Retry(max_attempts=1), **options)
    handle = job_type(function).enqueue()
    with RunningNode(stop=PumpStopConditions(when_idle=True), POOL_SIZE=1) as node:
        node.join()
    return handle.refresh().state, sorted(Group.objects.values_list("name", flat=True))


def write(name):
    Group.objects.create(name=name)


def abandon_call(*, rolls_back):
    """Leave a call behind in the middle of its transaction, as ``asyncio.wait_for`` does."""
    has_begun, has_loop_ended = threading.Event(), threading.Event()

    def call():
        with transaction.atomic():
            write("abandoned")
            has_begun.set()
            assert has_loop_ended.wait(PATIENCE_SECONDS)
            threading.Event().wait(HEAD_START_SECONDS)
            transaction.set_rollback(rolls_back)

    async def give_up():
        task = asyncio.ensure_future(sync_to_async(call)())
        await asyncio.to_thread(has_begun.wait, PATIENCE_SECONDS)
        with suppress(TimeoutError):
            await asyncio.wait_for(task, 0.001)

    asyncio.run(give_up())
    has_loop_ended.set()


@pytest.mark.parametrize("atomic", [False, True])
@pytest.mark.parametrize("rolls_back", [False, True])
@pytest.mark.parametrize("then", ["query", "atomic", "on_commit", "old cursor", "return"])
def test_job_waits_for_a_call_that_has_outlived_its_loop(then, rolls_back, atomic):
    def job():
        with connection.cursor() as cursor:
            abandon_call(rolls_back=rolls_back)
            if then == "old cursor":
                cursor.execute("INSERT INTO auth_group (name) VALUES ('own')")
        if then == "query":
            write("own")
        elif then == "atomic":
            with transaction.atomic():
                write("own")
        elif then == "on_commit":
            transaction.on_commit(partial(write, "own"))

    expected = ["abandoned"] * (not rolls_back) + ["own"] * (then != "return")
    assert run(job, atomic=atomic) == ("succeeded", expected)


def test_failed_atomic_job_rolls_back_a_call_that_has_outlived_its_loop():
    def job():
        abandon_call(rolls_back=False)
        raise ValueError

    assert run(job, atomic=True) == ("dead_lettered", [])


def test_failed_atomic_job_rolls_back_its_async_writes():
    def job():
        asyncio.run(Group.objects.acreate(name="async"))
        raise ValueError

    assert run(job, atomic=True) == ("dead_lettered", [])


@pytest.mark.database("postgresql", "mysql")
@pytest.mark.parametrize("fails", [False, True])
def test_coroutine_that_a_thread_hands_to_a_bridged_loop_is_in_the_transaction(fails):
    def hand_over(loop):
        coroutine = Group.objects.acreate(name="handed over")
        asyncio.run_coroutine_threadsafe(coroutine, loop).result(PATIENCE_SECONDS)

    async def start_thread():
        await sync_to_async(hand_over, thread_sensitive=False)(asyncio.get_running_loop())

    def job():
        async_to_sync(start_thread)()
        if fails:
            raise ValueError

    expected = ("dead_lettered", []) if fails else ("succeeded", ["handed over"])
    assert run(job, atomic=True) == expected


def leave_hanging_call(has_begun, gate):
    """Write a row in a call that outlives its loop, and goes on until ``gate`` opens."""

    def hang():
        write("locked")
        has_begun.set()
        gate.wait(2 * PATIENCE_SECONDS)

    async def give_up():
        task = asyncio.ensure_future(sync_to_async(hang)())
        await asyncio.to_thread(has_begun.wait, PATIENCE_SECONDS)
        task.cancel()

    asyncio.run(give_up())


@pytest.mark.database("postgresql", "mysql")
@pytest.mark.parametrize("place", ["job", "failing job", "failing step"])
@pytest.mark.slow
def test_transaction_is_ended_when_a_call_hangs_after_its_loop(place):
    has_begun, gate = threading.Event(), threading.Event()
    once = backwave.Retry(max_attempts=1)

    def work():
        leave_hanging_call(has_begun, gate)
        if place != "job":
            raise ValueError

    @backwave.job("own_loops.hang", atomic=place != "failing step", timeout=0.5, retry=once)
    def hang():
        if place == "failing step":
            backwave.current().remember_atomic("work", work)
        else:
            work()

    def write_same_row():
        with closing(connections["default"]):
            write("locked")

    handle = hang.enqueue()
    node = RunningNode(POOL_SIZE=1, LEASE_DURATION=2, HEARTBEAT_INTERVAL=0.2)
    with node, ThreadPoolExecutor(1) as thread:
        try:
            assert has_begun.wait(PATIENCE_SECONDS)
            thread.submit(write_same_row).result(PATIENCE_SECONDS)
        finally:
            gate.set()
    assert handle.refresh().cause == "timed_out"


@pytest.mark.database("postgresql", "mysql")
def test_atomic_job_whose_call_ends_after_the_timeout_does_not_succeed():
    def job():
        gate, ctx = threading.Event(), backwave.current()
        threading.Thread(target=lambda: (until(lambda: ctx.cancelled), gate.set())).start()
        leave_hanging_call(threading.Event(), gate)

    assert run(job, atomic=True, timeout=0.5) == ("dead_lettered", [])


@pytest.mark.database("postgresql")
@pytest.mark.parametrize("timeout_mode", ["signal", "raise"])
def test_timeout_cancels_the_statement_of_a_loop(timeout_mode):
    def hang():
        write("before the timeout")
        with connection.cursor() as cursor:
            cursor.execute("SELECT pg_sleep(600)")

    def job():
        asyncio.run(sync_to_async(hang)())

    assert run(job, atomic=True, timeout=0.3, timeout_mode=timeout_mode) == ("dead_lettered", [])


def test_loops_and_the_job_see_each_others_uncommitted_writes():
    def count():
        return asyncio.run(Group.objects.acount())

    def job():
        write("first")
        asyncio.run(Group.objects.acreate(name=f"after {count()}"))
        write(f"after {Group.objects.count()}")
        write(f"after {asyncio.run(sync_to_async(count)())}")

    assert run(job, atomic=True) == ("succeeded", ["after 1", "after 2", "after 3", "first"])


def test_connection_that_one_job_has_lost_does_not_fail_the_next():
    def lose():
        connection.ensure_connection()
        connection.connection.close()

    @backwave.job("own_loops.lose")
    def losing():
        asyncio.run(sync_to_async(lose)())

    def job():
        asyncio.run(Group.objects.acreate(name="next"))

    losing.enqueue()
    assert run(job) == ("succeeded", ["next"])


def test_loop_on_another_thread_of_the_job_does_not_get_its_connection():
    def job():
        find = sync_to_async(lambda: connections["default"])
        with ThreadPoolExecutor(1) as thread:
            found = thread.submit(copy_context().run, asyncio.run, find()).result()
        assert found is not connections["default"]

    assert run(job) == ("succeeded", [])


def test_job_in_a_harness_uses_the_transaction_of_its_test():
    @backwave.job("own_loops.count")
    def count():
        return asyncio.run(Group.objects.acount())

    with transaction.atomic(), Harness() as harness:
        write("uncommitted")
        handle = count.enqueue()
        harness.run_until_idle()
        assert handle.refresh().output == 1


def run_as_channels_does(function, *args):
    """Call ``function`` from a loop, in the way of Channels' ``database_sync_to_async``."""

    def call():
        close_old_connections()
        try:
            function(*args)
        finally:
            close_old_connections()

    asyncio.run(sync_to_async(call)())


@pytest.mark.parametrize("atomic", [False, True])
def test_close_old_connections_in_a_call_leaves_the_jobs_connection_open(atomic):
    def job():
        write("a")
        write("b")
        for group in Group.objects.filter(name__in="ab").iterator(chunk_size=1):
            run_as_channels_does(write, f"{group.name} copy")

    assert run(job, atomic=atomic) == ("succeeded", ["a", "a copy", "b", "b copy"])


@pytest.mark.database("postgresql")
def test_close_old_connections_in_a_call_replaces_a_lost_connection():
    def lose_connection():
        with suppress(OperationalError), connection.cursor() as cursor:
            cursor.execute("SELECT pg_terminate_backend(pg_backend_pid())")

    def job():
        run_as_channels_does(lose_connection)
        write("own")

    assert run(job) == ("succeeded", ["own"])


@pytest.mark.database("postgresql", "mysql")
def test_coroutines_with_their_own_asgiref_context_have_their_own_transactions():
    async def write_in_transaction(name, both_have_written):
        async with ThreadSensitiveContext():
            block = transaction.atomic()
            await sync_to_async(block.__enter__)()
            await Group.objects.acreate(name=name)
            await both_have_written.wait()
            await sync_to_async(transaction.set_rollback)(name == "undone")
            await sync_to_async(block.__exit__)(None, None, None)
            await sync_to_async(connections.close_all)()

    async def write_both():
        barrier = asyncio.Barrier(2)
        await asyncio.gather(*(write_in_transaction(name, barrier) for name in ("undone", "kept")))

    def job():
        asyncio.run(write_both())

    assert run(job) == ("succeeded", ["kept"])
