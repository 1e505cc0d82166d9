"""How attempts ended lately, by queue and by job type, from the counts that pumps store.

The counts outlive the jobs, so a requeue or a deletion does not change them.
"""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, Final, Literal, NamedTuple

from django.db.models import Sum
from django.utils.translation import gettext_lazy

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.attempt_counts import (
    ALL_TIME,
    COUNT_PERIOD,
    estimate_percentile,
)
from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.declare.registry import MAIL_TYPE, registry
from backwave_django.models import AttemptCount, Job
from backwave_django.models.queue import JobTypePause
from backwave_django.monitor.formats import to_local_time
from backwave_django.monitor.type_pauses import paused_types
from backwave_django.store import default_store
from backwave_django.store.sql.statements import Statement

#: A larger count of one period is damaged, and could make a sum overflow.
MAX_COUNTED: Final = 10**12


def count_attempts_since(at: datetime) -> Mapping[str, int]:
    """Count attempts by outcome kind, over the statistics periods that began after ``at``."""
    # The rows whose period is ``ALL_TIME`` hold the running totals.
    assert at > ALL_TIME, "totals are no period"
    periods = AttemptCount.objects.using(get_config().database).filter(period__gt=at)
    periods = periods.filter(number__range=(0, MAX_COUNTED))
    counts = periods.values_list("kind").annotate(number=Sum("number")).order_by("-number")
    return dict(counts)


class AttemptStats:
    """The counts and durations of the attempts that ended in one period, which began at ``at``.

    ``waits`` and ``runs`` are histograms of how long attempts waited and ran. Their keys are the
    indexes of buckets, which the table stores as ``wait_step`` and ``run_step``.
    """

    def __init__(self, at: datetime) -> None:
        self.at = at
        self.number = self.succeeded = self.failed = 0
        self.waits: Counter[int] = Counter()
        self.runs: Counter[int] = Counter()
        self._wait_seconds: defaultdict[int, float] = defaultdict(float)
        self._run_seconds: defaultdict[int, float] = defaultdict(float)

    def add(self, row: _AttemptStatsRow) -> None:
        """Add one row of attempt statistics from the database to these totals."""
        self.number += row.number
        self.succeeded += row.succeeded
        self.failed += row.failed
        self.waits[row.wait_step] += row.number
        self.runs[row.run_step] += row.number
        self._wait_seconds[row.wait_step] += row.waited
        self._run_seconds[row.run_step] += row.ran

    def wait_time_percentile(self, quantile: float) -> timedelta | None:
        """Return a percentile of the time from a job's due time to its start.

        ``quantile`` is 0.5 for the median.
        """
        return _seconds_to_timedelta(estimate_percentile(self.waits, quantile, self._wait_seconds))

    def run_time_percentile(self, quantile: float) -> timedelta | None:
        """Return a percentile of the run time. ``quantile`` is 0.5 for the median."""
        return _seconds_to_timedelta(estimate_percentile(self.runs, quantile, self._run_seconds))


def _seconds_to_timedelta(seconds: float | None) -> timedelta | None:
    return None if seconds is None else timedelta(seconds=seconds)


class TimeSpan(NamedTuple):
    """A time range that ends now.

    It consists of ``steps`` periods, each of the length ``step``. ``key`` names it in URLs.
    """

    key: str
    label: object
    step: timedelta
    steps: int


HOUR: Final = TimeSpan("1h", gettext_lazy("Last hour"), COUNT_PERIOD, 12)
DAY: Final = TimeSpan("24h", gettext_lazy("Last 24 hours"), timedelta(hours=1), 24)
WEEK: Final = TimeSpan("7d", gettext_lazy("Last 7 days"), timedelta(hours=3), 56)
SPANS: Final = {span.key: span for span in (HOUR, DAY, WEEK)}


