"""The jobs that tests with real processes run."""

import asyncio
import ctypes
import logging
import os
import re
import signal
import subprocess
import threading
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from typing import Any

from django.contrib.auth.models import Group
from django.db import connection, transaction

import backwave_django as backwave
from tests.release.processes.app import batch_jobs, ledger  # noqa: F401 - declares its jobs

QUICK = backwave.Retry(max_attempts=5, initial=timedelta(0), maximum=timedelta(0), jitter=0)
ONCE = backwave.Retry(max_attempts=1)
#: This event is never set. Job functions that never end wait on it.
_NEVER = threading.Event()


@backwave.job("field.noop")
def noop(ctx: backwave.JobContext = backwave.context()) -> None:
    """Write one line to the ledger, and do nothing else."""
    ledger.write(ctx, "start")


@backwave.job("field.sleep", retry=QUICK)
def sleep(seconds: float, ctx: backwave.JobContext = backwave.context()) -> int:
    """Ignore all signals for a while."""
    ledger.write(ctx, "start")
    _NEVER.wait(seconds)
    ledger.write(ctx, "finish")
    return ledger.pump_pid()


@backwave.job("field.until", retry=QUICK)
def until(path: str, ctx: backwave.JobContext = backwave.context()) -> int:
    """Run until the file exists, ignoring stop requests. Record the first such request."""
    ledger.write(ctx, "start")
    was_asked_to_stop = False
    while not Path(path).exists():
        _NEVER.wait(0.02)
        if ctx.stopping and not was_asked_to_stop:
            was_asked_to_stop = True
            ledger.write(ctx, "asked")
    ledger.write(ctx, "finish")
    return ledger.pump_pid()


@backwave.job("field.await_file", retry=QUICK)
async def await_file(path: str, ctx: backwave.JobContext = backwave.context()) -> None:
    """Wait for a file on the event loop."""
    ledger.write(ctx, "start")
    while not Path(path).exists():
        await asyncio.sleep(0.05)
    ledger.write(ctx, "finish")


@backwave.job("field.await_two_kills", retry=QUICK)
async def await_two_kills(seconds: float, ctx: backwave.JobContext = backwave.context()) -> None:
    """Wait on the event loop: forever in the first two runs, and for ``seconds`` in later ones."""
    ledger.write(ctx, "start")
    if ctx.lease_token <= 2:
        await asyncio.Event().wait()
    await asyncio.sleep(seconds)


@backwave.job("field.hold_memory", retry=QUICK)
def hold_memory(megabytes: int, ctx: backwave.JobContext = backwave.context()) -> None:
    """Fill memory, and keep it."""
    ledger.write(ctx, "start")
    _NEVER.wait(0.1)
    _held = b"x" * (megabytes * 2**20)
    _NEVER.wait()


@backwave.job("field.stubborn", retry=QUICK)
def stubborn(ctx: backwave.JobContext = backwave.context()) -> None:
    """Record the stop request, then hang. The second attempt finishes."""
    ledger.write(ctx, "start")
    if ctx.lease_token == 1:
        while not ctx.stopping:
            _NEVER.wait(0.02)
        ledger.write(ctx, "asked")
        _NEVER.wait()
    ledger.write(ctx, "finish")


@backwave.job("field.import_rows", retry=QUICK)
def import_rows(
    count: int, size: int, gate: str, *, saves: bool, ctx: backwave.JobContext = backwave.context()
) -> None:
    """Make a paid call, then write numbers in chunks to a table that allows duplicates.

    Without ``saves``, it uses plain transactions instead of checkpoints.
    """
    if not saves:
        for begin in range(0, count, size):
            with transaction.atomic():
                _import_numbers(range(begin, min(begin + size, count)), gate)
        return
    ctx.remember("charge", ledger.write, ctx, "charged")
    for chunk in ctx.chunks(range(count), size=size):
        with chunk as numbers:
            _import_numbers(numbers, gate)


def _import_numbers(numbers: Iterable[int], gate: str) -> None:
    """Write rows. Until the gate opens, spend most of the time in their transaction."""
    with connection.cursor() as cursor:
        cursor.executemany("INSERT INTO imported (number) VALUES (%s)", [(n,) for n in numbers])
    if not Path(gate).exists():
        _NEVER.wait(0.1)


@backwave.job("field.fail", retry=ONCE)
def fail() -> None:
    """Fail on the only attempt."""
    raise ValueError("as it should")


@backwave.job("field.child_signals", retry=ONCE)
def child_signals() -> dict[str, object]:
    """Return how a job function's child processes handle and block signals."""
    child = subprocess.Popen(["sleep", "60"])  # noqa: S607 - found on PATH
    child.terminate()
    code = child.wait(5)
    result = subprocess.run(
        ["grep", "SigBlk", "/proc/self/status"],  # noqa: S607 - found on PATH
        check=True,
        capture_output=True,
        text=True,
    )
    return {"code": code, "blocked": result.stdout.split()[1]}


