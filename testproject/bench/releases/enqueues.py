"""What one enqueue adds to a request's transaction, with the notification after its commit."""

import statistics
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from django.db import connection, transaction

from testproject.bench.delay import DelayProxy
from testproject.bench.models import Row
from testproject.bench.releases.situations import REQUESTS
from testproject.bench.workloads import Bench

_SAMPLES: Final = 40
#: Longer than notifications are throttled, so that each request sends its own.
_PAUSE_SECONDS: Final = 0.012


def request(bench: Bench, name: str) -> dict[str, Any]:
    """Return the time and the round trips of a call, or nothing if the contestant lacks it."""
    if REQUESTS[name].kind not in bench.contestant.keyed_calls:
        return {}
    figures = {"added_ms": added_milliseconds(bench, name)}
    if connection.vendor != "sqlite":
        figures["round_trips"] = added_round_trips(bench, name)
    return figures


def added_milliseconds(bench: Bench, name: str) -> float:
    """Return the median time that the call adds to a request."""
    return 1000 * _measure_added(bench, name, time.perf_counter, samples=_SAMPLES)


def added_round_trips(bench: Bench, name: str) -> float:
    """Return the call's round trips, as a proxy in front of the local server counts them."""
    port = connection.settings_dict["PORT"]
    proxy = DelayProxy(int(port), delay_seconds=0)
    connection.close()
    connection.settings_dict["PORT"] = proxy.port
    try:
        return _measure_added(bench, name, lambda: proxy.round_trips, samples=5)
    finally:
        connection.close()
        connection.settings_dict["PORT"] = port


def _measure_added(bench: Bench, name: str, meter: Callable[[], float], *, samples: int) -> float:
    def run_request(call: Callable[[], object]) -> float:
        time.sleep(_PAUSE_SECONDS)
        before = meter()
        with transaction.atomic():
            Row.objects.filter(pk=1).update(n=0)
            call()
        return meter() - before

    bench.contestant.clear()
    kind, is_key_taken = REQUESTS[name]
    differences = []
    for number in range(samples):
        enqueue = partial(bench.contestant.keyed_calls[kind], f"key:{number}")
        if is_key_taken:
            enqueue()
        differences.append(run_request(enqueue) - run_request(lambda: None))
    return statistics.median(differences)
