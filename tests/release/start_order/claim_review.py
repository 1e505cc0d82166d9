"""Works out which jobs a claim has left waiting, and which of its starts they could have had.

A job *could have had* a start if each of its keys certainly had capacity for it at that moment. The
last slot of a key may be reserved for another waiter, so it is certain only if the job that did
start, in the same queue, took it.
"""

from collections import defaultdict
from datetime import timedelta
from typing import NamedTuple

from tests.release.start_order.capacity import AllowedStarts, Capacity
from tests.release.start_order.lines import Line, Lines
from tests.release.start_order.log import Claimed
from tests.release.start_order.workloads import SECOND, Job

#: A queue, or a job with several keys, reserves the next slot of a key after waiting this long.
RESERVES_AFTER = SECOND


class Start(NamedTuple):
    """A job that has started, and the capacity that each of its keys had just before."""

    job: Job
    allowed_by_key: dict[str, AllowedStarts]


class Waiter(NamedTuple):
    """The oldest job of a line that a claim has left, and the jobs that started instead.

    ``stopped_by`` has the keys that may have no capacity for it after the claim.
    """

    line: Line
    job: Job
    passed_by: list[Job]
    stopped_by: list[str]


class ClaimReview(NamedTuple):
    """One claim as the rules see it. ``due`` has the oldest due job left in each line."""

    claim: Claimed
    starts: list[Start]
    waiters: list[Waiter]
    due: dict[Line, Job]


def review_claim(claim: Claimed, *, lines: Lines, capacity: Capacity) -> ClaimReview:
    """Apply the starts of ``claim`` to ``lines`` and ``capacity``, and describe what it left."""
    starts = []
    for job in sorted(claim.jobs, key=lambda job: _rank(job, claim)):
        starts.append(
            Start(
                job, {key: capacity.allowed_starts(key, claim.at) for key in capacity.keys_of(job)}
            )
        )
        capacity.start(job, claim.at)
        lines.remove(job)
    due = lines.due(claim.at)
    finder = MissedStartFinder(starts, due=due, capacity=capacity, now=claim.at)
    left = (lines.oldest_noticed(line, claim.at) for line in due if line.queue in claim.queues)
    return ClaimReview(claim, starts, [finder.describe_waiter(job) for job in left if job], due)


def _rank(job: Job, claim: Claimed) -> tuple:
    """The jobs of one claim start together, so they are judged in the order that is best for it."""
    return (claim.queues.index(job.queue), -job.priority, job.due_order)


class MissedStartFinder:
    """Tells which starts of one claim a job could have had. ``capacity`` is as after the claim."""

    def __init__(
        self, starts: list[Start], *, due: dict[Line, Job], capacity: Capacity, now: timedelta
    ) -> None:
        self._starts = starts
        self._capacity = capacity
        self._now = now
        self._capacity_cache: dict[tuple[str, int], list[bool]] = {}
        # A job that starts in this claim may have had a reservation until then.
        self._reservers: dict[str, dict[tuple[str, int], set[tuple[str, ...]]]] = defaultdict(dict)
        for job in (*due.values(), *(start.job for start in starts)):
            if now - job.due_at >= RESERVES_AFTER:
                keys = capacity.keys_of(job)
                for key in keys:
                    self._reservers[key].setdefault((job.queue, job.priority), set()).add(keys)

    def describe_waiter(self, job: Job) -> Waiter:
        passed_by = [start.job if start.job.queue == job.queue else None for start in self._starts]
        stopped_by = []
        for key in self._capacity.keys_of(job):
            *before_starts, afterwards = self._had_capacity(
                key, reserved=self._count_reserved_slots(key, job)
            )
            if not all(before_starts):
                pairs = zip(passed_by, before_starts, strict=True)
                passed_by = [other if had_capacity else None for other, had_capacity in pairs]
            if not afterwards:
                stopped_by.append(key)
        return Waiter(Line.of(job), job, [other for other in passed_by if other], stopped_by)

    def _count_reserved_slots(self, key: str, job: Job) -> int:
        """Return how many slots of ``key`` may be reserved for others: one for each queue."""
        own_keys = self._capacity.keys_of(job)
        queues = {
            queue
            for (queue, priority), key_lists in self._reservers[key].items()
            if queue != job.queue
            or (
                priority >= job.priority
                and any(len(key_list) > 1 and key_list != own_keys for key_list in key_lists)
            )
        }
        return len(queues)

    def _had_capacity(self, key: str, *, reserved: int) -> list[bool]:
        """Tell if ``key`` certainly had capacity before each start, and after the claim."""
        if (key, reserved) not in self._capacity_cache:
            allowed = self._capacity.allowed_starts(key, self._now).at_least
            backwards = [allowed > reserved]
            for start in reversed(self._starts):
                if key in start.allowed_by_key:
                    allowed = start.allowed_by_key[key].at_least
                backwards.append(key in start.allowed_by_key or allowed > reserved)
            self._capacity_cache[key, reserved] = backwards[::-1]
        return self._capacity_cache[key, reserved]
