"""Batches: one *call* of a job function serves several jobs.

A call is one attempt of its *leader*, which was claimed like any other job, and which alone counts
against slots, limits and rates. The other jobs are its *followers*. Each has a lease of its own.

A job's *items* are the list in its first argument. Its *merge key* is everything else by which the
function could tell it from another job, such as its other arguments and its owner. Jobs share a
call only if their merge keys are equal. The stored ``BatchKey`` has a digest of the merge key. That
only tells a claim where to look, and the worker compares the jobs themselves. A job without a
stored key runs alone.

``core.claim.calls`` forms the calls, and ``core.driver.call_outcomes`` decides how their jobs end.
"""

import re
from datetime import datetime, timedelta
from functools import lru_cache
from math import isqrt
from typing import Final, NamedTuple, Self

from backwave_django.core.lifecycle.job import IfDuplicate, LeasedJob
lazy from backwave_django.core.lifecycle.crashes import LOSSES_BEFORE_RUNNING_ALONE

MAX_BATCH_ITEMS: Final = 1_000
MAX_BATCH_WAIT: Final = timedelta(hours=1)
#: The size of the payloads of one call. A single payload has at most a quarter of that.
MAX_CALL_BYTES: Final = 4 * 1024 * 1024
#: The leases that a pump holds beyond its slots, apart from a reserve for each job type. With many
#: more, its shutdown would take too long.
MAX_FOLLOWERS_PER_PUMP: Final = 4_000
#: After this many interruptions in a row, a job runs alone. It takes more to dead-letter it.
INTERRUPTIONS_BEFORE_RUNNING_ALONE: Final = 5

_MILLISECOND: Final = timedelta(milliseconds=1)
_KEY_PATTERN: Final = re.compile(r"([0-9]{1,7}):(\w+)(?::([0-9]{1,4}))?")


class BatchKey(NamedTuple):
    """What a job stores so that a claim finds the others that can share its call.

    - ``wait`` is how much later the job became due for the sake of its batch. It is stored, so that
      a deploy with a longer wait starts no delayed job early.
    - ``digest`` stands for the merge key.
    - ``max_items`` is set while a failure is being narrowed down. Such a job shares only a call of
      that size, and only with jobs that have the same number.
    """

    wait: timedelta
    digest: str
    max_items: int | None = None

    def encode(self) -> str:
        """Return the stored form. SQL reads the milliseconds at its start."""
        text = f"{self.wait // _MILLISECOND}:{self.digest}"
        return text if self.max_items is None else f"{text}:{self.max_items}"

    @classmethod
    @lru_cache(maxsize=1024)
    def decode(cls, text: str) -> Self:
        """Parse a stored key. The job of an unreadable one runs alone."""
        match = _KEY_PATTERN.fullmatch(text)
        if match is None:
            return cls(timedelta(0), "unreadable", max_items=1)
        milliseconds, digest, max_items = match.groups()
        return cls(int(milliseconds) * _MILLISECOND, digest, int(max_items) if max_items else None)


def with_max_items(key: str, max_items: int | None) -> str:
    """Return a stored key for calls of ``max_items``, or with ``None`` for calls of full size."""
    return BatchKey.decode(key)._replace(max_items=max_items).encode()


def add_batch_wait(at: datetime, key: str | None) -> datetime:
    """Return when a job with this stored key is due, if it would otherwise be due ``at``."""
    return at if key is None else at + BatchKey.decode(key).wait


def has_time_to_wait(wait: timedelta, *, at: datetime, deadline: datetime) -> bool:
    """Return whether a job that is due ``at`` can wait, and still start before its deadline."""
    # After its wait, the job must have at least as much time again in which to be claimed.
    return deadline - at >= 2 * wait


def add_wait_after_parents(
    at: datetime, key: str | None, *, run: int, if_duplicate: str | None, deadline: datetime | None
) -> datetime:
    """Return the earliest due time of a job with this stored key, whose parents have ended ``at``.

    Parents end one by one, so their dependents would never meet without a new wait. A job in a line
    has none, because the line could then serve only one job per wait. Nor does a job that has run
    before, for which ``run`` is above 0.
    """
    if key is None or run or if_duplicate == IfDuplicate.WAIT:
        return at
    wait = BatchKey.decode(key).wait
    if deadline and not has_time_to_wait(wait, at=at, deadline=deadline):
        return at
    return at + wait


def call_size(job: LeasedJob, size: int) -> int:
    """Return how many items a call with ``job`` may have, if its type allows ``size``.

    When a pump dies, a sweep ends its leases one by one, without regard to their calls. So
    calls shrink here, before their losses or interruptions could dead-letter a job. A first loss
    does not shrink a call, because it usually just means that the worker was evicted. The second
    takes the square root, and the third leaves one item: for example 100, 10, and then 1.
    """
    assert job.batch_key is not None, "other jobs share no call"
    if job.lost >= LOSSES_BEFORE_RUNNING_ALONE:
        return 1
    if job.interrupted >= INTERRUPTIONS_BEFORE_RUNNING_ALONE:
        return 1
    if job.lost > 1:
        size = isqrt(size)
    return min(size, BatchKey.decode(job.batch_key).max_items or size)
