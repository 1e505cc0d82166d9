"""One call of the purge: the order of its steps, its transaction and the size of its batch."""

from datetime import datetime

from msgspec import Struct

from backwave_django.core.contract import SweepResult
from backwave_django.store.claim.floors import are_reads_slow
from backwave_django.store.endings.lost_dependents import delete_old_notices
from backwave_django.store.maintenance.purging.candidates import PurgeScanPosition
from backwave_django.store.maintenance.purging.jobs import purge_jobs
from backwave_django.store.maintenance.purging.limit_state import purge_limit_state
from backwave_django.store.maintenance.purging.records import (
    delete_old_failure_groups,
    is_record_target,
    purge_records,
)
from backwave_django.store.maintenance.purging.targets import PurgeTarget, find_purge_targets
from backwave_django.store.report.attempt_counts import delete_old_attempt_counts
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
    targets, clock = _find_or_reuse_targets(session, now=now)
    if not targets:
        return SweepResult(count=0, full=False, clock=session.record_database_time(clock))
    count, full = _purge_batch_halving_on_fk_error(session, targets, limit=limit, now=now)
    if full:
        yield_to_other_writers(session)
    return SweepResult(count=count, full=full, clock=session.clock())


def _find_or_reuse_targets(
    session: Session, *, now: datetime
) -> tuple[list[PurgeTarget], datetime]:
    """Return the targets that have anything to purge, and the time.

    In the middle of a backlog, reuse the last targets if dead rows make reads slow. A new search
    would have to read past all the jobs that were just deleted.
    """
    scan = session.get_state(PurgeScanPosition)
    if scan.targets and scan.can_continue(now=now) and are_reads_slow(session):
        return scan.targets, now
    scan.targets, clock = find_purge_targets(session.executor, session.settings.retention, now=now)
    return scan.targets, clock


class _ReducedPurgeBatchSize(Struct):
    """The size of the next batch, while foreign keys keep it below the caller's limit."""

    reduced: int | None = None


def _purge_batch_halving_on_fk_error(
    session: Session, targets: list[PurgeTarget], *, limit: int, now: datetime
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
                session, targets, limit=size, postpone_all=is_referenced, now=now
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
    session: Session, targets: list[PurgeTarget], *, limit: int, postpone_all: bool, now: datetime
) -> tuple[int, int]:
    """Delete old jobs and records in one transaction.

    Return how many jobs were deleted, and how many were postponed for a day.
    """
    with session.executor.transaction():
        job_targets = [target for target in targets if not is_record_target(target)]
        counts = purge_jobs(session, job_targets, limit=limit, postpone_all=postpone_all, now=now)
        for target in targets:
            if is_record_target(target):
                purge_records(session, target, now=now)
    return counts
