"""How a pump keeps the followers of its calls near ``MAX_FOLLOWERS_PER_PUMP``.

In a batch, a follower needs a lease but no slot, so the pump's slots do not limit the number of
followers.

As long as claims return calls, each takes only as many jobs as could all lead a full call within
the budget. If not even one full call fits, a claim *passes over* the job types with batches, so
that other jobs get the free slots. Such a claim reads past the whole backlog of those types. So if
it finds nothing, the pump *rests*: it does not poll again for one poll interval.

Even when the budget is used up, each type has a *reserve* of followers, and is not passed over
while a call fits into it. Otherwise, a backlog of slow calls would stop all other batches, however
many slots were free.
"""

from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Final, NamedTuple

from backwave_django.core.contract import ClaimRequest, ClaimResult
from backwave_django.core.lifecycle.batches import MAX_BATCH_ITEMS, MAX_FOLLOWERS_PER_PUMP
from backwave_django.core.lifecycle.job import LeasedJob

_RESERVE: Final = MAX_BATCH_ITEMS


class Allowance(NamedTuple):
    """The most that the claims of one poll may lease, and the job types that they pass over.

    ``jobs`` counts the jobs that take a slot: leaders, and jobs without a batch.
    """

    jobs: int
    followers: int = 0
    passed_over: tuple[str, ...] = ()


class FollowerBudget:
    """Decides how much the claims of one pump may take."""

    def __init__(self) -> None:
        #: Whether the last claim that found any jobs found one with a batch.
        self._expects_calls = False
        #: The same for the claims that pass over some types, which find different jobs.
        self._expects_calls_from_reserve = False
        #: How many calls the last claim has brought, if they were all full.
        self._full_calls: int | None = None
        #: When a claim that passed over the batches last found that no other job was left.
        self._exhausted_at: datetime | None = None

    def allow(self, jobs: int, *, held: Mapping[str, int], sizes: Mapping[str, int]) -> Allowance:
        """Return the allowance for ``jobs`` free slots.

        By job type, ``held`` has the number of followers that the pump holds, and ``sizes`` has the
        size of the batch.
        """
        if not sizes:
            return Allowance(jobs)
        calls = _count_calls_that_fit(held, sizes)
        if not calls:
            return self._allow_from_reserve(jobs, held=held, sizes=sizes)
        followers = MAX_FOLLOWERS_PER_PUMP - sum(held.values())
        if self._expects_calls:
            # Each job may lead a call, so take no more than the calls that fit. If the last claim
            # has brought only full calls, there is a backlog, so take no more than it did. Further
            # jobs would be leased only to be turned into followers, which costs a transaction.
            jobs = min(jobs, calls, self._full_calls or jobs)
        return Allowance(jobs, followers)

    def _allow_from_reserve(
        self, jobs: int, *, held: Mapping[str, int], sizes: Mapping[str, int]
    ) -> Allowance:
        """Return the allowance when no full call fits into the budget.

        Only the types whose own reserve has room for a full call may get one.
        """
        fitting = {
            name: size for name, size in sizes.items() if held.get(name, 0) + size <= _RESERVE
        }
        passed_over = tuple(name for name in sizes if name not in fitting)
        if not fitting:
            return Allowance(jobs, passed_over=passed_over)
        if self._expects_calls_from_reserve:
            jobs = min(jobs, _RESERVE // max(fitting.values()))
        return Allowance(jobs, _RESERVE, passed_over)

    def record_result(self, request: ClaimRequest, result: ClaimResult, *, now: datetime) -> None:
        """Note whether a claim has brought calls, or has looked for other jobs in vain."""
        if request.passed_over:
            self._exhausted_at = None if result.jobs else now
            self._expects_calls_from_reserve = any(job.batch_key for job in result.jobs)
            return
        are_full = all(_is_full(job, request.batch_sizes) for job in result.jobs)
        self._full_calls = len(result.jobs) if are_full else None
        if result.jobs:
            self._expects_calls = any(job.batch_key for job in result.jobs)

    def find_end_of_rest(
        self,
        *,
        held: Mapping[str, int],
        sizes: Mapping[str, int],
        interval: timedelta,
        now: datetime,
    ) -> datetime | None:
        """Return when the pump may poll again, or ``None`` if it need not rest.

        It rests after a claim that passed over the batches and found nothing, unless a full call
        fits into the budget again.
        """
        if self._exhausted_at is None or _count_calls_that_fit(held, sizes):
            return None
        # If the clock was set back, ``_exhausted_at`` may be in the future.
        return min(self._exhausted_at, now) + interval


def _is_full(call: LeasedJob, sizes: Mapping[str, int]) -> bool:
    """Return whether a call has followers, and as many items as its type's batch size."""
    if not call.followers:
        return False
    return sum(job.batch_items or 1 for job in call.jobs) >= sizes[call.wire_name]


def _count_calls_that_fit(held: Mapping[str, int], sizes: Mapping[str, int]) -> int:
    """Return how many more calls of the largest size fit. A call's leader is not a follower."""
    return max(MAX_FOLLOWERS_PER_PUMP - sum(held.values()), 0) // (max(sizes.values()) - 1)
