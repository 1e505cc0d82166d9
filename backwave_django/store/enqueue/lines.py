"""Lines: the jobs of one unique key that run one after the other, and debounced jobs.

A new job takes the key from its unfinished holder, and waits for that job. So the last job in line
always holds the key. The holder's row stays locked until the enqueue commits. Meanwhile the holder
can neither start nor end, and the next enqueue waits: the line has the order of the commits.

The key itself is not locked, because PostgreSQL can hold only a few thousand advisory locks.
"""

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct, field
from msgspec.structs import replace

from backwave_django.core.errors import StoreUnavailable
from backwave_django.core.lifecycle.job import (
    LINE_POLICIES,
    EdgeMode,
    EnqueueResult,
    NewJob,
)
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.store.enqueue.unique_keys import RELEASE_UNIQUE_KEYS, UniqueKeyHoldersChanged
from backwave_django.store.insert import build_job_row, insert_with_keys_and_parents
from backwave_django.store.job_columns import OVERWRITE_COLUMNS_SQL
from backwave_django.store.report.dependents import add_to_settle_queue, cancel_locked_jobs
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement
from backwave_django.store.sql.steps import chunked_statement, delete_where, lock_by_ids_sql

#: A try fails only if another transaction has joined the line, so some enqueue always succeeds.
_MAX_ENQUEUE_TRIES: Final = 10_000


class _LastJobWithKeyRow(NamedTuple):
    """The newest unfinished job with a unique key, behind which the next job waits."""

    unique_live: str
    id: UUID
    wire_name: str
    state: JobState
    run: int
    workflow: UUID | None
    created_at: datetime

    def can_be_overwritten_by(self, job: NewJob) -> bool:
        """Return whether the debounced ``job`` may overwrite this one."""
        is_same = self.wire_name == job.wire_name and self.workflow is None
        return job.debounce is not None and is_same and self.run == 0


SELECT_LAST_IN_LINE: Final = chunked_statement(
    """
SELECT j.unique_live, j.id, j.wire_name, j.state, j.run, j.workflow, j.created_at
FROM {job} j WHERE j.unique_live {any:keys}
""",
    _LastJobWithKeyRow,
)
_SELECT_JOBS_SQL: Final = (
    "SELECT j.id FROM {job} j{index:PRIMARY} WHERE j.id {any:jobs} ORDER BY j.id "
)
_LOCK_JOBS: Final = chunked_statement(
    _SELECT_JOBS_SQL + "{lock:j}",
    IdRow,
    stepwise=lock_by_ids_sql("job", among="jobs", lock_mode="lock"),
)
_TRY_LOCK_JOBS: Final = chunked_statement(_SELECT_JOBS_SQL + "{skip_locked:j}", IdRow)
_INSERT_LINE_DEPENDENCY: Final = Statement(
    """
INSERT INTO {dependency} (parent_id, child_id, mode, settled, kind)
VALUES (%(parent)s, %(child)s, 'on_any', {false}, 'line')
"""
)
_ADD_TO_PENDING_PARENTS: Final = chunked_statement(
    "UPDATE {job} SET pending_parents = pending_parents + %(count)s WHERE id {any:jobs}"
)
_OVERWRITE_DEBOUNCED_JOB: Final = Statement(
    f"UPDATE {{job}} SET {OVERWRITE_COLUMNS_SQL}, shelf = NULL WHERE id = %(id)s"  # noqa: S608 - names of columns
)


