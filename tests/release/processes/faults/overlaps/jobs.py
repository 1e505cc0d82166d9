"""Jobs that outlast their timeouts or their workers."""

import asyncio
import logging
import re
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from pathlib import Path
from unittest import mock

from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group, User
from django.db import connection, connections, transaction

import backwave_django as backwave
from tests.release.processes.app import ledger
from tests.release.processes.app.jobs import ONCE
from tests.release.processes.faults.pausing import sleep_for

ALONE = backwave.Limit("overlaps.alone", 1)


def _run_until(path):
    """Ignore all requests to stop, and record the first one, and when the lease is nearly over."""
    ctx, noted = backwave.current(), set()
    while not (noted and Path(path).exists()):
        is_short = ctx.lease_left.total_seconds() <= 8
        for event, holds in {"start": True, "cancelled": ctx.cancelled, "short": is_short}.items():
            if holds and event not in noted:
                noted.add(event)
                ledger.write(ctx, event)
        sleep_for(0.02)
    ledger.write(ctx, "finish")


@backwave.job("overlaps.alone", limit=ALONE, retry=ONCE)
def alone(path):
    _run_until(path)


class StuckHandler(logging.NullHandler):
    def flush(self):
        sleep_for(300)


@backwave.job("overlaps.delays_exit", limit=ALONE, retry=ONCE)
def delays_exit(path):
    logging.getLogger(__name__).addHandler(StuckHandler())
    _run_until(path)


@backwave.job("overlaps.free", retry=ONCE)
def free(path):
    _run_until(path)


@backwave.job(
    "overlaps.awaits_thread", unique="thread", if_duplicate="allow_after_failure", retry=ONCE
)
async def awaits_thread(path):
    await asyncio.to_thread(_run_until, path)


@backwave.job("overlaps.free_thread")
async def free_thread(path):
    await asyncio.to_thread(_run_until, path)


@backwave.job("overlaps.slow_step")
def slow_step(method):
    ctx = backwave.current()

    def charge():
        ledger.write(ctx, "charge")
        while not ctx.cancelled:
            sleep_for(0.02)

    getattr(ctx, method)("charge", charge)
    ledger.write(ctx, "mail")


def _insert_slowly(name):
    source = "FROM pg_sleep(300)"
    if connection.vendor == "mysql":
        source = "FROM (SELECT SLEEP(300) AS was_killed) s WHERE NOT was_killed"
    with connection.cursor() as cursor:
        cursor.execute(f"INSERT INTO auth_group (name) SELECT %s {source}", [name])


@backwave.job("overlaps.sql", retry=ONCE)
def sql(name):
    try:
        _insert_slowly(name)
    finally:
        ledger.write(backwave.current(), "cleanup")
        Group.objects.create(name="cleaned up")


@backwave.job("overlaps.late_sql", retry=ONCE)
def late_sql(name):
    while not backwave.current().cancelled:
        sleep_for(0.02)
    _insert_slowly(name)


@backwave.job("overlaps.raising_sql", retry=ONCE, timeout_mode="raise")
def raising_sql(name):
    _insert_slowly(name)


@backwave.job("overlaps.async_sql", retry=ONCE)
async def async_sql(name):
    await sync_to_async(_insert_slowly)(name)


@backwave.job("overlaps.threaded_sql", retry=ONCE)
async def threaded_sql(name):
    await asyncio.to_thread(_insert_slowly, name)


@backwave.job("overlaps.isolated_sql", retry=ONCE, own_process=True)
def isolated_sql(name):
    _insert_slowly(name)


@backwave.job("overlaps.read_slowly", retry=ONCE)
def read_slowly(seconds):
    query = "COPY (SELECT repeat('x', 1000) FROM generate_series(1, 100000)) TO STDOUT"
    with connection.cursor() as cursor, cursor.copy(query) as rows:
        sleep_for(seconds)
        return sum(1 for _ in rows)


@backwave.job("overlaps.confirm", retry=ONCE)
def confirm(*, in_transaction):
    ctx = backwave.current()
    try:
        with transaction.atomic("direct") if in_transaction else nullcontext():
            connections["direct"].cursor().execute("INSERT INTO payment VALUES (1)")
            transaction.on_commit(lambda: ledger.write(ctx, "confirmed"), using="direct")
    finally:
        ledger.write(ctx, "finish")


