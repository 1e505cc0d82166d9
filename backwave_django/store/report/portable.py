"""A report in plain SQL: a batch of outcomes is applied step by step, in one transaction.

``postgresql.py`` does the same in one statement, and explains the placeholders and the counters. A
change here usually belongs there too.

The ``fence`` parameter has the conditions that a lease must meet besides existing; see
``LeaseConditions``.
"""

import json
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.outcomes import (
    Outcome,
    ReportedOutcome,
    ReportStatus,
    apply_cancel_request,
    unroutable_since,
)
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, JobState
from backwave_django.core.strings import dict_or_empty
from backwave_django.store.endings.history import INSERT_OUTCOME, build_outcome_row
from backwave_django.store.sql.rows import AppliedOutcome, LeaseConditions
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement
from backwave_django.store.sql.steps import chain_statements


class LockedLeaseRow(NamedTuple):
    """A locked lease whose outcome is being applied, with the columns of its job."""

    id: UUID
    expires_at: datetime
    cancel_requested: bool
    pump_id: UUID
    run: int
    job_id: UUID
    spent: int
    tags: str
    unroutable_since: datetime | None
    is_waited_for: bool


TRY_LOCK_LEASES_AND_JOBS: Final = Statement(
    """
SELECT l.id, l.expires_at, l.cancel_requested, l.pump_id, l.run, l.job_id, j.spent,
  {text:j.tags} AS tags, j.unroutable_since,
  EXISTS (SELECT 1 FROM {dependency} d WHERE d.parent_id = l.job_id AND {open:d}) AS is_waited_for
FROM {lease} l{index:PRIMARY} {join_in_order} {job} j{index:PRIMARY} ON j.id = l.job_id
WHERE l.id {any:leases} ORDER BY l.id {skip_locked:l, j}
""",
    LockedLeaseRow,
)
_SELECT_EXISTING_LEASES: Final = Statement(
    "SELECT l.id FROM {lease} l JOIN {job} j ON j.id = l.job_id WHERE l.id {any:leases}", IdRow
)
_LOCK_LEASE_AND_JOB: Final = Statement(
    """
SELECT l.id FROM {lease} l{index:PRIMARY} {join_in_order} {job} j{index:PRIMARY} ON j.id = l.job_id
WHERE l.id = %(lease)s {lock:l, j}
"""
)
_DELETE_LEASES: Final = Statement("{delete:lease leases}")
# Unlike on PostgreSQL, the counters have no cap. SQLite needs none, as its integers have 64 bits.
# On MySQL, a counter can overflow only if somebody has edited the row.
_UPDATE_JOB_FROM_OUTCOME: Final = Statement(
    """
UPDATE {job}{index:PRIMARY} SET state = %(state)s, cause = %(cause)s,
  spent = spent + %(spends)s, shelf = NULL,
  retrying_since = CASE WHEN %(kind)s IN {spending} THEN %(retrying_since)s ELSE retrying_since END,
  retry_until = CASE WHEN %(kind)s IN {spending} THEN %(retry_until)s ELSE retry_until END,
  lost = CASE WHEN %(kind)s IN {survived} THEN 0
    WHEN %(kind)s = 'lapsed' THEN lost + 1 ELSE lost END,
  crashed = CASE WHEN %(kind)s IN {survived} THEN 0
    WHEN %(kind)s = 'crashed' THEN crashed + 1 ELSE crashed END,
  blamed = CASE WHEN %(kind)s IN {survived} THEN NULL
    WHEN %(is_interruption)s THEN COALESCE(blamed, 0) + %(adds_blame)s ELSE blamed END,
  interrupted = CASE WHEN %(kind)s IN {survived} THEN NULL
    WHEN %(is_interruption)s THEN COALESCE(interrupted, 0) + 1 ELSE interrupted END,
  due_at = COALESCE(%(next_due)s, due_at), terminal_at = %(terminal_at)s,
  unique_live = CASE WHEN %(terminal_at)s IS NULL THEN unique_live ELSE NULL END,
  output = COALESCE(%(output)s, CASE WHEN %(state)s <> 'succeeded' THEN output END),
  item_record = CASE WHEN %(state)s <> 'succeeded' THEN item_record END,
  progress = COALESCE(%(progress)s, progress), tags = {json:tags},
  unroutable_since = %(unroutable_since)s,
  fingerprint = CASE WHEN %(kind)s IN {failing} THEN COALESCE(NULLIF(%(fingerprint)s, ''), %(kind)s)
    WHEN %(kind)s = 'released' THEN COALESCE(%(fingerprint)s, fingerprint) END,
  failed_at = CASE WHEN %(kind)s IN {failing} THEN %(now)s
    WHEN %(kind)s = 'released' AND %(fingerprint)s IS NOT NULL THEN %(now)s
    WHEN %(kind)s = 'released' THEN failed_at END
WHERE id {any:job}
"""
)
_INSERT_SETTLE_ROW_SQL: Final = "INSERT INTO {settle} (parent_id) VALUES (%(parent)s)"
_INSERT_SETTLE_ROW: Final = Statement(
    _INSERT_SETTLE_ROW_SQL + " RETURNING id",
    stepwise=chain_statements(_INSERT_SETTLE_ROW_SQL, "SELECT LAST_INSERT_ID()"),
)


