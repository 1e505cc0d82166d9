"""The limit keys of scheduled jobs, found without reading those jobs one by one.

A key may have millions of jobs. So the queries are *skip scans*: they find one job of each queue or
key in an index, and jump over the others.
"""

from collections.abc import Collection
from itertools import islice, product
from typing import Final, NamedTuple

from backwave_django.core.limits.keys import JOINED_KEYS_RANGE, job_limit_keys
from backwave_django.store import default_store
from backwave_django.store.sql.steps import SkipScan

_MAX_QUEUES: Final = 200


class _QueueRow(NamedTuple):
    queue: str


class _KeyRow(NamedTuple):
    limit_key: str


KEYED_JOBS_SQL: Final = (
    " FROM {job} j{index:backwave_job_claim_keyed}"
    " WHERE j.state = 'scheduled' AND j.limit_key IS NOT NULL"
)
_SCAN_QUEUES: Final = SkipScan(
    "SELECT j.queue" + KEYED_JOBS_SQL, _QueueRow, by=("queue",), then=("limit_key", "priority")
)
_SCAN_KEYS: Final = SkipScan(
    "SELECT j.limit_key" + KEYED_JOBS_SQL + " AND j.queue = %(queue)s AND j.limit_key >= %(first)s",
    _KeyRow,
    by=("limit_key",),
    then=("priority",),
)


def list_queues_with_keyed_jobs() -> list[str]:
    """Return the first queues that have scheduled jobs with a limit key."""
    return [row.queue for row in islice(_SCAN_QUEUES(default_store().executor, {}), _MAX_QUEUES)]


def find_waiting_keys(prefixes: Collection[str], *, count: int) -> list[str]:
    """Return the keys of scheduled jobs that have one of the prefixes. Reads ``count`` keys."""
    if not prefixes:
        return []
    executor = default_store().executor
    queues = list_queues_with_keyed_jobs()
    stored: list[str] = []
    # A job with several keys stores them as one string, in which any of them may match. All such
    # strings have the same prefix, so scan that too.
    joined_keys_prefix = JOINED_KEYS_RANGE[0]
    for prefix, queue in product([*sorted(prefixes), joined_keys_prefix], queues):
        rows = _SCAN_KEYS(executor, {"queue": queue, "first": prefix})
        for row in islice(rows, count - len(stored)):
            if not row.limit_key.startswith(prefix):
                break
            stored.append(row.limit_key)
    keys = {key for joined in stored for key in job_limit_keys(joined)}
    return sorted(key for key in keys if key.startswith(tuple(prefixes)))
