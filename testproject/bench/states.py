"""Large states of the tables, in which claims and drains must be as quick as over empty ones."""

import os
import re
import statistics
import time
from collections.abc import Callable
from contextlib import ExitStack
from datetime import timedelta
from typing import Any, Final

from django.db import connection
from django.utils import timezone

from backwave_django.conf import get_config
from backwave_django.core.contract import ClaimRequest
from backwave_django.core.driver.events import AttemptSucceeded
from backwave_django.core.driver.verdicts import decide_outcome
from backwave_django.core.lifecycle.checkpoints import WAITING_CHECKPOINT, WaitKind
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import Outcome
from backwave_django.core.lifecycle.retries import Retry, RetryPolicies
from backwave_django.core.limits.keys import DeclaredLimits
from backwave_django.jobs.ids import new_id
from backwave_django.store import PumpStore, open_pump_store
from backwave_django.store.sql.statements import Statement
from testproject.bench.copies import insert_copies
from testproject.bench.ledger import END, START
from testproject.bench.transactions import open_snapshot
from testproject.bench.workers import wait_until
from testproject.bench.workloads import Bench

#: Queues of the backlog; the worker serves all of them.
QUEUES: Final = ("bench", "bench-b", "bench-c")
CLAIMS: Final = 500
CLAIM_SIZE: Final = 20
_WATCHED: Final = ("job", "lease", "outcome", "dependency")
_LEASE: Final = timedelta(minutes=1)

_AGO: Final = {
    "postgresql": "t.due_at - interval '1 hour'",
    "sqlite": "datetime(t.due_at, '-1 hour')",
    "mysql": "t.due_at - INTERVAL 1 HOUR",
}
_LATER: Final = {
    "postgresql": "t.due_at + interval '1 year'",
    "sqlite": "datetime(t.due_at, '+1 year')",
    "mysql": "t.due_at + INTERVAL 1 YEAR",
}


def _backlog(bench: Bench, rows: int) -> None:
    queue = (
        f"CASE g %% 3 WHEN 0 THEN '{QUEUES[0]}' WHEN 1 THEN '{QUEUES[1]}' ELSE '{QUEUES[2]}' END"
    )
    insert_copies(bench, rows, queue=queue, priority="g %% 5 - 2", due_at=_AGO[connection.vendor])


def _future(bench: Bench, rows: int) -> None:
    insert_copies(bench, rows, priority="-100", due_at=_LATER[connection.vendor])


def _sleeping(bench: Bench, rows: int) -> None:
    """Jobs as ``ctx.snooze`` leaves them, in the lane of the measured ones."""
    insert_copies(bench, rows, due_at=_LATER[connection.vendor], run="1")
    with connection.cursor() as cursor:
        cursor.execute(
            "INSERT INTO backwave_outcome (job_id, run, attempt, kind, state, finished_at)"
            " SELECT id, 1, 1, 'snoozed', state, created_at FROM backwave_job WHERE run = 1"
        )
        for name in (WaitKind.SNOOZE.key("trial"), WAITING_CHECKPOINT):
            cursor.execute(
                "INSERT INTO backwave_checkpoint"
                " (job_id, name, value, version, run, saves, saved_at)"
                " SELECT id, %s, '1', 1, 1, 1, created_at FROM backwave_job WHERE run = 1",
                [name],
            )


