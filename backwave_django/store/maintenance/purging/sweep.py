"""One call of the purge: the order of its steps, its transaction and the size of its batch."""

from datetime import datetime

from msgspec import Struct

from backwave_django.core.contract import SweepResult
from backwave_django.core.lifecycle.type_retention import JobPeriods
from backwave_django.store.endings.lost_dependents import delete_old_notices
from backwave_django.store.maintenance.purging.candidates import PurgePass, choose_jobs_to_purge
from backwave_django.store.maintenance.purging.jobs import purge_jobs
from backwave_django.store.maintenance.purging.limit_state import purge_limit_state
from backwave_django.store.maintenance.purging.records import (
    delete_old_failure_groups,
    purge_records,
)
from backwave_django.store.maintenance.purging.snoozes import purge_old_snoozes
from backwave_django.store.report.attempt_counts import delete_old_attempt_counts
from backwave_django.store.retention_rules import read_job_periods
from backwave_django.store.sql.faults import database_errors, is_foreign_key_violation
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.write_lock import yield_to_other_writers


def purge(session: Session, *, limit: int, now: datetime) -> SweepResult:
    """Delete rows past their retention; see ``Store.purge``."""
    purge_limit_state(session, now=now)
    counted_until = session.settings.retention.purge_cutoff("attempt_counts", now=now)
    if counted_until is not None:
        delete_old_attempt_counts(session, before=counted_until)
    delete_old_failure_groups(session, now=now)
    delete_old_notices(session, now=now)
    purge_records(session, now=now)
    periods = read_job_periods(session)
    count, has_more_jobs = _purge_batch_halving_on_fk_error(session, periods, limit=limit, now=now)
    has_more_snoozes = purge_old_snoozes(session, periods, limit=limit, now=now)
    full = has_more_jobs or has_more_snoozes
    if full:
        yield_to_other_writers(session)
    return SweepResult(count=count, full=full, clock=session.clock())


class _ReducedPurgeBatchSize(Struct):
    """The size of the next batch, while foreign keys keep it below the caller's limit."""

    reduced: int | None = None


def _purge_batch_halving_on_fk_error(
    session: Session, periods: JobPeriods, *, limit: int, now: datetime
) -> tuple[int, bool]:
    """Purge one batch. Return how many jobs were deleted, and whether the batch was full.

    A foreign key of the project may refuse the commit, without saying for which jobs. The batch is
    then halved until it succeeds or has a single job, which stays for a day.
    """
    batch = session.get_state(_ReducedPurgeBatchSize)
    size = min(batch.reduced or limit, limit)
    is_referenced = False
    while True:
        try:
            count, kept = _purge_batch(
                session, periods, limit=size, postpone_all=is_referenced, now=now
            )
        except database_errors() as error:
            if is_referenced or not is_foreign_key_violation(error):
                raise
            if size == 1:
                is_referenced = True  # The next try keeps this job.
            size = max(size // 2, 1)
        else:
            full = count + kept == size
            if not full or size >= limit:
                batch.reduced = None
            elif is_referenced:  # The job's neighbours are likely to be referenced too.
                batch.reduced = size
            else:  # Grow back towards the caller's limit.
                batch.reduced = 2 * size
            return count, full


def _purge_batch(
    session: Session, periods: JobPeriods, *, limit: int, postpone_all: bool, now: datetime
) -> tuple[int, int]:
    """Delete old jobs in one transaction.

    Return how many were deleted, and how many were postponed for a day.
    """
    batch = choose_jobs_to_purge(session, periods, limit=limit, now=now)
    counts = (0, 0)
    if batch.jobs:
        with session.executor.transaction():
            counts = purge_jobs(session, batch.jobs, periods, postpone_all=postpone_all, now=now)
    # The pass advances only after the commit. If some jobs were locked, it ends here.
    session.get_state(PurgePass).targets = batch.targets_left if sum(counts) == limit else ()
    return counts
