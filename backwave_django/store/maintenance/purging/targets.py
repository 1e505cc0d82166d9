"""Finds out which states, queues and job types have anything to purge."""

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.type_retention import JobPeriods
from backwave_django.models.choices import TERMINAL_STATES
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.statements import Statement, fill_sql
from backwave_django.store.sql.steps import SkipScan

#: The condition of the index ``backwave_job_purge``. It implies that of no other index.
IS_IN_PURGE_INDEX_SQL: Final = "j.run >= 0 AND j.terminal_at IS NOT NULL"


class PurgeTarget(NamedTuple):
    """The jobs of one state, queue and type that ended before ``cutoff``.

    The search for them continues behind the job ``after_id``, which ended at ``after_at``.
    """

    state: str
    queue: str
    wire_name: str
    cutoff: datetime
    keeps_last_successes: bool
    after_at: datetime
    after_id: UUID = UUID(int=0)


class _OldestJobRow(NamedTuple):
    state: str
    queue: str
    wire_name: str
    terminal_at: datetime


_COLUMNS_SQL: Final = "j.state, j.queue, j.wire_name, j.terminal_at"
_OLDEST_JOB_PER_TYPE_SCAN: Final = SkipScan(
    f"SELECT {_COLUMNS_SQL} FROM {{job}} j{{index:backwave_job_purge}} WHERE j.state = %(state)s",  # noqa: S608 - constants
    _OldestJobRow,
    by=("queue", "wire_name"),
    then=("terminal_at",),
)


def _fetch_oldest_jobs_stepwise(
    executor: Executor, _parameters: Mapping[str, Any]
) -> list[_OldestJobRow]:
    return [
        row
        for state in TERMINAL_STATES
        for row in _OLDEST_JOB_PER_TYPE_SCAN(executor, {"state": state})
    ]


# The oldest ended job of each state, queue and type. Mostly nothing is past its retention, and this
# shows it without a transaction. It skips from type to type in the index.
SELECT_OLDEST_JOBS: Final = Statement(
    fill_sql(
        """
WITH RECURSIVE oldest AS (
  (SELECT {columns} FROM {job} j {in_index_order} WHERE {has_ended} AND j.state > ''
    ORDER BY {columns} LIMIT 1)
  UNION ALL
  SELECT n.* FROM oldest o CROSS JOIN LATERAL (
    SELECT {columns} FROM {job} j {in_index_order}
    WHERE {has_ended} AND (j.state, j.queue, j.wire_name) > (o.state, o.queue, o.wire_name)
    ORDER BY {columns} LIMIT 1) n)
SELECT * FROM oldest
""",
        columns=_COLUMNS_SQL,
        has_ended=IS_IN_PURGE_INDEX_SQL,
    ),
    _OldestJobRow,
    # SQLite starts such a search at the rows that are equal, so it needs a time after all of them.
    without_lateral=fill_sql(
        """
WITH RECURSIVE oldest(id) AS (
  SELECT (SELECT j.id FROM {job} j{index:backwave_job_purge} WHERE {has_ended}
    ORDER BY {columns} LIMIT 1)
  UNION ALL
  SELECT (SELECT j.id FROM {job} j{index:backwave_job_purge}
    WHERE {has_ended} AND ({columns}) > (+p.state, +p.queue, +p.wire_name, '9999-12-31')
    ORDER BY {columns} LIMIT 1)
  FROM oldest o CROSS JOIN {job} p ON p.id = o.id)
SELECT {columns} FROM oldest o CROSS JOIN {job} j ON j.id = o.id
""",
        columns=_COLUMNS_SQL,
        has_ended=IS_IN_PURGE_INDEX_SQL,
    ),
    stepwise=_fetch_oldest_jobs_stepwise,
)


def find_purge_targets(
    executor: Executor, periods: JobPeriods, *, now: datetime
) -> tuple[PurgeTarget, ...]:
    """Return the targets that have jobs, sorted by state, queue and type."""
    targets = []
    for state, queue, wire_name, oldest_at in sorted(executor.fetch(SELECT_OLDEST_JOBS, {})):
        cutoff = periods.purge_cutoff(state, queue=queue, wire_name=wire_name, now=now)
        if cutoff is None or oldest_at >= cutoff:
            continue
        # A retention of zero asks to keep no job at all, so not even a last success stays.
        keeps_last_successes = state == "succeeded" and cutoff < now
        targets.append(
            PurgeTarget(state, queue, wire_name, cutoff, keeps_last_successes, oldest_at)
        )
    return tuple(targets)
