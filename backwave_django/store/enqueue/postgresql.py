"""The two commonest enqueues with a unique key, each as one query on PostgreSQL.

They are a single job whose key blocks duplicates, and a single debounced job. The scripts take the
same steps as ``unique_keys`` and ``lines``, and their last row is the result. In a case that they
do not cover, they return no row and leave neither a change nor a lock. The general path then runs.

A *script* is several statements in one query; see ``store.sql.scripts``. A debounced job postpones
the waiting job with its key by the period ``quiet``.

The scripts need the ``DELETE`` privilege. Without it, the server refuses and logs the first one,
with the job's arguments, and the process then keeps to the general path. That path needs ``DELETE``
only if the key's holder finishes during the insert, and the new job is still a duplicate.
"""

from datetime import datetime
from functools import cache
from typing import Final, NamedTuple
from uuid import UUID

from django.db import ProgrammingError

from backwave_django.core.errors import KeyOfOtherJobType, KeyOfOtherOwner
from backwave_django.core.lifecycle.job import EnqueueResult, IfDuplicate, NewJob
from backwave_django.core.lifecycle.owners import Exemption
from backwave_django.core.lifecycle.states import JobState
from backwave_django.store.enqueue.fallback_keys import list_fallback_keys
from backwave_django.store.enqueue.owned_keys import check_holders_owner
from backwave_django.store.enqueue.shared_keys import check_holders_job_type
from backwave_django.store.insert import build_keyed_job_row, non_null_columns
from backwave_django.store.job_columns import OVERWRITE_COLUMNS_SQL, batch_wait_sql, parameter_sql
from backwave_django.store.sql.deadlocks import retry_after_deadlock
from backwave_django.store.sql.faults import is_privilege_error
from backwave_django.store.sql.scripts import can_run_scripts, run_script, stop_running_scripts
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement, fill_sql


class _ResultRow(NamedTuple):
    """The job that has the key. Only one that the script has inserted has ``created_at``."""

    id: UUID
    state: JobState
    wire_name: str
    owner: str | None
    created_at: datetime | None


class _Blocking(NamedTuple):
    """A policy in SQL: which ended jobs it considers, and whether the newest of them blocks."""

    is_considered: str
    is_blocking: str = "true"


# The server plans each script anew, so a script has only the conditions of its own policy.
_BLOCKING_BY_POLICY: Final = {
    IfDuplicate.ALLOW: _Blocking("false"),
    IfDuplicate.ALLOW_AFTER_FAILURE: _Blocking("j.state = 'succeeded'"),
    IfDuplicate.REJECT: _Blocking("j.state IN {terminal}"),
    IfDuplicate.REJECT_AFTER_FAILURE: _Blocking(
        "j.state IN {terminal}", is_blocking="j.state NOT IN ('succeeded', 'cancelled')"
    ),
}
# IS TRUE keeps the planner off the indexes of states.
_FROM_NEWEST_ENDED_SQL: Final = """
FROM {job} j WHERE j.unique_key {is_key:%(unique_key)s} AND ({is_considered}) IS TRUE
ORDER BY j.unique_key DESC, j.id DESC LIMIT 1"""
# The first statement inserts the job unless its key is taken or blocked, or a job has had its
# fallback key, which is the key that its type gets after a clash; see ``fallback_keys``. The second
# returns the job that makes it a duplicate, if any, and deletes the new row if that job has ended
# just now.
_UNIQUE_SQL: Final = fill_sql(
    """
INSERT INTO {job} ({columns}, run, spent, created_at, due_at)
SELECT {values}, 0, 0, began_at, COALESCE({instant:due_at}, began_at{batch_wait})
FROM COALESCE({instant:now}, {now}) began_at
WHERE NOT EXISTS (SELECT FROM {job} j WHERE j.unique_live = %(unique_key)s)
  AND (SELECT {is_blocking} {from_newest_ended}) IS NOT TRUE
  AND (SELECT j.id FROM {job} j WHERE j.unique_key {is_key:%(fallback_key)s}
    ORDER BY j.unique_key DESC, j.id DESC LIMIT 1) IS NULL
  AND (%(earlier_key)s::text IS NULL
    OR (SELECT j.id FROM {job} j WHERE j.unique_key {is_key:%(earlier_key)s}
      ORDER BY j.unique_key DESC, j.id DESC LIMIT 1) IS NULL)
ON CONFLICT (unique_live) WHERE unique_live IS NOT NULL DO NOTHING
RETURNING id, state, wire_name, owner, created_at;

-- A holder may have ended while the insert waited for it. Only a new statement can see that.
WITH ended AS (
  SELECT j.id, j.state, j.wire_name, j.owner, {is_blocking} AS is_blocking {from_newest_ended}),
unfinished AS (
  SELECT j.id, j.state, j.wire_name, j.owner,
    j.id = %(id)s AND j.created_at = COALESCE({instant:now}, {now}) AS is_new
  FROM {job} j WHERE j.unique_live = %(unique_key)s),
withdrawn AS (
  DELETE FROM {job} WHERE id = (SELECT u.id FROM unfinished u, ended WHERE is_new AND is_blocking))
SELECT id, state, wire_name, owner, NULL AS created_at FROM ended
WHERE is_blocking AND NOT EXISTS (SELECT FROM unfinished WHERE NOT is_new)
UNION ALL
-- A holder that was asked to stop may get a successor, which is left to the general path.
SELECT id, state, wire_name, owner, NULL FROM unfinished u
WHERE NOT is_new
  AND (state <> 'leased' OR (SELECT NOT l.cancel_requested FROM {lease} l WHERE l.job_id = u.id))
""",
    from_newest_ended=_FROM_NEWEST_ENDED_SQL,
)
_UNIQUE_SQL_BY_POLICY: Final = {
    policy: fill_sql(_UNIQUE_SQL, is_considered=each.is_considered, is_blocking=each.is_blocking)
    for policy, each in _BLOCKING_BY_POLICY.items()
}
# The first statement inserts the job if its key is free. Otherwise the second overwrites the
# holder, provided that it has the same type and owner, has never run, and belongs to no workflow.
_DEBOUNCE_SQL: Final = fill_sql(
    """
INSERT INTO {job} ({columns}, run, spent, created_at, due_at)
SELECT {values}, 0, 0, began_at,
  began_at + make_interval(secs => LEAST(%(quiet)s, %(max_wait)s)){batch_wait}
FROM COALESCE({instant:now}, {now}) began_at
WHERE NOT EXISTS (SELECT FROM {job} j WHERE j.unique_live = %(unique_key)s)
ON CONFLICT (unique_live) WHERE unique_live IS NOT NULL DO NOTHING
RETURNING id, state, wire_name, owner, created_at;

-- The subquery waits for the lock, so the quiet period begins after that wait.
UPDATE {job} SET {overwritten_columns}, shelf = NULL, due_at = LEAST(
  COALESCE({instant:now}, {clock}) + make_interval(secs => %(quiet)s),
  created_at + make_interval(secs => %(max_wait)s)){batch_wait}
WHERE id = (
  SELECT j.id FROM {job} j
  WHERE j.unique_live = %(unique_key)s AND j.id <> %(id)s
    AND (j.run = 0 AND j.wire_name = %(wire_name)s AND j.workflow IS NULL) IS TRUE
    AND j.owner IS NOT DISTINCT FROM %(owner)s::text
    -- A job past its max_wait is left to the general path, which keeps it from starving.
    AND (j.created_at + make_interval(secs => %(max_wait)s) <= COALESCE({instant:now}, {clock}))
      IS NOT TRUE
  FOR UPDATE)
RETURNING id, state, wire_name, owner, NULL AS created_at
""",
    overwritten_columns=OVERWRITE_COLUMNS_SQL,
)


