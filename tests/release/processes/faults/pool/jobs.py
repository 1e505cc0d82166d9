"""Jobs that show in which process they run, and what they find there."""

import ctypes
import logging
import multiprocessing
import os
import re
import resource
import signal
import subprocess
import sys
import threading
from concurrent.futures import ProcessPoolExecutor
from contextvars import copy_context
from pathlib import Path

from django.db import connection
from django.utils import translation

import backwave_django as backwave
from tests.release.processes.app import ledger
from tests.release.processes.app.jobs import ONCE, QUICK
from tests.release.processes.faults.pausing import sleep_for

logger = logging.getLogger(__name__)
STATE = []
next_job_runs, leftover_has_reported = threading.Event(), threading.Event()


def wait_for(path):
    while not Path(path).exists():
        sleep_for(0.02)


if folder := os.environ.get("POOL_SLOW_IMPORT"):
    # The thread rules out forks. Each process then waits until the test lets it finish its import.
    threading.Thread(target=threading.Event().wait).start()
    if "--attempt-of" in sys.argv:
        Path(folder, f"{os.getpid()}.importing").touch()
        wait_for(Path(folder, f"{os.getpid()}.go"))

if "POOL_EXECUTOR" in os.environ:
    executor = ProcessPoolExecutor(1, mp_context=multiprocessing.get_context("spawn"))


def register_services(registry):
    is_in_pool = "--forkserver-of" in sys.argv
    if is_in_pool and Path(os.environ["POOL_FOLDER"], "broken").exists():
        raise ConnectionError
    closed = Path(os.environ["POOL_FOLDER"], f"{os.getpid()}.closed")
    STATE.append("set up")
    if "POOL_WORKER_HAS_SENTRY" in os.environ and not is_in_pool:
        import sentry_sdk  # noqa: PLC0415 - as in a wsgi.py

        sentry_sdk.init(dsn="", default_integrations=False)

    def close():
        sleep_for(float(os.environ.get("POOL_CLOSE_SECONDS", "0.2")) if is_in_pool else 0)
        closed.touch()

    registry.register_value(int, 1, on_registry_close=close)


@backwave.job("pool.state_apart", own_process=True)
def state_apart():
    return STATE


@backwave.job("pool.pid", retry=ONCE)
def pid(gate=__file__):
    assert threading.current_thread() is threading.main_thread()
    ledger.write(backwave.current(), "start")
    wait_for(gate)
    return os.getpid()


@backwave.job("pool.once", at_most_once=True)
def once():
    return pid()


@backwave.job("pool.hard", timeout_mode="kill", timeout=60)
def hard():
    return pid()


@backwave.job("pool.apart", own_process=True)
def apart():
    return pid()


@backwave.job("pool.limited", timeout_mode="kill", timeout=60, memory_limit=2**28)
def limited():
    return pid()


@backwave.job("pool.on_loop")
async def on_loop():
    return os.getpid()


@backwave.job("pool.hard_async", timeout_mode="kill", timeout=60)
async def hard_async():
    return os.getpid()


@backwave.job("pool.end", retry=ONCE)
def end(how):
    ctx = backwave.current()
    STATE.append(how)
    sys.stdout.write(f"<{how}>")
    signal.alarm(600)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    translation.activate("de")
    logger.warning("ending with %s", how)
    if how == "raise":
        raise ValueError
    if how == "snooze":
        raise backwave.Snooze(3600)
    if how == "wait":
        ctx.snooze("pause", 3600)


@backwave.job("pool.look_around", retry=ONCE)
def look_around():
    logger.warning("looking around")
    signal.raise_signal(signal.SIGTERM)  # Some platforms signal every process at a deploy.
    return [STATE, signal.alarm(0), translation.get_language()]


@backwave.job("pool.session", retry=ONCE)
def session(gate=__file__):
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT pg_backend_pid(), current_setting('statement_timeout'), count(*)"
            " FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()"
        )
        found = list(cursor.fetchone())
        cursor.execute("SET statement_timeout = 54321")
        cursor.execute("SELECT pg_advisory_lock(pg_backend_pid())")
    return [pid(gate), *found]


@backwave.job("pool.hang", retry=ONCE)
def hang(*, listens=False):
    ctx = backwave.current()
    program = subprocess.Popen(["/bin/sleep", "600"])
    logger.warning("hanging in %d with %d", os.getpid(), program.pid)
    if listens:
        ctx.wait(600)
    else:
        re.match(r"(a+)+$", "a" * 80 + "b")


@backwave.job("pool.hang_with_core_dumps", retry=ONCE)
def hang_with_core_dumps(folder):
    os.chdir(folder)
    resource.setrlimit(resource.RLIMIT_CORE, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
    hang()


@backwave.job("pool.echo_through_executor", retry=ONCE, timeout=30)
def echo_through_executor(numbers, gate):
    pid(gate)
    return [executor.submit(int, number).result() for number in numbers]


@backwave.job("pool.convert", retry=QUICK)
def convert(name, pages=1):
    for _ in range(pages):
        logger.info("opening %s", name)
    if name == "bad.pdf" and backwave.current().attempt == 1:
        ctypes.string_at(0)
    return os.getpid()


@backwave.job("pool.leave_thread", retry=ONCE)
def leave_thread():
    ctx, context = backwave.current(), copy_context()

    def report_late():
        next_job_runs.wait()
        ctx.progress(7, 7, "late")
        print("late", end="", file=ctx.stdout, flush=True)
        context.run(logger.warning, "late, in the job's context")
        logger.warning("late")
        leftover_has_reported.set()

    threading.Thread(target=report_late).start()


@backwave.job("pool.crash_beside_thread", retry=ONCE)
def crash_beside_thread():
    logger.warning("my own line")
    next_job_runs.set()
    leftover_has_reported.wait()
    sleep_for(0.5)  # Progress is sent every 0.2 s.
    os._exit(1)


@backwave.job("pool.cancel_itself", retry=ONCE)
def cancel_itself(seconds):
    backwave.JobHandle(backwave.current().job_id).cancel(actor="test")
    sleep_for(seconds)


@backwave.job("pool.listen", retry=ONCE)
def listen():
    ctx = backwave.current()
    ctx.wait(0.3)
    return ctx.cancelled
