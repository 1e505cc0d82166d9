"""What a claim reads from a store and writes to it. ``store.claim.tables`` has the SQL."""

from collections.abc import Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from datetime import datetime
from typing import Final, NamedTuple, Protocol

from backwave_django.core.bounds import MAX_PRIORITY
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.limits.buckets import RateBucket
from backwave_django.core.limits.capacity import Capacity, Reservation
from backwave_django.core.limits.subqueues import FIRST_POSITION, JobPosition, QueueAndKey, Subqueue


class Level(NamedTuple):
    """The scheduled jobs with one queue and priority.

    ``has_plain`` says whether a plain job is due. ``keyed_until`` is ``None`` if no keyed job is
    due, and otherwise an upper bound for the due times of those that are. ``next_due`` is the first
    due time in the future. Shelved jobs count in none of these.
    """

    queue: str
    priority: int
    has_plain: bool = False
    keyed_until: datetime | None = None
    next_due: datetime | None = None

    @property
    def plain_subqueue(self) -> Subqueue:
        """The subqueue of this level's plain jobs."""
        return Subqueue(self.queue, self.priority)

    @property
    def is_due(self) -> bool:
        """Whether any job of this level is due."""
        return self.has_plain or self.keyed_until is not None


class Survey(NamedTuple):
    """The levels of the requested queues that are open and not paused, in claim order.

    ``last_shelves`` has each of these queues, with the highest shelf of its scheduled jobs, if any
    is shelved. ``limited`` has the queues that may have a limit or a window. ``opens_at`` is the
    next opening of a closed queue that has scheduled jobs, or the next end of a job type's pause.
    ``skipped_types`` names the job types that are not claimable.

    A store that ``has_floors`` saves time by not reading its indexes from the beginning. It may
    then have overlooked jobs, and looks again by ``opens_at``. Its reads begin at each level's
    oldest unshelved job, so one blocked job holds that position back, and is worth shelving.
    """

    levels: Sequence[Level]
    last_shelves: Mapping[str, int | None]
    limited: frozenset[str]
    clock: datetime
    opens_at: datetime | None = None
    skipped_types: frozenset[str] = frozenset()
    has_floors: bool = False


class ShelfPosition(NamedTuple):
    """A job's position in the order of a queue's shelves. The defaults are before a whole shelf."""

    shelf: int
    priority: int = -MAX_PRIORITY - 1
    job: JobPosition = FIRST_POSITION


#: The shelf of parked jobs. It has no place in the order of shelves.
PARKED_SHELF: Final = 0


class JobsPage(NamedTuple):
    """The keyed subqueues among ``size`` consecutive jobs, the last of which is at ``end``.

    ``firsts`` has the position of each subqueue's oldest claimable job in the page.
    ``has_early_jobs`` says whether the page has jobs that are not due yet.
    """

    firsts: Mapping[Subqueue, JobPosition]
    size: int
    end: ShelfPosition | None
    has_early_jobs: bool = False


