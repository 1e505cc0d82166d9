"""The sweep for leases whose job somebody has deleted."""

from typing import Final

from backwave_django.store.hints import announce_jobs_in_any_queue
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement
from backwave_django.store.sql.steps import chain_statements, delete_found_ids_sql, lock_by_ids_sql

# The subquery forces a lookup of each job by its key.
_JOBLESS_LEASES_SQL: Final = """
  SELECT l.id FROM {lease} l WHERE (SELECT j.id FROM {job} j WHERE j.id = l.job_id) IS NULL
  ORDER BY l.id LIMIT %(limit)s"""
DELETE_JOBLESS_LEASES: Final = Statement(
    # PostgreSQL may run a plain subquery again for each row, and it would find more each time.
    "DELETE FROM {lease} WHERE id IN (WITH picked AS MATERIALIZED ("  # noqa: S608 - constants
    + _JOBLESS_LEASES_SQL
    + " {skip_locked:l}) SELECT id FROM picked) RETURNING id",
    IdRow,
    stepwise=chain_statements(
        _JOBLESS_LEASES_SQL, lock_by_ids_sql("lease"), delete_found_ids_sql("lease"), rows=IdRow
    ),
)


def delete_jobless_leases(session: Session, *, limit: int) -> int:
    """Delete up to ``limit`` leases that have no job, and return how many."""
    deleted = session.executor.fetch(DELETE_JOBLESS_LEASES, {"limit": limit})
    if deleted:
        # Deleting these leases has freed slots under limits.
        announce_jobs_in_any_queue(session)
    return len(deleted)
