"""The bakery's jobs."""

import os
import random  # noqa: TID251
import signal
import subprocess
import sys
from pathlib import Path

import sentry_sdk
from django.db import connections
from django.utils import timezone, translation

import backwave_django as backwave
from tests.release.processes.app import ledger
from tests.release.processes.app.jobs import ONCE
from tests.release.processes.faults.pausing import sleep_for
from tests.release.processes.faults.pool.bakery import startup
from tests.release.processes.faults.pool.jobs import wait_for

if "BAKERY_FOLDER" in os.environ:  # The tests import this module too, to enqueue its jobs.
    startup.on_import()

IMPORTED_IN = os.getpid()
LEAK = []
GENERATORS = [random.Random()]  # noqa: S311 - as a project has it
if "BAKERY_NUMPY" in os.environ:
    import numpy.random

    GENERATORS += [numpy.random.default_rng(), numpy.random.RandomState()]
    SEEDS = numpy.random.SeedSequence()
    FIXED_SEED = numpy.random.SeedSequence(42)


def describe_process():
    if "--forkserver-of" not in sys.argv:
        return "thread"
    return "import" if os.getpid() == IMPORTED_IN else "fork"


def query(alias):
    with connections[alias].cursor() as cursor:
        cursor.execute("SELECT 1")
        return cursor.fetchone()[0]


@backwave.job("bakery.look", retry=ONCE)
def look():
    threads = [name.read_text().strip() for name in Path("/proc/self/task").glob("*/comm")]
    return {
        "process": describe_process(),
        "has_model": startup.MODEL_THREAD in threads,
        "language": translation.get_language(),
        "zone": timezone.get_current_timezone_name(),
        "branch": startup.BRANCH.get(),
        "tag": sentry_sdk.get_isolation_scope()._tags.get("branch"),
        "databases": {alias: query(alias) for alias in connections},
        "options": sorted(connections.settings["default"]["OPTIONS"]),
        "sigchld": getattr(signal.getsignal(signal.SIGCHLD), "__name__", None),
        "sigpipe": signal.getsignal(signal.SIGPIPE).name,
        "exit_code": subprocess.call(["/bin/false"]),
        "is_unbuffered": sys.stdout.write_through,
        "optimize": sys.flags.optimize,
    }


@backwave.job("bakery.look_apart", retry=ONCE, own_process=True)
def look_apart():
    return look()


@backwave.job("bakery.look_strictly", retry=ONCE, timeout=60, timeout_mode="kill")
def look_strictly():
    return look()


@backwave.job("bakery.look_with_service", retry=ONCE, own_process=True)
def look_with_service():
    backwave.current().services.get(bytes)
    return look()


@backwave.job("bakery.draw", retry=ONCE, timeout=60, timeout_mode="kill")
def draw():
    spawned = [each.spawn(1)[0] for each in GENERATORS if hasattr(each, "spawn")]
    spawned.append(numpy.random.default_rng(SEEDS.spawn(1)[0]))
    fixed = numpy.random.default_rng(FIXED_SEED)
    return [describe_process(), *(each.random() for each in (fixed, *GENERATORS, *spawned))]


@backwave.job("bakery.was_checked", retry=ONCE, own_process=True)
def was_checked():
    return bool(startup.CHECKED)


@backwave.job("bakery.change_signals")
def change_signals():
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)


@backwave.job(
    "bakery.order", limit=backwave.Limit("mill", rate="2/second", strict=False), at_most_once=True
)
def order():
    ledger.write(backwave.current(), "start")


@backwave.job("bakery.order_strictly", limit=backwave.Limit("dairy", rate="2/second", strict=True))
def order_strictly():
    order()


@backwave.job("bakery.await_gate", at_most_once=True)
def await_gate(gate):
    order()
    wait_for(gate)


@backwave.job("bakery.print_and_hang", retry=ONCE, timeout=1, timeout_mode="kill")
def print_and_hang():
    sys.stdout.write("<last words>")
    sleep_for(600)


@backwave.job("bakery.use_terminal", retry=ONCE)
def use_terminal():
    subprocess.run(["/bin/stty", "echo"], check=True)
    return describe_process()


@backwave.job("bakery.leak")
def leak(megabytes):
    LEAK.append(b"x" * 2**20 * megabytes)
