"""How a pump builds its claims, splits them between queues, and decides when to stop claiming.

Weighted dispatch is smooth weighted round robin: for each slot, every queue gains its weight as
credit. The queue with the most credit takes the slot, and pays the sum of all weights. Over any run
of slots the shares follow the weights, and no queue waits longer than one round.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import NamedTuple
from zlib import crc32

from backwave_django.core.bounds import HINT_THROTTLE_WINDOW
from backwave_django.core.contract import ClaimRequest, ClaimResult
from backwave_django.core.driver.commands import Claim
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.driver.events import JobsDueHinted
from backwave_django.core.driver.follower_budget import FollowerBudget
from backwave_django.core.housekeeping import Housekeeping, HousekeepingBudget
from backwave_django.core.lifecycle.job import LeasedJob


class QueueQuota(NamedTuple):
    """One claim's part of the free slots: at most ``limit`` jobs of ``queues``, in this order."""

    queues: tuple[str, ...]
    limit: int


class WeightedRoundRobin:
    """Smooth weighted round robin among queues."""

    def __init__(self, weights: Mapping[str, int]) -> None:
        self._weights = weights
        self._credit = dict.fromkeys(weights, 0)

    def take(self, slots: int = 1) -> list[str]:
        """Give ``slots`` to the queue whose turn it is. Return all queues, that one first."""
        for name, weight in self._weights.items():
            self._credit[name] += weight * slots
        # The sort is stable, so ties go in the order in which the queues were given.
        order = sorted(self._credit, key=lambda name: -self._credit[name])
        self._credit[order[0]] -= sum(self._weights.values()) * slots
        return order


class QueueSlotAllocator:
    """Splits a pump's free slots between its queues by weight, even if a queue is empty."""

    def __init__(self, *, queues: tuple[str, ...], weights: Mapping[str, int] | None) -> None:
        self._queues = queues
        queue_weights = {name: weights[name] for name in queues} if weights else {}
        self._is_weighted = len(queue_weights) > 1
        self._slot_order = WeightedRoundRobin(queue_weights)
        #: Which queue claims first, and so gets the free slots of a limit key that queues share.
        self._claim_order = WeightedRoundRobin(queue_weights)
        #: Which queue gets the slots that each queue cannot fill.
        self._fallback_order = {
            name: WeightedRoundRobin(
                {other: queue_weights[other] for other in queue_weights if other != name}
            )
            for name in queue_weights
        }

    def allocate_slots(self, free: int) -> tuple[QueueQuota, ...]:
        """Divide ``free`` slots among the queues by weight.

        Other queues may fill the slots that a queue does not use.
        """
        if not self._is_weighted:
            return (QueueQuota(self._queues, free),)
        slots = Counter(self._slot_order.take()[0] for _ in range(free))
        return tuple(
            QueueQuota((name, *self._fallback_order[name].take(slots[name])), slots[name])
            for name in self._claim_order.take()
            if slots[name]
        )


#: The most hinted queues that are kept between claims. With more, a claim searches them all anyway.
MAX_HINTED_QUEUES = 64


