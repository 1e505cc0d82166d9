"""Compare jobs that call ``ctx.spend`` with plain ones, on a distant database.

Three workers with 20 slots each run jobs of 0.5 s on average. The limited jobs share one rate that
never binds, and the spending ones also spend from it. Round trips include those of the pumps.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import django
from django.core.management import call_command

import backwave_django as backwave
from testproject.bench.delay import DelayProxy
from testproject.bench.ledger import END, Ledger
from testproject.bench.workers import running, wait_until
from testproject.devmysql import add_options, chosen_mysql
from testproject.devpostgres import PrivatePostgres

_WORKERS, _SLOTS = 3, 20
_WARM_UP_SECONDS = 5
_KINDS = ("plain", "limited", "spending")


def run_child(kind: str, *, enqueue: int) -> None:
    """Declare the job type, and then either enqueue so many jobs or run a worker."""
    django.setup()
    ledger, tokens = Ledger(), backwave.Limit("bench.tokens", rate="1000000/second", strict=False)

    @backwave.job("bench.ask", queue="bench", limit=None if kind == "plain" else tokens)
    def ask(number: int, ctx: backwave.JobContext = backwave.context()) -> None:
        time.sleep(random.Random(number).uniform(0.25, 0.75))  # noqa: S311 - no secret
        if kind == "spending":
            ctx.spend(tokens, 100)
        ledger.write(END, number)

    if enqueue:
        call_command("migrate", verbosity=0)
        ask.enqueue_many([(number,) for number in range(enqueue)])
    else:
        call_command("runpumps")


def _child_command(kind: str, *, enqueue: int = 0) -> list[str]:
    code = f"from testproject.bench.spending import run_child; run_child({kind!r}, {enqueue=})"
    return [sys.executable, "-c", code]


def measure(kind: str, server: Any, proxy: DelayProxy, *, seconds: float) -> dict[str, float]:
    """Run one kind of job on a new database, and return its pace and its round trips."""
    with tempfile.TemporaryDirectory(prefix="bench") as folder:
        os.environ["BENCH_LEDGER"] = f"{folder}/ledger"
        ledger = Ledger()
        ledger.clear()
        url = os.environ["DATABASE_URL"] = server.create_database(f"spending_{kind}")
        enough = int(4 * _WORKERS * _SLOTS * (seconds + _WARM_UP_SECONDS))
        subprocess.run(_child_command(kind, enqueue=enough), check=True)
        os.environ["DATABASE_URL"] = url.replace(f":{server.port}/", f":{proxy.port}/")
        with running(_child_command(kind), count=_WORKERS, log=Path(folder, "log")) as workers:
            wait_until(lambda: ledger.count() > 0, seconds=60, what="the first job")
            time.sleep(_WARM_UP_SECONDS)
            jobs, round_trips = ledger.count(), proxy.round_trips
            time.sleep(seconds)
            jobs, round_trips = ledger.count() - jobs, proxy.round_trips - round_trips
            workers.check()
    return {"jobs_per_second": jobs / seconds, "round_trips_per_job": round_trips / jobs}


def main() -> None:
    """Print a line for each kind of job. The default database is PostgreSQL."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--delay", type=float, default=5, help="milliseconds per round trip")
    parser.add_argument("--seconds", type=float, default=20)
    add_options(parser)
    options = vars(parser.parse_args())
    os.environ["DJANGO_SETTINGS_MODULE"] = "testproject.bench.settings"
    os.environ["BENCH_CONTESTANT"] = "backwave"
    os.environ["BENCH_SLOTS"] = str(_SLOTS)
    server: Any = chosen_mysql(options) or PrivatePostgres()
    with server:
        proxy, rows = DelayProxy(server.port, delay_seconds=options["delay"] / 1000), {}
        for kind in _KINDS:
            row = rows[kind] = measure(kind, server, proxy, seconds=options["seconds"])
            row["relative_pace"] = row["jobs_per_second"] / rows["plain"]["jobs_per_second"]
            rounded = {name: round(value, 2) for name, value in row.items()}
            sys.stdout.write(json.dumps({"jobs": kind, **rounded}) + "\n")


if __name__ == "__main__":
    main()
