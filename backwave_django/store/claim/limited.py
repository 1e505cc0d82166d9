"""Claims under limits, in plain SQL. On SQLite and MySQL, all claims work this way.

A claim first counts, without locks, which keys have room. It then tries to lock each key that it
needs, without waiting, and counts again. That count needs its own statement, because the locking
statement would see the state from before the lock. The locks are separate from the rows of limits.
So a key needs no row, and a claim never waits for an operator who changes a limit. A claim
locks no more keys than it can take jobs, because PostgreSQL has room for only a few thousand locks.

If other claims hold the keys of all its jobs, a claim on PostgreSQL waits briefly for one of them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct, field

from backwave_django.core.contract import ClaimRequest
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.limits.keys import (
    JOINED_RANGE,
    UNLIMITED,
    Cap,
    Declared,
    Limits,
    is_joined,
    keys_of,
    own_key,
    queue_of,
    resolve_limit,
    split_keys,
)
from backwave_django.core.limits.rates import Rate, UnreadableRate, stored_rate
from backwave_django.core.limits.reservations import Room
from backwave_django.store.claim.lease import candidates, lease_rows
from backwave_django.store.claim.reservations import read_reservations, reserve, use_reservations
from backwave_django.store.claim.survey import warn
from backwave_django.store.sql.faults import database_errors, is_lock_timeout
from backwave_django.store.sql.rows import Lane
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement


class _Chosen(NamedTuple):
    """The limit that an operator set for a key or a pattern."""

    key: str
    limit: int | None
    rate: str | None


class _Use(NamedTuple):
    """A row about a limit key: its running jobs, or when its refill, hold or reservation ends."""

    kind: str
    key: str
    running: int
    at: datetime | None


class _UseOrChosen(NamedTuple):
    """A row about a limit key's use, or an operator's limit, whose number is in ``running``."""

    kind: str
    key: str
    running: int | None
    at: datetime | None
    rate: str | None


# Patterns are few, and read with the keys.
_CHOICES: Final = """
SELECT c.key, c."limit", c.rate FROM {limit} c WHERE c.key {any:all_keys} AND c.source = 'operator'
UNION ALL
SELECT c.key, c."limit", c.rate FROM {limit} c WHERE c.source = 'pattern'
"""
_CHOSEN: Final = Statement(_CHOICES, _Chosen)
FIRST_TYPE: Final = Statement(
    """
SELECT j.wire_name FROM {job} j{index:backwave_job_claim_shares}
WHERE j.state = 'scheduled' AND j.limit_key IS NOT NULL
  AND j.queue = %(queue)s AND j.share = %(share)s AND j.limit_key = %(key)s
  AND j.priority = %(priority)s
ORDER BY j.due_at LIMIT 1
"""
)
# One statement reads holds and leases, because a report writes a hold when it frees a place.
_USES: Final = """
SELECT 'bucket' AS kind, b.key, 0 AS running, b.full_at AS at FROM {bucket} b
WHERE b.key {any:rated}
UNION ALL
SELECT 'hold', h.key, 0, h.until FROM {hold} h WHERE h.key {any:keys}
UNION ALL
SELECT 'reservation', r.key, 0, r.until FROM {reservation} r WHERE r.key {any:keys}
UNION ALL
SELECT 'lease', {key_of:l.queue}, count(*), NULL FROM {lease} l WHERE l.queue {any:queues}
GROUP BY l.queue
UNION ALL
SELECT 'lease', l.limit_key, count(*), NULL FROM {lease} l
WHERE l.limit_key {any:keys} AND l.limit_key IS NOT NULL GROUP BY l.limit_key
UNION ALL
SELECT 'joined', l.limit_key, count(*), NULL FROM {lease} l
WHERE l.limit_key > %(low)s AND l.limit_key < %(high)s AND l.limit_key IS NOT NULL
GROUP BY l.limit_key
"""
_USED: Final = Statement(_USES, _Use)
_USED_AND_CHOSEN: Final = Statement(
    f"""
