"""Jobs that a developer would debug."""

import asyncio
import subprocess
import threading
from pathlib import Path

from django.contrib.auth.models import Group
from django.tasks import task

import backwave_django as backwave
from tests.support.waiting import until

ONCE = backwave.Retry(max_attempts=1)


@backwave.job("buggy.stop", retry=ONCE)
def stop(word: str) -> str:
    breakpoint()
    return word


@backwave.job("buggy.isolated", retry=ONCE, own_process=True, timeout=0.01)
def isolated(word: str) -> None:
    raise ValueError(f"\x1b[2J{word}")


@backwave.job("buggy.atomic", retry=ONCE, atomic=True)
def atomic(word: str) -> None:
    Group.objects.create(name=word)
    raise ValueError(word)


@backwave.job("buggy.on_loop", retry=ONCE)
async def on_loop(word: str) -> None:
    await asyncio.sleep(0)
    raise ValueError(word)


@backwave.job("buggy.in_group", retry=ONCE)
async def in_group(text: str) -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(on_loop(text))


@task()
def django_task(word: str) -> None:
    raise ValueError(word)


@backwave.job("buggy.signal")
def signal(name: str, ctx: backwave.JobContext = backwave.context()) -> None:
    if name == "wait":
        ctx.wait_for("approval", timeout=3600)
    raise {
        "snooze": backwave.Snooze(3600),
        "retry": backwave.RetryAfter(3600),
        "give up": backwave.GiveUp("no"),
    }[name]


@backwave.job("buggy.convert")
def convert(pid_file: str) -> None:
    """The first time, start a program and ignore all requests to stop."""
    if not Path(pid_file).exists():
        Path(pid_file).write_text(str(subprocess.Popen(["/bin/sleep", "600"]).pid))
        threading.Event().wait()


@backwave.job("buggy.convert_atomically", atomic=True)
def convert_atomically(pid_file: str) -> None:
    convert(pid_file)


@backwave.job("buggy.nap")
async def nap() -> None:
    await asyncio.sleep(600)


@backwave.job("buggy.pay", at_most_once=True)
def pay(gate: str, ctx: backwave.JobContext = backwave.context()) -> None:
    until(Path(gate).exists)
    ctx.raise_if_cancelled()


@backwave.job("buggy.read_input")
def read_input():
    subprocess.run(["/bin/cat"], check=True)
