"""A claim's search of one level that has keyed jobs."""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from itertools import islice
from typing import Final

from backwave_django.core.claim.backlog import Backlog
from backwave_django.core.claim.discovery import Discovery
from backwave_django.core.claim.ledger import Ledger
from backwave_django.core.claim.planning import Budget, Start, plan_starts
from backwave_django.core.claim.tables import ClaimTables, Level
from backwave_django.core.claim.turns import Head
from backwave_django.core.contract import ClaimRequest
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.limits.subqueues import START, Position, Subqueue

#: A claim that needs more steps in one level returns, so that its pump can send heartbeats.
_MAX_STEPS: Final = 16
#: After this many inspections in a row, a claim starts the best jobs that it knows.
_MAX_INSPECTIONS: Final = 3
_MAX_LOOKAHEAD: Final = 256
#: How many jobs an inspection reads in all, beyond twice as many as the claim wants.
_SPARE_JOBS: Final = 32
#: Up to this many blocking keys are measured by each claim, whenever they are expected to open.
_FEW_KEYS: Final = 32
#: More keys are all measured this often, in case somebody has edited the tables by hand.
_MEASURE_ALL_EVERY: Final = timedelta(minutes=1)
#: How many subqueues that wait for several keys may reserve in one claim, besides each key's next.
_MAX_STARVING: Final = 4
#: The first delay of the polls for a key that another queue is using.
_FIRST_RETRY: Final = timedelta(milliseconds=50)


@dataclass(slots=True)
class LevelMemory:
    """What a pump remembers about one level between claims."""

    backlog: Backlog
    discovery: Discovery
    #: How many subqueues to inspect beyond those needed. It grows while many turn out to be empty
    #: or blocked, as they do when other pumps serve the same level.
    lookahead: int = 0
    #: The operators' last action and the declared limits when all blocking keys were measured.
    limits_version: object = None
    measure_all_at: datetime = START.due_at
    #: Since when other queues have kept a key full, and when to try for it again.
    contested_since: datetime | None = None
    retry_at: datetime | None = None
    #: When a claim last searched this level. A pump without a free worker does so rarely.
    searched_at: datetime | None = None


