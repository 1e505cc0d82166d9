"""Stops the unfinished jobs of a closed owner, one page per transaction.

This is the first stage of a pump's visit to that owner. Each function returns the owner's new row,
with how far the visit has got, and any obstacle that keeps it from being complete. A job with an
``exemption``, such as ``even_if_closed=True``, is left to run.
"""

from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle import owners
from backwave_django.core.lifecycle.owners import ClosedOwner, Exemption, Obstacle
from backwave_django.store.report.closed_jobs import stop_jobs
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

#: A pump claims no jobs during a step, and each cancelled job may have observers to enqueue.
STOP_BATCH: Final = 200


class _UnfinishedJobRow(NamedTuple):
    id: UUID
    exemption: Exemption | None


SELECT_UNFINISHED_JOBS: Final = Statement(
    """
SELECT j.id, j.exemption FROM {job} j{index:backwave_job_owner} {in_index_order}
WHERE j.owner = %(owner)s AND j.terminal_at IS NULL AND j.id > %(after)s
ORDER BY {null_column:j.terminal_at}j.id LIMIT %(limit)s
""",
    _UnfinishedJobRow,
)


def stop_page_of_jobs(session: Session, owner: ClosedOwner, *, now: datetime) -> ClosedOwner | None:
    """Stop the next of an owner's unfinished jobs. Return ``None`` if there are no more."""
    parameters = {"owner": owner.name, "after": owner.after_id or UUID(int=0), "limit": STOP_BATCH}
    page = session.executor.fetch(SELECT_UNFINISHED_JOBS, parameters)
    if not page:
        return None
    if skipped := stop_jobs(session, [job.id for job in page if not job.exemption], now=now):
        owner = owners.note_obstacle(owner, Obstacle.LOCKED_ROW, job_id=min(skipped), now=now)
    return owners.continue_after(owner, ended_at=None, job_id=page[-1].id, now=now)


def note_unfinished_job(session: Session, owner: ClosedOwner, *, now: datetime) -> ClosedOwner:
    """Hold the erasure up if a job is exempt or still running, or has come during the visit."""
    parameters = {"owner": owner.name, "after": UUID(int=0), "limit": 1}
    if jobs := session.executor.fetch(SELECT_UNFINISHED_JOBS, parameters):
        return owners.note_obstacle(owner, Obstacle.UNFINISHED_JOB, job_id=jobs[0].id, now=now)
    return owner
