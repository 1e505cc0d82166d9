"""Lines: the jobs of one unique key that run one after the other, and debounced jobs.

In a line, the holder is the unfinished job that has the key in the column ``unique_live``. A new
job takes the key from the holder, and waits for that job. So the last job in line always holds the
key. The holder's row stays locked until the enqueue commits. Meanwhile the holder can neither start
nor end, and the next enqueue waits: the line has the order of the commits.

The key itself is not locked, because PostgreSQL can hold only a few thousand advisory locks.

A *debounced* job overwrites the arguments of the last job with its key, if that job has not
started, and postpones it. Start reading at ``join_lines``.
"""

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct, field
from msgspec.structs import replace

from backwave_django.core.lifecycle.job import (
    LINE_POLICIES,
    EdgeMode,
    EnqueueResult,
    IfDuplicate,
    NewJob,
)
from backwave_django.core.lifecycle.owners import Exemption
from backwave_django.core.lifecycle.states import JobState
from backwave_django.store.endings.settle_queue import add_to_settle_queue
from backwave_django.store.enqueue.fallback_keys import replaces_holder
from backwave_django.store.enqueue.owned_keys import check_holders_owner, take_over_mark
from backwave_django.store.enqueue.unique_keys import (
    RELEASE_UNIQUE_KEYS,
    UniqueKeyHoldersChanged,
    sorted_unique_keys,
)
from backwave_django.store.insert import build_job_row, insert_with_keys_and_parents
from backwave_django.store.job_columns import OVERWRITE_COLUMNS_SQL
from backwave_django.store.job_locks import lock_job_ids
from backwave_django.store.line_gaps import DELETE_LINE_DEPENDENCIES
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement
from backwave_django.store.sql.steps import chunked_statement, delete_where, lock_by_ids_sql


class LastJobWithKeyRow(NamedTuple):
    """The newest unfinished job with a unique key, behind which the next job waits."""

    id: UUID
    unique_live: str
    wire_name: str
    state: JobState
    run: int
    workflow: UUID | None
    created_at: datetime
    pending_parents: int
    owner: str | None
    exemption: Exemption | None
    read_at: datetime

    def can_be_overwritten_by(self, job: NewJob) -> bool:
        """Return whether the debounced ``job`` may overwrite this one."""
        is_same = self.wire_name == job.wire_name and self.workflow is None
        return job.debounce is not None and is_same and self.run == 0


_COLUMNS_SQL: Final = """t.unique_live, t.wire_name, t.state, t.run, t.workflow, t.created_at,
  t.pending_parents, t.owner, t.exemption, {clock} AS read_at"""
_SELECT_LAST_JOBS: Final = chunked_statement(
    f"SELECT t.id, {_COLUMNS_SQL} FROM {{job}} t{{index:backwave_job_live_key}}"  # noqa: S608 - names of columns
    " WHERE t.unique_live {any:keys}",
    LastJobWithKeyRow,
)
# ``read_at`` must be the time after any wait for the locks, so the outer query reads the clock.
# MySQL needs no outer query, because ``_lock_last_jobs`` has taken its locks beforehand.
_LOCK_LAST_JOBS: Final = chunked_statement(
    f"SELECT t.id, {_COLUMNS_SQL} FROM"  # noqa: S608 - names of columns
    " (SELECT * FROM {job} j WHERE j.id {any:jobs} ORDER BY j.id {lock:j}) t",
    LastJobWithKeyRow,
    stepwise=lock_by_ids_sql("job", among="jobs", lock_mode="lock", columns=f", {_COLUMNS_SQL}"),
)
_INSERT_LINE_DEPENDENCY: Final = Statement(
    """
INSERT INTO {dependency} (parent_id, child_id, mode, settled, kind)
VALUES (%(parent)s, %(child)s, 'on_any', {false}, 'line')
"""
)
_OVERWRITE_DEBOUNCED_JOB: Final = Statement(
    f"UPDATE {{job}} SET {OVERWRITE_COLUMNS_SQL}, shelf = NULL,"  # noqa: S608 - names of columns
    " due_at = {instant:due_at} WHERE id = %(id)s"
)


