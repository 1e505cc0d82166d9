"""The SQL that reads scheduled jobs from each of the claim's indexes, in the index's order.

Parked jobs have a shelf of their own.

The constants below follow FROM. Each calls the table ``j``, and ends inside its WHERE clause.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Any, Final, NamedTuple
from uuid import UUID

from backwave_django.core.claim.tables import PARKED_SHELF, ShelfPosition
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import SkipScan

PLAIN_JOBS: Final = (
    "{job} j{index:backwave_job_claim} WHERE j.state = 'scheduled' AND j.limit_key IS NULL"
)
KEYED_JOBS_BY_DUE_TIME: Final = (
    "{job} j{index:backwave_job_claim_due} {in_index_order} WHERE {by_due_time:j}"
)
JOBS_BY_SHELF: Final = "{job} j{index:backwave_job_claim_shelf} {in_index_order} WHERE {by_shelf:j}"
UNSHELVED_JOBS: Final = f"{JOBS_BY_SHELF} AND j.shelf IS NULL"
PARKED_JOBS: Final = f"{JOBS_BY_SHELF} AND j.shelf = {PARKED_SHELF}"

_DUE_IN_LEVEL: Final = "j.queue = %(queue)s AND j.priority = %(priority)s AND j.due_at <= %(now)s"


class IndexPage(NamedTuple):
    """A query for one page of keyset pagination: the next ``size`` of some ``jobs``, in ``order``.

    ``after`` names the columns of the position behind which the page begins. The statement takes a
    parameter for each of them, with the same name.
    """

    jobs: str
    order: Sequence[str]
    after: Sequence[str] = ()
    #: A column of the index that comes before ``order``, and is NULL in all of these jobs.
    null_column: str = ""

    def order_sql(self, table: str) -> str:
        """Return the terms of the ORDER BY clause."""
        prefix = f"{{null_column:{table}.{self.null_column}}}" if self.null_column else ""
        return prefix + ", ".join(f"{table}.{column}" for column in self.order)

    def sql(self, columns: str, *, is_stepwise: bool) -> str:
        """Return the SELECT of ``columns`` for these jobs."""
        condition = f" AND {self._after_sql(is_stepwise=is_stepwise)}" if self.after else ""
        order = self.order_sql("j")
        return f"SELECT {columns} FROM {self.jobs}{condition} ORDER BY {order} LIMIT %(size)s"  # noqa: S608 - constants

    def select[R: tuple[Any, ...]](self, columns: str, rows: type[R]) -> Statement[R]:
        """Return the statement that reads ``columns`` of these jobs."""
        return Statement(
            self.sql(columns, is_stepwise=False), rows, stepwise=self.sql(columns, is_stepwise=True)
        )

    def _after_sql(self, *, is_stepwise: bool) -> str:
        """Return the condition that a job comes after the position in the ``after`` columns."""
        if not is_stepwise:
            columns = ", ".join(f"j.{name}" for name in self.after)
            return f"({columns}) > ({', '.join(f'%({name})s' for name in self.after)})"
        # For a comparison of rows, MySQL would read all entries before the position.
        *leading, last = self.after
        condition = f"j.{last} > %({last})s"
        for name in reversed(leading):
            condition = f"j.{name} > %({name})s OR j.{name} = %({name})s AND ({condition})"
        return f"({condition})"


_BY_DUE_TIME: Final = ("due_at", "id")
# The pages that claims read. Each of the ``NEXT`` ones continues after a position, in index order.
NEXT_PLAIN_JOBS: Final = IndexPage(f"{PLAIN_JOBS} AND {_DUE_IN_LEVEL}", _BY_DUE_TIME, _BY_DUE_TIME)
NEXT_KEYED_JOBS: Final = IndexPage(
    f"{KEYED_JOBS_BY_DUE_TIME} AND {_DUE_IN_LEVEL}", _BY_DUE_TIME, _BY_DUE_TIME
)
NEXT_UNSHELVED_JOBS: Final = IndexPage(
    f"{UNSHELVED_JOBS} AND {_DUE_IN_LEVEL}", _BY_DUE_TIME, _BY_DUE_TIME, null_column="shelf"
)
NEXT_PARKED_JOBS: Final = IndexPage(
    f"{PARKED_JOBS} AND {_DUE_IN_LEVEL}", _BY_DUE_TIME, _BY_DUE_TIME
)
NEWEST_UNSHELVED_JOBS: Final = IndexPage(
    f"{UNSHELVED_JOBS} AND {_DUE_IN_LEVEL} AND j.due_at >= %(due_at)s",
    ("due_at DESC", "id DESC"),
    null_column="shelf DESC",
)
NEXT_SHELVED_JOBS: Final = IndexPage(
    f"{JOBS_BY_SHELF} AND j.queue = %(queue)s AND j.shelf IS NOT NULL",
    ("shelf", "priority", *_BY_DUE_TIME),
    ("shelf", "priority", *_BY_DUE_TIME),
)


def position_parameters(queue: str, position: ShelfPosition, *, size: int) -> dict[str, object]:
    """Return the parameters of a page that begins at ``position``."""
    return {
        "queue": queue,
        "shelf": position.shelf,
        "priority": position.priority,
        "due_at": position.job.due_at,
        "id": UUID(int=position.job.id),
        "size": size,
    }


class PriorityDueRow(NamedTuple):
    """A job's priority and due time."""

    priority: int
    due_at: datetime


def build_first_due_scan(jobs: str) -> SkipScan[PriorityDueRow]:
    """Return a scan for the first of a queue's ``jobs`` in each priority."""
    select = f"SELECT j.priority, j.due_at FROM {jobs} AND j.queue = %(queue)s"  # noqa: S608 - constants
    return SkipScan(select, PriorityDueRow, by=("priority",), then=("due_at",), page=8)
