"""Lines: the jobs of one unique key that run one after the other, and debounced jobs.

A new job takes the key from its unfinished holder, and waits for that job. So the last job in line
always holds the key. The holder's row stays locked until the enqueue commits. Meanwhile the holder
can neither start nor end, and the next enqueue waits: the line has the order of the commits.

The key itself is not locked, because PostgreSQL has room for only a few thousand advisory locks.
"""

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct, field
from msgspec.structs import replace

from backwave_django.core.errors import StoreUnavailable
from backwave_django.core.lifecycle.job import EdgeMode, Enqueued, IfDuplicate, NewJob
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.store.enqueue.unique_keys import HoldersChanged
from backwave_django.store.insert import insert_related, job_row
from backwave_django.store.report.dependents import cancel_rows, queue_parents
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Id, Statement
from backwave_django.store.sql.steps import delete_where, in_parts, lock_found

#: A try fails only if another transaction has joined the line, so some enqueue always succeeds.
_TRIES: Final = 10_000


class _Last(NamedTuple):
    """The newest unfinished job with a unique key, behind which the next job waits."""

    unique_live: str
    id: UUID
    wire_name: str
    state: JobState
    run: int
    workflow: UUID | None
    created_at: datetime

    def can_take(self, job: NewJob) -> bool:
        """Return whether the debounced ``job`` may overwrite this one."""
        is_same = self.wire_name == job.wire_name and self.workflow is None
        return job.debounce is not None and is_same and self.run == 0


LAST_IN_LINE: Final = in_parts(
    """
SELECT j.unique_live, j.id, j.wire_name, j.state, j.run, j.workflow, j.created_at
FROM {job} j WHERE j.unique_live {any:keys}
""",
    _Last,
)
_JOBS: Final = "SELECT j.id FROM {job} j{index:PRIMARY} WHERE j.id {any:jobs} ORDER BY j.id "
_LOCK: Final = in_parts(
    _JOBS + "{lock:j}", Id, stepwise=lock_found("job", among="jobs", how="lock")
)
_LOCK_FREE: Final = in_parts(_JOBS + "{skip_locked:j}", Id)
_PASS_ON: Final = in_parts("UPDATE {job} SET unique_live = NULL WHERE id {any:jobs}")
_LINK: Final = Statement(
    """
INSERT INTO {dependency} (parent_id, child_id, mode, settled, kind)
VALUES (%(parent)s, %(child)s, 'on_any', {false}, 'line')
"""
)
_SET_PENDING: Final = in_parts("UPDATE {job} SET pending_parents = %(count)s WHERE id {any:jobs}")
_OVERWRITE: Final = Statement(
    """
UPDATE {job} SET payload = %(payload)s, payload_version = %(payload_version)s, tags = {json:tags},
  due_at = %(due_at)s, queue = %(queue)s, priority = %(priority)s, limit_key = %(limit_key)s,
  share = COALESCE(%(share)s, ''), about = %(about)s, trace = %(trace)s, own_retry = %(own_retry)s,
  own_attempts = %(own_attempts)s, own_timeout_seconds = %(own_timeout_seconds)s
WHERE id = %(id)s
"""
)


class _Plan(Struct):
    """The changes that a batch of new jobs makes to the lines of its unique keys.

    ``jobs`` are to be inserted, and ``overwritten`` are stored jobs that get new arguments.
    ``before`` maps a new job to the job that it waits for. ``closed`` are stored jobs that must not
    be overwritten.
    """

    lasts: dict[str, _Last]
    closed: Collection[UUID]
    clock: datetime
    jobs: dict[UUID, NewJob] = field(default_factory=dict)
    overwritten: dict[UUID, NewJob] = field(default_factory=dict)
    before: dict[UUID, UUID] = field(default_factory=dict)

    def add(self, job: NewJob) -> Enqueued:
        """Plan to put ``job`` in its line, or to overwrite a debounced job. Return the result."""
        assert not job.parents, "a job in line has no parents"
        key = job.unique_key
        assert key is None or job.if_duplicate is IfDuplicate.WAIT, "a batch has one policy"
        last = None if key is None else self.lasts.get(key)
        if last is not None and last.can_take(job) and last.id not in self.closed:
            jobs = self.jobs if last.id in self.jobs else self.overwritten
            jobs[last.id] = replace(self._due(job, first=last.created_at), id=last.id)
            return Enqueued(last.id, created=False, state=last.state, created_at=None)
        self.jobs[job.id] = self._due(job, first=self.clock)
        state = JobState.SCHEDULED if last is None else JobState.AWAITING
        if last is not None:
            self.before[job.id] = last.id
        if key is not None:
            self.lasts[key] = _Last(key, job.id, job.wire_name, state, 0, None, self.clock)
        return Enqueued(job.id, created=True, state=state, created_at=self.clock)

    def _due(self, job: NewJob, *, first: datetime) -> NewJob:
        if job.debounce is None:
            return job
        return replace(job, due_at=job.debounce.due_at(first=first, last=self.clock))


def enqueue_in_line(session: Session, jobs: Sequence[NewJob]) -> tuple[Enqueued, ...]:
    """Insert jobs that wait in line behind others with their unique key; see ``Store.enqueue``."""
    try:
        return session.retry_atomic(
            lambda _last_try: _enqueue(session, jobs), again_on=HoldersChanged, tries=_TRIES
        )
    except HoldersChanged as changed:
        raise StoreUnavailable(f"others keep joining these lines first: {changed}") from changed


