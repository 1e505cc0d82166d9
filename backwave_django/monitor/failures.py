"""Failures: the jobs of each type whose last attempt failed in the same way.

The queries read an index that has only failing jobs, and count up to ``COUNT_LIMIT`` jobs of each
failure. So their cost does not depend on the number of successful jobs.

A *failure*, or failure group, is a job type together with a fingerprint.

In the SQL, ``f`` is a failure, ``j`` is one of its jobs, ``n`` is its newest jobs, and
``%(print)s`` is a fingerprint. ``without_lateral`` is the same query for SQLite, and ``stepwise``
for MySQL.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, Final, NamedTuple
from uuid import UUID

from django.db.models import BooleanField, Case, Q, Value, When
from django.db.models.expressions import RawSQL

from backwave_django.conf import get_config
from backwave_django.models import FailureGroup, Job
from backwave_django.models.choices import FAILING_STATES
from backwave_django.monitor.labels import outcome_kind_label
from backwave_django.monitor.stats.counts import COUNT_LIMIT, ZERO, CappedCount
from backwave_django.store import default_store, load_database_backend
from backwave_django.store.dismissals import DISMISSED_PREFIX
from backwave_django.store.job_columns import IS_OWNER_CLOSED_SQL
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.statements import Statement, render_sql
from backwave_django.store.sql.steps import select_for_each_item

#: The maximum number of groups that a list shows, most recent first.
MAX_GROUPS: Final = 200
_NO_LIMIT: Final = 2**31 - 1
#: How far back ``FailureGroupSummary.hours`` goes.
FAILURE_HISTORY_HOURS: Final = 24
#: For a failure with more jobs, ``has_nothing_to_requeue`` is not computed, and is false.
_MAX_JOBS_CHECKED_FOR_REQUEUE: Final = 1_000


class FailureGroupSummary(NamedTuple):
    """Jobs of one type whose last attempt failed in the same way. Nothing in here is sensitive.

    ``dead`` counts the jobs that ended without success, ``retrying`` those that will run again or
    are running. ``hours`` counts them by the age of their last failure, the last hour first.
    ``key`` names the row in URLs.
    """

    key: str
    wire_name: str
    fingerprint: str
    error: str
    total: CappedCount
    dead: CappedCount
    retrying: CappedCount
    first_at: datetime
    last_at: datetime
    hours: tuple[int, ...]
    #: When the failure last came back after it had stopped.
    back_at: datetime | None
    acknowledged_at: datetime | None
    acknowledged_by: str
    note: str
    #: The jobs among ``dead`` that no pump could start.
    quarantined: CappedCount = ZERO
    #: When the last of the ``dead`` jobs failed.
    last_dead_at: datetime | None = None
    #: Whether its dead letters have started with ``at_most_once``, and so may have done their work.
    has_at_most_once: bool = False
    #: Whether a requeue is known to skip all ``dead`` jobs, because their owners are closed, or
    #: their workflows were cancelled or restarted.
    has_nothing_to_requeue: bool = False

    @property
    def dead_lettered(self) -> CappedCount:
        """The jobs among ``dead`` that are not quarantined."""
        return self.dead._replace(number=self.dead.number - self.quarantined.number)

    @property
    def has_unacknowledged_dead_jobs(self) -> bool:
        """Whether a job has ended without success since the last acknowledgement, if any."""
        dead_at = self.last_dead_at
        acknowledged_at = self.acknowledged_at
        return dead_at is not None and (acknowledged_at is None or dead_at > acknowledged_at)

    @property
    def has_recurred(self) -> bool:
        """Whether the failure has recurred after stopping, and is still unacknowledged."""
        return self.back_at is not None and not self.is_acknowledged

    @property
    def is_acknowledged(self) -> bool:
        """Whether an operator has acknowledged the failure, and it has not come back since."""
        acknowledged_at = self.acknowledged_at
        back_at = self.back_at
        return acknowledged_at is not None and (back_at is None or back_at <= acknowledged_at)


class _HourlyFailureCounts(NamedTuple):
    """Counts of the jobs of one failure group that last failed in the same hour.

    A failure group is a job type and a fingerprint.
    """

    failure: int
    hour: int
    number: int
    dead: int
    quarantined: int
    last_at: datetime
    last_dead_at: datetime | None


def _same_failure_sql(
    job: str, *, name: str = "f.wire_name", fingerprint: str = "f.fingerprint"
) -> str:
    # The conditions repeat those of the partial index exactly, because SQLite requires that.
    return (
        f"{job}.wire_name = {name} AND {job}.fingerprint = {fingerprint}"
        f" AND {job}.state IN {{may_fail}}"
    )


def newest_failing_jobs_sql(columns: str, condition: str, *, limit: int | str) -> str:
    """Return SQL that reads the jobs ``j`` of one failure, the most recently failed first."""
    return f"""
