"""Operator actions on queues and pumps: pause, resume, drain."""

from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.actions import ActionResult, Actor
from backwave_django.core.durations import clamp_seconds_to_duration
from backwave_django.core.lifecycle.leases import is_pump_running
from backwave_django.store.operators.audit import audited_transaction
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

ENSURE_QUEUE_ROW: Final = Statement(
    "INSERT INTO {queue} (name, paused) VALUES (%(queue)s, {false}) {or_nothing:name}"
)


class _QueuePauseRow(NamedTuple):
    paused: bool
    paused_until: datetime | None

    def to_audit_values(self) -> dict[str, object]:
        return {"paused": self.paused, "until": self.paused_until and self.paused_until.isoformat()}


_LOCK_QUEUE: Final = Statement(
    "SELECT q.paused, q.paused_until FROM {queue} q WHERE q.name = %(queue)s {lock:q}",
    _QueuePauseRow,
)
_PAUSE_QUEUE: Final = Statement(
    """
UPDATE {queue} SET paused = {true}, paused_at = %(now)s, paused_until = %(until)s,
  paused_by = %(who)s, pause_reason = %(reason)s WHERE name = %(queue)s
"""
)
_RESUME_QUEUE: Final = Statement(
    """
UPDATE {queue} SET paused = {false}, paused_at = NULL, paused_until = NULL, paused_by = NULL,
  pause_reason = NULL WHERE name = %(queue)s
"""
)


class _PumpRow(NamedTuple):
    drain_requested: bool
    seen_at: datetime
    lease_seconds: float
    stopped_at: datetime | None


_LOCK_PUMP: Final = Statement(
    """
SELECT p.drain_requested, p.seen_at, p.lease_seconds, p.stopped_at FROM {pump} p
WHERE p.id = %(pump)s {lock:p}
""",
    _PumpRow,
)
_SET_DRAIN_REQUESTED: Final = Statement(
    "UPDATE {pump} SET drain_requested = {true} WHERE id = %(pump)s"
)


def pause(
    session: Session, queue: str, *, until: datetime | None, actor: Actor, now: datetime
) -> None:
    """Stop claims from ``queue``; see ``Store.pause``."""
    with audited_transaction(session, actor, now) as audit:
        before = _lock_queue(session, queue)
        end = before.paused_until
        # A pause with an end must not shorten a pause that lasts longer, or has no end.
        if before.paused and until is not None and (end is None or end > until):
            audit.add_entry(
                "pause",
                ("queue", queue),
                before.to_audit_values(),
                before.to_audit_values(),
                ActionResult.REFUSED,
            )
        else:
            row = {"queue": queue, "until": until, "who": actor.name, "reason": actor.reason}
            session.executor.execute(_PAUSE_QUEUE, row | {"now": now})
            audit.add_entry(
                "pause",
                ("queue", queue),
                before.to_audit_values(),
                _lock_queue(session, queue).to_audit_values(),
            )


def resume(session: Session, queue: str, *, actor: Actor, now: datetime) -> None:
    """Let ``queue`` be claimed again; see ``Store.resume``."""
    with audited_transaction(session, actor, now) as audit:
        before = _lock_queue(session, queue)
        session.executor.execute(_RESUME_QUEUE, {"queue": queue})
        audit.add_entry(
            "resume",
            ("queue", queue),
            before.to_audit_values(),
            _lock_queue(session, queue).to_audit_values(),
        )


def _lock_queue(session: Session, queue: str) -> _QueuePauseRow:
    """Return whether the queue is paused.

    This creates its row if needed, and locks it.
    """
    session.executor.execute(ENSURE_QUEUE_ROW, {"queue": queue})
    return session.executor.fetch(_LOCK_QUEUE, {"queue": queue})[0]


def request_drain(session: Session, pump_id: UUID, *, actor: Actor, now: datetime) -> bool:
    """Ask a pump to shut down gracefully. Return false if it is not running."""
    with audited_transaction(session, actor, now) as audit:
        running = [
            pump
            for pump in session.executor.fetch(_LOCK_PUMP, {"pump": pump_id})
            if is_pump_running(
                seen_at=pump.seen_at,
                lease_duration=clamp_seconds_to_duration(pump.lease_seconds),
                stopped_at=pump.stopped_at,
                now=now,
            )
        ]
        target = ("pump", str(pump_id))
        for pump in running:
            session.executor.execute(_SET_DRAIN_REQUESTED, {"pump": pump_id})
            before = {"drain_requested": pump.drain_requested}
            audit.add_entry("drain", target, before, {"drain_requested": True})
        if not running:
            audit.add_entry("drain", target, {}, {}, ActionResult.GONE)
    return bool(running)
