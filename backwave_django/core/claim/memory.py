"""What a pump remembers between claims, and what it forgets when that is too much.

A *waitlist* is either a level's ready subqueues, or those that wait for one key.

``make_room`` drops the subqueues that are likely to start last, and a later scan finds them again.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.claim.backlog import LevelBacklog
from backwave_django.core.claim.discovery import SubqueueDiscovery
from backwave_django.core.claim.tables import ShelfPosition
from backwave_django.core.claim.turns import SubqueueHead, TurnOrder
from backwave_django.core.limits.keys import DeclaredLimits
from backwave_django.core.limits.subqueues import FIRST_POSITION, JobPosition

#: A clock that goes back by more than this has been set, and remembered times are wrong.
_MAX_CLOCK_JITTER: Final = timedelta(seconds=1)


@dataclass(slots=True)
class LevelCache:
    """What a pump remembers about one level."""

    discovery: SubqueueDiscovery = field(default_factory=lambda: SubqueueDiscovery(LevelBacklog()))
    #: Whether the last search stopped early, and the subqueues whose jobs it found locked.
    was_cut_short: bool = False
    locked_heads: set[SubqueueHead] = field(default_factory=set)
    #: Since when other queues have kept a key full, and when to try for it again.
    contested_since: datetime | None = None
    retry_at: datetime | None = None
    #: When a claim last searched this level. A pump without a free worker does so rarely.
    searched_at: datetime | None = None

    @property
    def backlog(self) -> LevelBacklog:
        """The subqueues that have due jobs."""
        return self.discovery.backlog

    @property
    def is_empty(self) -> bool:
        """Whether no keyed subqueue is known, forgotten or being looked for."""
        backlog = self.backlog
        has_keyed = any(subqueue.key is not None for subqueue in backlog.heads)
        return not (has_keyed or backlog.forgotten or self.discovery.scan)


@dataclass(slots=True)
class QueueCache:
    """What a pump remembers about one queue that has due keyed jobs."""

    levels: dict[int, LevelCache] = field(default_factory=dict)
    #: The pump knows the shelved jobs up to here, or a scan will find them.
    shelves_read_until: ShelfPosition = ShelfPosition(0)  # noqa: RUF009 - immutable
    #: When the pump last began to read all shelved jobs, and how many it has read since.
    refreshed_at: datetime = FIRST_POSITION.due_at
    shelved_jobs_read: int = 0
    #: The number of the last known change to a limit.
    last_limit_change: int = 0
    #: When to look again for freed slots of kept limits, if no blocked job depends on that.
    announce_at: datetime = FIRST_POSITION.due_at
    #: What was true at the last claim.
    declared: DeclaredLimits | None = None
    skipped_types: frozenset[str] = frozenset()


class ClaimCache:
    """What the pumps of one connection remember, by pump and queue."""

    def __init__(self) -> None:
        self.queues: dict[tuple[UUID, str], QueueCache] = {}
        self._last_claim_at = FIRST_POSITION.due_at

    def follow_clock(self, now: datetime) -> None:
        """Note the time of a claim, and distrust the cache if the clock has gone back.

        After a large step back, everything is forgotten. After a small one, the shelved jobs are
        read again.
        """
        if now + _MAX_CLOCK_JITTER < self._last_claim_at:
            self.queues.clear()
        elif now < self._last_claim_at:
            # A shelved job that has just become due would look as if it were gone.
            for queue in self.queues.values():
                queue.refreshed_at = FIRST_POSITION.due_at
        self._last_claim_at = now

    def make_room(self, pump_id: UUID, *, maximum: int, now: datetime) -> None:
        """Forget subqueues if a pump has more than ``maximum``.

        A search that was cut short keeps its subqueues, or the next one would start over.
        """
        levels = [
            level
            for (owner, _name), queue in self.queues.items()
            if owner == pump_id
            for level in queue.levels.values()
        ]
        if sum(len(level.backlog.heads) for level in levels) > maximum:
            backlogs = [level.backlog for level in levels if not level.was_cut_short]
            # Shrink to three quarters, which leaves room for the subqueues that the next claims
            # find.
            _forget_all_but(max(3 * maximum // 4, 1), backlogs, now=now)


class _Candidate(NamedTuple):
    """A subqueue that may be forgotten. ``place`` is its rank in its waitlist, from 0."""

    #: Whether it is blocked, and when its key may open. The lowest value is the most urgent.
    urgency: tuple[bool, datetime]
    place: int
    priority: int
    first: JobPosition
    head: SubqueueHead
    backlog: LevelBacklog


def _forget_all_but(count: int, backlogs: Iterable[LevelBacklog], *, now: datetime) -> None:
    """Keep the ``count`` subqueues that are likely to start first.

    A third of the room goes to the fronts of all waitlists, so that one long waitlist cannot crowd
    out the others. The rest goes to the waitlists that move soonest.
    """
    candidates = [each for backlog in backlogs for each in _iter_candidates(backlog, now=now)]
    candidates.sort(key=lambda each: (each.place, each.urgency, each.priority, each.first))
    # The first ``count // 3`` candidates are kept. The most urgent of the others fill the rest.
    others = sorted(candidates[count // 3 :], key=lambda each: each.urgency)
    for candidate in reversed(others[count - count // 3 :]):
        candidate.backlog.forget(candidate.head, now=now)


def _iter_candidates(backlog: LevelBacklog, *, now: datetime) -> Iterator[_Candidate]:
    """Yield the keyed subqueues of a level, by waitlist. The plain subqueue is never forgotten.

    A key without an opening time, such as one whose limit is 0, counts as the last to open.
    """
    never = datetime.max.replace(tzinfo=now.tzinfo)
    # ``key`` is what a waitlist waits for, and is ``None`` for the waitlist of the ready subqueues.
    for key, order in ((None, backlog.ready), *backlog.blocked.items()):
        opens_at = now if key is None else backlog.openings.earliest_opening(key, now=now) or never
        for place, head in enumerate(_in_order_of_turns(order)):
            if head.subqueue.key is not None:
                priority = head.subqueue.priority
                yield _Candidate((bool(key), opens_at), place, priority, head.first, head, backlog)


def _in_order_of_turns(order: TurnOrder) -> Iterable[SubqueueHead]:
    """Return subqueues by age, but with shares taking turns, and keys within each share."""
    if len(order) == 1:
        return order
    ranked = []
    for share in order.shares.values():
        rounds: Counter[str | None] = Counter()
        # Each entry has the number of older subqueues with the same key, the rank by age, and the
        # subqueue. So sorting puts the oldest subqueue of each key first, then the second oldest.
        by_round: list[tuple[int, int, SubqueueHead]] = []
        for head in share.by_age:
            by_round.append((rounds[head.round_robin_key], len(by_round), head))
            rounds[head.round_robin_key] += 1
        in_turn = [head for _round, _age, head in sorted(by_round)]
        ranked += [(place, head.first, head) for place, head in enumerate(in_turn)]
    # The first subqueue of each share comes before the second of any share. Age breaks ties.
    return [head for *_rank, head in sorted(ranked, key=lambda each: each[:2])]
