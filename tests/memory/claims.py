"""Claim: which due jobs may start, in which order, and when to look again."""

from __future__ import annotations

from collections import Counter, deque
from dataclasses import dataclass, field
from itertools import groupby, islice
from typing import TYPE_CHECKING

from backwave_django.core.contract import ClaimAnswer
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.limits.keys import is_joined, keys_of, own_keys
from backwave_django.core.limits.rates import Rate
from backwave_django.core.limits.reservations import Room, Waiter, may_reserve, plan_reservations
from backwave_django.core.limits.windows import stored_window
from tests.memory.rows import LeaseRow

if TYPE_CHECKING:
    from datetime import datetime
    from uuid import UUID

    from backwave_django.core.contract import ClaimRequest
    from backwave_django.core.limits.keys import Cap, Declared
    from tests.memory.rows import JobRow
    from tests.memory.tables import Tables


@dataclass(slots=True)
class _Room:
    """How many more jobs may start under each limited key."""

    tables: Tables
    declared: Declared
    now: datetime
    running: Counter[str]
    caps: dict[str, Cap] = field(default_factory=dict)
    started: set[str | None] = field(default_factory=set)

    def admits(self, job: JobRow) -> bool:
        keys = keys_of(job.new.queue, job.new.limit_key)
        return all(self._room(key).free_for(job.new.limit_key, -job.new.priority) for key in keys)

    def take(self, job: JobRow) -> bool:
        if not self.admits(job):
            return False
        keys = keys_of(job.new.queue, job.new.limit_key)
        self.running.update(keys)
        for key in keys:
            self._spend(key)
            found = self.tables.reservations.get(key)
            if found and found.waiter.limit_key == job.new.limit_key and found.until > self.now:
                del self.tables.reservations[key]
                self.tables.turns[found.waiter.limit_key] = self.now
        self.started.add(job.new.limit_key)
        return True

    def reserve(self, line: list[JobRow], request: ClaimRequest) -> None:
        """Let the jobs that limits have stopped reserve places."""
        first = {_lane(job): job for job in reversed(line) if job.new.limit_key not in self.started}
        stopped = [job for job in first.values() if not self.admits(job)]
        keys = {key for job in stopped for key in keys_of(job.new.queue, job.new.limit_key)}
        rooms, turns = {key: self._room(key) for key in keys}, self.tables.turns
        waiters = [
            Waiter(-new.priority, max(due_at, turns.get(key, due_at)), key, new.queue, new.share)
            for new, due_at in ((job.new, job.due_at) for job in stopped)
            if (key := new.limit_key) and may_reserve(key, rooms)
        ]
        changes = plan_reservations(waiters, rooms, lasts=request.lease_duration, now=self.now)
        merged = self.tables.reservations | changes
        self.tables.reservations = {key: each for key, each in merged.items() if each}

    def _room(self, key: str) -> Room:
        tables, now = self.tables, self.now
        room = Room(self._cap(key), tables.buckets.get(key))
        room.held_until = tables.holds[key] if tables.holds.get(key, now) > now else None
        found = tables.reservations.get(key)
        if found and found.until > now:
            priority, _since, stored, queue, share = found.waiter
            due = (job for job in tables.by_state[JobState.SCHEDULED].values() if job.due_at <= now)
            room.reservation = (
                found if (queue, -priority, share, stored) in map(_lane, due) else None
            )
        leased = (lease.limit_key or "" for lease in tables.leases.values())
        room.is_contested = any(is_joined(each) and key in own_keys(each) for each in leased)
        room.measure(self.running[key], now=now)
        return room

    def next_token(self, *keys: str) -> datetime:
        """Return when the rates and holds of these keys let another job start."""
        return max(self._room(key).opens_at(now=self.now) for key in keys)

    def _cap(self, key: str) -> Cap:
        if key not in self.caps:
            self.caps[key] = self.tables.cap_of(key, self.declared)
        return self.caps[key]

    def _spend(self, key: str) -> None:
        """Take a token from the bucket of a key."""
        rate = self._cap(key).rate
        if isinstance(rate, Rate):
            full_at = self.tables.buckets.get(key)
            self.tables.buckets[key] = rate.taken(full_at, 1, now=self.now)


