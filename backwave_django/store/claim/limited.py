"""Claims under limits, in plain SQL. On SQLite and MySQL, all claims work this way.

A claim first counts, without locks, which keys have room. It then tries to lock each key that it
needs, without waiting, and counts again. That count needs its own statement, because the locking
statement would see the state from before the lock. The locks are separate from the rows of limits.
So a key needs no row, and a claim never waits for an operator who changes a limit.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct

from backwave_django.core.contract import ClaimRequest
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.limits.keys import (
    UNLIMITED,
    Cap,
    Limits,
    keys_of,
    own_key,
    queue_of,
    resolve_limit,
)
from backwave_django.core.limits.rates import Rate, UnreadableRate, stored_rate
from backwave_django.store.claim.lease import candidates, lease_rows
from backwave_django.store.claim.survey import warn
from backwave_django.store.sql.rows import Lane
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement


class _Chosen(NamedTuple):
    """The limit that an operator set for a key or a pattern."""

    key: str
    limit: int | None
    rate: str | None


class _Use(NamedTuple):
    """Leases under a key; or, with ``full_at``, when its bucket is full."""

    key: str
    running: int
    full_at: datetime | None


# Patterns are few, and read with the keys.
_CHOSEN: Final = Statement(
    """
SELECT c.key, c."limit", c.rate FROM {limit} c WHERE c.key {any:keys} AND c.source = 'operator'
UNION ALL
SELECT c.key, c."limit", c.rate FROM {limit} c WHERE c.source = 'pattern'
""",
    _Chosen,
)
FIRST_TYPE: Final = Statement(
    """
SELECT j.wire_name FROM {job} j{index:backwave_job_claim_shares}
WHERE j.state = 'scheduled' AND j.limit_key IS NOT NULL
  AND j.queue = %(queue)s AND j.share = %(share)s AND j.limit_key = %(key)s
  AND j.priority = %(priority)s
ORDER BY j.due_at LIMIT 1
"""
)
_USED: Final = Statement(
    """
SELECT b.key, 0 AS running, b.full_at FROM {bucket} b WHERE b.key {any:rated}
UNION ALL
SELECT {key_of:l.queue}, count(*), NULL FROM {lease} l WHERE l.queue {any:queues}
GROUP BY l.queue
UNION ALL
SELECT l.limit_key, count(*), NULL FROM {lease} l
WHERE l.limit_key {any:keys} AND l.limit_key IS NOT NULL GROUP BY l.limit_key
""",
    _Use,
)
_TAKE_TOKENS: Final = Statement(
    """
INSERT INTO {bucket} ({name:key}, full_at) VALUES (%(key)s, %(full_at)s)
{or_update:key} full_at = {new:full_at}
"""
)


class _Capacity(Struct):
    """How many more jobs may start under one key, and how many did."""

    cap: Cap
    full_at: datetime | None = None
    free: int = 0
    taken: int = 0

    def measure(self, running: int, full_at: datetime | None, *, now: datetime) -> None:
        """Compute the free capacity from the database's counts."""
        number, rate = self.cap
        bounds = [] if number is None else [max(0, number - running)]
        bounds += [] if rate is None else [rate.tokens(full_at, now=now)]
        self.full_at, self.free = full_at, min(bounds)


Rooms = dict[str, _Capacity]


def take_within_limits(
    session: Session, request: ClaimRequest, lanes: Sequence[Lane], limit: int, *, now: datetime
) -> list[LeasedJob]:
    """Lease at most ``limit`` due jobs of ``lanes``, in their order, within all limits."""
    rooms = rooms_of(session, request, lanes)
    measure(session, rooms, now=now)
    left = [lane for lane in lanes if most_of(rooms, lane, limit)]
    if not left:
        return []
    with session.executor.transaction():
        picked: list[UUID] = []
        held: Rooms = {}
        while left and len(picked) < limit:
            # Nearly each lane has a job, so this locks no more keys than there are jobs to take.
            wanted = limit - len(picked)
            batch, left = left[:wanted], left[wanted:]
            held |= hold(session, rooms, batch, besides=held, now=now)
            for lane in batch:
                maximum = most_of(rooms, lane, limit - len(picked))
                if maximum:
                    found = candidates(session, request, lane, maximum, now=now)
                    fill(rooms, lane, len(found))
                    picked += found
        take_tokens(session, held, now=now)
        return lease_rows(session, request, picked, now=now)


