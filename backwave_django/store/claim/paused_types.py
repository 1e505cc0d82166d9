"""Paused job types in a claim: which types to skip, and which jobs to park or restore.

A pause is *active* while its job type is paused, and has *ended* after that. It is *unfinished*
until it has ended and all its parked jobs have been restored.

A claim does the work in this module only if its survey of the queues has found an unfinished pause.
The claim reads a few pages of due jobs, from where the last claim stopped, and parks the paused
ones. Parked jobs are read again if they come due because their pause was extended.

A level's keyed jobs are in another index than its plain ones, so each kind has its own scan.
Shelves are read only once. All of this counts as housekeeping, of which a busy pump may do only one
batch per claim, or none.
"""

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from itertools import chain
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct, field

from backwave_django.core.claim.tables import PARKED_SHELF, ShelfPosition, Survey
from backwave_django.core.housekeeping import Housekeeping, Pace
from backwave_django.core.limits.subqueues import FIRST_POSITION, JobPosition
from backwave_django.jobs.declare.registry import registry
from backwave_django.store.claim.housekeeping import HousekeepingMeter
from backwave_django.store.claim.indexes import (
    NEXT_PARKED_JOBS,
    NEXT_PLAIN_JOBS,
    NEXT_SHELVED_JOBS,
    NEXT_UNSHELVED_JOBS,
    PARKED_JOBS,
    PriorityDueRow,
    build_first_due_scan,
    position_parameters,
)
from backwave_django.store.claim.parking import (
    PARKING_BATCH_SIZE,
    SELECT_PAUSES,
    JobTypePauseRow,
    park_jobs,
    restore_parked_jobs,
)
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.write_lock import yield_to_other_writers

#: How often a pump that has read all due jobs of a level reads those that have become due since.
_NEW_JOBS_SCAN_INTERVAL: Final = timedelta(seconds=1)
#: A scan that has reached the end starts again, to find jobs that were locked or committed late.
_RESCAN_PACE: Final = Pace(200, min_pause=timedelta(seconds=10), max_pause=timedelta(hours=1))
#: One claim restores up to this many batches. A job that is still parked is not counted as due,
#: and gets no turn to start.
_MAX_RESTORE_BATCHES_PER_CLAIM: Final = 10

_SELECT_UNFINISHED_PAUSES: Final = Statement(
    SELECT_PAUSES + " WHERE p.is_finished = {false}", JobTypePauseRow
)


class _DueJobRow(NamedTuple):
    shelf: int | None
    priority: int
    due_at: datetime
    id: UUID
    wire_name: str

    @property
    def position(self) -> ShelfPosition:
        return ShelfPosition(self.shelf or 0, self.priority, JobPosition(self.due_at, self.id.int))


_COLUMNS: Final = "j.shelf, j.priority, j.due_at, j.id, j.wire_name"
SELECT_DUE_PLAIN_PAGE: Final = NEXT_PLAIN_JOBS.select(_COLUMNS, _DueJobRow)
SELECT_DUE_KEYED_PAGE: Final = NEXT_UNSHELVED_JOBS.select(_COLUMNS, _DueJobRow)
SELECT_DUE_PARKED_PAGE: Final = NEXT_PARKED_JOBS.select(_COLUMNS, _DueJobRow)
SELECT_SHELVED_PAGE: Final = NEXT_SHELVED_JOBS.select(_COLUMNS, _DueJobRow)
_FIRST_PARKED_JOB_OF_EACH_PRIORITY: Final = build_first_due_scan(PARKED_JOBS)


class _DueJobs(NamedTuple):
    """The plain, keyed or parked due jobs of one level, and the statement that reads them."""

    queue: str
    priority: int
    select_page: Statement[_DueJobRow]


class _ParkingScanPosition(Struct):
    """A pump's progress through the plain, keyed or parked due jobs of one level."""

    after: JobPosition = FIRST_POSITION
    jobs_read: int = 0
    #: When the scan last reached the end, or ``None`` while it has more to read.
    caught_up_at: datetime | None = None
    # When the scan starts again from the beginning; see ``_RESCAN_PACE``.
    expires_at: datetime | None = None

    def advance(self, page: Sequence[_DueJobRow], *, now: datetime) -> None:
        self.jobs_read += len(page)
        if page:
            self.after = page[-1].position.job
        self.caught_up_at = now if len(page) < PARKING_BATCH_SIZE else None
        if self.caught_up_at and self.expires_at is None:
            self.expires_at = now + _RESCAN_PACE.pause_after_reading(self.jobs_read)


