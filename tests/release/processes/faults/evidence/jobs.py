"""Ordinary ways to hang. Each job logs a line first, and hangs at one that is marked."""

import asyncio
import ctypes
import logging
import logging.handlers
import multiprocessing
import os
import re
import signal
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from asgiref.sync import async_to_sync, sync_to_async
from django.contrib.auth.models import Group
from django.db import transaction

import backwave_django as backwave
from tests.release.processes.app.jobs import ONCE
from tests.support.waiting import until

logger = logging.getLogger(__name__)


def ask_the_bank():
    logger.warning("calling the bank from %d", os.getpid())
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.recv(1)  # hangs here


async def await_the_bank():
    logger.warning("calling the bank")
    try:
        await asyncio.Event().wait()  # hangs here
    finally:
        await asyncio.sleep(0.3)


def spin_in_c():
    logger.warning("calling the bank")
    backwave.current().wait(0.6)  # The line reaches the pump meanwhile.
    re.match(r"(a+)+$", "a" * 80 + "b")  # hangs here


async def in_task_group():
    async with asyncio.TaskGroup() as group:
        group.create_task(await_the_bank())


async def in_generator():
    async def responses():
        yield await await_the_bank()

    return [each async for each in responses()]


async def behind_semaphore():
    semaphore = asyncio.Semaphore()

    async def take_turn():
        async with semaphore:
            await await_the_bank()

    await asyncio.gather(*(take_turn() for _ in range(1_000)))


async def block_the_loop():
    ask_the_bank()


CALLS = {
    "socket": ask_the_bank,
    "own loop": lambda: asyncio.run(await_the_bank()),
    "async_to_sync": async_to_sync(await_the_bank),
    "C": spin_in_c,
}
AWAITS = {
    "await": await_the_bank,
    "gather": lambda: asyncio.gather(await_the_bank(), asyncio.sleep(0)),
    "wait_for": lambda: asyncio.wait_for(await_the_bank(), 600),
    "task group": in_task_group,
    "semaphore": behind_semaphore,
    "generator": in_generator,
    "sync_to_async": sync_to_async(ask_the_bank),
    "to_thread": lambda: asyncio.to_thread(ask_the_bank),
    "blocking": block_the_loop,
}


@backwave.job("evidence.plain", retry=ONCE)
def plain(way):
    CALLS[way]()


@backwave.job("evidence.isolated", retry=ONCE, own_process=True)
def isolated(way):
    CALLS[way]()


@backwave.job("evidence.on_loop", retry=ONCE)
async def on_loop(way):
    await AWAITS[way]()


@backwave.job("evidence.isolated_async", retry=ONCE, own_process=True)
async def isolated_async(way):
    await AWAITS[way]()


ENDS = {
    "segfault": lambda: ctypes.string_at(0),
    "kill": lambda: os.kill(os.getpid(), signal.SIGKILL),
    "exit": lambda: os._exit(1),
    "C": lambda: re.match(r"(a+)+$", "a" * 80 + "b"),
}


@backwave.job("evidence.convert", retry=ONCE, own_process=True)
def convert(end, good_files=1):
    for _ in range(good_files):
        logger.info("opening good.pdf")
    backwave.current().wait(0.5)
    with ThreadPoolExecutor() as pool:
        pool.submit(logger.info, "opening bad.pdf").result()
    backwave.current().stdout.write("page 1\npage 2...")
    ENDS[end]()


@backwave.job("evidence.print_and_hang", retry=ONCE, own_process=True, timeout=2)
def print_and_hang(is_cooperative):
    ctx = backwave.current()
    ctx.stdout.write("page 1...")
    if is_cooperative:
        ctx.wait(60)
        raise ConnectionError("gave up")
    threading.Event().wait()


@backwave.job("evidence.book", retry=ONCE, atomic=True)
def book():
    Group.objects.create(name="booked")
    backwave.current().wait(13)


@backwave.job("evidence.in_euros", retry=ONCE)
def in_euros(seconds):
    logger.warning("charging 5 €")
    backwave.current().progress(message="€" * 200)
    threading.Event().wait(seconds)  # waits for 5 €


