"""A claim on PostgreSQL: one statement picks due jobs, in one index range for each lane.

The same statement leases the jobs. ``LIMIT`` is a parameter, so that claims of all sizes share one
plan, which is made once: see ``report/postgresql.py``.
"""

import json
from collections.abc import Sequence
from datetime import datetime
from functools import lru_cache
from typing import Any, Final, NamedTuple
from uuid import UUID

from backwave_django.core.contract import ClaimRequest
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import Outcome
from backwave_django.store.claim.lanes import LaneMemory, known_lanes
from backwave_django.store.report.postgresql import read_applied, report_query
from backwave_django.store.report.unroutable import LeftToOthers
from backwave_django.store.sql.executor import Query
from backwave_django.store.sql.rows import ANY_LEASE, Applied, Lane
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement


class ClaimedRow(NamedTuple):
    """A leased job, and the database's time when it was leased."""

    job: LeasedJob
    clock: datetime


_PICK: Final = """
WITH lane AS MATERIALIZED (  -- those that no operator holds back by now
  SELECT l.queue, l.priority, l.floor_due, l.floor_id, l.ord
  FROM unnest(%(queues)s::text[], %(priorities)s::smallint[], %(floors)s::timestamptz[],
    %(floor_ids)s::uuid[]) WITH ORDINALITY AS l(queue, priority, floor_due, floor_id, ord)
  LEFT JOIN {queue} q ON q.name = l.queue
  WHERE (q.name IS NULL OR (q."window" IS NULL
      AND (NOT q.paused OR q.paused_until <= %(now)s)))
    AND (SELECT c.key FROM {limit} c WHERE c.key = {key_of:l.queue}) IS NULL
  ORDER BY l.ord),
pick AS MATERIALIZED (
  SELECT j.id, lane.ord, gen_random_uuid() AS lease_id
  FROM lane CROSS JOIN LATERAL (
    SELECT b.id FROM {job} b
    WHERE b.state = 'scheduled' AND b.limit_key IS NULL AND b.queue = lane.queue
      AND b.priority = lane.priority AND b.due_at <= %(now)s
      AND (b.due_at, b.id) >= (lane.floor_due, lane.floor_id)
      AND (b.deadline IS NULL OR b.deadline > %(now)s)
      AND (b.wire_name || ' ' || b.payload_version = ANY (%(others)s::text[])) IS NOT TRUE
    ORDER BY b.due_at, b.id LIMIT %(size)s FOR UPDATE SKIP LOCKED) j LIMIT %(size)s),
"""
#: For jobs under limits, which were picked and locked one lane at a time.
_PICKED: Final = """
WITH pick AS MATERIALIZED (
  SELECT p.id, p.ord, gen_random_uuid() AS lease_id
  FROM unnest(%(ids)s::uuid[]) WITH ORDINALITY AS p(id, ord)),
"""
_LEASE: Final = """
claimed AS (  -- the numbers that govern an attempt are the job's own, its type's, or the group's
  UPDATE {job} j SET state = 'leased', run = LEAST(j.run, 2147483646) + 1,
    max_attempts = COALESCE(j.own_attempts, split_part(
      COALESCE({policy:j.own_retry}, %(own)s::jsonb ->> j.wire_name, %(retry)s), ';', 1)::int),
    at_most_once = (j.wire_name = ANY (%(once)s::text[])) IS TRUE
  FROM pick WHERE j.id = pick.id AND j.id = ANY (ARRAY(SELECT p.id FROM pick p))
  RETURNING pick.lease_id, pick.ord, j.id, j.wire_name, j.queue, j.run, j.spent, j.payload,
    j.payload_version, j.tags, j.due_at, j.deadline, j.limit_key, j.unroutable_since, j.schedule,
    j.scheduled_for, j.workflow, j.trace, j.created_at, j.own_timeout_seconds, j.priority, j.lost,
    j.crashed, j.at_most_once, j.max_attempts || ltrim(
      COALESCE({policy:j.own_retry}, %(own)s::jsonb ->> j.wire_name, %(retry)s), '0123456789'
    ) AS retry),
leased AS (
  INSERT INTO {lease} (id, job_id, queue, limit_key, pump_id, run, acquired_at, expires_at,
    cancel_requested, retry)
  SELECT c.lease_id, c.id, c.queue, c.limit_key, %(pump)s, c.run, %(now)s, %(expires)s, false,
    c.retry FROM claimed c)
SELECT lease_id, id AS job_id, wire_name, queue, run, spent, payload, payload_version,
  tags::text AS tags, due_at, deadline, limit_key, unroutable_since, schedule, scheduled_for,
  workflow, trace, retry, created_at, own_timeout_seconds, %(expires)s::timestamptz AS expires_at,
  priority, lost, crashed, at_most_once, clock_timestamp() AS clock
FROM claimed ORDER BY ord, due_at, id
"""
CLAIM: Final = Statement(_PICK + _LEASE, ClaimedRow)
LEASE: Final = Statement(_PICKED + _LEASE, ClaimedRow)


