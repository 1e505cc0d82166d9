"""The shares that have due jobs, and how long they have been waiting.

A share may have millions of jobs, so the query reads only the first job of each subqueue, which the
SQL calls a *place*, and jumps to the next subqueue in the index. The query exists three times: with
LATERAL for PostgreSQL, ``without_lateral`` for SQLite, and ``stepwise`` for MySQL.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from itertools import islice
from typing import Any, Final, NamedTuple

from backwave_django.store import default_store
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import SkipScan, select_for_each_item

#: The maximum number of subqueues that are read in a queue. Each has one share, key and priority.
_MAX_SUBQUEUES_READ: Final = 200
#: The maximum number of shares that are shown, for all queues together.
_MAX_SHARES_SHOWN: Final = 50


class FairShareBacklog(NamedTuple):
    """A share that has due jobs in one queue. ``due_at`` is the due time of its oldest job."""

    queue: str
    share: str
    due_at: datetime


class _SubqueueHead(NamedTuple):
    share: str
    limit_key: str
    priority: int
    due_at: datetime


_SUBQUEUE_SKIP_SCAN: Final = SkipScan(
    "SELECT j.share, j.limit_key, j.priority, j.due_at"
    " FROM {job} j{index:backwave_job_claim_shares} WHERE j.state = 'scheduled'"
    " AND j.queue = %(queue)s AND j.share > '' AND j.limit_key IS NOT NULL",
    _SubqueueHead,
    by=("share", "limit_key", "priority"),
    then=("due_at",),
)
_SELECT_QUEUES_WITH_SHARES: Final = select_for_each_item(
    "queues",
    "SELECT j.queue FROM {job} j{index:backwave_job_claim_shares}"
    " WHERE j.state = 'scheduled' AND j.queue = %(value)s AND j.share > '' LIMIT 1",
    tuple,
)


def _fetch_waiting_shares_stepwise(
    executor: Executor, parameters: Mapping[str, Any]
) -> list[FairShareBacklog]:
    due = sorted(
        (head.due_at, queue, head.share)
        for (queue,) in _SELECT_QUEUES_WITH_SHARES(executor, parameters)
        for head in islice(_SUBQUEUE_SKIP_SCAN(executor, {"queue": queue}), parameters["places"])
        if head.due_at <= parameters["now"]
    )
    oldest_by_share: dict[tuple[str, str], FairShareBacklog] = {}
    for due_at, queue, share in due:
        oldest_by_share.setdefault((queue, share), FairShareBacklog(queue, share, due_at))
    return list(oldest_by_share.values())[: parameters["most"]]


_IS_SCHEDULED_WITH_LIMIT_KEY: Final = "j.state = 'scheduled' AND j.limit_key IS NOT NULL"
_FIRST_IN_INDEX_ORDER: Final = "ORDER BY j.share, j.limit_key, j.priority, j.due_at LIMIT 1"
# Jumps from one subqueue to the next along the claim index, however many jobs there are.
_SELECT_WAITING_SHARES: Final = Statement(
    f"""
WITH RECURSIVE place(queue, share, limit_key, priority, due_at, number) AS (
  SELECT first.*, 1 FROM {{texts:queues}} CROSS JOIN LATERAL (
    SELECT j.queue, j.share, j.limit_key, j.priority, j.due_at FROM {{job}} j
    WHERE {_IS_SCHEDULED_WITH_LIMIT_KEY} AND j.queue = s.value AND j.share > '' \
{_FIRST_IN_INDEX_ORDER}) first
  UNION ALL
  SELECT following.*, place.number + 1 FROM place CROSS JOIN LATERAL (
    SELECT j.queue, j.share, j.limit_key, j.priority, j.due_at FROM {{job}} j
    WHERE {_IS_SCHEDULED_WITH_LIMIT_KEY} AND j.queue = place.queue
      AND (j.share, j.limit_key, j.priority) > (place.share, place.limit_key, place.priority)
    {_FIRST_IN_INDEX_ORDER}) following
  WHERE place.number < %(places)s)
SELECT queue, share, min(due_at) AS due_at FROM place WHERE due_at <= %(now)s
GROUP BY queue, share ORDER BY min(due_at), queue, share LIMIT %(most)s
""",  # noqa: S608 - constants
    FairShareBacklog,
    # No job is due after the year 9999, so the comparison skips the rest of the subqueue. The +
    # leaves a value as it is, and only steers SQLite's planner.
    without_lateral=f"""
WITH RECURSIVE place(id, number) AS (
  SELECT (SELECT j.id FROM {{job}} j WHERE {_IS_SCHEDULED_WITH_LIMIT_KEY} \
AND j.queue = s.value AND j.share > ''
    {_FIRST_IN_INDEX_ORDER}), 1 FROM {{texts:queues}}
  UNION ALL
  SELECT (SELECT j.id FROM {{job}} j WHERE {_IS_SCHEDULED_WITH_LIMIT_KEY} AND j.queue = f.queue
      AND (j.share, j.limit_key, j.priority, j.due_at)
        > (+f.share, +f.limit_key, +f.priority, '9999-12-31') \
{_FIRST_IN_INDEX_ORDER}), place.number + 1
  FROM place JOIN {{job}} f ON f.id = place.id WHERE place.number < %(places)s)
SELECT f.queue, f.share, min(f.due_at) AS due_at FROM {{job}} f
WHERE f.id IN (SELECT id FROM place) AND f.due_at <= %(now)s
GROUP BY f.queue, f.share ORDER BY min(f.due_at), f.queue, f.share LIMIT %(most)s
""",  # noqa: S608 - constants
    stepwise=_fetch_waiting_shares_stepwise,
)


def read_waiting_shares(queues: Sequence[str], *, now: datetime) -> Sequence[FairShareBacklog]:
    """Return the shares of ``queues`` that have due jobs, the longest waiting first.

    In a queue with hundreds of shares, only the first ones by name are read.
    """
    parameters = {
        "queues": list(queues),
        "now": now,
        "places": _MAX_SUBQUEUES_READ,
        "most": _MAX_SHARES_SHOWN,
    }
    return default_store().executor.fetch(_SELECT_WAITING_SHARES, parameters) if queues else []
