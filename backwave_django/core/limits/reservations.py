"""Reservations, which keep jobs from starving under a limit key that others keep full.

A pump that frees a slot takes it again at once, so the jobs of other queues would never get one.
And a job with several keys needs a slot of each at the same moment, which may never come by itself.
Such jobs reserve the next slot of a key that blocks them. They reserve one key after the other, the
one with the lowest limit first, so that few slots stand idle. A key has one reservation.

A reservation belongs to a subqueue. Here, a blocked subqueue is called a *waiter*.

The jobs that have waited longer take a reservation over, so two jobs never wait for each other.
When a job uses a reservation, its subqueue begins to wait again, and against other queues so does
its whole queue. So a backlog cannot take every slot, however many subqueues it has.
Reservations only change the order of starts: no limit depends on them.
"""

from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta
from typing import Final

from backwave_django.core.bounds import MAX_CONCURRENCY_LIMIT, RESERVE_SLOT_AFTER
from backwave_django.core.limits.capacity import BlockedSubqueue, Capacity, Reservation
from backwave_django.core.limits.kept import keys_needed_to_start
from backwave_django.core.limits.keys import parse_slot_key, queue_key
from backwave_django.core.limits.rates import Rate
from backwave_django.core.limits.subqueues import QueueAndKey

#: A job that cannot start within this time keeps no slot idle.
_MAX_SLOT_IDLE_TIME: Final = timedelta(seconds=1)
#: A reservation ends after this long unless its pump renews it. So a slot does not stand idle for
#: a pump that has no free worker, or whose queue is closed.
_RESERVATION_TTL: Final = timedelta(seconds=3)
#: After this long, jobs keep a slot until their pump's next claim, even if that takes longer.
_EXTEND_RESERVATION_AFTER: Final = timedelta(minutes=1)


def plan_reservations(
    waiters: Iterable[BlockedSubqueue],
    capacities: Mapping[str, Capacity],
    last_used: Mapping[QueueAndKey, datetime],
    *,
    next_claim_within: timedelta,
    now: datetime,
) -> dict[str, Reservation | None]:
    """Return, by limit key, the next starts to reserve for blocked jobs. ``None`` ends one.

    ``last_used`` has the last start in a reserved slot, by queue and key. Such a key is either one
    limit key, or all those of a subqueue, joined into one string as its jobs store them.
    ``next_claim_within`` is how long the pump may take to claim again, and so to renew.
    """
    changes: dict[str, Reservation | None] = {}
    adjusted_waiters = [
        _reset_wait_time(blocked, _keys_that_reset_wait_time(blocked, capacities), last_used)
        for blocked in waiters
    ]
    for waiter in sorted(adjusted_waiters, key=lambda waiter: waiter.since):
        keys_to_reserve, start_at = _keys_to_reserve(waiter, capacities, now=now)
        ttl = _RESERVATION_TTL
        if waiter.since <= now - _EXTEND_RESERVATION_AFTER:
            ttl = max(next_claim_within, ttl)
        for key in keys_needed_to_start(waiter.subqueue.key):
            current = changes.get(key, capacities[key].reservation)
            # The key is not reserved for this waiter, which takes it if it outranks any rival.
            if current is None or not current.is_for(waiter.subqueue):
                rival = current and current.waiter
                # Against another queue, the rival has waited only since its own queue last used a
                # reservation of this key.
                if rival and rival.subqueue.queue != waiter.subqueue.queue:
                    rival = _reset_wait_time(rival, [key], last_used)
                if key in keys_to_reserve and (rival is None or _outranks(waiter, rival, now)):
                    changes[key] = Reservation(_inherit_wait_time(waiter, rival), start_at + ttl)
            elif key not in keys_to_reserve:
                # The waiter has a reservation that it no longer needs.
                changes[key] = None
            elif current.until <= start_at + ttl * 2 / 3:
                # A third of the reservation's time has passed, so it is renewed.
                reset_keys = _keys_that_reset_wait_time(waiter, capacities)
                reserver = _reset_wait_time(current.waiter, reset_keys, last_used)
                changes[key] = Reservation(_inherit_wait_time(waiter, reserver), start_at + ttl)
    return changes


def _inherit_wait_time(
    waiter: BlockedSubqueue, reserver: BlockedSubqueue | None
) -> BlockedSubqueue:
    """Return ``waiter`` with the wait time of the slot's ``reserver``, if both are in one queue.

    An urgent job takes the slot from an older one of its queue. If it then lost the slot to another
    queue, the older job would win it back, and the three would pass it around at each poll.
    """
    if reserver is None or reserver.subqueue.queue != waiter.subqueue.queue:
        return waiter
    return waiter._replace(since=min(waiter.since, reserver.since))


