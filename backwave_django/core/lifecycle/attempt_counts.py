"""Counts of ended attempts, as pumps add them up and metrics read them.

Each attempt is counted twice: in its period of 5 minutes, and in a total for all time. Periods are
purged, but metrics need totals that never fall. Waiting and running times are counted in fixed
ranges (``DURATION_BUCKET_BOUNDS``), so that the counts of different pumps can be added. A pump
counts in memory between heartbeats. So a kill loses its latest counts, and a lost response adds
them twice.
"""

from bisect import bisect_left
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple

from backwave_django.core.lifecycle.outcomes import OutcomeKind

COUNT_PERIOD: Final = timedelta(minutes=5)
#: Stands for all time where the beginning of a period is expected.
ALL_TIME: Final = datetime(2000, 1, 1, tzinfo=UTC)
#: Stands for job types that a pump does not know. Their names are data: there may be any number.
UNKNOWN_TYPE: Final = "(unknown)"
#: The upper bound of each range of durations, in seconds. The last range has none. Stored counts
#: name a range by its index in this tuple, called its *step*, so a change needs a migration.
DURATION_BUCKET_BOUNDS: Final = (
    0.01,
    0.03,
    0.1,
    0.3,
    1.0,
    3.0,
    10.0,
    30.0,
    100.0,
    300.0,
    1_000.0,
    3_600.0,
    10_000.0,
)


class AttemptCountKey(NamedTuple):
    """The key of a row of attempt counts.

    ``wait_step`` and ``run_step`` are indexes of the histogram buckets in
    ``DURATION_BUCKET_BOUNDS``.
    """

    period: datetime
    wire_name: str
    queue: str
    kind: OutcomeKind
    wait_step: int
    run_step: int


class AttemptCount(NamedTuple):
    """How many attempts ended, and how long they waited and ran in total."""

    key: AttemptCountKey
    number: int
    wait_seconds: float
    run_seconds: float


class AttemptCountAccumulator:
    """Adds up ended attempts in memory.

    This must stay cheap, because thousands of attempts end each second.
    """

    def __init__(self) -> None:
        self._sums: dict[tuple[Any, ...], list[Any]] = {}
        self._period = ALL_TIME

    def add(
        self,
        wire_name: str,
        queue: str,
        kind: OutcomeKind,
        *,
        due_at: datetime,
        started_at: datetime,
        finished_at: datetime,
    ) -> None:
        """Count one attempt."""
        wait_seconds = max((started_at - due_at).total_seconds(), 0.0)
        run_seconds = max((finished_at - started_at).total_seconds(), 0.0)
        if not self._period <= finished_at < self._period + COUNT_PERIOD:
            self._period = finished_at - (finished_at - ALL_TIME) % COUNT_PERIOD
        # A plain tuple equals the ``AttemptCountKey``, and is made in a tenth of the time.
        key = (
            self._period,
            wire_name,
            queue,
            kind,
            bisect_left(DURATION_BUCKET_BOUNDS, wait_seconds),
            bisect_left(DURATION_BUCKET_BOUNDS, run_seconds),
        )
        self._add_to_totals(key, 1, wait_seconds, run_seconds)

    def put_back(self, counts: Iterable[AttemptCount]) -> None:
        """Restore counts that ``take`` returned, but that could not be stored."""
        for count in counts:
            self._add_to_totals(*count)

    def take(self) -> list[AttemptCount]:
        """Return and reset the counts that were added since the last call."""
        sums, self._sums = self._sums, {}
        return [AttemptCount(AttemptCountKey(*key), *values) for key, values in sums.items()]

    def _add_to_totals(
        self, key: tuple[Any, ...], number: int, wait_seconds: float, run_seconds: float
    ) -> None:
        sums = self._sums.get(key)
        if sums is None:
            self._sums[key] = [number, wait_seconds, run_seconds]
        else:
            sums[0] += number
            sums[1] += wait_seconds
            sums[2] += run_seconds


def estimate_percentile(
    steps: Mapping[int, int], share: float, seconds: Mapping[int, float] | None = None
) -> float | None:
    """Estimate the time in seconds that ``share`` of the attempts stayed under, or ``None``.

    ``steps`` maps each range of ``DURATION_BUCKET_BOUNDS`` to its number of attempts, and
    ``seconds`` to their total time. The attempts of a range are assumed to be spread evenly around
    their mean. Without ``seconds``, this estimates as Prometheus does, which gives the lower bound
    for the last range.
    """
    # A row may hold anything, such as a step of a later release.
    steps = {
        step: n for step, n in steps.items() if n > 0 and 0 <= step <= len(DURATION_BUCKET_BOUNDS)
    }
    rank = share * sum(steps.values())
    for step, number in sorted(steps.items()):
        if rank <= number:
            lower = DURATION_BUCKET_BOUNDS[step - 1] if step else 0.0
            upper = DURATION_BUCKET_BOUNDS[min(step, len(DURATION_BUCKET_BOUNDS) - 1)]
            mean = (seconds or {}).get(step, 0) / number
            if step == len(DURATION_BUCKET_BOUNDS):
                return max(lower, mean)
            # Narrow the range on one side, so that the known mean lies in its middle.
            if lower < mean <= upper:
                lower, upper = max(lower, 2 * mean - upper), min(upper, 2 * mean - lower)
            return lower + (upper - lower) * rank / number
        rank -= number
    return None
