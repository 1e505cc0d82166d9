"""Lanes, and what a pump remembers about them between claims.

A *lane* is the scheduled jobs with one queue, priority, limit key and share. It is one range of an
index, in order of due time. A *survey* lists the lanes that have jobs.

A pump remembers the lanes without a limit key, so that most claims need no survey. For each, it
remembers a *floor*: the last row that it claimed there. The next claim starts at the floor, and so
skips the dead versions of claimed rows. Reading those is slow while an open transaction prevents
their cleanup.
"""

from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct, field

from backwave_django.core.contract import ClaimRequest
from backwave_django.core.limits.keys import own_key
from backwave_django.store.claim.rotation import Rotation
from backwave_django.store.sql.rows import Lane
from backwave_django.store.sql.session import Session

#: How long a pump that finds full batches may trust its floors and its list of lanes.
TRUST_FOR: Final = timedelta(seconds=1)
#: A pump spends at most 1/20 of its time on surveys while it finds full batches.
PASS_SHARE: Final = 20

_LOWEST: Final = (datetime(1, 1, 1, tzinfo=UTC), UUID(int=0))


class Cursors(NamedTuple):
    """The limit key and the share that were served last. The next claim begins after them."""

    key: str
    share: str


class Survey(NamedTuple):
    """The subqueues (``Lane``) in which a claim found scheduled jobs, in claim order.

    One claim examines only some limit keys and shares. ``reached`` says where it stopped, so the
    next claim can continue there. Each part is empty if all were examined.

    ``limited`` has the queues with a concurrency limit, a rate or a window. ``opens_at`` is the
    next opening of a closed queue that has scheduled jobs. ``cost`` is how long the search took.
    """

    lanes: list[Lane]
    limited: frozenset[str]
    clock: datetime
    cost: timedelta
    opens_at: datetime | None = None
    reached: Cursors = Cursors("", "")

    @property
    def whole(self) -> bool:
        """Whether the search for jobs covered all limit keys and all shares."""
        return not any(self.reached)

    def is_plain(self, lane: Lane) -> bool:
        """Return whether the subqueue ``lane`` has no limit key, share or limit of its queue."""
        return lane.key is None and lane.queue not in self.limited

    def is_unlimited(self, lane: Lane) -> bool:
        """Return whether no concurrency limit or rate can apply to the subqueue ``lane``."""
        return own_key(lane.key) is None and lane.queue not in self.limited

    def due(self, *, now: datetime) -> list[Lane]:
        """Return the subqueues (``Lane``) in which a job is due."""
        return [lane for lane in self.lanes if lane.first_due is not None and lane.first_due <= now]

    def is_held_back(self, *, now: datetime) -> bool:
        """Return whether a concurrency limit or a rate may apply to every due job."""
        return not any(map(self.is_unlimited, self.due(now=now)))

    def next_due(self, tokens: Mapping[Lane, datetime], *, now: datetime) -> datetime | None:
        """Return when the first of the found jobs may start, at the earliest ``now``, or ``None``.

        ``tokens`` gives, for subqueues with due jobs, the time at which rate limits allow a start.
        """
        instants = [tokens.get(lane, lane.first_due) for lane in self.lanes]
        first = min((at for at in (*instants, self.opens_at) if at is not None), default=None)
        return first if first is None or first > now else now


class LaneMemory(Struct):
    """A pump's cache of which queues and priorities have jobs. It only makes claims faster."""

    floors: dict[tuple[str, int], tuple[datetime, UUID]] = field(default_factory=dict)
    #: The queues of the last survey. Empty if it found limits or keys, which need a survey each
    #: time.
    queues: frozenset[str] = frozenset()
    #: Nothing was due. Until a hint arrives, a survey finds as much as a claim would.
    idle: bool = False
    trusted_until: datetime = _LOWEST[0]
    rotation: Rotation = field(default_factory=Rotation)

    def known(
        self, queues: Sequence[str], hinted: Iterable[tuple[str, int]] = (), *, now: datetime
    ) -> list[Lane]:
        """Return the cached subqueues of ``queues`` in claim order, or none if the cache is old.

        ``hinted`` has the queues and priorities (high first) from wake-up notifications.
        """
        if not self.queues.issuperset(queues):
            return []
        news = {(queue, -priority): _LOWEST for queue, priority in hinted if queue in queues}
        if not (news if self.idle else now < self.trusted_until):
            return []
        # An idle pump trusts one hint, however old the survey is. Further hints must not delay the
        # next survey.
        self.idle = False
        self.floors = news | self.floors
        lanes = [Lane(*lane, None, None) for lane in self.floors if lane[0] in queues]
        return sorted(lanes, key=lambda lane: (queues.index(lane.queue), lane.priority))

    def learn(self, queues: Sequence[str], seen: Survey, *, now: datetime) -> None:
        """Cache the subqueues that the search ``seen`` found, and forget the last claimed jobs."""
        plain = not seen.limited and all(map(seen.is_plain, seen.lanes))
        self.queues = frozenset(queues if plain else ())
        self.floors = {(lane.queue, lane.priority): _LOWEST for lane in seen.lanes}
        self.idle = not seen.due(now=now)
        self.trusted_until = now + max(TRUST_FOR, PASS_SHARE * seen.cost)

    def floor(self, lane: Lane) -> tuple[datetime, UUID]:
        """Return the due time and ID of the last job claimed in a subqueue, or a lower bound."""
        return self.floors.get((lane.queue, lane.priority), _LOWEST)


def known_lanes(session: Session, request: ClaimRequest, *, now: datetime) -> list[Lane]:
    """Return the subqueues that had jobs at the last search, or none if a new one is needed."""
    if session.exact or request.limit < 1:
        return []
    return session.memory(LaneMemory).known(request.queues, request.hinted, now=now)
