"""The settle sweep, for dependents that no report has settled, and jobs past their deadline."""

from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct

from backwave_django.core.contract import SweepAnswer
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.store.report.dependents import (
    Queued,
    leave_queue,
    queue_parents,
    settle_dependents,
)
from backwave_django.store.report.history import APPEND, END, line
from backwave_django.store.report.observers import observe_ends
from backwave_django.store.sql.pauses import give_way
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import in_turn, lock_found
from backwave_django.store.upkeep.due import Sweep, find_due_sweep

#: No id comes before it.
_FIRST: Final = UUID(int=0)


_LEFT_OVER: Final = """
SELECT s.id, s.parent_id FROM {settle} s LEFT JOIN {job} p ON p.id = s.parent_id
WHERE p.id IS NULL OR p.state IN {terminal}
ORDER BY s.id LIMIT %(limit)s
"""
LEFT_OVER: Final = Statement(
    _LEFT_OVER + "{skip_locked:s}",
    Queued,
    stepwise=in_turn(_LEFT_OVER, lock_found("settle", columns=", t.parent_id"), rows=Queued),
)


class _Parent(NamedTuple):
    """A job that others wait for; ``gone`` if somebody has deleted it."""

    id: UUID
    gone: bool


PARENTS: Final = Statement(
    """
SELECT d.parent_id AS id, (SELECT p.id FROM {job} p WHERE p.id = d.parent_id) IS NULL AS gone
FROM {dependency} d{index:backwave_dependency_open}
WHERE {open:d} AND d.parent_id > %(after)s ORDER BY d.parent_id LIMIT %(limit)s
""",
    _Parent,
)


class _Walk(Struct):
    """Where the search for deleted parents stopped. Each sweep continues it with a few more."""

    after: UUID = _FIRST


class _Late(NamedTuple):
    id: UUID
    run: int
    spent: int


LATE: Final = Statement(
    """
SELECT j.id, j.run, j.spent FROM {job} j{index:backwave_job_deadline} WHERE j.state = 'scheduled'
  AND j.deadline IS NOT NULL AND j.deadline <= %(now)s
ORDER BY j.deadline, j.id LIMIT %(limit)s {skip_locked:j}
""",
    _Late,
)


def settle(session: Session, *, limit: int, now: datetime) -> SweepAnswer:
    """Update the children of ended parents, and end jobs past deadlines; see ``Store.settle``."""
    seen = find_due_sweep(session, Sweep.SETTLE, now=now)
    gone = _deleted_parents(session, limit=limit) if seen.linked else []
    if not (seen.left_over or seen.late or gone):
        return SweepAnswer(count=0, full=False, clock=seen.clock)
    with session.executor.transaction():
        session.executor.relax()
        queue_parents(session, gone)
        left_over = seen.left_over or gone
        edges = _settle_left_over(session, limit=limit, now=now) if left_over else 0
        # Settling may have freed jobs that are late already.
        jobs = _end_late(session, limit=limit, now=now)
    full = limit in {edges, jobs}
    if full:
        give_way(session)
    return SweepAnswer(count=edges + jobs, full=full, clock=session.clock())


def _deleted_parents(session: Session, *, limit: int) -> list[UUID]:
    """Check the next ``limit`` open dependencies, and return their parents that were deleted."""
    walk = session.memory(_Walk)
    found = session.executor.fetch(PARENTS, {"after": walk.after, "limit": limit})
    walk.after = found[-1].id if len(found) == limit else _FIRST
    return list(dict.fromkeys(parent.id for parent in found if parent.gone))


def _settle_left_over(session: Session, *, limit: int, now: datetime) -> int:
    rows = session.executor.fetch(LEFT_OVER, {"limit": limit})
    if rows:
        # A parent that cannot be settled now goes back into the queue as a new row.
        leave_queue(session, [row.id for row in rows])
        settle_dependents(session, list(dict.fromkeys(row.parent_id for row in rows)), now=now)
    return len(rows)


def _end_late(session: Session, *, limit: int, now: datetime) -> int:
    jobs = session.executor.fetch(LATE, {"now": now, "limit": limit})
    if not jobs:
        return 0
    lines = [
        line(
            job=job.id,
            spent=job.spent,
            kind=OutcomeKind.EXPIRED,
            state=JobState.DEAD_LETTERED if job.run else JobState.EXPIRED,
            cause=Cause.EXPIRED,
            finished=now,
        )
        for job in jobs
    ]
    session.executor.execute_many(END, lines)
    session.executor.execute_many(APPEND, lines)
    ended = [job.id for job in jobs]
    observe_ends(session, ended, among=(JobState.EXPIRED, JobState.DEAD_LETTERED), now=now)
    settle_dependents(session, ended, now=now)
    return len(jobs)
