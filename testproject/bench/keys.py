"""What limit keys and shares cost: many that never bind, many that are idle, and a full one."""

import os
import statistics
import time
from datetime import timedelta
from typing import Any, Final

from django.db import connection
from django.utils import timezone

from backwave_django.core.contract import ClaimRequest
from backwave_django.core.limits.keys import DeclaredLimits, LimitSpec, LimitTable
from backwave_django.jobs.ids import new_id
from backwave_django.models import Job
from backwave_django.store import default_store
from testproject.bench.machine import cpu_seconds, server_pid
from testproject.bench.ours.jobs import KEY_COUNTS, SHARE_COUNTS, TYPES
from testproject.bench.states import CLAIM_SIZE, CLAIMS, drained, settle, time_claims
from testproject.bench.workloads import Bench, drain

FEW_KEYS, MANY_KEYS = 100, 20_000
#: A pump has started by then, and polls as seldom as it ever will.
_SETTLE_SECONDS: Final = 12
_IDLE_POLLS: Final = 100
#: The limits of the job types ``full`` and ``orm-1-limit``, for claims without a pump.
_DECLARED: Final = DeclaredLimits(
    LimitTable({"bench.full": LimitSpec(1), "bench.customer:*": LimitSpec(10_000)})
)


def many_keys(bench: Bench) -> dict[str, Any]:
    """Jobs per second with many keys or shares, and their ratio to as many plain jobs.

    Each key has at least one due job. The rate is that of the first ``bench.jobs`` jobs.
    """
    counts = {f"keys_{count}": count for count in KEY_COUNTS}
    counts |= {f"shares_{count}": count for count in SHARE_COUNTS}
    found: dict[str, float] = {}
    for body, count in counts.items():
        waiting = max(bench.jobs, count)
        # A machine's speed drifts, so each case gets a baseline of its own.
        plain = found[f"{body}_plain_rate"] = _rate(bench, "orm", waiting=waiting)
        found[f"{body}_rate"] = _rate(bench, body, waiting=waiting)
        found[body] = found[f"{body}_rate"] / plain
    return found


def inserts_with_keys(bench: Bench) -> dict[str, Any]:
    """Jobs per second that insert a row, without keys and with 5,000 of them."""
    plain, keyed = (drain(bench, body)["rate_to_body"] for body in ("insert", "insert-5000-keys"))
    return {"rate": keyed, "rate_plain": plain, "of_plain": keyed / plain}


def _rate(bench: Bench, body: str, *, waiting: int) -> float:
    bench.contestant.clear()
    bench.fill(body, waiting)
    settle()
    return drained(bench, bench.jobs, fill=False)


def idle_keys(bench: Bench) -> dict[str, Any]:
    """What an idle pump costs beside many keys with a job due next week, and beside a few."""
    few, many = (_idle_cost(bench, keys=count) for count in (FEW_KEYS, MANY_KEYS))
    headline = "buffers_per_s" if connection.vendor == "postgresql" else "cpu_ms_per_s"
    return {
        **{f"{name}_{FEW_KEYS}": value for name, value in few.items()},
        **{f"{name}_{MANY_KEYS}": value for name, value in many.items()},
        "growth": many[headline] / few[headline],
    }


def _idle_cost(bench: Bench, *, keys: int) -> dict[str, float]:
    """Return the CPU time of a pump and its server, and on PostgreSQL the buffers that it reads."""
    window = float(os.environ.get("BENCH_IDLE_SECONDS", "60"))
    bench.contestant.clear()
    next_week = TYPES[f"keys_{max(KEY_COUNTS)}"].options(delay=timedelta(weeks=1))
    next_week.enqueue_many([(number,) for number in range(keys)])
    settle()
    server = server_pid()
    with bench.workers(1) as workers:
        time.sleep(_SETTLE_SECONDS)
        buffers, cpu = _buffers(), workers.cpu() + (cpu_seconds(server) if server else 0)
        time.sleep(window)
        cpu = workers.cpu() + (cpu_seconds(server) if server else 0) - cpu
        buffers = _buffers() - buffers
        workers.check()
    found = {"cpu_ms_per_s": 1000 * cpu / window}
    if connection.vendor == "postgresql":
        found["buffers_per_s"] = buffers / window
    return found


def full_key(bench: Bench, *, blocked: int) -> dict[str, Any]:
    """What claims cost beside ``blocked`` older jobs under a full key, and beside none.

    The claims take plain jobs, or jobs of ten other keys. Idle ones find nothing, once a second.
    """
    none, beside = (_claim_costs(bench, blocked=count) for count in (0, blocked))
    return {
        "blocked": blocked,
        **{f"{name}_none": value for name, value in none.items()},
        **beside,
        "growth": max(
            beside[f"{kind}_mean_ms"] / none[f"{kind}_mean_ms"] for kind in ("plain", "keyed")
        ),
    }


def _claim_costs(bench: Bench, *, blocked: int) -> dict[str, float]:
    bench.contestant.clear()
    bench.fill("full", 1)
    _occupy_the_key()
    bench.fill("full", blocked)
    found: dict[str, float] = {}
    for kind, body in (("idle", None), ("plain", "noop"), ("keyed", "orm-1-limit")):
        if body:
            bench.fill(body, CLAIMS * CLAIM_SIZE)
        settle()
        costs = _claims(CLAIMS) if body else _claims(_IDLE_POLLS, apart=timedelta(seconds=1))
        found |= {f"{kind}_{name}": value for name, value in costs.items()}
    return found


def _occupy_the_key() -> None:
    request = ClaimRequest(
        pump_id=new_id(),
        queues=("bench",),
        limit=1,
        lease_duration=timedelta(days=1),
        declared=_DECLARED,
    )
    if not default_store().claim(request, now=timezone.now()).jobs:
        raise SystemExit("the job that should fill the key was not claimed")


def _claims(count: int, *, apart: timedelta = timedelta(0)) -> dict[str, float]:
    """Return the averages of ``count`` claims. ``jobs`` shows if cheap claims were only small."""
    waiting = Job.objects.filter(state="scheduled")
    jobs, buffers = waiting.count(), _buffers()
    took, _plans = time_claims(count=count, declared=_DECLARED, apart=apart)
    buffers = _buffers() - buffers
    found = {
        "mean_ms": statistics.mean(took),
        "p50_ms": statistics.median(took),
        "jobs": (jobs - waiting.count()) / count,
    }
    if connection.vendor == "postgresql":
        found["buffers"] = buffers / count
    return found


def _buffers() -> int:
    """Return how many buffers all statements have read so far. Only PostgreSQL counts them."""
    if connection.vendor != "postgresql":
        return 0
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT coalesce(sum(shared_blks_hit + shared_blks_read), 0) FROM pg_stat_statements"
            " WHERE query !~ 'pg_stat_'"
            " AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database())"
        )
        return int(cursor.fetchone()[0])
