"""Operator actions on limits by key, and on windows of queues."""

from datetime import datetime
from typing import Final, Unpack

from backwave_django.core.actions import Actor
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
from backwave_django.store.claim.limit_changes import record_limit_change
from backwave_django.store.operators.audit import audited_transaction
from backwave_django.store.operators.queues import ENSURE_QUEUE_ROW
from backwave_django.store.report.holds import LOCK_HOLD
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


def set_limit(
    session: Session, key: str, *, actor: Actor, now: datetime, **change: Unpack[LimitChange]
) -> None:
    """Limit a queue, a limit key or a pattern; see ``Store.set_limit``."""
    row = {"key": key, "source": limit_source_for_key(key)}
    with audited_transaction(session, actor, now) as audit:
        session.executor.execute(_ENSURE_LIMIT_ROW, row)
        stored = session.executor.fetch(_LOCK_LIMIT, row)
        before = LimitSpec(stored[0][0], parse_stored_rate(stored[0][1])) if stored else UNLIMITED
        after = apply_limit_change(before, change)
        if after == UNLIMITED:
            session.executor.execute(_DELETE_LIMIT, row)
        else:
            session.executor.execute(_UPSERT_LIMIT, {**row, **limit_to_audit_values(after)})
        record_limit_change(session, key)
        audit.add_entry(
            "set_limit",
            audit_target_for_limit_key(key),
            limit_to_audit_values(before),
            limit_to_audit_values(after),
        )


def lift_hold(session: Session, key: str, *, actor: Actor, now: datetime) -> bool:
    """End the hold on a limit key, and return whether there was one; see ``Store.lift_hold``."""
    with audited_transaction(session, actor, now) as audit:
        holds = session.executor.fetch(LOCK_HOLD, {"key": key})
        if not holds:
            return False
        outage = holds[0].outage
        if holds[0].until <= now and not (outage and outage.is_under_way(now=now)):
            return False
        session.executor.execute(_DELETE_HOLD, {"key": key})
        record_limit_change(session, key)
        before = {"held_until": holds[0].until.isoformat()}
        audit.add_entry("lift_hold", audit_target_for_limit_key(key), before, {"held_until": None})
    return True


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
        session.executor.execute(_UPDATE_QUEUE_WINDOW, {"queue": queue, "window": normalized})
        audit.add_entry("set_window", ("queue", queue), {"window": before}, {"window": normalized})
