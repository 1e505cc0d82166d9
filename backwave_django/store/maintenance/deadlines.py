"""The settle sweep, for dependents that no report has settled, and jobs past their deadline.

The settle queue also has a row for each parent that has not ended yet, so it can be long, and a
sweep does not read all of it. Whoever leaves children unsettled adds a new row, and each sweep
reads the rows that are new to its session. It also continues a scan over the older ones. That finds
rows that were committed late, and those of parents that ended while another child was being linked.
"""

from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct

from backwave_django.core.bounds import SWEEP_BATCH
from backwave_django.core.contract import SweepResult
from backwave_django.core.lifecycle.outcomes import DEADLINE_FAILURE, OutcomeKind
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.store.maintenance.due import Sweep, get_cached_pending_sweeps
from backwave_django.store.report.dependents import (
    SettleQueueRow,
    add_to_settle_queue,
    delete_settle_queue_rows,
    settle_dependents,
)
from backwave_django.store.report.failure_groups import record_failures_of_jobs
from backwave_django.store.report.history import INSERT_OUTCOME, MARK_JOB_ENDED, build_outcome_row
from backwave_django.store.report.observers import enqueue_observers_for_jobs
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import chain_statements, lock_by_ids_sql
from backwave_django.store.sql.write_lock import yield_to_other_writers

#: The scan for deleted parents starts here, because no ID is lower.
_LOWEST_UUID: Final = UUID(int=0)
_MAX_ROW_ID: Final = 2**63 - 1
#: The scan over old rows of the settle queue goes on after a page with this many ended parents.
_MIN_ENDED_TO_CONTINUE: Final = SWEEP_BATCH // 10


class _SettleQueueStatusRow(NamedTuple):
    """A row of the settle queue. A parent that was deleted counts as ended."""

    id: int
    has_ended: bool


SELECT_SETTLE_QUEUE_PAGE: Final = Statement(
    f"""
SELECT s.id, COALESCE((SELECT p.state IN {{terminal}} FROM {{job}} p WHERE p.id = s.parent_id),
  {{true}}) AS has_ended
FROM {{settle}} s{{index:PRIMARY}} WHERE s.id > %(after)s AND s.id <= %(until)s
ORDER BY s.id LIMIT {SWEEP_BATCH}
""",  # noqa: S608 - a constant
    _SettleQueueStatusRow,
)
TRY_LOCK_SETTLE_ROWS: Final = Statement(
    lock_by_ids_sql("settle", columns=", t.parent_id"), SettleQueueRow
)


class _ParentRow(NamedTuple):
    """A job that others wait for; ``gone`` if somebody has deleted it."""

    id: UUID
    gone: bool


SELECT_AWAITED_PARENTS: Final = Statement(
    """
SELECT d.parent_id AS id, (SELECT p.id FROM {job} p WHERE p.id = d.parent_id) IS NULL AS gone
FROM {dependency} d{index:backwave_dependency_open}
WHERE {open:d} AND d.parent_id > %(after)s ORDER BY d.parent_id LIMIT %(limit)s
""",
    _ParentRow,
)


class _SettleScanPosition(Struct):
    """Where the searches of the last sweep stopped. Each sweep continues them."""

    #: The last parent that was checked for having been deleted.
    after: UUID = _LOWEST_UUID
    #: Rows of the settle queue with a higher ID count as new.
    new_after: int = 0
    #: The last of the older rows that was checked again.
    old_after: int = 0


class _JobPastDeadlineRow(NamedTuple):
    id: UUID
    run: int
    spent: int
    fingerprint: str | None


_JOBS_PAST_DEADLINE_SQL: Final = """
SELECT j.id, j.run, j.spent, j.fingerprint FROM {job} j{index:backwave_job_deadline}
WHERE j.state = 'scheduled' AND j.deadline IS NOT NULL AND j.deadline <= %(now)s
ORDER BY j.deadline, j.id LIMIT %(limit)s
"""
TRY_LOCK_JOBS_PAST_DEADLINE: Final = Statement(
    _JOBS_PAST_DEADLINE_SQL + "{skip_locked:j}",
    _JobPastDeadlineRow,
    stepwise=chain_statements(
        _JOBS_PAST_DEADLINE_SQL,
        lock_by_ids_sql(
            "job",
            columns=", t.run, t.spent, t.fingerprint",
            extra_condition="AND t.state = 'scheduled' AND t.deadline <= %(now)s",
        ),
        rows=_JobPastDeadlineRow,
    ),
)
_MARK_JOBS_FAILED: Final = Statement(
    """
UPDATE {job}{index:PRIMARY} SET fingerprint = COALESCE(fingerprint, %(fingerprint)s),
  failed_at = %(now)s WHERE id {any:jobs}
"""
)


def settle(session: Session, *, limit: int, now: datetime) -> SweepResult:
    """Update the children of ended parents, and end jobs past deadlines; see ``Store.settle``."""
    pending = get_cached_pending_sweeps(session, Sweep.SETTLE, now=now)
    # ``linked`` means that some job waits for another, and ``late`` that a job is past its
    # deadline.
    deleted_parents = _find_deleted_parents(session, limit=limit) if pending.linked else []
    is_queued = pending.last_queued is not None
    last_row_id = pending.last_queued or 0
    unsettled_rows = []
    if is_queued and not deleted_parents:
        unsettled_rows = _find_settle_rows_of_ended_parents(
            session, last_row_id=last_row_id, limit=limit
        )
    if not (unsettled_rows or pending.late or deleted_parents):
        return SweepResult(
            count=0, full=False, clock=pending.clock, has_shutdown_locks=pending.has_shutdown_locks
        )
    with session.executor.transaction():
        if deleted_parents:
            add_to_settle_queue(session, deleted_parents)
            unsettled_rows = _find_settle_rows_of_ended_parents(
                session, last_row_id=last_row_id, limit=limit
            )
        edges = 0
        if unsettled_rows:
            edges = _update_children_of_queued_parents(
                session, unsettled_rows, limit=limit, now=now
            )
        # Settling may have freed jobs that are late already.
        jobs = _expire_jobs_past_deadline(session, limit=limit, now=now)
        # Each expired job has released the next job in its line, which may be late too. Without
        # this check, such a line would take one sweep interval for each job.
        has_more = jobs and session.executor.fetch(
            TRY_LOCK_JOBS_PAST_DEADLINE, {"now": now, "limit": 1}
        )
    full = limit in {edges, jobs} or bool(has_more)
    if full:
        yield_to_other_writers(session)
    return SweepResult(
        count=edges + jobs,
        full=full,
        clock=session.clock(),
        has_shutdown_locks=pending.has_shutdown_locks,
    )


