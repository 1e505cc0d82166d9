"""The studio's jobs, and its tasks for Django's framework."""

import asyncio
import os
import threading
from datetime import timedelta

from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.core.cache import cache
from django.db import transaction
from django.tasks import task
from django.urls import reverse

import backwave_django as backwave
from tests.release.processes.studio import state

TWICE = backwave.Retry(max_attempts=2, initial=timedelta(0))
ONCE = backwave.Retry(max_attempts=1)


def look():
    snapshot = state.read()
    state.change_carelessly()
    return snapshot


look_sync = backwave.job("look_sync")(look)
look_apart = backwave.job("look_apart", own_process=True)(look)


@task
def look_task():
    return look()


@backwave.job("look_async")
async def look_async():
    snapshot = await sync_to_async(state.read)()
    assert snapshot["url"] == reverse("orders")
    state.change_carelessly()
    return snapshot


@backwave.job("use_cache")
async def use_cache(jobs: int):
    """Use the cache, and keep running until all other jobs have used it."""
    await sync_to_async(cache.incr)("arrived")
    while await cache.aget("arrived") < jobs:
        await asyncio.sleep(0.2)


def count_and_fail():
    Group.objects.count()
    raise ConnectionError("the bank does not answer")


charge = backwave.job("charge", retry=TWICE)(count_and_fail)
charge_apart = backwave.job("charge_apart", retry=TWICE, own_process=True)(count_and_fail)


@task
@backwave.job_options(retry=TWICE)
def charge_task():
    count_and_fail()


@task
@backwave.job_options(retry=ONCE, timeout=0.2, timeout_mode="raise")
def late_task():
    while True:
        threading.Event().wait(0.01)


@backwave.job("crash_apart", retry=TWICE, own_process=True)
def crash_apart():
    os._exit(7)


@backwave.job("hang_apart", retry=ONCE, own_process=True, timeout=0.2)
def hang_apart():
    threading.Event().wait()


@backwave.job("grow_apart", retry=ONCE, own_process=True, memory_limit=30_000_000)
def grow_apart():
    kept = []
    while True:
        kept.append(bytearray(100_000))


@backwave.job("crash_once", at_most_once=True)
def crash_once():
    os._exit(7)


@backwave.job("crash_after_commit", own_process=True, atomic=True)
def crash_after_commit():
    transaction.on_commit(lambda: os._exit(7))
