"""Finds out which kinds of rows have anything to purge.

Each such kind is a *target*: the jobs of one state and queue, the audit log, or the dead pumps. Its
*cutoff*, ``%(horizon)s`` in the SQL, is the time before which its rows are past their retention.
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final, NamedTuple

from backwave_django.core.lifecycle.retention import Retention
from backwave_django.models.choices import TERMINAL_STATES
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import (
    SkipScan,
)


class _OldestRecordRow(NamedTuple):
    """The time of the oldest row of one ``kind``, which names a retention setting."""

    kind: str
    queue: str
    at: datetime | None
    clock: datetime


class _OldestJobRow(NamedTuple):
    state: str
    queue: str
    at: datetime
    clock: datetime


_OLDEST_JOB_PER_QUEUE_SCAN: Final = SkipScan(
    "SELECT j.state, j.queue, j.terminal_at AS at, {clock} AS clock"
    " FROM {job} j{index:backwave_job_retention} WHERE j.state = %(state)s",
    _OldestJobRow,
    by=("queue",),
    then=("terminal_at",),
)
_SELECT_OLDEST_RECORDS: Final = Statement(
    """
SELECT 'operator_actions' AS kind, '' AS queue, min(a.at) AS at, {clock} AS clock FROM {action} a
UNION ALL SELECT 'dead_pumps', '', min(p.seen_at), {clock} FROM {pump} p
""",
    _OldestRecordRow,
)


def _fetch_oldest_row_times_stepwise(
    executor: Executor, parameters: Mapping[str, Any]
) -> list[_OldestRecordRow]:
    oldest_jobs = [
        _OldestRecordRow(*row)
        for state in TERMINAL_STATES
        for row in _OLDEST_JOB_PER_QUEUE_SCAN(executor, {"state": state})
    ]
    return [*oldest_jobs, *executor.fetch(_SELECT_OLDEST_RECORDS, parameters)]


# The oldest ended job of each state and queue. Mostly nothing is past its retention, and this shows
# it without a transaction. It skips from queue to queue in the index. >= and <= stand for "=", with
# which the planner might choose another index while there are few queues.
SELECT_OLDEST_ROW_TIMES: Final = Statement(
    f"""
WITH RECURSIVE ended(state, queue) AS (
  SELECT s.state, (SELECT j.queue FROM {{job}} j {{in_index_order}}
    WHERE j.state = s.state AND j.state IN {{terminal}} ORDER BY j.queue LIMIT 1)
  FROM ({" UNION ALL ".join(f"SELECT '{state}' AS state" for state in TERMINAL_STATES)}) s
  UNION ALL
  SELECT e.state, (SELECT j.queue FROM {{job}} j {{in_index_order}}
    WHERE j.state = e.state AND j.state IN {{terminal}} AND j.queue > e.queue
    ORDER BY j.queue LIMIT 1)
  FROM ended e WHERE e.queue IS NOT NULL)
SELECT e.state AS kind, e.queue, (SELECT j.terminal_at FROM {{job}} j {{in_index_order}}
  WHERE j.state = e.state AND j.state IN {{terminal}} AND j.queue >= e.queue AND j.queue <= e.queue
  ORDER BY j.queue, j.terminal_at LIMIT 1) AS at, {{clock}} AS clock
FROM ended e WHERE e.queue IS NOT NULL
UNION ALL SELECT 'operator_actions', '', (SELECT min(a.at) FROM {{action}} a), {{clock}}
UNION ALL SELECT 'dead_pumps', '', (SELECT min(p.seen_at) FROM {{pump}} p), {{clock}}
""",  # noqa: S608 - constants
    _OldestRecordRow,
    stepwise=_fetch_oldest_row_times_stepwise,
)


class PurgeTarget(NamedTuple):
    """A kind of row that has rows older than its retention allows.

    ``kind`` is the name of the retention setting.
    """

    kind: str
    queue: str
    cutoff: datetime


def find_purge_targets(
    executor: Executor, retention: Retention, *, now: datetime
) -> tuple[list[PurgeTarget], datetime]:
    """Return the kinds of rows and the queues with rows to purge, and the database's time."""
    rows = executor.fetch(SELECT_OLDEST_ROW_TIMES, {})
    targets = []
    for kind, queue, oldest, _clock in rows:
        cutoff = retention.purge_cutoff(kind, queue=queue, now=now)
        if oldest is not None and cutoff is not None and oldest < cutoff:
            targets.append(PurgeTarget(kind, queue, cutoff))
    return targets, rows[0].clock
