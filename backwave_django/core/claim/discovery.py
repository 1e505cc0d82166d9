"""How a pump finds the subqueues of a level that have due jobs.

The subqueues that are found go into the level's backlog.

Most levels are *small*: one page has all their unshelved jobs, and each claim reads it. A *large*
one is scanned in the order of due times, one page per claim. While its jobs keep a pump busy,
claims also read the newest jobs, and the scan is repeated now and then. That only serves to give
turns to subqueues that are far from the front. A scan also finds the forgotten subqueues again.

A claim that runs out of jobs relies on no earlier read of unshelved jobs. It reads them again, and
if they are many, it shelves some, so that the level becomes small. A pump that keeps starting jobs
leaves that reading to the repeated scan; see ``core.housekeeping``.

Besides reading pages of jobs, a claim can *list* subqueues, with one index lookup each however many
jobs they have. A scan tries that first, and is done at once if the subqueues are few. If they are
many, it reads pages, and lists one subqueue per share so that no share has to wait for the scan.

In this module, ``firsts`` maps each subqueue that was read to the position of its oldest job.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from itertools import islice
from typing import Final

from backwave_django.core.claim.backlog import LevelBacklog
from backwave_django.core.claim.context import ClaimContext
from backwave_django.core.claim.ledger import CapacityLedger
from backwave_django.core.claim.tables import Level, Survey
from backwave_django.core.claim.turns import SubqueueHead
from backwave_django.core.housekeeping import Housekeeping, Pace
from backwave_django.core.limits.subqueues import FIRST_POSITION, JobPosition, Subqueue

_SCAN_PACE: Final = Pace(20)
#: Finding a subqueue costs as much as reading this many jobs.
_JOBS_PER_SUBQUEUE: Final = 5
#: How many of a page's subqueues are measured to find out whether the page has blocked ones.
_SAMPLE_SIZE: Final = 8


@dataclass(slots=True)
class Scan:
    """A pass through a level's due keyed jobs, which continues ``after`` this position.

    ``unseen`` has the subqueues that have no jobs unless the rest of the scan finds some. ``jobs``
    and ``subqueues`` count what its pages have had, which decides the pause before the next scan.
    """

    after: JobPosition
    with_shelved: bool
    unseen: set[Subqueue] = field(default_factory=set)
    jobs: int = 0
    subqueues: int = 0


class SubqueueDiscovery:
    """How far a pump has got with reading one level."""

    def __init__(self, backlog: LevelBacklog) -> None:
        self.backlog = backlog
        self.scan: Scan | None = None
        self.is_large = False
        self.has_finished_a_scan = False
        #: In a large level, the next claim reads the jobs that have become due since this time.
        self.arrivals_since = FIRST_POSITION.due_at
        #: When to look again for the subqueues that a read of the newest jobs misses.
        self.look_again_at = FIRST_POSITION.due_at

    def begin_scan(self, *, has_shelves: bool, with_shelved: bool) -> None:
        """Begin a scan from the oldest job."""
        self.scan = Scan(FIRST_POSITION, with_shelved)
        # Only a scan that reads every job can show that a subqueue is empty, and only such a scan
        # finds all forgotten subqueues again.
        if with_shelved or not has_shelves:
            self.scan.unseen = {each for each in self.backlog.heads if each.key is not None}
            self.backlog.forgotten = None

    def scan_for_forgotten(self) -> None:
        """Have a scan find the forgotten subqueues again."""
        assert self.backlog.forgotten is not None
        after = self.backlog.forgotten.first.just_before
        self.scan = self.scan or Scan(after, with_shelved=True)
        self.scan.after = min(after, self.scan.after)
        self.scan.with_shelved = True
        self.backlog.forgotten = None

    def add(
        self, firsts: Mapping[Subqueue, JobPosition], claim: ClaimContext, *, are_many: bool
    ) -> None:
        """Add subqueues to the backlog.

        If they ``are_many`` and some are blocked by a limit, most probably are. So their limits are
        read in bulk here. Otherwise the search would use up its budget on finding them blocked.
        """
        if self.scan:
            self.scan.unseen.difference_update(firsts)
        ready = self.backlog.add(firsts)
        if are_many and not self.backlog.blocked:
            # Measure an evenly spaced sample first, to learn whether any are blocked at all.
            self._block_those_at_limit(ready[:: len(ready) // _SAMPLE_SIZE + 1], claim.ledger)
        if are_many and self.backlog.blocked:
            self._block_those_at_limit(ready, claim.ledger)

    def _block_those_at_limit(self, heads: list[SubqueueHead], ledger: CapacityLedger) -> None:
        # A full first key, such as a quota, spares the lookups of the others.
        # So the first pass measures only first keys, and the second pass all remaining keys.
        for key_count in (1, None):
            ledger.load_capacities(key for head in heads for key in head.keys[:key_count])
            heads = [head for head in heads if not self.backlog.block_if_full(head, ledger)]


class LevelReader:
    """One claim's reads of a level's keyed jobs."""

    def __init__(
        self, claim: ClaimContext, level: Level, discovery: SubqueueDiscovery, survey: Survey
    ) -> None:
        self._claim = claim
        self._level = level
        self._discovery = discovery
        self._backlog = discovery.backlog
        self._has_shelves = survey.last_shelves[level.queue] is not None
        self._found: dict[Subqueue, JobPosition] = {}
        self._has_read_newest = self._has_scanned = False
        #: The subqueues of the unshelved jobs that were read, and the number of those jobs.
        self.unshelved: set[Subqueue] = set()
        self.unshelved_count = 0
        #: How many jobs were read again although they are shelved.
        self.shelved_count = 0

    @property
    def has_more_to_read(self) -> bool:
        """Whether a job may be able to start although no remembered one can."""
        return self._discovery.scan is not None or self._backlog.has_run_out_of_remembered()

    def may_have_unread_among_first(self, count: int) -> bool:
        """Return whether the first scan has yet to find ``count`` subqueues that can start.

        Until it has, the jobs that are next in order may be among those that it has not read. A
        claim that must start ``count`` jobs strictly in order then leases none, and reads on.
        """
        scan = self._discovery.scan
        if scan is None or self._discovery.has_finished_a_scan or self._is_scan_paused():
            return False
        found = (
            head
            for head in self._backlog.ready
            if head.subqueue.key is not None and head.first <= scan.after
        )
        return len(list(islice(found, count))) < count

    def read(self) -> None:
        """Do a claim's share of reading, whether or not it knows enough jobs already.

        New jobs come first, because reading them can show that the level has become large or small.
        The rest depends on the state of the scan. These rules apply from top to bottom, so a scan
        that one of the first two has begun can take its first step in the same claim.

        ==============  ================================  ==========================================
        Scan            Condition                         Action
        ==============  ================================  ==========================================
        none or paused  forgotten subqueues are due       have a scan go back to the first of them
        none            large, ``look_again_at`` is due   begin a scan
        active          always                            take the scan's next step
        paused          ``look_again_at`` is due          list one subqueue per share
        ==============  ================================  ==========================================
        """
        discovery = self._discovery
        now = self._claim.now
        # No due, unshelved keyed job is later than ``keyed_until``, which is ``None`` without any.
        if discovery.is_large and self._level.keyed_until:
            self._read_arrivals(self._level.keyed_until)
        else:
            self._read_newest()
        # An active scan is never sent back, or it might never reach its end.
        is_scan_active = discovery.scan is not None and not self._is_scan_paused()
        if not is_scan_active and self._backlog.are_forgotten_due(self._claim):
            discovery.scan_for_forgotten()
        must_look_again = discovery.look_again_at <= now
        if discovery.scan is None and discovery.is_large and must_look_again:
            discovery.begin_scan(has_shelves=self._has_shelves, with_shelved=False)
        if discovery.scan and not self._is_scan_paused():
            self._continue_scan(discovery.scan)
        elif discovery.scan and must_look_again:
            self._list_shares(discovery.scan)
        self._add_found()

    def try_read_more(self) -> bool:
        """Read on, because no known job can start. Return false if this claim has read enough.

        The search calls this repeatedly, and each call takes the first step that is still open:

        1. Read the newest unshelved jobs, if ``read`` has read only the arrivals.
        2. Take one step of the scan, even of a paused one. One step per claim is the most.
        3. Without a scan, begin one for the next call to continue. It looks for forgotten
           subqueues if those may be next. Otherwise it reads a large level again, provided that
           the pump has time for full housekeeping.
        """
        discovery = self._discovery
        if not self._has_read_newest:
            self._read_newest()
        elif self._has_scanned:
            return False
        elif discovery.scan:
            self._continue_scan(discovery.scan)
        elif self._backlog.has_run_out_of_remembered():
            discovery.scan_for_forgotten()
        elif discovery.is_large and self._claim.request.housekeeping is Housekeeping.FULL:
            discovery.begin_scan(has_shelves=self._has_shelves, with_shelved=False)
        else:
            return False
        self._add_found()
        return True

    def _is_scan_paused(self) -> bool:
        """Return whether the scan can wait, because the pump has enough subqueues to choose from.

        At least one of them must have a job that the scan has passed, so no unread job is older.
        """
        scan = self._discovery.scan
        ready = self._backlog.ready
        assert scan is not None
        # Enough means half as many as the pump can remember.
        has_enough = 2 * len(ready) >= self._claim.tuning.max_subqueues
        # A level has only one plain subqueue, so a share's oldest keyed one is among its first two.
        return has_enough and any(
            head.subqueue.key is not None and head.first <= scan.after
            for share in ready.shares.values()
            for head in share.by_age[:2]
        )

    def _read_newest(self) -> None:
        """Read the newest unshelved jobs, which in a small level are all of them."""
        claim = self._claim
        discovery = self._discovery
        self._has_read_newest = True
        size = claim.tuning.small_page
        firsts: Mapping[Subqueue, JobPosition] = {}
        count = 0
        if self._level.keyed_until:
            page = claim.tables.read_newest(self._level, since=FIRST_POSITION.due_at, size=size)
            firsts = page.firsts
            count = page.size
        self._note(firsts, unshelved_count=count)
        was_large, discovery.is_large = discovery.is_large, count == size
        if not discovery.is_large:
            self._record_complete_read(firsts)
        elif not was_large:
            discovery.look_again_at = claim.now
            discovery.arrivals_since = claim.now - claim.tuning.commit_margin

    def _record_complete_read(self, firsts: Mapping[Subqueue, JobPosition]) -> None:
        """Update the backlog after a read that has returned all unshelved jobs of the level."""
        discovery = self._discovery
        backlog = self._backlog
        if not self._has_shelves:
            self._remove(backlog.heads.keys() - firsts.keys() - {self._level.plain_subqueue})
            discovery.scan = backlog.forgotten = None
        elif discovery.scan and not discovery.scan.with_shelved:
            discovery.scan = None
        # A small level's unshelved jobs are few. So have the search measure the keys that block
        # them again, instead of waiting for the times at which those keys are expected to open.
        for subqueue in firsts.keys() & backlog.heads.keys():
            if key := backlog.heads[subqueue].blocked_by:
                backlog.openings.recheck(key)

    def _read_arrivals(self, keyed_until: datetime) -> None:
        """Read the jobs that have become due in a large level since the previous claim."""
        claim = self._claim
        discovery = self._discovery
        if keyed_until >= discovery.arrivals_since:
            size = claim.scan_page_size
            page = claim.tables.read_newest(self._level, since=discovery.arrivals_since, size=size)
            self._note(page.firsts, unshelved_count=page.size)
            if page.size == size:  # Some were left out.
                discovery.look_again_at = claim.now
        discovery.arrivals_since = claim.now - claim.tuning.commit_margin

    def _continue_scan(self, scan: Scan) -> None:
        """Take a scan's next step, which is to list all subqueues or else to read one page."""
        self._has_scanned = True
        is_beginning = not scan.jobs
        if (is_beginning and self._try_list_all(scan)) or self._try_finish_with_page(scan):
            self._end_scan(scan)
        elif is_beginning:  # No share waits for its turn until the scan has reached it.
            self._list_shares(scan)

    def _try_finish_with_page(self, scan: Scan) -> bool:
        """Read a scan's next page, and return whether it was the last."""
        claim = self._claim
        size = self._claim.scan_page_size
        page = claim.tables.read_page(
            self._level, after=scan.after, size=size, with_shelved=scan.with_shelved
        )
        claim.jobs_scanned += page.size
        if scan.with_shelved:
            self.shelved_count += page.size
        self._note(page.firsts, unshelved_count=0 if scan.with_shelved else page.size)
        scan.after = page.end.job if page.end else scan.after
        scan.jobs += page.size
        scan.subqueues += len(page.firsts)
        return page.size < size

    def _try_list_all(self, scan: Scan) -> bool:
        """List the subqueues with one index lookup each, which is cheap beside any backlog.

        Return whether they are few enough for that.
        """
        listed, is_complete = self._claim.list_subqueues(
            self._level.queue, with_shelved=scan.with_shelved, one_per_share=False
        )
        self._note_listed(listed)
        return is_complete

    def _list_shares(self, scan: Scan) -> None:
        """Find one subqueue of each share, so that shares ahead of the scan get their turns."""
        listed, _is_complete = self._claim.list_subqueues(
            self._level.queue, with_shelved=scan.with_shelved, one_per_share=True
        )
        self._note_listed(listed)
        self._schedule_next_look(jobs=0, subqueues=len(listed))

    def _end_scan(self, scan: Scan) -> None:
        discovery = self._discovery
        self._remove(scan.unseen.difference(self._found))
        discovery.scan = None
        discovery.has_finished_a_scan = True
        # A scan that has only listed subqueues does not know how many jobs they have.
        # The level becomes small only if a scan of its unshelved jobs has read just a few.
        has_become_small = not scan.with_shelved and 0 < scan.jobs < self._claim.tuning.small_page
        discovery.is_large = discovery.is_large and not has_become_small
        self._schedule_next_look(jobs=scan.jobs, subqueues=scan.subqueues)

    def _schedule_next_look(self, *, jobs: int, subqueues: int) -> None:
        pause = _SCAN_PACE.pause_after_reading(jobs + subqueues * _JOBS_PER_SUBQUEUE)
        claim = self._claim
        self._discovery.look_again_at = claim.now + max(pause, claim.tuning.rescan_every)

    def _note_listed(self, listed: Mapping[Subqueue, JobPosition]) -> None:
        priority = self._level.priority
        now = self._claim.now
        self._note(
            {
                subqueue: first
                for subqueue, first in listed.items()
                if subqueue.priority == priority and first.due_at <= now
            }
        )

    def _note(self, firsts: Mapping[Subqueue, JobPosition], *, unshelved_count: int = 0) -> None:
        """Collect what was read. Adding all of it at once makes the first turns go by age."""
        found = self._found
        for subqueue, first in firsts.items():
            found[subqueue] = min(first, found.get(subqueue, first))
        if unshelved_count:
            self.unshelved.update(firsts)
            self.unshelved_count += unshelved_count

    def _add_found(self) -> None:
        found, self._found = self._found, {}
        is_new_backlog = self._discovery.is_large and not self._backlog.heads
        are_many = is_new_backlog or len(found) >= self._claim.tuning.small_page
        self._discovery.add(found, self._claim, are_many=are_many)

    def _remove(self, subqueues: Iterable[Subqueue]) -> None:
        for subqueue in subqueues:
            self._backlog.remove(subqueue)
