"""Deletes what an owner has left: its ended jobs, its schedules and its Celery results.

Pumps erase a closed owner in stages, one page of rows per transaction. Each public function handles
one page, and returns the owner's new row, or ``None`` if its stage has no more rows.

An obstacle to the erasure is noted in the owner's row. If a marked job has failed, no job is
deleted, because its requeue may need any of them.
"""

from collections import Counter
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct

from backwave_django.core.bounds import MAX_BATCH
from backwave_django.core.lifecycle import owners
from backwave_django.core.lifecycle.job import IfDuplicate
from backwave_django.core.lifecycle.owners import ClosedOwner, Exemption, Obstacle
from backwave_django.core.lifecycle.retention import Retention
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.workflows import FAILED_STATES
from backwave_django.store.job_deletion import delete_jobs, find_deletable_jobs
from backwave_django.store.job_locks import lock_job_ids
from backwave_django.store.schedules.rows import remove_schedule, try_lock_schedules
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

_CHECK_BATCH: Final = 5_000
#: No job has ended before this, and every database and time zone can express it.
_LONG_AGO: Final = datetime.fromisoformat("1900-01-01T00:00Z")


class _EndedJobRow(NamedTuple):
    id: UUID
    terminal_at: datetime | None
    state: JobState
    exemption: Exemption | None
    if_duplicate: str | None
    queue: str
    is_dismissed: bool

    def is_left_to_retention(self, retention: Retention, *, now: datetime) -> bool:
        """Return whether this is a marked job whose unique key keeps its work from being repeated.

        Deleting the job would free that key, so it stays for the period of its group or project.
        If its type has a longer one, the first of the daily visits after that deletes it.
        """
        if self.exemption is not Exemption.MARKED or self.terminal_at is None:
            return False
        cutoff = retention.purge_cutoff(self.state, queue=self.queue, now=now)
        if cutoff is not None and self.terminal_at < cutoff:
            return False
        if self.if_duplicate == IfDuplicate.ALLOW_AFTER_FAILURE:
            return self.state is JobState.SUCCEEDED
        return self.if_duplicate == IfDuplicate.REJECT and self.state not in FAILED_STATES

    @property
    def is_failed_marked_job(self) -> bool:
        """Whether this is work that had to be done, and has been neither done nor dismissed."""
        has_failed = self.state in FAILED_STATES and not self.is_dismissed
        return self.exemption is Exemption.MARKED and has_failed


_COLUMNS_SQL: Final = """SELECT j.id, j.terminal_at, j.state, j.exemption, j.if_duplicate, j.queue,
  (j.dismissed_ending = j.terminal_at) IS TRUE AS is_dismissed"""
SELECT_ENDED_JOBS: Final = Statement(
    _COLUMNS_SQL
    + """
FROM {job} j{index:backwave_job_owner} {in_index_order}
WHERE j.owner = %(owner)s AND j.terminal_at >= %(at)s AND (j.terminal_at > %(at)s OR j.id > %(id)s)
ORDER BY j.terminal_at, j.id LIMIT %(limit)s
""",
    _EndedJobRow,
)
_SELECT_JOBS_BY_ID: Final = Statement(
    _COLUMNS_SQL + " FROM {job} j{index:PRIMARY} WHERE j.id {any:jobs}",
    _EndedJobRow,
)
# ``job_owner`` is the owner to erase, while ``owner`` says whose code has stored the schedule. One
# with an ``owner`` but no ``shape`` is declared in code, and would only come back.
_SELECT_SCHEDULES: Final = Statement(
    """
SELECT s.name FROM {schedule} s{index:backwave_schedule_job_owner}
WHERE s.job_owner = %(owner)s AND (s.shape <> '' OR s.owner IS NULL) ORDER BY s.name LIMIT %(limit)s
"""
)
_SELECT_CELERY_VALUES: Final = Statement(
    "SELECT v.name FROM backwave_celeryvalue v{index:backwave_celery_value_owner}"
    " WHERE v.owner = %(owner)s LIMIT %(limit)s"
)
_DELETE_CELERY_VALUE: Final = Statement("DELETE FROM backwave_celeryvalue WHERE name = %(name)s")
# A chord that still waits for other owners' tasks needs these results. It drops them once it has
# succeeded, and if it fails, the next visit finds them.
_SELECT_PARTS_OF_ENDED_CHORDS: Final = Statement(
    """
SELECT p.id, p.chord_id FROM backwave_celerypart p{index:backwave_celery_part_owner}
WHERE p.owner = %(owner)s
  AND (SELECT c.expires_at FROM backwave_celerychord c WHERE c.name = p.chord_id) IS NOT NULL
LIMIT %(limit)s
"""
)
# Without this, a requeue of another member could complete the chord with some results missing.
_UNCOUNT_CHORD_PARTS: Final = Statement(
    "UPDATE backwave_celerychord SET ended = ended - %(count)s WHERE name = %(name)s"
)
_DELETE_CHORD_PART: Final = Statement("DELETE FROM backwave_celerypart WHERE id = %(id)s")


