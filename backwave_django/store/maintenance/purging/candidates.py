"""Chooses the oldest jobs for a batch of the purge, and remembers where the next one starts.

Each target here is the jobs of one state and queue that ended before its ``cutoff``. Such a job is
a *candidate* once its children and its workflow have ended, unless it is a schedule's last success.
"""

from collections.abc import Sequence
from datetime import datetime
from itertools import chain
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct, field

from backwave_django.core.bounds import PURGE_INTERVAL
from backwave_django.store.job_deletion import CHILDREN_HAVE_ENDED, find_unfinished_workflows
from backwave_django.store.maintenance.purging.targets import PurgeTarget
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement


class _PurgeCandidateRow(NamedTuple):
    terminal_at: datetime
    id: UUID
    workflow: UUID | None
    schedule: str | None


_PURGE_CANDIDATES_SQL: Final = (
    """
SELECT j.terminal_at, j.id, j.workflow, j.schedule
FROM {job} j{index:backwave_job_retention} {in_index_order}
WHERE j.state = %(state)s AND j.state IN {terminal} AND j.queue = %(queue)s
  AND j.terminal_at < %(horizon)s AND (j.kept_until IS NULL OR j.kept_until <= %(now)s) AND """
    + CHILDREN_HAVE_ENDED
)
_AFTER_LAST_ROW_SQL: Final = (
    "  AND j.terminal_at >= %(at)s AND (j.terminal_at > %(at)s OR j.id > %(id)s)\n"
)
_OLDEST_FIRST_SQL: Final = "ORDER BY j.terminal_at, j.id LIMIT %(limit)s"
SELECT_PURGE_CANDIDATES: Final = Statement(
    _PURGE_CANDIDATES_SQL + _OLDEST_FIRST_SQL, _PurgeCandidateRow
)
_SELECT_MORE_PURGE_CANDIDATES: Final = Statement(
    _PURGE_CANDIDATES_SQL + _AFTER_LAST_ROW_SQL + _OLDEST_FIRST_SQL, _PurgeCandidateRow
)
# This leaves out the schedules that were saved at run time, which have a ``shape``. There may be
# millions, and each purge would have to read past their last successes. IS TRUE keeps the planner
# off the indexes of ended jobs.
SELECT_LAST_SUCCESSES: Final = Statement(
    """
SELECT (SELECT j.id FROM {job} j{index:backwave_job_one_tick}
  WHERE j.schedule = s.name AND j.scheduled_for IS NOT NULL AND (j.state = 'succeeded') IS TRUE
  ORDER BY j.scheduled_for DESC LIMIT 1) AS id
FROM {schedule} s WHERE s.name {any:names} AND (s.retired_at IS NULL AND s.shape = '') IS TRUE
""",
    IdRow,
)


class _PurgeDependencyCache(Struct):
    """What earlier batches have found out about workflows, and about jobs that others wait for.

    Without it, each batch of a large workflow would read the whole workflow again.
    """

    #: When these findings expire.
    until: datetime | None = None
    finished_workflows: set[UUID] = field(default_factory=set)
    #: Whether a job or a workflow is still needed, by its ID; ``find_jobs_still_needed`` fills it.
    is_needed: dict[UUID, bool] = field(default_factory=dict)


class PurgeScanPosition(Struct):
    """Where the next purge batch starts, by state and queue.

    ``starts`` has the end time of the oldest deletable job, as of the last full batch. Older jobs
    have to stay, so the next batch need not scan them again. ``None`` means that all jobs stay.
    """

    starts: dict[tuple[str, str], datetime | None] = field(default_factory=dict)
    #: The last batch's targets, which the next one reuses if reads are slow.
    targets: list[PurgeTarget] = field(default_factory=list)
    findings: _PurgeDependencyCache = field(default_factory=_PurgeDependencyCache)

    def can_continue(self, *, now: datetime) -> bool:
        """Return whether the last batch was full, and its findings have not expired."""
        until = self.findings.until
        return bool(self.starts) and until is not None and now < until