class AttemptHistory(NamedTuple):
    """Attempt statistics for a time span, in total and by period.

    The periods are aligned to local time, and the newest comes first.
    """

    span: TimeSpan
    total: AttemptStats
    periods: tuple[AttemptStats, ...]

    @classmethod
    def empty(cls, span: TimeSpan, clock: datetime) -> AttemptHistory:
        """Return statistics with zero attempts in each period of ``span``, up to ``clock``."""
        # Round the clock down to a whole step of local time. ``ALL_TIME`` is a midnight long ago.
        wall_time = to_local_time(clock).replace(tzinfo=ALL_TIME.tzinfo)
        time_into_step = (wall_time - ALL_TIME) % span.step
        latest_start = clock - time_into_step
        periods = tuple(AttemptStats(latest_start - age * span.step) for age in range(span.steps))
        return cls(span, AttemptStats(periods[-1].at), periods)


class _AttemptStatsRow(NamedTuple):
    """A row of attempt statistics for the period ``age`` steps ago, or the total if that is -1.

    ``wait_step`` and ``run_step`` are histogram buckets, or -1 if they were not queried.
    """

    name: str
    age: int
    wait_step: int
    run_step: int
    number: int
    succeeded: int
    failed: int
    waited: float
    ran: float


_INTEGER_COLUMNS: Final = ("number", "succeeded", "failed")
_SUM_COLUMNS: Final = (
    ", ".join(f"CAST(sum({name}) AS {{bigint}}) AS {name}" for name in _INTEGER_COLUMNS)
    + ", sum(waited) AS waited, sum(ran) AS ran"
)


def _build_grouped_stats_query(
    name_column: str, histogram_columns: str
) -> Statement[_AttemptStatsRow]:
    """Build the statement that returns rows for each period, followed by those of the totals.

    It leaves out damaged counts, and the ``{bodiless}`` outcomes, whose job function never started.
    An empty ``queue`` or ``type`` parameter matches all rows.
    """
    sql = f"""
WITH part AS (
  SELECT {name_column} AS name, {{steps_since:c.period}} AS age, c.wait_step, c.run_step,
    sum(c.number) AS number,
    sum(CASE WHEN c.kind = 'succeeded' THEN c.number ELSE 0 END) AS succeeded,
    sum(CASE WHEN c.kind IN {{failing}} THEN c.number ELSE 0 END) AS failed,
    sum(CASE WHEN c.wait_seconds BETWEEN 0 AND 1e11 THEN c.wait_seconds ELSE 0 END) AS waited,
    sum(CASE WHEN c.run_seconds BETWEEN 0 AND 1e11 THEN c.run_seconds ELSE 0 END) AS ran
  FROM {{attempt_count}} c{{index:backwave_attempt_count_key}}
  WHERE c.period >= %(since)s AND c.period <= %(now)s AND c.kind NOT IN {{bodiless}}
    AND c.number BETWEEN 0 AND %(most)s
    AND %(queue)s IN ('', c.queue) AND %(type)s IN ('', c.wire_name)
  GROUP BY 1, 2, 3, 4)
SELECT name, age, {histogram_columns}, {_SUM_COLUMNS} FROM part GROUP BY 1, 2, 3, 4
UNION ALL
SELECT name, -1, wait_step, run_step, {_SUM_COLUMNS} FROM part GROUP BY 1, 3, 4
"""  # noqa: S608 - constants
    return Statement(sql, _AttemptStatsRow)


# Lists show no durations by period, so the database sums up most of their rows.
_NO_HISTOGRAM_COLUMNS: Final = "-1 AS wait_step, -1 AS run_step"
_SELECT_STATS_GROUPED_BY: Final = {
    name: _build_grouped_stats_query(f"c.{name}", _NO_HISTOGRAM_COLUMNS)
    for name in ("queue", "wire_name")
}
_SELECT_COMBINED_STATS: Final = _build_grouped_stats_query("''", "wait_step, run_step")


