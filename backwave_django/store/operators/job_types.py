"""Operator actions on job types: pause and resume."""

from datetime import datetime
from typing import Final

from backwave_django.core.actions import ActionResult, Actor
from backwave_django.store.claim.parking import JobTypePauseRow, lock_pause, restore_parked_jobs
from backwave_django.store.operators.audit import audited_transaction
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

# The row begins as a pause that ended long ago, so that there is always one to lock.
_ENSURE_PAUSE_ROW: Final = Statement(
    """
INSERT INTO {type_pause} (name, paused_at, paused_until, paused_by, pause_reason, is_finished)
VALUES (%(name)s, %(never)s, %(never)s, '', '', {true}) {or_nothing:name}
"""
)
_DISTANT_PAST: Final = datetime.fromisoformat("2000-01-01T00:00Z")
_START_PAUSE: Final = Statement(
    """
UPDATE {type_pause} SET paused_at = %(now)s, paused_until = %(until)s, paused_by = %(who)s,
  pause_reason = %(reason)s, is_finished = {false} WHERE name = %(name)s
"""
)
_END_PAUSE: Final = Statement(
    "UPDATE {type_pause} SET paused_until = %(now)s WHERE name = %(name)s"
)


def pause_job_type(
    session: Session, name: str, *, until: datetime | None, actor: Actor, now: datetime
) -> bool:
    """Keep claims that begin after this commits from leasing jobs of the type ``name``. Audited.

    A pause with an end is refused if the type is already paused for longer. Returns whether the
    pause was set.
    """
    target = ("job_type", name)
    with audited_transaction(session, actor, now) as audit:
        pause = _ensure_and_lock_pause(session, name)
        before = _pause_to_audit_values(pause, now=now)
        # The existing pause would still be in force when the new one ends.
        if until is not None and pause.is_active(now=until):
            audit.add_entry("pause", target, before, before, ActionResult.REFUSED)
            return False
        row = {"name": name, "until": until, "who": actor.name, "reason": actor.reason, "now": now}
        session.executor.execute(_START_PAUSE, row)
        audit.add_entry(
            "pause", target, before, _pause_to_audit_values(JobTypePauseRow(name, until), now=now)
        )
    return True


def resume_job_type(session: Session, name: str, *, actor: Actor, now: datetime) -> bool:
    """End the pause of the type ``name``, and return whether it was paused.

    Audited.
    """
    target = ("job_type", name)
    with audited_transaction(session, actor, now) as audit:
        pause = _ensure_and_lock_pause(session, name)
        before = _pause_to_audit_values(pause, now=now)
        if not pause.is_active(now=now):
            audit.add_entry("resume", target, before, before, ActionResult.REFUSED)
            return False
        session.executor.execute(_END_PAUSE, {"name": name, "now": now})
        # Restore one batch of parked jobs here, because an autoscaler starts no pump unless some
        # jobs are due. Pumps restore the rest.
        restore_parked_jobs(session, name, now=now)
        audit.add_entry(
            "resume", target, before, _pause_to_audit_values(JobTypePauseRow(name, now), now=now)
        )
    return True


def _ensure_and_lock_pause(session: Session, name: str) -> JobTypePauseRow:
    session.executor.execute(_ENSURE_PAUSE_ROW, {"name": name, "never": _DISTANT_PAST})
    return lock_pause(session, name)


def _pause_to_audit_values(pause: JobTypePauseRow, *, now: datetime) -> dict[str, object]:
    is_paused = pause.is_active(now=now)
    until = pause.paused_until if is_paused else None
    return {"paused": is_paused, "until": until and until.isoformat()}
