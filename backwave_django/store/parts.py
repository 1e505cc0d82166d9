"""Finds the parts of jobs: the jobs that they have enqueued with ``ctx.gather()``.

A gatherer waits for its parts, so in the table of dependencies it is the child (``c``), and each
part is a parent (``p``).
"""

from collections.abc import Collection
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.bounds import MAX_BATCH
from backwave_django.core.lifecycle.states import JobState
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement


class Part(NamedTuple):
    """A part of ``gatherer``. ``root`` is the job at which the search for parts began."""

    id: UUID
    state: JobState
    gatherer: UUID
    root: UUID
    workflow: UUID | None


class _GatheredJobRow(NamedTuple):
    """A job that ``gatherer`` has gathered.

    If this part has no unique key, the gathering job has enqueued it. Otherwise it may have existed
    before. ``others`` then counts the other unfinished jobs that wait for the part, and if it has
    succeeded, those that gathered it earlier.
    """

    id: UUID
    state: JobState
    gatherer: UUID
    gatherer_type: str
    unique_key: str | None
    workflow: UUID | None
    workflow_name: str | None
    others: int


_SELECT_GATHERED_JOBS: Final = Statement(
    """
SELECT p.id, p.state, c.id AS gatherer, c.wire_name AS gatherer_type, p.unique_key, p.workflow,
  (SELECT w.name FROM {workflow} w WHERE w.id = p.workflow) AS workflow_name,
  (SELECT count(*) FROM {dependency} e JOIN {job} o ON o.id = e.child_id
    WHERE p.unique_key IS NOT NULL AND e.parent_id = p.id AND NOT e.child_id {any:jobs}
      AND (o.state NOT IN {terminal}
        OR p.state = 'succeeded' AND e.kind = 'gather' AND e.id < d.id)) AS others
FROM {dependency} d JOIN {job} c ON c.id = d.child_id JOIN {job} p ON p.id = d.parent_id
WHERE d.child_id {any:jobs} AND d.kind = 'gather'
""",
    _GatheredJobRow,
)


def find_parts(session: Session, job_ids: Collection[UUID]) -> list[Part]:
    """Return the parts of these jobs in any state and to any depth, each after its gatherer.

    A job with a unique key is left out if it existed before the gather, or if others wait for it
    too. If one of ``job_ids`` is a part itself, it is included, and is the root of its own parts.
    """
    roots = {job_id: job_id for job_id in job_ids}
    pending = list(roots)
    parts: dict[UUID, Part] = {}
    while pending:
        batch = pending[:MAX_BATCH]
        pending = pending[MAX_BATCH:]
        for row in session.executor.fetch(_SELECT_GATHERED_JOBS, {"jobs": batch}):
            # A gather puts the jobs that it creates into a workflow whose name begins with the
            # gatherer's job name. A job that existed before is not in such a workflow.
            was_created_by_gather = (row.workflow_name or "").startswith(f"{row.gatherer_type} ")
            is_own = was_created_by_gather and not row.others
            if row.id in parts or not (row.unique_key is None or is_own):
                continue
            parts[row.id] = Part(row.id, row.state, row.gatherer, roots[row.gatherer], row.workflow)
            if row.id not in roots:
                roots[row.id] = roots[row.gatherer]
                pending.append(row.id)
    return list(parts.values())