class _SameKeyEnqueuePlan(Struct):
    """The changes that a batch of new jobs makes to the lines of its unique keys."""

    #: The last job of each line, including the jobs that have been planned so far.
    last_by_key: dict[str, LastJobWithKeyRow]
    #: The stored jobs that must not be overwritten, because they are past their ``max_wait``.
    protected: Collection[UUID]
    clock: datetime
    #: The jobs to insert.
    new_jobs: dict[UUID, NewJob] = field(default_factory=dict)
    #: The stored jobs that get new arguments.
    overwritten: dict[UUID, NewJob] = field(default_factory=dict)
    #: Maps a new job to the job that it waits for.
    predecessors: dict[UUID, UUID] = field(default_factory=dict)

    def add(self, job: NewJob) -> EnqueueResult:
        """Plan to put ``job`` in its line, or to overwrite a debounced job.

        Return the result.
        """
        assert not job.parents, "a job in line has no parents"
        key = job.unique_key
        assert key is None or job.if_duplicate in LINE_POLICIES, "a batch has one policy"
        last = None if key is None else self.last_by_key.get(key)
        if last is None:
            return self._append(job, behind=None)
        # Closing an owner cancels its jobs, so a job must not replace that of another owner. A job
        # that only waits for its turn needs no check: it still runs if the one ahead is cancelled.
        if replaces_holder(job):
            check_holders_owner(job, owner=last.owner, state=last.state)
            if job.if_duplicate is IfDuplicate.SUPERSEDE:
                # The new job inherits the holder's ``even_if_closed``.
                job = take_over_mark(job, exemption=last.exemption)
        if last.can_be_overwritten_by(job) and last.id not in self.protected:
            return self._overwrite(last, job)
        return self._append(job, behind=last)

    def _overwrite(self, last: LastJobWithKeyRow, job: NewJob) -> EnqueueResult:
        """Plan to give ``last`` the arguments of the debounced ``job``, and to postpone it."""
        newer = self._with_debounced_due_time(job, first_enqueued_at=last.created_at)
        newer = replace(newer, id=last.id, owner=last.owner, exemption=last.exemption)
        if planned := self.new_jobs.get(last.id):
            # A job that is new in this batch keeps its policy, just as a stored one does.
            self.new_jobs[last.id] = replace(
                newer, if_duplicate=planned.if_duplicate, debounce=planned.debounce
            )
        else:
            self.overwritten[last.id] = newer
        return EnqueueResult(last.id, created=False, state=last.state, created_at=None)

    def _append(self, job: NewJob, *, behind: LastJobWithKeyRow | None) -> EnqueueResult:
        """Plan to insert ``job`` as the last of its line. ``behind`` is the job ahead, if any."""
        self.new_jobs[job.id] = self._with_debounced_due_time(job, first_enqueued_at=self.clock)
        state = JobState.SCHEDULED if behind is None else JobState.AWAITING
        if behind is not None:
            self.predecessors[job.id] = behind.id
        if job.unique_key is not None:
            self.last_by_key[job.unique_key] = LastJobWithKeyRow(
                id=job.id,
                unique_live=job.unique_key,
                wire_name=job.wire_name,
                state=state,
                run=0,
                workflow=None,
                created_at=self.clock,
                pending_parents=0 if behind is None else 1,
                owner=job.owner,
                exemption=job.exemption,
                read_at=self.clock,
            )
        return EnqueueResult(job.id, created=True, state=state, created_at=self.clock)

    def _with_debounced_due_time(self, job: NewJob, *, first_enqueued_at: datetime) -> NewJob:
        if job.debounce is None:
            return job
        return replace(job, due_at=job.debounce.due_at(first=first_enqueued_at, last=self.clock))


class JoinedLines(NamedTuple):
    """The results of joining lines at ``clock``. ``holders`` had the keys, and are locked."""

    results: tuple[EnqueueResult, ...]
    holders: Collection[LastJobWithKeyRow]
    clock: datetime


def read_last_jobs(session: Session, jobs: Sequence[NewJob]) -> dict[str, LastJobWithKeyRow]:
    """Return the last job in the line of each of ``jobs``, by unique key."""
    rows = session.executor.fetch(_SELECT_LAST_JOBS, {"keys": sorted_unique_keys(jobs)})
    return {last.unique_live: last for last in rows}


def join_lines(
    session: Session, jobs: Sequence[NewJob], last_by_key: Mapping[str, LastJobWithKeyRow]
) -> JoinedLines:
    """Put jobs behind those that ``read_last_jobs`` has found, in the open transaction.

    Raises ``UniqueKeyHoldersChanged``.
    """
    protected = _find_overdue_locked_debounced_jobs(session, jobs, last_by_key)
    last_by_key = _lock_last_jobs(session, jobs, last_by_key)
    locked_at = max((last.read_at for last in last_by_key.values()), default=None)
    clock = session.record_database_time(locked_at) if locked_at else session.clock()
    plan = _SameKeyEnqueuePlan(dict(last_by_key), protected, clock)
    results = tuple(map(plan.add, jobs))
    rows = [build_job_row(job, now=plan.clock) for job in plan.overwritten.values()]
    session.executor.execute_many(_OVERWRITE_DEBOUNCED_JOB, rows)
    if plan.new_jobs:
        _insert_and_link_jobs(session, plan, last_by_key.values())
    return JoinedLines(results, last_by_key.values(), plan.clock)