def _find_deleted_parents(session: Session, *, limit: int) -> list[UUID]:
    """Check the next ``limit`` open dependencies, and return their parents that were deleted."""
    scan = session.get_state(_SettleScanPosition)
    parents = session.executor.fetch(SELECT_AWAITED_PARENTS, {"after": scan.after, "limit": limit})
    scan.after = parents[-1].id if len(parents) == limit else _LOWEST_UUID
    return list(dict.fromkeys(parent.id for parent in parents if parent.gone))


def _find_settle_rows_of_ended_parents(
    session: Session, *, last_row_id: int, limit: int
) -> list[int]:
    """Return the rows of the settle queue whose parents have ended.

    ``last_row_id`` is the highest ID in the queue.
    """
    scan = session.get_state(_SettleScanPosition)
    old = _rescan_old_settle_rows(session, scan, limit=limit) if scan.new_after else []
    new: list[int] = []
    for _end, ended in _iter_settle_queue_pages(session, after=scan.new_after, until=_MAX_ROW_ID):
        new += ended
        if len(new) >= limit:
            break
    # The newest rows stay new, because lower IDs may not be committed yet. So do those found now,
    # because settling them may fail.
    scan.new_after = max(min([last_row_id - SWEEP_BATCH, *(row - 1 for row in new)]), 0)
    return old + new


def _rescan_old_settle_rows(
    session: Session, scan: _SettleScanPosition, *, limit: int
) -> list[int]:
    """Return the rows of ended parents in the next page of old rows.

    Further pages are checked while many of their parents have ended.
    """
    row_ids: list[int] = []
    for end, ended in _iter_settle_queue_pages(session, after=scan.old_after, until=scan.new_after):
        scan.old_after = end
        row_ids += ended
        if len(row_ids) >= limit or len(ended) < _MIN_ENDED_TO_CONTINUE:
            break
    return row_ids


def _iter_settle_queue_pages(
    session: Session, *, after: int, until: int
) -> Iterator[tuple[int, list[int]]]:
    """Yield the pages of the settle queue.

    Each item has the page's last ID (0 for the final page), and the rows of its ended parents.
    """
    while True:
        page = session.executor.fetch(SELECT_SETTLE_QUEUE_PAGE, {"after": after, "until": until})
        after = page[-1].id if len(page) == SWEEP_BATCH else 0
        yield after, [row.id for row in page if row.has_ended]
        if not after:
            return


def _update_children_of_queued_parents(
    session: Session, row_ids: list[int], *, limit: int, now: datetime
) -> int:
    rows = session.executor.fetch(TRY_LOCK_SETTLE_ROWS, {"found": row_ids})[:limit]
    if rows:
        # A parent that cannot be settled now goes back into the queue as a new row.
        delete_settle_queue_rows(session, [row.id for row in rows])
        parents = list(dict.fromkeys(row.parent_id for row in rows))
        settle_dependents(session, parents, now=now, is_retry=True)
    return len(rows)


def _expire_jobs_past_deadline(session: Session, *, limit: int, now: datetime) -> int:
    jobs = session.executor.fetch(TRY_LOCK_JOBS_PAST_DEADLINE, {"now": now, "limit": limit})
    if not jobs:
        return 0
    outcome_rows = [
        build_outcome_row(
            job=job.id,
            spent=job.spent,
            kind=OutcomeKind.EXPIRED,
            # Only a job that has never run expires. One that was waiting for a retry is
            # dead-lettered.
            state=JobState.DEAD_LETTERED if job.run else JobState.EXPIRED,
            cause=Cause.EXPIRED,
            finished=now,
        )
        for job in jobs
    ]
    session.executor.execute_many(MARK_JOB_ENDED, outcome_rows)
    session.executor.execute_many(INSERT_OUTCOME, outcome_rows)
    if dead_letters := [job for job in jobs if job.run]:
        _record_deadline_failures(session, dead_letters, now=now)
    ended = [job.id for job in jobs]
    enqueue_observers_for_jobs(
        session, ended, among=(JobState.EXPIRED, JobState.DEAD_LETTERED), now=now
    )
    settle_dependents(session, ended, now=now)
    return len(jobs)


def _record_deadline_failures(
    session: Session, jobs: Sequence[_JobPastDeadlineRow], *, now: datetime
) -> None:
    """Mark dead letters as having failed now, because alerts find them by their failure.

    A job whose last attempt has failed keeps that failure's fingerprint.
    """
    fingerprint = DEADLINE_FAILURE.fingerprint
    failures = {job.id: (fingerprint, DEADLINE_FAILURE) for job in jobs if job.fingerprint is None}
    record_failures_of_jobs(session, failures, now=now)
    parameters = {"jobs": [job.id for job in jobs], "fingerprint": fingerprint, "now": now}
    session.executor.execute(_MARK_JOBS_FAILED, parameters)