def claim(tables: Tables, request: ClaimRequest, *, now: datetime) -> ClaimAnswer:
    """Lease due jobs; see the contract."""
    served = _served(tables, request, now=now)
    running = Counter(
        key for lease in tables.leases.values() for key in keys_of(lease.queue, lease.limit_key)
    )
    room = _Room(tables, request.declared, now, running)
    jobs: list[LeasedJob] = []
    key, share = request.key_cursor, request.share_cursor
    due = [
        job
        for job in _due(tables, served, key, now=now)
        if not _is_left(tables, request, job, now=now)
    ]
    for level, neighbours in groupby(due, key=lambda job: (job.new.queue, job.new.priority)):
        line, left = list(neighbours), request.limit - len(jobs)
        if left > 0 and not any(map(room.admits, line)):
            room.reserve(line, request)
        if _has_shares(tables, *level, now=now):
            started = _in_turns(tables, line, room, left, request)
            share = started[-1].new.share if started else share
        else:
            started = list(islice(filter(room.take, line), left))
        if started:
            room.reserve(line, request)
        keys = (job.new.limit_key for job in reversed(started) if not job.new.share)
        key = next(filter(None, keys), key)
        jobs += [_lease(tables, job, request, now=now) for job in started]
    return ClaimAnswer(
        jobs=tuple(jobs),
        short=len(jobs) < request.limit,
        next_due=_next_due(room, request, served),
        clock=tables.clock(),
        key_cursor=key,
        share_cursor=share,
    )


def _is_left(tables: Tables, request: ClaimRequest, job: JobRow, *, now: datetime) -> bool:
    """Tell whether the pump leaves the job's type to others for now."""
    job_type = (request.pump_id, job.new.wire_name, job.new.payload_version)
    return tables.left.get(job_type, now) > now


def _served(tables: Tables, request: ClaimRequest, *, now: datetime) -> dict[str, int]:
    """Return the queues that may be claimed from, each with its place in the order."""
    places: dict[str, int] = {}
    for name in request.queues:
        opens_at = _opens_at(tables, request, name, now=now)
        if opens_at is None and not _is_paused(tables, name, now=now):
            places.setdefault(name, len(places))
    return places


def _is_paused(tables: Tables, queue: str, *, now: datetime) -> bool:
    row = tables.queues.get(queue)
    return row is not None and row.is_paused(now=now)


def _opens_at(
    tables: Tables, request: ClaimRequest, queue: str, *, now: datetime
) -> datetime | None:
    """Return when a queue opens that is outside its window; an operator's goes first."""
    row = tables.queues.get(queue)
    own = None if row is None else row.window
    text = own or request.declared.windows.get(queue)
    return None if text is None else stored_window(text).opens_at(now)


def _due(tables: Tables, served: dict[str, int], cursor: str, *, now: datetime) -> list[JobRow]:
    due = [
        job
        for job in tables.free_jobs(JobState.SCHEDULED)
        if job.new.queue in served
        and job.due_at <= now
        and (job.deadline is None or job.deadline > now)
    ]

    def place(job: JobRow) -> tuple[int, int, bool, bool, str, datetime, UUID]:
        key = job.new.limit_key
        rotated = ((key or "") <= cursor, key or "")
        queue = served[job.new.queue]
        return (queue, -job.new.priority, key is not None, *rotated, job.due_at, job.id)

    return sorted(due, key=place)


def _has_shares(tables: Tables, queue: str, priority: int, *, now: datetime) -> bool:
    return any(
        job.new.share
        and job.due_at <= now
        and (job.new.queue, job.new.priority) == (queue, priority)
        for job in tables.by_state[JobState.SCHEDULED].values()
    )


def _in_turns(
    tables: Tables, line: list[JobRow], room: _Room, limit: int, request: ClaimRequest
) -> list[JobRow]:
    """Start one job of each share in turn, from the share after the last one on."""
    lanes: dict[tuple[str, int, str, str | None], datetime] = {}
    for job in tables.by_state[JobState.SCHEDULED].values():
        lane = _lane(job)
        lanes[lane] = min(lanes.get(lane, job.due_at), job.due_at)
    shares: dict[str, list[JobRow]] = {}
    for job in line:
        shares.setdefault(job.new.share, []).append(job)
    for share in filter(None, shares):  # the limit key whose first job is due longest goes first
        shares[share].sort(
            key=lambda job: (lanes[_lane(job)], job.new.limit_key, job.due_at, job.id)
        )
    order = _order_of_turns(tables, [job for job in line if room.admits(job)], request)
    turns = deque(filter(room.take, shares[share]) for share in order)
    started: list[JobRow] = []
    while turns and len(started) < limit:
        turn = turns.popleft()
        for job in islice(turn, 1):
            started.append(job)
            turns.append(turn)
            tables.last_shares[request.pump_id, *_lane(job)[:2]] = job.new.share
            for key in own_keys(job.new.limit_key):
                tables.last_shares[request.pump_id, key] = job.new.share
    return started


