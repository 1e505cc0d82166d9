"""One claim: it visits queues and priorities in order, and works out when to claim again.

A claim begins with a survey. Plain jobs are leased here. A level with keyed jobs is left to a
``QueueSearch``, which may also shelve blocked jobs.

``memory`` is what the pump remembers about keyed jobs from its earlier claims. ``queue_keys`` has
the key of a queue's own limit, and is empty if the queue has none.
"""

from collections.abc import Iterator, Sequence
from datetime import datetime
from itertools import groupby
from uuid import UUID

from msgspec.structs import replace

from backwave_django.core.claim.context import ClaimContext
from backwave_django.core.claim.ledger import CapacityLedger
from backwave_django.core.claim.memory import ClaimCache, LevelCache, QueueCache
from backwave_django.core.claim.queues import QueueSearch
from backwave_django.core.claim.tables import ClaimTables, Level, Survey
from backwave_django.core.claim.tuning import ClaimTuning
from backwave_django.core.contract import ClaimRequest, ClaimResult
from backwave_django.core.lifecycle.exclusivity import is_exclusive
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.limits.kept import keys_needed_to_start
from backwave_django.core.limits.keys import queue_and_limit_keys, queue_key
from backwave_django.core.limits.permits import select_strict_rates
from backwave_django.core.limits.refunds import Charge
from backwave_django.core.limits.subqueues import Subqueue


