"""The settle queue: the parents whose children a sweep must update, once they have ended.

Usually the transaction that ends a parent settles it, or one right after it does. The queue covers
the cases in which that may not happen: a child is locked or not yet committed, there are too many
children, or the pump dies.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple
from uuid import UUID

from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import (
    chain_statements,
    chunked_statement,
    delete_found_ids_sql,
    lock_by_ids_sql,
)


class SettleQueueRow(NamedTuple):
    """A row of ``SettleQueue``: a parent whose children a sweep must update once it has ended."""

    id: int
    parent_id: UUID


# A parent that is already in the settle queue needs no new row, if we can lock the old one until
# our commit. A row that another transaction has locked may be about to be deleted.
_QUEUE_PARENTS_SQL: Final = """
INSERT INTO {settle} (parent_id) SELECT o.id FROM {ids:parents}
WHERE NOT EXISTS (SELECT 1 FROM {settle} s WHERE s.parent_id = o.id {skip_locked:s})
"""
_LOCK_QUEUED_PARENTS: Final = chain_statements(
    "SELECT id FROM {settle} WHERE parent_id {any:parents}",
    lock_by_ids_sql("settle", columns=", t.parent_id"),
    rows=SettleQueueRow,
)
_INSERT_SETTLE_ROWS_SQL: Final = "INSERT INTO {settle} (parent_id) SELECT o.id FROM {ids:parents}"
_INSERT_SETTLE_ROWS: Final = Statement(_INSERT_SETTLE_ROWS_SQL)


def _add_to_settle_queue_stepwise(executor: Executor, parameters: Mapping[str, Any]) -> list[Any]:
    """Do the work of ``_QUEUE_PARENTS_SQL`` in several statements, for MySQL."""
    already_queued = {row.parent_id for row in _LOCK_QUEUED_PARENTS(executor, parameters)}
    executor.execute(
        _INSERT_SETTLE_ROWS,
        {"parents": [p for p in parameters["parents"] if p not in already_queued]},
    )
    return []


_QUEUE_PARENTS: Final = chunked_statement(
    _QUEUE_PARENTS_SQL, stepwise=_add_to_settle_queue_stepwise
)
# An open edge is a dependency that has not been settled. Each parent with one gets a new row even
# if it has an old one, because sweeps find new rows first.
_QUEUE_PARENTS_WITH_OPEN_EDGES: Final = chunked_statement(
    _INSERT_SETTLE_ROWS_SQL  # noqa: S608 - constants
    + """
WHERE (SELECT d.id FROM {dependency} d WHERE d.parent_id = o.id AND {open:d} LIMIT 1) IS NOT NULL
"""
)
# A transaction that is linking a new child may have locked a row. That row stays for the sweep.
_TRY_LOCK_ROWS_SQL: Final = "SELECT s.id FROM {settle} s WHERE s.id {any:rows} {skip_locked:s}"
_DELETE_SETTLE_ROWS: Final = Statement(
    # With IN, PostgreSQL may run the subquery again for each row of the table.
    f"DELETE FROM {{settle}} WHERE id = ANY(ARRAY({_TRY_LOCK_ROWS_SQL}))",  # noqa: S608 - constants
    without_lateral=f"DELETE FROM {{settle}} WHERE id IN ({_TRY_LOCK_ROWS_SQL})",  # noqa: S608 - constants
    stepwise=chain_statements(
        lock_by_ids_sql("settle", among="rows"), delete_found_ids_sql("settle")
    ),
)


def delete_settle_queue_rows(session: Session, rows: Sequence[int]) -> None:
    """Delete ``SettleQueue`` rows, in the transaction that updates their parents' children."""
    session.executor.execute(_DELETE_SETTLE_ROWS, {"rows": list(rows)})


def add_to_settle_queue(session: Session, parents: Sequence[UUID]) -> None:
    """Queue ``parents``, so that a sweep schedules or cancels their children once they end."""
    if parents:
        session.executor.execute(_QUEUE_PARENTS, {"parents": list(parents)})


def queue_parents_with_open_edges(session: Session, parents: Sequence[UUID]) -> None:
    """Queue those of these ended ``parents`` that still have a child to settle."""
    session.executor.execute(_QUEUE_PARENTS_WITH_OPEN_EDGES, {"parents": list(parents)})
