"""The promises about the order of starts, one class each, with their bounds.

Each rule sees every claim, and yields a description of each violation.
"""

from abc import ABC, abstractmethod
from collections import Counter, defaultdict
from collections.abc import Iterator
from datetime import timedelta

from tests.release.start_order.capacity import Capacity
from tests.release.start_order.claim_review import RESERVES_AFTER, ClaimReview, Waiter
from tests.release.start_order.lines import Line
from tests.release.start_order.workloads import POLL_INTERVAL, SECOND, START, Job, Workload

#: Each bound on overtaking and turns allows this many further claims of each pump.
SPARE_BATCHES = 2
#: While backlogs are the oldest jobs, a key waits for this many starts for each key with due jobs.
STARTS_PER_KEY = 2
#: A share waits for this many starts for each share with due jobs.
STARTS_PER_SHARE = 1
#: A higher priority in another queue takes a reserved slot until the waiter has waited this long.
YIELDS_TO_PRIORITY_FOR = 5 * SECOND
#: A queue that has reserved a key loses this many slots to each other queue, which reserves too.
SLOTS_LOST_PER_QUEUE = 1
#: This many claims in a row may find nothing, without being exhausted, while a job can start.
MAX_EMPTY_CLAIMS = 20
#: A pump reads this many jobs of a backlog in each claim.
BACKLOG_PAGE = 2_000


class Rule(ABC):
    """A promise. ``name`` is what a failed test calls it."""

    name: str

    def __init__(self, workload: Workload, capacity: Capacity) -> None:
        self.capacity = capacity
        self.pumps: Counter[str] = Counter()
        self.spare_starts: Counter[str] = Counter()
        for group in workload.groups:
            for queue in group.queues:
                self.pumps[queue] += group.pumps
                self.spare_starts[queue] += SPARE_BATCHES * group.slots * group.pumps

    @abstractmethod
    def judge(self, review: ClaimReview) -> Iterator[str]:
        """Yield what is wrong with the next claim of the log."""


class LimitsRule(Rule):
    """No job starts before it is due, under a hold, or beyond a limit or a rate."""

    name = "limits"

    def judge(self, review: ClaimReview) -> Iterator[str]:
        for job, allowed_by_key in review.starts:
            if job.due_at > review.claim.at:
                yield f"{job} started before it was due"
            for key, allowed in allowed_by_key.items():
                if allowed.at_most < 1:
                    yield f"{job} started although {key} had no room"


