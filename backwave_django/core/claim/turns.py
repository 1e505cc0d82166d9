"""The order in which the subqueues of one level start their jobs.

Shares take turns, one start each. Jobs without a share are one more share.

Within a share, the oldest job starts. But if that job has a limit key under which more jobs are
due, it *owes a turn*: the next start goes to the key that has waited longest for one. So a job
keeps about the position that it would have without limits, and no limited backlog locks others out.

Jobs with several keys count under the first, such as their vendor. That key's subqueues, one for
each customer, take its turns in rotation, and also every second start that it gets for its age.
Jobs without a limit count as one more key.

For example, seven jobs are due, numbered from the oldest, and no limit is reached::

    share A:  1, 2 and 3 have the key "sms"    4 has no limit
    share B:  5 and 6 have no limit            7 has the key "sms"

    share  job  why it starts          what that share owes afterwards
    A      1    it is A's oldest       a turn, because more of A's "sms" jobs are due
    B      5    it is B's oldest       nothing, because a job without a limit never owes
    A      4    it gets the owed turn  nothing, because the turn has been given
    B      6    it is B's oldest       nothing
    A      2    it is A's oldest       a turn, because job 3 is due
    B      7    it is B's oldest       nothing, because it is the last of B's "sms" jobs
    A      3    A has no other key that could take the turn

So a turn is owed within one share, and never changes which share is next.

Now suppose that job 5 is in share A instead, with the keys "sms" and "bob", and that jobs 1 to 3
have "sms" and "ann". Job 1 then owes two turns: one to another key, which job 4 gets, and one to
another subqueue of "sms", which job 5 gets. So share A starts 1, 4, 5, 2 and 3.
"""

from bisect import bisect_left, insort
from collections import OrderedDict
from collections.abc import Callable, Container, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from operator import attrgetter
from typing import Any, Final, NamedTuple

from backwave_django.core.limits.subqueues import JobPosition, Subqueue

_BY_OLDEST_JOB: Final = attrgetter("first")


class OwedTurns(NamedTuple):
    """Whom a share's oldest subqueue owes a turn: another key, or a subqueue of its own key."""

    other_key: bool = False
    same_key: bool = False


NO_OWED_TURNS: Final = OwedTurns()


@dataclass(slots=True, eq=False)
class SubqueueHead:
    """What a pump knows about a subqueue that has due jobs.

    ``keys`` are its separate limit keys. ``first`` is the position of its oldest job, and
    ``has_more`` says whether others are due behind that. ``turn`` numbers its last start, or its
    discovery. ``blocked_by`` is the key that it waits for. ``waited_for`` has all keys that were
    found full since its last start.
    """

    subqueue: Subqueue
    keys: tuple[str, ...]
    first: JobPosition
    turn: int
    has_more: bool = False
    blocked_by: str | None = None
    waited_for: frozenset[str] = frozenset()

    @property
    def round_robin_key(self) -> str | None:
        """The key whose turns this subqueue takes, or ``None`` if it has no limit."""
        return self.keys[0] if self.keys else None


@dataclass(slots=True)
class KeyRotation:
    """The subqueues that have the same first key, in round-robin order.

    ``turn`` is the sequence number of the key's last turn.
    """

    turn: int
    heads: OrderedDict[Subqueue, SubqueueHead] = field(default_factory=OrderedDict)

    @property
    def next(self) -> SubqueueHead:
        """The subqueue that takes this key's next turn."""
        return next(iter(self.heads.values()))


