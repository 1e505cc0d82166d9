"""A pump's rotation over limit keys and shares, when one claim cannot survey them all.

Each claim examines those after its cursors, and wraps around at the end. So one empty claim does
not prove that no job can start. The pump remembers its empty claims until they have covered a whole
round. Only then does it know that it is idle, and when the next job may start.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime

from msgspec import Struct


class Rotation(Struct):
    """Tracks whether a series of empty claims has covered all limit keys and shares.

    The series is complete when both cursors are back at their start. Correctness does not need it.
    """

    queues: frozenset[str] = frozenset()
    began: Sequence[str] | None = None
    next_due: datetime | None = None
    #: The places of the cursors that are still on their way.
    under_way: frozenset[int] = frozenset()

    def reset(self) -> None:
        """Forget the series of empty claims, because a job was found or one claim saw all."""
        self.began = self.next_due = None

    def is_over(
        self,
        queues: Iterable[str],
        *,
        cursors: Sequence[str],
        reached: Sequence[str],
        next_due: datetime | None,
    ) -> bool:
        """Record an empty claim. Return whether such claims have now covered all keys and shares.

        The claim searched from ``cursors`` to ``reached``, which is empty where it saw everything.
        After a true result, ``self.next_due`` is the earliest ``next_due`` of all these claims.
        """
        began = self.began
        first = began is None or self.queues != frozenset(queues)
        if began is None or first:
            self.queues, self.began, self.next_due = frozenset(queues), cursors, next_due
            self.under_way, began = frozenset(range(len(cursors))), cursors
        elif next_due is not None:
            self.next_due = min(self.next_due or next_due, next_due)
        self.under_way = frozenset(
            place
            for place in self.under_way
            if reached[place] not in {"", began[place]}
            and (first or _is_further(reached[place], cursors[place], after=began[place]))
        )
        if self.under_way:
            return False
        self.began = None
        return True


def _is_further(name: str, other: str, *, after: str) -> bool:
    return in_round(name, after=after) > in_round(other, after=after)


def in_round(name: str, *, after: str) -> tuple[bool, str]:
    """Return a sort key for a limit key or share that puts the names after ``after`` first."""
    # The name of a share alone stands for its end, behind all of its limit keys.
    name, after = _end_of(name), _end_of(after)
    return name <= after, name


def _end_of(name: str) -> str:
    return name if not name or "\0" in name else f"{name}\0\U0010ffff"