class _SameKeyEnqueuePlan(Struct):
    """The changes that a batch of new jobs makes to the lines of its unique keys.

    ``jobs`` are to be inserted, and ``overwritten`` are stored jobs that get new arguments.
    ``before`` maps a new job to the job that it waits for. ``closed`` are stored jobs that must not
    be overwritten.
    """

    lasts: dict[str, _LastJobWithKeyRow]
    closed: Collection[UUID]
    clock: datetime
    jobs: dict[UUID, NewJob] = field(default_factory=dict)
    overwritten: dict[UUID, NewJob] = field(default_factory=dict)
    before: dict[UUID, UUID] = field(default_factory=dict)

    def add(self, job: NewJob) -> EnqueueResult:
        """Plan to put ``job`` in its line, or to overwrite a debounced job.

        Return the result.
        """
        assert not job.parents, "a job in line has no parents"
        key = job.unique_key
        assert key is None or job.if_duplicate in LINE_POLICIES, "a batch has one policy"
        last = None if key is None else self.lasts.get(key)
        if last is not None and last.can_be_overwritten_by(job) and last.id not in self.closed:
            jobs = self.jobs if last.id in self.jobs else self.overwritten
            jobs[last.id] = replace(
                self._with_debounced_due_time(job, first_enqueued_at=last.created_at), id=last.id
            )
            return EnqueueResult(last.id, created=False, state=last.state, created_at=None)
        self.jobs[job.id] = self._with_debounced_due_time(job, first_enqueued_at=self.clock)
        state = JobState.SCHEDULED if last is None else JobState.AWAITING
        if last is not None:
            self.before[job.id] = last.id
        if key is not None:
            self.lasts[key] = _LastJobWithKeyRow(
                key, job.id, job.wire_name, state, 0, None, self.clock
            )
        return EnqueueResult(job.id, created=True, state=state, created_at=self.clock)

    def _with_debounced_due_time(self, job: NewJob, *, first_enqueued_at: datetime) -> NewJob:
        if job.debounce is None:
            return job
        return replace(job, due_at=job.debounce.due_at(first=first_enqueued_at, last=self.clock))


def enqueue_behind_same_key(session: Session, jobs: Sequence[NewJob]) -> tuple[EnqueueResult, ...]:
    """Insert jobs that wait in line behind others with their unique key; see ``Store.enqueue``."""
    try:
        return session.run_transaction_with_retries(
            lambda _last_try: _try_enqueue_behind_same_key(session, jobs),
            retry_on=UniqueKeyHoldersChanged,
            tries=_MAX_ENQUEUE_TRIES,
        )
    except UniqueKeyHoldersChanged as changed:
        raise StoreUnavailable(f"others keep joining these lines first: {changed}") from changed


def _try_enqueue_behind_same_key(
    session: Session, jobs: Sequence[NewJob]
) -> tuple[EnqueueResult, ...]:
    if session.database.take_write_lock is not None:
        session.executor.execute(session.database.take_write_lock, {})
    keys = sorted({job.unique_key for job in jobs if job.unique_key is not None})
    last_by_key = _read_last_job_per_key(session, keys)
    protected = _find_overdue_locked_debounced_jobs(session, jobs, last_by_key)
    if session.database.lock_unique_key_holders(session.executor, keys, started=True):
        last_by_key = _read_last_job_per_key(session, keys)
    elif last_by_key:
        locked = _lock_job_ids(session, _LOCK_JOBS, [last.id for last in last_by_key.values()])
        last_by_key = _read_last_job_per_key(session, keys)
        if changed_keys := [key for key, last in last_by_key.items() if last.id not in locked]:
            raise UniqueKeyHoldersChanged(changed_keys)
    plan = _SameKeyEnqueuePlan(dict(last_by_key), protected, session.clock())
    results = tuple(map(plan.add, jobs))
    rows = [build_job_row(job, now=plan.clock) for job in plan.overwritten.values()]
    session.executor.execute_many(_OVERWRITE_DEBOUNCED_JOB, rows)
    if plan.jobs:
        _insert_and_link_jobs(session, plan, last_by_key.values())
    return results


def _read_last_job_per_key(session: Session, keys: Sequence[str]) -> dict[str, _LastJobWithKeyRow]:
    return {
        last.unique_live: last
        for last in session.executor.fetch(SELECT_LAST_IN_LINE, {"keys": keys})
    }


