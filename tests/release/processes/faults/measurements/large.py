"""How fast pumps work on large tables."""

import os
from contextlib import closing
from copy import replace
from datetime import timedelta
from pathlib import Path
from statistics import median, quantiles

from django.db import connection
from django.utils import timezone

from backwave_django.core.store_settings import StoreSettings
from backwave_django.jobs.ids import new_id
from backwave_django.models import Job
from backwave_django.store import PumpStore, open_pump_store
from tests.release.processes.app.ledger import now
from tests.release.processes.faults.measurements.environment import print_line
from tests.release.processes.faults.runner import FaultRunner
from tests.support.builders import MINUTE, claim_request, new_job, succeeded
from tests.support.waiting import until

QUEUES = ("default", "mail", "bulk")
BATCH = 20
CHUNK = 10_000
#: How many ended jobs and how many due jobs make a large table.
SIZES = {"postgresql": (1_000_000, 200_000), "sqlite": (230_000, 50_000)}


def run(directory: Path) -> int:
    """Claim and report as a pump does, without job functions, while the table grows and shrinks."""
    ended, due = SIZES[connection.vendor]
    store = open_pump_store(
        "default", StoreSettings(), application_name="backwave:large", lease_duration=MINUTE
    )
    with closing(store), closing(FaultRunner(environ=os.environ, directory=directory)) as runner:
        _enqueue(store, CHUNK)
        _measure_claims(store, "a small table")
        _enqueue(store, ended)
        long_ago = timezone.now() - timedelta(days=60)
        Job.objects.update(state="succeeded", cause="succeeded", terminal_at=long_ago)
        with connection.cursor() as cursor:
            cursor.execute("VACUUM")
        _enqueue(store, CHUNK)
        _measure_claims(store, f"{ended:,} ended jobs")
        _enqueue(store, due)
        _measure_claims(store, f"and {due:,} due jobs")
        _measure_purge(store, runner)
        if connection.vendor == "postgresql":
            with closing(connection.copy()) as other, other.cursor() as cursor:
                cursor.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
                for part in range(1, 11):
                    _measure_claims(store, f"an old snapshot, part {part} of 10")
    return 0


def _measure_purge(store: PumpStore, runner: FaultRunner) -> None:
    old = Job.objects.filter(state="succeeded", terminal_at__lt=timezone.now() - timedelta(days=59))
    before = old.count()
    environ = {"PGOPTIONS": "-c statement_timeout=5s"}
    purge = runner.manage("backwave_purge", environ=environ)
    until(lambda: old.count() < before)
    _measure_claims(store, "during a purge")
    purge.terminate()
    purge.wait()
    print_line(f"the purge was interrupted with {old.count():,} old jobs left")
    runner.manage("backwave_purge", environ=environ)
    until(lambda: not runner.running_processes(), seconds=1_200)
    print_line(f"the next purge left {old.count():,}")


def _enqueue(store: PumpStore, count: int) -> None:
    job = new_job(1, due_at=None)
    for _ in range(count // CHUNK):
        store.enqueue(
            [replace(job, id=new_id(), queue=QUEUES[n % 3], priority=n % 5) for n in range(CHUNK)]
        )


def _measure_claims(store: PumpStore, title: str) -> None:
    request, claims, began = claim_request(queues=QUEUES, limit=BATCH), [], now()
    for _ in range(CHUNK // BATCH):
        claim_began = now()
        jobs = store.claim(request, now=timezone.now()).jobs
        claims.append(1000 * (now() - claim_began))
        assert len(jobs) == BATCH, "enough jobs are due"
        store.report([succeeded(job) for job in jobs], now=timezone.now())
    rate, p95 = CHUNK / (now() - began), quantiles(claims, n=100)[94]
    print_line(
        f"{title:32}{rate:6.0f} jobs/s; a claim {median(claims):5.1f} ms, {p95:5.1f} ms (95 %)"
    )