def claim_known(
    session: Session, request: ClaimRequest, *, now: datetime
) -> list[LeasedJob] | None:
    """Lease due jobs where the last search found some. Return ``None`` if a new one is needed."""
    lanes = known_lanes(session, request, now=now)
    return claim(session, request, lanes, request.size, now=now) if lanes else None


def claim(
    session: Session, request: ClaimRequest, lanes: Sequence[Lane], limit: int, *, now: datetime
) -> list[LeasedJob]:
    """Lease up to ``limit`` due jobs from ``lanes`` (subqueues), except paused or limited ones."""
    query = claim_query(session, request, lanes, limit, now=now)
    return _read_leased_jobs(session, session.executor.fetch(*query))


def claim_query(
    session: Session, request: ClaimRequest, lanes: Sequence[Lane], limit: int, *, now: datetime
) -> Query:
    """Return the SQL and parameters that lease up to ``limit`` due jobs from ``lanes``."""
    memory = session.memory(LaneMemory)
    floors = [memory.floor(lane) for lane in lanes]
    return CLAIM, {
        "queues": [lane.queue for lane in lanes],
        "priorities": [lane.priority for lane in lanes],
        "floors": [due for due, _ in floors],
        "floor_ids": [job_id for _, job_id in floors],
        "size": limit,
        "others": session.memory(LeftToOthers).by(request.pump_id, now=now) or None,
        **_lease_parameters(request, now=now),
    }


def lease(
    session: Session, request: ClaimRequest, ids: Sequence[UUID], *, now: datetime
) -> list[LeasedJob]:
    """Lease jobs that this transaction has locked, in the order of ``ids``."""
    parameters = {"ids": list(ids), **_lease_parameters(request, now=now)}
    return [row.job for row in session.executor.fetch(LEASE, parameters)]


def turn(
    session: Session, outcomes: Sequence[Outcome], request: ClaimRequest, *, now: datetime
) -> tuple[list[Applied], list[LeasedJob]] | None:
    """Record outcomes and lease new jobs in one round trip, and return the results of both.

    This does nothing and returns ``None`` if the queues must first be searched for jobs.
    """
    lanes = known_lanes(session, request, now=now)
    if not lanes:
        return None
    answers, claimed = session.executor.fetch_all(
        report_query(outcomes, fence=ANY_LEASE, now=now),
        claim_query(session, request, lanes, request.size, now=now),
    )
    session.clock_of(answers[-1].clock)
    return read_applied(outcomes, answers), _read_leased_jobs(session, claimed)


def _read_leased_jobs(session: Session, rows: Sequence[ClaimedRow]) -> list[LeasedJob]:
    """Return the claimed jobs, and remember the last ones, where the next claim starts reading."""
    last = {(job.queue, job.priority): (job.due_at, job.job_id) for job, _clock in rows}
    session.memory(LaneMemory).floors.update(last)
    if rows:
        session.clock_of(rows[-1].clock)
    return [row.job for row in rows]


def _lease_parameters(request: ClaimRequest, *, now: datetime) -> dict[str, Any]:
    """Return the parameters for leasing jobs. Empty ones are NULL, which needs no parsing."""
    own = request.retries.own
    return {
        "now": now,
        "expires": now + request.lease_duration,
        "pump": request.pump_id,
        "retry": request.retries.default.encode(),
        "own": _as_json(tuple((name, own[name].encode()) for name in own)) if own else None,
        "once": list(request.retries.at_most_once) or None,
    }


@lru_cache(maxsize=64)
def _as_json(policies: tuple[tuple[str, str], ...]) -> str:
    return json.dumps(dict(policies))
