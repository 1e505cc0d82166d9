"""Fills up the batches of a claim, in one statement on PostgreSQL.

The claim has already leased the leader of each call. This module leases the followers, which are
the next waiting jobs of the call's ``Cohort``.

``store.claim.calls`` does the same for the other databases.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Final

from backwave_django.core.claim.calls import Cohort, OpenCall
from backwave_django.core.contract import ClaimRequest
from backwave_django.store.claim.calls import MAY_FOLLOW_SQL
from backwave_django.store.claim.postgresql import ClaimedRow, lease_parameters, lease_picked_sql
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement, fill_sql

# The next jobs ``t`` of the cohort of the call ``c``. IS TRUE leaves the planner only their index.
_NEXT_JOBS_SQL: Final = fill_sql(
    """SELECT t.id, COALESCE(t.batch_items, 1) AS items, octet_length(t.payload) AS bytes
      FROM {job} t
      WHERE t.state = 'scheduled' AND t.batch_key = c.batch_key AND t.queue = c.queue
        AND t.priority = c.priority AND t.spent = c.spent AND t.lost = c.lost
        AND (t.due_at, t.id) > (c.after_due, c.leader) AND t.due_at <= c.latest
        AND (t.limit_key IS NOT DISTINCT FROM c.limit_key AND {may_follow}) IS TRUE
      ORDER BY t.due_at, t.id""",
    may_follow=MAY_FOLLOW_SQL,
)
_WITH_TOTALS_SQL: Final = (
    "x.id, sum(x.items) OVER so_far AS items, sum(x.bytes) OVER so_far AS bytes"
)
# The first half of the statement. ``call`` has a row for each call, and ``ord`` numbers them from
# 1. ``room`` counts how many of a call's next jobs fit before one does not, and locks none. Each
# job has at least one item, so ``items_left`` is the most. Then that many jobs are locked. Other
# claims may have taken some of the counted ones, so ``pick`` checks the running totals again.
_PICK_FOLLOWERS_SQL: Final = """
WITH call AS MATERIALIZED (
  SELECT * FROM unnest(%(batch_key)s::text[], %(queue)s::text[], %(priority)s::smallint[],
    %(spent)s::int[], %(lost)s::smallint[], %(limit_key)s::text[], %(leaders)s::uuid[],
    %(after_due)s::timestamptz[], %(latest)s::timestamptz[], %(items_left)s::int[],
    %(bytes_left)s::int[])
    WITH ORDINALITY AS c(batch_key, queue, priority, spent, lost, limit_key, leader, after_due,
      latest, items_left, bytes_left, ord)),
pick AS MATERIALIZED (
  SELECT f.id, c.ord FROM call c LEFT JOIN LATERAL (
    SELECT n.number - 1 AS jobs FROM (
      SELECT row_number() OVER so_far AS number, {with_totals}
      FROM ({next_jobs} LIMIT c.items_left) x
      WINDOW so_far AS (ROWS UNBOUNDED PRECEDING)) n
    WHERE n.items > c.items_left OR n.bytes > c.bytes_left LIMIT 1) room ON true
  CROSS JOIN LATERAL (
    SELECT {with_totals}
    FROM ({next_jobs} LIMIT COALESCE(room.jobs, c.items_left) FOR UPDATE SKIP LOCKED) x
    WINDOW so_far AS (ROWS UNBOUNDED PRECEDING)) f
  WHERE f.items <= c.items_left AND f.bytes <= c.bytes_left),
"""
# The number of the call that the leased job ``j`` follows. No two of these calls have the same
# cohort, so the cohort identifies it. Searching the calls is cheaper than searching the picked
# jobs, because there are far fewer of them.
_CALL_OF_JOB_SQL: Final = """(SELECT c.ord FROM call c WHERE c.batch_key = j.batch_key
      AND (c.queue, c.priority, c.spent, c.lost) = (j.queue, j.priority, j.spent, j.lost)
      AND c.limit_key IS NOT DISTINCT FROM j.limit_key LIMIT 1)"""
LEASE_FOLLOWERS: Final = Statement(
    fill_sql(_PICK_FOLLOWERS_SQL, next_jobs=_NEXT_JOBS_SQL, with_totals=_WITH_TOTALS_SQL)
    + lease_picked_sql(
        ord_of_job=_CALL_OF_JOB_SQL,
        # A follower that was still waiting for its batch becomes due now.
        more_changes=", due_at = LEAST(j.due_at, %(now)s)",
        # A follower counts against no limit, so its lease names the leader instead of a limit key.
        # In this half of the statement, ``c`` is the leased job.
        lease_column="leader",
        lease_value="(%(leaders)s::uuid[])[c.ord]",
    ),
    ClaimedRow,
)


def lease_followers(
    session: Session, request: ClaimRequest, calls: Sequence[OpenCall], *, now: datetime
) -> None:
    """Fill up the calls; see ``CallTables.lease_followers``."""
    # ``unnest`` takes one array for each column, with an element for each call.
    cohort_columns = map(list, zip(*(call.cohort for call in calls), strict=True))
    parameters = {
        **dict(zip(Cohort._fields, cohort_columns, strict=True)),
        "leaders": [call.leader.job_id for call in calls],
        "after_due": [call.leader.due_at for call in calls],
        "latest": [call.latest_due_time(now=now) for call in calls],
        "items_left": [call.items_left for call in calls],
        "bytes_left": [call.bytes_left for call in calls],
        # This statement does not use ``limit``, because each call has its own ``items_left``.
        **lease_parameters(session, request, limit=0, now=now),
    }
    for job, call_number, _clock in session.executor.fetch(LEASE_FOLLOWERS, parameters):
        calls[call_number - 1].followers.append(job)