SELECT {columns} FROM {_JOB_TABLE_WITH_FAILING_INDEX} WHERE {condition}
ORDER BY j.failed_at DESC LIMIT {limit}"""  # noqa: S608 - constants


SAME_FAILURE_CONDITION: Final = _same_failure_sql("j")
GIVEN_FAILURE_CONDITION: Final = _same_failure_sql(
    "j", name="%(wire_name)s", fingerprint="%(print)s"
)
_JOB_TABLE_WITH_FAILING_INDEX: Final = "{job} j{index:backwave_job_failing}"
# The most recent failures that still have a job. This uses a subquery and not EXISTS, which the
# planner would answer by reading the whole index.
_FROM_RECENT_FAILURE_GROUPS: Final = f"""
FROM {{failure}} f WHERE (SELECT j.id FROM {_JOB_TABLE_WITH_FAILING_INDEX} \
WHERE {SAME_FAILURE_CONDITION} LIMIT 1) IS NOT NULL
ORDER BY f.last_at DESC LIMIT %(limit)s"""  # noqa: S608 - constants
_SELECT_NEWEST_FAILING_JOBS: Final = newest_failing_jobs_sql(
    "j.state, j.failed_at", SAME_FAILURE_CONDITION, limit=COUNT_LIMIT + 1
)
_COUNT_COLUMNS: Final = """count(*) AS number,
  sum(CASE WHEN n.state IN ('dead_lettered', 'quarantined') THEN 1 ELSE 0 END) AS dead,
  sum(CASE WHEN n.state = 'quarantined' THEN 1 ELSE 0 END) AS quarantined,
  max(n.failed_at) AS last_at,
  max(CASE WHEN n.state IN ('dead_lettered', 'quarantined') THEN n.failed_at END)
    AS last_dead_at"""
_SELECT_FAILURE_GROUP_KEYS: Final = Statement(
    "SELECT f.id, f.wire_name, f.fingerprint" + _FROM_RECENT_FAILURE_GROUPS
)
_SELECT_NEWEST_JOBS_OF_GROUP: Final = newest_failing_jobs_sql(
    "j.state, j.failed_at", GIVEN_FAILURE_CONDITION, limit=COUNT_LIMIT + 1
)
_SELECT_HOURLY_COUNTS_PER_GROUP: Final = select_for_each_item(
    "groups",
    f"""
SELECT %(id)s AS failure, {{hours_since:n.failed_at}} AS hour, {_COUNT_COLUMNS}
FROM ({_SELECT_NEWEST_JOBS_OF_GROUP}) n GROUP BY 2
""",  # noqa: S608 - constants
    _HourlyFailureCounts,
    fields=("id", "wire_name", "print"),
)


def _fetch_hourly_counts_stepwise(
    executor: Executor, parameters: Mapping[str, Any]
) -> list[_HourlyFailureCounts]:
    return _SELECT_HOURLY_COUNTS_PER_GROUP(
        executor, {**parameters, "groups": executor.fetch(_SELECT_FAILURE_GROUP_KEYS, parameters)}
    )


SELECT_HOURLY_FAILURE_COUNTS: Final = Statement(
    f"""
SELECT f.id AS failure, p.* FROM (SELECT f.* {_FROM_RECENT_FAILURE_GROUPS}) f CROSS JOIN LATERAL (
  SELECT {{hours_since:n.failed_at}} AS hour, {_COUNT_COLUMNS}
  FROM ({_SELECT_NEWEST_FAILING_JOBS}) n GROUP BY {{hours_since:n.failed_at}}) p
""",  # noqa: S608 - constants
    _HourlyFailureCounts,
    # Without LATERAL, first find when the oldest of each failure's newest jobs failed (``since``).
    without_lateral=f"""
