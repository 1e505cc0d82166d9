"""The reads with which a claim discovers subqueues, a page at a time. None of them locks a row.

A *page* is a run of consecutive keyed jobs in one index, and each read returns the oldest job of
each subqueue in it. An *early* job is one that is not due yet. ``claimable`` has the parameters
from ``claimable_parameters``, which say what job types the pump must skip.
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final, NamedTuple

from backwave_django.core.claim.tables import JobsPage, Level, ShelfPosition
from backwave_django.core.limits.subqueues import JobPosition
from backwave_django.store.claim.floors import Floors, Lane
from backwave_django.store.claim.indexes import (
    NEWEST_UNSHELVED_JOBS,
    NEXT_KEYED_JOBS,
    NEXT_SHELVED_JOBS,
    NEXT_UNSHELVED_JOBS,
    IndexPage,
    position_parameters,
)
from backwave_django.store.claim.subqueues import JobPositionRow
from backwave_django.store.sql.blocking import is_claimable_sql
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

#: The shelf in the position of a job that is on none, or in a read that ignores shelves.
_NO_SHELF: Final = 0


class _PageRow(NamedTuple):
    """The job with this ``number`` in a page. If it is not claimable, it has no limit key."""

    job: JobPositionRow
    shelf: int | None
    number: int


def _build_page_query(page: IndexPage) -> Statement[_PageRow]:
    """Return a query that reads a page, but sends only the jobs that ``_fetch_page`` needs.

    These are each subqueue's oldest job, any early jobs, and the page's last job. A job that the
    pump cannot claim is sent without its limit key, so that it stands for no subqueue.
    """
    key = f"CASE WHEN {is_claimable_sql('j')} THEN j.limit_key END AS limit_key"
    columns = f"j.share, {key}, j.priority, j.due_at, j.id, j.shelf"
    all_jobs = Statement(page.sql(f"{columns}, 0 AS number", is_stepwise=True), _PageRow)

    def read_in_steps(executor: Executor, parameters: Mapping[str, Any]) -> list[_PageRow]:
        """Read all jobs, because MySQL's window functions would read each many times."""
        rows = executor.fetch(all_jobs, parameters)
        return [row._replace(number=number) for number, row in enumerate(rows, start=1)]

    return Statement(
        f"""
SELECT n.share, n.limit_key, n.priority, n.due_at, n.id, n.shelf, n.number FROM (
  SELECT p.*, row_number() OVER (PARTITION BY p.priority, {{bytewise:p.share}},
    {{bytewise:p.limit_key}} ORDER BY p.due_at, p.id) AS in_subqueue
  FROM (
    SELECT o.*, row_number() OVER in_page AS number, lead(1) OVER in_page IS NULL AS is_last
    FROM ({page.sql(columns, is_stepwise=False)}) o
    WINDOW in_page AS (ORDER BY {page.order_sql("o")})) p) n
WHERE n.in_subqueue = 1 OR n.is_last OR n.due_at > %(now)s
""",  # noqa: S608 - constants
        _PageRow,
        stepwise=read_in_steps,
    )


SELECT_NEWEST_PAGE: Final = _build_page_query(NEWEST_UNSHELVED_JOBS)
SELECT_UNSHELVED_PAGE: Final = _build_page_query(NEXT_UNSHELVED_JOBS)
SELECT_DUE_JOBS_PAGE: Final = _build_page_query(NEXT_KEYED_JOBS)
SELECT_SHELVES_PAGE: Final = _build_page_query(NEXT_SHELVED_JOBS)


def read_newest(
    session: Session, claimable: Mapping[str, Any], level: Level, *, since: datetime, size: int
) -> JobsPage:
    """Read a level's newest unshelved keyed jobs; see ``ClaimTables.read_newest``."""
    start = max(JobPosition(since), _floor(session, level))
    position = ShelfPosition(_NO_SHELF, level.priority, start)
    parameters = position_parameters(level.queue, position, size=size)
    return _fetch_page(session, SELECT_NEWEST_PAGE, {**parameters, **claimable})


def read_page(
    session: Session,
    claimable: Mapping[str, Any],
    level: Level,
    *,
    after: JobPosition,
    size: int,
    with_shelved: bool,
) -> JobsPage:
    """Read a level's next due keyed jobs; see ``ClaimTables.read_page``."""
    statement = SELECT_DUE_JOBS_PAGE if with_shelved else SELECT_UNSHELVED_PAGE
    if not with_shelved:  # The floor says nothing about shelved jobs, which may lie below it.
        after = max(after, _floor(session, level).just_before)
    position = ShelfPosition(_NO_SHELF, level.priority, after)
    parameters = position_parameters(level.queue, position, size=size)
    return _fetch_page(session, statement, {**parameters, **claimable})


def read_shelves(
    session: Session, claimable: Mapping[str, Any], queue: str, *, after: ShelfPosition, size: int
) -> JobsPage:
    """Read a queue's next shelved jobs; see ``ClaimTables.read_shelves``."""
    parameters = position_parameters(queue, after, size=size)
    return _fetch_page(session, SELECT_SHELVES_PAGE, {**parameters, **claimable})


def _floor(session: Session, level: Level) -> JobPosition:
    """Return the position below which the pump has seen no unshelved keyed job of ``level``."""
    return session.get_state(Floors).of_lane(Lane(level.queue, level.priority, is_keyed=True))


def _fetch_page(
    session: Session, statement: Statement[_PageRow], parameters: Mapping[str, Any]
) -> JobsPage:
    """Run a page's query, and return each subqueue's oldest due job and the page's extent."""
    rows = session.executor.fetch(statement, parameters)
    if not rows:
        return JobsPage({}, 0, None)
    queue = parameters["queue"]
    now = parameters["now"]
    due = [job for job, _shelf, _number in rows if job.due_at <= now]
    oldest_last = sorted(
        ((job.position, job.subqueue(queue)) for job in due if job.limit_key is not None),
        reverse=True,
    )
    # The page's last job says where the next page begins, and its number is the size of this one.
    last_job, last_shelf, size = max(rows, key=lambda row: row.number)
    # Later entries overwrite earlier ones, so each subqueue keeps its oldest job.
    firsts = {subqueue: position for position, subqueue in oldest_last}
    # A job below its subqueue's floor would be hidden from the reads that begin at that floor.
    session.get_state(Floors).lower_subqueues(firsts)
    return JobsPage(
        firsts,
        size,
        ShelfPosition(last_shelf or _NO_SHELF, last_job.priority, last_job.position),
        has_early_jobs=len(due) < len(rows),
    )
