"""Jobs that turn out to be duplicates only after they were enqueued.

Suppose that job A is running and was asked to stop, and that job B is enqueued with the same unique
key. B waits for A. If A succeeds after all, the default policy forbids doing the work twice. B then
succeeds with A's output, so that its handles and dependents get what they would have got from a
deduplicated enqueue.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.logs import SafeLogger
from backwave_django.store.endings.finish import Ending, finish_jobs
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

logger = SafeLogger("backwave.store")


class _DuplicateRow(NamedTuple):
    job: UUID
    holder: UUID
    output: str | None


# The subqueries force lookups by key.
_SELECT_DUPLICATES: Final = Statement(
    """
SELECT d.child_id AS job, d.parent_id AS holder,
  (SELECT p.output FROM {job} p WHERE p.id = d.parent_id) AS output
FROM {dependency} d WHERE d.child_id {any:jobs} AND d.kind = 'line'
  AND (SELECT p.state FROM {job} p WHERE p.id = d.parent_id) = 'succeeded'
ORDER BY d.child_id
""",
    _DuplicateRow,
)


def finish_late_duplicates(session: Session, jobs: Sequence[UUID], *, now: datetime) -> list[UUID]:
    """Finish those locked jobs whose predecessor in line has succeeded, and return their IDs.

    Observers are not enqueued, because they have already been told of that success.
    """
    if not jobs:
        return []
    duplicates = session.executor.fetch(_SELECT_DUPLICATES, {"jobs": list(jobs)})
    for job, holder, output in duplicates:
        ending = Ending(
            kind=OutcomeKind.SUCCEEDED,
            state=JobState.SUCCEEDED,
            cause=Cause.SUCCEEDED,
            output=output,
            is_duplicate=True,
        )
        finish_jobs(session, {job: ending}, now=now)
        logger.warning(
            "job %s does not run, because job %s with the same unique key succeeded despite being "
            "cancelled; to always run the newer job, use if_duplicate='supersede'",
            job,
            holder,
        )
    return [duplicate.job for duplicate in duplicates]
