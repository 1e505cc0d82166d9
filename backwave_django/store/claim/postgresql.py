"""Leases and permits that take only one statement on PostgreSQL.

A claim picks due jobs in one index range for each subqueue, and leases them. Each range begins at a
floor, below which the pump expects only dead rows. The *fast path* saves a statement by reusing the
last survey.

``LIMIT`` is a parameter, so that claims of all sizes share one plan, which is made once: see
``report/postgresql.py``. The end of the module updates the buckets of rates.
"""

import json
from collections.abc import Mapping, Sequence
from datetime import datetime
from functools import lru_cache
from typing import Any, Final, NamedTuple

from backwave_django.core.contract import ClaimRequest
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import Outcome
from backwave_django.core.limits.buckets import RateBucket
from backwave_django.core.limits.subqueues import JobPosition, Subqueue
from backwave_django.store.claim.buckets import build_bucket_row
from backwave_django.store.claim.fast_path import FastPathCache, begin_fast_claim
from backwave_django.store.claim.floors import floor_parameters
from backwave_django.store.claim.lease_census import NEW_LEASE_ID_SQL
from backwave_django.store.claim.passing import find_start
from backwave_django.store.claim.subqueues import claimable_parameters, keyed_subqueue_sql
from backwave_django.store.job_columns import LEASED_COLUMNS_SQL, leased_job_sql
from backwave_django.store.report.postgresql import build_report_query, parse_report_rows
from backwave_django.store.sql.blocking import (
    KNOWS_ALL_PAUSED_TYPES,
    MAY_QUEUE_START,
    is_before_deadline_sql,
    is_claimable_sql,
)
from backwave_django.store.sql.executor import Query
from backwave_django.store.sql.own_environment import IS_OWN, environment_sql_parameters
from backwave_django.store.sql.rows import ANY_LEASE, AppliedOutcome
from backwave_django.store.sql.session import ClockRow, Session
from backwave_django.store.sql.statements import Statement, fill_sql


class ClaimedRow(NamedTuple):
    """A leased job, the number of its subqueue from 1, and the database's time."""

    job: LeasedJob
    ord: int
    clock: datetime


