"""The reads and writes that put claimed jobs into batches; see ``core.claim.calls``.

The claim has leased each job as if it ran alone. ``join_leases`` makes followers of those that
share a call, and ``lease_followers`` fills a call's remaining room with waiting jobs of its
``Cohort``.

These statements run after the claim's own transaction. If they fail, so does the claim. The pump
then never hears of the leases that the claim has committed, and later finds and releases them.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from itertools import takewhile
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.bounds import SWEEP_BATCH
from backwave_django.core.claim.calls import CallTables, OpenCall
from backwave_django.core.contract import ClaimRequest
from backwave_django.core.lifecycle.batches import (
    INTERRUPTIONS_BEFORE_RUNNING_ALONE,
    MAX_BATCH_WAIT,
    add_batch_wait,
)
from backwave_django.store.claim.lease import lease_locked_jobs
from backwave_django.store.job_locks import lock_job_ids
from backwave_django.store.sql.blocking import is_before_deadline_sql
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement, fill_sql
from backwave_django.store.sql.steps import lock_by_ids_sql


class _CandidateRow(NamedTuple):
    id: UUID
    due_at: datetime
    batch_items: int | None
    size: int


class _WaitingRow(NamedTuple):
    id: UUID
    due_at: datetime
    batch_key: str


#: What a follower ``t`` must meet, besides its cohort and its latest due time. A job that has never
#: run need not be due, because it may only be waiting for its batch to fill.
MAY_FOLLOW_SQL: Final = (
    f"(t.due_at <= %(now)s OR t.run = 0) AND {is_before_deadline_sql('t')}\n"
    f"  AND COALESCE(t.interrupted, 0) < {INTERRUPTIONS_BEFORE_RUNNING_ALONE}"
)
_IS_FOLLOWER_SQL: Final = fill_sql(
    """t.state = 'scheduled' AND t.batch_key = %(batch_key)s AND t.queue = %(queue)s
  AND t.priority = %(priority)s AND t.spent = %(spent)s AND t.lost = %(lost)s
  AND t.due_at <= %(latest)s AND COALESCE(t.limit_key, '') = COALESCE(%(limit_key)s, '')
  AND {may_follow}""",
    may_follow=MAY_FOLLOW_SQL,
)
# On MySQL, the index has jobs in all states, which spares plain jobs two writes to it. So this read
# may come across finished jobs. It therefore takes no locks. It also starts at the leader's
# position in the order of due times, because few of the jobs behind it have finished.
SELECT_FOLLOWERS: Final = Statement(
    fill_sql(
        """
SELECT t.id, t.due_at, t.batch_items, {bytes:t.payload} AS size
FROM {job} t{index:backwave_job_batch}
WHERE {is_follower}
  AND t.due_at >= %(after_due)s AND (t.due_at > %(after_due)s OR t.id > %(after_id)s)
ORDER BY t.due_at, t.id LIMIT %(limit)s
""",
        is_follower=_IS_FOLLOWER_SQL,
    ),
    _CandidateRow,
)
_TRY_LOCK_FOLLOWERS: Final = Statement(
    lock_by_ids_sql("job", among="jobs", extra_condition=f"AND {_IS_FOLLOWER_SQL}"), IdRow
)
_TRY_LOCK_LEASES: Final = Statement(lock_by_ids_sql("lease", among="leases"), IdRow)
_JOIN_LEASE: Final = Statement(
    "UPDATE {lease}{index:PRIMARY} SET leader = %(leader)s, limit_key = NULL WHERE id {any:job}"
)
_SELECT_JOBS_IN_WAIT: Final = Statement(
    """
SELECT t.id, t.due_at, t.batch_key FROM {job} t
WHERE t.state = 'scheduled' AND t.batch_key IS NOT NULL AND t.queue {any:queues} AND t.run = 0
  AND t.due_at > %(now)s AND t.due_at <= %(latest)s
