"""The invariants that must hold after every test, whatever fault it injected."""

from dataclasses import dataclass
from typing import Any
from uuid import UUID

from django.db import connection
from django.db.models import Count, F, Q

from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES
from backwave_django.models import Job, Lease, Outcome
from backwave_django.monitor.database import database_clock
from backwave_django.monitor.health.doctor import run_diagnostics
from tests.release.processes.app.jobs import noop
from tests.release.processes.app.ledger import Ledger
from tests.release.processes.faults.runner import QUICK_TIMINGS, FaultRunner
from tests.support.waiting import until

#: The margin that each bound gets for a busy machine.
SLACK_SECONDS = 10.0
#: The doctor's alerts that must never appear, not even briefly.
INCONSISTENCY_CODES = {"orphan_lease", "dead_edge"}


@dataclass(frozen=True, kw_only=True)
class TimeBounds:
    """The time bounds that follow from a test's settings, in seconds."""

    lease: float = QUICK_TIMINGS["LEASE_DURATION"]
    sweep: float = QUICK_TIMINGS["MAINTENANCE_INTERVAL"]
    poll: float = QUICK_TIMINGS["POLL_INTERVAL"]


def assert_system_is_healthy(
    runner: FaultRunner, ledger: Ledger, bounds: TimeBounds | None = None
) -> None:
    """Check the final invariants. Running pumps continue. If there is none, one is started."""
    bounds = bounds or TimeBounds()
    ended = _read_terminal_jobs()
    _assert_new_job_runs(runner, ledger, bounds)
    until(
        lambda: not _has_leased_job_without_live_lease(),
        seconds=2 * bounds.lease + bounds.sweep + SLACK_SECONDS,
        what="every leased job has a live lease",
    )
    _assert_one_outcome_per_attempt()
    now = _read_terminal_jobs()
    assert {job_id: now.get(job_id) for job_id in ended} == ended, "a terminal state changed"
    until(lambda: not find_idle_transactions(), what="nobody idles in a transaction")
    alert_codes = {alert.code for alert in run_diagnostics(node_clock=database_clock())}
    assert not alert_codes & INCONSISTENCY_CODES


def _read_terminal_jobs() -> dict[UUID, tuple[Any, ...]]:
    rows = Job.objects.filter(state__in=TERMINAL_JOB_STATES).values_list(
        "id", "state", "cause", "run", "spent", "output", "terminal_at"
    )
    return {row[0]: tuple(row[1:]) for row in rows}


def _assert_new_job_runs(runner: FaultRunner, ledger: Ledger, bounds: TimeBounds) -> None:
    # A high priority, because this checks the pump and not the backlog.
    fresh = noop.options(priority=100).enqueue()
    if not runner.running_processes():
        assert runner.start_pump("--max-jobs", "1").wait() == 0
    until(
        lambda: any(entry.job_id == fresh.id for entry in ledger.of("start")),
        seconds=bounds.poll + 1 + SLACK_SECONDS,
        what="a fresh job starts",
    )
    until(lambda: fresh.refresh().state == "succeeded", what="a fresh job succeeds")


def _has_leased_job_without_live_lease() -> bool:
    clock = database_clock()
    live = Lease.objects.filter(expires_at__gt=clock).values("job_id")
    return Job.objects.filter(state="leased").exclude(id__in=live).exists()


def _assert_one_outcome_per_attempt() -> None:
    ended = Q(outcomes__state__in=TERMINAL_JOB_STATES)
    jobs = Job.objects.annotate(
        recorded=Count("outcomes", filter=Q(outcomes__run__isnull=False)),
        ends=Count("outcomes", filter=ended),
    )
    assert not jobs.filter(recorded__gt=F("run")).exists(), "more outcomes than runs"
    assert not jobs.filter(ends__gt=1).exists(), "a job has ended twice"
    assert not jobs.filter(state__in=TERMINAL_JOB_STATES, ends=0).exists(), (
        "a job has ended without a trace"
    )
    doubled = Outcome.objects.filter(run__isnull=False).values("job", "run").annotate(n=Count("id"))
    assert not doubled.filter(n__gt=1).exists(), "an attempt has two outcomes"


def find_idle_transactions(*, longer_than: float = 1.0) -> list[str]:
    """Return the names of the sessions that are idle inside a transaction."""
    if connection.vendor != "postgresql":
        return []
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT application_name FROM pg_stat_activity WHERE datname = current_database() "
            "AND state LIKE 'idle in transaction%%' "
            "AND extract(epoch FROM clock_timestamp() - state_change) > %s",
            [longer_than],
        )
        return [name for (name,) in cursor.fetchall()]