@backwave.job("field.leave_behind", retry=ONCE)
def leave_behind(ctx: backwave.JobContext = backwave.context()) -> None:
    """Return, and leave a thread and a pool that never end."""
    threading.Thread(target=_NEVER.wait, daemon=False).start()
    ThreadPoolExecutor(1).submit(_NEVER.wait)
    ledger.write(ctx, "finish")


@backwave.job("field.kill_process", retry=QUICK)
def kill_process(ctx: backwave.JobContext = backwave.context()) -> None:
    """Kill the whole worker on the first attempt."""
    ledger.write(ctx, "start")
    if ctx.lease_token == 1:
        ledger.kill_worker()
    ledger.write(ctx, "finish")


@backwave.job("field.hold", retry=ONCE)
def hold(seconds: float) -> None:
    """Hold a database connection for a while."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1")
        _NEVER.wait(seconds)


@backwave.job("field.spoil", retry=ONCE)
def spoil() -> None:
    """Leave changed settings and an advisory lock in the database session."""
    with connection.cursor() as cursor:
        cursor.execute("SET search_path TO pg_catalog")
        cursor.execute("SET statement_timeout = 54321")
        cursor.execute("SET TimeZone = 'Asia/Kathmandu'")
        cursor.execute("SET ROLE pg_read_all_data")
        cursor.execute("SELECT pg_advisory_lock(4711)")


@backwave.job("field.tell_session", retry=ONCE)
def tell_session() -> list[str]:
    """Return the settings that a job function finds in its session."""
    names = ("search_path", "statement_timeout", "TimeZone", "role")
    with connection.cursor() as cursor:
        return [_show_setting(cursor, name) for name in names]


def _show_setting(cursor: Any, name: str) -> str:
    cursor.execute(f"SHOW {name}")
    return str(cursor.fetchone()[0])


@backwave.job("field.break_session", retry=ONCE)
def break_session() -> None:
    """Close the session behind Django's back."""
    connection.ensure_connection()
    connection.connection.close()


if os.environ.get("FIELD_ATOMIC"):
    # Optional, because on SQLite a process that knows an atomic job must run alone.

    @backwave.job("field.write_atomically", retry=QUICK, atomic=True)
    def write_atomically(
        name: str, path: str = "", ctx: backwave.JobContext = backwave.context()
    ) -> str:
        """Write a row, and run until there is a file, if one is named."""
        ledger.write(ctx, "start")
        Group.objects.create(name=f"{name} {ctx.lease_token}")
        while path and not Path(path).exists():
            _NEVER.wait(0.02)
        ledger.write(ctx, "finish")
        return name


if os.environ.get("FIELD_RELEASE") == "2":

    @backwave.job("field.next_release")
    def next_release(ctx: backwave.JobContext = backwave.context()) -> None:
        """Exist only in the processes of the next release."""
        ledger.write(ctx, "start")


@backwave.job("field.die", retry=QUICK)
def die(how: str, ctx: backwave.JobContext = backwave.context()) -> None:
    """Kill the process in one of the ways that no exception handler sees."""
    ledger.write(ctx, "start")
    if how == "segfault":
        ctypes.string_at(0)
    if how.isdigit():
        os._exit(int(how))
    os.kill(os.getpid(), signal.SIGKILL)


@backwave.job("field.adie", retry=QUICK)
async def adie(ctx: backwave.JobContext = backwave.context()) -> None:
    """Kill the process from the event loop."""
    ledger.write(ctx, "start")
    os.kill(os.getpid(), signal.SIGKILL)


@backwave.job("field.pay", at_most_once=True)
def pay(path: str, ctx: backwave.JobContext = backwave.context()) -> None:
    """Run at most once, until the file exists."""
    ledger.write(ctx, "start")
    while not Path(path).exists():
        _NEVER.wait(0.02)


@backwave.job("field.apart", own_process=True)
def apart(ctx: backwave.JobContext = backwave.context()) -> int:
    """Write a row and return, in a process of its own."""
    Group.objects.create(name="from afar")
    ctx.add_tags(where="afar")
    return os.getpid()


@backwave.job("field.declined_apart", own_process=True, retry=QUICK)
def declined_apart(ctx: backwave.JobContext = backwave.context()) -> None:
    """Report a problem and fail, and then succeed without a report."""
    if ctx.attempt == 1:
        ctx.progress(1, 3, "declined")
        raise ConnectionError