WITH f AS MATERIALIZED (
  SELECT f.id, f.wire_name, f.fingerprint,
    (SELECT min(n.failed_at) FROM ({_SELECT_NEWEST_FAILING_JOBS}) n) AS since \
{_FROM_RECENT_FAILURE_GROUPS})
SELECT f.id AS failure, {{hours_since:n.failed_at}} AS hour, {_COUNT_COLUMNS}
FROM f JOIN {{job}} n ON {_same_failure_sql("n")} AND n.failed_at >= f.since
GROUP BY f.id, {{hours_since:n.failed_at}}
""",  # noqa: S608 - constants
    stepwise=_fetch_hourly_counts_stepwise,
)
#: The jobs of one owner that have failed most recently, and are not dismissed.
SELECT_FAILING_JOBS_OF_OWNER: Final = f"""
SELECT j.id, j.run, j.wire_name, j.fingerprint, j.state, j.failed_at FROM {{job}} j
WHERE j.owner = %(owner)s AND j.fingerprint IS NOT NULL AND j.state IN {{may_fail}}
  AND (j.dismissed_ending = j.terminal_at) IS NOT TRUE
ORDER BY j.failed_at DESC LIMIT {COUNT_LIMIT + 1}"""  # noqa: S608 - constants
_SELECT_HOURLY_COUNTS_OF_OWNER: Final = Statement(
    f"""
