"""How a pump keeps the followers of its calls near ``MAX_FOLLOWERS_PER_PUMP``.

A follower needs a lease but no slot, so the pump's slots do not limit the number of followers.

As long as claims return calls, each takes only as many jobs as could all lead a full call within
the budget. Even when the budget is used up, each job type has a *reserve* of followers. Otherwise,
a backlog of slow calls would stop all other batches, however many slots were free. A claim *passes
over* the types whose next full call fits into neither, so that other jobs get the free slots.
"""

from collections.abc import Mapping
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
        #: The job types that had jobs in the last claim that looked for them, and found any job.
        self._expected_types: set[str] = set()
        #: How many calls the last claim has brought, if they were all full.
        self._full_calls: int | None = None

    def allow(self, jobs: int, *, held: Mapping[str, int], sizes: Mapping[str, int]) -> Allowance:
        """Return the allowance for ``jobs`` free slots.

        By job type, ``held`` has the number of followers that the pump holds, and ``sizes`` has the
        size of the batch.
        """
        if not sizes:
            return Allowance(jobs)
        unused = MAX_FOLLOWERS_PER_PUMP - sum(held.values())
        room: dict[str, int] = {}
        for name, size in sizes.items():
            if size - 1 <= unused:  # A call's leader is not a follower.
                room[name] = unused
            elif held.get(name, 0) + size <= _RESERVE:
                room[name] = _RESERVE - held.get(name, 0)
        if expected := self._expected_types & room.keys():
            # Each job may lead a call, so take no more than the calls that fit. If the last claim
            # has brought only full calls, there is a backlog, so take no more than it did. Further
            # jobs would be leased only to be turned into followers, which costs a transaction.
            calls = min(room[name] // (sizes[name] - 1) for name in expected)
            jobs = min(jobs, calls, self._full_calls or jobs)
        passed_over = tuple(name for name in sizes if name not in room)
        return Allowance(jobs, max(room.values(), default=0), passed_over)

    def record_result(self, request: ClaimRequest, result: ClaimResult) -> None:
        """Note which calls a claim has brought."""
        if result.jobs:
            self._expected_types.intersection_update(request.passed_over)
            self._expected_types.update(job.wire_name for job in result.jobs if job.batch_key)
        if not request.passed_over:
            are_full = all(_is_full(job, request.batch_sizes) for job in result.jobs)
            self._full_calls = len(result.jobs) if are_full else None


def _is_full(call: LeasedJob, sizes: Mapping[str, int]) -> bool:
    """Return whether a call has followers, and as many items as its type's batch size."""
    if not call.followers:
        return False
    return sum(job.batch_items or 1 for job in call.jobs) >= sizes[call.wire_name]