def _lock_job_ids(
    session: Session, statement: Statement[IdRow], ids: Collection[UUID]
) -> set[UUID]:
    return {row.id for row in session.executor.fetch(statement, {"jobs": sorted(ids)})}


def _find_overdue_locked_debounced_jobs(
    session: Session, jobs: Sequence[NewJob], last_by_key: Mapping[str, _LastJobWithKeyRow]
) -> set[UUID]:
    """Return the debounced jobs past their ``max_wait`` that another transaction has locked.

    Pumps skip locked rows. If enqueues kept overwriting these jobs, the rows could stay locked, and
    the jobs would never start.
    """
    deadlines = {
        last.id: last.created_at + job.debounce.max_wait
        for job in jobs
        if job.debounce
        and job.debounce.max_wait
        and (last := last_by_key.get(job.unique_key or ""))
    }
    clock = session.clock() if deadlines else None
    overdue = {job_id for job_id, deadline in deadlines.items() if clock and deadline <= clock}
    return overdue - _lock_job_ids(session, _TRY_LOCK_JOBS, overdue) if overdue else overdue


def _insert_and_link_jobs(
    session: Session, plan: _SameKeyEnqueuePlan, holders: Collection[_LastJobWithKeyRow]
) -> None:
    executor, predecessors = session.executor, plan.before
    followed = set(predecessors.values())
    if stored := [last.id for last in holders if last.id in followed]:
        executor.execute(RELEASE_UNIQUE_KEYS, {"jobs": stored})
    jobs = [
        replace(job, parents=((predecessors[job.id], EdgeMode.ON_ANY),))
        if job.id in predecessors
        else job
        for job in plan.jobs.values()
    ]
    inserted = insert_with_keys_and_parents(
        session, jobs, superseded=(), followed=followed, clock=plan.clock
    )
    if len(inserted) < len(jobs):
        raise UniqueKeyHoldersChanged(str(job.unique_key) for job in jobs if job.id not in inserted)
    if predecessors:
        executor.execute_many(
            _INSERT_LINE_DEPENDENCY,
            [{"parent": predecessors[child], "child": child} for child in predecessors],
        )
        executor.execute(_ADD_TO_PENDING_PARENTS, {"jobs": list(predecessors), "count": 1})
    # A report that began before our commit does not see the new edge.
    running = (last.id for last in holders if last.state is JobState.LEASED)
    add_to_settle_queue(session, sorted(followed.intersection(running)))


class _SameKeyPredecessorRow(NamedTuple):
    """A job in a line, and the unfinished job ``before`` it.

    Only the last has ``unique_live``.
    """

    id: UUID
    before: UUID
    unique_live: str | None


SELECT_LINE_POSITIONS: Final = Statement(
    """
SELECT j.id, d.parent_id AS "before", j.unique_live
FROM {job} j JOIN {dependency} d ON d.child_id = j.id AND d.kind = 'line'
WHERE j.id {any:jobs} AND d.settled IS NOT TRUE
  AND (SELECT p.state FROM {job} p WHERE p.id = d.parent_id) NOT IN {terminal}
""",
    _SameKeyPredecessorRow,
)
_DELETE_LINE_DEPENDENCIES: Final = delete_where(
    "dependency", "child_id {any:jobs} AND kind = 'line'"
)
_REPOINT_LINE_DEPENDENCY: Final = Statement(
    """
UPDATE {dependency} SET parent_id = %(before)s
WHERE parent_id = %(job)s AND kind = 'line' AND settled IS NOT TRUE
"""
)
_RESTORE_UNIQUE_KEYS: Final = Statement(
    "UPDATE {job} SET unique_live = unique_key WHERE id {any:jobs}"
)


_SELECT_WAITING_SUCCESSOR: Final = Statement(
    "SELECT child_id AS id FROM {dependency}"
    " WHERE parent_id = %(job)s AND kind = 'line' AND settled IS NOT TRUE",
    IdRow,
)
_DELETE_SUCCESSOR_DEPENDENCIES: Final = delete_where(
    "dependency", "parent_id {any:jobs} AND kind = 'line'"
)


