"""The jobs with batches that tests with real processes run."""

import asyncio
import json
import os
import signal
import threading
from contextlib import suppress
from itertools import batched
from pathlib import Path

from django.contrib.auth.models import Group

import backwave_django as backwave
from tests.release.processes.app import ledger

QUICK = backwave.Retry(max_attempts=3, initial=0.01, jitter=0)
#: These items are rejected, make their call hang, kill its process, and make it ignore a stop.
REJECTED, HANGING, FATAL, DEAF = -1, -2, -3, -4


def read_calls(ledger_path: Path) -> list[list[int]]:
    path = ledger_path.with_suffix(".calls")
    return list(map(json.loads, path.read_text().splitlines())) if path.exists() else []


def _begin_call(ids: list[int], ctx: backwave.JobContext) -> None:
    with Path(os.environ[ledger.LEDGER_VARIABLE]).with_suffix(".calls").open("a") as file:
        file.write(f"{ids}\n")
    if REJECTED in ids:
        ctx.fail(REJECTED, backwave.GiveUp("rejected"))
    if FATAL in ids:
        os.kill(os.getpid(), signal.SIGKILL)
    if DEAF in ids:
        threading.Event().wait()


def _run_until_open(ids: list[int], gate: str, ctx: backwave.JobContext) -> None:
    _begin_call(ids, ctx)
    while HANGING in ids or (gate and not Path(gate).exists()):
        threading.Event().wait(0.02)
        ctx.raise_if_cancelled()


@backwave.job("field.index", batch=backwave.Batch(4), retry=QUICK)
def index(ids: list[int], gate: str = "", ctx: backwave.JobContext = backwave.context()) -> None:
    """Run until the gate, if there is one, is open or the call is cancelled."""
    _run_until_open(ids, gate, ctx)


@backwave.job("field.embed", batch=backwave.Batch(1_000), limit=backwave.Limit("embeddings", 4))
def embed(ids: list[int], gate: str, ctx: backwave.JobContext = backwave.context()) -> None:
    """Run until the gate is open, in calls of the largest size."""
    _run_until_open(ids, gate, ctx)


@backwave.job("field.aindex", batch=backwave.Batch(4, wait=600), retry=QUICK)
async def aindex(ids: list[int], ctx: backwave.JobContext = backwave.context()) -> None:
    """Run on the event loop, after a long wait for the batch."""
    await asyncio.sleep(0)
    _begin_call(ids, ctx)


@backwave.job("field.index_apart", batch=backwave.Batch(4), retry=QUICK, own_process=True)
def index_apart(ids: list[int], ctx: backwave.JobContext = backwave.context()) -> None:
    """Run in a process of its own."""
    _begin_call(ids, ctx)


def _send_each(ids: list[int], gate: str, ctx: backwave.JobContext) -> None:
    """Send each item by itself. Until the gate is open, the one that hangs is never sent."""
    for item in ids:
        while item == HANGING and not Path(gate).exists():
            threading.Event().wait(0.02)
            ctx.raise_if_cancelled()
        _begin_call([item], ctx)
        if item != REJECTED:
            ctx.done(item)


@backwave.job("field.push", batch=backwave.Batch(9), retry=QUICK)
def push(ids: list[int], gate: str, ctx: backwave.JobContext = backwave.context()) -> None:
    """Report on each item."""
    _send_each(ids, gate, ctx)


@backwave.job("field.apush", batch=backwave.Batch(9), retry=QUICK)
async def apush(ids: list[int], gate: str, ctx: backwave.JobContext = backwave.context()) -> None:
    """Report on each item, and be stopped by the cancellation of the task."""
    for item in ids:
        while item == HANGING and not await asyncio.to_thread(Path(gate).exists):
            await asyncio.sleep(0.02)
        _send_each([item], gate, ctx)


@backwave.job("field.push_unchecked", batch=backwave.Batch(9), retry=QUICK)
def push_unchecked(
    ids: list[int], gate: str, ctx: backwave.JobContext = backwave.context()
) -> None:
    """Report on each item, but never check for a stop, not even while a request hangs."""
    for item in ids:
        _begin_call([item], ctx)
        while item == HANGING and not Path(gate).exists():
            threading.Event().wait(0.02)
        ctx.done(item)


@backwave.job("field.push_slowly", batch=backwave.Batch(99), limit=backwave.Limit("pushes", 1))
def push_slowly(ids: list[int], gate: str, ctx: backwave.JobContext = backwave.context()) -> None:
    """Never check for a stop, and take a while for each item until the gate is open."""
    for item in ids:
        _begin_call([item], ctx)
        threading.Event().wait(0 if Path(gate).exists() else 0.1)
        ctx.done(item)


@backwave.job("field.push_in_bulk", batch=backwave.Batch(500))
def push_in_bulk(ids: list[int], gate: str, ctx: backwave.JobContext = backwave.context()) -> None:
    """Send ten items in each slow request, and then report on them one by one."""
    for some in batched(ids, 10, strict=False):
        ctx.raise_if_cancelled()
        _begin_call(list(some), ctx)
        threading.Event().wait(0 if Path(gate).exists() else 0.2)
        for item in some[:-1]:
            ctx.done(item)
        ctx.fail(some[-1], backwave.GiveUp("rejected"))


@backwave.job("field.push_once", batch=backwave.Batch(9))
def push_once(ids: list[int], gate: str, ctx: backwave.JobContext = backwave.context()) -> None:
    """Send all items in one request, which ends only after the call is asked to stop."""
    _begin_call(ids, ctx)
    with suppress(backwave.Cancelled):
        while not Path(gate).exists():
            threading.Event().wait(0.02)
            ctx.raise_if_cancelled()
    for item in ids:
        ctx.done(item)


if os.environ.get("FIELD_ATOMIC_BATCH"):

    @backwave.job("field.count", batch=backwave.Batch(4), retry=QUICK, atomic=True)
    def count(ids: list[int], gate: str, ctx: backwave.JobContext = backwave.context()) -> None:
        """Write a row for each item, and commit once the gate is open."""
        Group.objects.bulk_create(Group(name=f"{item} {os.urandom(4).hex()}") for item in ids)
        _run_until_open(ids, gate, ctx)