class DeletionBatch(Struct):
    """How many jobs a session deletes at once.

    A foreign key of the project may refuse the commit, without saying for which jobs. The batch is
    then halved until it succeeds or has a single job, which the next try leaves alone.
    """

    size: int = MAX_BATCH
    #: The jobs that the last transaction has tried to delete.
    tried: list[UUID] = []
    #: The job whose deletion a foreign key has refused, once the batch had only that job.
    referenced: UUID | None = None

    def record_refusal(self) -> None:
        """Record that a foreign key has refused the last batch."""
        if len(self.tried) == 1:
            (self.referenced,) = self.tried
        self.size = max(len(self.tried) // 2, 1)


def check_page_of_jobs(
    session: Session, owner: ClosedOwner, *, now: datetime
) -> ClosedOwner | None:
    """Look for a marked job that has failed among the next of an owner's ended jobs."""
    if owner.is_incomplete:  # One obstacle is enough to keep this visit from deleting jobs.
        return None
    page = _read_ended_jobs(session, owner, limit=_CHECK_BATCH)
    if not page:
        return None
    if failed := [job.id for job in page if job.is_failed_marked_job]:
        owner = owners.note_obstacle(owner, Obstacle.FAILED_JOB, job_id=failed[0], now=now)
    return owners.continue_after(owner, ended_at=page[-1].terminal_at, job_id=page[-1].id, now=now)


def delete_page_of_jobs(
    session: Session, owner: ClosedOwner, *, now: datetime
) -> ClosedOwner | None:
    """Delete the next of an owner's ended jobs, except those that must stay."""
    batch = session.get_state(DeletionBatch)
    page = _read_ended_jobs(session, owner, limit=batch.size)
    if not page:
        return None
    # Each job has the obstacle that applies if it gets no further: first that it cannot be locked,
    # and then that other jobs still need it (``SHARED_WORK``). Deleted jobs are taken out.
    obstacles = dict.fromkeys((job.id for job in page), Obstacle.LOCKED_ROW)
    if batch.referenced in obstacles:
        obstacles[batch.referenced] = Obstacle.FOREIGN_KEY
    else:  # Grow back after a halving. If this page is refused too, it is halved again.
        batch.size = min(2 * batch.size, MAX_BATCH)
    locked = lock_job_ids(session, obstacles.keys() - {batch.referenced}, may_wait=False)
    batch.referenced = None

    # Before we locked them, jobs may have been requeued, and may even have failed again.
    for job in session.executor.fetch(_SELECT_JOBS_BY_ID, {"jobs": sorted(locked)}):
        if job.is_left_to_retention(session.settings.retention, now=now):
            del obstacles[job.id]  # It will go by itself, so it is no obstacle.
        else:
            obstacles[job.id] = _find_obstacle_if_undeletable(job)
    # The jobs that have got this far can go, unless other jobs really need them.
    candidates = [job_id for job_id in locked if obstacles.get(job_id) is Obstacle.SHARED_WORK]
    deletable = find_deletable_jobs(session, candidates)
    batch.tried = [job.id for job in deletable]
    for job_id in batch.tried:
        del obstacles[job_id]
    # A deletion that skips some jobs does not say which, so this obstacle names none.
    if deletable and delete_jobs(session, deletable, may_wait=False) < len(deletable):
        owner = owners.note_obstacle(owner, Obstacle.LOCKED_ROW, job_id=None, now=now)

    for job_id, obstacle in obstacles.items():
        owner = owners.note_obstacle(owner, obstacle, job_id=job_id, now=now)
    return owners.continue_after(owner, ended_at=page[-1].terminal_at, job_id=page[-1].id, now=now)


def _find_obstacle_if_undeletable(job: _EndedJobRow) -> Obstacle:
    """Return the reason to give if a locked job cannot be deleted."""
    if job.terminal_at is None:
        return Obstacle.UNFINISHED_JOB
    return Obstacle.FAILED_JOB if job.is_failed_marked_job else Obstacle.SHARED_WORK


def _read_ended_jobs(session: Session, owner: ClosedOwner, *, limit: int) -> list[_EndedJobRow]:
    parameters = {
        "owner": owner.name,
        "at": owner.after_ended_at or _LONG_AGO,
        "id": owner.after_id or UUID(int=0),
        "limit": limit,
    }
    return session.executor.fetch(SELECT_ENDED_JOBS, parameters)


def delete_page_of_other_rows(
    session: Session, owner: ClosedOwner, *, now: datetime
) -> ClosedOwner | None:
    """Delete some of an owner's Celery results, or else some of its schedules."""
    executor = session.executor
    page = {"owner": owner.name, "limit": MAX_BATCH}
    if values := executor.fetch(_SELECT_CELERY_VALUES, page):
        executor.execute_many(_DELETE_CELERY_VALUE, [{"name": name} for (name,) in sorted(values)])
    elif parts := executor.fetch(_SELECT_PARTS_OF_ENDED_CHORDS, page):
        counts = sorted(Counter(chord for _id, chord in parts).items())
        executor.execute_many(_UNCOUNT_CHORD_PARTS, [{"name": c, "count": n} for c, n in counts])
        executor.execute_many(_DELETE_CHORD_PART, [{"id": part_id} for part_id, _chord in parts])
    elif names := [name for (name,) in executor.fetch(_SELECT_SCHEDULES, page)]:
        locked = try_lock_schedules(session, names)
        if not locked:
            held_up = owners.note_obstacle(owner, Obstacle.LOCKED_ROW, job_id=None, now=now)
            return owners.finish_stage(held_up, now=now)
        for schedule in locked.values():
            if schedule.spec.job_owner == owner.name:  # It may just have been given to another.
                remove_schedule(session, schedule.name)
    else:
        return None
    return owner._replace(visit_at=now)  # There may be more, so the next page is due at once.
