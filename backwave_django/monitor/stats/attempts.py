"""How attempts ended lately, from the counts that pumps store."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Final, NamedTuple

from django.db.models import Sum

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.attempt_counts import ALL_TIME, PERIOD, percentile
from backwave_django.models import AttemptCount
from backwave_django.store import default_store
from backwave_django.store.sql.statements import Statement

#: The last hour has a place for each period that pumps count in.
PERIODS: Final = timedelta(hours=1) // PERIOD
#: A larger count of one period is damaged, and could make a sum overflow.
MAX_COUNTED: Final = 10**12


def attempts_since(at: datetime) -> Mapping[str, int]:
    """Return how many attempts ended in each way, in the periods that began after ``at``."""
    assert at > ALL_TIME, "totals are no period"
    periods = AttemptCount.objects.using(get_config().database).filter(period__gt=at)
    periods = periods.filter(number__range=(0, MAX_COUNTED))
    counted = periods.values_list("kind").annotate(number=Sum("number")).order_by("-number")
    return dict(counted)


class Runs:
    """The attempts that ended in a period that began ``at``.

    ``waits`` and ``runs`` have a count for each step of ``core.lifecycle.attempt_counts``. They are
    empty if only the numbers of attempts were read.
    """

    def __init__(self, at: datetime) -> None:
        self.at = at
        self.number = self.failed = 0
        self.waits: Counter[int] = Counter()
        self.runs: Counter[int] = Counter()

    def add(self, number: int, *, failed: int) -> None:
        """Count more attempts, of which some failed."""
        self.number += number
        self.failed += failed

    def waited(self, share: float) -> timedelta | None:
        """Return how long this share of them waited at most, from when their jobs were due."""
        return _length(self.waits, share)

    def ran(self, share: float) -> timedelta | None:
        """Return how long this share of them ran at most."""
        return _length(self.runs, share)


def _length(steps: Counter[int], share: float) -> timedelta | None:
    seconds = percentile(steps, share)
    return None if seconds is None else timedelta(seconds=seconds)


class _Part(NamedTuple):
    """The attempts of one queue and period."""

    queue: str
    at: datetime
    number: int
    failed: int


_OF_QUEUES: Final = Statement(
    """
SELECT c.queue, c.period AS at, CAST(sum(c.number) AS {bigint}) AS number,
  CAST(sum(CASE WHEN c.kind IN {failing} THEN c.number ELSE 0 END) AS {bigint}) AS failed
FROM {attempt_count} c{index:backwave_attempt_count_key}
WHERE c.period >= %(since)s AND c.kind NOT IN {bodiless}
  AND c.number BETWEEN 0 AND %(most)s
GROUP BY c.queue, c.period
""",
    _Part,
)


def last_hour_of_queues(*, clock: datetime) -> Mapping[str, Sequence[Runs]]:
    """Return the attempts of each queue in the last hour, five minutes at a time, newest first."""
    last = clock - (clock - ALL_TIME) % PERIOD
    since = last - (PERIODS - 1) * PERIOD
    found: defaultdict[str, list[Runs]] = defaultdict(
        lambda: [Runs(last - age * PERIOD) for age in range(PERIODS)]
    )
    for part in default_store().executor.fetch(_OF_QUEUES, {"since": since, "most": MAX_COUNTED}):
        age = max((last - part.at) // PERIOD, 0)  # a pump's clock may be ahead
        found[part.queue][age].add(part.number, failed=part.failed)
    return found
