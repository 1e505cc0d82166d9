"""The jobs of the fault tests, in addition to those in ``processes.app``."""

import ctypes
import json
import os
import resource
import signal
import threading
import time
from datetime import timedelta
from pathlib import Path

from django.contrib.auth.models import Group
from django.db import IntegrityError, connection, transaction

import backwave_django as backwave
from tests.release.processes.app import ledger
from tests.release.processes.app.jobs import ONCE, QUICK

#: The delay is so long that a retry within a test cannot come from this policy.
SLOW_RETRY = backwave.Retry(initial=timedelta(hours=1), maximum=timedelta(hours=9))
#: This event is never set. Job functions that never end wait on it.
_NEVER = threading.Event()
_CONTEXT = backwave.context()


def _wait_for_file(path: str) -> None:
    while not Path(path).exists():
        _NEVER.wait(0.02)


@backwave.job("ground.first_waits", retry=QUICK)
def first_waits(path: str, ctx: backwave.JobContext = _CONTEXT) -> int:
    """Wait for the file on the first attempt only. Return the pump's pid."""
    ledger.write(ctx, "start")
    if ctx.lease_token == 1:
        _wait_for_file(path)
    ledger.write(ctx, "finish")
    return ledger.pump_pid()


@backwave.job("ground.patient", retry=SLOW_RETRY)
def patient(path: str, ctx: backwave.JobContext = _CONTEXT) -> None:
    """Wait on the first attempt; one that failed would not be tried again for an hour."""
    ledger.write(ctx, "start")
    if ctx.lease_token == 1:
        _wait_for_file(path)
    ledger.write(ctx, "finish")


@backwave.job("ground.only_once", retry=ONCE)
def only_once(path: str, ctx: backwave.JobContext = _CONTEXT) -> None:
    """Wait for the file on the only attempt."""
    ledger.write(ctx, "start")
    _wait_for_file(path)
    ledger.write(ctx, "finish")


@backwave.job("ground.say", retry=QUICK)
def say(word: str, path: str | None = None, ctx: backwave.JobContext = _CONTEXT) -> str:
    """Return a word that a proxy can recognise in the database traffic."""
    ledger.write(ctx, "start")
    if path is not None:
        _wait_for_file(path)
    ledger.write(ctx, "finish")
    return word


@backwave.job("ground.work", retry=QUICK)
def work(seconds: float, ctx: backwave.JobContext = _CONTEXT) -> None:
    """Take a while, and use the database."""
    ledger.write(ctx, "start")
    Group.objects.count()
    _NEVER.wait(seconds)
    ledger.write(ctx, "finish")


@backwave.job("ground.work_once", at_most_once=True)
def work_once(seconds: float, ctx: backwave.JobContext = _CONTEXT) -> None:
    """Take a while, and never start again."""
    ledger.write(ctx, "start")
    _NEVER.wait(seconds)
    ledger.write(ctx, "finish")


@backwave.job("ground.query", retry=QUICK)
def query() -> int:
    """Run one query."""
    return Group.objects.count()


@backwave.job("ground.tick")
def tick(ctx: backwave.JobContext = _CONTEXT) -> str:
    """Write a line to the ledger, and return the scheduled time."""
    ledger.write(ctx, "tick")
    return str(ctx.scheduled_for)


@backwave.job("ground.write", retry=QUICK)
def write(name: str) -> None:
    """Write one row."""
    Group.objects.create(name=name)


@backwave.job("ground.show_setting", retry=QUICK)
def show_setting(name: str) -> str:
    """Return a setting of the job's PostgreSQL session."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT current_setting(%s)", [name])
        return str(cursor.fetchone()[0])


@backwave.job("ground.write_when", retry=QUICK)
def write_when(name: str, path: str, ctx: backwave.JobContext = _CONTEXT) -> None:
    """Wait for a file, then write one row."""
    ledger.write(ctx, "start")
    _wait_for_file(path)
    try:
        Group.objects.create(name=name)
    finally:
        ledger.write(ctx, "finish")


@backwave.job("ground.hold_lock", retry=QUICK)
def hold_lock(name: str, path: str, ctx: backwave.JobContext = _CONTEXT) -> int:
    """Hold the locks of a write transaction until the file exists."""
    ledger.write(ctx, "start")
    with transaction.atomic():
        Group.objects.create(name=f"{name} {ctx.lease_token}")
        ledger.write(ctx, "holds")
        _wait_for_file(path)
    ledger.write(ctx, "finish")
    return ledger.pump_pid()


@backwave.job("ground.swallow", retry=ONCE)
def swallow() -> str:
    """Break the transaction, and return as if nothing had happened."""
    with transaction.atomic():
        Group.objects.create(name="swallowed")
        try:
            Group.objects.create(name="swallowed")
        except IntegrityError:
            return "ok"
    return "never"


@backwave.job("ground.leave_open", retry=ONCE)
def leave_open() -> None:
    """Begin a transaction, and return without ending it."""
    transaction.set_autocommit(autocommit=False)
    Group.objects.create(name="left open")


@backwave.job("ground.leave_broken", retry=ONCE)
def leave_broken() -> None:
    """Begin a transaction behind Django's back, and break it."""
    with connection.cursor() as cursor:
        cursor.execute("BEGIN")
        Group.objects.create(name="left broken")