@backwave.job("evidence.book_euros", retry=ONCE, atomic=True)
def book_euros(name, *, returns_sign=False):
    Group.objects.create(name=name)
    logger.warning("charging 5 €")
    return "€" if returns_sign else "EUR"


def run_programs():
    programs = [
        subprocess.Popen(["/bin/sleep", "600"], start_new_session=new) for new in (False, True)
    ]
    logger.warning("calling the bank from %d and %d", *(each.pid for each in programs))
    programs[0].wait()  # hangs here


def wait_politely():
    logger.warning("calling the bank")
    try:
        backwave.current().wait(600)  # hangs here
    finally:
        logger.warning("cleaning up")


@backwave.job("evidence.hard", retry=ONCE, timeout_mode="kill")
def hard(way):
    (CALLS | {"programs": run_programs, "polite": wait_politely})[way]()


@backwave.job("evidence.hard_async", retry=ONCE, timeout_mode="kill")
async def hard_async(way):
    await AWAITS[way]()


@backwave.job("evidence.hard_atomic", retry=ONCE, timeout_mode="kill", atomic=True)
def hard_atomic():
    Group.objects.create(name="booked")
    spin_in_c()


@backwave.job("evidence.hard_atomic_regex", retry=ONCE, timeout_mode="kill", atomic=True)
def hard_atomic_regex():
    ENDS["C"]()


@backwave.job("evidence.slow_callback", retry=ONCE, own_process=True, atomic=True)
def slow_callback(seconds):
    transaction.on_commit(lambda: threading.Event().wait(seconds))
    transaction.on_commit(lambda: Group.objects.create(name="called back"))


def _mail_at_gate(gate):
    Group.objects.create(name="began")
    until(Path(gate).exists, seconds=600)
    Group.objects.create(name="called back")


@backwave.job("evidence.gated_callback", atomic=True)
def gated_callback(gate):
    transaction.on_commit(lambda: _mail_at_gate(gate))


@backwave.job("evidence.crashing_callback", retry=ONCE, own_process=True, atomic=True)
def crashing_callback():
    transaction.on_commit(lambda: os._exit(7))


@backwave.job("evidence.terminate_forks", retry=ONCE)
def terminate_forks():
    for _ in range(20):
        fork = multiprocessing.get_context("fork").Process(target=signal.pause)
        fork.start()
        fork.terminate()
        fork.join(20)
        assert fork.exitcode == -signal.SIGTERM
    assert signal.SIGTERM not in signal.pthread_sigmask(signal.SIG_BLOCK, ())


def log_to_queue(queue):
    logging.root.handlers = [logging.handlers.QueueHandler(queue)]
    logging.root.setLevel(logging.INFO)
    logger.info("from a fork")


@backwave.job("evidence.collect_records", retry=ONCE, own_process=True)
def collect_records():
    context = multiprocessing.get_context("fork")
    queue = context.Queue()
    context.Process(target=log_to_queue, args=[queue]).start()
    logger.addHandler(handler := logging.handlers.BufferingHandler(10))
    with ThreadPoolExecutor() as pool:
        pool.submit(lambda: logger.handle(queue.get()))
    return [record.getMessage() for record in handler.buffer]


@backwave.job("evidence.fork_while_drawing", retry=ONCE, own_process=True)
def fork_while_drawing():
    ctx = backwave.current()
    is_drawing, has_forked = threading.Event(), threading.Event()

    def hold_up_the_bar(record):
        if record.msg == "2%":
            is_drawing.set()
            has_forked.wait()
        return True

    def log_and_print():
        logger.warning("from a fork")
        print("from a fork", file=ctx.stdout, flush=True)

    logging.getLogger("backwave.stored_logs").addFilter(hold_up_the_bar)
    ctx.stdout.write("\r1%")
    with ThreadPoolExecutor() as pool:
        pool.submit(ctx.stdout.write, "\r2%")
        is_drawing.wait()
        fork = multiprocessing.get_context("fork").Process(target=log_and_print)
        fork.start()
        has_forked.set()
    fork.join(20)
    return fork.exitcode


@backwave.job("evidence.log_slowly", retry=ONCE, own_process=True)
def log_slowly():
    for number in range(1_000):
        logger.info("row %d", number)
        if number >= 600:
            backwave.current().wait(0.3)