def apply_outcomes(
    session: Session, outcomes: Sequence[Outcome], *, fence: LeaseConditions, now: datetime
) -> tuple[list[AppliedOutcome], datetime]:
    """Record outcomes whose leases meet ``fence``.

    Return the results and the database's time.
    """
    executor = session.executor
    with executor.transaction():
        rows = executor.fetch(
            TRY_LOCK_LEASES_AND_JOBS, {"leases": [outcome.lease_id for outcome in outcomes]}
        )
        locked = {
            row.id: row
            for row in rows
            if fence.expired_by is None or row.expires_at <= fence.expired_by
        }
        changes = {
            outcome.lease_id: _outcome_to_column_values(
                outcome, locked[outcome.lease_id], fence=fence, now=now
            )
            for outcome in outcomes
            if outcome.lease_id in locked
        }
        executor.execute(_DELETE_LEASES, {"leases": list(locked)})
        session.update_jobs_in_groups(_UPDATE_JOB_FROM_OUTCOME, list(changes.values()))
        executor.execute_many(INSERT_OUTCOME, list(changes.values()))
        # If other jobs wait for one that has ended, note it in the same transaction. The sweep then
        # finds it, even if this pump dies before it has updated them.
        queued = {}
        for lease_id, change in changes.items():
            lease = locked[lease_id]
            if lease.is_waited_for and change["terminal_at"] is not None:
                inserted = executor.fetch(_INSERT_SETTLE_ROW, {"parent": lease.job_id})
                queued[lease_id] = inserted[0][0]
        # A lease that still exists is locked by another transaction, or does not meet the fence.
        missed = [outcome.lease_id for outcome in outcomes if outcome.lease_id not in locked]
        existing: set[UUID] = set()
        if missed:
            existing = {
                row.id for row in executor.fetch(_SELECT_EXISTING_LEASES, {"leases": missed})
            }
    results = [
        AppliedOutcome(
            outcome.job_id,
            _build_reported_outcome(outcome.lease_id, changes, existing),
            queued.get(outcome.lease_id),
        )
        for outcome in outcomes
    ]
    return results, session.clock()


def _outcome_to_column_values(
    outcome: Outcome, lease: LockedLeaseRow, *, fence: LeaseConditions, now: datetime
) -> dict[str, object]:
    """Return the column values that an outcome writes to its job and to its own row."""
    state, cause = apply_cancel_request(
        outcome.state, outcome.cause, cancel_requested=lease.cancel_requested
    )
    has_ended = state in TERMINAL_JOB_STATES
    outcome_row = build_outcome_row(
        job=lease.job_id,
        spent=lease.spent,
        kind=outcome.kind,
        state=state,
        cause=cause,
        finished=outcome.finished_at,
        run=lease.run,
        pump=lease.pump_id,
        started=outcome.started_at,
        failure=outcome.failure,
        log=outcome.log,
        next_due=None if has_ended else outcome.due_at or now,
        leader=outcome.leader,
        followers=outcome.followers,
    )
    since = lease.unroutable_since
    if not fence.keeps_unroutable_since:
        since = unroutable_since(outcome.kind, since, now=now)
    return outcome_row | {
        "now": now,
        "spends": int(outcome.uses_attempt),
        "retrying_since": outcome.retrying_since,
        "retry_until": outcome.retry_until,
        "is_interruption": outcome.is_interruption,
        "adds_blame": int(outcome.is_blamed),
        "terminal_at": now if has_ended else None,
        "output": outcome.output,
        "progress": outcome.progress,
        "tags": _merge_tags(lease.tags, outcome.tags),
        "unroutable_since": since,
    }


def _merge_tags(tags: str, new_tags: str | None) -> str:
    if new_tags is None:
        return tags
    return json.dumps({**dict_or_empty(json.loads(tags)), **json.loads(new_tags)})


def _build_reported_outcome(
    lease_id: UUID, changes: Mapping[UUID, Mapping[str, object]], existing: Collection[UUID]
) -> ReportedOutcome:
    if lease_id in changes:
        return ReportedOutcome(
            lease_id, ReportStatus.APPLIED, JobState(str(changes[lease_id]["state"]))
        )
    return ReportedOutcome(
        lease_id, ReportStatus.BUSY if lease_id in existing else ReportStatus.STALE
    )


def lock_lease(session: Session, lease_id: UUID, *, max_wait: timedelta | None) -> None:  # noqa: ARG001 - not to be had in plain SQL
    """Lock a lease and its job, waiting for other transactions as long as the database allows."""
    session.executor.fetch(_LOCK_LEASE_AND_JOB, {"lease": lease_id})
