"""Rounds that last a given time, however fast the contestant is."""

import math
from collections.abc import Callable, Iterator
from typing import Any

#: These run before each round, to reopen connections that idled out during the others' turns.
WARM_UP_JOBS = 100
#: Dropping a round for its speed lowers the median, so this leaves enough room to make that rare.
MARGIN = 1.4


def rounds_lasting(
    seconds: float, measure: Callable[[int], dict[str, Any]]
) -> Iterator[dict[str, Any]]:
    """Yield rounds of at least ``seconds``. ``measure`` runs a round with so many jobs.

    The best rate so far decides the number of jobs. A round that ends too soon is run again.
    """
    jobs = WARM_UP_JOBS
    while True:
        measure(WARM_UP_JOBS)
        figures = {"jobs": jobs, **measure(jobs)}
        rate = figures["rate_to_body"]
        if jobs / rate >= seconds:
            yield {**figures, "seconds": jobs / rate}
        jobs = max(jobs, math.ceil(rate * seconds * MARGIN))