class ClaimTables(Protocol):
    """A store's tables, as one claim of one pump sees them at one instant.

    A job is *claimable* if it is due, its deadline has not passed, its type is not paused, and the
    pump does not leave its type to others.
    """

    def survey(self) -> Survey:
        """Return the levels that have scheduled jobs."""

    def read_newest(self, level: Level, *, since: datetime, size: int) -> JobsPage:
        """Read the newest ``size`` unshelved keyed jobs of a level that are due since ``since``.

        Here and in ``read_page``, plain jobs may count in the size.
        """

    def read_page(
        self, level: Level, *, after: JobPosition, size: int, with_shelved: bool
    ) -> JobsPage:
        """Read the next ``size`` due keyed jobs of a level, in the order of their due times."""

    def read_shelves(self, queue: str, *, after: ShelfPosition, size: int) -> JobsPage:
        """Read the next ``size`` shelved jobs of a queue, in the order of their shelves."""

    def shelve(self, counts: Mapping[Level, int]) -> int:
        """Put the newest due keyed jobs of these levels on a new shelf, and return their number.

        ``counts`` says how many jobs to take from each level. Locked jobs are skipped, and nothing
        is shelved while another claim is shelving. Shelves are numbered in the order of their
        commits. Whatever leases a job, or changes its subqueue or due time, takes it off its shelf.
        """

    def unshelve_early_jobs(self, queue: str, *, from_shelf: int) -> None:
        """Take the jobs that are not due yet off this shelf and all later ones."""

    def list_keyed_priorities(self, queue: str) -> Sequence[int]:
        """Return the priorities in which a queue has due keyed jobs, shelved or not."""

    def list_subqueues(
        self, queue: str, *, limit: int, with_shelved: bool, one_per_share: bool
    ) -> Mapping[Subqueue, JobPosition] | None:
        """Return up to ``limit`` keyed subqueues, due or not, each with its first job.

        With ``one_per_share``, only the first subqueue of each share is listed. Without
        ``with_shelved``, the store may leave shelved jobs out.

        Return ``None`` while the store is still moving the jobs of paused types. The subqueues may
        then be full of such jobs, which ``read_jobs`` would have to pass over.
        """

    def find_subqueues(self, queue: str, key: str, *, limit: int) -> Mapping[Subqueue, JobPosition]:
        """Return the subqueues of the first ``limit`` jobs whose only limit key is ``key``.

        After a key's limit has changed, this finds its jobs sooner than a scan of the queue would.
        """

    def read_jobs(
        self, subqueues: Sequence[Subqueue], *, limit: int
    ) -> Mapping[Subqueue, Sequence[JobPosition]]:
        """Return the first ``limit`` claimable jobs of those ``subqueues`` that have any.

        All of the subqueues belong to one level.
        """

    def load_capacities(self, keys: Collection[str]) -> dict[str, Capacity]:
        """Return each key's limit and usage, not yet evaluated."""

    def read_limit_changes(self, *, after: int) -> tuple[Collection[str], int]:
        """Return the keys and patterns whose limits or holds operators have changed.

        Also return a number to pass as ``after`` next time, which is 0 at first. A change may be
        returned more than once.
        """

    def announce_freed_slots(self) -> tuple[Collection[str], bool]:
        """Tell all pumps of the slots that ended jobs have freed under kept limits.

        The pumps learn of the freed slots from ``read_limit_changes``.

        Return the keys that count those limits' slots, and whether there may be more.
        """

    def read_reservation_use_times(
        self, keys: Collection[QueueAndKey]
    ) -> Mapping[QueueAndKey, datetime]:
        """Return when jobs of these queues and limit keys last started in a reserved slot."""

    def clock(self) -> datetime:
        """Return the database's time."""

    def lock_scope(self) -> AbstractContextManager[None]:
        """Return a block in which keys can be locked. It commits and unlocks them at its end."""

    def lock(self, keys: Collection[str], *, wait_for: str | None = None) -> set[str]:
        """Lock those of ``keys`` that no other claim holds, and return them.

        If nothing is locked yet, the store may wait a moment for the key ``wait_for``.
        """

    def lease(
        self, counts: Mapping[Subqueue, int], *, limit: int
    ) -> Mapping[Subqueue, Sequence[LeasedJob]]:
        """Lease the first claimable jobs of each subqueue, in order, and ``limit`` at most in all.

        Jobs that another transaction has locked are skipped.
        """

    def lease_unlimited(self, subqueues: Sequence[Subqueue], *, limit: int) -> Sequence[LeasedJob]:
        """Lease up to ``limit`` jobs from plain subqueues whose queues have no limit, in order.

        Unlike ``lease``, this needs no locked keys, so one call can serve several levels.
        """

    def save_buckets(self, buckets: Mapping[str, RateBucket]) -> None:
        """Store the buckets of locked keys."""

    def save_reservations(self, changes: Mapping[str, Reservation | None]) -> None:
        """Store the reservations of locked keys. ``None`` ends one."""

    def record_reservation_use(self, keys: Collection[QueueAndKey]) -> None:
        """Record that jobs of these queues and limit keys have started in a reserved slot."""
