"""How a pump keeps the followers of its calls under ``MAX_FOLLOWERS_PER_PUMP``.

While claims bring calls, they take only as many jobs as could each lead a full one. Without room
for even one, a claim *passes over* the job types with batches, so that other jobs get the free
slots. That reads past the whole backlog of those types, so it happens once per poll interval.
"""

from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import NamedTuple

from backwave_django.core.contract import ClaimRequest, ClaimResult
from backwave_django.core.lifecycle.batches import MAX_FOLLOWERS_PER_PUMP
from backwave_django.core.lifecycle.job import LeasedJob


class Allowance(NamedTuple):
    """The most that the claims of one poll may lease, and the job types that they pass over."""

    jobs: int
    followers: int = 0
    passed_over: tuple[str, ...] = ()


class FollowerBudget:
    """Decides how much the claims of one pump may take."""

    def __init__(self) -> None:
        self._expects_calls = False
        #: How many calls the last claim has brought, if they were all full.
        self._full_calls: int | None = None
        #: When a claim that passed over the batches last found that no other job was left.
        self._exhausted_at: datetime | None = None

    def allow(self, jobs: int, *, held: int, sizes: Mapping[str, int]) -> Allowance:
        """Return the allowance for ``jobs`` free slots, while ``held`` followers have leases."""
        if not sizes:
            return Allowance(jobs)
        calls = _count_calls_that_fit(held, sizes)
        if not calls:
            return Allowance(jobs, passed_over=tuple(sizes))
        followers = MAX_FOLLOWERS_PER_PUMP - held
        if self._expects_calls:
            # In a backlog, further jobs would only become followers, which costs a transaction.
            jobs = min(jobs, calls, self._full_calls or jobs)
        return Allowance(jobs, followers)

    def record_result(self, request: ClaimRequest, result: ClaimResult, *, now: datetime) -> None:
        """Note whether a claim has brought calls, or has looked for other jobs in vain."""
        if request.passed_over:
            self._exhausted_at = None if result.jobs else now
            return
        are_full = all(_is_full(job, request.batch_sizes) for job in result.jobs)
        self._full_calls = len(result.jobs) if are_full else None
        if result.jobs:
            self._expects_calls = any(job.batch_key for job in result.jobs)

    def find_end_of_rest(
        self, *, held: int, sizes: Mapping[str, int], interval: timedelta, now: datetime
    ) -> datetime | None:
        """Return the earliest time for the next poll, if that would pass over the batches again."""
        if self._exhausted_at is None or _count_calls_that_fit(held, sizes):
            return None
        return min(self._exhausted_at, now) + interval


def _is_full(call: LeasedJob, sizes: Mapping[str, int]) -> bool:
    if not call.followers:
        return False
    return sum(job.batch_items or 1 for job in call.jobs) >= sizes[call.wire_name]


def _count_calls_that_fit(held: int, sizes: Mapping[str, int]) -> int:
    return max(MAX_FOLLOWERS_PER_PUMP - held, 0) // (max(sizes.values()) - 1)
