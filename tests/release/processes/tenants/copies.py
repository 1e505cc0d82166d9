"""Jobs that use copies of a context, and report which tenant they see."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from contextvars import copy_context
from queue import Queue

from asgiref.sync import async_to_sync, sync_to_async
from django.db import connection
from django_tenants.utils import schema_context

import backwave_django as backwave
from tests.release.processes.tenants.coroutines import look, query_schema
from tests.support.waiting import PATIENCE_SECONDS

job = backwave.job(retry=backwave.Retry(max_attempts=1))

#: It keeps the context of the job that first uses it.
RUNNER = asyncio.Runner()
HAS_FIRST_RUN, HAS_SECOND_RUN = threading.Event(), threading.Event()
LEFT_THREAD = ThreadPoolExecutor(2)
HAS_NEXT_JOB_BEGUN = threading.Event()
SEEN_BY_LEFT_THREADS = Queue()


def try_query():
    try:
        return query_schema()
    except backwave.UsageError:
        return "refused"


async def look_without_threads():
    return [connection.schema_name, await sync_to_async(query_schema)()]


@job
def use_runner():
    seen = RUNNER.run(look_without_threads())
    return [*seen, query_schema(), RUNNER.run(asyncio.to_thread(try_query))]


@job
def use_runner_first():
    RUNNER.run(look_without_threads())
    HAS_FIRST_RUN.set()
    assert HAS_SECOND_RUN.wait(PATIENCE_SECONDS)
    return query_schema()


@job
def use_runner_second():
    assert HAS_FIRST_RUN.wait(PATIENCE_SECONDS)
    try:
        return [*RUNNER.run(look_without_threads()), query_schema()]
    finally:
        HAS_SECOND_RUN.set()


@job
def leave_threads():
    have_begun = threading.Barrier(3, timeout=PATIENCE_SECONDS)

    def outlive_job(name, block):
        with schema_context("globex"):
            query_schema()
        with block:
            have_begun.wait()
            HAS_NEXT_JOB_BEGUN.wait(PATIENCE_SECONDS)
            seen = [try_query()]
            for schema in ("globex", "public"):
                with schema_context(schema):
                    seen.append(try_query())
            SEEN_BY_LEFT_THREADS.put((name, [*seen, try_query()]))

    LEFT_THREAD.submit(copy_context().run, outlive_job, "inherited", nullcontext())
    LEFT_THREAD.submit(copy_context().run, outlive_job, "entered", schema_context("acme"))
    have_begun.wait()


@job
def ask_left_threads():
    HAS_NEXT_JOB_BEGUN.set()
    return dict(SEEN_BY_LEFT_THREADS.get(timeout=PATIENCE_SECONDS) for _ in range(2))


def switch_in_copy():
    copy_context().run(lambda: connection.set_schema("globex"))


def then_query():
    switch_in_copy()
    return [query_schema(), *asyncio.run(look())]


def then_loop():
    switch_in_copy()
    return [*asyncio.run(look_without_threads()), query_schema()]


def then_bridge():
    switch_in_copy()
    return [async_to_sync(sync_to_async(query_schema))(), query_schema()]


def in_older_copy():
    older = copy_context()
    with schema_context("acme"):
        query_schema()
    older.run(lambda: connection.set_schema("globex"))
    return [query_schema()]


def in_bridged_call():
    async_to_sync(sync_to_async(lambda: connection.set_schema("globex")))()
    return [query_schema()]


def after_bridged_call():
    async_to_sync(sync_to_async(lambda: connection.set_schema("acme")))()
    query_schema()
    return then_query()


async def switch_beside_others():
    has_switched = asyncio.Event()

    async def switch():
        await sync_to_async(lambda: connection.set_schema("globex"))()
        has_switched.set()
        return await look()

    async def stay():
        await has_switched.wait()
        return await look()

    return await asyncio.gather(switch(), stay())


def beside_thread():
    with ThreadPoolExecutor(1) as thread:
        earlier = copy_context()
        switch_in_copy()
        return [[query_schema()], [thread.submit(earlier.run, query_schema).result()]]


def in_tasks():
    with asyncio.Runner() as runner:
        tasks = []
        for schema in ("globex", "acme"):
            with schema_context(schema):
                tasks.append(runner.get_loop().create_task(look()))
        return runner.get_loop().run_until_complete(asyncio.gather(*tasks))


LASTING = (then_query, then_loop, then_bridge, in_older_copy, in_bridged_call, after_bridged_call)
SEPARATE = (
    beside_thread,
    in_tasks,
    lambda: asyncio.run(switch_beside_others()),
    async_to_sync(switch_beside_others),
)


@job
def switch_for_good(index):
    return sorted(set(LASTING[index]()))


@job
def switch_one_of_two(index):
    return SEPARATE[index]()
