"""Chooses the jobs for a batch of the purge, and remembers where the next one starts.

A job of a target is a *candidate* once its children and its workflow have ended, unless it is a
schedule's last success. A *pass* goes through the targets one by one, in as many batches as it
takes. Taking the oldest jobs of all targets instead would need a read of each for every batch.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct, field

from backwave_django.core.bounds import PURGE_BATCH, PURGE_INTERVAL
from backwave_django.core.lifecycle.type_retention import JobPeriods
from backwave_django.store.job_deletion import CHILDREN_HAVE_ENDED, find_unfinished_workflows
from backwave_django.store.maintenance.purging.targets import (
    IS_IN_PURGE_INDEX_SQL,
    PurgeTarget,
    find_purge_targets,
)
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement, fill_sql


class PurgeCandidate(NamedTuple):
    """A job that is past its retention."""

    terminal_at: datetime
    id: UUID
    workflow: UUID | None
    schedule: str | None


_PURGE_CANDIDATES_SQL: Final = fill_sql(
    """
SELECT j.terminal_at, j.id, j.workflow, j.schedule
FROM {job} j{index:backwave_job_purge} {in_index_order}
WHERE j.state = {state} AND j.queue = %(queue)s AND j.wire_name = %(wire_name)s AND {has_ended}
  AND j.terminal_at >= %(after_at)s AND (j.terminal_at > %(after_at)s OR j.id > %(after_id)s)
  AND j.terminal_at < %(cutoff)s AND (j.kept_until IS NULL OR j.kept_until <= %(now)s)
  AND {children_have_ended}
ORDER BY j.terminal_at, j.id LIMIT %(limit)s
""",
    has_ended=IS_IN_PURGE_INDEX_SQL,
    children_have_ended=CHILDREN_HAVE_ENDED,
)
# On Django's connection, PostgreSQL plans with the values. The subquery hides the state, which
# would let it choose an index that has the jobs of all types.
SELECT_PURGE_CANDIDATES: Final = Statement(
    fill_sql(_PURGE_CANDIDATES_SQL, state="(SELECT %(state)s::text)"),
    PurgeCandidate,
    without_lateral=fill_sql(_PURGE_CANDIDATES_SQL, state="%(state)s"),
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


class PurgePass(Struct):
    """What is left of a session's pass, and what it has found out so far.

    Without these findings, each batch of a large workflow would read the whole workflow again.
    """

    targets: tuple[PurgeTarget, ...] = ()
    #: The periods by which the targets were found. If they change, a new pass must begin.
    periods: JobPeriods | None = None
    #: When the findings expire.
    until: datetime | None = None
    finished_workflows: set[UUID] = field(default_factory=set)
    #: Whether a job or a workflow is still needed, by its ID; ``find_jobs_still_needed`` fills it.
    is_needed: dict[UUID, bool] = field(default_factory=dict)

    def can_continue(self, periods: JobPeriods, *, now: datetime) -> bool:
        """Return whether targets are left, and all that the pass knows is still valid."""
        is_recent = self.until is not None and now < self.until
        return bool(self.targets) and is_recent and periods == self.periods

    def begin(self, session: Session, periods: JobPeriods, *, now: datetime) -> None:
        """Start over, with the jobs that are past their retention at ``now``."""
        self.targets = find_purge_targets(session.executor, periods, now=now)
        self.periods = periods
        self.until = now + PURGE_INTERVAL
        self.finished_workflows.clear()
        self.is_needed.clear()


class PurgeBatch(NamedTuple):
    """The ``jobs`` for one transaction, and the targets that are left after it."""

    jobs: list[PurgeCandidate]
    targets_left: tuple[PurgeTarget, ...]


def choose_jobs_to_purge(
    session: Session, periods: JobPeriods, *, limit: int, now: datetime
) -> PurgeBatch:
    """Return the next ``limit`` candidates, or all that there are."""
    purge_pass = session.get_state(PurgePass)
    if purge_pass.can_continue(periods, now=now):
        batch = _fill_batch(session, purge_pass, limit=limit, now=now)
        if len(batch.jobs) == limit:
            return batch
        # The backlog ends here, unless more jobs have become old, or older ones are free by now.
    purge_pass.begin(session, periods, now=now)
    return _fill_batch(session, purge_pass, limit=limit, now=now)


def _fill_batch(
    session: Session, purge_pass: PurgePass, *, limit: int, now: datetime
) -> PurgeBatch:
    jobs: list[PurgeCandidate] = []
    for index, target in enumerate(purge_pass.targets):
        jobs += find_purge_candidates(
            session, target, purge_pass.finished_workflows, limit=limit - len(jobs), now=now
        )
        if len(jobs) == limit:
            rest = _continue_after(target, jobs[-1])
            return PurgeBatch(jobs, (rest, *purge_pass.targets[index + 1 :]))
    return PurgeBatch(jobs, ())


def _continue_after(target: PurgeTarget, job: PurgeCandidate) -> PurgeTarget:
    return target._replace(after_at=job.terminal_at, after_id=job.id)


def find_purge_candidates(
    session: Session, target: PurgeTarget, finished: set[UUID], *, limit: int, now: datetime
) -> list[PurgeCandidate]:
    """Return a target's oldest ``limit`` candidates, or all that it has.

    The workflows in ``finished`` are not read again, and newly found ones are added to it.
    """
    candidates: list[PurgeCandidate] = []
    unfinished = set[UUID]()
    page_size = limit
    while True:
        parameters = {**target._asdict(), "limit": page_size, "now": now}
        page = session.executor.fetch(SELECT_PURGE_CANDIDATES, parameters)
        workflows = {job.workflow for job in page if job.workflow} - finished - unfinished
        unfinished |= find_unfinished_workflows(session, workflows)
        finished |= workflows - unfinished
        last_successes = _find_last_successes(session, target, page)
        candidates += [
            job for job in page if job.workflow not in unfinished and job.id not in last_successes
        ]
        if len(page) < page_size or len(candidates) >= limit:
            return candidates[:limit]
        target = _continue_after(target, page[-1])
        # The batch may lack only one job, behind thousands that must stay.
        page_size = min(2 * page_size, PURGE_BATCH)


def _find_last_successes(
    session: Session, target: PurgeTarget, jobs: Sequence[PurgeCandidate]
) -> set[UUID]:
    """Return the newest success of each live schedule that has a run among ``jobs``.

    Failures are kept longer, so without that job, a schedule that has recovered would be shown as
    failing. It is skipped rather than postponed, so that it goes as soon as a later run succeeds.
    """
    names = sorted({job.schedule for job in jobs if job.schedule is not None})
    if not (target.keeps_last_successes and names):
        return set()
    return {row.id for row in session.executor.fetch(SELECT_LAST_SUCCESSES, {"names": names})}
