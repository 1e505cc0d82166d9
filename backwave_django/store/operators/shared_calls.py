"""Removes what the other jobs of a shared call still store about a job that an operator deletes.

The call's log may quote any of its items, and so may an error that several of its jobs have got.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement


class _OutcomeRow(NamedTuple):
    """An outcome of a call. ``has_traceback`` is true only for a job's own error."""

    id: int
    job_id: UUID
    message: str | None
    has_traceback: bool


class _CallRow(NamedTuple):
    leader: UUID
    started_at: datetime


_SELECT_CALLS_OF_JOBS: Final = Statement(
    "SELECT DISTINCT o.leader, o.started_at FROM {outcome} o{index:backwave_outcome_run}"
    " WHERE o.job_id {any:jobs} AND (o.leader IS NOT NULL) IS TRUE",
    _CallRow,
)
_SELECT_ERRORS_OF_CALL: Final = Statement(
    """
SELECT o.id, o.job_id, o.message, COALESCE(o.traceback, '') <> '' AS has_traceback
FROM {outcome} o{index:backwave_outcome_call}
WHERE o.leader = %(leader)s AND o.started_at = %(started_at)s AND o.message <> ''
""",
    _OutcomeRow,
)
_CLEAR_ERROR: Final = Statement(
    "UPDATE {outcome} SET message = '', traceback = '' WHERE id = %(id)s"
)
_CLEAR_LOG: Final = Statement(
    "UPDATE {outcome}{index:backwave_outcome_run} SET log = NULL"
    " WHERE job_id = %(leader)s AND started_at = %(started_at)s"
)


def clear_shared_calls(session: Session, job_ids: Sequence[UUID]) -> None:
    """Clear the log and the shared errors of each call that one of these jobs has shared."""
    if not job_ids:
        return
    executor = session.executor
    deleted = set(job_ids)
    for call in sorted(executor.fetch(_SELECT_CALLS_OF_JOBS, {"jobs": list(job_ids)})):
        executor.execute(_CLEAR_LOG, call._asdict())
        errors = executor.fetch(_SELECT_ERRORS_OF_CALL, call._asdict())
        shared = {row.message for row in errors if row.job_id in deleted or not row.has_traceback}
        cleared = sorted(row.id for row in errors if row.message in shared)
        executor.execute_many(_CLEAR_ERROR, [{"id": each} for each in cleared])
