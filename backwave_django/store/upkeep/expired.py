"""How leases end when no pump reports: recover, dispose and expire."""

from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from backwave_django.core.contract import SweepAnswer
from backwave_django.core.lifecycle.attempt_counts import Counts
from backwave_django.core.lifecycle.crashes import Loss, NextState, after_loss
from backwave_django.core.lifecycle.outcomes import LOST, Outcome, OutcomeKind, Verdict
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.store.hints import announce_any
from backwave_django.store.pumps import running_pumps
from backwave_django.store.report.attempt_counts import add_attempts
from backwave_django.store.report.dependents import settle_dependents
from backwave_django.store.report.history import APPEND, line
from backwave_django.store.report.observers import observe_ends
from backwave_django.store.report.report import apply
from backwave_django.store.sql.rows import ANY_LEASE, Fence
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Id, Statement
from backwave_django.store.sql.steps import delete_found, in_turn, lock_found
from backwave_django.store.upkeep.due import Sweep, find_due_sweep


class _Lease(NamedTuple):
    """A lease to end. It is read without a lock, because ending it checks that it still exists."""

    id: UUID
    job_id: UUID
    acquired_at: datetime
    retry: str
    queue: str


_COLUMNS: Final = "SELECT l.id, l.job_id, l.acquired_at, l.retry, l.queue FROM {lease} l"
_OF_PUMPS: Final = Statement(
    _COLUMNS + " WHERE l.pump_id {any:pumps} ORDER BY l.expires_at, l.job_id", _Lease
)
_LAPSED: Final = (
    _COLUMNS  # noqa: S608 - constants
    + """{index:backwave_lease_expires}
WHERE l.expires_at <= %(now)s AND NOT EXISTS (
  SELECT 1 FROM {spared} WHERE s.pump = l.pump_id AND l.expires_at > s.until)
"""
)
LAPSED: Final = Statement(_LAPSED + "ORDER BY l.expires_at, l.job_id LIMIT %(limit)s", _Lease)
# The index has only this order. For any other, each batch of a backlog would sort all of it.
_MORE_LAPSED: Final = Statement(_LAPSED + "ORDER BY l.expires_at LIMIT %(limit)s", _Lease)


class _Lost(NamedTuple):
    """A job whose lease ends without an outcome from its pump."""

    id: UUID
    due_at: datetime
    lost: int
    at_most_once: bool
    wire_name: str


# Not joined with the leases: whatever the planner believes of the tables, it is one look-up each.
_LOST: Final = Statement(
    "SELECT j.id, j.due_at, j.lost, j.at_most_once, j.wire_name FROM {job} j WHERE j.id {any:jobs}",
    _Lost,
)


class _Orphan(NamedTuple):
    id: UUID
    spent: int


_ORPHANS: Final = """
SELECT j.id, j.spent FROM {job} j WHERE j.state = 'leased'
  AND NOT EXISTS (SELECT 1 FROM {lease} l WHERE l.job_id = j.id)
ORDER BY j.id LIMIT %(limit)s
"""
ORPHANS: Final = Statement(
    _ORPHANS + "{skip_locked:j}",
    _Orphan,
    stepwise=in_turn(
        # With old statistics, MariaDB would read all jobs in the order of their IDs.
        _ORPHANS.replace("{job} j", "{job} j{index:backwave_job_ended}"),
        lock_found("job", columns=", t.spent"),
        rows=_Orphan,
    ),
)


class _Back(NamedTuple):
    id: UUID
    at_most_once: bool


