"""One claim's work on a queue's shelves, and on the limits that block its jobs.

A pump must not read a blocked backlog at each poll, and yet must miss no job that appears in the
middle of it, as a slow transaction's does. Due times cannot tell the two apart. So pumps shelve the
jobs of a backlog that is mostly blocked. Whatever is left in the index that polls read is new.

Shelves are numbered in the order of their commits, so a pump reads each shelf once and misses none.
A new pump scans the shelved jobs by due time instead, so that the oldest start first. A shelf says
nothing about why or how long a job is blocked, so no change to a limit can make it wrong. Leases
ignore it.

A manual edit can change a job without taking it off its shelf, or a limit without announcing that.
So each pump *refreshes* its knowledge of a queue now and then.

A claim calls ``prepare`` first, and then ``begin_search`` and ``end_search`` for each level that it
searches. ``shelve_blocked_jobs`` acts on what those searches have found.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import timedelta
from typing import Final

from backwave_django.core.claim.context import ClaimContext
from backwave_django.core.claim.discovery import LevelReader
from backwave_django.core.claim.levels import LevelSearch
from backwave_django.core.claim.memory import LevelCache, QueueCache
from backwave_django.core.claim.tables import PARKED_SHELF, Level, ShelfPosition, Survey
from backwave_django.core.housekeeping import Housekeeping, Pace
from backwave_django.core.limits.keys import is_pattern, parse_slot_key, slot_key
from backwave_django.core.limits.subqueues import JobPosition, Subqueue

_REFRESH_PACE: Final = Pace(1_000, max_pause=timedelta(hours=1))


class QueueSearch:
    """Brings a pump's memory of a queue up to date, and searches the queue's levels."""

    def __init__(self, claim: ClaimContext, queue: str, memory: QueueCache, survey: Survey) -> None:
        self._claim = claim
        self._queue = queue
        self._memory = memory
        self._survey = survey
        #: The highest shelf in use, or ``None`` if no job is shelved. It is ``PARKED_SHELF`` if the
        #: only shelved jobs are those that wait for the end of their type's pause.
        self._last_shelf = survey.last_shelves[queue]
        #: Whether so few keys block jobs that this claim measures all of them.
        self._measures_all = False
        #: The levels whose unshelved jobs are mostly blocked, and how many such jobs were read.
        self._blocked_counts: dict[Level, int] = {}
        #: Whether a claim that finds too few jobs should be followed by another at once.
        self.has_more_to_read = False

    def prepare(self, due_levels: Sequence[Level]) -> list[Level]:
        """Learn of shelved jobs and changed limits. Return all levels that may have due jobs."""
        memory = self._memory
        levels = {level.priority: level for level in due_levels}
        # Without shelves, the survey has seen all due jobs. So forget the levels in which it has
        # found no keyed one.
        if self._last_shelf is None:
            for priority in list(memory.levels):
                if not (priority in levels and levels[priority].keyed_until):
                    del memory.levels[priority]
        self._refresh_if_needed()
        self._read_new_shelves()
        self._notice_changed_limits()
        for priority in memory.levels:
            levels.setdefault(priority, Level(self._queue, priority))
        return [levels[priority] for priority in sorted(levels)]

    def has_keyed_jobs(self, level: Level) -> bool:
        """Return whether a level may have due keyed jobs, shelved or not."""
        return level.keyed_until is not None or level.priority in self._memory.levels

    def begin_search(self, level: Level, queue_keys: tuple[str, ...]) -> LevelSearch | None:
        """Read a level, and return its search, or ``None`` if none of its keyed jobs can start."""
        claim = self._claim
        memory = self._level_cache(level.priority)
        has_only_shelved = level.keyed_until is None
        may_skip_search = has_only_shelved and not claim.request.awaiting_rekeying
        if may_skip_search and self._is_still_blocked(memory):
            return None
        reader = LevelReader(claim, level, memory.discovery, self._survey)
        reader.read()
        if memory.is_empty and not memory.discovery.is_large:
            del self._memory.levels[level.priority]
            return None
        return LevelSearch(
            claim=claim,
            level=level,
            memory=memory,
            reader=reader,
            queue_keys=queue_keys,
            measures_all=self._measures_all,
        )

    def _is_still_blocked(self, memory: LevelCache) -> bool:
        """Tell cheaply that a level's shelved jobs can neither start nor reserve a slot.

        This measures only the blocking keys, and reads no jobs. False means that the level needs a
        search. That is so if the pump has more of it to read, if a subqueue may be ready, or if a
        subqueue *contends* for a slot, which means that it may have to reserve one.
        """
        backlog = memory.backlog
        discovery = memory.discovery
        ledger = self._claim.ledger
        is_reading = discovery.scan or discovery.is_large or backlog.are_forgotten_due(self._claim)
        has_candidates = backlog.has_ready_keyed or backlog.has_run_out_of_remembered()
        is_contending = backlog.starving or backlog.reserving or memory.retry_at
        if is_reading or has_candidates or is_contending or not backlog.blocked:
            return False
        keys = backlog.keys_to_measure(self._claim.now, measures_all=self._measures_all)
        ledger.load_capacities(keys)
        for key in keys:
            capacity = ledger.capacities[key]
            # If another queue keeps the key full, this one may have to contend for it.
            if capacity.free or capacity.is_used_by_other_queue(self._queue):
                return False
            backlog.openings.record_capacity(key, capacity)
        memory.searched_at = self._claim.now
        return True

    def end_search(self, search: LevelSearch) -> None:
        """Note what a level's search has left to read, and what is worth shelving."""
        reader = search.reader
        heads = search.memory.backlog.heads
        self._memory.shelved_jobs_read += reader.shelved_count
        self.has_more_to_read |= search.has_run_out and reader.has_more_to_read
        # These subqueues have unshelved jobs, but have started none. One that the pump does not
        # remember has no head, and counts as blocked.
        unserved = map(heads.get, reader.unshelved - search.served)
        blocked = sum(head is None or head.blocked_by is not None for head in unserved)
        # Shelving pays if a large level has nothing to start, or if most subqueues are blocked.
        is_stuck = search.has_run_out and search.memory.discovery.is_large
        if is_stuck or 2 * blocked > len(reader.unshelved):
            self._blocked_counts[search.level] = reader.unshelved_count

    def shelve_blocked_jobs(self, *, has_leased: bool) -> bool:
        """Shelve jobs of the levels that are mostly blocked, unless that is not worth a write.

        Return whether a later claim should shelve more. If this claim ``has_leased`` jobs, they
        cannot start until it ends, so it shelves only a small batch.
        """
        tuning = self._claim.tuning
        counts = self._blocked_counts
        has_shelves = self._last_shelf not in {None, PARKED_SHELF}
        are_many = sum(counts.values()) >= tuning.small_page
        # A few blocked jobs are cheap to read, and so are no reason for a queue's first shelf.
        if not (counts and (has_shelves or are_many or self._is_floor_held_down())):
            return False
        allowance = self._claim.request.housekeeping
        if allowance is Housekeeping.NONE:
            return True  # The pump is resting, so leave the work to a later claim.
        # The levels share one batch, so this is the number of jobs per level.
        count = max(tuning.page // len(counts), 1)
        if has_leased or allowance is Housekeeping.BRIEF:
            # Each claim reads a level until its last job is shelved, so finish small ones at once.
            count = min(count, max(tuning.brief_page // len(counts), tuning.small_page))
        shelved = self._claim.tables.shelve(dict.fromkeys(counts, count))
        # A batch counts as full if it has that many jobs, or at least a small page.
        has_more = shelved >= min(count, tuning.small_page)
        # After a full batch, a job that can start may be among those still unread. So claim again
        # at once, unless that would delay the jobs that a busy pump has just leased.
        self.has_more_to_read |= has_more and (allowance is Housekeeping.FULL or not has_leased)
        return has_more

    def _is_floor_held_down(self) -> bool:
        """Return whether an old blocked job slows the reads of its level down.

        A floor makes reads begin at the level's oldest unshelved job. If that job stays blocked,
        each read passes the dead index entries of all the newer jobs that have been claimed.
        """
        long_ago = self._claim.now - self._claim.tuning.survey_every
        return self._survey.has_floors and any(
            order.next.first.due_at < long_ago
            for level in self._memory.levels.values()
            for order in level.backlog.blocked.values()
        )

    def _level_cache(self, priority: int) -> LevelCache:
        levels = self._memory.levels
        return levels.get(priority) or levels.setdefault(priority, LevelCache())

    def _add_subqueues(self, firsts: Mapping[Subqueue, JobPosition]) -> None:
        """Remember these subqueues, each with the position of its first job, in their levels."""
        by_priority: dict[int, dict[Subqueue, JobPosition]] = {}
        for subqueue, first in firsts.items():
            by_priority.setdefault(subqueue.priority, {})[subqueue] = first
        are_many = len(firsts) >= self._claim.tuning.small_page
        for priority, of_level in by_priority.items():
            self._level_cache(priority).discovery.add(of_level, self._claim, are_many=are_many)

    # Shelves

    def _refresh_if_needed(self) -> None:
        """Begin to read all shelved jobs again, if what the pump knows of them may be outdated."""
        claim = self._claim
        memory = self._memory
        skipped = self._survey.skipped_types
        # The jobs of skipped types were left out when their shelves were read.
        has_resumed_types = not memory.skipped_types <= skipped
        is_outdated = claim.request.declared != memory.declared or has_resumed_types
        memory.declared = claim.request.declared
        memory.skipped_types = skipped
        is_scanning = any(
            level.discovery.scan and level.discovery.scan.with_shelved
            for level in memory.levels.values()
        )
        pause = _REFRESH_PACE.pause_after_reading(memory.shelved_jobs_read)
        is_due = claim.now >= memory.refreshed_at + max(pause, claim.tuning.refresh_every)
        # Outdated knowledge is refreshed at once. A regular refresh waits for a scan to end.
        if not (is_outdated or (is_due and not is_scanning)):
            return
        memory.refreshed_at = claim.now
        memory.shelved_jobs_read = 0
        # The scans below cover all existing shelves, so only later ones are still to be read.
        memory.shelves_read_until = ShelfPosition((self._last_shelf or PARKED_SHELF) + 1)
        # This pattern matches every key.
        self._recheck_keys(["*"])
        if self._last_shelf is not None:
            # Nothing notices when a shelved job becomes due, so unshelve those that are not due
            # yet. Parked jobs are postponed on purpose, and stay.
            claim.tables.unshelve_early_jobs(self._queue, from_shelf=PARKED_SHELF + 1)
            for priority in {*claim.tables.list_keyed_priorities(self._queue), *memory.levels}:
                self._level_cache(priority).discovery.begin_scan(
                    has_shelves=True, with_shelved=True
                )

    def _read_new_shelves(self) -> None:
        """Read the next page of the shelves that this pump has not read yet, if there are any."""
        claim = self._claim
        memory = self._memory
        after = memory.shelves_read_until
        size = claim.tuning.page
        if self._last_shelf is None or self._last_shelf < after.shelf:
            return
        page = claim.tables.read_shelves(self._queue, after=after, size=size)
        self._add_subqueues(page.firsts)
        memory.shelved_jobs_read += page.size
        if page.has_early_jobs:
            # Another pump's clock was ahead of this claim's.
            # Shelves are read only once, so nothing would notice when these jobs become due.
            claim.tables.unshelve_early_jobs(self._queue, from_shelf=after.shelf)
        end = page.end or after
        if page.size == size:
            memory.shelves_read_until = end
            self.has_more_to_read = True
        else:
            memory.shelves_read_until = ShelfPosition(max(end.shelf, self._last_shelf) + 1)

    # Limits

    def _notice_changed_limits(self) -> None:
        """Decide which blocking keys the search must measure, because a limit may have changed.

        If the keys are few, it measures all of them. Otherwise this asks the store which limits
        have changed. It also asks if the pump has *lost* keys, which means that it has forgotten
        some subqueues together with the keys that block them, and so cannot measure those keys.
        """
        claim = self._claim
        memory = self._memory
        backlogs = [level.backlog for level in memory.levels.values()]
        forgotten = [each.forgotten for each in backlogs if each.forgotten]
        with_lost_keys = [each for each in forgotten if each.has_lost_keys]
        few = claim.tuning.keys_always_measured
        self._measures_all = all(len(each.blocked) <= few for each in backlogs) and (
            len({key for each in backlogs for key in each.blocked}) <= few
        )
        freed = self._notice_freed_slots(has_lost_keys=bool(with_lost_keys))
        if self._measures_all and not with_lost_keys:
            return
        changed, memory.last_limit_change = claim.tables.read_limit_changes(
            after=memory.last_limit_change
        )
        changed = {*changed, *freed}
        if claim.request.declared.limits.kept:
            # This claim may have measured a kept limit before its slots were found to be free.
            claim.ledger.forget_slot_keys(filter(parse_slot_key, changed))
        self._recheck_keys(changed)
        if changed and with_lost_keys:
            # Any of the changed keys may be a lost one, so have a scan find the forgotten jobs.
            for each in with_lost_keys:
                each.look_again_by(claim.now)
            # The scan may take a while, but an index finds the jobs that have only this key.
            for key in sorted(changed)[: claim.tuning.small_page]:
                self._add_subqueues(
                    claim.tables.find_subqueues(self._queue, key, limit=claim.request.size)
                )

    def _notice_freed_slots(self, *, has_lost_keys: bool) -> Collection[str]:
        """Return the keys of kept limits in which the store has found freed slots.

        If sleepers fill only a few keys, the search measures them all. If they fill many, or if the
        pump has lost keys, each claim has the store look for keepers that have ended.
        """
        claim = self._claim
        memory = self._memory
        if not claim.request.declared.limits.kept:
            return ()
        timers = [level.backlog.openings for level in memory.levels.values()]
        are_many = sum(len(each.keys_of_sleepers) for each in timers) > claim.tuning.small_page
        if not are_many:
            for openings in timers:
                for key in list(openings.keys_of_sleepers):
                    openings.recheck(key)
        # Ended keepers must not pile up either, or the first claims that need them would be slow.
        if not (are_many or has_lost_keys or claim.now >= memory.announce_at):
            return ()
        freed, has_more = claim.tables.announce_freed_slots()
        memory.announce_at = claim.now if has_more else claim.now + claim.tuning.survey_every
        self.has_more_to_read |= has_more
        return freed

    def _recheck_keys(self, keys_and_patterns: Iterable[str]) -> None:
        """Have the next search measure the blocking keys that match these keys or patterns."""
        keys = set(keys_and_patterns)
        if not keys:
            return
        keys |= set(map(slot_key, keys))  # A slot key has the number of its limit key.
        prefixes = tuple(key[:-1] for key in keys if is_pattern(key))
        for level in self._memory.levels.values():
            blocked = level.backlog.blocked
            for key in blocked if prefixes else sorted(keys & blocked.keys()):
                if key in keys or key.startswith(prefixes):
                    level.backlog.openings.recheck(key)
