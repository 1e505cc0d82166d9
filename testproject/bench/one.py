"""Measure one contestant in a process of its own: ``python -m testproject.bench.one``.

For each line of its input, it measures one round and prints one JSON line. The runner starts it
with the settings of the contestant in the environment. In a comparison of releases, each line names
the situation to measure.
"""

import argparse
import itertools
import json
import os
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection
from django.utils.module_loading import import_string

from testproject.bench.durations import rounds_lasting
from testproject.bench.releases.situations import FEATURES, REQUESTS, SITUATIONS

DRAINS = ("noop", "sleep", "orm", "items", "mail", "mixed", "own_process")
WORKLOADS = (
    *DRAINS,
    "enqueue-single",
    "enqueue-atomic",
    "enqueue-many",
    *REQUESTS,
    "latency",
    "web",
    "start",
    "setup",
    "idle",
    "recovery",
)
#: What no peer has; large states of our own tables are not among ``all``: each takes minutes.
UNDER_LIMITS = ("orm-1-limit", "orm-3-limits")
KEYS = ("keys-insert", "keys-many", "keys-idle", "keys-full", "paused-type")
OURS = (
    *UNDER_LIMITS,
    *KEYS,
    *FEATURES,
    "limited",
    "shares",
    "ordered",
    "gather",
    "fan-in",
    "wake",
    "compute",
    "items-keys",
    "items-life",
    "enqueue-item",
)
ASYNC_QUERIES = "async-queries"
#: What queues have that run async functions on an event loop.
ASYNC = ("await", ASYNC_QUERIES)
#: Not among ``all``, because they take minutes, and need PostgreSQL.
STATEMENT_COSTS = ("fleet", "snapshot")
#: Not among ``all`` either: at their full size, they take up to an hour.
ENDURANCE = ("endurance", "items-volume")
FLAT = (
    "flat-backlog",
    "flat-future",
    "flat-sleeping",
    "flat-finished",
    "flat-history",
    "flat-snapshot",
    "flat-stale",
)
RELEASES = "releases"
#: The workloads that are not the function of their name in ``workloads``.
_FUNCTIONS = {
    "await": "testproject.bench.workloads.await_answers",
    "endurance": "testproject.bench.endurance.run.endurance",
    "enqueue-item": "testproject.bench.workloads.enqueue_item",
    "fan-in": "testproject.bench.releases.fan_in.fan_in",
    "fleet": "testproject.bench.fleet.fleet",
    "items-life": "testproject.bench.releases.item_life.items_life",
    "items-volume": "testproject.bench.endurance.volume.items_volume",
    "snapshot": "testproject.bench.releases.snapshots.snapshot",
}