# Looked at once more under the lock: a claim may have committed meanwhile. The function of a job
# may have begun, so one that must not start twice ends here.
_SET_BACK: Final = """
UPDATE {job} SET due_at = %(now)s,
  state = CASE WHEN at_most_once THEN 'dead_lettered' ELSE 'scheduled' END,
  cause = CASE WHEN at_most_once THEN 'interrupted' END,
  terminal_at = CASE WHEN at_most_once THEN %(now)s END,
  unique_live = CASE WHEN at_most_once THEN NULL ELSE unique_live END
"""
_STILL_ORPHANED: Final = """
WHERE id {any:jobs} AND state = 'leased'
  AND NOT EXISTS (SELECT 1 FROM {lease} l WHERE l.job_id = {job}.id)
"""
_PUT_BACK: Final = Statement(
    _SET_BACK + _STILL_ORPHANED + "RETURNING id, at_most_once",
    _Back,
    stepwise=in_turn(
        "SELECT id, at_most_once FROM {job}" + _STILL_ORPHANED,  # noqa: S608 - constants
        _SET_BACK + "WHERE id {any:found}",
        rows=_Back,
    ),
)
# The leases of jobs that somebody has deleted. The subquery forces a lookup of each job by its key.
_JOBLESS: Final = """
  SELECT l.id FROM {lease} l WHERE (SELECT j.id FROM {job} j WHERE j.id = l.job_id) IS NULL
  ORDER BY l.id LIMIT %(limit)s"""
JOBLESS: Final = Statement(
    # PostgreSQL may run a plain subquery again for each row, and it would find more each time.
    "DELETE FROM {lease} WHERE id IN (WITH picked AS MATERIALIZED ("  # noqa: S608 - constants
    + _JOBLESS
    + " {skip_locked:l}) SELECT id FROM picked) RETURNING id",
    Id,
    stepwise=in_turn(_JOBLESS, lock_found("lease"), delete_found("lease"), rows=Id),
)


def recover(session: Session, *, pump_id: UUID, held: Sequence[UUID], now: datetime) -> SweepAnswer:
    """Release this pump's leases that are not among ``held``; see ``Store.recover``."""
    kept = set(held)
    found = session.executor.fetch(_OF_PUMPS, {"pumps": [pump_id]})
    ends = [
        _build_outcome(lease, OutcomeKind.RELEASED, NextState(JobState.SCHEDULED, now), now=now)
        for lease in found
        if lease.id not in kept and lease.acquired_at <= now
    ]
    # No job function ran here, so ``unroutable_since`` stays unchanged.
    ended, clock = _end(session, ends, fence=Fence(keeps_clock=True), now=now)
    return SweepAnswer(count=len(ended), full=False, clock=clock)


def dispose(session: Session, *, pumps: Sequence[UUID], now: datetime) -> SweepAnswer:
    """End the leases of dead pumps as expired; see ``Store.dispose``."""
    found = session.executor.fetch(_OF_PUMPS, {"pumps": list(pumps)})
    count, clock = _end_lapsed(session, found, fence=ANY_LEASE, now=now)
    return SweepAnswer(count=count, full=False, clock=clock)


class _Backlog(Struct):
    """Whether the last sweep has ended a whole batch of expired leases."""

    remains: bool = False


def expire_leases(session: Session, *, limit: int, now: datetime) -> SweepAnswer:
    """End expired leases, and reschedule leased jobs without one; see ``Store.expire_leases``."""
    backlog, count = session.memory(_Backlog), 0
    # The check for work reads all leases, so it is not repeated for each batch of a backlog.
    if backlog.remains and not session.exact:
        lapsed = _find_lapsed(session, _MORE_LAPSED, limit=limit, now=now)
        count, clock = _end_lapsed(session, lapsed, fence=Fence(lapsed_by=now), now=now)
        if count == limit:
            return SweepAnswer(count=count, full=True, clock=clock)
    answer = _check_and_expire(session, limit=limit - count, now=now)
    backlog.remains = answer.full
    return replace(answer, count=count + answer.count)


def _check_and_expire(session: Session, *, limit: int, now: datetime) -> SweepAnswer:
    seen = find_due_sweep(session, Sweep.EXPIRE, now=now)
    deleted = len(session.executor.fetch(JOBLESS, {"limit": limit})) if seen.jobless else 0
    if deleted:
        announce_any(session)  # The leases of deleted jobs have freed places under limits.
    if not (seen.lapsed or seen.orphaned):
        return SweepAnswer(count=deleted, full=deleted >= limit, clock=seen.clock)
    lapsed = _find_lapsed(session, LAPSED, limit=limit, now=now)
    count, clock = _end_lapsed(session, lapsed, fence=Fence(lapsed_by=now), now=now)
    if seen.orphaned and len(lapsed) < limit:
        count += _put_back(session, limit=limit - len(lapsed), now=now)
    return SweepAnswer(count=count + deleted, full=limit in {count, deleted}, clock=clock)


