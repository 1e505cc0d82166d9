"""The mix of jobs in the workload ``endurance``. Each batch has the same proportions."""

from typing import Final

import backwave_django as backwave
from testproject.bench import bodies

CUSTOMERS: Final = 5_000
BATCH: Final = 1_000
#: The delays are this many different ones, up to ``LONGEST_DELAY_SECONDS``.
_DELAYS: Final = 10
LONGEST_DELAY_SECONDS: Final = 10

PLAIN = backwave.job("bench.endurance.plain", queue="bench")(bodies.noop)
KEYED = backwave.job(
    "bench.endurance.keyed",
    queue="bench",
    limit=backwave.Limit("bench.account:*", 5, by=lambda number: number * 7_919 % CUSTOMERS),
)(bodies.noop)
UNIQUE = backwave.job(
    "bench.endurance.unique",
    queue="bench",
    # The keys are scattered, as those with an email address or a customer's ID are.
    unique=lambda number: f"invoice:{number * 7_919 % CUSTOMERS}:{number}",
    if_duplicate="allow_after_failure",
)(bodies.noop)


@backwave.job("bench.endurance.retried", queue="bench", retry=backwave.Retry(initial=5))
def retried(number: int, ctx: backwave.JobContext = backwave.context()) -> None:
    """Fail once, and then succeed."""
    if ctx.attempt == 1:
        raise ConnectionError("the service is unavailable")
    bodies.noop(number)


def enqueue_batch(first: int) -> None:
    """Enqueue ``BATCH`` jobs: 60% plain, 15% keyed, 10% unique, 10% delayed and 5% retried."""
    arguments = [(number,) for number in range(first, first + BATCH)]
    delay = LONGEST_DELAY_SECONDS * (first // BATCH % _DELAYS + 1) / _DELAYS
    PLAIN.enqueue_many(arguments[:600])
    KEYED.enqueue_many(arguments[600:750])
    UNIQUE.enqueue_many(arguments[750:850])
    PLAIN.options(delay=delay).enqueue_many(arguments[850:950])
    retried.enqueue_many(arguments[950:])
