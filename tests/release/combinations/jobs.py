"""Each job function, as each kind of job.

A function has worked if it has created the group named ``cell`` exactly once.
"""

import asyncio
import os
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial

from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.contrib.contenttypes.models import ContentType
from django.core.cache import cache as django_cache
from django.core.mail import send_mail
from django.core.mail.backends.base import BaseEmailBackend
from django.db import transaction
from django.dispatch import Signal
from django.tasks import task
from django.utils.translation import get_language

import backwave_django as backwave

happened = Signal()
ONCE = backwave.Retry(max_attempts=1)


@backwave.job("combinations.follow_up", retry=ONCE)
def follow_up(cell):
    orm(cell)


@backwave.job("combinations.answer", retry=ONCE)
def answer(job_id, cell):
    backwave.JobHandle(job_id).send("answer", cell)


def orm(cell):
    with transaction.atomic():
        Group.objects.create(name=cell)


def on_commit(cell):
    with transaction.atomic():
        transaction.on_commit(partial(follow_up.enqueue, cell))


def threads(cell):
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(ContentType.objects.exists).result()
    orm(cell)


def subprocesses(cell):
    orm(subprocess.check_output(["/bin/echo", cell], text=True).strip())


@cache
def _client():
    return socket.create_connection(("127.0.0.1", os.environ["ECHO_PORT"])).makefile("rw")


_client_lock = threading.Lock()


def shared_client(cell):
    with _client_lock:
        print(cell, file=_client(), flush=True)
        answer = _client().readline()
    orm(answer.strip())


_streams, _streams_lock = [], asyncio.Lock()


async def async_shared_client(cell):
    async with _streams_lock:
        if not _streams:
            _streams.extend(await asyncio.open_connection("127.0.0.1", os.environ["ECHO_PORT"]))
        reader, writer = _streams
        writer.write(f"{cell}\n".encode())
        answer = await reader.readline()
    await Group.objects.acreate(name=answer.decode().strip())


def signals(cell):
    happened.send(None, cell=cell)


def caching(cell):
    django_cache.set(cell, cell)
    orm(django_cache.get(cell))


def chunks(cell):
    letters = []
    for half in (cell[:5], cell[5:]):
        for chunk in backwave.current().chunks(half, size=9):
            with chunk as rows:
                letters += rows
    orm("".join(letters))


def waits(cell):
    ctx = backwave.current()
    ctx.snooze("pause", 0)
    ctx.gather("parts", [answer.s(ctx.job_id, cell)])
    orm(ctx.wait_for("answer", timeout=60))


async def async_waits(cell):
    ctx = backwave.current()
    await ctx.asnooze("pause", 0)
    await ctx.agather("parts", [answer.s(ctx.job_id, cell)])
    await Group.objects.acreate(name=await ctx.await_for("answer", timeout=60))


def carried(cell):
    orm(cell if get_language() == "de" else "another language")


def mails(cell):
    send_mail(cell, "", None, ["ada@example.com"])


class MailsAsGroups(BaseEmailBackend):
    def send_messages(self, messages):
        return len([orm(each.subject) for each in messages])


def operates(cell):
    running = backwave.find_jobs(state="leased", type=cell.rpartition(".")[0])
    assert backwave.JobHandle(backwave.current().job_id) in running
    backwave.QueueHandle("other").set_limit(3, actor=cell)
    orm(cell)


def secrets(cell):
    assert cell not in backwave.current().leased.payload
    orm(cell)


FUNCTIONS = (orm, on_commit, threads, subprocesses, shared_client, signals, caching, chunks)
FUNCTIONS += (carried, mails, operates, secrets, waits)
OPTIONS = {secrets: {"secret": ["cell"]}}
#: The functions that have an async variant. Async jobs call the others with ``sync_to_async``.
ASYNC_FUNCTIONS = {shared_client: async_shared_client, waits: async_waits}


def as_function(name, function, **options):
    return backwave.job(name, retry=ONCE, **options)(lambda cell: function(cell))  # noqa: PLW0108


def as_class(name, function, **options):
    class Job:
        def run(self, cell):
            function(cell)

    return backwave.job(name, retry=ONCE, **options)(Job)


def as_async(name, function, **options):
    async def run(cell):
        await ASYNC_FUNCTIONS.get(function, sync_to_async(function))(cell)

    return backwave.job(name, retry=ONCE, **options)(run)


def as_task(name, function, **options):
    def run(cell):
        function(cell)

    run.__name__ = run.__qualname__ = name.replace(".", "_")
    return task(backwave.job_options(name, retry=ONCE, **options)(run))


KINDS = {
    "function": as_function,
    "class": as_class,
    "async": as_async,
    "atomic": partial(as_function, atomic=True),
    "own_process": partial(as_function, own_process=True),
    "task": as_task,
    "in_line": lambda name, body, **options: as_function(
        name, body, unique=name, if_duplicate="wait", **options
    ),
    "debounced": partial(as_function, unique=lambda cell: cell, debounce=0.001),
}

JOB_TYPES = {
    f"{kind}.{body.__name__}": declare(f"{kind}.{body.__name__}", body, **OPTIONS.get(body, {}))
    for kind, declare in KINDS.items()
    for body in FUNCTIONS
    if kind != os.environ.get("WITHOUT_KIND")
}