def next_tokens(
    session: Session, request: ClaimRequest, lanes: Sequence[Lane], *, now: datetime
) -> dict[Lane, datetime]:
    """Return when the rates that concern each lane let its next job start: ``now`` if they do."""
    rooms = rooms_of(session, request, lanes)
    rated = {key: room for key, room in rooms.items() if room.cap.rate is not None}
    measure(session, rated, now=now)
    tokens = {
        key: room.cap.rate.next_token(room.full_at, now=now)
        for key, room in rated.items()
        if room.cap.rate is not None
    }
    return {
        lane: max((tokens[key] for key in _keys(lane) if key in tokens), default=now)
        for lane in lanes
    }


def _keys(lane: Lane) -> tuple[str, ...]:
    return keys_of(lane.queue, lane.key)


def rooms_of(session: Session, request: ClaimRequest, lanes: Sequence[Lane]) -> Rooms:
    """Return the limited keys of ``lanes``. Nothing is known of their use yet."""
    keys = sorted({key for lane in lanes for key in _keys(lane)})
    rows = session.executor.fetch(_CHOSEN, {"keys": keys})
    chosen = Limits({key: Cap(number, stored_rate(rate)) for key, number, rate in rows})
    declared = request.declared.limits_of(_job_types_of(session, request, lanes))
    caps = {key: resolve_limit(key, chosen=chosen, declared=declared).cap for key in keys}
    for key, cap in caps.items():
        if isinstance(cap.rate, UnreadableRate):
            warn(f"nothing starts under {key}", f"rate {cap.rate.text!r}", cap.rate.problem)
    return {key: _Capacity(cap) for key, cap in caps.items() if cap != UNLIMITED}


def _job_types_of(session: Session, request: ClaimRequest, lanes: Iterable[Lane]) -> dict[str, str]:
    """Map each limit key to the wire name of its first job, if that job type declares the limit."""
    names, found = request.declared.by_job_type, {}
    for lane in lanes if names else ():
        key = own_key(lane.key)
        rows = session.executor.fetch(FIRST_TYPE, lane._asdict()) if key else []
        if key and rows and rows[0][0] in names:
            found[key] = rows[0][0]
    return found


def measure(session: Session, rooms: Rooms, *, now: datetime) -> None:
    """Count the leases of each key, and look how full its bucket is."""
    if not rooms:
        return
    queues = {key: queue_of(key) for key in rooms}
    rows = session.executor.fetch(
        _USED,
        {
            "queues": [queue for queue in queues.values() if queue is not None],
            "keys": [key for key, queue in queues.items() if queue is None],
            "rated": [key for key, room in rooms.items() if room.cap.rate is not None],
        },
    )
    running = {key: count for key, count, full_at in rows if full_at is None}
    full = {key: full_at for key, _count, full_at in rows if full_at is not None}
    for key, room in rooms.items():
        room.measure(running.get(key, 0), full.get(key), now=now)


def hold(
    session: Session, rooms: Rooms, lanes: Iterable[Lane], *, besides: Rooms, now: datetime
) -> Rooms:
    """Lock the keys of ``lanes``, then count. A key that another claim holds has no room now."""
    keys = {key for lane in lanes for key in _keys(lane) if key in rooms} - besides.keys()
    if not keys:
        return {}
    locked = session.database.try_locks(session.executor, sorted(keys))
    for key in keys - locked:
        rooms[key].free = 0
    held = {key: rooms[key] for key in locked}
    measure(session, held, now=now)
    return held


def most_of(rooms: Mapping[str, _Capacity], lane: Lane, wanted: int) -> int:
    """Return how many jobs of ``lane`` may be leased, at most ``wanted``."""
    return min((wanted, *(rooms[key].free for key in _keys(lane) if key in rooms)))


def fill(rooms: Mapping[str, _Capacity], lane: Lane, count: int) -> None:
    """Note that ``count`` jobs of ``lane`` take their slots and their tokens."""
    for key in _keys(lane):
        if key in rooms:
            rooms[key].free -= count
            rooms[key].taken += count


def take_tokens(session: Session, rooms: Mapping[str, _Capacity], *, now: datetime) -> None:
    """Store the tokens that were taken from the buckets of these keys."""
    spent = [
        {"key": key, "full_at": room.cap.rate.taken(room.full_at, room.taken, now=now)}
        for key, room in rooms.items()
        if room.taken and isinstance(room.cap.rate, Rate)
    ]
    session.executor.execute_many(_TAKE_TOKENS, spent)
