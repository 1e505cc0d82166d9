"""Changes to schedules: from declarations in code, from code at run time, and from operators.

Each function locks the rows, lets ``core.schedules.transitions`` decide, and writes the result.
Here, ``owner`` says whose code has stored a schedule. The owner of its jobs is ``job_owner``.
"""

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from functools import partial

from backwave_django.core.actions import ActionResult, Actor, ScheduleActionResult
from backwave_django.core.schedules import transitions
from backwave_django.core.schedules.schedule import ScheduleRow, ScheduleSpec, ScheduleSyncResult
from backwave_django.jobs.schedule_options import recompute_schedule_job_options
from backwave_django.logs import SafeLogger
from backwave_django.store.operators.audit import AuditLogBuffer, audited_transaction
from backwave_django.store.schedules.rows import (
    insert_schedule,
    lock_or_insert_schedule,
    lock_schedules,
    remove_schedule,
    update_schedules,
)
from backwave_django.store.schedules.runs import (
    insert_and_announce_jobs,
    read_unfinished_jobs,
    rename_unfinished_jobs,
)
from backwave_django.store.sql.session import Session
lazy from backwave_django.store.ledger import delete_ledger

logger = SafeLogger("backwave.store")

_GONE_RESULT = (ActionResult.GONE, "")


def declare_schedules(
    session: Session,
    specs: Sequence[ScheduleSpec],
    *,
    owner: str,
    only_missing: bool,
    now: datetime,
    aliases: Mapping[str, Sequence[str]] | None = None,
) -> tuple[ScheduleSyncResult, ...]:
    """Bring schedules in line with their declarations; see ``Store.declare_schedules``."""
    with session.executor.transaction():
        rows = lock_schedules(session, [spec.name for spec in specs], owner=owner)
        changed, results = transitions.sync_declared_schedules(
            rows, specs, owner=owner, only_missing=only_missing, now=now, aliases=aliases
        )
        _save_changes_and_log_skips(
            session, [(rows[name], changed[name]) for name in sorted(changed.keys() & rows)]
        )
        for name, row in sorted(changed.items()):
            if name not in rows:
                # Pumps that start together make the same rows: the first of them wins.
                insert_schedule(session, row)
        for old, new in transitions.find_renamed_schedules(rows, changed, aliases).items():
            rename_unfinished_jobs(session, old=old, new=new)
    return tuple(results)


def save_runtime_schedule(
    session: Session,
    spec: ScheduleSpec,
    *,
    owner: str,
    is_job_owner_inherited: bool = False,
    now: datetime,
) -> ScheduleActionResult:
    """Store a schedule that code saves at run time; see ``Store.save_runtime_schedule``."""
    # A missing row cannot be locked. So first work out the row and the result for a new schedule,
    # and insert that row unless one exists. Then apply the save to whichever row is locked.
    new, creation = transitions.apply_runtime_save(None, spec, owner=owner, now=now)
    assert new is not None
    with session.executor.transaction():
        row = lock_or_insert_schedule(session, new)
        updated, result = transitions.apply_runtime_save(
            row, spec, owner=owner, is_job_owner_inherited=is_job_owner_inherited, now=now
        )
        if updated is not None:
            _save_changes_and_log_skips(session, [(row, updated)])
    # If the row was inserted just now, it already matches ``spec``, and so needed no update.
    is_new = updated is None and result.result is ActionResult.DONE and row.created_at == now
    return creation if is_new else result


def delete_runtime_schedule(session: Session, name: str, *, owner: str) -> ScheduleActionResult:
    """Delete a schedule that code has saved; see ``Store.delete_runtime_schedule``."""
    with session.executor.transaction():
        result = transitions.ownership_check_result(
            _lock_schedule(session, name), name, owner=owner
        )
        if result.result is ActionResult.DONE:
            remove_schedule(session, name)
    return result


def save_schedule(
    session: Session, spec: ScheduleSpec, *, actor: Actor, now: datetime
) -> ScheduleActionResult:
    """Create or change a schedule; see ``Store.save_schedule``."""
    with audited_transaction(session, actor, now) as audit:
        row = _lock_schedule(session, spec.name)
        updated, result, detail = transitions.apply_edit(row, spec, now=now)
        if updated is not None and row is not None:
            _save_changes_and_log_skips(session, [(row, updated)])
        elif updated is not None and not insert_schedule(session, updated):
            updated = None
            result = ActionResult.CONFLICT
            detail = "the name was just taken"
        action = "create" if row is None else "change"
        before = transitions.to_audit_values(row)
        after = transitions.to_audit_values(updated or row)
        return _audit_and_build_result(
            audit, action, spec.name, (result, detail), before=before, after=after
        )


