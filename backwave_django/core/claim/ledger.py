"""One claim's account of the limit keys that it deals with.

A claim may measure keys without locks, which is enough to skip the full ones. It then locks the
keys of the jobs that it wants, and measures those: only that count permits a start.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime, timedelta
from functools import partial
from itertools import islice
from typing import Final

from backwave_django.core.bounds import MAX_CAP
from backwave_django.core.claim.tables import ClaimTables
from backwave_django.core.limits.capacity import Capacity, Waiter
from backwave_django.core.limits.keys import UNLIMITED, own_keys
from backwave_django.core.limits.rates import is_strict
from backwave_django.core.limits.reservations import plan_reservations
from backwave_django.core.limits.subqueues import QueueAndKey, Subqueue

_KEYS_PER_STATEMENT: Final = 500


class Ledger:
    """The capacities that one claim has measured, by key. ``busy`` keys were locked by others."""

    def __init__(self, tables: ClaimTables, *, now: datetime) -> None:
        self._tables = tables
        self._now = now
        self.capacities: dict[str, Capacity] = {}
        self.busy: set[str] = set()
        self._subqueues: dict[str, Subqueue] = {}
        self._locked: set[str] = set()
        self._wait_for: str | None = None

    def measure(self, keys: Mapping[str, Subqueue]) -> None:
        """Measure the keys that this claim has not measured yet. See ``ClaimTables.measure``."""
        missing = {key: subqueue for key, subqueue in keys.items() if key not in self.capacities}
        self._subqueues |= missing
        self._read(missing)

    def _read(self, keys: Iterable[str]) -> None:
        rest = iter(keys)
        while some := {key: self._subqueues[key] for key in islice(rest, _KEYS_PER_STATEMENT)}:
            measured = self._tables.measure(some)
            needs_clock = any(capacity.needs_clock() for capacity in measured.values())
            clock = self._clock() if needs_clock else self._now
            for capacity in measured.values():
                capacity.evaluate(clock=clock)
            self.capacities |= measured

    def _clock(self) -> datetime:
        """Return the present, which is after ``now`` if this claim was slow or had to wait."""
        return max(self._now, self._tables.clock())

    def free_for(self, subqueue: Subqueue, keys: Iterable[str]) -> int:
        """Return how many jobs of ``subqueue`` may start under the measured ``keys``."""
        return min((self.capacities[key].free_for(subqueue) for key in keys), default=MAX_CAP)

    def full_keys(self, subqueue: Subqueue, keys: Iterable[str]) -> dict[str, Capacity]:
        """Return those of ``keys`` that are known to have no capacity for ``subqueue``."""
        known = self.capacities
        return {k: known[k] for k in keys if k in known and not known[k].free_for(subqueue)}

    @contextmanager
    def locking(self) -> Iterator[None]:
        """Allow locks in the block, and store the changed buckets at its end."""
        with self._tables.lock_scope():
            yield
            unsaved = [key for key, capacity in self.capacities.items() if capacity.is_unsaved]
            self._lock(unsaved)
            changed = {key: self.capacities[key] for key in unsaved if key in self._locked}
            self._tables.save_buckets(
                {key: each.bucket for key, each in changed.items() if each.bucket}
            )
            for key in unsaved:
                self.capacities[key].is_unsaved = False
        self._locked.clear()

    def lock(self, starts: Sequence[tuple[Subqueue, Sequence[str]]]) -> None:
        """Lock and count the keys of these starts, unless they are known to have no limit.

        Keys that other claims hold count as full. If all starts need one key, it is worth a wait.
        """
        needed: Counter[str] = Counter()
        for subqueue, keys in starts:
            for key in keys:
                if key not in self.capacities or self.capacities[key].cap != UNLIMITED:
                    needed[key] += 1
                    self._subqueues.setdefault(key, subqueue)
        common = next((key for key, count in needed.items() if count == len(starts)), None)
        wait_for = self._wait_for if self._wait_for in needed else common
        busy = self._lock(needed, wait_for=wait_for)
        self._read(key for key in busy if key not in self.capacities)
        for key in busy:
            self.busy.add(key)
            self.capacities[key].free = 0

    def _lock(self, keys: Iterable[str], *, wait_for: str | None = None) -> list[str]:
        """Lock and recount ``keys``. Return those that other claims hold."""
        wanted = sorted(set(keys) - self._locked)
        won = self._tables.lock(wanted, wait_for=wait_for) if wanted else set()
        self._locked |= won
        self._read(key for key in wanted if key in won)
        return [key for key in wanted if key not in won]

    def retry_busy_keys(self) -> None:
        """Forget that keys were busy, and wait for one of them at the next lock."""
        self._wait_for = min(self.busy)
        for key in self.busy:
            del self.capacities[key]
        self.busy.clear()

    def charge(self, starts: Iterable[tuple[Subqueue, Sequence[str]]]) -> None:
        """Count one start under each key of each pair, and end the reservations that were used."""
        counts: Counter[tuple[str, str]] = Counter()
        ended: dict[str, None] = {}
        used: set[QueueAndKey] = set()
        for subqueue, keys in starts:
            for key in self._locked.intersection(keys):
                counts[key, subqueue.queue] += 1
                reservation = self.capacities[key].reservation
                if reservation and reservation.is_for(subqueue):
                    ended[key] = self.capacities[key].reservation = None
                    used |= {(subqueue.queue, key), (subqueue.queue, subqueue.key or "")}
        strict = {key for key, _queue in counts if is_strict(self.capacities[key].cap.rate)}
        clock = self._clock() if strict else self._now
        for (key, queue), count in counts.items():
            self.capacities[key].charge(
                count, queue=queue, at=clock if key in strict else self._now
            )
        if used:
            self._tables.save_reservations(ended)
            self._tables.note_reserved_starts(used)

    def reserve(self, firsts: Mapping[Subqueue, datetime], *, next_claim_within: timedelta) -> bool:
        """Reserve slots for blocked subqueues, whose oldest jobs have been due since these times.

        Return whether a slot has changed hands; a renewal does not count. All keys of the subqueues
        must be measured.
        """
        waiters = [Waiter(subqueue, due_at) for subqueue, due_at in firsts.items()]
        keys = {key for subqueue in firsts for key in own_keys(subqueue.key)}
        rivals = [each.waiter for key in keys if (each := self.capacities[key].reservation)]
        used = self._tables.last_reserved_starts(
            {
                (subqueue.queue, key)
                for subqueue, _since in (*waiters, *rivals)
                for key in (subqueue.key or "", *own_keys(subqueue.key))
            }
        )
        plan = partial(
            plan_reservations,
            waiters,
            self.capacities,
            used,
            next_claim_within=next_claim_within,
            now=self._now,
        )
        self._lock(plan())
        # Another claim may have changed a reservation before this one had the lock.
        planned = plan()
        changes = {key: reservation for key, reservation in planned.items() if key in self._locked}
        self._tables.save_reservations(changes)
        has_changed = False
        for key, new in changes.items():
            old = self.capacities[key].reservation
            has_changed |= not (old and new and old.is_for(new.waiter.subqueue))
            self.capacities[key].reservation = new
        return has_changed
