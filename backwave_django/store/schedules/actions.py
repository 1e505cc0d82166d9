"""Declarations of schedules in code, and operator actions on schedules."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from functools import partial

from backwave_django.core.actions import ActionResult, Actor, ScheduleAnswer
from backwave_django.core.schedules import transitions
from backwave_django.core.schedules.schedule import DeclareRow, ScheduleRow, ScheduleSpec
from backwave_django.store.operators.audit import Audit
from backwave_django.store.schedules.rows import (
    insert_schedule,
    lock_schedules,
    remove_schedule,
    update_schedules,
)
from backwave_django.store.schedules.runs import add_jobs, overlapping_schedules
from backwave_django.store.sql.session import Session

_GONE = (ActionResult.GONE, "")


def declare_schedules(
    session: Session,
    specs: Sequence[ScheduleSpec],
    *,
    owner: str,
    only_missing: bool,
    now: datetime,
    aliases: Mapping[str, Sequence[str]] | None = None,
) -> tuple[DeclareRow, ...]:
    """Bring schedules in line with their declarations; see ``Store.declare_schedules``."""
    with session.executor.transaction():
        rows = lock_schedules(session, [spec.name for spec in specs], owner=owner)
        changed, answers = transitions.declare(
            rows, specs, owner=owner, only_missing=only_missing, now=now, aliases=aliases
        )
        update_schedules(session, [row for name, row in sorted(changed.items()) if name in rows])
        for name, row in sorted(changed.items()):
            if name not in rows:
                # Pumps that start together make the same rows: the first of them wins.
                insert_schedule(session, row)
    return tuple(answers)


def save_schedule(
    session: Session, spec: ScheduleSpec, *, actor: Actor, now: datetime
) -> ScheduleAnswer:
    """Create or change a schedule; see ``Store.save_schedule``."""
    with session.executor.transaction():
        row = _lock_one(session, spec.name)
        moved, result, detail = transitions.apply_edit(row, spec, now=now)
        if moved is not None and row is not None:
            update_schedules(session, [moved])
        elif moved is not None and not insert_schedule(session, moved):
            moved, result, detail = None, ActionResult.CONFLICT, "the name was just taken"
        action = "create" if row is None else "change"
        return _audit(
            Audit(session, actor, now),
            action,
            spec.name,
            (result, detail),
            before=transitions.view(row),
            after=transitions.view(moved or row),
        )


def delete_schedule(session: Session, name: str, *, actor: Actor, now: datetime) -> ScheduleAnswer:
    """Delete a schedule; see ``Store.delete_schedule``."""
    audit = Audit(session, actor, now)
    with session.executor.transaction():
        row = _lock_one(session, name)
        if row is None:
            return _audit(audit, "delete", name, _GONE)
        result, detail = transitions.deletable(row)
        before = after = transitions.view(row)
        if result is ActionResult.DONE:
            remove_schedule(session, name)
            after = {}
        return _audit(audit, "delete", name, (result, detail), before=before, after=after)


def trigger_schedule(session: Session, name: str, *, actor: Actor, now: datetime) -> ScheduleAnswer:
    """Enqueue one job of a schedule now; see ``Store.trigger_schedule``."""
    audit = Audit(session, actor, now)
    with session.executor.transaction():
        row = _lock_one(session, name)
        if row is None:
            return _audit(audit, "trigger", name, _GONE)
        overlaps = bool(overlapping_schedules(session, [name]))
        outcome = transitions.triggerable(row, overlaps=overlaps)
        if outcome[0] is not ActionResult.DONE:
            return _audit(audit, "trigger", name, outcome)
        job = row.job(session.new_id(), tick=None, now=now)
        add_jobs(session, [job])
        _audit(audit, "trigger", name, outcome, after={"job": str(job.id)})
        return ScheduleAnswer(name=name, result=outcome[0], job_id=job.id)


def pause_schedule(session: Session, name: str, *, actor: Actor, now: datetime) -> ScheduleAnswer:
    """Stop a schedule from enqueueing jobs; see ``Store.pause_schedule``."""
    return _switch(Audit(session, actor, now), "pause", name, transitions.pause)


def resume_schedule(session: Session, name: str, *, actor: Actor, now: datetime) -> ScheduleAnswer:
    """Let a schedule enqueue jobs again; see ``Store.resume_schedule``."""
    resumed = partial(transitions.resume, now=now)
    return _switch(Audit(session, actor, now), "resume", name, resumed)


def _switch(
    audit: Audit,
    action: str,
    name: str,
    change: Callable[[ScheduleRow], tuple[ScheduleRow | None, ActionResult, str]],
) -> ScheduleAnswer:
    session = audit.session
    with session.executor.transaction():
        row = _lock_one(session, name)
        if row is None:
            return _audit(audit, action, name, _GONE)
        moved, result, detail = change(row)
        if moved is not None:
            update_schedules(session, [moved])
        before, after = {"enabled": row.enabled}, {"enabled": (moved or row).enabled}
        return _audit(audit, action, name, (result, detail), before=before, after=after)


def _lock_one(session: Session, name: str) -> ScheduleRow | None:
    return lock_schedules(session, [name]).get(name)


def _audit(
    audit: Audit,
    action: str,
    name: str,
    outcome: tuple[ActionResult, str],
    *,
    before: Mapping[str, object] | None = None,
    after: Mapping[str, object] | None = None,
) -> ScheduleAnswer:
    """Write the audit row, and return the answer."""
    result, detail = outcome
    audit.note(action, ("schedule", name), before or {}, after or {}, result)
    audit.write()
    return ScheduleAnswer(name=name, result=result, detail=detail)