class ClaimBuilder:
    """Builds a pump's claim requests, and decides when it stops claiming.

    ``open`` is false once it has stopped.

    It also paces housekeeping, such as rekeying; see ``core.housekeeping``.
    """

    def __init__(self, config: DriverConfig) -> None:
        self._config = config
        is_short_lived = config.stop.once or config.stop.max_jobs is not None
        #: Shares and limit keys take turns to start jobs. This is how far into that order the pump
        #: begins, from 0 to 1. Short-lived pumps would otherwise all serve the first few, and end.
        self._first_turn = 0.0
        if is_short_lived:
            # The checksum turns the pump's ID into an arbitrary fraction.
            self._first_turn = crc32(config.pump_id.bytes) / 2**32
        self._dispatcher = QueueSlotAllocator(queues=tuple(config.queues), weights=config.weights)
        #: The queues and priorities of the hints that the next claim acts on, as an ordered set.
        self._hinted: dict[tuple[str, int], None] = {}
        #: All queues and priorities that may have a new job, even if that is no reason to claim.
        self._announced: dict[tuple[str, int], None] = {}
        self._housekeeping = HousekeepingBudget()
        #: How long the last poll spent on housekeeping. With weights, a poll has several claims.
        self._housekeeping_took = timedelta(0)
        self._awaiting_rekeying: frozenset[tuple[str, int, str | None]] = frozenset()
        self.follower_budget = FollowerBudget()
        self._jobs_claimed = 0
        #: With ``once``, this becomes the size of the first poll, which may take several claims.
        self._max_jobs = config.stop.max_jobs
        self._stops_when_idle = config.stop.when_idle
        #: Whether the pump was told to stop claiming. Unlike ``open``, this never changes back.
        self._is_finished = False
        self.open = True
        #: Whether the pump stops when idle, and its last claim has shown that no job is left.
        self.is_out_of_work = False
        #: While this is true, the pump claims nothing, because its pool has no process yet. Jobs
        #: that were claimed long before they could begin would use up their rates meanwhile, and
        #: would count as lost if the worker were killed.
        self.awaits_first_process = config.awaits_first_process

    @property
    def awaits_idleness(self) -> bool:
        """Whether the pump still claims, but will stop once a claim shows that no job is left."""
        return self.open and self._stops_when_idle

    def record_hints(self, hints: Sequence[JobsDueHinted]) -> None:
        """Remember the queues and priorities of wake-up notifications, to search them first."""
        for hint in hints[: MAX_HINTED_QUEUES - len(self._hinted)]:
            self._hinted[(hint.queue, hint.priority)] = None

    def announce(self, queue: str, priority: int) -> None:
        """Have the next claim look at a queue and priority for a new job. This starts no poll.

        The driver announces every hint for its queues. It calls ``record_hints`` as well, unless it
        leaves the new jobs to other pumps.
        """
        self._announced[queue, priority] = None

    def reconfigure_after_release(self, config: DriverConfig) -> None:
        """Switch to ``config``, and stop counting one job that was released before it started.

        A worker that has only just imported a job's type releases the job, because it was claimed
        without that type's options. The job must not use up ``once`` or ``max_jobs``, so a pump
        that has stopped claiming for either reason claims again.
        """
        self._config = config
        self._jobs_claimed -= 1
        self.open = not self._is_finished

    def stop_claiming(self, *, when_idle: bool) -> None:
        """Stop claiming now, or once the pump is idle. Options like ``max_jobs`` still apply."""
        self._stops_when_idle = True
        if not when_idle:
            self._is_finished = True
            self.open = False

    def claimable_count(self, free: int) -> int:
        """Return how many of ``free`` slots the next claims may fill."""
        if not self.open or self.awaits_first_process:
            return 0
        size = min(free, self._config.max_claim_batch)
        if self._max_jobs is not None:
            size = min(size, self._max_jobs - self._jobs_claimed)
        return max(0, size)

    def build_claims(
        self,
        size: int,
        *,
        is_idle: bool,
        followers: Mapping[str, int] = frozendict(),
        now: datetime,
    ) -> tuple[Claim, ...]:
        """Return the claims that fill ``size`` slots.

        A pump ``is_idle`` if it holds no jobs. By job type, ``followers`` counts the jobs that it
        holds without a slot, because they share another job's batch call.
        """
        may_be_last = self._config.stop.once or (self._stops_when_idle and is_idle)
        # A claim may leave hard-to-find jobs to a later poll, but only if there will be one. The
        # test harness, which does not run in real time, cannot wait for a later poll either.
        must_see_all = may_be_last or not self._config.runs_in_real_time
        overlook_for = timedelta(0) if must_see_all else self._config.poll_interval
        announced = tuple(self._announced)
        self._announced = {}
        hinted = tuple(self._hinted)
        self._hinted = {}
        if self._config.stop.once:
            self._max_jobs = self._jobs_claimed + size
        # A pump may start jobs out of order while it is still reading a large blocked backlog. One
        # with ``max_jobs`` does so for only half of its jobs, and keeps the rest for the backlog.
        # Otherwise each such pump could pass over the same jobs, and end without them.
        in_order = self._max_jobs is not None and 2 * (self._jobs_claimed + size) > self._max_jobs
        housekeeping = self._housekeeping.allowance(now=now)
        # After a rest, a new batch of housekeeping begins, which may rekey the skipped jobs.
        if housekeeping is not Housekeeping.NONE:
            self._housekeeping_took = timedelta(0)
            self._awaiting_rekeying = frozenset()
        batch_sizes = self._config.batch_sizes
        allowance = self.follower_budget.allow(size, held=followers, sizes=batch_sizes)
        # Before a pump stops as idle, it runs the jobs that are waiting for their batch to fill.
        ends_batch_waits = self._stops_when_idle or self._config.ends_batch_waits
        return tuple(
            Claim(
                request=ClaimRequest(
                    pump_id=self._config.pump_id,
                    queues=quota.queues,
                    limit=quota.limit,
                    lease_duration=self._config.lease_duration,
                    retries=self._config.retries,
                    declared=self._config.declared,
                    hinted=hinted,
                    turn_offset=self._first_turn,
                    in_order=in_order,
                    awaiting_rekeying=self._awaiting_rekeying,
                    housekeeping=housekeeping,
                    may_overlook_for=overlook_for,
                    announced=announced,
                    batch_sizes=batch_sizes,
                    # The claims divide the followers in proportion to their slots.
                    max_followers=allowance.followers * quota.limit // allowance.jobs,
                    passed_over=allowance.passed_over,
                    ends_batch_waits=ends_batch_waits and bool(batch_sizes),
                )
            )
            for quota in self._dispatcher.allocate_slots(allowance.jobs)
        )

    def record_rekeying(self, job: LeasedJob, took: timedelta, *, now: datetime) -> None:
        """Charge the time of a batch of rekeying to the housekeeping budget.

        The jobs that share the queue, priority and old limit key of ``job`` still lack their new
        key. Claims skip them until the budget allows the next batch.
        """
        self._housekeeping.record_work(took, now=now)
        self._awaiting_rekeying |= {(job.queue, job.priority, job.limit_key)}

    def record_housekeeping(self, answer: ClaimResult, *, now: datetime) -> datetime | None:
        """Charge the time of a claim's housekeeping to the budget, which then imposes a rest.

        If housekeeping is left to do, return when the pump should claim again to continue it.
        Otherwise return ``None``.
        """
        budget = self._housekeeping
        if answer.jobs and self._config.runs_in_real_time and not self._config.stop.once:
            # Housekeeping would delay these jobs, so it slows down while the pump is busy.
            budget.record_start(now=now)
        # The first time that housekeeping is needed, a rest begins even if none has been done yet.
        is_first_need = answer.needs_housekeeping and budget.rests_until is None
        if is_first_need or answer.housekeeping_took is not None:
            self._housekeeping_took += answer.housekeeping_took or timedelta(0)
            # This sets the end of the rest instead of adding to it, so it takes the poll's total.
            budget.record_work(self._housekeeping_took, now=now)
        if not (answer.needs_housekeeping or self._awaiting_rekeying):
            return None
        # The jobs that have just been claimed get going first.
        return max(budget.rests_until or now, now + HINT_THROTTLE_WINDOW)

    def record_result(
        self, answer: ClaimResult, *, idle: bool, has_callbacks: bool = False, now: datetime
    ) -> None:
        """Count the claimed jobs, and decide whether the pump goes on claiming (``open``).

        ``idle`` is true if the pump holds no jobs. While it ``has_callbacks`` of atomic jobs, it
        does not stop as idle, because they may enqueue more.
        """
        self._jobs_claimed += len(answer.jobs)
        nothing_due = answer.next_due is None or answer.next_due > now or answer.awaits_operator
        has_seen_all = answer.exhausted and not answer.may_have_overlooked
        has_found_nothing = has_seen_all and not answer.jobs and nothing_due
        self.is_out_of_work = self._stops_when_idle and idle and has_found_nothing
        has_reached_max_jobs = self._max_jobs is not None and self._jobs_claimed >= self._max_jobs
        # A pump stops claiming for one of three reasons: ``once``, ``max_jobs`` or ``when_idle``.
        is_poll_over = self._config.stop.once and answer.exhausted
        may_find_more = answer.jobs or not answer.exhausted
        may_reopen = not (self._is_finished or self._config.stop.once)
        if is_poll_over or has_reached_max_jobs or (self.is_out_of_work and not has_callbacks):
            self.open = False
        elif may_find_more and may_reopen:
            # With weights, a poll has several claims, and an earlier one may have found nothing.
            self.open = True
