"""How long a gather of ten parts takes on idle workers."""

import statistics
from datetime import datetime
from typing import Any, Final, cast

from backwave_django.models import Job
from testproject.bench.ours.jobs import gather_ten
from testproject.bench.workers import wait_until
from testproject.bench.workloads import Bench

_GATHERS: Final = 7
_PAUSE_SECONDS: Final = 0.3


def fan_in(bench: Bench) -> dict[str, Any]:
    """Compare empty parts, which end while their job is suspending, with parts that sleep."""
    empty, sleeping = gather_milliseconds(bench, 0), gather_milliseconds(bench, 0.05)
    return {"empty_ms": empty, "sleeping_ms": sleeping, "empty_to_sleeping": empty / sleeping}


def gather_milliseconds(bench: Bench, part_seconds: float) -> float:
    """Return the median time from the enqueue of a gathering job to its success."""
    bench.contestant.clear()
    took = []
    with bench.workers(bench.processes):
        for _ in range(1 + _GATHERS):
            done = Job.objects.filter(pk=gather_ten.enqueue(part_seconds).id, state="succeeded")
            wait_until(done.exists, seconds=bench.seconds, what="the gather", every=_PAUSE_SECONDS)
            began_at, ended_at = done.values_list("created_at", "terminal_at").get()
            took.append((cast("datetime", ended_at) - began_at).total_seconds())
    return 1000 * statistics.median(took[1:])  # The first has waited for the workers to start.