# Each of the two statements that lease jobs has two halves. The first defines ``pick``, the jobs
# that it has locked. The second is ``_LEASE_PICKED_JOBS_SQL``.
# This first half is for plain jobs whose queues have no limit. The look-up of keyed jobs has an
# ORDER BY and a LIMIT only to make the planner use their index. ``backends`` explains
# ``{in_index_order}`` and ``{by_due_time}``.
_PICK_UNLIMITED_JOBS_SQL: Final = """
WITH asked AS MATERIALIZED (
  SELECT * FROM unnest(%(queues)s::text[], %(priorities)s::smallint[], %(floors)s::timestamptz[],
    %(floor_ids)s::uuid[]) WITH ORDINALITY AS l(queue, priority, floor_due, floor_id, ord)),
level AS MATERIALIZED (  -- those that no operator holds back by now
  SELECT l.queue, l.priority, l.floor_due, l.floor_id, l.ord
  FROM asked l LEFT JOIN {queue} q ON q.name = l.queue
  WHERE q."window" IS NULL AND {may_queue_start}
    AND {knows_all_paused_types}
    AND (SELECT c.key FROM {limit} c WHERE c.key = {key_of:l.queue}) IS NULL
    -- None at all if a keyed job has become due, which only a search can put in order.
    AND NOT EXISTS (SELECT FROM asked a CROSS JOIN LATERAL (
      SELECT FROM {job} k {in_index_order}
      WHERE {by_due_time:k} AND k.queue = a.queue AND k.priority = a.priority
        AND k.due_at > %(keyed_after)s AND k.due_at <= %(now)s ORDER BY k.due_at LIMIT 1) keyed)
  ORDER BY l.ord),
pick AS MATERIALIZED (
  SELECT j.id, level.ord
  FROM level CROSS JOIN LATERAL (
    SELECT b.id FROM {job} b
    WHERE b.state = 'scheduled' AND b.limit_key IS NULL AND b.queue = level.queue
      AND b.priority = level.priority AND b.due_at <= %(now)s
      AND (b.due_at, b.id) >= (level.floor_due, level.floor_id)
      AND {is_claimable}
    ORDER BY b.due_at, b.id LIMIT %(size)s FOR UPDATE SKIP LOCKED) j LIMIT %(size)s),
"""
# This first half picks up to ``wanted`` jobs from each subqueue ``s``. The first part of the union
# serves a plain subqueue, and the second part a keyed one.
#
# ``{jobs_of_subqueue}`` yields the row addresses (``ctid``) of a keyed subqueue's claimable jobs,
# oldest first and without locking them. Each job is then locked if it is unchanged. The lock finds
# it by its address, because a plan made over an empty table may look IDs up in any index.
# The read takes 64 more jobs than are wanted, to get past those that other claims have locked.
# If they have locked more than that, this statement merely leases fewer jobs than it could.
#
# IS TRUE hides a condition from the planner, which could otherwise choose a partial index for it.
# ``{is_own}`` checks that the database belongs to this pump's environment. In the statement above,
# ``{may_queue_start}`` includes that check.
_PICK_JOBS_PER_SUBQUEUE_SQL: Final = """
WITH pick AS MATERIALIZED (
  SELECT j.id, s.ord
  FROM unnest(%(queues)s::text[], %(priorities)s::smallint[], %(shares)s::text[], %(keys)s::text[],
    %(counts)s::int[], %(floors)s::timestamptz[], %(floor_ids)s::uuid[])
    WITH ORDINALITY AS s(queue, priority, share, key, wanted, floor_due, floor_id, ord)
  CROSS JOIN LATERAL (
    SELECT plain.id FROM (
      SELECT b.id FROM {job} b
      WHERE s.key IS NULL AND b.state = 'scheduled' AND b.limit_key IS NULL AND b.queue = s.queue
        AND b.priority = s.priority AND b.due_at <= %(now)s
        AND (b.due_at, b.id) >= (s.floor_due, s.floor_id)
        AND {is_claimable}
      ORDER BY b.due_at, b.id LIMIT s.wanted FOR UPDATE SKIP LOCKED) plain
    UNION ALL
    (SELECT keyed.id FROM ({jobs_of_subqueue} LIMIT s.wanted + 64) x
    CROSS JOIN LATERAL (
      SELECT t.id FROM {job} t
      WHERE t.ctid = x.ctid
        AND (t.state = 'scheduled' AND t.queue = s.queue AND t.limit_key = s.key
          AND t.due_at <= %(now)s AND {is_before_deadline}) IS TRUE
      FOR UPDATE SKIP LOCKED) keyed
    LIMIT s.wanted)) j
  WHERE {is_own}
  LIMIT %(size)s),
"""
# The first of three policies applies: the single job's, its job type's, or the group's default.
_RETRY_POLICY_SQL: Final = (
    "COALESCE({policy:j.own_retry}, %(own)s::jsonb ->> j.wire_name, %(retry)s)"
)
# The update is not joined with ``pick``, or a plan could look up the whole batch for each job.
#
# A retry policy is stored as "attempts;initial;multiplier;...". ``split_part`` reads the attempts,
# and ``ltrim`` strips them, so that the lease gets the policy with the job's own number in front.
#
# ``run`` reaches the largest integer only if somebody edits the row. Without ``LEAST``, the
# overflow of that one job would fail the claim of the whole batch.
_LEASE_PICKED_JOBS_SQL: Final = fill_sql(
    """
batch AS MATERIALIZED (SELECT array_agg(p.id) AS ids, array_agg(p.ord) AS ords FROM pick p),
claimed AS (  -- the numbers that govern an attempt are the job's own, its type's, or the group's
  UPDATE {job} j SET state = 'leased', run = LEAST(j.run, 2147483646) + 1, shelf = NULL,
    max_attempts = COALESCE(j.own_attempts, split_part(
      {retry_policy}, ';', 1)::int),
    at_most_once = (j.wire_name = ANY (%(once)s::text[])) IS TRUE{more_changes}
  WHERE j.id = ANY ((SELECT b.ids FROM batch b)::uuid[])
  RETURNING {new_lease_id} AS lease_id, j.id,
    {ord_of_job} AS ord,
    {leased_columns}, j.max_attempts || ltrim(
      {retry_policy}, '0123456789'
    ) AS retry),
leased AS (
  INSERT INTO {lease} (id, job_id, queue, {lease_column}, pump_id, run, acquired_at, expires_at,
    cancel_requested, retry)
  SELECT c.lease_id, c.id, c.queue, {lease_value}, %(pump)s, c.run, %(now)s, %(expires)s, false,
    c.retry FROM claimed c)
SELECT {leased_job}, j.ord, clock_timestamp() AS clock
FROM claimed j ORDER BY j.ord, j.due_at, j.id
""",
    retry_policy=_RETRY_POLICY_SQL,
    new_lease_id=NEW_LEASE_ID_SQL,
    leased_columns=LEASED_COLUMNS_SQL,
    leased_job=leased_job_sql(expires_at="%(expires)s::timestamptz"),
)
_ORD_IN_BATCH_SQL: Final = (
    "((SELECT b.ords FROM batch b))[array_position((SELECT b.ids FROM batch b), j.id)]"
)


