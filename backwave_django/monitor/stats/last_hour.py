"""How many jobs ended in each minute of the last hour."""

from __future__ import annotations

from collections import Counter
from datetime import datetime, timedelta
from typing import Final, NamedTuple

from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.workflows import FAILURES
from backwave_django.monitor.stats.counts import Capped
from backwave_django.store import default_store
from backwave_django.store.sql.statements import Statement

MINUTE: Final = timedelta(minutes=1)
MINUTES: Final = 60
#: Jobs that are read of each state, the last ended first. Beyond them nothing is known.
MAX_ENDED: Final = 20_000


class Minute(NamedTuple):
    """The jobs that ended in the minute from ``at`` on; ``known`` is false if not all were read."""

    at: datetime
    succeeded: int
    failed: int
    known: bool


class LastHour(NamedTuple):
    """The last hour, oldest minute first, with its totals."""

    minutes: tuple[Minute, ...]
    succeeded: Capped
    failed: Capped

    @property
    def since(self) -> datetime:
        """When the first minute began."""
        return self.minutes[0].at


class _Ended(NamedTuple):
    at: datetime
    state: JobState
    number: int


_STATES: Final = (JobState.SUCCEEDED, *sorted(FAILURES))
# One part for each state, because each walks its own part of the index. The condition on terminal
# states repeats that of the index.
_ENDED: Final = Statement(
    " UNION ALL ".join(
        f"""
SELECT {{minute:terminal_at}} AS at, '{state.value}' AS state, count(*) AS number
FROM (SELECT terminal_at FROM {{job}}
      WHERE state = '{state.value}' AND state IN {{terminal}} AND terminal_at >= %(since)s
      ORDER BY terminal_at DESC LIMIT {MAX_ENDED}) AS {state.value}
GROUP BY 1"""  # noqa: S608 - constants
        for state in _STATES
    ),
    _Ended,
)


def activity(*, clock: datetime) -> LastHour:
    """Return the last hour, in one statement that reads a bounded part of an index."""
    now = clock.replace(second=0, microsecond=0)
    since = now - (MINUTES - 1) * MINUTE
    rows = default_store().executor.fetch(_ENDED, {"since": since})
    found = {(row.at, row.state): row.number for row in rows}
    totals: Counter[JobState] = Counter()
    begin = since
    for state in _STATES:
        ended = {at: number for (at, each), number in found.items() if each is state}
        totals[state] = sum(ended.values())
        if totals[state] >= MAX_ENDED:
            begin = max(begin, min(ended) + MINUTE)  # its first minute may be incomplete
    minutes = tuple(
        _minute(since + number * MINUTE, found, known=since + number * MINUTE >= begin)
        for number in range(MINUTES)
    )
    return LastHour(
        minutes,
        succeeded=_total(totals, {JobState.SUCCEEDED}),
        failed=_total(totals, FAILURES),
    )


def _minute(at: datetime, found: dict[tuple[datetime, JobState], int], *, known: bool) -> Minute:
    return Minute(
        at=at,
        succeeded=found.get((at, JobState.SUCCEEDED), 0),
        failed=sum(found.get((at, state), 0) for state in FAILURES),
        known=known,
    )


def _total(totals: Counter[JobState], states: frozenset[JobState] | set[JobState]) -> Capped:
    return Capped(
        sum(totals[state] for state in states),
        more=any(totals[state] >= MAX_ENDED for state in states),
    )
