"""A claim's search of one level for jobs that limits allow.

The search is needed if some jobs are keyed.

The search repeats three steps. It picks the subqueues whose turn is next. It *inspects* them, which
means reading their first jobs. Then it locks their limit keys, and leases the jobs for which there
is capacity. Subqueues that might starve reserve the next free slot of the key that blocks them.

A subqueue is *locked* if its job could not be leased, and the search then passes over it. A key is
*contested* if the jobs of another queue fill it.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from itertools import islice
from typing import Final

from backwave_django.core.claim.backlog import LevelBacklog
from backwave_django.core.claim.context import ClaimContext
from backwave_django.core.claim.discovery import LevelReader
from backwave_django.core.claim.ledger import CapacityLedger
from backwave_django.core.claim.memory import LevelCache
from backwave_django.core.claim.planning import CapacityBudget, PlannedStart, plan_starts
from backwave_django.core.claim.tables import Level
from backwave_django.core.claim.turns import NO_OWED_TURNS, SubqueueHead
from backwave_django.core.housekeeping import Housekeeping
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.limits.subqueues import FIRST_POSITION, JobPosition, Subqueue

#: After this many inspections in a row, a claim starts the best jobs that it knows.
_MAX_CONSECUTIVE_INSPECTIONS: Final = 3
#: How many jobs an inspection reads in all, beyond twice as many as the claim wants.
_EXTRA_JOBS_PER_INSPECTION: Final = 32
#: How many subqueues that wait for several keys may reserve in one claim, besides each key's next.
_MAX_STARVING_SUBQUEUES_PER_CLAIM: Final = 4
#: The first delay of the polls for a key that another queue is using.
_FIRST_CONTESTED_RETRY_DELAY: Final = timedelta(milliseconds=50)


@dataclass(slots=True, kw_only=True)
class LevelSearch:
    """Leases the jobs of one level, in the order that ``turns`` describes.

    ``queue_keys`` has the key of the queue's own limit, if there is one. With ``measures_all``, the
    search measures each blocking key, and not only those that are expected to have opened.
    """

    claim: ClaimContext
    level: Level
    memory: LevelCache
    reader: LevelReader
    queue_keys: tuple[str, ...]
    measures_all: bool
    leased: list[LeasedJob] = field(default_factory=list)
    #: Whether the level's jobs have changed since the survey, as far as this search has noticed.
    has_changed: bool = False
    #: The first jobs of the inspected subqueues.
    _first_jobs: dict[Subqueue, Sequence[JobPosition]] = field(default_factory=dict)
    #: Those of them that may have more due jobs.
    _truncated: set[Subqueue] = field(default_factory=set)
    #: Whether the search has found no further job that can start.
    has_run_out: bool = False
    #: The subqueues from which it has leased jobs.
    served: set[Subqueue] = field(default_factory=set)
    #: How many subqueues it has found to be empty, blocked or locked.
    _passed_over: int = 0
    #: The blocking keys that this search has measured.
    blockers: dict[str, None] = field(default_factory=dict)
    _inspections: int = 0
    _has_reserved: bool = False

    @property
    def _backlog(self) -> LevelBacklog:
        return self.memory.backlog

    @property
    def ledger(self) -> CapacityLedger:
        """The claim's account of limit keys."""
        return self.claim.ledger

    def try_lease_jobs(self, size: int) -> bool:
        """Lease up to ``size`` jobs.

        Return false if the search has passed over so many subqueues that its pump should send its
        heartbeats first. The next search continues where this one has stopped.
        """
        # The survey says whether there are plain jobs, but not where the first one is.
        if self.level.has_plain:
            self._backlog.add({self.level.plain_subqueue: FIRST_POSITION})
        else:
            self._backlog.remove(self.level.plain_subqueue)
        # A pump's first search begins its turns at an offset, so that pumps which end after a few
        # jobs do not all serve the same shares.
        if self.memory.searched_at is None and self.claim.request.turn_offset:
            self._backlog.offset_turns(self.claim.request.turn_offset)
        self._pass_over_jobs_to_rekey()
        self._recheck_blocking_keys()
        is_done = False
        while not is_done and self._passed_over < self.claim.tuning.page:
            queue_free = self.ledger.free_slots_for(self.level.plain_subqueue, self.queue_keys)
            job_count = min(size - len(self.leased), queue_free)
            # The search is done if it may lease no more jobs, or can find no more.
            self.has_run_out = bool(job_count) and not self._try_advance_search(job_count)
            is_done = self.has_run_out or not job_count
        if not self._has_reserved:
            self._try_reserve_for_starving()
        # Note when the keys that still block may open, so that later claims know which to measure.
        for key in self.blockers.keys() & self._backlog.blocked.keys():
            self._backlog.openings.record_capacity(key, self.ledger.capacities[key])
        self._schedule_contested_key_retry()
        self.memory.searched_at = self.claim.now
        self.memory.was_cut_short = not is_done
        if is_done:
            self._release_locked_heads()
        return is_done

    def _pass_over_jobs_to_rekey(self) -> None:
        """Treat the subqueues that await rekeying as locked, unless the level has no others.

        Their jobs were stored before their type got its limit, so a worker must correct their key.
        """
        if waiting := self.claim.request.awaiting_rekeying:
            heads = self._backlog.heads
            level = (self.level.queue, self.level.priority)
            passed_over = [heads[each] for each in heads if (*level, each.key) in waiting]
            if len(passed_over) < len(heads):
                self.memory.locked_heads.update(passed_over)

    def _release_locked_heads(self) -> None:
        """Let the next search try the locked subqueues again, and any forgotten behind them."""
        forgotten = self._backlog.forgotten
        if forgotten and self.has_run_out and self.memory.locked_heads:
            # The forgotten subqueues may be locked too. Claiming again at once to look for them
            # would then be a busy loop, so they wait for the next poll.
            forgotten.has_ready = False
            forgotten.look_again_by(self.claim.now)
        self.memory.locked_heads.clear()

    def _schedule_contested_key_retry(self) -> None:
        """Poll early, with exponential backoff, for a key that another queue is using.

        A pump claims when its own jobs end, but nothing tells it when another pump frees a slot.
        """
        memory = self.memory
        queue = self.level.queue
        now = self.claim.now
        blocking_capacities = (self.ledger.capacities[key] for key in self.blockers)
        if not any(
            capacity.is_used_by_other_queue(queue) and capacity.opens_at() <= now
            for capacity in blocking_capacities
        ):
            memory.contested_since = memory.retry_at = None
            return
        if memory.contested_since is None or self.leased:
            memory.contested_since = now
        # Waiting for as long as the key has been contested doubles the delay each time.
        memory.retry_at = now + max(now - memory.contested_since, _FIRST_CONTESTED_RETRY_DELAY)

    def _try_advance_search(self, job_count: int) -> bool:
        """Take the next step that may lead to a start.

        It inspects the candidates that are new, or else leases the jobs of the inspected ones, or
        else looks for more candidates. Return false if nothing is left to do.
        """
        heads = self._select_candidate_subqueues(job_count)
        inspected = [head for head in heads if head.subqueue in self._first_jobs]
        # Stop inspecting after many inspections in a row, if some candidates could already start.
        has_inspected_enough = inspected and self._inspections >= _MAX_CONSECUTIVE_INSPECTIONS
        if len(inspected) < len(heads) and not has_inspected_enough:
            # Another inspection in a row means that many subqueues are empty or blocked, as they
            # are when other pumps serve the level too. So each one looks further ahead: it takes
            # 1, 4, 16 and so on times as many subqueues as there are jobs to start.
            extra = min(job_count * (4**self._inspections - 1), self.claim.tuning.lookahead)
            self._inspections += 1
            heads += self._next_round_robin_subqueues(job_count, extra) if extra else []
            # Capacities are read under the lock anyway. Reading them earlier pays only if blocked
            # subqueues could fill the plan, and leave no room for those that can start.
            expects_capacity = not (extra or (self._backlog.blocked and len(heads) > 1))
            self._read_first_jobs(dict.fromkeys(heads), load_capacities=not expects_capacity)
        elif inspected:
            self._inspections = 0
            self._lock_keys_and_lease_jobs(inspected, job_count)
        else:
            return self._try_find_more_candidates()
        return True

    def _try_find_more_candidates(self) -> bool:
        """Read more of the level, or else reserve slots. Return whether either has helped."""
        # A claim that has jobs to start, and may do no housekeeping, reads no further in a large
        # level. The claim that does the housekeeping reads such a level again anyway.
        is_resting = self.claim.request.housekeeping is Housekeeping.NONE
        is_in_hurry = is_resting and self.leased and self.memory.discovery.is_large
        return (not is_in_hurry and self.reader.try_read_more()) or (
            not self._has_reserved and self._try_reserve_for_starving()
        )

    # Blocking keys

    def _recheck_blocking_keys(self) -> None:
        """Measure the keys that may have opened, and let their subqueues compete again."""
        backlog = self._backlog
        blocked = self._backlog.blocked
        keys = backlog.keys_to_measure(self.claim.now, measures_all=self.measures_all)
        self.ledger.load_capacities(keys)
        self.blockers = dict.fromkeys(keys)
        # A reserved slot must not stand idle for a subqueue that was forgotten.
        forgotten = (each for each in self._iter_reservation_owners() if each not in backlog.heads)
        # Only those with this level's queue and priority, their first two fields, are added.
        backlog.add({each: FIRST_POSITION for each in forgotten if each[:2] == self.level[:2]})
        free = {key: self.ledger.free_slots_for(blocked[key].next.subqueue, [key]) for key in keys}
        # These keys have capacity again. Those with the most waiting subqueues come first.
        opened = sorted(filter(free.get, keys), key=lambda key: -len(blocked[key]))
        # Subqueues stay behind a key that is too small for them all, to keep their order there.
        # They still get its free slots, through ``_next_round_robin_subqueues``. That visits each
        # such key at every step, so only ``small_page`` keys are treated like this.
        too_small = (key for key in opened if free[key] < len(blocked[key]))
        still_blocking = set(islice(too_small, self.claim.tuning.small_page))
        for key in keys:
            if free[key] and key not in still_blocking:
                self._backlog.unblock(key)

    def _block_if_full(self, head: SubqueueHead) -> bool:
        """Block a subqueue if one of its keys is known to be full, and return whether one is."""
        was_blocked_by = head.blocked_by
        if key := self._backlog.block_if_full(head, self.ledger):
            self.blockers[key] = None
            self._passed_over += key != was_blocked_by  # Count it only if this key is a new one.
        return key is not None

    # Choosing and starting jobs

    def _select_candidate_subqueues(self, job_count: int) -> list[SubqueueHead]:
        """Return the subqueues that may start the next ``job_count`` jobs, as far as is known."""
        heads = self._next_round_robin_subqueues(job_count)
        # Unlike ``any``, ``sum`` does not stop early, so every subqueue at its limit gets blocked.
        while sum(map(self._block_if_full, heads)):
            # Many more may need the same key.
            for head in self._next_round_robin_subqueues(job_count, self.claim.tuning.lookahead):
                self._block_if_full(head)
            heads = self._next_round_robin_subqueues(job_count)
        reserving = (
            head
            for head in self._subqueues_with_reservations()
            if head not in self.memory.locked_heads
        )
        heads += [head for head in reserving if not self._block_if_full(head)]
        return list(dict.fromkeys(heads))

    def _next_round_robin_subqueues(self, job_count: int, extra: int = 0) -> list[SubqueueHead]:
        """Return the first of the ready subqueues, and of those behind each key that is open.

        Each of these groups supplies enough subqueues for the ``job_count`` jobs, as far as its key
        has capacity, and ``extra`` more to look ahead.
        """
        backlog = self._backlog
        skip = self.memory.locked_heads
        heads = backlog.ready.next_candidates(
            job_count + extra, skip=skip, owes_turn=backlog.owes_turn
        )
        for key in self._blocking_keys_with_capacity():
            order = backlog.blocked[key]
            count = min(job_count, self.ledger.capacities[key].free) + extra
            next_candidates = order.next_candidates(count, skip=skip, owes_turn=backlog.owes_turn)
            heads += [
                head for head in next_candidates if self.ledger.free_slots_for(head.subqueue, [key])
            ]
        return heads

    def _blocking_keys_with_capacity(self) -> list[str]:
        blocked = self._backlog.blocked
        capacities = self.ledger.capacities
        return [key for key in self.blockers if key in blocked and capacities[key].free]

    def _read_first_jobs(self, heads: Iterable[SubqueueHead], *, load_capacities: bool) -> None:
        """Read the first jobs of subqueues, and forget those without jobs."""
        backlog = self._backlog
        unread = [head for head in heads if head.subqueue not in self._first_jobs]
        size = self.claim.request.size
        # The subqueues share a budget of rows. Each gets at least two, to show whether it has more
        # than one job, and at most one more than the claim can lease.
        limit = min(size + 1, max(2, (2 * size + _EXTRA_JOBS_PER_INSPECTION) // len(unread)))
        subqueues = [head.subqueue for head in unread]
        jobs_by_subqueue = self.claim.tables.read_jobs(subqueues, limit=limit)
        for head in unread:
            if jobs := jobs_by_subqueue.get(head.subqueue):
                self._first_jobs[head.subqueue] = jobs
                backlog.turn_order_containing(head).set_oldest_job_position(head, jobs[0])
                head.has_more = len(jobs) > 1
                if len(jobs) == limit:
                    self._truncated.add(head.subqueue)
            else:
                backlog.remove(head.subqueue)
                self._passed_over += 1
                self.has_changed = True
        if load_capacities:
            self._block_subqueues_at_limit(
                [head for head in unread if head.subqueue in self._first_jobs]
            )

    def _block_subqueues_at_limit(self, heads: Sequence[SubqueueHead]) -> None:
        """Measure the keys of these subqueues, and block those that have a full one."""
        self.ledger.load_capacities(key for head in heads for key in head.keys)
        for head in heads:
            self._block_if_full(head)

    def _lock_keys_and_lease_jobs(self, heads: list[SubqueueHead], job_count: int) -> None:
        """Plan starts, lock their keys, and lease the jobs for which capacity is still there."""
        ledger = self.ledger
        queue_keys = self.queue_keys
        plan = list(islice(plan_starts(self._backlog, heads, self._first_jobs, ledger), job_count))
        ledger.lock([(*queue_keys, *start.keys) for start in plan])
        # Locking has measured the keys again, so drop the starts that no longer fit.
        budget = CapacityBudget(ledger)
        plan = [
            start
            for start in plan
            if budget.try_consume(start.subqueue, (*queue_keys, *start.keys))
        ]
        counts = Counter(start.subqueue for start in plan)
        leased = self.claim.tables.lease(counts, limit=len(plan)) if plan else {}
        jobs = {subqueue: iter(leased.get(subqueue, ())) for subqueue in counts}
        started = []
        for start in plan:
            if job := next(jobs[start.subqueue], None):
                self.leased.append(job)
                started.append(start)
            else:
                # The planned job was not leased, for example because another claim has locked it.
                self.memory.locked_heads.add(self._backlog.heads[start.subqueue])
                self._passed_over += 1
        ledger.charge((start.subqueue, (*queue_keys, *start.keys)) for start in started)
        self._update_backlog_after_starts(started)
        self._block_unserved_subqueues(heads, served={start.subqueue for start in started})
        self.has_changed = True

    def _update_backlog_after_starts(self, started: list[PlannedStart]) -> None:
        """End the turns of the subqueues that have started jobs, and move on to their next jobs."""
        backlog = self._backlog
        # A share that spent its turn elsewhere must not keep a key's free slot from the others.
        orders = [
            backlog.ready,
            *(backlog.blocked[key] for key in self._blocking_keys_with_capacity()),
        ]
        for subqueue, _keys, owed in started:
            head = backlog.heads[subqueue]
            order = backlog.turn_order_containing(head)
            order.record_start(head)
            for other in orders:
                other.end_turn(subqueue.share)
            # From the first start on, the turns that are really owed replace those of the offset.
            backlog.owed_at_first = NO_OWED_TURNS
            backlog.owed_turns[subqueue.share] = owed
            if not any(owed):
                del backlog.owed_turns[subqueue.share]
            if backlog.forgotten:
                backlog.forgotten.overtaken_by += 1
            self.served.add(subqueue)
            backlog.clear_wait_history(head)
            # If the jobs that were read are used up, a truncated subqueue is inspected again later.
            # Any other is now empty.
            if remaining_jobs := self._first_jobs.pop(subqueue)[1:]:
                self._first_jobs[subqueue] = remaining_jobs
                order.set_oldest_job_position(head, remaining_jobs[0])
                head.has_more = len(remaining_jobs) > 1 or subqueue in self._truncated
            elif subqueue not in self._truncated:
                backlog.remove(subqueue)

    def _block_unserved_subqueues(
        self, heads: list[SubqueueHead], *, served: set[Subqueue]
    ) -> None:
        """Put the subqueues that competed for a key's last slot on the waitlist for the next.

        Among the ready subqueues, a loser's turn would pass while the key is full, every time.
        """
        unserved = [head for head in heads if head.subqueue not in served]
        # If a loser now waits for a key, the winners that have more jobs wait behind it.
        if sum(map(self._block_if_full, unserved)):
            for head in heads:
                if head.subqueue in served and head.subqueue in self._backlog.heads:
                    self._block_if_full(head)

    # Reservations

    def _subqueues_with_reservations(self) -> list[SubqueueHead]:
        """Return the subqueues of this level for which a slot is known to be reserved."""
        owners = (*self._iter_reservation_owners(), *sorted(self._backlog.reserving))
        heads = self._backlog.heads
        return [heads[each] for each in owners if each in heads]

    def _iter_reservation_owners(self) -> Iterator[Subqueue]:
        """Yield the subqueues, of any level, that have reserved a slot of a blocking key."""
        reservations = (self.ledger.capacities[key].reservation for key in self.blockers)
        return (each.waiter.subqueue for each in reservations if each)

    def _try_reserve_for_starving(self) -> bool:
        """Reserve slots for subqueues that might starve.

        A blocked subqueue might starve if it needs several keys, which may never be free together,
        or if another queue takes each slot that becomes free. The subqueues that already have a
        reservation renew it. Return whether a reservation has changed.
        """
        self._has_reserved = True
        backlog = self._backlog
        capacities = self.ledger.capacities
        heads = self._subqueues_with_reservations()
        heads += [
            backlog.heads[subqueue]
            for subqueue in islice(backlog.starving, _MAX_STARVING_SUBQUEUES_PER_CLAIM)
        ]
        # Add the next subqueue behind each key, unless another claim has locked that key.
        for key in self.blockers:
            if key in backlog.blocked and key not in self.ledger.busy:
                head = backlog.blocked[key].next
                capacity = capacities[key]
                is_used_by_other_queue = capacity.reservation or capacity.is_used_by_other_queue(
                    self.level.queue
                )
                may_starve = is_used_by_other_queue or len(head.waited_for) > 1
                heads += [head] if may_starve else []
        if any(head.subqueue not in self._first_jobs for head in heads):
            self._read_first_jobs(dict.fromkeys(heads), load_capacities=False)
        heads = [head for head in heads if head.subqueue in self._first_jobs]
        self._block_subqueues_at_limit(heads)
        # Only a subqueue that is still blocked needs a reservation.
        waiters = [
            head
            for head in heads
            if self.ledger.busy.isdisjoint(head.keys)
            and self.ledger.full_keys(head.subqueue, head.keys)
        ]
        due_since = {head.subqueue: head.first.due_at for head in waiters}
        since_last_search = self.claim.now - (self.memory.searched_at or self.claim.now)
        # A reservation should last until the next search renews it. Allow twice the time since the
        # last one, because a pump without a free slot searches rarely.
        next_claim_within = min(2 * since_last_search, self.claim.request.lease_duration)
        has_changed = bool(due_since) and self.ledger.try_reserve_slots(
            due_since, next_claim_within=next_claim_within
        )
        if has_changed:
            self.memory.contested_since = None
        # Later searches find a reservation through the key that blocks its subqueue. One with
        # several keys may be blocked by a key that it has not reserved, so remember it.
        for head in waiters:
            reservations = (capacities[key].reservation for key in head.keys)
            if len(head.keys) > 1 and any(
                reservation and reservation.is_for(head.subqueue) for reservation in reservations
            ):
                backlog.reserving.add(head.subqueue)
            else:
                backlog.reserving.discard(head.subqueue)
        return has_changed
