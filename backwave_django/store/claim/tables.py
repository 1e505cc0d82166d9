"""The database as one claim sees it: each read and write that ``core.claim`` asks for.

Most methods only pass the call on to another module of this package.

A lock on a limit key is separate from the rows of limits. So a key needs no row, and a claim never
waits for an operator who changes a limit. A claim locks only the keys of the jobs that it plans to
start, because PostgreSQL can hold only a few thousand locks.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from datetime import datetime, timedelta
from typing import Final

from msgspec import Struct

from backwave_django.core.claim.tables import ClaimTables, JobsPage, Level, ShelfPosition, Survey
from backwave_django.core.contract import ClaimRequest
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.limits.buckets import RateBucket
from backwave_django.core.limits.capacity import Capacity, Reservation
from backwave_django.core.limits.subqueues import JobPosition, QueueAndKey, Subqueue
from backwave_django.store import limit_changes
from backwave_django.store.claim import capacity, freed_slots, pages, reservations, shelves
from backwave_django.store.claim.buckets import save_buckets
from backwave_django.store.claim.fast_path import FastPathCache
from backwave_django.store.claim.floors import Floors
from backwave_django.store.claim.housekeeping import HousekeepingMeter
from backwave_django.store.claim.passing import remember_reads
from backwave_django.store.claim.paused_types import PausedJobTypeCache, park_paused_jobs
from backwave_django.store.claim.subqueues import (
    LIST_SHARES,
    LIST_SUBQUEUES,
    claimable_parameters,
    find_subqueues,
    list_first_jobs,
    read_jobs,
)
from backwave_django.store.claim.survey import list_keyed_priorities, survey
from backwave_django.store.report.unroutable import SkippedJobTypes
from backwave_django.store.sql.faults import database_errors, is_lock_timeout
from backwave_django.store.sql.session import Session

# After a wait for a limit key has timed out, a connection waits for no key for this long.
_LOCK_WAIT_COOLDOWN: Final = timedelta(seconds=10)


class _LastLockTimeout(Struct):
    """When a connection's wait for a limit key last timed out.

    The pump that has locked the key may be frozen.
    """

    timed_out_at: datetime | None = None


class SqlClaimTables(ClaimTables):
    """``ClaimTables`` on a session.

    ``committed`` has the jobs whose leases have been committed.
    """

    def __init__(self, session: Session, request: ClaimRequest, *, now: datetime) -> None:
        self._session = session
        self._request = request
        self._now = now
        self.committed: list[LeasedJob] = []
        self._uncommitted: list[LeasedJob] = []
        self._transaction = ExitStack()
        self._has_begun = False
        #: Whether there may be more jobs to park or restore, so that another claim should follow.
        self.is_moving_paused_jobs = False
        self.housekeeping = HousekeepingMeter(request.housekeeping)

    def survey(self) -> Survey:
        """Return the levels that have scheduled jobs, and remember them for the fast path.

        While a job type is paused, this also parks some of its jobs.
        """
        session = self._session
        now = self._now
        # Only the test harness has a short survey.
        if short_survey := session.try_short_survey(self._request, now=now):
            return short_survey
        queues = tuple(dict.fromkeys(self._request.queues))
        result, cost = survey(
            session,
            self._request,
            # Once this claim has leased jobs, the hinted jobs may be among them, and so be gone.
            expected=() if self.committed else self._request.hinted,
            housekeeping=self.housekeeping,
            now=now,
        )
        pauses = session.get_state(PausedJobTypeCache)
        # On the fast path, newer jobs would overtake those that are still to be restored.
        # So while there are any, the survey that is stored for it expires at once.
        ttl = timedelta(0) if pauses.has_more_to_restore else session.tuning.survey_every
        pause = session.tuning.survey_pace.pause_after(cost)
        session.get_state(FastPathCache).store_survey(queues, result, pause=pause, ttl=ttl, now=now)
        has_more_to_park = park_paused_jobs(session, result, self.housekeeping, now=now)
        self.is_moving_paused_jobs = has_more_to_park or pauses.has_more_to_restore
        return result._replace(skipped_types=self._collect_skipped_types(pauses))

    def _collect_skipped_types(self, pauses: PausedJobTypeCache) -> frozenset[str]:
        """Return the job types that are paused, that this pump cannot run, or that it declines."""
        request = self._request
        skipped = self._session.get_state(SkippedJobTypes)
        unroutable = skipped.list_for_pump(request.pump_id, now=self._now)
        return frozenset((*pauses.names, *unroutable, *request.passed_over))

    def read_newest(self, level: Level, *, since: datetime, size: int) -> JobsPage:
        """Read the newest unshelved keyed jobs of a level."""
        return pages.read_newest(self._session, self._claimable, level, since=since, size=size)

    def read_page(
        self, level: Level, *, after: JobPosition, size: int, with_shelved: bool
    ) -> JobsPage:
        """Read the next due keyed jobs of a level."""
        return pages.read_page(
            self._session, self._claimable, level, after=after, size=size, with_shelved=with_shelved
        )

    def read_shelves(self, queue: str, *, after: ShelfPosition, size: int) -> JobsPage:
        """Read the next shelved jobs of a queue."""
        return pages.read_shelves(self._session, self._claimable, queue, after=after, size=size)

    def shelve(self, counts: Mapping[Level, int]) -> int:
        """Shelve up to ``counts`` of each level's newest due keyed jobs, and return how many.

        Nothing is shelved while paused jobs are being moved, as these jobs may be parked instead.
        """
        if self.is_moving_paused_jobs:
            return 0
        # Finding the jobs, and reading their shelf afterwards, take about as many statements again.
        with self.housekeeping.measure(weight=2):
            return shelves.shelve(self._session, counts, now=self._now)

    def unshelve_early_jobs(self, queue: str, *, from_shelf: int) -> None:
        """Take the jobs that are not due yet off their shelves."""
        shelves.unshelve_early_jobs(self._session, queue, from_shelf=from_shelf, now=self._now)

    def list_keyed_priorities(self, queue: str) -> Sequence[int]:
        """Return the priorities in which a queue has due keyed jobs."""
        return list_keyed_priorities(self._session, queue, now=self._now)

    def list_subqueues(
        self, queue: str, *, limit: int, with_shelved: bool, one_per_share: bool
    ) -> Mapping[Subqueue, JobPosition] | None:
        """Return the first keyed subqueues of a queue, each with its first job.

        Return ``None`` while paused jobs are being moved, because the subqueues may then be full of
        jobs that ``read_jobs`` would pass over.
        """
        if self.is_moving_paused_jobs:
            return None
        statement = LIST_SHARES if one_per_share else LIST_SUBQUEUES
        return list_first_jobs(
            self._session, statement, queue, limit=limit, with_shelved=with_shelved
        )

    def find_subqueues(self, queue: str, key: str, *, limit: int) -> Mapping[Subqueue, JobPosition]:
        """Return the subqueues of the first jobs that have only this limit key."""
        return find_subqueues(self._session, queue, key, limit=limit, now=self._now)

    def read_jobs(
        self, subqueues: Sequence[Subqueue], *, limit: int
    ) -> Mapping[Subqueue, Sequence[JobPosition]]:
        """Return the first claimable jobs of each subqueue."""
        now = self._now
        with remember_reads(self._session, self._request, now=now) as reached:
            jobs = read_jobs(self._session, self._request, subqueues, limit=limit, now=now)
            for each in subqueues:
                reached[each] = jobs[each][0].due_at if each in jobs else now
        floors = self._session.get_state(Floors)
        tuning = self._session.tuning
        if floors.queues:
            recent = JobPosition(self._now - tuning.commit_margin)
            keyed = (each for each in subqueues if each.key is not None)
            # A subqueue's floor is its first job, but never later than ``recent``, because a job
            # may be committed a moment after its due time.
            floors.raise_subqueues(
                {each: min((*jobs.get(each, ()), recent)) for each in keyed},
                maximum=tuning.max_subqueues,
            )
        return jobs

    @property
    def _claimable(self) -> dict[str, object]:
        return claimable_parameters(self._session, self._request, now=self._now)

    def load_capacities(self, keys: Collection[str]) -> dict[str, Capacity]:
        """Return each key's limit and use."""
        return capacity.load_capacities(self._session, self._request.declared, keys, now=self._now)

    def read_limit_changes(self, *, after: int) -> tuple[Collection[str], int]:
        """Return the keys and patterns changed since number ``after``, and the next ``after``."""
        return limit_changes.read_limit_changes(self._session, after=after, now=self._now)

    def announce_freed_slots(self) -> tuple[Collection[str], bool]:
        """Announce freed slots of kept limits. Return their keys, and whether there may be more."""
        return freed_slots.announce_freed_slots(self._session, now=self._now)

    def read_reservation_use_times(
        self, keys: Collection[QueueAndKey]
    ) -> Mapping[QueueAndKey, datetime]:
        """Return when jobs of these queues and limit keys last started in a reserved slot."""
        return reservations.read_reservation_use_times(self._session, keys)

    def clock(self) -> datetime:
        """Return the database's time."""
        return self._session.clock()

    @contextmanager
    def lock_scope(self) -> Iterator[None]:
        """Commit at the end of the block, if a lock in it has begun a transaction."""
        with self._transaction:
            yield
        self.committed += self._uncommitted
        self._uncommitted = []
        self._has_begun = False

    def lock(self, keys: Collection[str], *, wait_for: str | None = None) -> set[str]:
        """Lock the keys that no other claim holds until ``lock_scope`` ends, and return them.

        The first call in a scope begins its transaction, and may wait a moment for ``wait_for``.
        """
        session = self._session
        acquired = set()
        if not self._has_begun:
            # A claim that waits only for its first lock cannot deadlock.
            if wait_for is not None and self._begin_with_blocking_lock(wait_for):
                acquired.add(wait_for)
            else:
                self._transaction.enter_context(session.executor.transaction())
            self._has_begun = True
        if remaining := [key for key in keys if key not in acquired]:
            return acquired | session.database.try_lock_limit_keys(session.executor, remaining)
        return acquired

    def _begin_with_blocking_lock(self, key: str) -> bool:
        """Begin a transaction that holds ``key``, if the database can wait a moment for it."""
        executor = self._session.executor
        last_timeout = self._session.get_state(_LastLockTimeout)
        statement = self._session.database.lock_limit_key_with_timeout
        is_in_cooldown = (
            last_timeout.timed_out_at
            and abs(self._now - last_timeout.timed_out_at) <= _LOCK_WAIT_COOLDOWN
        )
        if statement is None or is_in_cooldown:
            return False
        try:
            with ExitStack() as stack:
                stack.enter_context(executor.transaction())
                executor.fetch(statement, {"key": key})
                # The lock is ours, so the transaction stays open until ``lock_scope`` ends.
                self._transaction.enter_context(stack.pop_all())
        except database_errors() as error:
            if not is_lock_timeout(error):
                raise
            last_timeout.timed_out_at = self._now
            return False
        return True

    def lease(
        self, counts: Mapping[Subqueue, int], *, limit: int
    ) -> Mapping[Subqueue, Sequence[LeasedJob]]:
        """Lease the first claimable jobs of each subqueue."""
        session = self._session
        now = self._now
        with remember_reads(session, self._request, now=now) as reached:
            leased = session.database.lease(session, self._request, counts, limit=limit, now=now)
            if not leased:
                reached.update(dict.fromkeys(counts, now))
            reached.update({subqueue: jobs[-1].due_at for subqueue, jobs in leased.items()})
        for jobs in leased.values():
            (self._uncommitted if self._has_begun else self.committed).extend(jobs)
        return leased

    def lease_unlimited(self, subqueues: Sequence[Subqueue], *, limit: int) -> Sequence[LeasedJob]:
        """Lease jobs without a limit key or share, in queues that have no limit either.

        The search uses this instead of ``lease`` for such jobs. They need no lock, so this runs
        outside ``lock_scope``, and their leases are committed at once.
        """
        session = self._session
        request = self._request
        now = self._now
        with remember_reads(session, request, now=now) as reached:
            jobs = session.database.lease_unlimited(
                session, request, subqueues, limit=limit, now=now
            )
            if len(jobs) < limit:
                reached.update(dict.fromkeys(subqueues, now))
            else:
                reached.update({Subqueue(job.queue, job.priority): job.due_at for job in jobs})
        self.committed += jobs
        return jobs

    def save_buckets(self, buckets: Mapping[str, RateBucket]) -> None:
        """Store the buckets of locked keys."""
        save_buckets(self._session, buckets)

    def save_reservations(self, changes: Mapping[str, Reservation | None]) -> None:
        """Store or end the reservations of locked keys."""
        reservations.save_reservations(self._session, changes, now=self._now)

    def record_reservation_use(self, keys: Collection[QueueAndKey]) -> None:
        """Record that jobs of these queues and limit keys have started in a reserved slot."""
        reservations.record_reservation_use(self._session, keys, now=self._now)