@backwave.job("overlaps.second_database", retry=ONCE)
def second_database(*, has_old_libpq):
    if has_old_libpq:
        mock.patch("psycopg.capabilities.has_cancel_safe", return_value=False).start()
    with connections["direct"].cursor() as cursor:
        cursor.execute("INSERT INTO auth_group (name) SELECT 'second' FROM pg_sleep(300)")


def _lock_and_hang(path):
    Group.objects.update(name="locked")
    _run_until(path)
    Group.objects.create(name="late")


def _hang_and_clean_up(path):
    try:
        _lock_and_hang(path)
    finally:
        ledger.write(backwave.current(), "cleanup")


@backwave.job("overlaps.atomic_hang", retry=ONCE, atomic=True)
def atomic_hang(path):
    _hang_and_clean_up(path)


@backwave.job(
    "overlaps.transaction_hang",
    retry=ONCE,
    unique="transaction",
    if_duplicate="allow_after_failure",
)
def transaction_hang(path):
    with transaction.atomic():
        _lock_and_hang(path)


@backwave.job("overlaps.lock_until_signal", retry=ONCE)
def lock_until_signal(*, has_old_libpq):
    """Hold a row's lock in a statement that ends once the test releases advisory lock 1."""
    if has_old_libpq:
        mock.patch("psycopg.capabilities.has_cancel_safe", return_value=False).start()
    with transaction.atomic("direct"), connections["direct"].cursor() as cursor:
        cursor.execute("UPDATE auth_group SET name = 'locked'")
        cursor.execute("SELECT pg_advisory_xact_lock(1)")


@backwave.job("overlaps.killed_sql", retry=ONCE, timeout_mode="kill")
def killed_sql(name):
    sql(name)


@contextmanager
def _compensating():
    try:
        yield
    except Exception:
        ledger.write(backwave.current(), "compensated")
    finally:
        ledger.write(backwave.current(), "ended")


@backwave.job("overlaps.step_hang", retry=ONCE)
def step_hang(path):
    with _compensating():
        backwave.current().remember_atomic("lock", _hang_and_clean_up, path)


@backwave.job("overlaps.checkpoint_hang", retry=ONCE)
def checkpoint_hang(path):
    with _compensating(), backwave.current().checkpoint(1):
        _hang_and_clean_up(path)


@backwave.job("overlaps.async_step_hang", retry=ONCE)
async def async_step_hang(path):
    def write_in_own_transaction():
        with transaction.atomic():
            User.objects.create(username="own transaction")
            _run_until(path)

    await asyncio.gather(
        asyncio.to_thread(write_in_own_transaction),
        backwave.current().aremember_atomic("lock", _hang_and_clean_up, path),
    )


@backwave.job("overlaps.killed_thread_sql", retry=ONCE, timeout_mode="kill")
def killed_thread_sql(name):
    with ThreadPoolExecutor() as pool:
        pool.submit(_insert_slowly, name)


@backwave.job("overlaps.killed_threads_sql", retry=ONCE, timeout_mode="kill")
def killed_threads_sql(count):
    with ThreadPoolExecutor(count) as pool:
        for number in range(count):
            pool.submit(_insert_slowly, f"thread {number}")


@backwave.job("overlaps.killed_sql_with_slow_stack", retry=ONCE, timeout_mode="kill")
def killed_sql_with_slow_stack():
    def read_frames_slowly():
        patch.stop()
        sleep_for(1)  # It takes this long if several threads compete for the GIL.
        return sys._current_frames()

    patch = mock.patch.object(sys, "_current_frames", read_frames_slowly)
    patch.start()
    _insert_slowly("killed")


@backwave.job("overlaps.killed_in_c_code", retry=ONCE, timeout_mode="kill")
def killed_in_c_code(path):
    threading.Thread(target=_insert_slowly, args=["killed"]).start()
    while not Path(path).exists():
        sleep_for(0.02)
    re.match(r"(a+)+$", "a" * 80 + "b")