@backwave.job("field.setting_apart", own_process=True)
def read_setting_apart(name: str) -> str:
    """Return a setting of PostgreSQL, in a process of its own."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT current_setting(%s)", [name])
        return cursor.fetchone()[0]


@backwave.job("field.careful", own_process=True)
def careful(ctx: backwave.JobContext = backwave.context()) -> None:
    """Return when the lease was renewed."""
    left = ctx.lease_left
    while left >= (left := ctx.lease_left):
        ctx.wait(0.05)


@backwave.job("field.stuck", own_process=True, timeout=1, retry=ONCE)
def stuck() -> None:
    """Hold the GIL practically forever."""
    re.match(r"(a+)+$", "a" * 60 + "b")


@backwave.job(
    "field.lock_file",
    own_process=True,
    timeout=1,
    limit=backwave.Limit("file", 1),
    retry=backwave.Retry(max_attempts=2, initial=0.01),
)
def lock_file(path: str, seconds: float, ctx: backwave.JobContext = backwave.context()) -> None:
    """Lock a file, or fail if it is locked. The first attempt keeps the lock for ``seconds``."""
    import fcntl  # noqa: PLC0415 - Windows has none

    with Path(path).open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        _NEVER.wait(seconds if ctx.attempt == 1 else 0)


@backwave.job("field.overdue", retry=ONCE)
def overdue(seconds: float) -> int:
    """Ignore any timeout for ``seconds``, and return the ID of the process."""
    threading.Event().wait(seconds)
    return os.getpid()


@backwave.job("field.greedy", own_process=True, memory_limit=64 * 2**20, retry=ONCE)
def greedy() -> None:
    """Allocate more memory than the limit allows."""
    bytearray(200 * 2**20)


@backwave.job("field.deaf", own_process=True, retry=ONCE)
def deaf(ctx: backwave.JobContext = backwave.context()) -> None:
    """Report the pid as progress, then hang and ignore stop requests."""
    ledger.write(ctx, "start")
    ctx.progress(os.getpid())
    logging.getLogger(__name__).warning("hearing nothing")
    _NEVER.wait()


@backwave.job("field.apart_and_idle", own_process=True, retry=ONCE)
def apart_and_idle() -> None:
    """Do nothing, in a process of its own."""


@backwave.job("field.wander")
def wander() -> None:
    """Change the working directory of the process."""
    os.chdir("/")


@backwave.job("field.freeze", retry=QUICK)
def freeze(ctx: backwave.JobContext = backwave.context()) -> None:
    """Hold the GIL practically forever on the first run."""
    ledger.write(ctx, "start")
    if ctx.lease_token == 1:
        re.match(r"(a+)+$", "a" * 60 + "b")


_LEAKED: list[bytes] = []


@backwave.job("field.leak")
def leak(megabytes: int) -> None:
    """Keep memory until the process ends."""
    _LEAKED.append(b"x" * (megabytes * 2**20))


@backwave.job("field.convert", at_most_once=True)
def convert(path: str, ctx: backwave.JobContext = backwave.context()) -> None:
    """Run a program until there is a file. It leaves another one behind, which ends at once."""
    script = '(true &); touch "$0.begun"; until [ -e "$0" ]; do sleep 0.05; done'
    subprocess.run(["/bin/sh", "-c", script, path], check=True)
    ledger.write(ctx, "finish")


def run_program_until(path: str, *, name: str) -> None:
    """Run a program until there is a file. It first creates a file that ends in ``name``."""
    script = 'touch "$0.$1"; until [ -e "$0" ]; do sleep 0.05; done'
    subprocess.run(["/bin/sh", "-c", script, path, name], check=True)


@backwave.job("field.transcode", retry=ONCE)
def transcode(path: str, how: str, ctx: backwave.JobContext = backwave.context()) -> None:
    """Run a program directly, as a step, or with its error wrapped in another."""
    if how == "step":
        ctx.remember("program", lambda: run_program_until(path, name=how))
    try:
        run_program_until(path, name=how)
    except subprocess.CalledProcessError as error:
        if how == "wrapped":
            raise ValueError("could not transcode") from error
        raise


@backwave.job("field.atranscode", retry=ONCE)
async def atranscode(path: str) -> None:
    """Run a program from a task group."""
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(asyncio.to_thread(run_program_until, path, name="async"))


@backwave.job("field.transcode_apart", retry=ONCE, own_process=True)
def transcode_apart(path: str) -> None:
    """Run a program from a process of its own."""
    run_program_until(path, name="apart")


@backwave.job("field.misbehave_at_stop", retry=ONCE)
def misbehave_at_stop(path: str, how: str, ctx: backwave.JobContext = backwave.context()) -> None:
    """Once the file exists, hold the GIL for 20 s, crash, fork, or run a program that fails."""
    ledger.write(ctx, "start")
    while not Path(path).exists():
        _NEVER.wait(0.02)
    if ctx.lease_token > 1:
        return
    if how == "fail":
        subprocess.run(["/bin/sh", "-c", "exit 1"], check=True)
    if how == "segfault":
        ctypes.string_at(0)
    if how != "fork" or not os.fork():
        Path(f"{path}.{os.getpid()}").touch()
    ctypes.PyDLL(None).sleep(20 if how == "gil" else 100)