def _enqueue(session: Session, jobs: Sequence[NewJob]) -> tuple[Enqueued, ...]:
    if session.database.take_write_lock is not None:
        session.executor.execute(session.database.take_write_lock, {})
    keys = sorted({job.unique_key for job in jobs if job.unique_key is not None})
    lasts = _read_lasts(session, keys)
    closed = _kept_from_starting(session, jobs, lasts)
    if session.database.hold_keys(session.executor, keys, started=True):
        lasts = _read_lasts(session, keys)
    elif lasts:
        locked = _lock(session, _LOCK, [last.id for last in lasts.values()])
        lasts = _read_lasts(session, keys)
        if late := [key for key, last in lasts.items() if last.id not in locked]:
            raise HoldersChanged(late)
    plan = _Plan(dict(lasts), closed, session.clock())
    answers = tuple(map(plan.add, jobs))
    rows = [job_row(job, now=plan.clock) for job in plan.overwritten.values()]
    session.executor.execute_many(_OVERWRITE, rows)
    if plan.jobs:
        _insert(session, plan, lasts.values())
    return answers


def _read_lasts(session: Session, keys: Sequence[str]) -> dict[str, _Last]:
    return {last.unique_live: last for last in session.executor.fetch(LAST_IN_LINE, {"keys": keys})}


def _lock(session: Session, statement: Statement[Id], ids: Collection[UUID]) -> set[UUID]:
    return {row.id for row in session.executor.fetch(statement, {"jobs": sorted(ids)})}


def _kept_from_starting(
    session: Session, jobs: Sequence[NewJob], lasts: Mapping[str, _Last]
) -> set[UUID]:
    """Return the debounced jobs past their ``max_wait`` that another transaction has locked.

    Pumps skip locked rows. If enqueues kept overwriting these jobs, the rows could stay locked, and
    the jobs would never start.
    """
    ends = {
        last.id: last.created_at + job.debounce.max_wait
        for job in jobs
        if job.debounce and job.debounce.max_wait and (last := lasts.get(job.unique_key or ""))
    }
    clock = session.clock() if ends else None
    late = {job_id for job_id, end in ends.items() if clock and end <= clock}
    return late - _lock(session, _LOCK_FREE, late) if late else late


def _insert(session: Session, plan: _Plan, holders: Collection[_Last]) -> None:
    executor, before = session.executor, plan.before
    followed = set(before.values())
    if stored := [last.id for last in holders if last.id in followed]:
        executor.execute(_PASS_ON, {"jobs": stored})
    jobs = [
        replace(job, parents=((before[job.id], EdgeMode.ON_ANY),)) if job.id in before else job
        for job in plan.jobs.values()
    ]
    won = insert_related(session, jobs, superseded=(), followed=followed, clock=plan.clock)
    if len(won) < len(jobs):
        raise HoldersChanged(str(job.unique_key) for job in jobs if job.id not in won)
    if before:
        executor.execute_many(_LINK, [{"parent": before[each], "child": each} for each in before])
        executor.execute(_SET_PENDING, {"jobs": list(before), "count": 1})
    # A report that began before our commit does not see the new edge.
    running = (last.id for last in holders if last.state is JobState.LEASED)
    queue_parents(session, sorted(followed.intersection(running)))


class _Place(NamedTuple):
    """A job in a line, and the unfinished job ``before`` it. Only the last has ``unique_live``."""

    id: UUID
    before: UUID
    unique_live: str | None


PLACES: Final = Statement(
    """
SELECT j.id, d.parent_id AS "before", j.unique_live
FROM {job} j JOIN {dependency} d ON d.child_id = j.id AND d.kind = 'line'
WHERE j.id {any:jobs} AND d.settled IS NOT TRUE
  AND (SELECT p.state FROM {job} p WHERE p.id = d.parent_id) NOT IN {terminal}
""",
    _Place,
)
_UNLINK: Final = delete_where("dependency", "child_id {any:jobs} AND kind = 'line'")
_RELINK: Final = Statement(
    """
UPDATE {dependency} SET parent_id = %(before)s
WHERE parent_id = %(job)s AND kind = 'line' AND settled IS NOT TRUE
"""
)
_TAKE_BACK: Final = Statement("UPDATE {job} SET unique_live = unique_key WHERE id {any:jobs}")


def cancel_in_line(session: Session, jobs: Sequence[UUID], *, cause: Cause, now: datetime) -> None:
    """Cancel locked jobs, and relink their lines, so that no later job starts early."""
    places = _lock_places(session, jobs)
    cancel_rows(session, jobs, cause=cause, now=now)
    if not places:
        return
    ahead = _remaining_ahead(places, cancelled=set(jobs))
    executor = session.executor
    executor.execute(_UNLINK, {"jobs": list(places)})
    executor.execute(_SET_PENDING, {"jobs": list(places), "count": 0})
    executor.execute_many(_RELINK, [{"job": job, "before": ahead[job]} for job in ahead])
    executor.execute(_TAKE_BACK, {"jobs": [ahead[job] for job in ahead if places[job].unique_live]})
    queue_parents(session, sorted(set(ahead.values())))


def _lock_places(session: Session, jobs: Sequence[UUID]) -> dict[UUID, _Place]:
    """Lock the job ahead of each of ``jobs`` in its line. Return these links by job ID."""
    locked = set(jobs)
    while True:
        places = {row.id: row for row in session.executor.fetch(PLACES, {"jobs": list(jobs)})}
        others = {place.before for place in places.values()} - locked
        if not others:
            return places
        _lock(session, _LOCK, others)
        locked |= others


def _remaining_ahead(places: Mapping[UUID, _Place], *, cancelled: set[UUID]) -> dict[UUID, UUID]:
    """Map the last of each series of cancelled jobs in a line to the job ahead of that series."""
    ahead = {}
    for job in places.keys() - {place.before for place in places.values()}:
        before = job
        while before in places:
            before = places[before].before
        if before not in cancelled:
            ahead[job] = before
    return ahead