@retry_after_deadlock
def try_enqueue_in_one_query(session: Session, job: NewJob) -> EnqueueResult | None:
    """Enqueue a job that has a unique key, or return ``None`` if the general path must do so."""
    sql = _DEBOUNCE_SQL if job.debounce else _UNIQUE_SQL_BY_POLICY.get(job.if_duplicate)
    may_mark_holder = job.exemption is Exemption.MARKED
    if sql is None or job.parents or may_mark_holder or not can_run_scripts(session.executor):
        return None
    values = build_keyed_job_row(job, now=None)
    script = _build_script(sql, non_null_columns([values]))
    values["now"] = session.now_parameter_if_needed()
    if job.debounce:
        max_wait = job.debounce.max_wait
        values["quiet"] = job.debounce.quiet.total_seconds()
        values["max_wait"] = None if max_wait is None else max_wait.total_seconds()
    else:
        values["fallback_key"], *earlier = list_fallback_keys(job)
        values["earlier_key"] = earlier[0] if earlier else None
    try:
        # A row that has changed during the wait for its lock stays locked, even if not returned.
        rows = run_script(session.executor, script, values, locks_rows=job.debounce is not None)
    except ProgrammingError as error:
        if not is_privilege_error(error):
            raise
        # The server demands the privilege for a script's DELETE, even if that finds no row. The
        # general path sends only the statements that it needs.
        stop_running_scripts(session.executor)
        return None
    if not rows:
        return None
    job_id, state, wire_name, owner, created_at = rows[-1]
    # A row without ``created_at`` is a job that existed before this enqueue.
    if created_at is None and job_id == job.id:
        return None  # This very job was stored before, so it is not another's duplicate.
    if created_at is None and not job.debounce:
        try:
            check_holders_job_type(job, wire_name)
            check_holders_owner(job, owner=owner, state=state)
        except KeyOfOtherJobType, KeyOfOtherOwner:
            return None  # The general path looks for a job with the fallback key before it raises.
    return EnqueueResult(job_id, created_at is not None, state, created_at)


@cache
def _build_script(sql: str, columns: tuple[str, ...]) -> Statement[_ResultRow]:
    names = [name for name in columns if name != "due_at"]
    values = ", ".join(map(parameter_sql, names))
    sql = sql.replace("{batch_wait}", batch_wait_sql(columns))
    return Statement(fill_sql(sql, columns=", ".join(names), values=values), _ResultRow)