""",
    _WaitingRow,
)
_END_WAITS: Final = Statement(
    "UPDATE {job}{index:PRIMARY} SET due_at = %(now)s, shelf = NULL"
    " WHERE id {any:jobs} AND state = 'scheduled' AND run = 0 AND due_at > %(now)s"
)


class SqlCallTables(CallTables):
    """``CallTables`` on a session."""

    def __init__(self, session: Session, request: ClaimRequest, *, now: datetime) -> None:
        self._session = session
        self._request = request
        self._now = now

    def join_leases(self, leaders: Mapping[UUID, UUID]) -> None:
        """Make leased jobs followers. ``leaders`` maps each one's lease ID to its leader.

        A lease that is locked is skipped. It goes on counting against its limits, which may delay
        other jobs, but never exceeds a limit.
        """
        session = self._session
        with session.executor.transaction():
            locked = session.executor.fetch(_TRY_LOCK_LEASES, {"leases": list(leaders)})
            rows = [{"job": lease.id, "leader": leaders[lease.id]} for lease in locked]
            session.update_jobs_in_groups(_JOIN_LEASE, rows)

    def lease_followers(self, calls: Sequence[OpenCall]) -> None:
        """Fill up the calls."""
        self._session.database.lease_followers(self._session, self._request, calls, now=self._now)


def lease_followers_step_by_step(
    session: Session, request: ClaimRequest, calls: Sequence[OpenCall], *, now: datetime
) -> None:
    """Lease waiting jobs that fit into each call, and append them to the call's ``followers``.

    This is the portable form of ``CallTables.lease_followers``, with several statements. A follower
    that was still waiting for its batch to fill is made due first.
    """
    with session.executor.transaction():
        followers = {row: call for call in calls for row in _lock_followers(session, call, now=now)}
        if early := [row.id for row in followers if row.due_at > now]:
            session.executor.execute(_END_WAITS, {"jobs": early, "now": now})
        leaders = {row.id: call.leader.job_id for row, call in followers.items()}
        jobs = lease_locked_jobs(session, request, list(leaders), leaders=leaders, now=now)
    calls_by_leader = {call.leader.job_id: call for call in calls}
    for job in jobs:
        calls_by_leader[leaders[job.job_id]].followers.append(job)


def _lock_followers(session: Session, call: OpenCall, *, now: datetime) -> list[_CandidateRow]:
    """Lock the jobs that fit into a call, and take the room for them.

    If some cannot be locked, as when another claim has taken them, the call gets their room back,
    and the next page is read.
    """
    parameters = {
        **call.cohort._asdict(),
        "latest": call.latest_due_time(now=now),
        "after_due": call.leader.due_at,
        "after_id": call.leader.job_id,
        "now": now,
    }
    followers: list[_CandidateRow] = []
    while call.items_left:
        page = session.executor.fetch(SELECT_FOLLOWERS, {**parameters, "limit": call.items_left})
        fitting = list(takewhile(lambda row: _try_make_room(call, row), page))
        if not fitting:
            break
        ids = [row.id for row in fitting]
        rows = session.executor.fetch(_TRY_LOCK_FOLLOWERS, {**parameters, "jobs": ids})
        locked = {row.id for row in rows}
        followers += [row for row in fitting if row.id in locked]
        if len(locked) == len(fitting):
            break
        for row in fitting:
            if row.id not in locked:
                call.items_left += row.batch_items or 1
                call.bytes_left += row.size
        parameters |= {"after_due": fitting[-1].due_at, "after_id": fitting[-1].id}
    return followers


def _try_make_room(call: OpenCall, row: _CandidateRow) -> bool:
    return call.try_make_room(items=row.batch_items, size=row.size)


def end_batch_waits(session: Session, queues: Sequence[str], *, now: datetime) -> bool:
    """Make the jobs due that only wait for their batches. Return whether there were any.

    A claim with ``ends_batch_waits``, as for ``runpumps --drain``, calls this if it finds no job.
    """
    executor = session.executor
    parameters = {"queues": list(queues), "now": now, "latest": now + MAX_BATCH_WAIT}
    rows = executor.fetch(_SELECT_JOBS_IN_WAIT, parameters)
    # A job that is due later than its batch's wait explains has a delay of its own, and keeps it.
    waiting = [row.id for row in rows if row.due_at <= add_batch_wait(now, row.batch_key)]
    count = 0
    for start in range(0, len(waiting), SWEEP_BATCH):
        with executor.transaction():
            if locked := lock_job_ids(session, waiting[start:][:SWEEP_BATCH], may_wait=False):
                count += executor.execute(_END_WAITS, {"jobs": sorted(locked), "now": now})
    return count > 0