SELECT u.kind, u.key, u.running, u.at, NULL AS rate FROM ({_USES}) u
UNION ALL
SELECT 'chosen', c.key, c."limit", NULL, c.rate FROM ({_CHOICES}) c
""",  # noqa: S608 - our own text
    _UseOrChosen,
)
_TAKE_TOKENS: Final = Statement(
    """
INSERT INTO {bucket} ({name:key}, full_at) VALUES (%(key)s, %(full_at)s)
{or_update:key} full_at = {new:full_at}
"""
)


Rooms = dict[str, Room]
_NO_WAITS_FOR: Final = timedelta(seconds=10)


class Looks(Struct):
    """What a connection's recent claims learned about limits, to avoid checking them again."""

    #: The lanes in which the current claim has found no room, and their measured keys.
    stopped: set[Lane] = field(default_factory=set)
    rooms: Rooms = field(default_factory=dict)
    #: The keys of queues that have had a limit.
    queues: set[str] = field(default_factory=set)
    #: When a wait for a lock last timed out. Its holder may be frozen.
    timed_out_at: datetime | None = None


def take_within_limits(
    session: Session, request: ClaimRequest, lanes: Sequence[Lane], limit: int, *, now: datetime
) -> list[LeasedJob]:
    """Lease up to ``limit`` due jobs from ``lanes`` (subqueues) in order, within all limits."""
    rooms = look(session, request, lanes, now=now)
    looks = session.memory(Looks)
    if not any(most_of(rooms, lane, limit) for lane in lanes):
        looks.stopped.update(lanes)
        looks.rooms |= rooms
        return []
    locks = Locks(session, rooms, now)
    with session.executor.transaction():
        jobs = _lease_with(locks, request, lanes, limit)
    wait = session.database.wait_for_limit
    may_wait = looks.timed_out_at is None or abs(now - looks.timed_out_at) > _NO_WAITS_FOR
    if jobs or not (locks.busy and wait and may_wait):
        return jobs
    try:
        # The first transaction has ended. A claim that holds no lock cannot deadlock.
        with session.executor.transaction():
            session.executor.fetch(wait, {"key": min(locks.busy)})
            return _lease_with(Locks(session, rooms, now), request, lanes, limit)
    except database_errors() as error:
        if not is_lock_timeout(error):
            raise
        looks.timed_out_at = now
        return []


def _lease_with(
    locks: Locks, request: ClaimRequest, lanes: Sequence[Lane], limit: int
) -> list[LeasedJob]:
    """Lock the limit keys that are not full, and lease their due jobs. Needs a transaction."""
    session, rooms, now = locks.session, locks.rooms, locks.now
    left = [lane for lane in lanes if most_of(rooms, lane, limit)]
    picked: list[UUID] = []
    started: set[Lane] = set()
    while left and len(picked) < limit:
        # Nearly each lane has a job, so this locks no more keys than there are jobs to take.
        wanted = limit - len(picked)
        batch, left = left[:wanted], left[wanted:]
        locks.take(batch)
        for lane in batch:
            maximum = locks.most_of(lane, limit - len(picked))
            found = candidates(session, request, lane, maximum, now=now) if maximum else []
            fill(rooms, lane, len(found))
            picked += found
            started.update([lane] if found else [])
        left = [lane for lane in left if locks.most_of(lane, 1)]
    locks.settle(request, lanes, started)
    return lease_rows(session, request, picked, now=now)


def look(session: Session, request: ClaimRequest, lanes: Sequence[Lane], *, now: datetime) -> Rooms:
    """Return how many jobs each limit key of ``lanes`` allows, without locks.

    If no job can start, this also reserves the next starts for jobs that would otherwise starve.
    """
    rooms = _measure_all(session, request.declared, lanes, now=now)
    is_stopped = not any(most_of(rooms, lane, 1) for lane in lanes)
    if is_stopped and reserve(session, request, rooms, lanes, now=now):
        measure(session, rooms, now=now)
    return rooms


