"""Parking: how the due jobs of a paused job type get out of the claim's way, and come back.

Claims never lease a job of a paused type, but skipping such jobs takes time. So pumps *park* them:
they postpone the jobs to the end of the pause, and keep the real due times in a table of their own.
A parked job is not due, so it also raises no alert. If it has a ``limit_key``, its ``shelf``
column is set too, which takes it out of the index range that polls read. When the pause has ended,
pumps restore the due times, and the jobs regain their places in the queue.

Both steps lock the pause's row. So no job is parked after the last one has been restored.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.bounds import UNTIL_RESUMED
from backwave_django.core.claim.tables import PARKED_SHELF
from backwave_django.store.hints import announce_jobs_in_any_queue
from backwave_django.store.sql.blocking import is_pause_active
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement, fill_sql
from backwave_django.store.sql.steps import lock_by_ids_sql

#: The maximum number of jobs that one transaction parks or restores.
PARKING_BATCH_SIZE: Final = 1_000


class JobTypePauseRow(NamedTuple):
    """The pause of the job type ``name``, which may have ended.

    A pause ``is_finished`` once it has ended and all of its parked jobs have been restored.
    """

    name: str
    paused_until: datetime | None
    is_finished: bool = False

    def is_active(self, *, now: datetime) -> bool:
        """Return whether the job type is paused at ``now``."""
        return not self.is_finished and is_pause_active(self.paused_until, now=now)


SELECT_PAUSES: Final = "SELECT p.name, p.paused_until, p.is_finished FROM {type_pause} p"
_LOCK_PAUSE: Final = Statement(SELECT_PAUSES + " WHERE p.name = %(name)s {lock:p}", JobTypePauseRow)
_TRY_LOCK_JOBS: Final = Statement(lock_by_ids_sql("job", among="jobs"), IdRow)
_TRY_LOCK_DUE_JOBS: Final = Statement(
    lock_by_ids_sql(
        "job",
        among="jobs",
        extra_condition="AND (t.state = 'scheduled' AND t.due_at <= %(now)s) IS TRUE",
    ),
    IdRow,
)
_SELECT_ALREADY_PARKED: Final = Statement(
    "SELECT p.id FROM {parked} p WHERE p.id {any:jobs}", IdRow
)
_EXTEND_PARKING: Final = Statement(
    "UPDATE {parked}{index:PRIMARY} SET pause = %(name)s, parked_until = %(until)s"
    " WHERE id {any:jobs}"
)
_SAVE_DUE_TIMES: Final = Statement(
    """
INSERT INTO {parked} (id, pause, priority, due_at, parked_until)
SELECT j.id, %(name)s, j.priority, j.due_at, {instant:until}
FROM {job} j{index:PRIMARY} WHERE j.id {any:jobs}
"""
)
# In this statement alone, ``{parked}`` is the number of the shelf for parked jobs, and not a table.
_POSTPONE_JOBS: Final = Statement(
    fill_sql(
        """
UPDATE {job}{index:PRIMARY} SET due_at = %(until)s,
  shelf = CASE WHEN limit_key IS NOT NULL THEN {parked} END
WHERE id {any:jobs}
""",
        parked=str(PARKED_SHELF),
    )
)
_SELECT_FIRST_PARKED_JOBS: Final = Statement(
    """
SELECT p.id FROM {parked} p {in_index_order}
WHERE p.pause = %(name)s ORDER BY p.priority, p.due_at LIMIT %(limit)s
""",
    IdRow,
)
_SELECT_EXISTING_JOBS: Final = Statement("SELECT j.id FROM {job} j WHERE j.id {any:jobs}", IdRow)
# A job that has got another due time meanwhile, for example from a debounce, keeps that one.
_RESTORE_DUE_TIMES: Final = Statement(
    """
UPDATE {job}{index:PRIMARY} SET shelf = NULL, due_at = COALESCE(
  (SELECT p.due_at FROM {parked} p WHERE p.id = {job}.id AND p.parked_until = {job}.due_at), due_at)
WHERE id {any:jobs}
"""
)
_DELETE_PARKED_ROWS: Final = Statement("{delete:parked jobs}")
_MARK_PAUSE_FINISHED: Final = Statement(
    "UPDATE {type_pause} SET is_finished = {true} WHERE name = %(name)s"
)


def lock_pause(session: Session, name: str) -> JobTypePauseRow:
    """Lock and return the pause of a job type, which must have a row."""
    return session.executor.fetch(_LOCK_PAUSE, {"name": name})[0]


def park_jobs(session: Session, name: str, job_ids: Sequence[UUID], *, now: datetime) -> None:
    """Park due jobs under the pause ``name``, if it has not ended.

    Locked jobs are skipped.
    """
    executor = session.executor
    with executor.transaction():
        pause = lock_pause(session, name)
        if not pause.is_active(now=now):
            return
        if not (locked := _select_ids(session, _TRY_LOCK_DUE_JOBS, job_ids, now=now)):
            return
        until = pause.paused_until or UNTIL_RESUMED
        # A parked job is due again if the pause was extended, or if an operator chose "Run now".
        parked_before = _select_ids(session, _SELECT_ALREADY_PARKED, locked)
        if parked_before:
            executor.execute(_EXTEND_PARKING, {"jobs": parked_before, "name": name, "until": until})
        if new := list(set(locked).difference(parked_before)):
            executor.execute(_SAVE_DUE_TIMES, {"jobs": new, "name": name, "until": until})
        executor.execute(_POSTPONE_JOBS, {"jobs": locked, "until": until})


def restore_parked_jobs(session: Session, name: str, *, now: datetime) -> bool:
    """Restore some parked jobs of a pause that has ended, in the order in which they start.

    Return whether another call would restore more. Locked jobs are left for a later call.
    """
    executor = session.executor
    with executor.transaction():
        if lock_pause(session, name).is_active(now=now):
            return False
        parked = [
            row.id
            for row in executor.fetch(
                _SELECT_FIRST_PARKED_JOBS, {"name": name, "limit": PARKING_BATCH_SIZE}
            )
        ]
        locked = _select_ids(session, _TRY_LOCK_JOBS, parked)
        # A job that we could not lock either was deleted, or is locked by another transaction. Only
        # the latter keeps its row for a later call.
        skipped = set(
            _select_ids(session, _SELECT_EXISTING_JOBS, list(set(parked).difference(locked)))
        )
        if locked:
            executor.execute(_RESTORE_DUE_TIMES, {"jobs": locked})
            announce_jobs_in_any_queue(session)
        if restored := [job_id for job_id in parked if job_id not in skipped]:
            executor.execute(_DELETE_PARKED_ROWS, {"jobs": restored})
        if len(parked) < PARKING_BATCH_SIZE and not skipped:
            executor.execute(_MARK_PAUSE_FINISHED, {"name": name})
    return len(parked) == PARKING_BATCH_SIZE and bool(restored)


def _select_ids(
    session: Session, statement: Statement[IdRow], job_ids: Sequence[UUID], **parameters: object
) -> list[UUID]:
    if not job_ids:
        return []
    rows = session.executor.fetch(statement, {"jobs": list(job_ids), **parameters})
    return [row.id for row in rows]