@backwave.job("ground.spoil_session", retry=ONCE)
def spoil_session() -> None:
    """Leave settings behind in a session that another attempt gets."""
    with connection.cursor() as cursor:
        cursor.execute("SET search_path TO pg_catalog")
        cursor.execute("SET statement_timeout = '1ms'")
        cursor.execute("SET ROLE pg_read_all_data")


@backwave.job("ground.fork", retry=ONCE)
def fork(ctx: backwave.JobContext = _CONTEXT) -> int:
    """Fork, and let both return."""
    Group.objects.count()
    child = os.fork()
    if child:
        os.waitpid(child, 0)
        Group.objects.count()
    ledger.write(ctx, "finish")
    return child


@backwave.job("ground.block_signals", retry=ONCE)
def block_signals() -> None:
    """Block the termination signals in this thread."""
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM, signal.SIGINT})


@backwave.job("ground.recurse", retry=ONCE)
def recurse() -> None:
    """Recurse without end."""

    def deeper() -> None:
        deeper()

    deeper()


@backwave.job("ground.devour", retry=ONCE)
def devour() -> None:
    """Allocate more memory than the process may have."""
    soft, hard = resource.getrlimit(resource.RLIMIT_AS)
    pages = int(Path("/proc/self/statm").read_text().split()[0])
    resource.setrlimit(resource.RLIMIT_AS, (pages * resource.getpagesize() + 2**28, hard))
    try:
        bytearray(2**32)
    finally:
        resource.setrlimit(resource.RLIMIT_AS, (soft, hard))


@backwave.job("ground.seize_interpreter", retry=QUICK)
def seize_interpreter(seconds: float, ctx: backwave.JobContext = _CONTEXT) -> None:
    """Hold the GIL, so that no other thread of the process runs."""
    ledger.write(ctx, "start")
    if ctx.lease_token == 1:
        # PyDLL keeps the lock that CDLL gives back.
        ctypes.PyDLL(None).usleep(int(seconds * 1_000_000))
    ledger.write(ctx, "finish")


@backwave.job("ground.long", retry=QUICK)
def long(seconds: float) -> None:
    """Run for a long time, beside many short jobs."""
    _NEVER.wait(seconds)


@backwave.job("ground.short", retry=QUICK)
def short(seconds: float) -> float:
    """Run briefly, and return the end time on this machine's clock."""
    _NEVER.wait(seconds)
    return time.time()  # noqa: TID251 - what is measured is how long the outcome takes from here


@backwave.job("ground.parse", retry=backwave.Retry(max_attempts=2, initial=timedelta(minutes=10)))
def parse(text: str) -> None:
    """Succeed or fail quickly, a few frames down."""
    json.loads(text)


@backwave.job("ground.crowded", retry=ONCE)
def crowded(seconds: float) -> None:
    """Use the database for a while."""
    Group.objects.count()
    _NEVER.wait(seconds)


@backwave.job("ground.hang", retry=ONCE, timeout=timedelta(seconds=1.5))
def hang(ctx: backwave.JobContext = _CONTEXT) -> None:
    """Hang, and ignore stop requests."""
    ledger.write(ctx, "start")
    _NEVER.wait()


@backwave.job(
    "ground.kill_always",
    retry=backwave.Retry(max_attempts=2, initial=timedelta(0), maximum=timedelta(0)),
)
def kill_always(ctx: backwave.JobContext = _CONTEXT) -> None:
    """Kill the whole process on every attempt."""
    ledger.write(ctx, "start")
    os.kill(os.getpid(), signal.SIGKILL)


@backwave.job(
    "ground.hang_thrice",
    retry=backwave.Retry(max_attempts=3, initial=timedelta(0), maximum=timedelta(0)),
    timeout=timedelta(seconds=1.5),
)
def hang_thrice(ctx: backwave.JobContext = _CONTEXT) -> None:
    """Hang in every attempt, and ignore stop requests."""
    ledger.write(ctx, "start")
    _NEVER.wait()


RETRY_SOON = backwave.Retry(max_attempts=3, initial=timedelta(seconds=3))


@backwave.job("ground.fail_first", retry=RETRY_SOON)
def fail_first(ctx: backwave.JobContext = _CONTEXT) -> None:
    """Fail on the first attempt."""
    ledger.write(ctx, "start")
    if ctx.lease_token == 1:
        raise ValueError("only this time")
    ledger.write(ctx, "finish")