def lease_picked_sql(
    *,
    ord_of_job: str = _ORD_IN_BATCH_SQL,
    more_changes: str = "",
    lease_column: str = "limit_key",
    lease_value: str = "c.limit_key",
) -> str:
    """Return the second half of a statement that leases jobs.

    Only the statement that adds jobs to batches, in ``followers_postgresql``, passes arguments.
    """
    return fill_sql(
        _LEASE_PICKED_JOBS_SQL,
        ord_of_job=ord_of_job,
        more_changes=more_changes,
        lease_column=lease_column,
        lease_value=lease_value,
    )


LEASE_UNLIMITED_JOBS: Final = Statement(
    fill_sql(
        _PICK_UNLIMITED_JOBS_SQL + lease_picked_sql(),
        may_queue_start=MAY_QUEUE_START,
        knows_all_paused_types=KNOWS_ALL_PAUSED_TYPES,
        is_claimable=is_claimable_sql("b"),
    ),
    ClaimedRow,
)
LEASE_JOBS_PER_SUBQUEUE: Final = Statement(
    fill_sql(
        _PICK_JOBS_PER_SUBQUEUE_SQL + lease_picked_sql(),
        is_own=IS_OWN,
        jobs_of_subqueue=keyed_subqueue_sql("j.ctid", queue="s.queue", priority="s.priority"),
        is_claimable=is_claimable_sql("b"),
        is_before_deadline=is_before_deadline_sql("t"),
    ),
    ClaimedRow,
)


def claim_by_fast_path(
    session: Session, request: ClaimRequest, *, now: datetime
) -> list[LeasedJob] | None:
    """Lease plain jobs from the subqueues that the last survey found, without a new survey.

    Return ``None`` if a new survey is needed.
    """
    subqueues = begin_fast_claim(session.get_state(FastPathCache), request, now=now)
    if not subqueues:
        return None
    query = _build_fast_path_query(session, request, subqueues, now=now)
    return _unpack_claimed_rows(session, session.executor.fetch(*query))


def lease_unlimited(
    session: Session,
    request: ClaimRequest,
    subqueues: Sequence[Subqueue],
    *,
    limit: int,
    now: datetime,
) -> list[LeasedJob]:
    """Lease up to ``limit`` jobs from plain subqueues, except in paused or limited queues.

    A claim that could not take the fast path calls this after its survey, for the levels that need
    no limit checked. The statement is that of the fast path, but the caller picks the subqueues.
    """
    # The caller has just surveyed these levels for keyed jobs. Passing ``now`` turns off the
    # statement's own check for them, because no job that is due can be due after ``now``.
    query = build_claim_query(session, request, subqueues, limit=limit, keyed_after=now, now=now)
    return _unpack_claimed_rows(session, session.executor.fetch(*query))


