"""Operator actions on limits by key, on holds, and on windows of queues.

``core.limits.holds`` has the rules for holds and outages.

The ``source`` of a limit's row tells a limit on one key from a limit on a pattern of keys.
"""

from datetime import datetime
from typing import Final, NamedTuple, Unpack
from uuid import UUID

from backwave_django.core.actions import Actor
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.limits.keys import (
    UNLIMITED,
    LimitChange,
    LimitSpec,
    apply_limit_change,
    limit_source_for_key,
    limit_to_audit_values,
    parse_queue_key,
)
from backwave_django.core.limits.rates import parse_stored_rate
from backwave_django.core.limits.windows import Window
from backwave_django.store.hints import announce_due_jobs
from backwave_django.store.job_locks import lock_jobs
from backwave_django.store.limit_changes import record_limit_change
from backwave_django.store.operators.audit import audited_transaction
from backwave_django.store.operators.jobs import UPDATE_DUE_TIME
from backwave_django.store.operators.queues import ENSURE_QUEUE_ROW
from backwave_django.store.report.holds import LOCK_HOLD
from backwave_django.store.sql.deadlocks import retry_after_deadlock
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

# Creates the row first, so that there is one to lock. Two operators who change a new limit at the
# same time then take turns, and neither change is lost.
_ENSURE_LIMIT_ROW: Final = Statement(
    "INSERT INTO {limit} ({name:key}, source) VALUES (%(key)s, %(source)s) {or_nothing:key}"
)
_LOCK_LIMIT: Final = Statement(
    'SELECT c."limit", c.rate FROM {limit} c'
    " WHERE c.key = %(key)s AND c.source = %(source)s {lock:c}"
)
_UPSERT_LIMIT: Final = Statement(
    """
INSERT INTO {limit} ({name:key}, "limit", rate, source)
VALUES (%(key)s, %(limit)s, %(rate)s, %(source)s)
{or_update:key} "limit" = {new:"limit"}, rate = {new:rate},
  source = {new:source}
"""
)
_DELETE_LIMIT: Final = Statement(
    "DELETE FROM {limit} WHERE {name:key} = %(key)s AND source = %(source)s"
)
_LOCK_QUEUE_WINDOW: Final = Statement(
    'SELECT q."window" FROM {queue} q WHERE q.name = %(queue)s {lock:q}'
)
_UPDATE_QUEUE_WINDOW: Final = Statement(
    'UPDATE {queue} SET "window" = %(window)s WHERE name = %(queue)s'
)


_DELETE_HOLD: Final = Statement("DELETE FROM {hold} WHERE {name:key} = %(key)s")
_LIFT_OUTAGE: Final = Statement(
    "UPDATE {hold} SET until = %(held_until)s, outage_until = %(held_until)s"
    " WHERE {name:key} = %(key)s"
)


class _OutageOutcomeRow(NamedTuple):
    job_id: UUID
    run: int
    next_due_at: datetime


# A running job must not be locked, because its report locks the job before the hold.
_SELECT_OUTCOMES_OF_OUTAGE: Final = Statement(
    "SELECT o.job_id, o.run, o.next_due_at FROM {outcome} o{index:backwave_outcome_outage}"
    " WHERE o.outage_key = %(key)s AND o.next_due_at > %(now)s"
    " AND (SELECT j.state FROM {job} j WHERE j.id = o.job_id) = 'scheduled'",
    _OutageOutcomeRow,
)


def set_limit(
    session: Session, key: str, *, actor: Actor, now: datetime, **change: Unpack[LimitChange]
) -> bool:
    """Limit a queue, a limit key or a pattern; see ``Store.set_limit``."""
    row = {"key": key, "source": limit_source_for_key(key)}
    with audited_transaction(session, actor, now) as audit:
        session.executor.execute(_ENSURE_LIMIT_ROW, row)
        stored = session.executor.fetch(_LOCK_LIMIT, row)
        before = UNLIMITED
        if stored:
            number, rate = stored[0]
            before = LimitSpec(number, parse_stored_rate(rate))
        after = apply_limit_change(before, change)
        if after == UNLIMITED:
            session.executor.execute(_DELETE_LIMIT, row)
        elif after != before:
            # The table has the same two values as the audit log: ``limit`` and ``rate``.
            session.executor.execute(_UPSERT_LIMIT, {**row, **limit_to_audit_values(after)})
        if after == before:
            return False
        record_limit_change(session, key)
        audit.add_entry(
            "set_limit",
            audit_target_for_limit_key(key),
            limit_to_audit_values(before),
            limit_to_audit_values(after),
        )
    return True


@retry_after_deadlock
def lift_hold(session: Session, key: str, *, actor: Actor, now: datetime) -> bool:
    """End the hold on a limit key, and return whether there was one; see ``Store.lift_hold``."""
    with audited_transaction(session, actor, now) as audit:
        holds = session.executor.fetch(LOCK_HOLD, {"key": key})
        if not holds:
            return False
        hold = holds[0]
        outage = hold.outage
        if outage is not None and outage.is_under_way(now=now):
            # The row stays, so that the same outage goes on if the vendor is still down.
            lifted = outage.lift(now=now)
            session.executor.execute(_LIFT_OUTAGE, {"key": key, "held_until": lifted.held_until})
            _wake_jobs_of_outage(session, key, now=now)
        elif hold.until > now:
            session.executor.execute(_DELETE_HOLD, {"key": key})
        else:
            return False
        record_limit_change(session, key)
        before = {"held_until": hold.until.isoformat()}
        audit.add_entry("lift_hold", audit_target_for_limit_key(key), before, {"held_until": None})
    return True


def _wake_jobs_of_outage(session: Session, key: str, *, now: datetime) -> None:
    """Make the jobs due that still have the due time that the outage of ``key`` gave them."""
    outcomes = session.executor.fetch(_SELECT_OUTCOMES_OF_OUTAGE, {"key": key, "now": now})
    locked = lock_jobs(session, (outcome.job_id for outcome in outcomes))
    # A job that has run again since its outcome, or has got another due time, is left alone.
    postponements = {(outcome.job_id, outcome.run, outcome.next_due_at) for outcome in outcomes}
    waiting = [
        job
        for job in locked.values()
        if job.state is JobState.SCHEDULED and (job.id, job.run, job.due_at) in postponements
    ]
    session.executor.execute_many(UPDATE_DUE_TIME, [{"job": job.id, "due": now} for job in waiting])
    announce_due_jobs(session, [(job.queue, -job.priority) for job in waiting])


def audit_target_for_limit_key(key: str) -> tuple[str, str]:
    """Return the kind and name under which the audit log lists a limit's key."""
    queue = parse_queue_key(key)
    return ("limit_key", key) if queue is None else ("queue", queue)


def set_window(
    session: Session, queue: str, window: str | None, *, actor: Actor, now: datetime
) -> None:
    """Set the times at which a queue is served; see ``Store.set_window``."""
    normalized = None if window is None else str(Window.parse(window))
    with audited_transaction(session, actor, now) as audit:
        session.executor.execute(ENSURE_QUEUE_ROW, {"queue": queue})
        ((before,),) = session.executor.fetch(_LOCK_QUEUE_WINDOW, {"queue": queue})
        if normalized == before:
            return
        session.executor.execute(_UPDATE_QUEUE_WINDOW, {"queue": queue, "window": normalized})
        audit.add_entry("set_window", ("queue", queue), {"window": before}, {"window": normalized})