@dataclass(slots=True)
class ShareRotation:
    """The subqueues of one share, ordered by age and by turn.

    ``turn`` is the sequence number of the share's last start. ``by_turn`` groups the subqueues by
    their first key, and begins with the key that has waited longest for a turn.
    """

    turn: int
    by_age: list[SubqueueHead] = field(default_factory=list)
    by_turn: OrderedDict[str | None, KeyRotation] = field(default_factory=OrderedDict)
    owed: OwedTurns = NO_OWED_TURNS

    @property
    def next(self) -> SubqueueHead:
        """The subqueue that starts this share's next job."""
        oldest = self.by_age[0]
        key = next(iter(self.by_turn))
        # A turn that is owed to another key comes first, then one that is owed within the same key.
        if self.owed.other_key and key != oldest.round_robin_key:
            return self.by_turn[key].next
        return self.by_turn[oldest.round_robin_key].next if self.owed.same_key else oldest

    def owes_turn_after_start(self, head: SubqueueHead) -> bool:
        """Return whether a subqueue owes a turn after a start that it gets for its age."""
        return bool(head.keys) and (
            head.has_more or len(self.by_turn[head.round_robin_key].heads) > 1
        )

    def next_candidates(
        self, count: int, *, skip: Container[SubqueueHead], with_turns: bool
    ) -> list[SubqueueHead]:
        """Return the subqueues that may start this share's next ``count`` jobs.

        These are the oldest ones. If a turn is owed, or may be after one of their starts, those
        that could get that turn follow, so there may be more than ``count``. ``with_turns`` says
        that the caller knows of an owed turn.
        """
        oldest = _first_heads_not_skipped(self.by_age, count, skip=skip)
        if not (with_turns or any(self.owed) or any(map(self.owes_turn_after_start, oldest))):
            return oldest
        keys = list(islice(self.by_turn.values(), count))
        # The jobs are divided evenly among the keys whose turns come next, rounding up.
        heads_per_key = -(-count // len(keys))
        # A turn may also be owed within the oldest subqueue's key, wherever that is in the order.
        keys.append(self.by_turn[self.by_age[0].round_robin_key])
        in_turn = (
            head
            for key in keys
            for head in _first_heads_not_skipped(key.heads.values(), heads_per_key, skip=skip)
        )
        return list(dict.fromkeys((*oldest, *in_turn)))

    def remove_from_age_order(self, head: SubqueueHead) -> None:
        """Take ``head`` out of the order by age."""
        start = bisect_left(self.by_age, head.first, key=_BY_OLDEST_JOB)
        del self.by_age[self.by_age.index(head, start)]


def _first_heads_not_skipped(
    heads: Iterable[SubqueueHead], count: int, *, skip: Container[SubqueueHead]
) -> list[SubqueueHead]:
    return list(islice((head for head in heads if head not in skip), count))


def _rotate_by_fraction(order: OrderedDict[Any, Any], fraction: float) -> None:
    for name in list(islice(order, int(fraction * len(order)))):
        order.move_to_end(name)


class TurnOrder:
    """A set of subqueues of one level, in the order in which they start jobs."""

    __slots__ = ("_size", "_turn_counter", "first_turn", "shares")

    def __init__(self, turns: Iterator[int]) -> None:
        self._turn_counter = turns
        self._size = 0
        #: Sorts a level's sets from the oldest to the newest.
        self.first_turn = next(turns)
        self.shares: OrderedDict[str, ShareRotation] = OrderedDict()

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[SubqueueHead]:
        keys = (key for share in self.shares.values() for key in share.by_turn.values())
        return (head for key in keys for head in key.heads.values())

    @property
    def next(self) -> SubqueueHead:
        """The subqueue that starts the next job. There must be one."""
        return next(iter(self.shares.values())).next

    def add(self, head: SubqueueHead) -> None:
        """Add a subqueue, whose turn comes after those of the others."""
        share = self.shares.get(head.subqueue.share)
        if share is None:
            share = self.shares[head.subqueue.share] = ShareRotation(next(self._turn_counter))
        key = share.by_turn.get(head.round_robin_key)
        if key is None:
            key = share.by_turn[head.round_robin_key] = KeyRotation(next(self._turn_counter))
        key.heads[head.subqueue] = head
        insort(share.by_age, head, key=_BY_OLDEST_JOB)
        self._size += 1

    def remove(self, head: SubqueueHead) -> None:
        """Remove a subqueue."""
        share = self.shares[head.subqueue.share]
        share.remove_from_age_order(head)
        key = share.by_turn[head.round_robin_key]
        del key.heads[head.subqueue]
        if not key.heads:
            del share.by_turn[head.round_robin_key]
        self._size -= 1
        if not share.by_turn:
            del self.shares[head.subqueue.share]

    def set_oldest_job_position(self, head: SubqueueHead, first: JobPosition) -> None:
        """Record the position of a subqueue's oldest job."""
        if first != head.first:
            share = self.shares[head.subqueue.share]
            share.remove_from_age_order(head)
            head.first = first
            insort(share.by_age, head, key=_BY_OLDEST_JOB)

    def record_start(self, head: SubqueueHead) -> OwedTurns:
        """End the turn of a subqueue, of its key and of its share. Return the turns now owed."""
        share = self.shares[head.subqueue.share]
        oldest = share.by_age[0]
        if head.round_robin_key == oldest.round_robin_key:
            # The key of the oldest job had this start, so another key may be owed the next. If the
            # oldest subqueue itself had it, the other subqueues of its key are owed one too.
            owes_turn = share.owes_turn_after_start(oldest)
            share.owed = OwedTurns(other_key=owes_turn, same_key=owes_turn and head is oldest)
        else:
            # Another key has had its turn. One that is owed within the oldest job's key remains.
            share.owed = share.owed._replace(other_key=False)
        key = share.by_turn[head.round_robin_key]
        share.by_turn.move_to_end(head.round_robin_key)
        key.turn = next(self._turn_counter)
        key.heads.move_to_end(head.subqueue)
        head.turn = next(self._turn_counter)
        self.end_turn(head.subqueue.share)
        return share.owed

    def end_turn(self, share: str) -> None:
        """Move a share behind all others, if it has subqueues here."""
        if share in self.shares:
            self.shares.move_to_end(share)
            self.shares[share].turn = next(self._turn_counter)

    def offset_rotations(self, fraction: float) -> None:
        """Begin the rotations of shares and of keys at this fraction of a round."""
        _rotate_by_fraction(self.shares, fraction)
        for share in self.shares.values():
            share.turn = next(self._turn_counter)
            _rotate_by_fraction(share.by_turn, fraction)
            for key in share.by_turn.values():
                key.turn = next(self._turn_counter)
                _rotate_by_fraction(key.heads, fraction)
                for head in key.heads.values():
                    head.turn = next(self._turn_counter)

    def next_candidates(
        self, count: int, *, skip: Container[SubqueueHead], owes_turn: Callable[[str], bool]
    ) -> list[SubqueueHead]:
        """Return the subqueues that may start the next ``count`` jobs, apart from ``skip``.

        ``owes_turn`` tells whether a subqueue of a share owes a turn, even one outside this set.
        """
        usable = (
            (name, share)
            for name, share in self.shares.items()
            if any(head not in skip for head in share.by_age)
        )
        # The ``count`` jobs are divided evenly among these shares, rounding up.
        shares = list(islice(usable, count))
        return [
            head
            for name, share in shares
            for head in share.next_candidates(
                -(-count // len(shares)), skip=skip, with_turns=owes_turn(name)
            )
        ]
