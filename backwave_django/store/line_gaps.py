"""Closes the gaps that cancelled jobs leave in their lines; see ``store.enqueue.lines``.

In a line A, B, C, each job has a dependency of the kind "line" on the job ahead of it, and only the
last job holds the unique key, in ``unique_live``. If B is cancelled, C must now wait for A. If both
B and C are cancelled, A is the last job, and gets the key back.

Call ``lock_predecessors`` first, and pass its result to ``close_gaps`` as ``positions``.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.store.job_locks import lock_job_ids
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import chunked_statement, delete_where


class _SameKeyPredecessorRow(NamedTuple):
    """A job in a line, and the unfinished job ``before`` it.

    ``kind`` is that of their dependency. Only the last job of a line has ``unique_live``.
    """

    id: UUID
    before: UUID
    unique_live: str | None
    kind: str | None


# Two jobs have only one dependency. Its kind is not "line" if the job ahead is also a parent.
SELECT_LINE_POSITIONS: Final = chunked_statement(
    """
SELECT j.id, d.parent_id AS "before", j.unique_live, d.kind
FROM {job} j JOIN {dependency} d ON d.child_id = j.id AND COALESCE(d.kind, '') <> 'gather'
WHERE j.id {any:jobs} AND d.settled IS NOT TRUE AND (
  SELECT p.unique_key = j.unique_key AND p.state NOT IN {terminal}
  FROM {job} p WHERE p.id = d.parent_id)
""",
    _SameKeyPredecessorRow,
)
DELETE_LINE_DEPENDENCIES: Final = delete_where(
    "dependency", "child_id {any:jobs} AND kind = 'line'"
)
_REPOINT_LINE_DEPENDENCY: Final = Statement(
    """
UPDATE {dependency}{index:backwave_dependency_edge} SET parent_id = %(before)s
WHERE parent_id = %(job)s AND kind = 'line' AND settled IS NOT TRUE
"""
)
_RESTORE_UNIQUE_KEYS: Final = Statement(
    "UPDATE {job}{index:PRIMARY} SET unique_live = unique_key WHERE id {any:jobs}"
)
ADD_TO_PENDING_PARENTS: Final = chunked_statement(
    "UPDATE {job}{index:PRIMARY} SET pending_parents = pending_parents + %(count)s"
    " WHERE id {any:jobs}"
)


class PredecessorsBusy(Exception):
    """Another transaction has locked these jobs, which are ahead of ours in their lines."""

    def __init__(self, job_ids: Collection[UUID]) -> None:
        super().__init__()
        self.job_ids = job_ids


def close_gaps(
    session: Session, jobs: Sequence[UUID], positions: Mapping[UUID, _SameKeyPredecessorRow]
) -> list[UUID]:
    """Take the cancelled ``jobs`` out of their lines. Return the jobs that were ahead of them."""
    ahead = _find_surviving_predecessors(positions, cancelled=set(jobs))
    executor = session.executor
    unlinked = [job for job, position in positions.items() if position.kind == "line"]
    executor.execute(DELETE_LINE_DEPENDENCIES, {"jobs": unlinked})
    executor.execute(ADD_TO_PENDING_PARENTS, {"jobs": unlinked, "count": -1})
    executor.execute_many(
        _REPOINT_LINE_DEPENDENCY, [{"job": job, "before": ahead[job]} for job in ahead]
    )
    executor.execute(
        _RESTORE_UNIQUE_KEYS, {"jobs": [ahead[job] for job in ahead if positions[job].unique_live]}
    )
    return sorted(set(ahead.values()))


def try_lock_predecessors(session: Session, jobs: Sequence[UUID]) -> set[UUID]:
    """Lock the job ahead of each of ``jobs``. Return the ``jobs`` for which that has failed."""
    positions = session.executor.fetch(SELECT_LINE_POSITIONS, {"jobs": list(jobs)}) if jobs else []
    if not positions:
        return set()
    locked = lock_job_ids(session, {position.before for position in positions}, may_wait=False)
    return {position.id for position in positions if position.before not in locked}


def lock_predecessors(
    session: Session, jobs: Sequence[UUID], *, may_wait: bool
) -> dict[UUID, _SameKeyPredecessorRow]:
    """Lock the job ahead of each of ``jobs`` in its line.

    Return these links by job ID. Unless it ``may_wait``, this can raise ``PredecessorsBusy``.
    """
    locked = set(jobs)
    # A line may change before we get its locks, so read it again until nothing is left to lock.
    while True:
        positions = {
            row.id: row
            for row in session.executor.fetch(SELECT_LINE_POSITIONS, {"jobs": list(jobs)})
        }
        unlocked = {position.before for position in positions.values()} - locked
        if not unlocked:
            return positions
        if may_wait:
            lock_job_ids(session, unlocked, may_wait=True)
        elif busy := unlocked - lock_job_ids(session, unlocked, may_wait=False):
            raise PredecessorsBusy(busy)
        locked |= unlocked


def _find_surviving_predecessors(
    positions: Mapping[UUID, _SameKeyPredecessorRow], *, cancelled: set[UUID]
) -> dict[UUID, UUID]:
    """Find the job that remains ahead of each series of cancelled jobs in a line.

    The result maps the last job of each series to that predecessor.
    """
    ahead = {}
    # Start at each cancelled job that is not ahead of another cancelled one, and walk to the front.
    for job in positions.keys() - {position.before for position in positions.values()}:
        predecessor = job
        while predecessor in positions:
            predecessor = positions[predecessor].before
        if predecessor not in cancelled:
            ahead[job] = predecessor
    return ahead