def delete_schedule(
    session: Session, name: str, *, actor: Actor, now: datetime
) -> ScheduleActionResult:
    """Delete a schedule; see ``Store.delete_schedule``."""
    with audited_transaction(session, actor, now) as audit:
        row = _lock_schedule(session, name)
        if row is None:
            return _audit_and_build_result(audit, "delete", name, _GONE_RESULT)
        result, detail = transitions.delete_check_result(row)
        before = after = transitions.to_audit_values(row)
        if result is ActionResult.DONE:
            remove_schedule(session, name)
            if row.spec.is_walk:
                delete_ledger(session, name)
            after = {}
        return _audit_and_build_result(
            audit, "delete", name, (result, detail), before=before, after=after
        )


def trigger_schedule(
    session: Session, name: str, *, actor: Actor, now: datetime
) -> ScheduleActionResult:
    """Enqueue one job of a schedule now; see ``Store.trigger_schedule``."""
    with audited_transaction(session, actor, now) as audit:
        row = _lock_schedule(session, name)
        if row is None:
            return _audit_and_build_result(audit, "trigger", name, _GONE_RESULT)
        overlaps = bool(read_unfinished_jobs(session, [name]))
        outcome = transitions.trigger_check_result(row, overlaps=overlaps)
        result, _detail = outcome
        if result is not ActionResult.DONE:
            return _audit_and_build_result(audit, "trigger", name, outcome)
        job = recompute_schedule_job_options(row).job(
            session.new_id(), scheduled_time=None, now=now
        )
        insert_and_announce_jobs(session, [job])
        # The new job makes up for a missed run, so it clears the alert about that, if there is one.
        # A walk may not, so the alert about rows stays until somebody acknowledges it.
        updated, *_ = transitions.acknowledge_missed_run(row)
        if updated is not None and not row.spec.is_walk:
            update_schedules(session, [updated])
        _audit_and_build_result(audit, "trigger", name, outcome, after={"job": str(job.id)})
        return ScheduleActionResult(name=name, result=result, job_id=job.id)


def pause_schedule(
    session: Session, name: str, *, actor: Actor, now: datetime
) -> ScheduleActionResult:
    """Stop a schedule from enqueueing jobs; see ``Store.pause_schedule``."""
    return _apply_audited_transition(
        session, "pause", name, transitions.pause, actor=actor, now=now
    )


def resume_schedule(
    session: Session, name: str, *, actor: Actor, now: datetime
) -> ScheduleActionResult:
    """Let a schedule enqueue jobs again; see ``Store.resume_schedule``."""
    resumed = partial(transitions.resume, now=now)
    return _apply_audited_transition(session, "resume", name, resumed, actor=actor, now=now)


def acknowledge_schedule(
    session: Session, name: str, *, actor: Actor, now: datetime
) -> ScheduleActionResult:
    """Stop reporting a schedule's skipped run; see ``Store.acknowledge_schedule``."""
    return _apply_audited_transition(
        session, "acknowledge", name, transitions.acknowledge_missed_run, actor=actor, now=now
    )


def _apply_audited_transition(
    session: Session,
    action: str,
    name: str,
    transition: Callable[[ScheduleRow], tuple[ScheduleRow | None, ActionResult, str]],
    *,
    actor: Actor,
    now: datetime,
) -> ScheduleActionResult:
    with audited_transaction(session, actor, now) as audit:
        row = _lock_schedule(session, name)
        if row is None:
            return _audit_and_build_result(audit, action, name, _GONE_RESULT)
        updated, result, detail = transition(row)
        if updated is not None:
            update_schedules(session, [updated])
        before = {"enabled": row.enabled}
        after = {"enabled": (updated or row).enabled}
        return _audit_and_build_result(
            audit, action, name, (result, detail), before=before, after=after
        )


def _save_changes_and_log_skips(
    session: Session, changes: Sequence[tuple[ScheduleRow, ScheduleRow]]
) -> None:
    """Save changed schedules, and log the due runs that a new rule skips.

    Each change is a pair of the old and the new row.
    """
    update_schedules(session, [updated for _row, updated in changes])
    for row, updated in changes:
        # ``skipped`` also grows if a retired row takes over from an earlier name of its schedule.
        # No run is skipped then, because a retired row has none due.
        if row.retired_at is None and updated.skipped > row.skipped:
            message = "schedule %r skipped its run at %s, because its rule was changed"
            logger.warning(message, row.name, row.next_at)


def _lock_schedule(session: Session, name: str) -> ScheduleRow | None:
    return lock_schedules(session, [name]).get(name)


def _audit_and_build_result(
    audit: AuditLogBuffer,
    action: str,
    name: str,
    outcome: tuple[ActionResult, str],
    *,
    before: Mapping[str, object] | None = None,
    after: Mapping[str, object] | None = None,
) -> ScheduleActionResult:
    """Add an entry to the audit log, and return the result for the operator."""
    result, detail = outcome
    audit.add_entry(action, ("schedule", name), before or {}, after or {}, result)
    return ScheduleActionResult(name=name, result=result, detail=detail)
