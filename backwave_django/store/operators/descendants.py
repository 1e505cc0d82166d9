"""Finds the jobs that depend on the success of given jobs, directly or at any depth.

These are the jobs that a cancellation takes with it, and that a requeue brings back. The search
follows the ``on_success`` rows of ``Dependency``, with a recursive query, or on MySQL with a loop.
"""

from collections.abc import Mapping
from typing import Any, Final

from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.statements import IdRow, Statement, fill_sql
from backwave_django.store.sql.steps import find_reachable_jobs

_ROOTS_SQL: Final = "SELECT j.id FROM {job} j WHERE j.id {any:jobs} AND {is_root}"
_DESCENDANTS_SQL: Final = """
WITH RECURSIVE below (id) AS (
  {roots}
  UNION
  SELECT d.child_id FROM below b CROSS JOIN {edges}
  WHERE d.mode = 'on_success' AND (
    SELECT {is_child}
    FROM {job} c WHERE c.id = d.child_id))
SELECT id FROM below ORDER BY id
"""
_CHILDREN_SQL: Final = """
SELECT c.id FROM {dependency} d {join_in_order} {job} c{index:PRIMARY} ON c.id = d.child_id
WHERE d.parent_id {any:jobs} AND d.mode = 'on_success'
  AND {is_child}
"""
# ``LATERAL`` with ``OFFSET 0`` makes the planner look up the edges parent by parent, whatever it
# believes of the tables.
_LATERAL_EDGES_SQL: Final = (
    "LATERAL (SELECT e.child_id, e.mode FROM {dependency} e WHERE e.parent_id = b.id OFFSET 0) d"
)
_JOINED_EDGES_SQL: Final = "{dependency} d ON d.parent_id = b.id"


def _build_descendants_statement(*, is_root: str, is_child: str) -> Statement[IdRow]:
    """Return a statement for the ``jobs`` that meet ``is_root``, and for their descendants.

    It follows only the children that meet ``is_child``. A root is ``j``, and a child ``c``.
    """
    roots_sql = fill_sql(_ROOTS_SQL, is_root=is_root)
    select_roots = Statement(roots_sql, IdRow)
    select_children = Statement(fill_sql(_CHILDREN_SQL, is_child=is_child), IdRow)

    def find_in_steps(executor: Executor, parameters: Mapping[str, Any]) -> list[IdRow]:
        roots = {row.id for row in executor.fetch(select_roots, parameters)}
        below = find_reachable_jobs(executor, select_children, roots, **parameters)
        return [IdRow(job_id) for job_id in sorted(roots | below)]

    sql = fill_sql(_DESCENDANTS_SQL, roots=roots_sql, is_child=is_child)
    return Statement(
        fill_sql(sql, edges=_LATERAL_EDGES_SQL),
        IdRow,
        without_lateral=fill_sql(sql, edges=_JOINED_EDGES_SQL),
        stepwise=find_in_steps,
    )


# This finds the unsuccessful ``jobs``, and the descendants that were cancelled because of them.
# An operator can requeue a few jobs as a test, and have a helper job requeue the rest if those
# succeed. That helper is their child, and must not be requeued with them. The ``trial`` parameter
# names its type.
SELECT_CANCELLED_DESCENDANTS: Final = _build_descendants_statement(
    is_root="j.cause IS NOT NULL AND j.state <> 'succeeded'",
    is_child="c.state = 'cancelled' AND c.cause = 'parent' AND c.wire_name <> %(trial)s",
)
# This finds the unfinished ``jobs``, and the descendants that wait for their success.
SELECT_WAITING_DESCENDANTS: Final = _build_descendants_statement(
    is_root="j.cause IS NULL", is_child="c.state = 'awaiting'"
)
