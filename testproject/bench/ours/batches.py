"""The job types of the ``items`` workloads, and their calls. Releases before 2.2 lack ``Batch``."""

from collections.abc import Callable
from typing import Any

import backwave_django as backwave
from testproject.bench import bodies

_KEYS = 5_000


def _serve_key(numbers: list[int], _key: int) -> None:
    bodies.items(numbers)


def declare() -> dict[str, tuple[backwave.JobType[Any, None], Callable[[int], tuple[Any, ...]]]]:
    """Return each workload's job type, and a function that gives a job's number its arguments."""
    if not hasattr(backwave, "Batch"):
        return {}
    batch = backwave.Batch(bodies.BATCH_SIZE, wait=bodies.BATCH_WAIT_SECONDS)
    items = backwave.job("bench.items", queue="bench", batch=batch)(bodies.items)
    keyed = backwave.job("bench.items_of_key", queue="bench", batch=batch)(_serve_key)
    return {
        "items": (items, lambda number: ([number],)),
        "items-keys": (keyed, lambda number: ([number], number % _KEYS)),
    }
