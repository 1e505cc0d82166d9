"""Owners: whose work a job is, and how that work is stopped and erased.

Only a closed owner has a row. Closing writes nothing else, so it takes the same time for any number
of jobs. Two things then stop the owner's jobs:

- A claim says which of its jobs have a closed owner. The pump gives those back without starting
  them, and the store cancels them. So an enqueue need not know who is closed, and cannot race with
  a closing. Only a job with an ``Exemption`` still runs.
- Pumps *visit* each closed owner, in their sweeps. A visit passes through the ``VisitStage``s, one
  page of rows per transaction. The row has the position, so any pump can continue. A visit is not a
  job, because the owner's jobs may fill every slot.

Each visit plans the next one: soon if something has held it up, and otherwise at the time of the
erasure, or after a day, to find the jobs that have come late.
"""

from datetime import datetime, timedelta
from enum import StrEnum
from typing import Final, NamedTuple
from uuid import UUID

VISIT_EVERY: Final = timedelta(days=1)
#: An erasure that has been held up for this long raises an alert.
ALERT_IF_HELD_UP_FOR: Final = timedelta(days=1)
#: How long the alert lasts if closing an owner has cancelled a dependent that was meant to run.
ALERT_OF_LOST_DEPENDENT_FOR: Final = timedelta(days=1)
#: The ``cause`` of such a job's ``Notice`` is this, followed by the job's ID.
LOST_DEPENDENT_PREFIX: Final = "lost dependent "
_MIN_RETRY_DELAY: Final = timedelta(seconds=1)
_MAX_RETRY_DELAY: Final = timedelta(hours=1)


class Exemption(StrEnum):
    """Why a job runs although its owner is closed."""

    #: It has ``even_if_closed=True``, and passes that on to what it enqueues for the same owner.
    MARKED = "marked"
    #: It is an observer, or waits for any end of its parents. It passes nothing on.
    CLEANUP = "cleanup"


class VisitStage(StrEnum):
    """What a visit does next. It goes beyond the first stage only if an erasure is due."""

    #: Cancel the waiting jobs, and ask the running ones to stop.
    STOP_JOBS = "stop_jobs"
    #: Look for a failed job with ``even_if_closed``. Its requeue may need any of the other jobs.
    CHECK_JOBS = "check_jobs"
    DELETE_JOBS = "delete_jobs"
    #: Delete the owner's schedules and Celery results.
    DELETE_REST = "delete_rest"


class Obstacle(StrEnum):
    """What holds up an erasure."""

    UNFINISHED_JOB = "unfinished_job"
    FAILED_JOB = "failed_job"
    SHARED_WORK = "shared_work"
    FOREIGN_KEY = "foreign_key"
    LOCKED_ROW = "locked_row"


class ClosedOwner(NamedTuple):
    """The row of a closed owner.

    - ``closing_id`` is a job ID from the time of the closing. It tells which jobs came later, also
      if the clock stands still, as in a test.
    - ``erase_at`` is set if the owner is to be erased, and ``erased_at`` once a visit has left
      nothing.
    - ``visit_at`` is when the next step of a visit is due.
    - ``after_ended_at`` and ``after_id`` name the last job that this stage has read.
    - ``is_incomplete`` means that this visit has had to leave something undone.
    - ``obstacle`` and ``obstacle_job`` say what has last held up the erasure.
    - ``held_up_since`` is when the first of a series of incomplete visits ended.
    """

    name: str
    closed_at: datetime
    closing_id: UUID
    visit_at: datetime
    erase_at: datetime | None = None
    erased_at: datetime | None = None
    stage: VisitStage = VisitStage.STOP_JOBS
    after_ended_at: datetime | None = None
    after_id: UUID | None = None
    is_incomplete: bool = False
    obstacle: Obstacle | None = None
    obstacle_job: UUID | None = None
    held_up_since: datetime | None = None

    def is_erasure_due(self, *, now: datetime) -> bool:
        """Return whether the owner is to be erased, and the time for that has come."""
        return self.erase_at is not None and self.erase_at <= now

    def was_closed_before(self, *, created_at: datetime, job_id: UUID) -> bool:
        """Return whether a job was enqueued after the closing."""
        return (self.closed_at, self.closing_id) < (created_at, job_id)


def plan_erasure(owner: ClosedOwner, *, at: datetime, now: datetime) -> ClosedOwner:
    """Return ``owner`` with an erasure ``at`` that time. This replaces any earlier plan."""
    return ClosedOwner(owner.name, owner.closed_at, owner.closing_id, visit_at=now, erase_at=at)


def continue_after(
    owner: ClosedOwner, *, ended_at: datetime | None, job_id: UUID, now: datetime
) -> ClosedOwner:
    """Return ``owner`` after a page of jobs. Other owners that are due get their turn first."""
    return owner._replace(after_ended_at=ended_at, after_id=job_id, visit_at=now)


def note_obstacle(
    owner: ClosedOwner, obstacle: Obstacle, *, job_id: UUID | None, now: datetime
) -> ClosedOwner:
    """Return ``owner`` with something that this visit must leave undone. The first one counts."""
    if owner.is_incomplete:
        return owner
    if not owner.is_erasure_due(now=now):
        return owner._replace(is_incomplete=True)
    return owner._replace(is_incomplete=True, obstacle=obstacle, obstacle_job=job_id)


def finish_stage(owner: ClosedOwner, *, now: datetime) -> ClosedOwner:
    """Return ``owner`` at the start of its next stage, which may be that of the next visit."""
    match owner.stage:
        case VisitStage.STOP_JOBS if owner.is_erasure_due(now=now) and not owner.is_incomplete:
            stage = VisitStage.CHECK_JOBS
        case VisitStage.CHECK_JOBS if not owner.is_incomplete:
            stage = VisitStage.DELETE_JOBS
        case VisitStage.DELETE_JOBS:  # A job that must stay is no reason to keep the rest.
            stage = VisitStage.DELETE_REST
        case _:
            return _finish_visit(owner, now=now)
    return owner._replace(stage=stage, after_ended_at=None, after_id=None, visit_at=now)


def _finish_visit(owner: ClosedOwner, *, now: datetime) -> ClosedOwner:
    next_visit = ClosedOwner(
        owner.name,
        owner.closed_at,
        owner.closing_id,
        visit_at=now + VISIT_EVERY,
        erase_at=owner.erase_at,
    )
    if owner.is_incomplete:
        # A visit may read all the owner's jobs, so the pauses grow while the obstacle lasts.
        held_up_since = owner.held_up_since or now
        delay = min(max((now - held_up_since) / 4, _MIN_RETRY_DELAY), _MAX_RETRY_DELAY)
        return next_visit._replace(
            visit_at=now + delay,
            obstacle=owner.obstacle,
            obstacle_job=owner.obstacle_job,
            held_up_since=held_up_since,
        )
    if owner.stage is VisitStage.DELETE_REST:
        return next_visit._replace(erased_at=owner.erased_at or now)
    if owner.erase_at is not None:
        return next_visit._replace(visit_at=min(owner.erase_at, next_visit.visit_at))
    return next_visit
