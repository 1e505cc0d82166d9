"""Job types over the last day: how often each ran, how often it failed, and how long that took.

The numbers are those of the metrics. Pumps store them, so no page reads jobs for them.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any, Final, NamedTuple

from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.declare.registry import MAIL_TYPE, registry
from backwave_django.monitor.formats import local
from backwave_django.monitor.stats.attempts import MAX_COUNTED, Runs
from backwave_django.store import default_store
from backwave_django.store.sql.statements import Statement

HOUR: Final = timedelta(hours=1)
HOURS: Final = 24


class _Part(NamedTuple):
    """Attempts of one hour that ended alike, and waited and ran for about as long."""

    wire_name: str
    hour: int
    failed: int
    wait_step: int
    run_step: int
    number: int


class _Sum(NamedTuple):
    """The attempts of one hour, or those of the whole day that waited or ran for about as long."""

    wire_name: str
    kind: str
    place: int
    number: int
    failed: int


_DAY: Final = """
SELECT c.wire_name, {hours_since:c.period} AS hour,
  CASE WHEN c.kind IN {failing} THEN 1 ELSE 0 END AS failed, c.wait_step, c.run_step,
  CAST(sum(c.number) AS {bigint}) AS number
FROM {attempt_count} c{index:backwave_attempt_count_key}
WHERE c.period >= %(since)s AND c.period <= %(now)s AND c.kind NOT IN {bodiless}
  AND c.number BETWEEN 0 AND %(most)s"""
_GROUPED: Final = "\nGROUP BY 1, 2, 3, 4, 5"
_ONE: Final = Statement(_DAY + " AND c.wire_name = %(name)s" + _GROUPED, _Part)
# The list shows no durations by hour, so the database sums up most of the rows.
_ALL: Final = Statement(
    f"WITH part AS ({_DAY}{_GROUPED})"  # noqa: S608 - constants
    """
SELECT wire_name, 'hour' AS kind, hour AS place, CAST(sum(number) AS {bigint}) AS number,
  CAST(sum(failed * number) AS {bigint}) AS failed FROM part GROUP BY wire_name, hour
UNION ALL
SELECT wire_name, 'wait', wait_step, CAST(sum(number) AS {bigint}), 0
FROM part GROUP BY wire_name, wait_step
UNION ALL
SELECT wire_name, 'run', run_step, CAST(sum(number) AS {bigint}), 0
FROM part GROUP BY wire_name, run_step
""",
    _Sum,
)


class TypeView(NamedTuple):
    """A job type with its last day, and its hours by the clock, the newest first.

    ``declared`` is ``None`` for one that only other processes know.
    """

    name: str
    declared: JobType[..., Any] | None
    day: Runs
    hours: tuple[Runs, ...]

    @property
    def runnable(self) -> JobType[..., Any] | None:
        """The job type, if users may run jobs of it."""
        return self.declared if self.declared is not None and self.declared.schedulable else None


def type_views(*, clock: datetime) -> Sequence[TypeView]:
    """Return the job types that ran in the last day or that this process knows.

    Those with the most failures come first, then those that ran most often. How long runs took is
    only known of the whole day.
    """
    found = {each.wire_name: _empty(each.wire_name, clock) for each in registry.all()}
    for row in default_store().executor.fetch(_ALL, _period(clock)):
        view = found.get(row.wire_name) or found.setdefault(
            row.wire_name, _empty(row.wire_name, clock)
        )
        if row.kind == "hour":
            view.day.add(row.number, failed=row.failed)
            view.hours[row.place].add(row.number, failed=row.failed)
        else:
            steps = view.day.waits if row.kind == "wait" else view.day.runs
            steps[row.place] = row.number
    return sorted(found.values(), key=lambda view: (-view.day.failed, -view.day.number, view.name))


def type_view(name: str, *, clock: datetime) -> TypeView | None:
    """Return one job type; ``None`` if it neither ran in the last day nor is known here."""
    parts = default_store().executor.fetch(_ONE, {**_period(clock), "name": name})
    view = _empty(name, clock)
    for part in parts:
        for runs in (view.day, view.hours[part.hour]):
            runs.add(part.number, failed=part.failed * part.number)
            runs.waits[part.wait_step] += part.number
            runs.runs[part.run_step] += part.number
    return view if parts or view.declared is not None else None


def last_day(*, clock: datetime) -> Sequence[Runs]:
    """Return how many attempts of any type ended in each of the last 24 hours, newest first."""
    hours = _empty("", clock).hours
    for row in default_store().executor.fetch(_ALL, _period(clock)):
        if row.kind == "hour":
            hours[row.place].add(row.number, failed=row.failed)
    return hours


def _period(clock: datetime) -> dict[str, object]:
    end = _last_hour(clock) + HOUR
    # Just before the end: the hour that begins there is another one.
    return {"now": end - timedelta(seconds=1), "since": end - HOURS * HOUR, "most": MAX_COUNTED}


def _last_hour(clock: datetime) -> datetime:
    """Return when the current hour began, in the user's time zone."""
    begun = local(clock)
    return clock - timedelta(
        minutes=begun.minute, seconds=begun.second, microseconds=begun.microsecond
    )


def _empty(name: str, clock: datetime) -> TypeView:
    last = _last_hour(clock)
    hours = tuple(Runs(last - age * HOUR) for age in range(HOURS))
    declared = registry.find(name) if name == MAIL_TYPE else registry.declared(name)
    return TypeView(name, declared, Runs(hours[-1].at), hours)
