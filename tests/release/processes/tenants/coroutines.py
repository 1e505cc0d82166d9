"""Jobs that report which tenant their coroutines and threads see."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from contextvars import copy_context
from pathlib import Path

from asgiref.sync import async_to_sync, sync_to_async
from django.db import connection, connections
from django_tenants.files.storage import TenantFileSystemStorage
from django_tenants.utils import schema_context

import backwave_django as backwave

#: A thread that outlives jobs, and keeps its connection.
SHARED_THREAD = ThreadPoolExecutor(1)
IS_THREAD_HELD = threading.Event()


def query_schema(alias="default"):
    with connections[alias].cursor() as cursor:
        cursor.execute("SELECT current_schema()")
        return cursor.fetchone()[0]


async def look():
    """Return the schemas of the loop, of its files and of its queries, each schema once."""
    seen = {connection.schema_name, Path(TenantFileSystemStorage().location).name}
    for _ in range(2):
        seen |= {await sync_to_async(query_schema)(), await asyncio.to_thread(query_schema)}
    return sorted(seen)


async def look_in(schema):
    with schema_context(schema):
        return await look()


async def look_around():
    return [await look(), *await asyncio.gather(look_in("globex"), look()), await look()]


def switch_before_loop():
    with schema_context("globex"):
        inside = asyncio.run(look())
    return [asyncio.run(look()), inside, [query_schema()], asyncio.run(look())]


def run_loop():
    return asyncio.run(look_around())


def bridge():
    return async_to_sync(look_around)()


@backwave.job("coroutines.shared_thread")
def use_shared_thread():
    def visit():
        with schema_context("globex"):
            query_schema()
        return query_schema()

    with_context = SHARED_THREAD.submit(copy_context().run, visit).result()
    return [with_context, SHARED_THREAD.submit(query_schema).result()]


@backwave.job("coroutines.own_choice")
def use_thread_with_a_tenant():
    with ThreadPoolExecutor(1, initializer=lambda: connection.set_schema("globex")) as thread:
        with_context = thread.submit(copy_context().run, query_schema).result()
        return [with_context, thread.submit(query_schema).result()]


@backwave.job("coroutines.generator")
async def leave_a_generator_early():
    async def visit():
        with schema_context("globex"):
            while True:
                yield await look()

    async with aclosing(visit()) as visits:
        inside = await anext(visits)
    return [inside, await look()]


@backwave.job("coroutines.replica")
async def read_replica():
    async def read_in(schema):
        with schema_context(schema):
            return await read()

    async def read():
        calls = (sync_to_async(query_schema)("replica"), asyncio.to_thread(query_schema, "replica"))
        return sorted({connection.schema_name, *await asyncio.gather(*calls)})

    return [await read(), *await asyncio.gather(read_in("globex"), read()), await read()]


@backwave.job("coroutines.hog", retry=backwave.Retry(max_attempts=1))
async def hold_the_only_thread(other_id):
    """Keep the thread for synchronous calls until the other job has ended, and return its state."""

    def wait_for_other():
        IS_THREAD_HELD.set()
        return backwave.JobHandle(other_id).wait(20).state

    return await sync_to_async(wait_for_other)()


@backwave.job("coroutines.no_thread")
async def end_without_a_thread():
    await asyncio.to_thread(IS_THREAD_HELD.wait, 20)


LOOKING = {
    "async def": backwave.job("coroutines.async")(look_around),
    "asyncio.run": backwave.job("coroutines.run")(run_loop),
    "atomic": backwave.job("coroutines.atomic", atomic=True)(run_loop),
    "async_to_sync": backwave.job("coroutines.bridge")(bridge),
    "switch before the loop": backwave.job("coroutines.switch")(switch_before_loop),
}