def read_attempt_history(
    span: TimeSpan, *, clock: datetime, queue: str = "", wire_name: str = ""
) -> AttemptHistory:
    """Return the attempt statistics of one queue, of one job type, or of all jobs."""
    return _fetch_attempt_histories(
        _SELECT_COMBINED_STATS, span, clock, {"queue": queue, "type": wire_name}
    )[""]


def read_attempt_histories(
    span: TimeSpan, *, clock: datetime, by: Literal["queue", "wire_name"]
) -> Mapping[str, AttemptHistory]:
    """Return the attempt statistics of each queue or job type. Only totals have durations.

    The mapping returns an empty history for any other name.
    """
    return _fetch_attempt_histories(
        _SELECT_STATS_GROUPED_BY[by], span, clock, {"queue": "", "type": ""}
    )


def _fetch_attempt_histories(
    statement: Statement[_AttemptStatsRow],
    span: TimeSpan,
    clock: datetime,
    filters: Mapping[str, str],
) -> Mapping[str, AttemptHistory]:
    history_by_name: defaultdict[str, AttemptHistory] = defaultdict(
        lambda: AttemptHistory.empty(span, clock)
    )
    since = AttemptHistory.empty(span, clock).total.at
    # The SQL counts a row's age in whole steps back from ``now``. So pass the last second of the
    # newest period, which gives all rows of that period the age 0.
    now = since + span.steps * span.step - timedelta(seconds=1)
    parameters = {
        "since": since,
        "now": now,
        "step": span.step.seconds,
        "most": MAX_COUNTED,
        **filters,
    }
    for row in default_store().executor.fetch(statement, parameters):
        named_history = history_by_name[row.name]
        (named_history.total if row.age < 0 else named_history.periods[row.age]).add(row)
    return history_by_name


class JobTypeView(NamedTuple):
    """A job type's name with the statistics of its attempts, and its pause if it is paused."""

    name: str
    history: AttemptHistory
    pause: JobTypePause | None = None

    @property
    def declared(self) -> JobType[..., Any] | None:
        """The ``JobType`` of this name, or ``None`` if only other processes know it."""
        # ``find`` may import a module by that name, so only the mail type is loaded on demand.
        return registry.find(self.name) if self.name == MAIL_TYPE else registry.declared(self.name)

    @property
    def admin_runnable_job_type(self) -> JobType[..., Any] | None:
        """The ``JobType`` if users may run it from the admin, or ``None``.

        They may run it if it is ``schedulable``.
        """
        return self.declared if self.declared is not None and self.declared.schedulable else None


def read_job_type_views(*, clock: datetime, span: TimeSpan = DAY) -> Sequence[JobTypeView]:
    """Return the job types that ran in ``span``, are paused, or that this process knows.

    Paused types come first, then those with the most failures, then the types that ran most often.
    """
    history_by_type = read_attempt_histories(span, clock=clock, by="wire_name")
    pauses = paused_types(clock=clock)
    names = sorted(
        {*history_by_type, *pauses, *(job_type.wire_name for job_type in registry.all())}
    )
    names.sort(
        key=lambda name: (
            name not in pauses,
            -history_by_type[name].total.failed,
            -history_by_type[name].total.number,
        )
    )
    return [JobTypeView(name, history_by_type[name], pauses.get(name)) for name in names]


def read_job_type_view(name: str, *, clock: datetime, span: TimeSpan = DAY) -> JobTypeView | None:
    """Return a job type's statistics, or ``None`` if nothing knows the name."""
    view = JobTypeView(
        name,
        read_attempt_history(span, clock=clock, wire_name=name),
        paused_types(clock=clock).get(name),
    )
    is_known = (
        view.declared is not None
        or view.pause is not None
        or view.history.total.number
        or read_attempt_history(WEEK, clock=clock, wire_name=name).total.number
        or Job.objects.using(get_config().database).filter(wire_name=name).exists()
    )
    return view if is_known else None
