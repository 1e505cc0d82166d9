"""The capacity of a limit key: how many more of its jobs may start, and when."""

from datetime import datetime
from typing import NamedTuple

from msgspec import Struct, field

from backwave_django.core.bounds import MAX_CONCURRENCY_LIMIT, STARVING_AFTER
from backwave_django.core.limits import buckets
from backwave_django.core.limits.buckets import RateBucket
from backwave_django.core.limits.holds import Outage
from backwave_django.core.limits.keys import LimitSpec
from backwave_django.core.limits.rates import Rate, parse_stored_rate
from backwave_django.core.limits.subqueues import Subqueue


class BlockedSubqueue(NamedTuple):
    """A subqueue whose jobs a limit has blocked ``since`` then."""

    subqueue: Subqueue
    since: datetime

    def is_starving(self, *, now: datetime) -> bool:
        """Return whether these jobs have waited so long that other queues' priorities yield."""
        return self.since <= now - STARVING_AFTER


class Reservation(NamedTuple):
    """The next free slot under a limit key, which is kept for ``waiter`` until ``until``."""

    waiter: BlockedSubqueue
    until: datetime

    def is_for(self, subqueue: Subqueue) -> bool:
        """Return whether the jobs of ``subqueue`` may use this reservation."""
        owner = self.waiter.subqueue
        return (owner.queue, owner.key) == (subqueue.queue, subqueue.key)

    def yields_to(self, subqueue: Subqueue, *, now: datetime) -> bool:
        """Return whether the higher priority of ``subqueue`` lets it take the reserved slot."""
        owner = self.waiter.subqueue
        # Stored priorities are negated. Against another queue, a starving owner keeps its slot.
        return subqueue.priority < owner.priority and (
            subqueue.queue == owner.queue or not self.waiter.is_starving(now=now)
        )


class Capacity(Struct):
    """The limit of one key and its use, as a claim has measured them at ``now``.

    ``queues`` are the queues of the key's running jobs. ``is_unsaved`` means that ``bucket``
    differs from the stored one. Call ``evaluate`` once the fields are set.
    """

    limit: LimitSpec
    now: datetime
    #: If ``limit`` overrides strict rates, the one with the longest period.
    overridden: Rate | None = None
    #: Whether an operator has set the rate, rather than the code.
    is_rate_by_operator: bool = False
    running: int = 0
    #: Under a kept limit, a job keeps its slot until it has finished. For the key that counts those
    #: slots, ``running`` is the number of such jobs, and this is how many of them have no lease.
    sleeping: int = 0
    queues: set[str] = field(default_factory=set)
    bucket: RateBucket | None = None
    held_until: datetime | None = None
    #: Set while the key is on hold because its vendor is down, and for a minute afterwards.
    outage: Outage | None = None
    reservation: Reservation | None = None
    #: How many more jobs may start, including one in a reserved slot.
    free: int = 0
    is_unsaved: bool = False

    @property
    def max_running(self) -> int | None:
        """How many jobs may run at the same time. An outage lowers that to 1."""
        number = self.limit.number
        if self.outage is None or number == 0:
            return number
        return 1

    @property
    def is_full_of_sleepers(self) -> bool:
        """Whether no slot would become free even if all running jobs ended."""
        return self.sleeping > 0 and self.sleeping >= (self.limit.number or MAX_CONCURRENCY_LIMIT)

    def needs_clock(self) -> bool:
        """Return whether ``evaluate`` will give the bucket a new time, and so needs a fresh clock.

        That happens if the stored times are too far ahead, as after the clock was set back.
        Otherwise ``now`` will do, and the claim need not ask the database for the time.
        """
        rate = self.limit.rate
        # The second result says whether the bucket had to be given a new time.
        return isinstance(rate, Rate) and self._adapt_bucket(rate, now=self.now)[1]

    def _adapt_bucket(self, rate: Rate, *, now: datetime) -> tuple[RateBucket | None, bool]:
        return buckets.adapt_bucket_to_rate(
            rate, self.bucket, now=now, by_operator=self.is_rate_by_operator
        )

    def find_rate_with_forgotten_starts(self) -> Rate | None:
        """Return the rate of other pumps if this pump's rate would erase some of their starts.

        Suppose that the bucket has counted 80 starts under another pump's "100 per hour", and this
        pump declares "10 per hour". Its bucket counts at most 10, so once that is stored, the other
        pump could use 70 starts again. The claim warns of that. Call this before ``evaluate``,
        which converts the bucket to this pump's rate.
        """
        rate = self.limit.rate
        bucket = self.bucket
        if not bucket or not isinstance(rate, Rate) or rate.strict or self.is_rate_by_operator:
            return None
        stored = None if bucket.rate == str(rate) else parse_stored_rate(bucket.rate)
        if not isinstance(stored, Rate):
            return None
        used = stored.number - buckets.allowed_starts(stored, bucket, now=self.now)
        return stored if used > rate.number else None

    def evaluate(self, *, clock: datetime) -> None:
        """Work out ``free`` from the running jobs, the rate and any hold.

        ``clock`` is the present, which is after ``now`` if the claim was slow. It is used only to
        convert the bucket; see ``needs_clock``.
        """
        number = self.max_running
        rate = self.limit.rate
        if isinstance(rate, Rate):
            bucket, self.is_unsaved = self._adapt_bucket(rate, now=clock)
            if bucket is None and clock > self.now:
                # It is full at present, but this claim's starts are charged at ``now``. If they
                # found it full, they would use tokens again that earlier starts have taken.
                bucket, _ = self._adapt_bucket(rate, now=self.now)
            self.bucket = bucket
        slots = MAX_CONCURRENCY_LIMIT if number is None else max(0, number - self.running)
        if rate is not None:
            slots = min(slots, buckets.allowed_starts(rate, self.bucket, now=self.now))
        self.free = 0 if self.held_until else slots

    def free_slots_for(self, subqueue: Subqueue) -> int:
        """Return how many jobs of ``subqueue`` may start, less a slot reserved for others."""
        reservation = self.reservation
        if (
            not reservation
            or reservation.is_for(subqueue)
            or reservation.yields_to(subqueue, now=self.now)
        ):
            return self.free
        return max(0, self.free - 1)

    def is_used_by_other_queue(self, queue: str) -> bool:
        """Return whether another queue has this key's running jobs, last start or next slot."""
        last_start_queue = self.bucket and self.bucket.queue
        reserved_queue = self.reservation and self.reservation.waiter.subqueue.queue
        return not {last_start_queue, reserved_queue, *self.queues} <= {None, queue}

    def next_start_under_rate(self) -> datetime:
        """Return when the rate allows the next start, at the earliest ``now``."""
        rate = self.limit.rate
        now = self.now
        return now if rate is None else buckets.next_allowed_start(rate, self.bucket, now=now)

    def opens_at(self) -> datetime:
        """Return when the rate and any hold allow the next start, at the earliest ``now``."""
        return max(self.next_start_under_rate(), self.held_until or self.now)

    def charge(self, count: int, *, queue: str) -> None:
        """Count the starts of ``count`` jobs of ``queue``."""
        self.free -= count
        self.queues.add(queue)
        if isinstance(self.limit.rate, Rate):
            self.bucket = buckets.consume_tokens(
                self.limit.rate,
                self.bucket,
                count,
                queue=queue,
                now=self.now,
                overridden=self.overridden,
            )
            self.is_unsaved = True
