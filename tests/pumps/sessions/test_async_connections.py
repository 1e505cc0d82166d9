"""Database connections of async jobs, which share a few threads for their calls."""

import asyncio
import threading
from enum import Enum

import pytest
from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.db import connection, transaction
from django.db.backends.signals import connection_created

import backwave_django as backwave
from backwave_django.core.groups import PumpStopConditions
from tests.support.pumps.running import RunningNode
from tests.support.pumps.shared_state import SEEN

pytestmark = pytest.mark.django_db(transaction=True)

DRAIN = PumpStopConditions(when_idle=True)
ONCE = backwave.Retry(max_attempts=1)


@backwave.job("carried.mark", retry=ONCE)
async def mark(name: str) -> str:
    """Leave a mark on Django's connection, as packages for tenants do, and look for it later."""

    def leave() -> None:
        setattr(connection, "tenant", name)  # noqa: B010 - it has no such one
        Group.objects.create(name=name)

    def look() -> str:
        SEEN.append(threading.current_thread().name)
        return f"{getattr(connection, 'tenant', None)} {Group.objects.filter(name=name).count()}"

    await sync_to_async(leave)()
    await asyncio.sleep(0.01)
    return await sync_to_async(look)()


@backwave.job("carried.transaction", retry=ONCE)
async def keep_transaction() -> int:
    block = transaction.atomic()
    await sync_to_async(block.__enter__)()
    await Group.objects.acreate(name="rolled back")
    await asyncio.sleep(0.01)
    inside = await Group.objects.acount()
    await sync_to_async(transaction.set_rollback)(rollback=True)
    await sync_to_async(block.__exit__)(None, None, None)
    return inside - await Group.objects.acount()


@backwave.job("carried.leave_open", retry=ONCE)
async def leave_transaction_open() -> None:
    await sync_to_async(transaction.atomic().__enter__)()
    await Group.objects.acreate(name="never committed")


@backwave.job("carried.iterate", retry=ONCE)
async def iterate() -> list[str]:
    found = []
    async for group in Group.objects.order_by("name").aiterator(chunk_size=2):
        await asyncio.sleep(0)
        found.append(group.name)
    return found


@backwave.job("carried.set_schema", retry=ONCE)
async def tell_schemas() -> list[str]:
    """Tell the search path in two calls, with a pause in which the session serves others."""

    def tell() -> str:
        with connection.cursor() as cursor:
            cursor.execute("SHOW search_path")
            path = str(cursor.fetchone()[0])
            cursor.execute("SET search_path TO pg_catalog")
        return path

    first = await sync_to_async(tell)()
    await asyncio.sleep(0.05)
    return [first, await sync_to_async(tell)()]


@backwave.job("carried.tell_session", retry=ONCE)
async def tell_session() -> None:
    def ask() -> None:
        with connection.cursor() as cursor:
            cursor.execute("SELECT pg_backend_pid()")
            SEEN.append(cursor.fetchone()[0])

    await sync_to_async(ask)()
    await asyncio.sleep(0.01)
    await sync_to_async(ask)()


@backwave.job("carried.close", retry=ONCE)
async def close_session() -> None:
    """Close the driver's connection, behind Django's back."""

    def close() -> None:
        connection.ensure_connection()
        connection.connection.close()

    await sync_to_async(close)()


def run_all(**settings):
    with RunningNode(stop=DRAIN, **settings) as running:
        assert running.join() == 0


def test_connections_belong_to_their_attempts_on_shared_threads():
    handles = mark.enqueue_many([(f"{number}",) for number in range(40)])
    run_all(POOL_SIZE=40, ASYNC_THREADS=3)
    assert [each.refresh().output for each in handles] == [f"{number} 1" for number in range(40)]
    assert {name.rpartition("-")[0] for name in SEEN} == {"backwave-test-1-async"}
    assert len(set(SEEN)) <= 3


def test_transaction_lasts_over_awaits():
    handle = keep_transaction.enqueue()
    run_all()
    assert handle.refresh().output == 1


def test_transaction_that_is_left_open_ends_with_its_attempt():
    first = leave_transaction_open.enqueue()
    run_all(POOL_SIZE=1, ASYNC_THREADS=1)
    second = iterate.enqueue()
    run_all(POOL_SIZE=1, ASYNC_THREADS=1)
    assert first.refresh().state == "succeeded"
    assert second.refresh().output == []


def test_connection_that_a_job_closes_holds_up_no_other_job():
    handles = [close_session.enqueue(), close_session.enqueue(), iterate.enqueue()]
    run_all(POOL_SIZE=1, ASYNC_THREADS=1)
    assert [each.refresh().state for each in handles] == ["succeeded"] * 3


def test_rows_are_read_in_chunks_over_awaits():
    names = [f"group {number}" for number in range(7)]
    Group.objects.bulk_create([Group(name=name) for name in names])
    handles = iterate.enqueue_many([()] * 5)
    run_all(ASYNC_THREADS=2)
    assert [each.refresh().output for each in handles] == [names] * 5


@pytest.mark.database("postgresql")
def test_receivers_set_up_each_session_that_an_attempt_gets():
    def set_schema(connection, **_kwargs):
        with connection.cursor() as cursor:
            cursor.execute("SET search_path TO tenant_7, public")

    connection_created.connect(set_schema)
    try:
        handles = tell_schemas.enqueue_many([()] * 10)
        run_all(POOL_SIZE=10, ASYNC_THREADS=2)
    finally:
        connection_created.disconnect(set_schema)
    assert [each.refresh().output for each in handles] == [["tenant_7, public"] * 2] * 10


@pytest.mark.database("postgresql")
def test_many_jobs_need_a_few_sessions():
    tell_session.enqueue_many([()] * 60)
    run_all(POOL_SIZE=60, ASYNC_THREADS=3)
    assert len(SEEN) == 120
    # The first session of each thread is closed: it has found out whether sessions can be kept.
    assert len(set(SEEN)) <= 2 * 3


class Speed(Enum):
    FAST = "fast"


def test_job_with_a_typed_argument_starts_while_all_threads_are_busy():
    is_busy, has_started = threading.Event(), threading.Event()

    @backwave.job("carried.occupy", retry=ONCE)
    async def occupy():
        return await sync_to_async(lambda: is_busy.set() or has_started.wait(15))()

    @backwave.job("carried.typed", retry=ONCE)
    async def typed(speed: Speed):
        has_started.set()

    handle = occupy.enqueue()
    with RunningNode(POOL_SIZE=2, ASYNC_THREADS=1):
        assert is_busy.wait(30)
        typed.enqueue(Speed.FAST)
        assert handle.wait(30).output is True