class Locks(Struct):
    """The limit keys that one claim has ``locked``, and the ``busy`` keys that others hold."""

    session: Session
    rooms: Rooms
    now: datetime
    locked: Rooms = field(default_factory=dict)
    busy: set[str] = field(default_factory=set)

    def take(self, lanes: Iterable[Lane]) -> None:
        """Try to lock the limit keys of ``lanes``, and recount how many jobs each allows."""
        rooms = self.rooms
        keys = {key for lane in lanes for key in _keys(lane) if key in rooms}
        keys = {key for key in keys - self.locked.keys() - self.busy if rooms[key].cap != UNLIMITED}
        if keys:
            won = self.session.database.try_locks(self.session.executor, sorted(keys))
            self.busy |= keys - won
            self.locked |= {key: rooms[key] for key in won}
            measure(self.session, {key: rooms[key] for key in won}, now=self.now)

    def most_of(self, lane: Lane, wanted: int) -> int:
        """Return how many jobs of the subqueue ``lane`` this claim may lease, up to ``wanted``."""
        return most_of(self.rooms, lane, wanted) if self.busy.isdisjoint(_keys(lane)) else 0

    def settle(self, request: ClaimRequest, lanes: Iterable[Lane], started: set[Lane]) -> None:
        """Charge the rate limits for ``started`` jobs, and reserve starts for blocked ones."""
        session, now = self.session, self.now
        spent = [
            {"key": key, "full_at": room.cap.rate.taken(room.full_at, room.taken, now=now)}
            for key, room in self.locked.items()
            if room.taken and isinstance(room.cap.rate, Rate)
        ]
        session.executor.execute_many(_TAKE_TOKENS, spent)
        use_reservations(session, self.locked, started, now=now)
        served = {lane.key for lane in started}
        stopped = [
            one for one in lanes if one.key not in served and not most_of(self.rooms, one, 1)
        ]
        reserve(session, request, self.rooms, stopped, now=now)


def next_tokens(
    session: Session, request: ClaimRequest, lanes: Sequence[Lane], *, now: datetime
) -> dict[Lane, datetime]:
    """Return, for each subqueue, when its rate limits and holds let a job start, or ``now``."""
    looks = session.memory(Looks)
    is_measured = looks.stopped.issuperset(lanes)
    rooms = looks.rooms if is_measured else _measure_all(session, request.declared, lanes, now=now)
    timed = {key: room for key, room in rooms.items() if room.cap.rate or queue_of(key) is None}
    opens = {key: room.opens_at(now=now) for key, room in timed.items()}
    return {
        lane: max((opens[key] for key in _keys(lane) if key in opens), default=now)
        for lane in lanes
    }


def return_tokens(
    session: Session, declared: Declared, job: LeasedJob, *, claimed_at: datetime, now: datetime
) -> bool:
    """Refund the rate limits for a claimed job that will not start. False if a key is locked.

    The limits have refilled since ``claimed_at`` anyway, so that part is not refunded.
    """
    rooms = rooms_of(session, declared, [Lane(job.queue, job.priority, job.limit_key, None)])
    rates = {key: room.cap.rate for key, room in rooms.items() if isinstance(room.cap.rate, Rate)}
    with session.executor.transaction():
        if rates and session.database.try_locks(session.executor, sorted(rates)) != rates.keys():
            return False
        measure(session, {key: rooms[key] for key in rates}, now=now)
        for key, rate in rates.items():
            unused = min(claimed_at, now) + rate.interval - now
            if (full_at := rooms[key].full_at) and unused.total_seconds() > 0:
                session.executor.execute(_TAKE_TOKENS, {"key": key, "full_at": full_at - unused})
    return True


def _keys(lane: Lane) -> tuple[str, ...]:
    return keys_of(lane.queue, lane.key)


def _measure_all(
    session: Session, declared: Declared, lanes: Sequence[Lane], *, now: datetime
) -> Rooms:
    """Return each limit key of ``lanes`` with its limit, and how many more jobs it allows."""
    keys = sorted({key for lane in lanes for key in _keys(lane)})
    limited = session.memory(Looks).queues
    expected = [key for key in keys if key in limited or queue_of(key) is None]
    asked = {**_parameters(expected, rated=expected), "all_keys": keys}
    rows = session.executor.fetch(_USED_AND_CHOSEN, asked) if expected else []
    chosen = [_Chosen(row.key, row.running, row.rate) for row in rows if row.kind == "chosen"]
    rooms = rooms_of(session, declared, lanes, rows=chosen if expected else None)
    uses = [_Use(row.kind, row.key, row.running or 0, row.at) for row in rows]
    measure(session, rooms, now=now, rows=uses if rooms.keys() <= set(expected) else None)
    limited.update(filter(queue_of, rooms))
    return rooms


