"""A pump's view of one level: the subqueues that have due jobs, ready or blocked.

A *head* is what the pump knows about one subqueue. The view only says where to look. Each claim
reads the jobs and the limits that it acts on.

A subqueue is *ready* unless one of its limit keys is known to be full. A *blocked* subqueue waits
behind that key until the key *opens*, which means that it has capacity again. Claims then check the
key and not its subqueues, so a full key costs the same however many jobs and other keys wait.

A subqueue is *forgotten* if the pump has dropped it to save memory, although it still has due jobs.
The view keeps a note of where and when to look for it again.

For example, the key "vendor" allows two jobs at a time. Share A has jobs 1, 2 and 3 under that key,
and share B has jobs 4 and 5. So there are two subqueues, and both are ready.

1. A claim starts jobs 1 and 4, and finds the key full. Both subqueues move from ``ready`` to
   ``blocked["vendor"]``. Each share owes a turn, because it has more jobs under the key.
   ``owed_turns`` remembers that for later claims.
2. Job 6 arrives in share A, without a limit. Its subqueue is ready, so the job starts, and A has
   given its turn. B still owes one, but has no other key that could take it.
3. Job 1 ends, and the key opens. One slot is too few for both subqueues, so they stay in
   ``blocked["vendor"]``, which keeps their order. A is first there, because job 6 started while
   the key was full. So job 2 gets the slot, and A owes a turn again.
4. Job 4 ends. Now B is first behind the key, so job 5 starts, although job 3 is older.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from heapq import heapify, heappop, heappush
from itertools import count
from operator import itemgetter

from backwave_django.core.claim.context import ClaimContext
from backwave_django.core.claim.ledger import CapacityLedger
from backwave_django.core.claim.turns import NO_OWED_TURNS, OwedTurns, SubqueueHead, TurnOrder
from backwave_django.core.limits.capacity import Capacity
from backwave_django.core.limits.kept import keys_needed_to_start
from backwave_django.core.limits.keys import parse_slot_key
from backwave_django.core.limits.subqueues import JobPosition, Subqueue


@dataclass(slots=True)
class ForgottenSubqueues:
    """What is left of the subqueues that a pump had no room for. None has a job before ``first``.

    ``has_ready`` says that some were ready, and ``keys`` are the keys for which others were
    waiting. These subqueues are worth a look once no remembered one is ahead of them. With
    ``has_lost_keys``, the pump has also forgotten some blocking keys, of which none opens before
    ``opens_at``.
    """

    first: JobPosition
    has_ready: bool = False
    keys: set[str] = field(default_factory=set)
    has_lost_keys: bool = False
    opens_at: datetime | None = None
    #: How many jobs of the level have started since, and so may have overtaken them.
    overtaken_by: int = 0

    def look_again_by(self, at: datetime) -> None:
        """Make sure that the first claim from ``at`` on looks for these subqueues."""
        self.opens_at = min(at, self.opens_at or at)


class LevelBacklog:
    """The subqueues of one level that have due jobs, as far as one pump knows."""

    def __init__(self) -> None:
        self._turn_counter = count()
        self.heads: dict[Subqueue, SubqueueHead] = {}
        self.ready = TurnOrder(self._turn_counter)
        #: The subqueues that wait for each key.
        self.blocked: dict[str, TurnOrder] = {}
        self.openings = BlockingKeyTimers()
        self.forgotten: ForgottenSubqueues | None = None
        #: The shares in which a subqueue owes a turn.
        self.owed_turns: dict[str, OwedTurns] = {}
        #: The turns that count as owed before this pump's first start; see ``offset_turns``.
        self.owed_at_first = NO_OWED_TURNS
        #: The subqueues that have waited for several keys since their last start, longest first.
        #: Those keys may never be free at the same time, so claims try to reserve slots for them.
        self.starving: dict[Subqueue, None] = {}
        #: The subqueues with several keys for which a slot is reserved.
        self.reserving: set[Subqueue] = set()

    @property
    def has_ready_keyed(self) -> bool:
        """Whether a subqueue with a limit key or a share is ready."""
        return any(head.subqueue.key is not None for head in self.ready)

    def turn_order_containing(self, head: SubqueueHead) -> TurnOrder:
        """Return the set of subqueues that ``head`` is in."""
        return self.ready if head.blocked_by is None else self.blocked[head.blocked_by]

    def owes_turn(self, share: str) -> bool:
        """Return whether a subqueue of a share may owe a turn."""
        return share in self.owed_turns or any(self.owed_at_first)

    def offset_turns(self, fraction: float) -> None:
        """Begin as if another pump had made this fraction of a round of turns.

        Pumps that end after a few jobs would otherwise all serve the same shares and keys.
        """
        self.ready.offset_rotations(fraction)
        # Two low bits of the fraction serve as coin tosses for the turns that are owed. They are
        # too low to affect where the rotations begin.
        bits = int(fraction * 2**24)
        self.owed_at_first = OwedTurns(other_key=bool(bits & 1), same_key=bool(bits & 2))

    def add(self, first_positions: Mapping[Subqueue, JobPosition]) -> list[SubqueueHead]:
        """Learn of subqueues, each with one of its due jobs. Return those that are new and ready.

        A new subqueue joins those that already wait for one of its keys. It would otherwise take
        the key's next slot before them.
        """
        added = []
        for subqueue, first in sorted(first_positions.items(), key=itemgetter(1)):
            if head := self.heads.get(subqueue):
                if first < head.first:
                    self.turn_order_containing(head).set_oldest_job_position(head, first)
                continue
            keys = keys_needed_to_start(subqueue.key)
            head = SubqueueHead(subqueue, keys, first, next(self._turn_counter))
            if self.blocked:
                head.blocked_by = next((key for key in keys if key in self.blocked), None)
            if not self._is_behind_forgotten(head):
                self.heads[subqueue] = head
                self.turn_order_containing(head).add(head)
                if head.blocked_by is None:
                    added.append(head)
        return added

    def _is_behind_forgotten(self, head: SubqueueHead) -> bool:
        """Return whether a subqueue would queue behind forgotten ones, and so need not be kept.

        That is so if it waits for the same key as they do, and its job comes after their first. The
        scan that finds them again then finds it too. But it is kept if no other subqueue behind
        that key has its share and first key, because those would otherwise miss their turns.
        """
        forgotten = self.forgotten
        key = head.blocked_by
        if not (forgotten and key and key in forgotten.keys and head.first > forgotten.first):
            return False
        share = self.blocked[key].shares.get(head.subqueue.share)
        return share is not None and head.round_robin_key in share.by_turn

    def forget(self, head: SubqueueHead, *, now: datetime) -> None:
        """Make room by dropping a subqueue that still has due jobs."""
        forgotten = self.forgotten = self.forgotten or ForgottenSubqueues(head.first)
        forgotten.first = min(forgotten.first, head.first)
        key = head.blocked_by
        if key is None:
            forgotten.has_ready = True
        # Other subqueues still wait for this key, so claims go on watching it.
        elif len(self.blocked[key]) > 1:
            forgotten.keys.add(key)
        else:
            # This is the last subqueue that waits for the key, so the key is forgotten with it.
            forgotten.keys.discard(key)
            forgotten.has_lost_keys = True
            if opens_at := self.openings.earliest_opening(key, now=now):
                forgotten.look_again_by(opens_at)
        self.remove(head.subqueue)

    def are_forgotten_due(self, claim: ClaimContext) -> bool:
        """Return whether it is time to scan for the forgotten subqueues.

        It is if one of their keys may have opened. So that they cannot starve, it also is once the
        jobs that have started since number half of ``max_subqueues``.
        """
        forgotten = self.forgotten
        if forgotten is None:
            return False
        has_opened = forgotten.opens_at is not None and forgotten.opens_at <= claim.now
        return has_opened or 2 * forgotten.overtaken_by >= claim.tuning.max_subqueues

    def keys_to_measure(self, now: datetime, *, measures_all: bool) -> list[str]:
        """Return all blocking keys, or those that may have opened.

        The key that has blocked for longest comes first.
        """
        blocked = self.blocked
        keys = blocked if measures_all else self.openings.keys_to_recheck(now=now)
        return sorted(keys, key=lambda key: blocked[key].first_turn)

    def has_run_out_of_remembered(self) -> bool:
        """Return whether forgotten subqueues may be next, given that no remembered one is ready."""
        forgotten = self.forgotten
        # Either some of them were ready, or they wait for a key that no remembered one waits for.
        return forgotten is not None and (
            forgotten.has_ready or not forgotten.keys <= self.blocked.keys()
        )

    def remove(self, subqueue: Subqueue) -> None:
        """Forget a subqueue that has no due jobs, if it is known."""
        if head := self.heads.pop(subqueue, None):
            self._remove_from_turn_order(head)
            self.clear_wait_history(head)

    def clear_wait_history(self, head: SubqueueHead) -> None:
        """Forget what a subqueue has waited for, because it has started a job."""
        head.waited_for = frozenset()
        self.starving.pop(head.subqueue, None)
        self.reserving.discard(head.subqueue)

    def block_if_full(self, head: SubqueueHead, ledger: CapacityLedger) -> str | None:
        """Block a subqueue behind the key that opens last, of those that are known to be full.

        Return that key, if there is one.
        """
        full_keys = ledger.full_keys(head.subqueue, head.keys)
        if not full_keys:
            return None
        # While a job cannot get the slot of a kept limit, its other keys do not matter.
        full_slot_keys = {key: full_keys[key] for key in full_keys if parse_slot_key(key)}
        full_keys = full_slot_keys or full_keys
        # If several keys open at the same time, the subqueue stays behind its current one.
        key = max(full_keys, key=lambda key: (full_keys[key].opens_at(), key == head.blocked_by))
        head.waited_for = head.waited_for.union(full_keys)
        if len(head.waited_for) > 1:
            self.starving[head.subqueue] = None
        if head.blocked_by != key:
            self._remove_from_turn_order(head)
            head.blocked_by = key
            if key not in self.blocked:
                self.blocked[key] = TurnOrder(self._turn_counter)
                self.openings.record_capacity(key, full_keys[key])
            self.blocked[key].add(head)
        return key

    def unblock(self, key: str) -> None:
        """Make all subqueues ready that wait for ``key``."""
        self.openings.forget(key)
        for head in self.blocked.pop(key):
            head.blocked_by = None
            self.ready.add(head)

    def _remove_from_turn_order(self, head: SubqueueHead) -> None:
        order = self.turn_order_containing(head)
        order.remove(head)
        if head.blocked_by is not None and not order:
            del self.blocked[head.blocked_by]
            self.openings.forget(head.blocked_by)


class BlockingKeyTimers:
    """When each key that blocks subqueues may have capacity again."""

    def __init__(self) -> None:
        #: The keys that may open at any moment, because only running jobs fill them.
        self._keys_to_recheck: dict[str, None] = {}
        #: The keys with a limit of 0, which only an operator can open.
        self._zero_limit_keys: set[str] = set()
        #: The keys of kept limits whose slots all belong to sleepers. Such a key opens when the
        #: store announces a sleeper's end.
        self.keys_of_sleepers: dict[str, None] = {}
        self._opens_at_by_key: dict[str, datetime] = {}
        #: The same as a heap, which may also have outdated entries.
        self._heap: list[tuple[datetime, str]] = []

    @property
    def may_open_any_moment(self) -> bool:
        """Whether a key blocks jobs only until a running job ends."""
        return bool(self._keys_to_recheck)

    @property
    def waits_indefinitely(self) -> bool:
        """Whether a key blocks jobs until an operator raises its limit, or a sleeper ends."""
        return bool(self._zero_limit_keys or self.keys_of_sleepers)

    def record_capacity(self, key: str, capacity: Capacity) -> None:
        """Record what has just been measured about a key."""
        opens_at = capacity.opens_at()
        previous_opens_at = self._opens_at_by_key.get(key)
        self.forget(key)
        if opens_at > capacity.now:
            self._opens_at_by_key[key] = opens_at
            if opens_at != previous_opens_at:
                heappush(self._heap, (opens_at, key))
            # Rebuild the heap once most of its entries are outdated.
            if len(self._heap) > 2 * len(self._opens_at_by_key):
                self._heap = [(at, each) for each, at in self._opens_at_by_key.items()]
                heapify(self._heap)
        elif capacity.limit.number == 0:
            self._zero_limit_keys.add(key)
        elif capacity.is_full_of_sleepers:
            self.keys_of_sleepers[key] = None
        else:
            self._keys_to_recheck[key] = None

    def forget(self, key: str) -> None:
        """Stop watching a key."""
        self._keys_to_recheck.pop(key, None)
        self._zero_limit_keys.discard(key)
        self.keys_of_sleepers.pop(key, None)
        self._opens_at_by_key.pop(key, None)

    def recheck(self, key: str) -> None:
        """Expect a key to open at any moment, because its limit may have changed."""
        self.forget(key)
        self._keys_to_recheck[key] = None

    def earliest_opening(self, key: str, *, now: datetime) -> datetime | None:
        """Return when a key may open, or ``None`` if its opening will be announced."""
        if key in self._zero_limit_keys or key in self.keys_of_sleepers:
            return None
        return self._opens_at_by_key.get(key, now)

    def next_unblock_time(self) -> datetime | None:
        """Return when the next rate or hold lets a job start."""
        # Drop the outdated entries from the top of the heap.
        while self._heap and self._opens_at_by_key.get(self._heap[0][1]) != self._heap[0][0]:
            heappop(self._heap)
        return self._heap[0][0] if self._heap else None

    def keys_to_recheck(self, *, now: datetime) -> Collection[str]:
        """Return the keys that may have capacity ``now``."""
        while (opens_at := self.next_unblock_time()) is not None and opens_at <= now:
            key = heappop(self._heap)[1]
            del self._opens_at_by_key[key]
            self._keys_to_recheck[key] = None
        return list(self._keys_to_recheck)
