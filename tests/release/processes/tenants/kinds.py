"""Each kind of job, and each way for one job to cause another, with only ``CARRY`` set.

Each job writes a group that is named after its kind, so its schema shows where it has run.
"""

import asyncio

from asgiref.sync import async_to_sync, sync_to_async
from django.contrib.auth.models import Group
from django.core.mail import send_mail
from django.core.mail.backends.base import BaseEmailBackend
from django.db import transaction
from django.tasks import task

import backwave_django as backwave

AT_ONCE = backwave.Retry(max_attempts=2, initial=0, maximum=0, jitter=0)


def write(kind):
    Group.objects.create(name=kind)


async def awrite(kind):
    await Group.objects.acreate(name=kind)


plain = backwave.job("kinds.plain")(write)


def run_loop(kind):
    asyncio.run(awrite(kind))


def enqueue_from_loop(kind):
    asyncio.run(plain.aenqueue(kind))


def bridge(kind):
    async_to_sync(awrite)(kind)


def after_commit(kind):
    transaction.on_commit(lambda: write(kind))


def retried(kind, ctx=backwave.context()):
    if ctx.attempt == 1:
        raise ValueError
    write(kind)


def resumed(kind, ctx=backwave.context()):
    ctx.snooze("rest", 0)
    ctx.remember("write", write, kind)


async def async_step(kind, ctx=backwave.context()):
    await ctx.aremember("write", sync_to_async(write), kind)


def chunked(kind, ctx=backwave.context()):
    for chunk in ctx.chunks([kind], size=1):
        with chunk as (name,):
            write(name)


def gathering(kind, ctx=backwave.context()):
    ctx.gather("parts", [plain.s(kind)])


def mailing(kind):
    send_mail(kind, "Hello.", "shop@example.com", ["ada@example.com"])


class WritingEmailBackend(BaseEmailBackend):
    def send_messages(self, email_messages):
        for message in email_messages:
            write(message.subject)
        return len(email_messages)


class JobClass:
    def run(self, kind):
        write(kind)


@task
def sync_task(kind):
    write(kind)


@task
async def async_task(kind):
    await awrite(kind)


@backwave.job("kinds.observed")
def observed(_kind):
    pass


@backwave.on_outcome("succeeded", jobs=observed)
def after_success(event):
    write("observer")


def in_workflow(kind):
    with backwave.workflow("kinds") as flow:
        flow.add(plain, kind, after=[flow.add(idle)])


idle = backwave.job("kinds.idle")(lambda: None)
_DECLARATIONS = {
    "atomic": (write, {"atomic": True}),
    "at most once": (write, {"at_most_once": True}),
    "own process": (write, {"own_process": True}),
    "kill": (write, {"timeout": 60, "timeout_mode": "kill"}),
    "raise": (write, {"timeout": 60, "timeout_mode": "raise"}),
    "class": (JobClass, {}),
    "async": (awrite, {}),
    "async in own process": (awrite, {"own_process": True}),
    "asyncio.run": (run_loop, {}),
    "atomic asyncio.run": (run_loop, {"atomic": True}),
    "asyncio.run in own process": (run_loop, {"own_process": True}),
    "child of asyncio.run": (enqueue_from_loop, {}),
    "async_to_sync": (bridge, {}),
    "on_commit": (after_commit, {"atomic": True}),
    "retry": (retried, {"retry": AT_ONCE}),
    "step": (resumed, {}),
    "async step": (async_step, {}),
    "chunk": (chunked, {}),
    "part": (gathering, {}),
    "mail": (mailing, {}),
}
#: For each kind, the function that enqueues it. It takes the kind's name.
ENQUEUE_BY_KIND = {
    "plain": plain.enqueue,
    "many": lambda kind: plain.enqueue_many([(kind,)]),
    "task": sync_task.enqueue,
    "async task": async_task.enqueue,
    "observer": observed.enqueue,
    "workflow": in_workflow,
    **{
        kind: backwave.job(f"kinds.{number}", **options)(code).enqueue
        for number, (kind, (code, options)) in enumerate(_DECLARATIONS.items())
    },
}
