"""The order in which the subqueues of one level start their jobs.

Shares take turns, one start each. Jobs without a share are one more share.

Within a share, the oldest job starts. But if that job has a limit key, and more of its subqueue
are due, the subqueue *owes a turn*: the next start goes to the subqueue that has waited longest for
one. So a job keeps about the place that it would have without limits, and no limited backlog can
lock the other jobs out.
"""

from bisect import bisect_left, insort
from collections import OrderedDict
from collections.abc import Container, Iterator
from dataclasses import dataclass, field
from itertools import islice
from operator import attrgetter
from typing import Final

from backwave_django.core.limits.subqueues import Position, Subqueue

_FIRST: Final = attrgetter("first")


@dataclass(slots=True, eq=False)
class Head:
    """What a pump knows about a subqueue that has due jobs.

    ``keys`` are its separate limit keys. ``first`` is the position of its oldest job, and
    ``has_more`` says whether others are due behind that. ``turn`` numbers its last start, or its
    discovery. ``blocked_by`` is the key that it waits for. ``waited_for`` has all keys that were
    found full since its last start.
    """

    subqueue: Subqueue
    keys: tuple[str, ...]
    first: Position
    turn: int
    has_more: bool = False
    blocked_by: str | None = None
    waited_for: frozenset[str] = frozenset()

    @property
    def is_limited_backlog(self) -> bool:
        """Whether this subqueue owes a turn after each start that it gets for its age."""
        return self.has_more and bool(self.keys)


@dataclass(slots=True)
class Share:
    """The subqueues of one share, by age and by turn. ``turn`` numbers the share's last start."""

    turn: int
    by_age: list[Head] = field(default_factory=list)
    by_turn: OrderedDict[Subqueue, Head] = field(default_factory=OrderedDict)
    is_turn_owed: bool = False

    @property
    def next(self) -> Head:
        """The subqueue that starts this share's next job."""
        return next(iter(self.by_turn.values())) if self.is_turn_owed else self.by_age[0]

    def front(self, count: int, *, skip: Container[Head], with_turns: bool) -> list[Head]:
        """Return the subqueues that may start this share's next ``count`` jobs."""
        oldest = list(islice((head for head in self.by_age if head not in skip), count))
        if not (with_turns or self.is_turn_owed or any(h.is_limited_backlog for h in oldest)):
            return oldest
        in_turn = islice((head for head in self.by_turn.values() if head not in skip), count)
        return list(dict.fromkeys((*oldest, *in_turn)))

    def unsort(self, head: Head) -> None:
        """Take ``head`` out of the order by age."""
        start = bisect_left(self.by_age, head.first, key=_FIRST)
        del self.by_age[self.by_age.index(head, start)]


class TurnOrder:
    """A set of subqueues of one level, in the order in which they start jobs."""

    __slots__ = ("_size", "_turns", "shares")

    def __init__(self, turns: Iterator[int]) -> None:
        self._turns = turns
        self._size = 0
        self.shares: OrderedDict[str, Share] = OrderedDict()

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[Head]:
        return (head for share in self.shares.values() for head in share.by_turn.values())

    @property
    def next(self) -> Head:
        """The subqueue that starts the next job. There must be one."""
        return next(iter(self.shares.values())).next

    def add(self, head: Head) -> None:
        """Add a subqueue, whose turn comes after those of the others."""
        share = self.shares.get(head.subqueue.share)
        if share is None:
            share = self.shares[head.subqueue.share] = Share(next(self._turns))
        share.by_turn[head.subqueue] = head
        insort(share.by_age, head, key=_FIRST)
        self._size += 1

    def remove(self, head: Head) -> None:
        """Remove a subqueue."""
        share = self.shares[head.subqueue.share]
        share.unsort(head)
        del share.by_turn[head.subqueue]
        self._size -= 1
        if not share.by_turn:
            del self.shares[head.subqueue.share]

    def set_first(self, head: Head, first: Position) -> None:
        """Record the position of a subqueue's oldest job."""
        if first != head.first:
            share = self.shares[head.subqueue.share]
            share.unsort(head)
            head.first = first
            insort(share.by_age, head, key=_FIRST)

    def note_start(self, head: Head) -> bool:
        """End the turn of a subqueue and of its share. Return whether the subqueue owes a turn."""
        share = self.shares[head.subqueue.share]
        share.is_turn_owed = head is share.by_age[0] and head.is_limited_backlog
        share.by_turn.move_to_end(head.subqueue)
        head.turn = next(self._turns)
        self.end_turn(head.subqueue.share)
        return share.is_turn_owed

    def end_turn(self, share: str) -> None:
        """Move a share behind all others, if it has subqueues here."""
        if share in self.shares:
            self.shares.move_to_end(share)
            self.shares[share].turn = next(self._turns)

    def front(self, count: int, *, skip: Container[Head], owed: Container[str]) -> list[Head]:
        """Return the subqueues that may start the next ``count`` jobs, apart from ``skip``.

        In the ``owed`` shares, a subqueue that is not in this set owes a turn.
        """
        usable = (
            (name, share)
            for name, share in self.shares.items()
            if any(head not in skip for head in share.by_age)
        )
        shares = list(islice(usable, count))
        return [
            head
            for name, share in shares
            for head in share.front(-(-count // len(shares)), skip=skip, with_turns=name in owed)
        ]
