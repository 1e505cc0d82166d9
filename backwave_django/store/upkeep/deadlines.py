"""The settle sweep, for dependents that no report has settled, and jobs past their deadline.

The settle queue also has a row for each parent that has not ended yet, so it can be long, and a
sweep does not read all of it. Whoever leaves children unsettled adds a new row, and each sweep
reads the rows that are new to its session. It also continues a walk over the older ones. That finds
rows that were committed late, and those of parents that ended while another child was being linked.
"""

from collections.abc import Iterator
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct

from backwave_django.core.bounds import SWEEP_BATCH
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
from backwave_django.store.sql.steps import lock_found
from backwave_django.store.upkeep.due import Sweep, find_due_sweep

#: No id comes before it.
_FIRST: Final = UUID(int=0)
_HIGHEST_ID: Final = 2**63 - 1
#: The walk over old rows of the settle queue goes on after a page with this many ended parents.
_WORTH_ANOTHER_PAGE: Final = SWEEP_BATCH // 10


class _Row(NamedTuple):
    """A row of the settle queue. A parent that was deleted counts as ended."""

    id: int
    has_ended: bool


QUEUED: Final = Statement(
    f"""
SELECT s.id, COALESCE((SELECT p.state IN {{terminal}} FROM {{job}} p WHERE p.id = s.parent_id),
  {{true}}) AS has_ended
FROM {{settle}} s{{index:PRIMARY}} WHERE s.id > %(after)s AND s.id <= %(until)s
ORDER BY s.id LIMIT {SWEEP_BATCH}
""",  # noqa: S608 - a constant
    _Row,
)
LOCK_QUEUED: Final = Statement(lock_found("settle", columns=", t.parent_id"), Queued)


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
    """Where the searches of the last sweep stopped. Each sweep continues them."""

    #: The last parent that was checked for having been deleted.
    after: UUID = _FIRST
    #: Rows of the settle queue with a higher ID count as new.
    new_after: int = 0
    #: The last of the older rows that was checked again.
    old_after: int = 0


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
    is_queued, last = seen.last_queued is not None, seen.last_queued or 0
    left_over = _find_left_over(session, last=last, limit=limit) if is_queued and not gone else []
    if not (left_over or seen.late or gone):
        return SweepAnswer(count=0, full=False, clock=seen.clock)
    with session.executor.transaction():
        if gone:
            queue_parents(session, gone)
            left_over = _find_left_over(session, last=last, limit=limit)
        edges = _settle_left_over(session, left_over, limit=limit, now=now) if left_over else 0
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


def _find_left_over(session: Session, *, last: int, limit: int) -> list[int]:
    """Return rows of the settle queue whose parents have ended. ``last`` is its highest ID."""
    walk = _Walk() if session.exact else session.memory(_Walk)
    old = _walk_old_rows(session, walk, limit=limit) if walk.new_after else []
    new: list[int] = []
    for _end, ended in _read_pages(session, after=walk.new_after, until=_HIGHEST_ID):
        new += ended
        if len(new) >= limit:
            break
    # The newest rows stay new, because lower IDs may not be committed yet. So do those found now,
    # because settling them may fail.
    walk.new_after = max(min([last - SWEEP_BATCH, *(row - 1 for row in new)]), 0)
    return old + new


def _walk_old_rows(session: Session, walk: _Walk, *, limit: int) -> list[int]:
    """Check the next page of old rows, and further pages while many of their parents have ended."""
    found: list[int] = []
    for end, ended in _read_pages(session, after=walk.old_after, until=walk.new_after):
        walk.old_after = end
        found += ended
        if len(found) >= limit or len(ended) < _WORTH_ANOTHER_PAGE:
            break
    return found


def _read_pages(session: Session, *, after: int, until: int) -> Iterator[tuple[int, list[int]]]:
    """Yield where each page of the settle queue ends (0 if last), and its ended parents' rows."""
    while True:
        page = session.executor.fetch(QUEUED, {"after": after, "until": until})
        after = page[-1].id if len(page) == SWEEP_BATCH else 0
        yield after, [row.id for row in page if row.has_ended]
        if not after:
            return


def _settle_left_over(session: Session, found: list[int], *, limit: int, now: datetime) -> int:
    rows = session.executor.fetch(LOCK_QUEUED, {"found": found})[:limit]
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
