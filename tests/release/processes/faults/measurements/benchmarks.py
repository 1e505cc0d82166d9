"""Benchmarks that only report their figures, because no threshold suits every machine."""

import os
from datetime import timedelta
from pathlib import Path
from statistics import median, quantiles

from django.db import connection, transaction
from django.test import override_settings

from backwave_django.conf import get_config
from backwave_django.models import Job, Outcome
from tests.release.processes.app.ledger import now
from tests.release.processes.faults import jobs
from tests.release.processes.faults.measurements.environment import print_line
from tests.release.processes.faults.pausing import sleep_for
from tests.release.processes.faults.runner import FaultRunner, cpu_seconds
from tests.release.processes.faults.servers import fetch
from tests.support.waiting import until

SHORT_JOBS = 600
SHORT_SECONDS = 0.005
LONG_SECONDS = 60.0
ENQUEUES = 2_000
#: Up to 10,000 notifications a second.
FLOOD_SCRIPT = """
import time
from tests.release.processes.faults.servers import fetch
print("sending", flush=True)
while True:
    fetch("SELECT pg_notify('backwave', json_build_object('q', 'default', 'p', p)::text)"
          " FROM generate_series(1, 100) p")
    time.sleep(0.01)
"""


def measure_mixed_durations(directory: Path) -> int:
    """Run hundreds of short job functions without a long one in the pool, and with one."""
    runner = FaultRunner(environ=os.environ, directory=directory)
    try:
        process = runner.start_pump_and_wait(POOL_SIZE=8, LEASE_DURATION=60, HEARTBEAT_INTERVAL=20)
        _measure_job_rate()  # warms threads and caches up
        alone = [_measure_job_rate() for _ in range(3)]
        long = jobs.long.options(priority=10).enqueue(LONG_SECONDS)
        until(lambda: long.refresh().state == "leased")
        beside = [_measure_job_rate() for _ in range(3)]
        assert long.refresh().state == "leased", "the long body ran all the while"
        process.kill()
    finally:
        runner.close()
    print_line(
        f"{SHORT_JOBS} bodies of {SHORT_SECONDS * 1000:g} ms in a pool of 8, medians of three:"
    )
    print_line(f"alone                   {median(alone):7.0f} jobs/s")
    print_line(f"beside one of {LONG_SECONDS:g} s      {median(beside):7.0f} jobs/s")
    # The long job takes one of eight slots, so 7/8 is the best rate if slots are the bottleneck.
    print_line(f"share                   {median(beside) / median(alone):7.0%}")
    if connection.vendor == "postgresql":
        lags = sorted(_read_report_lags())
        percentiles = quantiles(lags, n=100)
        print_line(f"recorded after          {median(lags) * 1000:7.1f} ms (median)")
        print_line(f"                        {percentiles[94] * 1000:7.1f} ms (95 %)")
        print_line(f"                        {lags[-1] * 1000:7.1f} ms (most)")
    return 0


def _measure_job_rate() -> float:
    Job.objects.filter(state="succeeded").delete()
    began = now()
    jobs.short.enqueue_many([(SHORT_SECONDS,)] * SHORT_JOBS)
    until(lambda: Job.objects.filter(state="succeeded").count() >= SHORT_JOBS, seconds=120)
    return SHORT_JOBS / (now() - began)


def _read_report_lags() -> list[float]:
    """Return the seconds from the end of each job function to the commit of its outcome."""
    rows = fetch(
        "SELECT extract(epoch FROM pg_xact_commit_timestamp(o.xmin))::float8 - j.output::float8 "
        "FROM backwave_outcome o JOIN backwave_job j ON j.id = o.job_id "
        "WHERE j.wire_name = 'ground.short' AND o.kind = 'succeeded'"
    )
    return [lag for (lag,) in rows]


def measure_failure_cost(directory: Path) -> int:
    """Run quick jobs of which none, one in four or all fail: first a backlog, then a stream."""
    runner = FaultRunner(environ=os.environ, directory=directory)
    try:
        process = runner.start_pump_and_wait(POOL_SIZE=20, LEASE_DURATION=60, HEARTBEAT_INTERVAL=20)
        for failing in (0, 1, 4) * 3:
            calls = [("x",)] * failing + [("1",)] * (4 - failing)
            before = cpu_seconds(process)
            _measure_start_delays(calls * 1_000, times=1)
            cost = (cpu_seconds(process) - before) / 4
            wait = quantiles(_measure_start_delays(calls * 2, times=200), n=100)[94]
            print_line(
                f"{failing} of 4 fail: {cost:.2f} ms of CPU for a job; waits {wait:.3f} s (95 %)"
            )
    finally:
        runner.close()
    return 0


def _measure_start_delays(calls: list[tuple[str]], *, times: int) -> list[float]:
    """Enqueue ``calls`` every 20 ms. Return how many seconds each job waited for its start."""
    Job.objects.all().delete()
    for _ in range(times):
        jobs.parse.enqueue_many(calls)
        sleep_for(0.02)
    until(lambda: Outcome.objects.count() == times * len(calls))
    rows = Outcome.objects.values_list("started_at", "job__created_at")
    return [(started - created).total_seconds() for started, created in rows if started]


def measure_notification_flood(directory: Path) -> int:
    """Send well-formed notifications to a pump: first while it is idle, then while it works."""
    runner = FaultRunner(environ=os.environ, directory=directory)
    try:
        process = runner.start_pump_and_wait(POOL_SIZE=8, LEASE_DURATION=60, HEARTBEAT_INTERVAL=20)
        _measure_job_rate()
        for _ in range(3):
            alone = _measure_job_rate()
            sender = runner.manage("shell", "-c", FLOOD_SCRIPT)
            until(lambda: "sending" in sender.log)  # noqa: B023 - called at once
            before = cpu_seconds(process)
            sleep_for(5)
            share = (cpu_seconds(process) - before) / 5
            print_line(
                f"idle: {share:.0%} of a core; "
                f"busy: {_measure_job_rate():.0f} jobs/s instead of {alone:.0f}"
            )
            sender.kill()
    finally:
        runner.close()
    return 0


def measure_hint_cost() -> int:
    """Enqueue one by one, with hints and without; then many in one transaction."""
    rates: dict[bool, list[float]] = {}
    for has_hints in (True, False, True, False):
        with override_settings(BACKWAVE={"HINTS": has_hints}):
            assert get_config().hints is has_hints
            rates.setdefault(has_hints, []).append(_measure_enqueue_rate())
    print_line(f"enqueued one by one, with hints     {median(rates[True]):8.0f} jobs/s")
    print_line(f"enqueued one by one, without        {median(rates[False]):8.0f} jobs/s")
    print_line(
        f"share                               {median(rates[True]) / median(rates[False]):8.0%}"
    )
    first, second = (_time_one_transaction(count) for count in (ENQUEUES, 2 * ENQUEUES))
    print_line(f"{ENQUEUES} in one transaction           {first.total_seconds():8.2f} s")
    print_line(f"{2 * ENQUEUES} in one transaction           {second.total_seconds():8.2f} s")
    return 0


def _measure_enqueue_rate() -> float:
    began = now()
    for _ in range(ENQUEUES):
        jobs.short.enqueue(0)
    return ENQUEUES / (now() - began)


def _time_one_transaction(count: int) -> timedelta:
    began = now()
    with transaction.atomic():
        for _ in range(count):
            jobs.short.enqueue(0)
    return timedelta(seconds=now() - began)