def _build_fast_path_query(
    session: Session, request: ClaimRequest, subqueues: Sequence[Subqueue], *, now: datetime
) -> Query:
    after = session.get_state(FastPathCache).keyed_after
    return build_claim_query(
        session, request, subqueues, limit=request.size, keyed_after=after, now=now
    )


def build_claim_query(
    session: Session,
    request: ClaimRequest,
    subqueues: Sequence[Subqueue],
    *,
    limit: int,
    keyed_after: datetime,
    now: datetime,
) -> Query:
    """Return the SQL and parameters that lease up to ``limit`` jobs from plain subqueues.

    The statement leases none if a keyed job of their levels has become due after ``keyed_after``.
    """
    memory = session.get_state(FastPathCache)
    return LEASE_UNLIMITED_JOBS, {
        "queues": [subqueue.queue for subqueue in subqueues],
        "priorities": [subqueue.priority for subqueue in subqueues],
        **floor_parameters(
            max(memory.last_claimed_position(each), find_start(session, request, each))
            for each in subqueues
        ),
        "keyed_after": keyed_after,
        **lease_parameters(session, request, limit=limit, now=now),
    }


def lease(
    session: Session,
    request: ClaimRequest,
    counts: Mapping[Subqueue, int],
    *,
    limit: int,
    now: datetime,
) -> dict[Subqueue, list[LeasedJob]]:
    """Lease the first claimable jobs of plain or keyed subqueues, and return them by subqueue.

    Each subqueue gives at most its number in ``counts``, and all together at most ``limit``. This
    checks no concurrency limit or rate, so the counts must already allow for those.
    """
    subqueues = list(counts)
    # The statement takes one array for each field of a subqueue.
    queues, priorities, shares, keys = map(list, zip(*subqueues, strict=True))
    parameters = {
        "queues": queues,
        "priorities": priorities,
        "shares": shares,
        "keys": keys,
        "counts": list(counts.values()),
        **floor_parameters(find_start(session, request, each) for each in subqueues),
        **lease_parameters(session, request, limit=limit, now=now),
    }
    leased: dict[Subqueue, list[LeasedJob]] = {}
    for row in session.executor.fetch(LEASE_JOBS_PER_SUBQUEUE, parameters):
        leased.setdefault(subqueues[row.ord - 1], []).append(row.job)
    return leased


def report_and_claim(
    session: Session, outcomes: Sequence[Outcome], request: ClaimRequest, *, now: datetime
) -> tuple[list[AppliedOutcome], list[LeasedJob]] | None:
    """Record outcomes and lease new jobs in one round trip, and return the results of both.

    This does nothing and returns ``None`` if the queues must first be searched for jobs.
    """
    subqueues = begin_fast_claim(session.get_state(FastPathCache), request, now=now)
    if not subqueues:
        return None
    report_rows, claimed = session.executor.fetch_all(
        build_report_query(outcomes, fence=ANY_LEASE, now=now),
        _build_fast_path_query(session, request, subqueues, now=now),
    )
    session.record_database_time(report_rows[-1].clock)
    return parse_report_rows(outcomes, report_rows), _unpack_claimed_rows(session, claimed)


def _unpack_claimed_rows(session: Session, rows: Sequence[ClaimedRow]) -> list[LeasedJob]:
    """Return the claimed jobs.

    This also caches the last job of each level, where the next claim starts reading.
    """
    last = {(job.queue, job.priority): job for job, _, _ in rows}
    for level, job in last.items():
        session.get_state(FastPathCache).last_claimed[level] = JobPosition(
            job.due_at, job.job_id.int
        )
    if rows:
        session.record_database_time(rows[-1].clock)
    return [row.job for row in rows]


