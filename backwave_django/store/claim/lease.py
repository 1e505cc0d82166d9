"""Leases due jobs on SQLite and MySQL, in several statements. ``postgresql.py`` needs only one.

The claim has decided how many jobs to take from each subqueue. This module locks them, marks them
as leased and inserts the leases.
"""

from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.contract import ClaimRequest
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.limits.subqueues import Subqueue
from backwave_django.store.claim.passing import find_start
from backwave_django.store.claim.subqueues import build_first_jobs_query, claimable_parameters
from backwave_django.store.job_columns import leased_job_sql
from backwave_django.store.sql.own_environment import IS_OWN, environment_sql_parameters
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement, fill_sql

LOCK_FIRST_PLAIN_JOBS: Final = build_first_jobs_query(
    "j.id", IdRow, keyed=False, suffix="{skip_locked:j}"
)
LOCK_FIRST_KEYED_JOBS: Final = build_first_jobs_query(
    "j.id", IdRow, keyed=True, suffix="{skip_locked:j}"
)


def lease_step_by_step(
    session: Session,
    request: ClaimRequest,
    counts: Mapping[Subqueue, int],
    *,
    limit: int,
    now: datetime,
) -> dict[Subqueue, list[LeasedJob]]:
    """Lease the first due jobs of each subqueue in ``counts``, and return them by subqueue.

    Each gives at most its count, until there are ``limit`` jobs in all. Jobs that another
    transaction has locked are skipped. This implements ``ClaimTables.lease``.
    """
    executor = session.executor
    common_parameters = claimable_parameters(session, request, now=now)
    locked: dict[UUID, Subqueue] = {}
    with nullcontext() if executor.in_transaction else executor.transaction():
        for subqueue, count in counts.items():
            lock_limit = min(count, limit - len(locked))
            if not lock_limit:
                continue
            statement = LOCK_FIRST_PLAIN_JOBS if subqueue.key is None else LOCK_FIRST_KEYED_JOBS
            since = find_start(session, request, subqueue).due_at
            parameters = {
                **subqueue._asdict(),
                **common_parameters,
                "since": since,
                "limit": lock_limit,
            }
            rows = executor.fetch(statement, parameters)
            locked |= {row.id: subqueue for row in rows}
        jobs = lease_locked_jobs(session, request, list(locked), now=now)
    leased: dict[Subqueue, list[LeasedJob]] = {}
    for job in jobs:
        leased.setdefault(locked[job.job_id], []).append(job)
    return leased


class _JobToLeaseRow(NamedTuple):
    """A job to be leased, and the retry options that were set for this job alone."""

    job: LeasedJob
    own_retry: str | None
    own_attempts: int | None


# The lease does not exist yet, so ``lease_id``, ``retry`` and ``expires_at`` get dummy values of
# the right types. ``lease_locked_jobs`` replaces them.
_LEASED_JOB_SQL: Final = leased_job_sql(
    lease_id="j.id", run="j.run + 1", retry="''", expires_at="j.due_at"
)
# The claim has already checked the environment, but a dump may have been restored since.
_SELECT_JOBS_TO_LEASE: Final = Statement(
    fill_sql(
        """
SELECT {leased_job}, j.own_retry, j.own_attempts FROM {job} j WHERE j.id {any:ids} AND {is_own}
""",
        leased_job=_LEASED_JOB_SQL,
        is_own=IS_OWN,
    ),
    _JobToLeaseRow,
)
_MARK_JOB_LEASED: Final = Statement(
    """
UPDATE {job}{index:PRIMARY} SET state = 'leased', run = run + 1, shelf = NULL,
  max_attempts = %(most)s, at_most_once = CASE WHEN %(once)s THEN {true} ELSE {false} END
WHERE id {any:job}
"""
)
_INSERT_LEASE: Final = Statement(
    """
INSERT INTO {lease} (id, job_id, queue, limit_key, pump_id, run, acquired_at, expires_at,
  cancel_requested, retry, leader)
VALUES (%(lease)s, %(job)s, %(queue)s, %(key)s, %(pump)s, %(run)s, %(now)s, %(expires)s, {false},
  %(retry)s, %(leader)s)
"""
)


def lease_locked_jobs(
    session: Session,
    request: ClaimRequest,
    ids: Sequence[UUID],
    *,
    leaders: Mapping[UUID, UUID] = frozendict(),
    now: datetime,
) -> list[LeasedJob]:
    """Lease jobs that this transaction has locked, in the order of ``ids``.

    If the jobs are joining batches, ``leaders`` maps each to the first job of its batch. Only that
    first job counts against limits, so these leases get no limit key.
    """
    if not ids:
        return []
    parameters = {"ids": list(ids), **environment_sql_parameters(session)}
    rows = session.executor.fetch(_SELECT_JOBS_TO_LEASE, parameters)
    if not rows:
        return []
    jobs_by_id = {row.job.job_id: row.job for row in rows}
    policies = {
        job.job_id: request.retries.policy_for(
            job.wire_name, own_retry=own_retry, own_attempts=attempts
        )
        for job, own_retry, attempts in rows
    }
    expires_at = now + request.lease_duration
    jobs = [
        jobs_by_id[job_id]._replace(
            lease_id=session.new_id(),
            retry=policies[job_id].encode(),
            expires_at=expires_at,
            at_most_once=jobs_by_id[job_id].wire_name in request.retries.at_most_once,
        )
        for job_id in ids
    ]
    lease_rows = [
        {
            "lease": job.lease_id,
            "job": job.job_id,
            "queue": job.queue,
            "key": None if leaders else job.limit_key,
            "leader": leaders.get(job.job_id),
            "pump": request.pump_id,
            "run": job.run,
            "now": now,
            "expires": job.expires_at,
            "retry": job.retry,
            "most": policies[job.job_id].max_attempts,
            "once": job.at_most_once,
        }
        for job in jobs
    ]
    # Both statements take their parameters from these rows. "most" and "once" are for the first.
    session.update_jobs_in_groups(_MARK_JOB_LEASED, lease_rows)
    session.executor.execute_many(_INSERT_LEASE, lease_rows)
    return jobs