@dataclass(slots=True, kw_only=True)
class LevelSearch:
    """Leases the jobs of one level, in the order that ``turns`` describes.

    ``queue_keys`` has the key of the queue's own limit, if there is one. With ``exact``, the search
    never gives up early, and never relies on an earlier scan for finding nothing.
    """

    tables: ClaimTables
    ledger: Ledger
    request: ClaimRequest
    level: Level
    memory: LevelMemory
    queue_keys: tuple[str, ...]
    exact: bool
    has_scanned: bool
    now: datetime
    leased: list[LeasedJob] = field(default_factory=list)
    #: Whether the level's jobs have changed since the survey, as far as this search has noticed.
    has_changed: bool = False
    #: The first jobs of the inspected subqueues.
    _jobs: dict[Subqueue, Sequence[Position]] = field(default_factory=dict)
    #: Those of them that may have more due jobs.
    _truncated: set[Subqueue] = field(default_factory=set)
    #: The subqueues whose jobs other transactions have locked.
    _skipped: set[Head] = field(default_factory=set)
    #: The blocking keys that this search has measured.
    blockers: dict[str, None] = field(default_factory=dict)
    _inspections: int = 0
    _has_reserved: bool = False

    @property
    def _backlog(self) -> Backlog:
        return self.memory.backlog

    def run(self, size: int) -> bool:
        """Lease up to ``size`` jobs. Return false if the search had to stop before it was done."""
        if self.level.has_plain:
            self._backlog.add({self.level.plain: START})
        else:
            self._backlog.remove(self.level.plain)
        self.memory.lookahead //= 2
        self._measure_blockers()
        steps, is_done = 0, False
        while not is_done and (self.exact or steps < _MAX_STEPS):
            steps += 1
            queue_free = self.ledger.free_for(self.level.plain, self.queue_keys)
            wanted = min(size - len(self.leased), queue_free)
            is_done = not (wanted and self._step(wanted))
        if not self._has_reserved:
            self._reserve()
        for key in self.blockers.keys() & self._backlog.blocked.keys():
            self._backlog.openings.note(key, self.ledger.capacities[key])
        self._plan_retry()
        self.memory.searched_at = self.now
        return is_done

    def _plan_retry(self) -> None:
        """Poll early, with exponential backoff, for a key that another queue is using.

        A pump claims when its own jobs end, but nothing tells it when another pump frees a slot.
        """
        memory, queue, now = self.memory, self.level.queue, self.now
        waited_for = (self.ledger.capacities[key] for key in self.blockers)
        if not any(each.is_contested(queue) and each.opens_at() <= now for each in waited_for):
            memory.contested_since = memory.retry_at = None
            return
        if memory.contested_since is None or self.leased:
            memory.contested_since = now
        memory.retry_at = now + max(now - memory.contested_since, _FIRST_RETRY)

    def _step(self, wanted: int) -> bool:
        """Do the next thing that may lead to a start. Return false if nothing is left to do."""
        heads = self._candidates(wanted)
        known = [head for head in heads if head.subqueue in self._jobs]
        if len(known) < len(heads) and not (known and self._inspections >= _MAX_INSPECTIONS):
            memory = self.memory
            if self._inspections:
                memory.lookahead = min(max(4 * memory.lookahead, 2 * wanted), _MAX_LOOKAHEAD)
            self._inspections += 1
            further = self._fronts(wanted, memory.lookahead) if memory.lookahead else []
            # While nothing is blocked, the count under the lock is enough.
            expects_room = not (memory.lookahead or self._backlog.blocked)
            self._inspect(dict.fromkeys((*heads, *further)), measure=not expects_room)
        elif known:
            self._inspections = 0
            self._start(known, wanted)
        else:
            return self._look_further()
        return True

    def _look_further(self) -> bool:
        discovery = self.memory.discovery
        if not discovery.is_current:
            discovery.catch_up(self.tables, self.level, now=self.now)
        elif self.exact and not self.has_scanned:
            self.has_scanned = True
            discovery.begin_scan(self.tables, self.level, now=self.now)
        elif self.exact and discovery.is_scanning:
            discovery.continue_scan(self.tables, self.level, now=self.now)
        else:
            return not self._has_reserved and self._reserve()
        return True

    # Blocking keys

    def _measure_blockers(self) -> None:
        """Measure the keys that may have opened, and let their subqueues compete again."""
        blocked = self._backlog.blocked
        keys = (
            list(blocked) if self._must_measure_all() else self._backlog.openings.due(now=self.now)
        )
        self.ledger.measure({key: blocked[key].next.subqueue for key in keys})
        self.blockers = dict.fromkeys(keys)
        free = {key: self.ledger.free_for(blocked[key].next.subqueue, [key]) for key in keys}
        opened = sorted(filter(free.get, keys), key=lambda key: -len(blocked[key]))
        # Subqueues stay behind a key that is too small for them all, to keep their order there.
        stay = set(islice((key for key in opened if free[key] < len(blocked[key])), _FEW_KEYS))
        for key in keys:
            if free[key] and key not in stay:
                self._backlog.unblock(key)

    def _must_measure_all(self) -> bool:
        if len(self._backlog.blocked) <= _FEW_KEYS:
            return True
        memory = self.memory
        version = (self.tables.last_operator_action(), self.request.declared)
        if version == memory.limits_version and self.now < memory.measure_all_at:
            return False
        memory.limits_version, memory.measure_all_at = version, self.now + _MEASURE_ALL_EVERY
        return True

    def _block_if_full(self, head: Head) -> bool:
        """Let a subqueue wait if one of its keys is known to be full. Return whether one is."""
        full = self.ledger.full_keys(head.subqueue, head.keys)
        if full:
            self.blockers[self._backlog.block(head, full)] = None
        return bool(full)

    # Choosing and starting jobs

    def _candidates(self, wanted: int) -> list[Head]:
        """Return the subqueues that may start the next ``wanted`` jobs, as far as is known."""
        heads = self._fronts(wanted)
        while sum(map(self._block_if_full, heads)):
            # Many more may need the same key.
            for head in self._fronts(wanted, _MAX_LOOKAHEAD):
                self._block_if_full(head)
            heads = self._fronts(wanted)
        reserving = (head for head in self._reserving() if head not in self._skipped)
        heads += [head for head in reserving if not self._block_if_full(head)]
        return list(dict.fromkeys(heads))

    def _fronts(self, wanted: int, extra: int = 0) -> list[Head]:
        """Return the first of the ready subqueues, and of those behind each key that is open."""
        backlog, skip = self._backlog, self._skipped
        heads = backlog.ready.front(wanted + extra, skip=skip, owed=backlog.owed)
        for key in self._open_blockers():
            order = backlog.blocked[key]
            count = min(wanted, self.ledger.capacities[key].free) + extra
            front = order.front(count, skip=skip, owed=backlog.owed)
            heads += [head for head in front if self.ledger.free_for(head.subqueue, [key])]
        return heads

    def _open_blockers(self) -> list[str]:
        blocked, capacities = self._backlog.blocked, self.ledger.capacities
        return [key for key in self.blockers if key in blocked and capacities[key].free]

    def _inspect(self, heads: Iterable[Head], *, measure: bool) -> None:
        """Read the first jobs of subqueues, and forget those without jobs."""
        backlog = self._backlog
        unread = [head for head in heads if head.subqueue not in self._jobs]
        size = self.request.size
        limit = min(size + 1, max(2, (2 * size + _SPARE_JOBS) // len(unread)))
        found = self.tables.read_jobs([head.subqueue for head in unread], limit=limit)
        for head in unread:
            if jobs := found.get(head.subqueue):
                self._jobs[head.subqueue] = jobs
                backlog.order_of(head).set_first(head, jobs[0])
                head.has_more = len(jobs) > 1
                if len(jobs) == limit:
                    self._truncated.add(head.subqueue)
            else:
                backlog.remove(head.subqueue)
                self.has_changed = True
        if measure:
            self._measure([head for head in unread if head.subqueue in self._jobs])

    def _measure(self, heads: Sequence[Head]) -> None:
        self.ledger.measure({key: head.subqueue for head in heads for key in head.keys})
        for head in heads:
            self._block_if_full(head)

    def _start(self, heads: list[Head], wanted: int) -> None:
        """Plan starts, lock their keys, and lease the jobs for which capacity is still there."""
        ledger, queue_keys = self.ledger, self.queue_keys
        plan = list(islice(plan_starts(self._backlog, heads, self._jobs, ledger), wanted))
        ledger.lock([(start.subqueue, (*queue_keys, *start.keys)) for start in plan])
        budget = Budget(ledger)
        plan = [start for start in plan if budget.take(start.subqueue, (*queue_keys, *start.keys))]
        counts = Counter(start.subqueue for start in plan)
        leased = self.tables.lease(counts, limit=len(plan)) if plan else {}
        jobs = {subqueue: iter(leased.get(subqueue, ())) for subqueue in counts}
        started = []
        for start in plan:
            if job := next(jobs[start.subqueue], None):
                self.leased.append(job)
                started.append(start)
            else:
                self._skipped.add(self._backlog.heads[start.subqueue])
        ledger.charge((start.subqueue, (*queue_keys, *start.keys)) for start in started)
        self._end_turns(started)
        self._line_up(heads, served={start.subqueue for start in started})
        self.has_changed = True

    def _end_turns(self, started: list[Start]) -> None:
        """Bring the backlog up to date with these starts."""
        backlog = self._backlog
        # A share that spent its turn elsewhere must not keep a key's free slot from the others.
        orders = [backlog.ready, *(backlog.blocked[key] for key in self._open_blockers())]
        for subqueue, _keys, owes_turn in started:
            head = backlog.heads[subqueue]
            order = backlog.order_of(head)
            order.note_start(head)
            for other in orders:
                other.end_turn(subqueue.share)
            (backlog.owed.add if owes_turn else backlog.owed.discard)(subqueue.share)
            backlog.end_wait(head)
            if rest := self._jobs.pop(subqueue)[1:]:
                self._jobs[subqueue] = rest
                order.set_first(head, rest[0])
                head.has_more = len(rest) > 1 or subqueue in self._truncated
            elif subqueue not in self._truncated:
                backlog.remove(subqueue)

    def _line_up(self, heads: list[Head], *, served: set[Subqueue]) -> None:
        """Put the subqueues that competed for a key's last slot in line for its next one.

        Among the ready subqueues, a loser's turn would pass while the key is full, every time.
        """
        losers = [head for head in heads if head.subqueue not in served]
        if sum(map(self._block_if_full, losers)):
            for head in heads:
                if head.subqueue in served and head.subqueue in self._backlog.heads:
                    self._block_if_full(head)

    # Reservations

    def _reserving(self) -> list[Head]:
        """Return the subqueues of this level for which a slot is known to be reserved."""
        reservations = (self.ledger.capacities[key].reservation for key in self.blockers)
        owners = [each.waiter.subqueue for each in reservations if each]
        heads = self._backlog.heads
        return [
            heads[each] for each in (*owners, *sorted(self._backlog.reserving)) if each in heads
        ]

    def _reserve(self) -> bool:
        """Reserve slots for subqueues that might starve. Return whether a reservation changed."""
        self._has_reserved = True
        backlog, capacities = self._backlog, self.ledger.capacities
        heads = self._reserving()
        heads += [backlog.heads[subqueue] for subqueue in islice(backlog.starving, _MAX_STARVING)]
        for key in self.blockers:
            if key in backlog.blocked and key not in self.ledger.busy:
                head, capacity = backlog.blocked[key].next, capacities[key]
                is_contested = capacity.reservation or capacity.is_contested(self.level.queue)
                heads += [head] if is_contested or len(head.waited_for) > 1 else []
        if any(head.subqueue not in self._jobs for head in heads):
            self._inspect(dict.fromkeys(heads), measure=False)
        heads = [head for head in heads if head.subqueue in self._jobs]
        self._measure(heads)
        waiters = [
            head
            for head in heads
            if self.ledger.busy.isdisjoint(head.keys)
            and self.ledger.full_keys(head.subqueue, head.keys)
        ]
        firsts = {head.subqueue: head.first.due_at for head in waiters}
        pause = self.now - (self.memory.searched_at or self.now)
        within = min(2 * pause, self.request.lease_duration)
        has_changed = bool(firsts) and self.ledger.reserve(firsts, next_claim_within=within)
        if has_changed:
            self.memory.contested_since = None
        for head in waiters:
            reservations = (capacities[key].reservation for key in head.keys)
            if len(head.keys) > 1 and any(r and r.is_for(head.subqueue) for r in reservations):
                backlog.reserving.add(head.subqueue)
            else:
                backlog.reserving.discard(head.subqueue)
        return has_changed