def lease_parameters(
    session: Session, request: ClaimRequest, *, limit: int, now: datetime
) -> dict[str, Any]:
    """Return the parameters for leasing jobs.

    Empty ones are NULL, which needs no parsing.
    """
    policies = request.retries.own
    policies_by_job_type_json = None
    if policies:
        encoded = tuple((name, policies[name].encode()) for name in policies)
        policies_by_job_type_json = _retry_policies_to_json(encoded)
    skipped = claimable_parameters(session, request, now=now)
    return {
        **environment_sql_parameters(session),
        "size": limit,
        "others": skipped["others"] or None,
        "paused": skipped["paused"] or None,
        "now": now,
        "expires": now + request.lease_duration,
        "pump": request.pump_id,
        "retry": request.retries.default.encode(),
        "own": policies_by_job_type_json,
        "once": list(request.retries.at_most_once) or None,
    }


@lru_cache(maxsize=64)
def _retry_policies_to_json(policies: tuple[tuple[str, str], ...]) -> str:
    return json.dumps(dict(policies))


# The two statements of ``try_replace_bucket``. Each returns a row only if it has written one.
#
# The update requires that the bucket still has the ``old_`` values. If another writer commits
# between the statement's start and its lock, PostgreSQL checks the conditions again on that
# writer's version of the row.
#
# ``{locked:keys}`` tries to take the limit key's advisory lock. A claim holds that lock from
# reading the bucket until it has written it back, and would overwrite any change in between.
#
# ``buckets`` explains why the row is found by a backward read.
_REPLACE_BUCKET: Final = Statement(
    """
UPDATE {bucket} SET (full_at, rate, taken_at, queue, starts, start_turn_at) = \
({instant:full_at}, %(rate)s::text, {instant:taken_at}, %(queue)s::text, %(starts)s::text, \
{instant:start_turn_at})
WHERE ctid = (
  SELECT n.ctid FROM {bucket} n WHERE n.key >= %(key)s::text AND n.key <= %(key)s::text
  ORDER BY n.key DESC LIMIT 1)
  AND (full_at, rate, starts) IS NOT DISTINCT FROM \
({instant:old_full_at}, %(old_rate)s::text, %(old_starts)s::text)
  AND {clock} <= coalesce({instant:until}, 'infinity') AND EXISTS (SELECT FROM {locked:keys})
RETURNING {clock} AS clock
""",
    ClockRow,
)
_INSERT_BUCKET: Final = Statement(
    """
INSERT INTO {bucket} (key, full_at, rate, taken_at, queue, starts, start_turn_at)
SELECT %(key)s::text, {instant:full_at}, %(rate)s::text, {instant:taken_at}, %(queue)s::text, \
%(starts)s::text, {instant:start_turn_at}
WHERE {clock} <= coalesce({instant:until}, 'infinity') AND EXISTS (SELECT FROM {locked:keys})
{or_nothing:key}
RETURNING {clock} AS clock
""",
    ClockRow,
)


def try_replace_bucket(
    session: Session, key: str, *, old: RateBucket | None, new: RateBucket, until: datetime | None
) -> datetime | None:
    """Store ``new`` as the bucket of ``key`` if that is still ``old``, as a compare-and-swap.

    Permits and ``ctx.throttle`` use this to count against a rate without a transaction. ``old`` is
    ``None`` if the key had no bucket. ``until`` is an optional deadline for the write, by the
    database's clock, for a permit that might otherwise reach its job too late.

    Return the database's time of the write. Return ``None`` and change nothing if the bucket has
    changed, if another transaction has locked the key, or if ``until`` has passed. The caller then
    takes the slower way of locking the key and reading the bucket again.
    """
    parameters = {**build_bucket_row(key, new), "keys": [key], "until": until}
    if old is None:
        rows = session.executor.fetch(_INSERT_BUCKET, parameters)
    else:
        expected = {f"old_{name}": value for name, value in build_bucket_row(key, old).items()}
        rows = session.executor.fetch(_REPLACE_BUCKET, parameters | expected)
    return session.record_database_time(rows[0].clock) if rows else None
