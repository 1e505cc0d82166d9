"""Reservations, which keep jobs with several limit keys from starving.

Such a job needs room under all its keys at the same moment, and other jobs may take each place as
soon as it is free. So the job reserves the next place of a key that stops it. It reserves one key
after the other, the narrowest first, so that few places stand idle. A key has one reservation.

The job that has waited longer takes a reservation over, so two jobs never wait for each other. When
a job uses a reservation, all jobs with its keys begin to wait again. So a backlog cannot take every
place. Reservations only change the order of starts: no limit depends on them.
"""

from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta
from typing import Final, NamedTuple

from msgspec import Struct

from backwave_django.core.bounds import MAX_CAP, RESERVE_AFTER
from backwave_django.core.limits.keys import Cap, is_joined, keys_of, own_keys
from backwave_django.core.limits.rates import Rate

#: A job that cannot start within this time keeps no place idle.
_LONG: Final = timedelta(seconds=1)


class Waiter(NamedTuple):
    """The due jobs of one stored limit key that a limit blocks. The most urgent sort first.

    ``priority`` is as stored, low first.
    """

    priority: int
    since: datetime
    limit_key: str
    queue: str
    share: str


class Reservation(NamedTuple):
    """The next free place under a limit key, which is kept for ``waiter`` until ``until``."""

    waiter: Waiter
    until: datetime


class Room(Struct):
    """The capacity of one limit key in a claim: ``free`` jobs may still start, ``taken`` have.

    ``is_contested`` means that a job with several keys is running under it.
    """

    cap: Cap
    full_at: datetime | None = None
    held_until: datetime | None = None
    reservation: Reservation | None = None
    is_contested: bool = False
    free: int = 0
    taken: int = 0

    def measure(self, running: int, *, now: datetime) -> None:
        """Compute how many more jobs may start, given those ``running``, the rate and any hold."""
        number, rate = self.cap
        places = MAX_CAP if number is None else max(0, number - running)
        tokens = MAX_CAP if rate is None else rate.tokens(self.full_at, now=now)
        self.free = 0 if self.held_until else min(places, tokens)

    def free_for(self, limit_key: str | None, priority: int) -> int:
        """Return how many jobs with ``limit_key`` may start, less a start reserved for others."""
        other = self.reservation and self.reservation.waiter
        if other and other.limit_key != limit_key and other.priority <= priority:
            return max(0, self.free - 1)
        return self.free

    def is_reserved_for(self, limit_key: str | None) -> bool:
        """Return whether this key's next start is reserved for the jobs with ``limit_key``."""
        return self.reservation is not None and self.reservation.waiter.limit_key == limit_key

    def opens_at(self, *, now: datetime) -> datetime:
        """Return when this key's rate limit and any hold on it let the next job start."""
        rate, full_at = self.cap.rate, self.full_at
        if self.taken and isinstance(rate, Rate):
            full_at = rate.taken(full_at, self.taken, now=now)
        token_at = now if rate is None else rate.next_token(full_at, now=now)
        return max(token_at, self.held_until or now)


def may_reserve(limit_key: str | None, rooms: Mapping[str, Room]) -> bool:
    """Return whether jobs with ``limit_key`` have several keys, or compete with such jobs."""
    return limit_key is not None and any(
        is_joined(limit_key) or rooms[key].is_contested or rooms[key].reservation
        for key in own_keys(limit_key)
    )


def plan_reservations(
    waiters: Iterable[Waiter], rooms: Mapping[str, Room], *, lasts: timedelta, now: datetime
) -> dict[str, Reservation | None]:
    """Return, by limit key, the next starts to reserve for blocked jobs. ``None`` ends one."""
    changes: dict[str, Reservation | None] = {}
    for waiter in sorted(waiters):
        wanted, start_at = _wanted(waiter, rooms, now=now)
        for key in own_keys(waiter.limit_key):
            there = changes.get(key, rooms[key].reservation)
            is_own = there is not None and there.waiter.limit_key == waiter.limit_key
            if key not in wanted:
                if is_own:
                    changes[key] = None
            elif there is None or (
                there.until < start_at + lasts / 2 if is_own else waiter < there.waiter
            ):
                changes[key] = Reservation(waiter, start_at + lasts)
    return changes


def _wanted(
    waiter: Waiter, rooms: Mapping[str, Room], *, now: datetime
) -> tuple[set[str], datetime]:
    """Return the limit keys that blocked jobs should reserve, and when the jobs could start."""
    keys = own_keys(waiter.limit_key)
    every = [rooms[key] for key in keys_of(waiter.queue, waiter.limit_key) if key in rooms]
    start_at = max(room.opens_at(now=now) for room in every)
    if any(room.held_until or room.cap.number == 0 for room in every):
        return set(), start_at
    mine = {key for key in keys if rooms[key].is_reserved_for(waiter.limit_key)}
    full = {key for key in keys if not rooms[key].free_for(waiter.limit_key, waiter.priority)}
    if start_at > now + _LONG:
        # Only slow rates stay reserved, because the job would otherwise never get two of them.
        rates = {key: rooms[key].cap.rate for key in mine | full}
        slow = {k for k, rate in rates.items() if isinstance(rate, Rate) and rate.interval > _LONG}
        mine, full = mine & slow, full & slow
    if full and not full & mine and (mine or waiter.since <= now - RESERVE_AFTER):
        mine.add(min(full, key=lambda key: (rooms[key].cap.number or MAX_CAP, key)))
    return mine, start_at
