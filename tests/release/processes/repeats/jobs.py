"""Each job is meant to have one effect: a row with its name."""

import os
from pathlib import Path

from asgiref.sync import sync_to_async
from django.db import transaction

import backwave_django as backwave
from backwave_django.jobs.ids import new_id
from testproject.shop.models import Product
from tests.release.processes.app.ledger import kill_worker

CONTEXT = backwave.context()
#: How many effects each job type has if its worker dies just before recording its success.
EFFECTS = {}


def die_after_first_success(handler):
    def middleware(ctx):
        result = handler(ctx)
        marker = Path(os.environ["KILL_MARKERS"], f"killed-{ctx.job_id}")
        if not marker.exists():
            marker.touch()
            kill_worker()
        return result

    return middleware


def declare(*, effects, **options):
    def decorate(function):
        EFFECTS[f"repeats.{function.__name__}"] = effects
        return backwave.job(f"repeats.{function.__name__}", **options)(function)

    return decorate


def act(name, key=None):
    Product.objects.get_or_create(sku=str(key or new_id())[-12:], name=name, unit_price=1)


@backwave.job("repeats.child")
def child(name, ctx=CONTEXT):
    act(name, key=ctx.job_id)


@declare(effects=1)
def remembered(name, ctx=CONTEXT):
    ctx.remember("act", act, name)


@declare(effects=1)
async def remembered_async(name, ctx=CONTEXT):
    await ctx.aremember("act", sync_to_async(act), name)


@declare(effects=1, atomic=True)
def atomic(name):
    act(name)


@declare(effects=1, atomic=True)
def atomic_with_callback(name):
    transaction.on_commit(lambda: act(name))


@declare(effects=1, at_most_once=True)
def at_most_once(name):
    act(name)


@declare(effects=1)
def in_chunk(name, ctx=CONTEXT):
    for chunk in ctx.chunks([1]):
        with chunk:
            act(name)


@declare(effects=1)
def unique_child(name):
    child.options(unique=name, if_duplicate="allow_after_failure").enqueue(name)


@declare(effects=1)
def gathered(name, ctx=CONTEXT):
    ctx.gather("parts", [child.s(name)], raises=True)


@declare(effects=2)
def plain(name):
    act(name)


@declare(effects=2)
async def plain_async(name):
    await sync_to_async(act)(name)


@declare(
    effects=2,
    retry=backwave.Retry(max_attempts=1),
    unique="repeats",
    if_duplicate="allow_after_failure",
)
def first_attempt_only(name, ctx=CONTEXT):
    if ctx.attempt == 1:
        act(name)


@declare(effects=2)
def own_transaction(name):
    with transaction.atomic():
        transaction.on_commit(lambda: act(name))


@declare(effects=2)
def guarded_by_tag(name, ctx=CONTEXT):
    if "done" not in ctx.tags:
        act(name)
        ctx.add_tags(done=True)


@declare(effects=2)
def keyed_by_lease(name, ctx=CONTEXT):
    act(name, key=ctx.lease_token)


@declare(effects=2)
def after_wait(name, ctx=CONTEXT):
    ctx.snooze("rest", 0)
    act(name)


@declare(effects=2)
def plain_child(name):
    child.enqueue(name)