class ClaimSearch:
    """Carries out one claim on a store's tables; see ``Store.claim``."""

    def __init__(
        self,
        tables: ClaimTables,
        memory: ClaimCache,
        request: ClaimRequest,
        *,
        tuning: ClaimTuning,
        now: datetime,
    ) -> None:
        self._tables = tables
        self._memory = memory
        self._request = request
        self._now = now
        self._ledger = CapacityLedger(tables, now=now)
        self._claim = ClaimContext(
            tables=tables, ledger=self._ledger, request=request, tuning=tuning, now=now
        )
        self._jobs: list[LeasedJob] = []
        #: The limit keys for which the searches have left jobs waiting.
        self._blocking_keys: set[str] = set()
        self._queue_searches: dict[str, QueueSearch] = {}
        #: This becomes false if a level's search stops early. The claim then leases nothing more.
        self._is_complete = True
        #: Whether jobs may have changed since the survey, as by this claim's own leases.
        self._is_survey_outdated = False
        #: Whether a later claim should shelve more jobs.
        self._needs_housekeeping = False

    @property
    def _jobs_still_needed(self) -> int:
        return self._request.size - len(self._jobs) if self._is_complete else 0

    def run(self, leased: Sequence[LeasedJob] = ()) -> ClaimResult:
        """Lease jobs in addition to those already ``leased``, and return the claim's result."""
        self._jobs += leased
        self._memory.follow_clock(self._now)
        survey = self._tables.survey()
        self._lease_from_levels(survey)
        if not self._jobs and self._ledger.busy:
            # A *busy* key was locked by another claim. That claim may have counted the key's jobs
            # before the slot that we want was freed, and so leave the slot unused. So try again.
            self._ledger.retry_busy_keys()
            self._lease_from_levels(survey)
        for search in self._queue_searches.values():
            self._needs_housekeeping |= search.shelve_blocked_jobs(has_leased=bool(self._jobs))
        self._memory.make_room(
            self._request.pump_id, maximum=self._claim.tuning.max_subqueues, now=self._now
        )
        # After a wake-up notification, return the jobs at once, so that they run while the next
        # claim checks the rest.
        has_notified_jobs = self._jobs and self._request.hinted
        has_more_to_read = any(each.has_more_to_read for each in self._queue_searches.values())
        if not self._jobs_still_needed or has_notified_jobs or has_more_to_read:
            return self.build_partial_result(self._jobs, clock=survey.clock)
        if self._needs_another_survey(survey):
            survey = self._tables.survey()
        return self._build_no_more_jobs_result(survey)

    def _needs_another_survey(self, survey: Survey) -> bool:
        """Return whether the claim must look again to tell when its pump should claim next."""
        if not self._is_survey_outdated:
            return False
        if not self._jobs:
            return True
        # If blocked jobs are left, a survey would only confirm that some are due. The leased jobs
        # would have to wait for it, and with them the jobs that need their slots.
        are_blocked_jobs_left = self._needs_housekeeping or all(
            memory and memory.backlog.blocked and not level.has_plain
            for level, memory in self._iter_known_levels(survey)
            if level.is_due
        )
        return not are_blocked_jobs_left

    def build_partial_result(self, jobs: Sequence[LeasedJob], *, clock: datetime) -> ClaimResult:
        """Return a result that has this claim's ``jobs``, and asks for another claim."""
        charges = self._find_charges(jobs)
        strict_rates = select_strict_rates(charges)
        blocking = self._find_leases_that_block_others(jobs)
        return ClaimResult(
            jobs=tuple(map(self._mark_if_exclusive, jobs) if self._ledger.capacities else jobs),
            exhausted=False,
            next_due=self._now,
            clock=clock,
            start_immediately=frozenset((*strict_rates, *blocking)),
            strict_rates=strict_rates,
            charges=charges,
            needs_housekeeping=self._needs_housekeeping,
        )

    def _find_leases_that_block_others(self, jobs: Sequence[LeasedJob]) -> list[UUID]:
        blocking_keys = self._blocking_keys
        if not blocking_keys:
            return []
        return [
            job.lease_id
            for job in jobs
            if not blocking_keys.isdisjoint(
                (queue_key(job.queue), *keys_needed_to_start(job.limit_key))
            )
        ]

    def _mark_if_exclusive(self, job: LeasedJob) -> LeasedJob:
        """Return ``job`` as exclusive if one of the limits that this claim has read makes it so."""
        measured = self._ledger.capacities
        keys = queue_and_limit_keys(job.queue, job.limit_key)
        limits = [measured[key].limit for key in keys if key in measured]
        return job._replace(is_exclusive=is_exclusive(runs_alone=job.is_exclusive, limits=limits))

    def subqueues_with_freed_slots(self) -> list[Subqueue]:
        """Return the subqueues of other pumps' queues whose reserved slot is now free.

        This pump cannot use such a slot, so the caller wakes the pumps that can.
        """
        reservations = (
            capacity.reservation for capacity in self._ledger.capacities.values() if capacity.free
        )
        owners = (reservation.waiter.subqueue for reservation in reservations if reservation)
        return [owner for owner in owners if owner.queue not in self._request.queues]

    def _lease_from_levels(self, survey: Survey) -> None:
        """Lease jobs level by level.

        Adjacent levels that are plain and unlimited need no locks, and share one read. The others
        are handled queue by queue, under the locks of their limit keys.
        """

        def queue_to_lock(level: Level) -> str | None:
            needs_locks = level.queue in survey.limited or self._has_keyed_jobs(level)
            return level.queue if needs_locks else None

        for queue, levels in groupby(self._iter_due_levels(survey), key=queue_to_lock):
            if not self._jobs_still_needed:
                return
            if queue is None:
                subqueues = [level.plain_subqueue for level in levels]
                self._jobs += self._tables.lease_unlimited(subqueues, limit=self._jobs_still_needed)
                self._is_survey_outdated = True
            else:
                queue_keys = (queue_key(queue),) if queue in survey.limited else ()
                of_queue = list(levels)
                with self._ledger.locking():
                    self._lease_from_queue(of_queue, queue_keys)

    def _iter_due_levels(self, survey: Survey) -> Iterator[Level]:
        """Yield the levels that may have due jobs, in claim order."""
        due: dict[str, list[Level]] = {
            queue: [] for queue in self._request.queues if queue in survey.last_shelves
        }
        for level in survey.levels:
            if level.is_due:
                due[level.queue].append(level)
        queues = self._memory.queues
        for queue, levels in due.items():
            name = (self._request.pump_id, queue)
            # A queue without shelved or due keyed jobs needs no search, and no memory.
            if survey.last_shelves[queue] is None and not any(each.keyed_until for each in levels):
                queues.pop(name, None)
                yield from levels
                continue
            if queue not in self._queue_searches:
                memory = queues.get(name) or queues.setdefault(name, QueueCache())
                self._queue_searches[queue] = QueueSearch(self._claim, queue, memory, survey)
            yield from self._queue_searches[queue].prepare(levels)

    def _has_keyed_jobs(self, level: Level) -> bool:
        search = self._queue_searches.get(level.queue)
        return search is not None and search.has_keyed_jobs(level)

    def _lease_from_queue(self, levels: list[Level], queue_keys: tuple[str, ...]) -> None:
        self._ledger.load_capacities(queue_keys)
        for level in levels:
            if not (
                self._jobs_still_needed
                and self._ledger.free_slots_for(level.plain_subqueue, queue_keys)
            ):
                return
            # A level's search leases its plain jobs too.
            searched = self._has_keyed_jobs(level) and self._try_lease_keyed_jobs(level, queue_keys)
            if not searched and level.has_plain:
                self._lease_plain_jobs(level.plain_subqueue, queue_keys)

    def _lease_plain_jobs(self, subqueue: Subqueue, queue_keys: tuple[str, ...]) -> None:
        self._ledger.lock([queue_keys])
        if count := min(self._jobs_still_needed, self._ledger.free_slots_for(subqueue, queue_keys)):
            jobs = self._tables.lease({subqueue: count}, limit=count).get(subqueue, ())
            self._ledger.charge([(subqueue, queue_keys)] * len(jobs))
            self._jobs += jobs
            self._is_survey_outdated = True

    def _try_lease_keyed_jobs(self, level: Level, queue_keys: tuple[str, ...]) -> bool:
        """Lease the jobs of a level. Return false if none of its keyed ones can start."""
        queue = self._queue_searches[level.queue]
        search = queue.begin_search(level, queue_keys)
        if search is None:
            self._is_survey_outdated |= level.keyed_until is not None
            return False
        needed = self._jobs_still_needed
        # With ``in_order``, nothing may be leased while unread jobs could come first.
        must_read_on = self._request.in_order and search.reader.may_have_unread_among_first(needed)
        self._is_complete = not must_read_on and search.try_lease_jobs(needed)
        queue.end_search(search)
        self._jobs += search.leased
        self._blocking_keys.update(search.blockers)
        self._is_survey_outdated |= search.has_changed
        return True

    def _build_no_more_jobs_result(self, survey: Survey) -> ClaimResult:
        """Return an exhausted result, which says when the next job may be able to start."""
        now = self._now
        times = [survey.opens_at] if survey.opens_at else []
        waits_indefinitely = False
        for level, memory in self._iter_known_levels(survey):
            of_level = list(filter(None, self._iter_possible_start_times(level, memory)))
            capacity = self._ledger.capacities.get(queue_key(level.queue))
            # Under a queue limit of 0, no time is known at which the due jobs can start.
            if capacity and capacity.limit.number == 0:
                waits_indefinitely |= any(start_at <= now for start_at in of_level)
                of_level = [start_at for start_at in of_level if start_at > now]
            waits_indefinitely |= memory is not None and memory.backlog.openings.waits_indefinitely
            times += of_level
        earliest = min(times, default=None)
        return replace(
            self.build_partial_result(self._jobs, clock=survey.clock),
            exhausted=True,
            may_have_overlooked=survey.has_floors,
            # Jobs under a limit of 0 count as due now, because an operator may raise it at any
            # time. So do those behind a kept limit whose slots all belong to waiting jobs, which
            # may be cancelled.
            next_due=now if waits_indefinitely else earliest and max(earliest, now),
            awaits_operator=waits_indefinitely and (earliest is None or earliest > now),
            next_opening=min((start_at for start_at in times if start_at > now), default=None),
        )

    def _find_charges(self, jobs: Sequence[LeasedJob]) -> dict[UUID, tuple[Charge, ...]]:
        """Return what these jobs were charged under their rates, by lease."""
        charged = self._ledger.charges
        if not charged:
            return {}
        by_lease = {
            job.lease_id: tuple(
                charged[key]
                for key in queue_and_limit_keys(job.queue, job.limit_key)
                if key in charged
            )
            for job in jobs
        }
        return {lease_id: rates for lease_id, rates in by_lease.items() if rates}

    def _iter_known_levels(self, survey: Survey) -> Iterator[tuple[Level, LevelCache | None]]:
        """Yield each level with its memory: those of the survey, and those with only shelved jobs.

        The memory is ``None`` if there is none, or if the keyed jobs that it describes are gone.
        """
        remembered = {
            (queue, priority): level
            for queue in survey.last_shelves
            if (of_queue := self._memory.queues.get((self._request.pump_id, queue)))
            for priority, level in of_queue.levels.items()
        }
        for level in survey.levels:
            memory = remembered.pop((level.queue, level.priority), None)
            is_current = level.keyed_until or survey.last_shelves[level.queue] is not None
            yield level, memory if is_current else None
        for (queue, priority), memory in remembered.items():
            if survey.last_shelves[queue] is not None:
                yield Level(queue, priority), memory

    def _iter_possible_start_times(
        self, level: Level, memory: LevelCache | None
    ) -> Iterator[datetime | None]:
        """Yield the times at which jobs of a level may be able to start."""
        yield level.next_due
        capacity = self._ledger.capacities.get(queue_key(level.queue))
        earliest = capacity.opens_at() if capacity else self._now
        # Due jobs that no limit key is known to block can start once the queue's limit allows.
        if level.has_plain or (level.is_due and not (memory and memory.backlog.blocked)):
            yield earliest
        if memory is None:
            return
        backlog = memory.backlog
        discovery = memory.discovery
        # The same goes for keyed jobs that are ready or only wait for a running job to end, and for
        # those that the pump has not read yet, or has forgotten to save memory.
        is_withheld = backlog.has_ready_keyed or backlog.openings.may_open_any_moment
        is_unread = discovery.is_large or discovery.scan or backlog.has_run_out_of_remembered()
        yield earliest if is_withheld or is_unread else None
        # The others may start when a key that other queues keep full is tried again, or when the
        # key that blocks them opens.
        yield memory.retry_at
        forgotten_opens_at = backlog.forgotten.opens_at if backlog.forgotten else None
        for opens_at in (backlog.openings.next_unblock_time(), forgotten_opens_at):
            yield opens_at and max(opens_at, earliest)