class PausedJobTypeCache(Struct):
    """The paused job types, as a connection last read them.

    It also keeps the position of each scan for jobs to park.
    """

    #: Each name and alias of a paused type, with the name of its pause.
    pauses: dict[str, str] = field(default_factory=dict)
    scans: dict[_DueJobs, _ParkingScanPosition] = field(default_factory=dict)
    shelves_read_until: dict[str, ShelfPosition] = field(default_factory=dict)
    #: The rows of the active pauses.
    active: list[JobTypePauseRow] = field(default_factory=list)
    #: For each queue, the first parked job of each priority. It is read again if the pauses change.
    first_parked: dict[str, list[PriorityDueRow]] = field(default_factory=dict)
    #: Whether a pause has ended, and the last survey has not restored all its jobs.
    has_more_to_restore: bool = False

    @property
    def names(self) -> list[str]:
        """The job names that claims must skip."""
        return list(self.pauses)

    def update(self, active: list[JobTypePauseRow]) -> None:
        """Remember the pauses, and start all scans again if they have changed."""
        # A deploy may have renamed the type since it was paused.
        pause_by_job_name = registry.map_aliases([pause.name for pause in active])
        if (pause_by_job_name, active) != (self.pauses, self.active):
            self.active = active
            self.first_parked = {}
            self.pauses = pause_by_job_name
            self.scans = {}
            self.shelves_read_until = {}


def load_job_type_pauses(
    session: Session, *, any_unfinished: bool, now: datetime
) -> list[JobTypePauseRow]:
    """Return the unfinished pauses of job types.

    This also caches which types the connection's claims must skip.
    """
    pauses = session.executor.fetch(_SELECT_UNFINISHED_PAUSES, {}) if any_unfinished else []
    active = sorted(pause for pause in pauses if pause.is_active(now=now))
    session.get_state(PausedJobTypeCache).update(active)
    return pauses


def restore_jobs_of_ended_pauses(
    session: Session,
    pauses: Sequence[JobTypePauseRow],
    housekeeping: HousekeepingMeter,
    *,
    now: datetime,
) -> bool:
    """Restore some jobs of each pause that has ended.

    Return whether any job may have changed.
    """
    ended = [pause.name for pause in pauses if not pause.is_active(now=now)]
    memory = session.get_state(PausedJobTypeCache)
    if not (ended and housekeeping.may_work):
        memory.has_more_to_restore = bool(ended)
        return False
    memory.has_more_to_restore = False
    batches = _MAX_RESTORE_BATCHES_PER_CLAIM if housekeeping.allowance is Housekeeping.FULL else 1
    with housekeeping.measure():
        for name in ended:
            for batch in range(batches):
                if batch:
                    yield_to_other_writers(session)
                if not restore_parked_jobs(session, name, now=now):
                    break
            else:  # This pause has used all its batches, and still has parked jobs.
                memory.has_more_to_restore = True
    return True


def park_paused_jobs(
    session: Session, survey: Survey, housekeeping: HousekeepingMeter, *, now: datetime
) -> bool:
    """Park the paused jobs in the next pages of due jobs. Return whether more pages are left."""
    pause_by_job_name = session.get_state(PausedJobTypeCache).pauses
    if not pause_by_job_name:
        return False
    if not housekeeping.may_work:
        return _has_unread_pages(session, survey, now)
    # A full page means that its scan has more to read, so a later claim must go on anyway. A busy
    # pump stops at the first such page, and any other once it has also read ``enough_jobs``.
    enough_jobs = session.tuning.page if housekeeping.allowance is Housekeeping.FULL else 0
    jobs_read = 0
    has_more = False
    with housekeeping.measure():
        for page in chain(
            _iter_level_pages(session, survey, now), _iter_shelf_pages(session, survey)
        ):
            for name, pause in pause_by_job_name.items():
                if job_ids := [job.id for job in page if job.wire_name == name]:
                    park_jobs(session, pause, job_ids, now=now)
            jobs_read += len(page)
            has_more |= len(page) == PARKING_BATCH_SIZE
            if has_more and jobs_read >= enough_jobs:
                break
    return has_more


