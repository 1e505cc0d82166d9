"""Items at a steady rate with a retention of a minute, beside plain jobs.

The tables' size, the rate and the plain jobs' latency must level off.
"""

import os
import statistics
import sys
import time
from collections.abc import Sequence
from datetime import timedelta
from typing import Any, Final, NamedTuple

from django.utils import timezone

from backwave_django.models import Outcome
from testproject.bench.endurance.samples import Sample, costs_between, take_sample
from testproject.bench.ours.jobs import TYPES
from testproject.bench.workers import Workers, wait_until
from testproject.bench.workloads import Bench

_RETENTION_SECONDS: Final = 60
#: Each tick enqueues its share of the items, and one plain job.
_TICKS_PER_SECOND: Final = 5
#: Shorter than the retention, so that the plain jobs since the last sample still exist.
_SAMPLE_SECONDS: Final = 30


class _Period(NamedTuple):
    """A sample, with the latencies of the plain jobs that have started since the one before."""

    sample: Sample
    latencies_ms: list[float]


def items_volume(bench: Bench) -> dict[str, Any]:
    """Run for ``BENCH_VOLUME_MINUTES``, and compare the last quarter with the second."""
    seconds = 60 * float(os.environ.get("BENCH_VOLUME_MINUTES", "20"))
    if seconds < 4 * _SAMPLE_SECONDS:
        raise SystemExit("BENCH_VOLUME_MINUTES must be 2 or more")
    items_per_tick = max(int(os.environ.get("BENCH_VOLUME_RATE", "2000")) // _TICKS_PER_SECOND, 1)
    os.environ["BENCH_TYPE_RETENTION"] = str(_RETENTION_SECONDS)
    bench.contestant.clear()
    bench.ledger.clear()
    periods: list[_Period] = []
    enqueued = 0
    with bench.workers(bench.processes) as workers:
        began_at = time.monotonic()
        for tick in range(int(seconds * _TICKS_PER_SECOND) + 1):
            time.sleep(max(began_at + tick / _TICKS_PER_SECOND - time.monotonic(), 0))
            if tick % (_SAMPLE_SECONDS * _TICKS_PER_SECOND) == 0:
                periods.append(_end_period(bench, workers, at=time.monotonic() - began_at))
                _show_progress(periods)
            bench.contestant.enqueue_many("items", range(enqueued, enqueued + items_per_tick))
            bench.contestant.enqueue("noop", enqueued + items_per_tick)
            enqueued += items_per_tick + 1
        wait_until(bench.drained(enqueued), seconds=bench.seconds, what="last end", every=1)
    # The first quarter fills the tables. Each quarter begins with the last sample before it.
    quarter = (len(periods) - 1) // 4
    second = _summarize(periods[quarter : 2 * quarter + 1])
    last = _summarize(periods[-quarter - 1 :])
    return {
        "jobs": enqueued,
        **last,
        **{f"{name}_ratio": last[name] / second[name] for name in last},
        "ran_once": bench.ledger.has_each_run_once(enqueued),
    }


def _end_period(bench: Bench, workers: Workers, *, at: float) -> _Period:
    workers.check()
    since = timezone.now() - timedelta(seconds=_SAMPLE_SECONDS)
    starts = Outcome.objects.filter(job__wire_name=TYPES["noop"].wire_name, started_at__gte=since)
    latencies = [
        1000 * (started_at - created_at).total_seconds()
        for started_at, created_at in starts.values_list("started_at", "job__created_at")
        if started_at is not None
    ]
    sample = take_sample(workers, at=at, jobs=bench.ledger.count() // 2, has_snapshot=False)
    return _Period(sample, latencies)


def _summarize(periods: Sequence[_Period]) -> dict[str, float]:
    """Return the figures of the time between the first and the last of these samples."""
    costs = costs_between(periods[0].sample, periods[-1].sample)
    latencies = [latency for period in periods[1:] for latency in period.latencies_ms]
    percentiles = statistics.quantiles(latencies, n=100, method="inclusive")
    return {
        "rate": costs.jobs_per_second,
        "cpu_ms": costs.cpu_ms,
        "mib": max(sum(period.sample.sizes_mib.values()) for period in periods[1:]),
        "plain_p50_ms": percentiles[49],
        "plain_p99_ms": percentiles[98],
    }


def _show_progress(periods: Sequence[_Period]) -> None:
    if len(periods) == 1:
        return
    sample = periods[-1].sample
    figures = " ".join(f"{name} {value:,.2f}" for name, value in _summarize(periods[-2:]).items())
    sys.stderr.write(
        f"{sample.at / 60:4.1f} min: {figures} oldest_s {sample.oldest_job_seconds:.0f}\n"
    )
    sys.stderr.flush()