def move_to_end_of_line(session: Session, job_id: UUID, *, last: UUID) -> bool:
    """Link an ended job behind ``last``, which gives up its key. The caller has locked both.

    Return false if the job's old successor has not yet been told of its end. The line would then
    wait for itself.
    """
    executor = session.executor
    if executor.fetch(_SELECT_WAITING_SUCCESSOR, {"job": job_id}):
        return False
    executor.execute(_DELETE_LINE_DEPENDENCIES, {"jobs": [job_id]})
    executor.execute(_DELETE_SUCCESSOR_DEPENDENCIES, {"jobs": [job_id]})
    executor.execute(RELEASE_UNIQUE_KEYS, {"jobs": [last]})
    executor.execute(_INSERT_LINE_DEPENDENCY, {"parent": last, "child": job_id})
    add_to_settle_queue(session, [last])
    return True


class PredecessorsBusy(Exception):
    """Another transaction has locked these jobs, which are ahead of ours in their lines."""

    def __init__(self, job_ids: Collection[UUID]) -> None:
        super().__init__()
        self.job_ids = job_ids


def cancel_and_relink_successors(
    session: Session, jobs: Sequence[UUID], *, cause: Cause, now: datetime, may_wait: bool
) -> None:
    """Cancel locked jobs, and relink their lines, so that no later job starts early.

    Unless it ``may_wait`` for a lock, this raises ``PredecessorsBusy`` before it changes anything.
    """
    positions = _lock_same_key_predecessors(session, jobs, may_wait=may_wait)
    cancel_locked_jobs(session, jobs, cause=cause, now=now)
    if not positions:
        return
    ahead = _find_surviving_predecessors(positions, cancelled=set(jobs))
    executor = session.executor
    executor.execute(_DELETE_LINE_DEPENDENCIES, {"jobs": list(positions)})
    executor.execute(_ADD_TO_PENDING_PARENTS, {"jobs": list(positions), "count": -1})
    executor.execute_many(
        _REPOINT_LINE_DEPENDENCY, [{"job": job, "before": ahead[job]} for job in ahead]
    )
    executor.execute(
        _RESTORE_UNIQUE_KEYS, {"jobs": [ahead[job] for job in ahead if positions[job].unique_live]}
    )
    add_to_settle_queue(session, sorted(set(ahead.values())))


def _lock_same_key_predecessors(
    session: Session, jobs: Sequence[UUID], *, may_wait: bool
) -> dict[UUID, _SameKeyPredecessorRow]:
    """Lock the job ahead of each of ``jobs`` in its line.

    Return these links by job ID.
    """
    locked = set(jobs)
    while True:
        positions = {
            row.id: row
            for row in session.executor.fetch(SELECT_LINE_POSITIONS, {"jobs": list(jobs)})
        }
        unlocked = {position.before for position in positions.values()} - locked
        if not unlocked:
            return positions
        if may_wait:
            _lock_job_ids(session, _LOCK_JOBS, unlocked)
        elif busy := unlocked - _lock_job_ids(session, _TRY_LOCK_JOBS, unlocked):
            raise PredecessorsBusy(busy)
        locked |= unlocked


def _find_surviving_predecessors(
    positions: Mapping[UUID, _SameKeyPredecessorRow], *, cancelled: set[UUID]
) -> dict[UUID, UUID]:
    """Find the job that remains ahead of each series of cancelled jobs in a line.

    The result maps the last job of each series to that predecessor.
    """
    ahead = {}
    for job in positions.keys() - {position.before for position in positions.values()}:
        predecessor = job
        while predecessor in positions:
            predecessor = positions[predecessor].before
        if predecessor not in cancelled:
            ahead[job] = predecessor
    return ahead
