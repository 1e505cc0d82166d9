"""A soak test: what grows over hours while pumps work, start, stop and are killed."""

import itertools
import os
import secrets
from datetime import timedelta
from pathlib import Path

from django.db.models import Count

from backwave_django.models import Job
from tests.release.processes.app import jobs as field_jobs
from tests.release.processes.app.ledger import Ledger, now
from tests.release.processes.faults import jobs
from tests.release.processes.faults.final_checks import assert_system_is_healthy
from tests.release.processes.faults.measurements.audit import JobAudit
from tests.release.processes.faults.measurements.environment import print_line
from tests.release.processes.faults.measurements.samples import (
    Sample,
    format_samples,
    measure_growth,
    take_sample,
)
from tests.release.processes.faults.pausing import sleep_for
from tests.release.processes.faults.runner import FaultRunner
from tests.release.processes.faults.seeding import schedule_every_second
from tests.release.processes.faults.servers import RepeatingThread
from tests.release.processes.job_processes import kill_job_process
from tests.release.processes.processes import Process

STEADY_PUMPS = 2
FEED_SECONDS = 0.25
CHURN_SECONDS = 15.0
SAMPLE_SECONDS = 3.0
KILL_SECONDS = 1.0
#: How long the last jobs may take, with their retries.
FINISH_SECONDS = 120.0
BATCH = 20
#: Short, so that what is deleted keeps pace with what is made within a run of some minutes.
RETENTION_SECONDS = 30
RETENTION = dict.fromkeys(
    ("SUCCEEDED", "CANCELLED", "EXPIRED", "DEAD_LETTERED", "QUARANTINED", "DEAD_PUMPS"),
    RETENTION_SECONDS,
)


def run(directory: Path, *, seconds: float, pool_type: str) -> int:
    """Soak for this long, and print a report. Return 0 if nothing grows or gets lost."""
    runner = FaultRunner(environ=dict(os.environ), directory=directory)
    try:
        return _run_soak(runner, Ledger(directory / "ledger"), seconds=seconds, pool_type=pool_type)
    finally:
        runner.close()


def _run_soak(runner: FaultRunner, ledger: Ledger, *, seconds: float, pool_type: str) -> int:
    schedule_every_second()
    steady = [_start_pump(runner, pool_type) for _ in range(STEADY_PUMPS)]
    audit = JobAudit()
    # The first worker is spared, so that its processes live long enough to show a leak.
    killer = _JobProcessKiller(steady[1:] if pool_type == "processes" else [])
    began, samples = now(), list[Sample]()
    with (
        RepeatingThread(_JobFeeder(audit).step, every_seconds=FEED_SECONDS) as feed,
        RepeatingThread(_PumpChurner(runner, pool_type).step, every_seconds=CHURN_SECONDS) as churn,
        RepeatingThread(killer.step, every_seconds=KILL_SECONDS) as kill,
    ):
        while now() - began < seconds:
            sleep_for(SAMPLE_SECONDS)
            for thread in (feed, churn, kill):
                assert thread.problem is None, thread.problem
            audit.collect()
            samples.append(take_sample(steady, at=now() - began))
    _wait_for_last_jobs(audit)
    is_flat = _report_growth(samples)
    has_kept_promises = _report_jobs(audit, ledger, kills=killer.kills)
    assert_system_is_healthy(runner, ledger)
    codes = runner.stop(*runner.running_processes())
    states = dict(Job.objects.values_list("state").annotate(Count("id")))
    print_line(f"\njobs left: {states}; exit codes at the end: {codes}")
    return 0 if is_flat and has_kept_promises and not any(codes) else 1


def _wait_for_last_jobs(audit: JobAudit) -> None:
    began = now()
    audit.collect()
    while audit.pending and now() - began < FINISH_SECONDS:
        sleep_for(1)
        audit.collect()


def _start_pump(runner: FaultRunner, pool_type: str) -> Process:
    top = {"RETENTION": RETENTION}
    return runner.start_pump_and_wait(top=top, POOL_TYPE=pool_type, POOL_SIZE=8, SHUTDOWN_TIMEOUT=5)


def _report_growth(samples: list[Sample]) -> bool:
    for line in format_samples(samples):
        print_line(line)
    print_line()
    growths = measure_growth(samples)
    print_line(f"{'':12} {'40-60 %':>10} {'80-100 %':>10} {'growth':>9}")
    for growth in growths:
        print_line(str(growth))
    is_flat = all(growth.is_flat for growth in growths)
    print_line("Nothing grows.\n" if is_flat else "SOMETHING GROWS.\n")
    return is_flat


def _report_jobs(audit: JobAudit, ledger: Ledger, *, kills: int) -> bool:
    for line in audit.format_ends():
        print_line(line)
    print_line(f"{kills:8} job processes were killed, and {len(audit.crashes)} attempts crashed")
    violations = audit.count_violations(ledger)
    for name, count in violations.items():
        print_line(f"{count:8} {name}")
    return not any(violations.values()) and len(audit.crashes) <= kills


class _JobFeeder:
    """Enqueues a mix of all kinds of job."""

    def __init__(self, audit: JobAudit) -> None:
        self._audit = audit
        self._numbers = itertools.count()

    def step(self) -> None:
        number = next(self._numbers)
        handles = [
            *jobs.query.enqueue_many([()] * (BATCH // 2)),
            *jobs.short.enqueue_many([(0.005,)] * (BATCH // 2)),
            *jobs.work_once.enqueue_many([(0,), (0.2,)]),
            field_jobs.fail.enqueue(),
            parent := field_jobs.noop.enqueue(),
            field_jobs.noop.options(after=parent).enqueue(),
            jobs.short.options(delay=timedelta(seconds=2)).enqueue(0),
            jobs.short.options(
                unique=f"key {number % 50}", if_duplicate="allow_after_failure"
            ).enqueue(0),
            jobs.work.options(deadline=timedelta(seconds=20)).enqueue(0.3),
        ]
        if number % 20 == 0:
            handles.append(jobs.work.options(delay=timedelta(hours=1)).enqueue(0))
            handles[-1].cancel(actor="field")
        for handle in handles:
            if handle.created:
                self._audit.expect(handle.id)


class _JobProcessKiller:
    """Kills a random job process of each given worker, whether it is busy or idle."""

    def __init__(self, workers: list[Process]) -> None:
        self._workers = workers
        self.kills = 0

    def step(self) -> None:
        for worker in self._workers:
            if kill_job_process(worker.pid, choose=secrets.choice):
                self.kills += 1


class _PumpChurner:
    """Starts a pump process again and again, and alternately drains and kills it."""

    def __init__(self, runner: FaultRunner, pool_type: str) -> None:
        self._pool_type = pool_type
        self._field = runner
        self._process: Process | None = None
        self._should_kill = itertools.cycle((False, True))

    def step(self) -> None:
        if self._process is None:
            self._process = _start_pump(self._field, self._pool_type)
            return
        if next(self._should_kill):
            self._process.kill()
        else:
            self._field.stop(self._process)
        self._process = None
