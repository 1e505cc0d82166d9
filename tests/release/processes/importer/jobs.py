"""Jobs in a module that opens resources on import. ``ON_IMPORT`` names what else it opens."""

import multiprocessing
import os
import socket
import subprocess
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from pathlib import Path

import numpy.random
from asgiref.sync import async_to_sync, sync_to_async
from django.db import connection

import backwave_django as backwave

ONCE = backwave.Retry(max_attempts=1)
IMPORTED_BY = os.getpid()
HELD = []

if "ON_IMPORT" in os.environ:
    with warnings.catch_warnings(action="ignore"), connection.cursor() as cursor:
        cursor.execute("SELECT 1")
    if os.environ["ON_IMPORT"] == "thread":
        threading.Thread(target=threading.Event().wait, name="poller", daemon=True).start()
    elif os.environ["ON_IMPORT"] == "socket":
        HELD += socket.socketpair()


@backwave.job("importer.ask", own_process=True, retry=ONCE)
def ask(number: int) -> dict[str, object]:
    answers = set()
    for _ in range(200):
        with connection.cursor() as cursor:
            cursor.execute("SELECT %s", [number])
            answers.add(cursor.fetchone()[0])
    return {
        "answers": sorted(answers),
        "random": numpy.random.random(),
        "is_fork": os.getpid() != IMPORTED_BY,
    }


@backwave.job("importer.sleep", own_process=True, retry=ONCE)
def sleep(path: str, ending: str) -> None:
    program = subprocess.Popen(["/bin/sleep", "600"])
    Path(path).write_text(f"{program.pid} {os.getppid()}")
    if ending == "crash":
        os._exit(7)
    if ending != "return":
        program.wait()


def leave_pool() -> None:
    context = multiprocessing.get_context("fork")
    busy = context.Event()
    with warnings.catch_warnings(action="ignore"), context.Pool(1, HELD.append, [busy]) as pool:
        pool.apply_async(_stay_busy)
        busy.wait()


def _stay_busy() -> None:
    HELD[-1].set()
    threading.Event().wait(600)


pool_in_pump = backwave.job("importer.pool", retry=ONCE)(leave_pool)
pool_apart = backwave.job("importer.pool_apart", own_process=True, retry=ONCE)(leave_pool)


@backwave.job("importer.greedy", own_process=True, memory_limit=50 * 2**20, retry=ONCE)
def greedy() -> int:
    return len(bytes(1) * 500 * 2**20)


@backwave.job("importer.late_threads", retry=ONCE)
def late_threads(started: str) -> int:
    Path(started).touch()
    while not backwave.current().stopping:
        threading.Event().wait(0.05)
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(int, "1").result() + async_to_sync(sync_to_async(int))("1")


@backwave.job("importer.lazy", retry=ONCE)
def lazy() -> int:
    return import_module("lazily").VERSION
