"""The shares that have due jobs, and how long they have been waiting."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from itertools import islice
from typing import Any, Final, NamedTuple

from backwave_django.store import default_store
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import SkipScan, for_each

#: The maximum number of places that are read in a queue. A place is a share, key and priority.
_MAX_PLACES: Final = 200
#: The maximum number of shares that are shown, for all queues together.
_MAX_SHOWN: Final = 50


class WaitingShare(NamedTuple):
    """A share that has due jobs in one queue. ``due_at`` is the due time of its oldest job."""

    queue: str
    share: str
    due_at: datetime


class _Place(NamedTuple):
    share: str
    limit_key: str
    priority: int
    due_at: datetime


_PLACES: Final = SkipScan(
    "SELECT j.share, j.limit_key, j.priority, j.due_at"
    " FROM {job} j{index:backwave_job_claim_shares} WHERE j.state = 'scheduled'"
    " AND j.queue = %(queue)s AND j.share > '' AND j.limit_key IS NOT NULL",
    _Place,
    by=("share", "limit_key", "priority"),
    then=("due_at",),
)
_WITH_SHARES: Final = for_each(
    "queues",
    "SELECT j.queue FROM {job} j{index:backwave_job_claim_shares}"
    " WHERE j.state = 'scheduled' AND j.queue = %(value)s AND j.share > '' LIMIT 1",
    tuple,
)


def _waiting_in_steps(executor: Executor, given: Mapping[str, Any]) -> list[WaitingShare]:
    due = sorted(
        (place.due_at, queue, place.share)
        for (queue,) in _WITH_SHARES(executor, given)
        for place in islice(_PLACES(executor, {"queue": queue}), given["places"])
        if place.due_at <= given["now"]
    )
    first: dict[tuple[str, str], WaitingShare] = {}
    for at, queue, share in due:
        first.setdefault((queue, share), WaitingShare(queue, share, at))
    return list(first.values())[: given["most"]]


_SCHEDULED: Final = "j.state = 'scheduled' AND j.limit_key IS NOT NULL"
_ORDER: Final = "ORDER BY j.share, j.limit_key, j.priority, j.due_at LIMIT 1"
# Jumps from place to place along the claim index, however many jobs there are.
_WAITING: Final = Statement(
    f"""
WITH RECURSIVE place(queue, share, limit_key, priority, due_at, number) AS (
  SELECT first.*, 1 FROM {{texts:queues}} CROSS JOIN LATERAL (
    SELECT j.queue, j.share, j.limit_key, j.priority, j.due_at FROM {{job}} j
    WHERE {_SCHEDULED} AND j.queue = s.value AND j.share > '' {_ORDER}) first
  UNION ALL
  SELECT following.*, place.number + 1 FROM place CROSS JOIN LATERAL (
    SELECT j.queue, j.share, j.limit_key, j.priority, j.due_at FROM {{job}} j
    WHERE {_SCHEDULED} AND j.queue = place.queue
      AND (j.share, j.limit_key, j.priority) > (place.share, place.limit_key, place.priority)
    {_ORDER}) following
  WHERE place.number < %(places)s)
SELECT queue, share, min(due_at) AS due_at FROM place WHERE due_at <= %(now)s
GROUP BY queue, share ORDER BY min(due_at), queue, share LIMIT %(most)s
""",  # noqa: S608 - constants
    WaitingShare,
    # The + and the last instant of all are explained where claims look for lanes.
    without_lateral=f"""
WITH RECURSIVE place(id, number) AS (
  SELECT (SELECT j.id FROM {{job}} j WHERE {_SCHEDULED} AND j.queue = s.value AND j.share > ''
    {_ORDER}), 1 FROM {{texts:queues}}
  UNION ALL
  SELECT (SELECT j.id FROM {{job}} j WHERE {_SCHEDULED} AND j.queue = f.queue
      AND (j.share, j.limit_key, j.priority, j.due_at)
        > (+f.share, +f.limit_key, +f.priority, '9999-12-31') {_ORDER}), place.number + 1
  FROM place JOIN {{job}} f ON f.id = place.id WHERE place.number < %(places)s)
SELECT f.queue, f.share, min(f.due_at) AS due_at FROM {{job}} f
WHERE f.id IN (SELECT id FROM place) AND f.due_at <= %(now)s
GROUP BY f.queue, f.share ORDER BY min(f.due_at), f.queue, f.share LIMIT %(most)s
""",  # noqa: S608 - constants
    stepwise=_waiting_in_steps,
)


def waiting_shares(queues: Sequence[str], *, now: datetime) -> Sequence[WaitingShare]:
    """Return the shares of ``queues`` that have due jobs, the longest waiting first.

    In a queue with hundreds of shares, only the first ones by name are read.
    """
    parameters = {"queues": list(queues), "now": now, "places": _MAX_PLACES, "most": _MAX_SHOWN}
    return default_store().executor.fetch(_WAITING, parameters) if queues else []