class PriorityRule(Rule):
    """Among the jobs of a queue that can start, a higher priority starts first.

    The only exception is for the claims in which new pumps read the priority's large backlog.
    """

    name = "priority"

    def __init__(self, workload: Workload, capacity: Capacity) -> None:
        super().__init__(workload, capacity)
        backlogs = Counter(
            (job.queue, job.priority) for job in workload.jobs if job.keys and job.due_at <= START
        )
        self._reading_claims = {
            (queue, priority): self.pumps[queue] * (jobs // BACKLOG_PAGE)
            for (queue, priority), jobs in backlogs.items()
        }
        self._claims: Counter[str] = Counter()

    def judge(self, review: ClaimReview) -> Iterator[str]:
        self._claims.update(review.claim.queues)
        for waiter in review.waiters:
            queue, priority = waiter.job.queue, waiter.job.priority
            if self._claims[queue] <= self._reading_claims.get((queue, priority), 0):
                continue
            for other in waiter.passed_by:
                if other.priority < waiter.job.priority:
                    yield f"{waiter.job} could start, but {other} did"


class NothingLeftRule(Rule):
    """An exhausted claim leaves no job that can start. So changes apply at the next poll."""

    name = "nothing left"

    def __init__(self, workload: Workload, capacity: Capacity) -> None:
        super().__init__(workload, capacity)
        self._empty_claims: Counter[tuple[str, ...]] = Counter()

    def judge(self, review: ClaimReview) -> Iterator[str]:
        claim = review.claim
        left = [waiter.job for waiter in review.waiters if not waiter.stopped_by]
        if claim.jobs or not left:
            self._empty_claims[claim.queues] = 0
        else:
            self._empty_claims[claim.queues] += 1
        if left and claim.exhausted:
            yield f"{left[0]} could start, but the claim was short"
        elif self._empty_claims[claim.queues] > MAX_EMPTY_CLAIMS:
            yield f"{left[0]} could start, but {self._empty_claims[claim.queues]} claims were empty"


class DueOrderRule(Rule):
    """Jobs that differ only in their due times start in that order."""

    name = "due order"

    def judge(self, review: ClaimReview) -> Iterator[str]:
        left = {waiter.line: waiter.job for waiter in review.waiters}
        for job, _allowed in review.starts:
            older = left.get(Line.of(job))
            if older and older.due_order < job.due_order:
                yield f"{job} started before {older}"


class OvertakingRule(Rule):
    """Each younger job that overtakes a job is paid for by the start of an older, limited one."""

    name = "overtaking"

    def __init__(self, workload: Workload, capacity: Capacity) -> None:
        super().__init__(workload, capacity)
        self._overtakers: dict[Line, list[Job]] = defaultdict(list)
        self._limited_starts: list[tuple[timedelta, Job]] = []

    def judge(self, review: ClaimReview) -> Iterator[str]:
        now = review.claim.at
        self._limited_starts += [(now, job) for job in review.claim.jobs if job.keys]
        for waiter in review.waiters:
            job = waiter.job
            if younger := [
                other_job
                for other_job in _overtaking_peers(waiter)
                if other_job.due_order > job.due_order
            ]:
                # Those that overtook the former first job of the line may have overtaken this one.
                earlier = [
                    other_job
                    for other_job in self._overtakers[waiter.line]
                    if other_job.due_order > job.due_order
                ]
                self._overtakers[waiter.line] = earlier + younger
                yield from self._judge_job(job, overtakers=len(earlier) + len(younger))

    def _judge_job(self, job: Job, *, overtakers: int) -> Iterator[str]:
        allowed = self.spare_starts[job.queue]
        if overtakers > allowed:
            allowed += sum(
                at >= job.at
                and other.due_order < job.due_order
                and _have_same_queue_and_priority(job, other)
                for at, other in self._limited_starts
            )
        if overtakers > allowed:
            yield f"{job} was overtaken by {overtakers} younger jobs, and the bound is {allowed}"


class KeyTurnsRule(Rule):
    """Backlogs of limited jobs let each other key, and the plain jobs, have a turn."""

    name = "key turns"

    def __init__(self, workload: Workload, capacity: Capacity) -> None:
        super().__init__(workload, capacity)
        self._missed: Counter[Line] = Counter()
        self._max_due_keys: Counter[Line] = Counter()

    def judge(self, review: ClaimReview) -> Iterator[str]:
        started = {Line.of(job) for job in review.claim.jobs}
        for line in started:
            del self._missed[line], self._max_due_keys[line]
        backlogs = {
            job.number for job in review.claim.jobs if job.keys and Line.of(job) in review.due
        }
        keys = Counter((line.queue, line.priority, line.share) for line in review.due)
        for waiter in review.waiters:
            line = waiter.line
            if line in started or not backlogs:
                continue
            self._missed[line] += sum(
                other.number in backlogs for other in _overtaking_peers(waiter)
            )
            self._max_due_keys[line] = max(
                self._max_due_keys[line], keys[line.queue, line.priority, line.share]
            )
            rotation = STARTS_PER_KEY * self._max_due_keys[line] * self.pumps[line.queue]
            allowed = rotation + self.spare_starts[line.queue]
            if self._missed[line] > allowed:
                yield f"{waiter.job} had no turn in more than {allowed} starts"


class ShareTurnsRule(Rule):
    """The shares of a queue and a priority take turns. Jobs without a share are one more."""

    name = "share turns"

    def __init__(self, workload: Workload, capacity: Capacity) -> None:
        super().__init__(workload, capacity)
        self._missed: Counter[tuple[str, int, str]] = Counter()
        self._max_due_shares: Counter[tuple[str, int, str]] = Counter()

    def judge(self, review: ClaimReview) -> Iterator[str]:
        started = {_share_of(job) for job in review.claim.jobs}
        for share in started:
            del self._missed[share], self._max_due_shares[share]
        passed_by: dict[tuple[str, int, str], set[int]] = defaultdict(set)
        for waiter in review.waiters:
            rivals = (
                other.number
                for other in waiter.passed_by
                if _have_same_queue_and_priority(waiter.job, other)
            )
            passed_by[_share_of(waiter.job)].update(rivals)
        due_shares = {_share_of(job) for job in review.due.values()} | started
        shares = Counter((queue, priority) for queue, priority, _name in due_shares)
        for share in sorted(passed_by.keys() - started):
            queue, priority, _name = share
            self._missed[share] += len(passed_by[share])
            self._max_due_shares[share] = max(self._max_due_shares[share], shares[queue, priority])
            rotation = STARTS_PER_SHARE * self._max_due_shares[share] * self.pumps[queue]
            allowed = rotation + self.spare_starts[queue]
            if self._missed[share] > allowed:
                yield f"share {share} had no turn in more than {allowed} starts"


class SharedKeysRule(Rule):
    """A queue that has waited for a key gets the next slot, whichever pump frees it.

    A queue waits from the first exhausted claim that leaves a job which only this key stops. Its
    pump can reserve only when it polls, so each bound is one poll interval longer.
    """

    name = "shared keys"

    def __init__(self, workload: Workload, capacity: Capacity) -> None:
        super().__init__(workload, capacity)
        self._waits: dict[tuple[str, str], tuple[timedelta, int]] = {}
        self._lost: Counter[tuple[str, str]] = Counter()

    def judge(self, review: ClaimReview) -> Iterator[str]:
        for job, allowed_by_key in review.starts:
            for key, allowed in allowed_by_key.items():
                self._end_wait(job.queue, key)
                if allowed.at_most == 1:
                    yield from self._judge_last_slot(job, key, now=review.claim.at)
        self._note_waits(review)

    def _judge_last_slot(self, job: Job, key: str, *, now: timedelta) -> Iterator[str]:
        for queue in self.pumps:
            if (queue, key) not in self._waits:
                continue
            since, priority = self._waits[queue, key]
            reserves_after = YIELDS_TO_PRIORITY_FOR if job.priority > priority else RESERVES_AFTER
            if now - since > reserves_after + POLL_INTERVAL:
                self._lost[queue, key] += 1
            if self._lost[queue, key] > SLOTS_LOST_PER_QUEUE * (len(self.pumps) - 1):
                yield f"queue {queue} has waited for {key} since {since}, but {job} took the slot"

    def _note_waits(self, review: ClaimReview) -> None:
        claim = review.claim
        priorities: dict[tuple[str, str], list[int]] = defaultdict(list)
        for waiter in review.waiters if claim.exhausted else ():
            match waiter.stopped_by:
                case [key] if not self.capacity.is_held(key, claim.at):
                    priorities[waiter.job.queue, key].append(waiter.job.priority)
        for queue, key in self._waits.keys() - priorities.keys():
            if queue in claim.queues:
                self._end_wait(queue, key)
        for wait, waiting_priorities in priorities.items():
            since, lowest = self._waits.get(wait, (claim.at, min(waiting_priorities)))
            self._waits[wait] = (since, min(lowest, *waiting_priorities))

    def _end_wait(self, queue: str, key: str) -> None:
        self._waits.pop((queue, key), None)
        del self._lost[queue, key]


RULES = (
    LimitsRule,
    PriorityRule,
    NothingLeftRule,
    DueOrderRule,
    OvertakingRule,
    KeyTurnsRule,
    ShareTurnsRule,
    SharedKeysRule,
)


def _share_of(job: Job) -> tuple[str, int, str]:
    return (job.queue, job.priority, job.share)


def _have_same_queue_and_priority(job: Job, other: Job) -> bool:
    return job.priority == other.priority and job.queue == other.queue


def _overtaking_peers(waiter: Waiter) -> list[Job]:
    """Return the jobs of the waiter's own priority and share that have started in its place."""
    job = waiter.job
    return [
        other_job
        for other_job in waiter.passed_by
        if other_job.priority == job.priority and other_job.share == job.share
    ]