def _keys_that_reset_wait_time(
    waiter: BlockedSubqueue, capacities: Mapping[str, Capacity]
) -> list[str]:
    """Return the keys under which a reserved start in a waiter's queue restarts its wait.

    The waiter's own joined key always counts. A single key counts only if another queue uses it
    too, because only then does the waiter's whole queue have to take turns with others.
    """
    queue = waiter.subqueue.queue
    stored = waiter.subqueue.key or ""
    return [
        stored,
        *(
            key
            for key in keys_needed_to_start(stored)
            if capacities[key].is_used_by_other_queue(queue)
        ),
    ]


def _reset_wait_time(
    waiter: BlockedSubqueue, keys: Iterable[str], last_used: Mapping[QueueAndKey, datetime]
) -> BlockedSubqueue:
    """Move ``waiter.since`` up to its queue's last reserved start under any of ``keys``."""
    starts = (last_used.get((waiter.subqueue.queue, key), waiter.since) for key in keys)
    return waiter._replace(since=max((waiter.since, *starts)))


def _outranks(waiter: BlockedSubqueue, other: BlockedSubqueue, now: datetime) -> bool:
    """Return whether ``waiter`` takes a reservation over from ``other``."""
    subqueue = waiter.subqueue
    other_subqueue = other.subqueue
    is_starving = waiter.is_starving(now=now) or other.is_starving(now=now)
    # Priority decides within a queue, and between queues unless one side is starving. Otherwise,
    # the longer wait decides.
    if subqueue.priority != other_subqueue.priority and (
        subqueue.queue == other_subqueue.queue or not is_starving
    ):
        return subqueue.priority < other_subqueue.priority
    return (waiter.since, subqueue.key or "", subqueue.queue) < (
        other.since,
        other_subqueue.key or "",
        other_subqueue.queue,
    )


def _keys_to_reserve(
    waiter: BlockedSubqueue, capacities: Mapping[str, Capacity], *, now: datetime
) -> tuple[set[str], datetime]:
    """Return the limit keys that blocked jobs should reserve, and when the jobs could start.

    The keys are those that the jobs have ``reserved`` and should keep, and at most one more of
    those that are ``full``. The time follows from rates and holds alone, because nobody knows when
    a running job will end.
    """
    subqueue = waiter.subqueue
    keys = keys_needed_to_start(subqueue.key)
    limits = [capacities[key] for key in (queue_key(subqueue.queue), *keys) if key in capacities]
    start_at = max(capacity.opens_at() for capacity in limits)
    # No reservation would help jobs that are on hold, or under a limit of 0.
    if any(capacity.held_until or capacity.limit.number == 0 for capacity in limits):
        return set(), start_at
    reservations = {key: capacities[key].reservation for key in keys}
    reserved = {
        key
        for key, reservation in reservations.items()
        if reservation and reservation.is_for(subqueue)
    }
    full = {key for key in keys if not capacities[key].free_slots_for(subqueue)}
    if full_slot_keys := set(filter(parse_slot_key, full)):
        # A kept limit is full, and may stay so for days. Reserve no other key meanwhile, because
        # the jobs that keep its slots need those keys in order to finish.
        reserved &= full_slot_keys
        full = full_slot_keys
    if start_at > now + _MAX_SLOT_IDLE_TIME:
        # The jobs cannot start soon, so they keep no slot idle. But they still reserve slow rates,
        # or a job under two slow rates would never find a token in both at the same time.
        rates = {key: capacities[key].limit.rate for key in reserved | full}
        slow_keys = {
            rate_key
            for rate_key, rate in rates.items()
            if isinstance(rate, Rate) and rate.interval > _MAX_SLOT_IDLE_TIME
        }
        reserved = reserved & slow_keys
        full = full & slow_keys
    # Reserve one more key, the narrowest, once all reserved keys have a free slot. The first
    # reservation is only made after ``RESERVE_SLOT_AFTER``.
    if full and not full & reserved and (reserved or waiter.since <= now - RESERVE_SLOT_AFTER):
        reserved.add(
            min(full, key=lambda key: (capacities[key].limit.number or MAX_CONCURRENCY_LIMIT, key))
        )
    return reserved, start_at