@backwave.job("ground.alone", retry=QUICK, limit=backwave.Limit("ground.alone", 1))
def alone(path: str, ctx: backwave.JobContext = _CONTEXT) -> None:
    """Run under a limit of one until the file exists."""
    ledger.write(ctx, "start")
    _wait_for_file(path)
    ledger.write(ctx, "finish")


@backwave.job("ground.in_turn", retry=QUICK, limit=backwave.Limit("ground.in_turn", 1))
def in_turn(seconds: float, ctx: backwave.JobContext = _CONTEXT) -> None:
    """Run for a while under a limit of one."""
    ledger.write(ctx, "start")
    _NEVER.wait(seconds)
    ledger.write(ctx, "finish")


@backwave.job("ground.heed", retry=RETRY_SOON)
def heed(ctx: backwave.JobContext = _CONTEXT) -> None:
    """Run until cancelled, and check for that twice a second."""
    ledger.write(ctx, "start")
    while True:
        ctx.wait(timedelta(seconds=0.5))
        ctx.raise_if_cancelled()


@backwave.job("ground.ignore", retry=RETRY_SOON)
def ignore(path: str, then: str, ctx: backwave.JobContext = _CONTEXT) -> None:
    """Run until the file exists, ignoring stop requests. Then fail or succeed."""
    ledger.write(ctx, "start")
    _wait_for_file(path)
    if then == "fail":
        raise ValueError("as it was told to")
    ledger.write(ctx, "finish")


#: The waits are 1.5, 2.25 and 3.375 s, each moved by a tenth at most.
GROWING_BACKOFF = backwave.Retry(
    max_attempts=4, initial=timedelta(seconds=1.5), multiplier=1.5, jitter=0.1
)


@backwave.job("ground.fail_always", retry=GROWING_BACKOFF)
def fail_always(ctx: backwave.JobContext = _CONTEXT) -> None:
    """Fail, each time. The next attempt waits until the test resumes the queue."""
    ledger.write(ctx, "start")
    if ctx.attempt < GROWING_BACKOFF.max_attempts:
        backwave.QueueHandle("default").pause(actor="the job")
    raise ValueError("as always")


#: Far longer than a thousand job functions take to fail.
JITTERED_RETRY = backwave.Retry(max_attempts=2, initial=timedelta(minutes=10), jitter=0.2)


@backwave.job("ground.fail_together", retry=JITTERED_RETRY)
def fail_together(path: str, ctx: backwave.JobContext = _CONTEXT) -> None:
    """Fail on the first attempt, with all the others; come back, and wait for a file."""
    if ctx.lease_token == 1:
        raise ValueError("the partner is away")
    ledger.write(ctx, "start")
    _wait_for_file(path)
    ledger.write(ctx, "finish")


@backwave.job("ground.next_in_line", retry=QUICK)
def next_in_line(path: str, ctx: backwave.JobContext = _CONTEXT) -> None:
    """Enqueue a successor in the same queue, unless the file exists."""
    ledger.write(ctx, "start")
    if not Path(path).exists():
        next_in_line.options(queue=ctx.queue, priority=50).enqueue(path)


_VENDOR = backwave.Limit("ground.vendor", 5)
_RATE = backwave.Limit("ground.rate", rate="20/second", strict=False)
_CUSTOMER = backwave.Limit("ground.customer:*", 2, by=lambda customer: customer)
_SHOP = backwave.Limit("ground.shop:*", 1, by=lambda shop: shop)


@backwave.job("ground.call_vendor", retry=QUICK, limit=_VENDOR)
def call_vendor(ctx: backwave.JobContext = _CONTEXT) -> None:
    """Take a while under the vendor's limit alone."""
    ledger.write(ctx, "start")
    _NEVER.wait(0.15)
    ledger.write(ctx, "finish")


@backwave.job("ground.charge", retry=QUICK, limit=[_VENDOR, _RATE, _CUSTOMER])
def charge(customer: int, ctx: backwave.JobContext = _CONTEXT) -> None:
    """Take a while under three limits."""
    ledger.write(ctx, "start")
    _NEVER.wait(0.15)
    ledger.write(ctx, "finish")


@backwave.job("ground.refused_async", retry=ONCE, limit=[_VENDOR, _SHOP])
async def refused_async(shop: int) -> None:
    """Get a 429 on the event loop."""
    raise backwave.RetryAfter(600, hold="ground.shop:*")


@backwave.job("ground.refused_apart", retry=ONCE, limit=_SHOP, own_process=True)
def refused_apart(shop: int) -> None:
    """Get a 429 in a process of its own."""
    raise backwave.RetryAfter(600, hold="ground.shop:*")
