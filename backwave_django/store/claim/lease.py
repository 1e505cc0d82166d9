"""Leases in plain SQL: due jobs are locked one lane at a time, and then leased step by step."""

from collections.abc import Sequence
from datetime import datetime
from functools import partial
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.contract import ClaimRequest
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.store.report.unroutable import LeftToOthers
from backwave_django.store.sql.rows import Lane
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Id, Statement

_CANDIDATES: Final = """
SELECT j.id FROM {{job}} j{{index:{index}}} WHERE j.state = 'scheduled' AND {lane}
  AND j.queue = %(queue)s AND j.priority = %(priority)s AND j.due_at <= %(now)s
  AND (j.deadline IS NULL OR j.deadline > %(now)s) AND {wanted}
ORDER BY j.due_at, j.id LIMIT %(limit)s {{skip_locked:j}}
"""
_WANTED: Final = "NOT (j.wire_name || ' ' || j.payload_version) {any:others}"
# An empty list is (NULL) there, and NOT would never be true.
_WANTED_OR_NULL: Final = "(CONCAT(j.wire_name, ' ', j.payload_version) {any:others}) IS NOT TRUE"


def _candidates_in(index: str, lane: str) -> Statement[Id]:
    """Return the query that locks due jobs by ``index``, whose SQL condition is ``lane``."""
    text = partial(_CANDIDATES.format, index=index, lane=lane)
    return Statement(text(wanted=_WANTED), Id, stepwise=text(wanted=_WANTED_OR_NULL))


CANDIDATES: Final = _candidates_in("backwave_job_claim", "j.limit_key IS NULL")
KEYED_CANDIDATES: Final = _candidates_in(
    "backwave_job_claim_shares",
    "j.limit_key IS NOT NULL AND j.share = %(share)s AND j.limit_key = %(key)s",
)


def candidates(
    session: Session, request: ClaimRequest, lane: Lane, limit: int, *, now: datetime
) -> list[UUID]:
    """Lock at most ``limit`` due jobs of the subqueue ``lane``, and return their IDs."""
    parameters = {
        "queue": lane.queue,
        "priority": lane.priority,
        "share": lane.share,
        "key": lane.key,
        "now": now,
        "limit": limit,
        "others": session.memory(LeftToOthers).by(request.pump_id, now=now),
    }
    statement = CANDIDATES if lane.key is None else KEYED_CANDIDATES
    return [row.id for row in session.executor.fetch(statement, parameters)]


def lease_rows(
    session: Session, request: ClaimRequest, ids: Sequence[UUID], *, now: datetime
) -> list[LeasedJob]:
    """Lease jobs that this transaction has locked, in the order of ``ids``."""
    return session.database.lease(session, request, ids, now=now) if ids else []


class _Read(NamedTuple):
    """A job to be leased, and the retry options that were set for this job alone."""

    job: LeasedJob
    own_retry: str | None
    own_attempts: int | None


# The lease's columns here are placeholders for the values that are made below.
_READ: Final = Statement(
    """
SELECT j.id AS lease_id, j.id AS job_id, j.wire_name, j.queue, j.run + 1 AS run, j.spent, j.payload,
  j.payload_version, {text:j.tags} AS tags, j.due_at, j.deadline, j.limit_key, j.unroutable_since,
  j.schedule, j.scheduled_for, j.workflow, j.trace, '' AS retry, j.created_at,
  j.own_timeout_seconds, j.due_at AS expires_at, j.priority, j.lost, j.crashed, j.at_most_once,
  j.own_retry, j.own_attempts
FROM {job} j WHERE j.id {any:ids}
""",
    _Read,
)
_MARK: Final = Statement(
    """
UPDATE {job} SET state = 'leased', run = run + 1, max_attempts = %(most)s,
  at_most_once = CASE WHEN %(once)s THEN {true} ELSE {false} END
WHERE id {each:job}
"""
)
_LEASE: Final = Statement(
    """
INSERT INTO {lease} (id, job_id, queue, limit_key, pump_id, run, acquired_at, expires_at,
  cancel_requested, retry)
VALUES (%(lease)s, %(job)s, %(queue)s, %(key)s, %(pump)s, %(run)s, %(now)s, %(expires)s, {false},
  %(retry)s)
"""
)


def lease_one_by_one(
    session: Session, request: ClaimRequest, ids: Sequence[UUID], *, now: datetime
) -> list[LeasedJob]:
    """Lease jobs that this transaction has locked, in the order of ``ids``."""
    rows = session.executor.fetch(_READ, {"ids": list(ids)})
    found = {row.job.job_id: row.job for row in rows}
    policies = {
        job.job_id: request.retries.of(job.wire_name, own_retry=own_retry, own_attempts=attempts)
        for job, own_retry, attempts in rows
    }
    expires_at = now + request.lease_duration
    jobs = [
        found[job_id]._replace(
            lease_id=session.new_id(),
            retry=policies[job_id].encode(),
            expires_at=expires_at,
            at_most_once=found[job_id].wire_name in request.retries.at_most_once,
        )
        for job_id in ids
    ]
    lines = [
        {
            "lease": job.lease_id,
            "job": job.job_id,
            "queue": job.queue,
            "key": job.limit_key,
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
    session.update_each(_MARK, lines)
    session.executor.execute_many(_LEASE, lines)
    return jobs