SELECT f.id AS failure, {{hours_since:n.failed_at}} AS hour, {_COUNT_COLUMNS}
FROM ({SELECT_FAILING_JOBS_OF_OWNER}) n
JOIN {{failure}} f ON f.wire_name = n.wire_name AND f.fingerprint = n.fingerprint GROUP BY 1, 2
""",  # noqa: S608 - constants
    _HourlyFailureCounts,
)
_SAME_FAILURE_AS_ORM_ROW: Final = _same_failure_sql(
    "j", name="{failure}.wire_name", fingerprint="{failure}.fingerprint"
)
_SELECT_AT_MOST_ONCE_OF_DEAD_LETTERS: Final = f"""
SELECT j.at_most_once FROM {_JOB_TABLE_WITH_FAILING_INDEX}
WHERE {_SAME_FAILURE_AS_ORM_ROW} AND j.state = 'dead_lettered'"""  # noqa: S608 - constants
_FIRST_OR_LAST_HAS_AT_MOST_ONCE: Final = f"""
({_SELECT_AT_MOST_ONCE_OF_DEAD_LETTERS} ORDER BY j.failed_at LIMIT 1)
OR ({_SELECT_AT_MOST_ONCE_OF_DEAD_LETTERS} ORDER BY j.failed_at DESC LIMIT 1)"""
_HAS_NO_JOB_TO_REQUEUE: Final = f"""
(SELECT j.id FROM {_JOB_TABLE_WITH_FAILING_INDEX}
WHERE {_SAME_FAILURE_AS_ORM_ROW} AND j.state IN ('dead_lettered', 'quarantined')
  AND (SELECT w.id FROM {{workflow}} w WHERE w.id = j.workflow
    AND (w.cancelled_at IS NOT NULL OR w.restarted_as IS NOT NULL)) IS NULL
  AND NOT {IS_OWNER_CLOSED_SQL}
LIMIT 1) IS NULL"""  # noqa: S608 - constants


def read_failure_groups(
    *, now: datetime, limit: int | None = MAX_GROUPS, owner: str | None = None
) -> list[FailureGroupSummary]:
    """Return the failing jobs grouped by type and fingerprint, the largest group first.

    This takes two statements, and returns only the ``limit`` most recent groups. With an
    ``owner``, it returns the groups of that owner's newest failing jobs, and counts only those.
    """
    parameters = {"now": now, "limit": limit or _NO_LIMIT, "owner": owner}
    statement = SELECT_HOURLY_FAILURE_COUNTS if owner is None else _SELECT_HOURLY_COUNTS_OF_OWNER
    counts_by_group: dict[int, list[_HourlyFailureCounts]] = defaultdict(list)
    fetched = default_store().executor.fetch(statement, parameters)
    # An owner's failures share one limit, so if that is reached, each of them may have more jobs.
    is_cut = owner is not None and sum(counts.number for counts in fetched) > COUNT_LIMIT
    for hourly_counts in fetched:
        counts_by_group[hourly_counts.failure].append(hourly_counts)
    groups = FailureGroup.objects.using(get_config().database).filter(pk__in=counts_by_group)
    annotated = groups.annotate(
        at_most_once=_at_most_once_expression(counts_by_group),
        is_stopped=_nothing_to_requeue_expression(counts_by_group),
    )
    rows = [
        _build_failure_row(group, counts_by_group[group.pk], is_cut=is_cut)._replace(
            has_at_most_once=group.at_most_once, has_nothing_to_requeue=group.is_stopped
        )
        for group in annotated
    ]
    return sorted(rows, key=lambda row: (-row.total.number, row.wire_name, row.key))


def _at_most_once_expression(
    counts_by_group: Mapping[int, Sequence[_HourlyFailureCounts]],
) -> Case | Value:
    """Return an expression for whether a failure's first or last dead letter has ``at_most_once``.

    The option belongs to the job type, so these two also show if a deploy has added or removed it.
    The index lacks the column, and the health check must not read the rows of all dead letters.
    """
    groups_with_dead_letters = [
        group
        for group, hours in counts_by_group.items()
        if any(counts.dead > counts.quarantined for counts in hours)
    ]
    return _test_groups(groups_with_dead_letters, _FIRST_OR_LAST_HAS_AT_MOST_ONCE)


def _nothing_to_requeue_expression(
    counts_by_group: Mapping[int, Sequence[_HourlyFailureCounts]],
) -> Case | Value:
    """Return an expression for whether a requeue would skip all ended jobs of a failure.

    The query stops at the first job that a requeue would run, which is usually the first that it
    reads.
    """
    small_groups = [
        group
        for group, hours in counts_by_group.items()
        if any(counts.dead for counts in hours)
        and sum(counts.number for counts in hours) <= _MAX_JOBS_CHECKED_FOR_REQUEUE
    ]
    return _test_groups(small_groups, _HAS_NO_JOB_TO_REQUEUE)


def _test_groups(group_ids: Sequence[int], condition_sql: str) -> Case | Value:
    """Return an expression that is a condition for these failures, and false for the others."""
    if not group_ids:
        # Django 6 would reduce the ``Case`` to a cast to ``bool``, which MySQL and MariaDB lack.
        return Value(value=False)
    # The ORM cannot name the index, and MariaDB would then scan all of it for each failure.
    sql = render_sql(condition_sql, load_database_backend(get_config().database))
    condition = Q(RawSQL(sql.named, (), BooleanField()))  # noqa: S611 - constants
    return Case(When(Q(pk__in=group_ids) & condition, then=True), default=False)


def read_error_classes(jobs: Sequence[Job]) -> dict[UUID, str]:
    """Return the exception class of each failing job, by job ID.

    This takes at most one statement.
    """
    failures = {
        job.pk: (job.wire_name, job.fingerprint.removeprefix(DISMISSED_PREFIX))
        for job in jobs
        if job.fingerprint and job.state in FAILING_STATES
    }
    groups = FailureGroup.objects.using(get_config().database).filter(
        wire_name__in={name for name, _fingerprint in failures.values()},
        fingerprint__in={fingerprint for _name, fingerprint in failures.values()},
    )
    errors = {(group.wire_name, group.fingerprint): group.error_class for group in groups}
    return {job_id: errors.get(failure, "") for job_id, failure in failures.items()}


def _build_failure_row(
    group: FailureGroup, hourly_counts: Sequence[_HourlyFailureCounts], *, is_cut: bool
) -> FailureGroupSummary:
    total = sum(counts.number for counts in hourly_counts)
    dead = sum(counts.dead for counts in hourly_counts)
    has_more = is_cut or total > COUNT_LIMIT
    hours = [0] * FAILURE_HISTORY_HOURS
    for counts in hourly_counts:
        if counts.hour < FAILURE_HISTORY_HOURS:
            hours[max(counts.hour, 0)] += counts.number
    return FailureGroupSummary(
        key=str(group.pk),
        wire_name=group.wire_name,
        fingerprint=group.fingerprint,
        error=group.error_class or outcome_kind_label(group.fingerprint),
        total=CappedCount(min(total, COUNT_LIMIT), more=has_more),
        dead=_subtotal_as_capped_count(dead, has_more=has_more),
        retrying=_subtotal_as_capped_count(total - dead, has_more=has_more),
        first_at=group.first_at,
        last_at=max(counts.last_at for counts in hourly_counts),
        last_dead_at=max(
            filter(None, (counts.last_dead_at for counts in hourly_counts)), default=None
        ),
        hours=tuple(hours),
        back_at=group.back_at,
        acknowledged_at=group.acknowledged_at,
        acknowledged_by=group.acknowledged_by,
        note=group.note,
        quarantined=_subtotal_as_capped_count(
            sum(counts.quarantined for counts in hourly_counts), has_more=has_more
        ),
    )


def _subtotal_as_capped_count(number: int, *, has_more: bool) -> CappedCount:
    """Return ``number``, which is part of a failure's total, as a count for display.

    If the failure ``has_more`` jobs than were counted, the result is a rounded lower bound.
    """
    if not has_more:
        return CappedCount(number, more=False)
    # Round down to whole thousands, unless that would give 0.
    return CappedCount(number // 1_000 * 1_000 or number, more=True)