def _find_lapsed(
    session: Session, query: Statement[_Lease], *, limit: int, now: datetime
) -> list[_Lease]:
    running = running_pumps(session, now=now)
    # A running pump may still renew its leases, for one further duration.
    spared = [now - pump.lease_duration for pump in running]
    parameters = {"now": now, "pumps": [pump.id for pump in running], "untils": spared}
    return session.executor.fetch(query, {**parameters, "limit": limit})


def _end(
    session: Session, ends: Sequence[Outcome], *, fence: Fence, now: datetime
) -> tuple[set[UUID], datetime]:
    """Record the outcomes. Return the IDs of the leases that ended, and the database's time."""
    rows, clock = apply(session, ends, fence=fence, now=now)
    ended = {row.lease_id for row in rows if row.verdict is Verdict.APPLIED}
    if ended and any(end.due_at is not None and end.due_at <= now for end in ends):
        announce_any(session)  # the sweeping pump may serve other queues, or be full
    return ended, clock


def _end_lapsed(
    session: Session, leases: Sequence[_Lease], *, fence: Fence, now: datetime
) -> tuple[int, datetime]:
    """End leases as expired, and count their attempts. Return how many, and the server's time."""
    about = {"jobs": [lease.job_id for lease in leases]}
    found = session.executor.fetch(_LOST, about) if leases else []
    jobs = {job.id: job for job in found}  # a lease whose job is gone has nothing to end
    lost = [(lease, jobs[lease.job_id]) for lease in leases if lease.job_id in jobs]
    ended, clock = _end(
        session, [_build_loss(*each, now=now) for each in lost], fence=fence, now=now
    )
    counts = Counts()
    for lease, job in lost:
        if lease.id in ended:
            counts.add(
                job.wire_name,
                lease.queue,
                OutcomeKind.LAPSED,
                due_at=job.due_at,
                started_at=lease.acquired_at,
                finished_at=now,
            )
    add_attempts(session, counts.take())
    return len(ended), clock


def _build_outcome(lease: _Lease, kind: OutcomeKind, then: NextState, *, now: datetime) -> Outcome:
    return Outcome(
        lease_id=lease.id,
        job_id=lease.job_id,
        kind=kind,
        started_at=lease.acquired_at,
        finished_at=now,
        **then._asdict(),
    )


def _build_loss(lease: _Lease, job: _Lost, *, now: datetime) -> Outcome:
    then = after_loss(Loss(job.id, job.due_at, job.lost, job.at_most_once, lease.retry), now=now)
    return _build_outcome(lease, OutcomeKind.LAPSED, then, now=now)._replace(failure=LOST)


def _put_back(session: Session, *, limit: int, now: datetime) -> int:
    """Reschedule leased jobs that have no lease, without using an attempt. Return how many."""
    with session.executor.transaction():
        spent = dict(session.executor.fetch(ORPHANS, {"limit": limit}))
        if not spent:
            return 0
        back = session.executor.fetch(_PUT_BACK, {"jobs": list(spent), "now": now})
        if back:
            announce_any(session)
        lines = [
            line(
                job=job.id,
                spent=spent[job.id],
                kind=OutcomeKind.RELEASED,
                state=JobState.DEAD_LETTERED if job.at_most_once else JobState.SCHEDULED,
                cause=Cause.INTERRUPTED if job.at_most_once else None,
                finished=now,
                next_due=None if job.at_most_once else now,
            )
            for job in back
        ]
        session.executor.execute_many(APPEND, lines)
        ended = [job.id for job in back if job.at_most_once]
        if ended:
            observe_ends(session, ended, among=(JobState.DEAD_LETTERED,), now=now)
            settle_dependents(session, ended, now=now)
        return len(back)
