"""The steps of the settle sweep, which finds the children that no report has settled.

The settle queue lists the parents that may still need settling. Many of them have not ended yet, so
the queue can be long, and a sweep does not read all of it. Whoever leaves children unsettled adds a
new row, and each sweep reads the rows that are new to its session. It also continues a scan over
the older ones. That finds rows that were committed late, and those of parents that ended while
another child was being linked.
"""

from collections.abc import Iterator
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct

from backwave_django.core.bounds import SWEEP_BATCH
from backwave_django.store.endings.settle_queue import SettleQueueRow, delete_settle_queue_rows
from backwave_django.store.endings.settling import settle_dependents
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import lock_by_ids_sql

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


def find_deleted_parents(session: Session, *, limit: int) -> list[UUID]:
    """Check the next ``limit`` open dependencies, and return their parents that were deleted."""
    scan = session.get_state(_SettleScanPosition)
    parents = session.executor.fetch(SELECT_AWAITED_PARENTS, {"after": scan.after, "limit": limit})
    scan.after = parents[-1].id if len(parents) == limit else _LOWEST_UUID
    return list(dict.fromkeys(parent.id for parent in parents if parent.gone))


def find_settle_rows_of_ended_parents(
    session: Session, *, last_row_id: int, limit: int
) -> list[int]:
    """Return the rows of the settle queue whose parents have ended.

    ``last_row_id`` is the highest ID in the queue.
    """
    scan = session.get_state(_SettleScanPosition)
    # While ``new_after`` is 0, all rows count as new, so there are no old ones.
    old = _rescan_old_settle_rows(session, scan, limit=limit) if scan.new_after else []
    new: list[int] = []
    for _end, ended in _iter_settle_queue_pages(session, after=scan.new_after, until=_MAX_ROW_ID):
        new += ended
        if len(new) >= limit:
            break
    # The next sweep reads two kinds of rows again. One is the newest page, because rows with lower
    # IDs than the last may still be committed. The other is the rows found now, because settling
    # them may fail.
    new_after = last_row_id - SWEEP_BATCH
    if new:
        new_after = min(new_after, min(new) - 1)
    scan.new_after = max(new_after, 0)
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

    Each item has the ID after which to continue, and the IDs of the rows whose parents have ended.
    After the final page, the former is 0, so that the next scan starts from the beginning.
    """
    while True:
        page = session.executor.fetch(SELECT_SETTLE_QUEUE_PAGE, {"after": after, "until": until})
        after = page[-1].id if len(page) == SWEEP_BATCH else 0
        yield after, [row.id for row in page if row.has_ended]
        if not after:
            return


def update_children_of_queued_parents(
    session: Session, row_ids: list[int], *, limit: int, now: datetime
) -> int:
    """Lock these rows, settle the parents in up to ``limit`` of them, and return that number."""
    rows = session.executor.fetch(TRY_LOCK_SETTLE_ROWS, {"found": row_ids})[:limit]
    if rows:
        # A parent that cannot be settled now goes back into the queue as a new row.
        delete_settle_queue_rows(session, [row.id for row in rows])
        parents = list(dict.fromkeys(row.parent_id for row in rows))
        settle_dependents(session, parents, now=now, is_retry=True)
    return len(rows)
