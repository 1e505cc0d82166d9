"""Putting jobs on shelves and taking them off; see ``core.claim.queues``.

If a full limit blocks 10,000 due jobs, each poll would have to read past them. So a claim shelves a
batch of them, by writing a new number into their ``shelf`` column. They stay scheduled, and each
pump reads a new shelf to learn of them.

An *early* job is on a shelf although it is not due.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Final
from uuid import UUID

from backwave_django.core.claim.tables import Level, ShelfPosition
from backwave_django.store.claim.indexes import (
    JOBS_BY_SHELF,
    NEWEST_UNSHELVED_JOBS,
    position_parameters,
)
from backwave_django.store.counters import try_take_next_number
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement
from backwave_django.store.sql.steps import chunked_statement, lock_by_ids_sql
from backwave_django.store.sql.write_lock import yield_to_other_writers

SELECT_NEWEST_IDS: Final = NEWEST_UNSHELVED_JOBS.select("j.id", IdRow)
SELECT_EARLY_IDS: Final = Statement(
    f"""
SELECT j.id FROM {JOBS_BY_SHELF}
  AND j.queue = %(queue)s AND j.shelf >= %(shelf)s AND j.due_at > %(now)s
ORDER BY j.shelf, j.priority, j.due_at, j.id
""",  # noqa: S608 - constants
    IdRow,
)
_TRY_LOCK_DUE_KEYED_JOBS: Final = chunked_statement(
    lock_by_ids_sql(
        "job",
        among="jobs",
        extra_condition=(
            "AND (t.state = 'scheduled' AND t.limit_key IS NOT NULL AND t.shelf IS NULL"
            " AND t.due_at <= %(now)s) IS TRUE"
        ),
    ),
    IdRow,
)
_TRY_LOCK_JOBS: Final = chunked_statement(lock_by_ids_sql("job", among="jobs"), IdRow)
_SET_SHELF: Final = chunked_statement(
    "UPDATE {job}{index:PRIMARY} SET shelf = %(shelf)s WHERE id {any:jobs}"
)


def shelve(session: Session, counts: Mapping[Level, int], *, now: datetime) -> int:
    """Put the newest jobs of these levels on a new shelf; see ``ClaimTables.shelve``."""
    executor = session.executor
    with executor.transaction():
        shelf = try_take_next_number(session, "shelves", now=now)
        if shelf is None:
            return 0
        job_ids: list[UUID] = []
        for level, count in counts.items():
            newest = position_parameters(level.queue, ShelfPosition(0, level.priority), size=count)
            job_ids += [row.id for row in executor.fetch(SELECT_NEWEST_IDS, {**newest, "now": now})]
        shelved = _set_shelf(session, _TRY_LOCK_DUE_KEYED_JOBS, job_ids, shelf, now=now)
    if shelved >= session.tuning.page:
        yield_to_other_writers(session)
    return shelved


def unshelve_early_jobs(session: Session, queue: str, *, from_shelf: int, now: datetime) -> None:
    """Take the jobs that are not due yet off this shelf and all later ones."""
    executor = session.executor
    if early := executor.fetch(SELECT_EARLY_IDS, {"queue": queue, "shelf": from_shelf, "now": now}):
        with executor.transaction():
            _set_shelf(session, _TRY_LOCK_JOBS, [row.id for row in early], None, now=now)


def _set_shelf(
    session: Session,
    try_lock: Statement[IdRow],
    job_ids: Sequence[UUID],
    shelf: int | None,
    *,
    now: datetime,
) -> int:
    """Set the shelf of the jobs that ``try_lock`` gets, and return their number."""
    executor = session.executor
    locked = executor.fetch(try_lock, {"jobs": list(job_ids), "now": now}) if job_ids else []
    if locked:
        executor.execute(_SET_SHELF, {"jobs": [row.id for row in locked], "shelf": shelf})
    return len(locked)
