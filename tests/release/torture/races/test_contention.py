"""Claims and limits while many claim at once: limits hold, nobody starves, nothing deadlocks."""

import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from itertools import cycle, islice

import pytest
from django.db import connection, transaction

from backwave_django import models
from backwave_django.core.lifecycle.outcomes import Outcome, ReportStatus
from backwave_django.core.limits.keys import queue_key
from backwave_django.store.opening import PumpStore
from backwave_django.store.sql.faults import is_deadlock
from tests.release.torture.races.concurrency import (
    open_own_store,
    retry_while_busy,
    run_concurrently,
)
from tests.support.builders import ACTOR, T0, claim_request, new_job, succeeded, uid
from tests.support.scale import SCALE

pytestmark = pytest.mark.django_db(transaction=True)

CLAIMERS = 8
JOBS = 2000 * SCALE
LIMITS = {"one": 1, "three": 3, "free": None}
#: One in ten under the limit of one: each of those is a round trip of its own.
QUEUES = ("one", *["three"] * 3, *["free"] * 6)


@pytest.fixture
def stores() -> Iterator[list[PumpStore]]:
    with ExitStack() as stack:
        yield [stack.enter_context(open_own_store()) for _ in range(CLAIMERS)]


def work(store: PumpStore, number: int, ended: list[str]) -> None:
    """Claim and report until nothing is due; claimers prefer different queues."""
    queues = list(islice(cycle(LIMITS), number % 3, number % 3 + 3))
    request = claim_request(*queues, pump_id=uid(9_100 + number), limit=4)
    while True:
        answer = retry_while_busy(partial(store.claim, request, now=T0))
        if not answer.jobs and answer.next_due is None:
            return
        report(store, [succeeded(job) for job in answer.jobs])
        ended += [job.queue for job in answer.jobs]


def report(store: PumpStore, outcomes: list[Outcome]) -> None:
    """Report, and again what is busy: another may hold a row that it has just failed to claim."""
    while outcomes:
        rows = retry_while_busy(partial(store.report, outcomes, now=T0)).rows
        assert ReportStatus.STALE not in {row.verdict for row in rows}
        busy = {row.lease_id for row in rows if row.verdict is ReportStatus.BUSY}
        outcomes = [outcome for outcome in outcomes if outcome.lease_id in busy]


def look(stop: threading.Event, seen: list[Counter[str]]) -> None:
    """Count live leases over and over, all in one statement."""
    while not stop.wait(0.002):
        seen.append(Counter(models.Lease.objects.values_list("queue", flat=True)))


def test_limits_hold_and_nobody_starves_under_eight_claimers(stores: list[PumpStore]) -> None:
    for queue, limit in LIMITS.items():
        stores[0].set_limit(queue_key(queue), number=limit, actor=ACTOR, now=T0)
    queues = list(islice(cycle(QUEUES), JOBS))
    stores[0].enqueue([new_job(n, queue=queue) for n, queue in enumerate(queues, start=1)])
    ended: list[str] = []
    seen: list[Counter[str]] = []
    problems: list[Exception] = []
    over = threading.Event()

    def claim_all() -> None:
        try:
            problems.extend(
                run_concurrently(*(partial(work, s, n, ended) for n, s in enumerate(stores)))
            )
        finally:
            over.set()

    assert run_concurrently(claim_all, lambda: look(over, seen)) == problems == []
    assert Counter(ended) == Counter(queues)
    assert set(models.Job.objects.values_list("state", "run").distinct()) == {("succeeded", 1)}
    assert models.Outcome.objects.count() == JOBS
    assert len(seen) > 20, "the watcher was held up"
    assert max(counts["one"] for counts in seen) == 1
    assert 2 <= max(counts["three"] for counts in seen) <= 3


@pytest.mark.database("postgresql")
def test_a_deadlock_would_be_told_from_other_outages() -> None:
    both_hold_one = threading.Barrier(2, timeout=30)

    def hold(*numbers: int) -> None:
        with transaction.atomic(), connection.cursor() as cursor:
            for number in numbers:
                cursor.execute("SELECT pg_advisory_xact_lock(%s)", [number])
                if number == numbers[0]:
                    both_hold_one.wait()

    raised = run_concurrently(lambda: hold(1, 2), lambda: hold(2, 1))
    assert [is_deadlock(error) for error in raised] == [True]
    assert not is_deadlock(ValueError())