def main() -> None:
    """Prepare, measure, print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "workload",
        choices=(*WORKLOADS, *OURS, *ASYNC, *STATEMENT_COSTS, *ENDURANCE, *FLAT, RELEASES),
    )
    parser.add_argument("--jobs", type=int, required=True)
    parser.add_argument("--seconds", type=float)
    parser.add_argument("--slots", type=int, required=True)
    parser.add_argument("--processes", type=int, required=True)
    parser.add_argument("--rows", type=int, required=True)
    parser.add_argument("--explain", action="store_true")
    options = parser.parse_args()
    django.setup()
    for figures in _measure(options):
        sys.stdout.write(json.dumps({"workload": options.workload, **figures}) + "\n")
        sys.stdout.flush()


def _measure(options: argparse.Namespace) -> Iterator[dict[str, Any]]:
    from testproject.bench import workloads
    from testproject.bench.bodies import ITEM_ROWS, ROWS, ledger
    from testproject.bench.contestants.catalogue import load
    from testproject.bench.machine import environment
    from testproject.bench.models import Row

    contestant = load(os.environ["BENCH_CONTESTANT"])
    if connection.vendor not in contestant.vendors:
        raise SystemExit(f"it does not run on {connection.vendor}")
    call_command("migrate", verbosity=0)
    _statements_extension()
    rows = ITEM_ROWS if options.workload.startswith("items") else ROWS
    Row.objects.bulk_create([Row() for _ in range(rows - Row.objects.count())])
    contestant.prepare()
    contestant.clear()
    bench = workloads.Bench(
        contestant=contestant,
        ledger=ledger(),
        slots=options.slots,
        processes=options.processes,
        jobs=options.jobs,
        log=Path(os.environ["BENCH_LEDGER"]).with_suffix(".log"),
    )
    facts = {**environment(), "debug": settings.DEBUG}
    rounds = _rounds(workloads, bench, options)
    try:
        with bench.cleanup:
            for line in sys.stdin:
                if options.workload == RELEASES:
                    yield {"figure": _run_situation(bench, line.strip())}
                else:
                    yield {**next(rounds), "environment": facts}
    except workloads.TooSlow as error:
        tail = bench.log.read_text(errors="replace")[-4000:]
        raise SystemExit(f"{error}\n{tail}") from error


def _rounds(workloads: Any, bench: Any, options: argparse.Namespace) -> Iterator[dict[str, Any]]:
    def measure(jobs: int) -> dict[str, Any]:
        return _run(workloads, replace(bench, jobs=jobs), options)

    if options.seconds:
        return rounds_lasting(options.seconds, measure)
    return map(measure, itertools.repeat(options.jobs))


def _run(workloads: Any, bench: Any, options: argparse.Namespace) -> dict[str, Any]:
    workload = options.workload
    if workload in FLAT:
        return _flat(bench, options)
    if workload in FEATURES:
        from testproject.bench import features

        return features.measure(bench, workload)
    if workload in KEYS:
        return _keys(bench, options)
    if workload.startswith("enqueue-") and workload != "enqueue-item":
        found: dict[str, Any] = workloads.enqueue(bench, workload.removeprefix("enqueue-"))
    elif workload in REQUESTS:
        from testproject.bench.releases.enqueues import request

        found = request(bench, workload)
    elif os.environ["BENCH_CONTESTANT"] == "limit":
        from testproject.bench.contestants.limit import measure

        found = measure(bench, workload)
    elif workload in (*DRAINS, *UNDER_LIMITS, ASYNC_QUERIES, "compute", "items-keys"):
        found = workloads.drain(bench, workload)
    else:
        default = f"testproject.bench.workloads.{workload}"
        found = import_string(_FUNCTIONS.get(workload, default))(bench)
    return found


def _run_situation(bench: Any, name: str) -> float:
    situation = SITUATIONS[name]
    measure = import_string(f"testproject.bench.releases.{situation.function}")
    return float(measure(bench, *situation.arguments))


def _flat(bench: Any, options: argparse.Namespace) -> dict[str, Any]:
    from testproject.bench.states import flat

    if os.environ["BENCH_CONTESTANT"] != "backwave":
        raise SystemExit("the large states are those of backwave's own tables")
    state = options.workload.removeprefix("flat-")
    return flat(bench, state, rows=options.rows, explain=options.explain)


def _keys(bench: Any, options: argparse.Namespace) -> dict[str, Any]:
    from testproject.bench import keys, paused

    if options.workload == "paused-type":
        return paused.paused_type(bench, paused=options.rows // 10)
    if options.workload == "keys-full":
        return keys.full_key(bench, blocked=options.rows // 10)
    if options.workload == "keys-insert":
        return keys.inserts_with_keys(bench)
    return keys.many_keys(bench) if options.workload == "keys-many" else keys.idle_keys(bench)


def _statements_extension() -> None:
    if connection.vendor == "postgresql":
        with connection.cursor() as cursor:
            cursor.execute("CREATE EXTENSION IF NOT EXISTS pg_stat_statements")


if __name__ == "__main__":
    main()