def _lock_last_jobs(
    session: Session, jobs: Sequence[NewJob], last_by_key: Mapping[str, LastJobWithKeyRow]
) -> dict[str, LastJobWithKeyRow]:
    """Lock the last job of each line, and return these jobs as they are now.

    Raises ``UniqueKeyHoldersChanged`` if a key has passed to a job that this call has not locked.
    """
    executor = session.executor
    keys = sorted_unique_keys(jobs)
    # On MySQL, this call takes all the locks, and it only remains to read the jobs again. On the
    # other databases, it does nothing and returns no keys.
    if session.database.lock_unique_key_holders(executor, keys, started=True):
        return read_last_jobs(session, jobs)
    if not last_by_key:
        return {}
    rows = executor.fetch(
        _LOCK_LAST_JOBS, {"jobs": sorted(last.id for last in last_by_key.values())}
    )
    current = {row.unique_live: row for row in rows}
    if current.keys() != set(keys):  # A key may have got a new holder while we waited.
        current = read_last_jobs(session, jobs)
        locked = {row.id for row in rows}
        if changed_keys := [key for key, last in current.items() if last.id not in locked]:
            raise UniqueKeyHoldersChanged(changed_keys)
    return current


def _find_overdue_locked_debounced_jobs(
    session: Session, jobs: Sequence[NewJob], last_by_key: Mapping[str, LastJobWithKeyRow]
) -> set[UUID]:
    """Return the debounced jobs past their ``max_wait`` that another transaction has locked.

    Pumps skip locked rows. If enqueues kept overwriting these jobs, the rows could stay locked, and
    the jobs would never start.
    """
    overdue = {
        last.id
        for job in jobs
        if job.debounce
        and job.debounce.max_wait
        and (last := last_by_key.get(job.unique_key or ""))
        and last.created_at + job.debounce.max_wait <= session.record_database_time(last.read_at)
    }
    if not overdue:
        return set()
    locked_by_us = lock_job_ids(session, overdue, may_wait=False)
    return overdue - locked_by_us


def _insert_and_link_jobs(
    session: Session, plan: _SameKeyEnqueuePlan, holders: Collection[LastJobWithKeyRow]
) -> None:
    """Insert the planned jobs, pass each key to the last in its line, and add the dependencies."""
    executor = session.executor
    predecessors = plan.predecessors
    followed = set(predecessors.values())
    if followed_holders := [last.id for last in holders if last.id in followed]:
        executor.execute(RELEASE_UNIQUE_KEYS, {"jobs": followed_holders})
    jobs = []
    for job in plan.new_jobs.values():
        if predecessor := predecessors.get(job.id):
            jobs.append(replace(job, parents=((predecessor, EdgeMode.ON_ANY),)))
        else:
            jobs.append(job)
    inserted = insert_with_keys_and_parents(
        session, jobs, replaced=(), followed=followed, clock=plan.clock
    )
    if len(inserted) < len(jobs):
        raise UniqueKeyHoldersChanged(str(job.unique_key) for job in jobs if job.id not in inserted)
    edges = [{"parent": parent, "child": child} for child, parent in predecessors.items()]
    executor.execute_many(_INSERT_LINE_DEPENDENCY, edges)
    # If the report of a running holder began before our commit, it does not see the new dependency,
    # and leaves the new job waiting. The settle queue makes a sweep schedule that job instead.
    running = (last.id for last in holders if last.state is JobState.LEASED)
    add_to_settle_queue(session, sorted(followed.intersection(running)))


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

    A requeue does this. Return false if the job's old successor is still waiting for it, because
    the line would then wait for itself.
    """
    executor = session.executor
    if executor.fetch(_SELECT_WAITING_SUCCESSOR, {"job": job_id}):
        return False
    executor.execute(DELETE_LINE_DEPENDENCIES, {"jobs": [job_id]})
    executor.execute(_DELETE_SUCCESSOR_DEPENDENCIES, {"jobs": [job_id]})
    executor.execute(RELEASE_UNIQUE_KEYS, {"jobs": [last]})
    executor.execute(_INSERT_LINE_DEPENDENCY, {"parent": last, "child": job_id})
    # If ``last`` is running, its report may miss the new dependency. A sweep then settles it.
    add_to_settle_queue(session, [last])
    return True