def _finished(bench: Bench, rows: int) -> None:
    _ended(bench, rows * 23 // 100 if connection.vendor == "sqlite" else 4 * rows)


def _history(bench: Bench, rows: int) -> None:
    _ended(bench, rows)
    _backlog(bench, rows // 5)


def _ended(bench: Bench, rows: int) -> None:
    insert_copies(
        bench, rows, state="'succeeded'", cause="'succeeded'", terminal_at="t.due_at", run="1"
    )
    with connection.cursor() as cursor:
        cursor.execute(
            "INSERT INTO backwave_outcome (job_id, run, attempt, kind, state, cause, finished_at)"
            " SELECT id, 1, 1, 'succeeded', 'succeeded', 'succeeded', terminal_at FROM backwave_job"
            " WHERE state = 'succeeded'"
        )


def _nothing(_bench: Bench, _rows: int) -> None:
    """The tables stay as they are; what is special happens while the drain runs."""


def _never_analysed(bench: Bench, rows: int) -> None:
    """Statistics say that the tables are empty, and nobody looks again."""
    with connection.cursor() as cursor:
        for name in _WATCHED:
            cursor.execute(f"ALTER TABLE backwave_{name} SET (autovacuum_enabled = false)")
            cursor.execute(f"ANALYZE backwave_{name}")
    insert_copies(bench, rows // 5, due_at=_AGO[connection.vendor])


STATES: Final[dict[str, Callable[[Bench, int], None]]] = {
    "backlog": _backlog,
    "future": _future,
    "sleeping": _sleeping,
    "finished": _finished,
    "history": _history,
    "snapshot": _nothing,
    "stale": _never_analysed,
}


def flat(bench: Bench, state: str, *, rows: int, explain: bool) -> dict[str, Any]:
    """The drain in a large state against the drain over empty tables, and what a claim takes."""
    if state in {"snapshot", "stale"} and connection.vendor != "postgresql":
        raise SystemExit(f"the state {state!r} is one of PostgreSQL")
    os.environ["BENCH_QUEUES"] = ",".join(QUEUES)
    jobs = max(bench.jobs, 20 * bench.jobs if state == "snapshot" else 0)
    bench.contestant.clear()
    empty = drained(bench, jobs, fill=True)
    bench.contestant.clear()
    STATES[state](bench, rows)
    if state != "stale":
        settle()
    with ExitStack() as stack:
        stack.callback(_look_after_tables)
        if state == "snapshot":
            stack.enter_context(open_snapshot())
        fill = state not in {"backlog", "history", "stale"}
        rate = drained(bench, jobs, fill=fill)
        found = _claims(bench, fill=fill, explain=explain)
    return {"rows": rows, "rate_empty": empty, "rate": rate, "flatness": rate / empty, **found}


def _look_after_tables() -> None:
    if connection.vendor == "postgresql":
        with connection.cursor() as cursor:
            for name in _WATCHED:
                cursor.execute(f"ALTER TABLE backwave_{name} RESET (autovacuum_enabled)")


def settle() -> None:
    """Renew the statistics of the tables, as the database would after a while."""
    tables = ", ".join(f"backwave_{name}" for name in _WATCHED)
    how = {"postgresql": "VACUUM ANALYZE", "sqlite": "ANALYZE", "mysql": f"ANALYZE TABLE {tables}"}
    with connection.cursor() as cursor:
        cursor.execute(how[connection.vendor])


def drained(bench: Bench, jobs: int, *, fill: bool) -> float:
    """Jobs a second over the first ``jobs`` of them; there may be more."""
    bench.ledger.clear()
    if fill:
        bench.fill("noop", jobs)
    with bench.workers(bench.processes):
        wait_until(bench.drained(jobs), seconds=10 * bench.seconds, what="last end")
    entries = list(bench.ledger.entries())
    first = min(entry.at for entry in entries if entry.kind == START)
    ends = sorted(entry.at for entry in entries if entry.kind == END)
    return jobs / (ends[jobs - 1] - first)


def _claims(bench: Bench, *, fill: bool, explain: bool) -> dict[str, Any]:
    """Milliseconds of one pump's claims, and the plans that its session keeps."""
    if fill:
        bench.fill("noop", CLAIMS * CLAIM_SIZE)
    took, plans = time_claims(count=CLAIMS, explain=explain)
    cuts = statistics.quantiles(took, n=100)
    return {"claim_p50_ms": cuts[49], "claim_p95_ms": cuts[94], **plans}


def time_claims(
    *,
    count: int,
    explain: bool = False,
    declared: DeclaredLimits | None = None,
    apart: timedelta = timedelta(0),
) -> tuple[list[float], dict[str, str]]:
    """Claim and report without job functions. Return the milliseconds of each round trip.

    The store is told that the time ``apart`` has passed between two claims.
    """
    store = open_pump_store(
        "default",
        get_config().store_settings,
        application_name="bench",
        lease_duration=_LEASE,
    )
    pump, retries = new_id(), RetryPolicies(default=Retry(), own={})
    request = ClaimRequest(
        pump_id=pump,
        queues=QUEUES,
        limit=CLAIM_SIZE,
        lease_duration=_LEASE,
        retries=retries,
        declared=declared or DeclaredLimits(),
    )
    took: list[float] = []
    outcomes: list[Outcome] = []
    try:
        for number in range(count):
            now = timezone.now() + number * apart
            began = time.perf_counter()
            # As a pump does: the first claims, all others report as well.
            if outcomes:
                _, answer = store.report_and_claim(outcomes, request, now=now)
            else:
                answer = store.claim(request, now=now)
            took.append(1000 * (time.perf_counter() - began))
            outcomes = [_returned(job) for job in answer.jobs]
        plans = {"plans": _plans(store)} if explain and connection.vendor == "postgresql" else {}
    finally:
        store.close()
    return took, plans


def _returned(job: LeasedJob) -> Outcome:
    now = timezone.now()
    ended = AttemptSucceeded(job.lease_id, now, now)
    return decide_outcome(ended, job=job, signalled=None, now=now)


def _plans(store: PumpStore) -> str:
    """What the planner keeps for each statement of this session, made when it first ran."""
    prepared = Statement("SELECT name, statement FROM pg_prepared_statements ORDER BY name")
    texts: list[str] = []
    for name, text in store.executor.fetch(prepared, {}):
        count = len(set(re.findall(r"\$\d+", text)))
        given = f"({', '.join(['NULL'] * count)})" if count else ""
        explain = Statement(f"EXPLAIN EXECUTE {name}{given}")
        lines = [row[0] for row in store.executor.fetch(explain, {})]
        texts.append("\n".join([text.strip(), "", *lines, ""]))
    return "\n".join(texts)
