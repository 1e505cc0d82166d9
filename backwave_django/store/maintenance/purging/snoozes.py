"""Purges the old snoozed attempts of unfinished jobs, which may poll for years.

Such a job keeps its newest ``KEPT_SNOOZES`` snoozes, those within its type's period for successes,
and all its other attempts. ``store.kept_slots`` relies on the newest ones: they prove as well as an
older snooze that the job is under way.
"""

from datetime import datetime, timedelta
from itertools import takewhile
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct

from backwave_django.core.bounds import KEPT_SNOOZES
from backwave_django.core.lifecycle.type_retention import JobPeriods
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement, fill_sql
from backwave_django.store.sql.steps import delete_found_ids_sql

_SEARCH_EVERY: Final = timedelta(hours=1)
_JOBS_PER_CALL: Final = 100
#: A job that snoozes for 30 s makes about half as many attempts between two searches.
_SNOOZES_PER_READ: Final = 250


class _BusyJobRow(NamedTuple):
    run: int
    id: UUID
    queue: str
    wire_name: str
    first_snooze_at: datetime | None


class _SnoozeRow(NamedTuple):
    id: int
    finished_at: datetime


# A snooze with a cause has ended its job, which was then requeued. Such an end stays.
_SNOOZES_OF_JOB_SQL: Final = """FROM {outcome} o{index:backwave_outcome_run}
  WHERE o.job_id = {job_id} AND o.run IS NOT NULL AND o.kind = 'snoozed' AND o.cause IS NULL"""
SELECT_JOBS_WITH_MANY_RUNS: Final = Statement(
    fill_sql(
        """
SELECT j.run, j.id, j.queue, j.wire_name,
  (SELECT o.finished_at {snoozes} ORDER BY o.run LIMIT 1) AS first_snooze_at
FROM {job} j{index:backwave_job_many_runs} {in_index_order}
WHERE j.run >= %(run)s AND (j.run > %(run)s OR j.id > %(id)s)
  AND j.run > {kept} AND j.terminal_at IS NULL
ORDER BY j.run, j.id LIMIT %(limit)s
""",
        snoozes=fill_sql(_SNOOZES_OF_JOB_SQL, job_id="j.id"),
        kept=str(KEPT_SNOOZES),
    ),
    _BusyJobRow,
)
# With a condition on the time, this would read all the job's snoozes that are still too young.
_SELECT_OLDEST_SNOOZES: Final = Statement(
    fill_sql(
        """
SELECT o.id, o.finished_at {snoozes}
  AND o.run < (SELECT o.run {snoozes} ORDER BY o.run DESC LIMIT 1 OFFSET {last_kept})
ORDER BY o.run LIMIT %(limit)s
""",
        snoozes=fill_sql(_SNOOZES_OF_JOB_SQL, job_id="%(job)s"),
        last_kept=str(KEPT_SNOOZES - 1),
    ),
    _SnoozeRow,
)
_DELETE_SNOOZES: Final = Statement(delete_found_ids_sql("outcome"))


class _SnoozeSearch(Struct):
    """When a session next looks for old snoozes, and the last job that it has finished with."""

    due_at: datetime | None = None
    run: int = 0
    id: UUID = UUID(int=0)


def purge_old_snoozes(session: Session, periods: JobPeriods, *, limit: int, now: datetime) -> bool:
    """Delete up to ``limit`` snoozed attempts, if a search is due. Return whether it must go on."""
    search = session.get_state(_SnoozeSearch)
    if search.due_at is not None and now < search.due_at:
        return False
    jobs = session.executor.fetch(
        SELECT_JOBS_WITH_MANY_RUNS, {"run": search.run, "id": search.id, "limit": _JOBS_PER_CALL}
    )
    for job in jobs:
        cutoff = periods.purge_cutoff(
            "succeeded", queue=job.queue, wire_name=job.wire_name, now=now
        )
        if cutoff and job.first_snooze_at and job.first_snooze_at < cutoff:
            limit -= _delete_snoozes(session, job.id, before=cutoff, limit=limit)
            if not limit:
                return True
        search.run, search.id = job.run, job.id
    if len(jobs) == _JOBS_PER_CALL:
        return True
    search.due_at, search.run = now + _SEARCH_EVERY, 0
    return False


def _delete_snoozes(session: Session, job_id: UUID, *, before: datetime, limit: int) -> int:
    """Delete up to ``limit`` of a job's oldest snoozes, and return how many."""
    deleted = 0
    while deleted < limit:
        page_size = min(limit - deleted, _SNOOZES_PER_READ)
        page = session.executor.fetch(_SELECT_OLDEST_SNOOZES, {"job": job_id, "limit": page_size})
        old = [row.id for row in takewhile(lambda row: row.finished_at < before, page)]
        if old:
            session.executor.execute(_DELETE_SNOOZES, {"found": old})
        deleted += len(old)
        if len(old) < page_size:
            break
    return deleted