def rooms_of(
    session: Session, declared: Declared, lanes: Sequence[Lane], rows: list[_Chosen] | None = None
) -> Rooms:
    """Return the limit of each limit key and limited queue of ``lanes``, without its usage."""
    keys = sorted({key for lane in lanes for key in _keys(lane)})
    if rows is None:
        rows = session.executor.fetch(_CHOSEN, {"all_keys": keys})
    chosen = Limits({key: Cap(number, stored_rate(rate)) for key, number, rate in rows})
    in_code = declared.limits_of(_job_types_of(session, declared, lanes))
    caps = {key: resolve_limit(key, chosen=chosen, declared=in_code).cap for key in keys}
    for key, cap in caps.items():
        if isinstance(cap.rate, UnreadableRate):
            warn(f"nothing starts under {key}", f"rate {cap.rate.text!r}", cap.rate.problem)
    return {key: Room(cap) for key, cap in caps.items() if cap != UNLIMITED or not queue_of(key)}


def _job_types_of(session: Session, declared: Declared, lanes: Iterable[Lane]) -> dict[str, str]:
    """Map each limit key to the wire name of its first job, if that job type declares the limit."""
    names, found = declared.by_job_type, {}
    for lane in lanes if names else ():
        key = own_key(lane.key)
        rows = session.executor.fetch(FIRST_TYPE, lane._asdict()) if key else []
        if key and rows and rows[0][0] in names:
            found[key] = rows[0][0]
    return found


def _parameters(keys: Iterable[str], *, rated: list[str]) -> dict[str, object]:
    queues = {key: queue_of(key) for key in keys}
    return {
        "queues": [queue for queue in queues.values() if queue is not None],
        "keys": [key for key, queue in queues.items() if queue is None],
        "rated": rated,
        **dict(zip(("low", "high"), JOINED_RANGE, strict=True)),
    }


def measure(
    session: Session, rooms: Rooms, *, now: datetime, rows: list[_Use] | None = None
) -> None:
    """Read the usage of each limit key in ``rooms``, and set how many more jobs it allows."""
    if not rooms:
        return
    if rows is None:
        rated = [key for key, room in rooms.items() if room.cap.rate is not None]
        rows = session.executor.fetch(_USED, _parameters(rooms, rated=rated))
    running = Counter({row.key: row.running for row in rows if row.kind == "lease"})
    joined: Counter[str] = Counter()
    for row in rows:
        if row.kind == "joined" and is_joined(row.key):
            joined.update(dict.fromkeys(split_keys(row.key), row.running))
    ahead = {(kind, key): at for kind, key, _running, at in rows if at is not None and at > now}
    reserved = read_reservations(
        session, [k for kind, k in ahead if kind == "reservation"], now=now
    )
    for key, room in rooms.items():
        room.full_at = None if room.cap.rate is None else ahead.get(("bucket", key))
        room.held_until = ahead.get(("hold", key))
        room.reservation, room.is_contested = reserved.get(key), key in joined
        room.measure(running[key] + joined[key], now=now)


def most_of(rooms: Mapping[str, Room], lane: Lane, wanted: int) -> int:
    """Return how many jobs of the subqueue ``lane`` fit under its limits, at most ``wanted``."""
    free = (rooms[key].free_for(lane.key, lane.priority) for key in _keys(lane) if key in rooms)
    return min((wanted, *free))


def fill(rooms: Mapping[str, Room], lane: Lane, count: int) -> None:
    """Subtract ``count`` starting jobs from the free capacity (``rooms``) of their limit keys."""
    for key in _keys(lane):
        if key in rooms:
            rooms[key].free -= count
            rooms[key].taken += count
