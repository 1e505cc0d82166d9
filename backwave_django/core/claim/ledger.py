"""One claim's account of the limit keys that it deals with.

A claim may measure keys without locks, which is enough to skip the full ones. It then locks the
keys of the jobs that it wants, and measures those: only that count permits a start.

To *measure* a key is to read its limit and its use, which together give its ``Capacity``.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime, timedelta
from functools import partial
from itertools import islice
from typing import Final

from backwave_django.core.bounds import MAX_CONCURRENCY_LIMIT
from backwave_django.core.claim.tables import ClaimTables
from backwave_django.core.limits.capacity import BlockedSubqueue, Capacity
from backwave_django.core.limits.kept import keys_needed_to_start
from backwave_django.core.limits.keys import UNLIMITED
from backwave_django.core.limits.rates import Rate
from backwave_django.core.limits.refunds import Charge
from backwave_django.core.limits.reservations import plan_reservations
from backwave_django.core.limits.subqueues import QueueAndKey, Subqueue

_KEYS_PER_STATEMENT: Final = 500


class CapacityLedger:
    """The capacities that one claim has measured, by limit key.

    ``busy`` has the keys that other claims had locked.
    """

    def __init__(self, tables: ClaimTables, *, now: datetime) -> None:
        self._tables = tables
        self._now = now
        self.capacities: dict[str, Capacity] = {}
        self.busy: set[str] = set()
        #: What a start has cost under each key with a rate, so that it can be refunded later.
        self.charges: dict[str, Charge] = {}
        self._locked_keys: set[str] = set()
        #: Set by ``retry_busy_keys``.
        self._key_to_wait_for: str | None = None

    def load_capacities(self, keys: Iterable[str]) -> None:
        """Measure the keys that are new to this claim."""
        self._read_capacities([key for key in dict.fromkeys(keys) if key not in self.capacities])

    def _read_capacities(self, keys: Iterable[str]) -> None:
        """Measure ``keys``, replacing any earlier measurements."""
        remaining = iter(keys)
        while batch := list(islice(remaining, _KEYS_PER_STATEMENT)):
            measured = self._tables.load_capacities(batch)
            needs_clock = any(capacity.needs_clock() for capacity in measured.values())
            # The present is after ``now`` if this claim was slow or had to wait.
            clock = max(self._now, self._tables.clock()) if needs_clock else self._now
            for capacity in measured.values():
                capacity.evaluate(clock=clock)
            self.capacities |= measured

    def forget_slot_keys(self, keys: Iterable[str]) -> None:
        """Have these keys of kept limits measured again, because slots may have been freed."""
        for key in keys:
            if key not in self.busy:  # A busy key must go on counting as full.
                self.capacities.pop(key, None)

    def free_slots_for(self, subqueue: Subqueue, keys: Iterable[str]) -> int:
        """Return how many jobs of ``subqueue`` may start under the measured ``keys``."""
        return min(
            (self.capacities[key].free_slots_for(subqueue) for key in keys),
            default=MAX_CONCURRENCY_LIMIT,
        )

    def full_keys(self, subqueue: Subqueue, keys: Iterable[str]) -> dict[str, Capacity]:
        """Return those of ``keys`` that are known to have no capacity for ``subqueue``."""
        capacities = self.capacities
        return {
            key: capacities[key]
            for key in keys
            if key in capacities and not capacities[key].free_slots_for(subqueue)
        }

    @contextmanager
    def locking(self) -> Iterator[None]:
        """Allow locks in the block, and store the changed buckets at its end.

        A start changes a bucket, but so can measuring it, as after the clock was set back. Such a
        key may not be locked yet. If another claim has that lock, this claim's change is dropped.
        """
        with self._tables.lock_scope():
            yield
            unsaved = [key for key, capacity in self.capacities.items() if capacity.is_unsaved]
            self._lock_keys_returning_busy(unsaved)
            changed = {
                key: bucket
                for key in unsaved
                if key in self._locked_keys and (bucket := self.capacities[key].bucket)
            }
            self._tables.save_buckets(changed)
            for key in unsaved:
                self.capacities[key].is_unsaved = False
        self._locked_keys.clear()

    def lock(self, starts: Sequence[Sequence[str]]) -> None:
        """Lock and count the keys of each start, unless they are known to have no limit.

        ``starts`` has the keys of each job that the claim wants to start. A key that another claim
        has locked counts as full. But if all the jobs need that key, the claim may wait briefly.
        """
        starts_by_key: Counter[str] = Counter()
        for keys in starts:
            for key in keys:
                capacity = self.capacities.get(key)
                if capacity is None or capacity.limit != UNLIMITED or capacity.outage:
                    starts_by_key[key] += 1
        shared_key = next(
            (key for key, count in starts_by_key.items() if count == len(starts)), None
        )
        # If several keys could be waited for, the one from ``retry_busy_keys`` takes precedence.
        wait_for = self._key_to_wait_for if self._key_to_wait_for in starts_by_key else shared_key
        busy_keys = self._lock_keys_returning_busy(starts_by_key, wait_for=wait_for)
        self._read_capacities(key for key in busy_keys if key not in self.capacities)
        for key in busy_keys:
            self.busy.add(key)
            self.capacities[key].free = 0

    def _lock_keys_returning_busy(
        self, keys: Iterable[str], *, wait_for: str | None = None
    ) -> list[str]:
        """Lock and recount ``keys``. Return those that other claims hold."""
        to_lock = sorted(set(keys) - self._locked_keys)
        acquired = self._tables.lock(to_lock, wait_for=wait_for) if to_lock else set()
        self._locked_keys |= acquired
        self._read_capacities(key for key in to_lock if key in acquired)
        return [key for key in to_lock if key not in acquired]

    def retry_busy_keys(self) -> None:
        """Forget that keys were busy, and wait for one of them at the next lock.

        This is for a second try after the claim has found no job. The claim that held a key may
        have counted before a slot was freed, and would then leave that slot unused.
        """
        self._key_to_wait_for = min(self.busy)
        for key in self.busy:
            del self.capacities[key]
        self.busy.clear()

    def charge(self, starts: Iterable[tuple[Subqueue, Sequence[str]]]) -> None:
        """Count one start under each key of each pair, and end the reservations that were used."""
        counts: Counter[tuple[str, str]] = Counter()
        ended_reservations: dict[str, None] = {}
        reserved_starts: set[QueueAndKey] = set()
        for subqueue, keys in starts:
            for key in self._locked_keys.intersection(keys):
                counts[key, subqueue.queue] += 1
                reservation = self.capacities[key].reservation
                if reservation and reservation.is_for(subqueue):
                    ended_reservations[key] = self.capacities[key].reservation = None
                    # The use is recorded both for this key and for the job's whole ``limit_key``,
                    # which may join several keys.
                    reserved_starts |= {(subqueue.queue, key), (subqueue.queue, subqueue.key or "")}
        for (key, queue), count in counts.items():
            capacity = self.capacities[key]
            capacity.charge(count, queue=queue)
            if isinstance(rate := capacity.limit.rate, Rate):
                self.charges[key] = Charge(key, rate, capacity.now)
        if reserved_starts:
            self._tables.save_reservations(ended_reservations)
            self._tables.record_reservation_use(reserved_starts)

    def try_reserve_slots(
        self, due_since: Mapping[Subqueue, datetime], *, next_claim_within: timedelta
    ) -> bool:
        """Reserve slots for blocked subqueues, whose oldest jobs have been due since these times.

        Return whether a slot has changed hands; a renewal does not count. All keys of the subqueues
        must be measured.
        """
        waiters = [BlockedSubqueue(subqueue, due_at) for subqueue, due_at in due_since.items()]
        keys = {key for subqueue in due_since for key in keys_needed_to_start(subqueue.key)}
        # The plan weighs the waiters against the subqueues that hold these keys' reservations now,
        # and needs to know when each of them last used a reservation.
        rivals = [existing.waiter for key in keys if (existing := self.capacities[key].reservation)]
        last_used = self._tables.read_reservation_use_times(
            {
                (subqueue.queue, key)
                for subqueue, _since in (*waiters, *rivals)
                for key in (subqueue.key or "", *keys_needed_to_start(subqueue.key))
            }
        )
        plan = partial(
            plan_reservations,
            waiters,
            self.capacities,
            last_used,
            next_claim_within=next_claim_within,
            now=self._now,
        )
        # The first plan only shows which keys have to be locked.
        self._lock_keys_returning_busy(plan())
        # Another claim may have changed a reservation before this one had the lock.
        planned = plan()
        changes = {
            key: reservation for key, reservation in planned.items() if key in self._locked_keys
        }
        self._tables.save_reservations(changes)
        has_changed = False
        for key, new in changes.items():
            old = self.capacities[key].reservation
            is_renewal = old and new and old.is_for(new.waiter.subqueue)
            has_changed |= not is_renewal
            self.capacities[key].reservation = new
        return has_changed