def choose_jobs_to_purge(
    session: Session,
    targets: list[PurgeTarget],
    scan: PurgeScanPosition,
    *,
    limit: int,
    now: datetime,
) -> list[UUID]:
    """Return the oldest ``limit`` jobs whose children and workflows have ended."""
    has_skipped_older_jobs = bool(scan.starts)
    chosen = _choose_from_scan_position(session, targets, scan, limit=limit, now=now)
    if has_skipped_older_jobs and len(chosen) < limit:
        # The backlog ends here, unless older jobs that had to stay are free by now. The short
        # batch has reset ``scan``, so this search begins with the oldest jobs.
        chosen = _choose_from_scan_position(session, targets, scan, limit=limit, now=now)
    return chosen


def _choose_from_scan_position(
    session: Session,
    targets: list[PurgeTarget],
    scan: PurgeScanPosition,
    *,
    limit: int,
    now: datetime,
) -> list[UUID]:
    """Choose a batch. A full one advances ``scan``, and any other resets it to the oldest jobs."""
    if not scan.can_continue(now=now):
        scan.findings = _PurgeDependencyCache(until=now + PURGE_INTERVAL)
    starts, scan.starts = scan.starts, {}
    finished = scan.findings.finished_workflows
    candidates: dict[tuple[str, str], list[_PurgeCandidateRow]] = {}
    for target in targets:
        key = (target.kind, target.queue)
        since = starts.get(key)
        all_jobs_stay = key in starts and since is None
        if all_jobs_stay:
            candidates[key] = []
        else:
            candidates[key] = find_purge_candidates(
                session, target, finished, since=since, limit=limit, now=now
            )
    chosen = [job.id for job in sorted(chain(*candidates.values()))[:limit]]
    if len(chosen) == limit:
        scan.starts = {
            key: jobs[0].terminal_at if jobs else None for key, jobs in candidates.items()
        }
    return chosen


def find_purge_candidates(
    session: Session,
    target: PurgeTarget,
    finished: set[UUID],
    *,
    since: datetime | None,
    limit: int,
    now: datetime,
) -> list[_PurgeCandidateRow]:
    """Return a target's oldest candidates: at least ``limit``, or else all that it has.

    With ``since``, the search begins with the jobs that ended at that time. The workflows in
    ``finished`` are not read again, and newly found ones are added to it.
    """
    parameters = {"state": target.kind, "queue": target.queue, "horizon": target.cutoff}
    parameters |= {"limit": limit, "now": now}
    candidates: list[_PurgeCandidateRow] = []
    unfinished = set[UUID]()
    # The lowest ID makes the first page include all jobs that ended exactly at ``since``.
    first = {"at": since, "id": UUID(int=0)}
    page = session.executor.fetch(
        SELECT_PURGE_CANDIDATES if since is None else _SELECT_MORE_PURGE_CANDIDATES,
        parameters | first,
    )
    while True:
        workflows = {job.workflow for job in page if job.workflow} - finished - unfinished
        unfinished |= find_unfinished_workflows(session, workflows)
        finished |= workflows - unfinished
        last_successes = _find_last_successes(session, target, page, now=now)
        candidates += [
            job for job in page if job.workflow not in unfinished and job.id not in last_successes
        ]
        if not page or len(page) < limit or len(candidates) >= limit:
            return candidates
        after = {"at": page[-1].terminal_at, "id": page[-1].id}
        page = session.executor.fetch(_SELECT_MORE_PURGE_CANDIDATES, parameters | after)


def _find_last_successes(
    session: Session, target: PurgeTarget, jobs: Sequence[_PurgeCandidateRow], *, now: datetime
) -> set[UUID]:
    """Return the newest success of each live schedule that has a run among ``jobs``.

    Failures are kept longer, so without that job, a schedule that has recovered would be shown as
    failing. It is skipped rather than postponed, so that it goes as soon as a later run succeeds.
    """
    names = sorted({job.schedule for job in jobs if job.schedule is not None})
    # A retention of zero asks to keep no job at all, so not even the last success stays.
    is_retention_zero = target.cutoff >= now
    if target.kind != "succeeded" or is_retention_zero or not names:
        return set()
    return {row.id for row in session.executor.fetch(SELECT_LAST_SUCCESSES, {"names": names})}