def _has_unread_pages(session: Session, survey: Survey, now: datetime) -> bool:
    """Return whether a level's scan has not reached its end, or a shelf is still unread."""
    memory = session.get_state(PausedJobTypeCache)
    scans = map(memory.scans.get, _iter_scan_targets(session, survey, now))
    return any(scan is None or scan.caught_up_at is None for scan in scans) or any(
        _iter_unread_shelves(memory, survey)
    )


def _iter_level_pages(
    session: Session, survey: Survey, now: datetime
) -> Iterator[list[_DueJobRow]]:
    """Yield the next page of the plain, the unshelved and the due parked jobs of each level.

    A scan that has reached its end rests for ``_NEW_JOBS_SCAN_INTERVAL``, and then reads on from
    there. Once it has expired, it starts again from the beginning.
    """
    scans = session.get_state(PausedJobTypeCache).scans
    for due_jobs in _iter_scan_targets(session, survey, now):
        scan = scans.setdefault(due_jobs, _ParkingScanPosition())
        if scan.expires_at and scan.expires_at <= now:
            scan = scans[due_jobs] = _ParkingScanPosition()
        # ``abs`` ends the rest if the clock has been set back.
        elif scan.caught_up_at and abs(now - scan.caught_up_at) < _NEW_JOBS_SCAN_INTERVAL:
            continue
        after = ShelfPosition(0, due_jobs.priority, scan.after)
        page = session.executor.fetch(
            due_jobs.select_page,
            {**position_parameters(due_jobs.queue, after, size=PARKING_BATCH_SIZE), "now": now},
        )
        scan.advance(page, now=now)
        yield page


def _iter_scan_targets(session: Session, survey: Survey, now: datetime) -> Iterator[_DueJobs]:
    """Yield each level's due plain jobs, its due keyed jobs, and its parked jobs that are due."""
    for level in survey.levels:
        if level.has_plain:
            yield _DueJobs(level.queue, level.priority, SELECT_DUE_PLAIN_PAGE)
        if level.keyed_until:
            yield _DueJobs(level.queue, level.priority, SELECT_DUE_KEYED_PAGE)
    first_parked = session.get_state(PausedJobTypeCache).first_parked
    for queue, last_shelf in survey.last_shelves.items():
        # Parked jobs are on a shelf of their own, so a queue without shelves has none.
        if last_shelf is not None and queue not in first_parked:
            first_jobs = _FIRST_PARKED_JOB_OF_EACH_PRIORITY(session.executor, {"queue": queue})
            first_parked[queue] = list(first_jobs)
        for job in first_parked.get(queue, ()):
            if job.due_at <= now:
                yield _DueJobs(queue, job.priority, SELECT_DUE_PARKED_PAGE)


def _iter_unread_shelves(
    memory: PausedJobTypeCache, survey: Survey
) -> Iterator[tuple[str, ShelfPosition, int]]:
    """Yield each queue with unread shelves, the position to read on from, and its last shelf."""
    for queue, last_shelf in survey.last_shelves.items():
        after = memory.shelves_read_until.get(queue, ShelfPosition(PARKED_SHELF + 1))
        if last_shelf is not None and last_shelf >= after.shelf:
            yield queue, after, last_shelf


def _iter_shelf_pages(session: Session, survey: Survey) -> Iterator[list[_DueJobRow]]:
    """Yield the next page of each queue's shelved jobs."""
    memory = session.get_state(PausedJobTypeCache)
    for queue, after, last_shelf in _iter_unread_shelves(memory, survey):
        page = session.executor.fetch(
            SELECT_SHELVED_PAGE, position_parameters(queue, after, size=PARKING_BATCH_SIZE)
        )
        is_full = len(page) == PARKING_BATCH_SIZE
        end = page[-1].position if is_full else ShelfPosition(last_shelf + 1)
        memory.shelves_read_until[queue] = end
        yield page