def _order_of_turns(tables: Tables, line: list[JobRow], request: ClaimRequest) -> list[str]:
    """Order the shares. Those that compete for a limit key take turns among themselves too."""
    if not line:
        return []

    def after(last: str, shares: set[str]) -> list[str]:
        return sorted(shares, key=lambda share: (share <= last, share))

    last = tables.last_shares.get((request.pump_id, *_lane(line[0])[:2]), request.share_cursor)
    order = after(last, {job.new.share for job in line})
    for key in sorted({key for job in line for key in own_keys(job.new.limit_key)}):
        if (request.pump_id, key) in tables.last_shares:
            rivals = {job.new.share for job in line if key in own_keys(job.new.limit_key)}
            turns = iter(after(tables.last_shares[request.pump_id, key], rivals))
            order = [next(turns) if share in rivals else share for share in order]
    return order


def _lane(job: JobRow) -> tuple[str, int, str, str | None]:
    return job.new.queue, job.new.priority, job.new.share, job.new.limit_key


def _lease(tables: Tables, job: JobRow, request: ClaimRequest, *, now: datetime) -> LeasedJob:
    new = job.new
    policy = request.retries.of(
        new.wire_name, own_retry=new.own_retry, own_attempts=new.own_attempts
    )
    tables.move(job, JobState.LEASED, at=now)
    job.run += 1
    job.max_attempts = policy.max_attempts
    job.at_most_once = new.wire_name in request.retries.at_most_once
    lease = LeaseRow(
        id=tables.ids(),
        job_id=job.id,
        queue=new.queue,
        limit_key=new.limit_key,
        pump_id=request.pump_id,
        run=job.run,
        acquired_at=now,
        expires_at=now + request.lease_duration,
        retry=policy.encode(),
    )
    tables.add_lease(lease)
    return _leased_job(job, lease)


def _leased_job(job: JobRow, lease: LeaseRow) -> LeasedJob:
    return LeasedJob(
        lease_id=lease.id,
        job_id=job.id,
        wire_name=job.new.wire_name,
        queue=job.new.queue,
        run=job.run,
        spent=job.spent,
        payload=job.new.payload,
        payload_version=job.new.payload_version,
        tags=job.tags,
        due_at=job.due_at,
        deadline=job.deadline,
        limit_key=job.new.limit_key,
        unroutable_since=job.unroutable_since,
        schedule=job.new.schedule,
        scheduled_for=job.new.scheduled_for,
        workflow=job.new.workflow,
        trace=job.new.trace,
        retry=lease.retry,
        created_at=job.created_at,
        own_timeout_seconds=job.new.own_timeout_seconds,
        expires_at=lease.expires_at,
        priority=-job.new.priority,
        lost=job.lost,
        crashed=job.crashed,
        at_most_once=job.at_most_once,
    )


def _next_due(room: _Room, request: ClaimRequest, served: dict[str, int]) -> datetime | None:
    """Return when a poll may find something. What is due and still there was withheld."""
    tables, now = room.tables, room.now
    lanes: dict[tuple[str, int, str | None], datetime] = {}
    closed: set[str] = set()
    for job in tables.by_state[JobState.SCHEDULED].values():
        queue, key = job.new.queue, job.new.limit_key
        if queue in served:
            lane = (queue, job.new.priority, key)
            lanes[lane] = min(lanes.get(lane, job.due_at), job.due_at)
        elif queue in request.queues:
            closed.add(queue)
    instants = [
        due_at if due_at > now else room.next_token(*keys_of(queue, key))
        for (queue, _, key), due_at in lanes.items()
    ]
    # A closed queue that holds anything is looked at when it opens.
    for queue in closed:
        opens_at = _opens_at(tables, request, queue, now=now)
        if opens_at is not None and not _is_paused(tables, queue, now=now):
            instants.append(opens_at)
    return min(instants, default=None)
