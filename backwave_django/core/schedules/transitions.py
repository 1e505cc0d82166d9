"""Changes to the row of a schedule.

A store locks the row, calls one of these functions, and writes the result.

A schedule's ``cursor`` is the time up to which its runs have been handled. Its ``owner`` is the
project whose code has declared or saved it. It is *retired* once that code no longer declares it.
Its ``job_owner`` is something else: the customer or other owner that each of its jobs gets.
"""

import json
import re
from collections.abc import Container, Mapping, Sequence
from datetime import datetime
from hashlib import sha256

from msgspec.structs import replace

from backwave_django.core.actions import ActionResult, ScheduleActionResult
from backwave_django.core.schedules.rules import first_run_time
from backwave_django.core.schedules.schedule import (
    NO_RUN_LEFT,
    ScheduleDecision,
    ScheduledRunStatus,
    ScheduleRow,
    ScheduleSpec,
    ScheduleSyncResult,
    ScheduleSyncStatus,
    SkipReason,
    UnfinishedJob,
    has_run_left,
    initial_cursor,
)


def apply_decision(
    row: ScheduleRow | None,
    decision: ScheduleDecision,
    *,
    unfinished: Sequence[UnfinishedJob],
    taken: bool,
    closed_owners: Container[str | None] = (),
) -> tuple[ScheduleRow | None, ScheduledRunStatus]:
    """Apply a pump's ``decision`` to a schedule, and return the new row and the result.

    The row is ``None`` if it is unchanged. ``unfinished`` are the schedule's unfinished jobs.
    ``taken`` is true if the scheduled time already has a job. The runs are skipped if
    ``closed_owners`` has the schedule's ``job_owner``.
    """
    if (
        row is None
        or not row.is_active
        or _optimistic_lock_values(row) != _optimistic_lock_values(decision.expected_row)
    ):
        return None, ScheduledRunStatus.STALE
    updated = replace(
        row, cursor=decision.cursor, next_at=decision.next_at, problem=decision.problem
    )
    if row.spec.is_walk:
        return updated, _decide_walk(row, decision, is_taken=taken, is_walking=bool(unfinished))
    updated = replace(updated, skipped=row.skipped + decision.skipped)
    if row.spec.job_owner in closed_owners and not row.spec.even_if_closed:
        return _skip_runs_of_closed_owner(updated, decision), ScheduledRunStatus.CLOSED
    if decision.skipped_at is not None:
        updated = _with_last_skip(updated, decision.skipped_at, SkipReason.MISSED)
        if decision.scheduled_time is None:
            updated = replace(updated, missed_at=decision.skipped_at)
    if decision.scheduled_time is None or taken:
        return updated, ScheduledRunStatus.NO_RUN
    if row.spec.no_overlap and unfinished and not _may_wait_for(unfinished):
        updated = replace(updated, skipped=updated.skipped + 1)
        updated = _with_last_skip(updated, decision.scheduled_time, SkipReason.OVERLAP)
        return updated, ScheduledRunStatus.OVERLAPPED
    return replace(updated, missed_at=None), ScheduledRunStatus.ENQUEUED


def _decide_walk(
    row: ScheduleRow, decision: ScheduleDecision, *, is_taken: bool, is_walking: bool
) -> ScheduledRunStatus:
    """Return whether a walk is enqueued. Skipping one loses nothing, as the next makes up."""
    if decision.scheduled_time is None or is_taken or (row.spec.polls and is_walking):
        return ScheduledRunStatus.NO_RUN
    return ScheduledRunStatus.ENQUEUED


def _may_wait_for(unfinished: Sequence[UnfinishedJob]) -> bool:
    """Return whether a run with ``no_overlap`` waits for these jobs, instead of being skipped.

    It waits only for a single job that is catching up on a missed run, because that should not cost
    the current run. The waiting job is no catch-up itself, so later runs are skipped as usual, and
    a slow schedule returns to its regular times.
    """
    return len(unfinished) == 1 and unfinished[0].is_catch_up


def _skip_runs_of_closed_owner(row: ScheduleRow, decision: ScheduleDecision) -> ScheduleRow:
    """Return ``row`` after a decision whose runs nobody wants, so that none counts as missed."""
    row = replace(row, missed_at=None)
    if decision.scheduled_time is not None:
        row = replace(row, skipped=row.skipped + 1)
    if skipped_at := decision.scheduled_time or decision.skipped_at:
        return _with_last_skip(row, skipped_at, SkipReason.OWNER_CLOSED)
    return row


def apply_declaration(
    row: ScheduleRow | None, spec: ScheduleSpec, *, owner: str, now: datetime
) -> tuple[ScheduleRow | None, ScheduleSyncResult]:
    """Apply a declaration from code to a schedule, and return the new row and the result.

    The row is ``None`` if it is unchanged.
    """
    if row is None:
        created = ScheduleRow(spec=spec, owner=owner, created_at=now)
        detail = "" if has_run_left(spec.rule, now=now) else NO_RUN_LEFT
        return plan_first_run(created, now=now), ScheduleSyncResult(
            spec.name, ScheduleSyncStatus.CREATED, detail
        )
    if row.owner != owner:
        return None, ScheduleSyncResult(spec.name, ScheduleSyncStatus.REFUSED, describe_owner(row))
    changed_fields = find_changed_fields(row, spec)
    if not changed_fields:
        return None, ScheduleSyncResult(spec.name, ScheduleSyncStatus.UNCHANGED)
    if row.retired_at is None:
        updated = _apply_new_spec(row, spec, now=now)
        # A walk makes up for the runs since the last one. Without this, it would repeat the last
        # run of a schedule that had no walks, or that had one only at each of its times.
        if (spec.is_walk and not row.spec.is_walk) or (spec.polls and not row.spec.polls):
            updated = replace(updated, resumed_at=updated.cursor)
    else:
        updated = _restart(replace(row, spec=spec, retired_at=None, missed_at=None), now=now)
    return updated, ScheduleSyncResult(
        spec.name, ScheduleSyncStatus.UPDATED, ", ".join(changed_fields)
    )


def apply_runtime_save(
    row: ScheduleRow | None,
    spec: ScheduleSpec,
    *,
    owner: str,
    is_job_owner_inherited: bool = False,
    now: datetime,
) -> tuple[ScheduleRow | None, ScheduleActionResult]:
    """Apply a save at run time to a schedule, and return the new row and the result.

    The row is ``None`` if it is unchanged. The result has a ``detail`` if a new schedule will never
    run. ``is_job_owner_inherited`` means that the caller has not named ``spec.job_owner``, but got
    it from its context. Such a save must not give an existing schedule to another job owner.
    """
    result = ownership_check_result(row, spec.name, owner=owner)
    if result.result is ActionResult.REFUSED:
        return None, result
    if row is not None and is_job_owner_inherited and spec.job_owner != row.spec.job_owner:
        return None, replace(result, result=ActionResult.CONFLICT)
    # A save without a job owner keeps the stored one, and its ``even_if_closed``.
    if row is not None and spec.job_owner is None:
        is_marked = spec.even_if_closed or row.spec.even_if_closed
        spec = replace(spec, job_owner=row.spec.job_owner, even_if_closed=is_marked)
    updated, sync_result = apply_declaration(row, spec, owner=owner, now=now)
    detail = sync_result.detail if row is None else ""
    if updated is not None:
        updated = replace(updated, shape=_compute_shape(spec))
    return updated, replace(result, result=ActionResult.DONE, detail=detail)


def ownership_check_result(
    row: ScheduleRow | None, name: str, *, owner: str
) -> ScheduleActionResult:
    """Check that the schedule exists and belongs to ``owner``.

    The result is ``done`` only if both are true.
    """
    if row is None:
        return ScheduleActionResult(name=name, result=ActionResult.GONE)
    if row.owner != owner:
        return ScheduleActionResult(
            name=name, result=ActionResult.REFUSED, detail=describe_owner(row)
        )
    return ScheduleActionResult(name=name, result=ActionResult.DONE)


def describe_owner(row: ScheduleRow) -> str:
    """Return a phrase that says who owns a schedule."""
    return "an operator created it" if row.owner is None else f"it belongs to {row.owner!r}"


def find_renamed_schedules(
    rows: Mapping[str, ScheduleRow],
    changed: Mapping[str, ScheduleRow],
    aliases: Mapping[str, Sequence[str]] | None,
) -> dict[str, str]:
    """Map the old name of each schedule that ``sync_declared_schedules`` renames to its new one.

    ``rows`` and ``changed`` are that function's input and output. A schedule counts as renamed if
    its name was missing or retired before, and one of its earlier names has just been retired.
    """
    return {
        old: name
        for name in changed
        if name not in rows or rows[name].retired_at is not None
        for old in (aliases or {}).get(name, ())
        if old in changed and changed[old].retired_at is not None
    }


def sync_declared_schedules(
    rows: Mapping[str, ScheduleRow],
    specs: Sequence[ScheduleSpec],
    *,
    owner: str,
    only_missing: bool,
    now: datetime,
    aliases: Mapping[str, Sequence[str]] | None = None,
) -> tuple[dict[str, ScheduleRow], list[ScheduleSyncResult]]:
    """Compare an owner's schedules with ``specs``. Return the rows to write, and the results.

    ``rows`` has the stored schedules that ``specs`` name or ``owner`` owns. With ``only_missing``,
    these stay unchanged, and a row that differs is ``DRIFTED``. A schedule without a row, or whose
    row a rollback has retired, takes over the row of an earlier name in ``aliases``. So a renamed
    schedule stays paused, and no run is lost or repeated.
    """
    changed: dict[str, ScheduleRow] = {}
    results: list[ScheduleSyncResult] = []
    declared_names = {spec.name for spec in specs}
    undeclared = {
        name: row
        for name, row in rows.items()
        if row.owner == owner and row.retired_at is None and name not in declared_names
    }
    for spec in specs:
        aliased_rows = (
            undeclared[name] for name in (aliases or {}).get(spec.name, ()) if name in undeclared
        )
        stored = rows.get(spec.name)
        # Without a usable row under its own name, the schedule looks for one under an old name.
        if stored is None or (stored.owner == owner and stored.retired_at is not None):
            stored = next(aliased_rows, stored)
        updated, result = apply_declaration(stored, spec, owner=owner, now=now)
        if only_missing and result.result is ScheduleSyncStatus.UPDATED:
            updated = None
            result = replace(result, result=ScheduleSyncStatus.DRIFTED)
        results.append(result)
        if updated is not None:
            changed[spec.name] = updated
    if not only_missing:
        for name, row in sorted(undeclared.items()):
            changed[name] = replace(row, retired_at=now)
            results.append(ScheduleSyncResult(name, ScheduleSyncStatus.RETIRED))
    return changed, results


def find_changed_fields(row: ScheduleRow, spec: ScheduleSpec) -> list[str]:
    """Return the names of the fields in which a row and its declaration differ."""
    changed_fields = [
        name
        for name in ScheduleSpec.__struct_fields__
        if _comparable_field_value(row.spec, name) != _comparable_field_value(spec, name)
    ]
    return [*changed_fields, "retired"] if row.retired_at is not None else changed_fields


def apply_edit(
    row: ScheduleRow | None, spec: ScheduleSpec, *, now: datetime
) -> tuple[ScheduleRow | None, ActionResult, str]:
    """Apply an operator's edit to a schedule.

    Return the new row, the result and the reason for a refusal. The row is ``None`` if the edit
    is refused.
    """
    if row is None:
        created = ScheduleRow(spec=spec, created_at=now)
        return plan_first_run(created, now=now), ActionResult.DONE, ""
    if row.owner is not None:
        return None, ActionResult.REFUSED, "the schedule is declared in code: change it there"
    return _apply_new_spec(row, spec, now=now), ActionResult.DONE, ""


def acknowledge_missed_run(row: ScheduleRow) -> tuple[ScheduleRow | None, ActionResult, str]:
    """Clear a schedule's alert about a missed run.

    Return the new row, the result and the reason for a refusal. The row is ``None`` if the
    schedule has no such alert.
    """
    if row.missed_at is None:
        return None, ActionResult.REFUSED, "the schedule has no skipped run to acknowledge"
    return replace(row, missed_at=None), ActionResult.DONE, ""


def pause(row: ScheduleRow) -> tuple[ScheduleRow | None, ActionResult, str]:
    """Pause a schedule.

    Return the new row, the result and the reason for a refusal. The row is ``None`` if the
    action is refused.
    """
    if row.retired_at is not None:
        return None, ActionResult.REFUSED, "the schedule is retired"
    if not row.enabled:
        return None, ActionResult.REFUSED, "the schedule is already paused"
    return replace(row, enabled=False), ActionResult.DONE, ""


def resume(row: ScheduleRow, *, now: datetime) -> tuple[ScheduleRow | None, ActionResult, str]:
    """Resume a paused schedule from ``now``.

    Return the new row, the result and the reason for a refusal. The row is ``None`` if the
    action is refused.
    """
    if row.retired_at is not None:
        return None, ActionResult.REFUSED, "the schedule is retired"
    if row.enabled:
        return None, ActionResult.REFUSED, "the schedule is not paused"
    return _restart(replace(row, enabled=True), now=now), ActionResult.DONE, ""


def _restart(row: ScheduleRow, *, now: datetime) -> ScheduleRow:
    """Return a schedule that continues from ``now``, after a pause or its retirement."""
    return replan_from_now(replace(row, resumed_at=now if row.spec.is_walk else None), now=now)


def trigger_check_result(row: ScheduleRow, *, overlaps: bool) -> tuple[ActionResult, str]:
    """Return whether an operator may trigger the schedule now, and if not, the reason."""
    if row.retired_at is not None:
        return ActionResult.REFUSED, "the schedule is retired"
    try:
        row.spec.check()
    except ValueError as error:
        return ActionResult.REFUSED, str(error)
    if row.spec.no_overlap and overlaps:
        return ActionResult.CONFLICT, "an earlier job of the schedule has not finished"
    return ActionResult.DONE, ""


def delete_check_result(row: ScheduleRow) -> tuple[ActionResult, str]:
    """Return whether a schedule may be deleted, and the reason if not.

    A schedule cannot be deleted while code still declares it.
    """
    # Only a schedule that code saved at run time has a ``shape``. Such a one may be deleted.
    if row.owner is not None and row.retired_at is None and not row.shape:
        return ActionResult.REFUSED, "the schedule is declared in code: remove it there"
    return ActionResult.DONE, ""


def plan_first_run(row: ScheduleRow, *, now: datetime) -> ScheduleRow:
    """``replan_from_now`` for a new schedule, whose start may have only just passed."""
    return replan_from_now(row, now=initial_cursor(row.spec.rule, now=now))


def replan_from_now(row: ScheduleRow, *, now: datetime) -> ScheduleRow:
    """Return the row with its next run planned from ``now``.

    Earlier runs do not count as missed. If the rule is invalid, this sets ``problem``.
    """
    try:
        next_at = first_run_time(row.spec.rule, created_at=row.created_at, now=now)
    except (ValueError, OverflowError) as error:
        return replace(row, cursor=now, next_at=None, problem=str(error))
    return replace(row, cursor=now, next_at=next_at, problem="")


def to_audit_values(row: ScheduleRow | None) -> Mapping[str, object]:
    """Return a schedule's values as the audit log records them.

    The result is empty if ``row`` is ``None``.
    """
    if row is None:
        return {}
    spec = row.spec
    dates = {"start_at": spec.rule.start_at, "end_at": spec.rule.end_at}
    return {
        "cron": spec.rule.cron,
        "every_seconds": spec.rule.every_seconds,
        "timezone": spec.rule.timezone,
        **{name: value.isoformat() for name, value in dates.items() if value is not None},
        "wire_name": spec.wire_name,
        "queue": spec.queue,
        "priority": spec.priority,
        "catch_up": str(spec.catch_up),
        "no_overlap": spec.no_overlap,
        "enabled": row.enabled,
    }


def _apply_new_spec(row: ScheduleRow, spec: ScheduleSpec, *, now: datetime) -> ScheduleRow:
    """Return the schedule's row with the new ``spec``.

    There are three cases:

    - The rule is the same, or has new dates that leave the next run where it is. The plan stays.
    - The rule has changed. The schedule restarts from ``now``, and skips a run that is due.
    - The rule has changed, and its ``start_at`` passed moments ago, as with ``timezone.now()``. If
      that start is new or has not had its run, the schedule restarts from just before it. So it
      still runs for that time, and nothing counts as skipped.
    """
    updated = replace(row, spec=spec)
    has_new_start = row.spec.rule.start_at != spec.rule.start_at
    awaits_start = row.next_at == row.spec.rule.start_at
    # ``initial_cursor`` returns a time before ``now`` only in the third case.
    cursor = initial_cursor(spec.rule, now=now) if has_new_start or awaits_start else now
    if row.spec.rule == spec.rule or _new_dates_keep_next_run(row, spec, cursor=cursor):
        return updated
    runs_at_start = cursor < now
    loses_due_run = row.enabled and not runs_at_start and not row.spec.polls
    if loses_due_run and row.next_at is not None and row.next_at <= now:
        updated = replace(updated, skipped=row.skipped + 1, missed_at=row.next_at)
        updated = _with_last_skip(updated, row.next_at, SkipReason.CHANGED)
    return replan_from_now(updated, now=cursor)


def _new_dates_keep_next_run(row: ScheduleRow, spec: ScheduleSpec, *, cursor: datetime) -> bool:
    """Return whether only ``start_at`` or ``end_at`` differ, and the next run stays the same.

    This plans from the stored cursor at the latest, so that it also finds a run that is due.
    """
    if row.cursor is None or row.spec.rule.without_dates() != spec.rule.without_dates():
        return False
    replanned = replan_from_now(replace(row, spec=spec), now=min(row.cursor, cursor))
    return row.next_at is not None and row.next_at == replanned.next_at


def _compute_shape(spec: ScheduleSpec) -> str:
    """Return a schedule's *shape*: a hash of its call that ignores the arguments' values.

    Code may save very many schedules at run time. To check them, it is enough to read one of each
    shape. The hash is cut to the 16 characters of its column.
    """
    call = json.loads(spec.payload)
    arguments = len(call.get("args", ())), sorted(call.get("kwargs", ()))
    # These are the classes of the typed values, such as dataclasses and enums, in the payload.
    classes = sorted(set(re.findall(r'"class":"[^"]*","(?:types|member)":"[^"]*"', spec.payload)))
    parts = json.dumps([spec.wire_name, spec.payload_version, spec.queue, arguments, *classes])
    return sha256(parts.encode()).hexdigest()[:16]


def _optimistic_lock_values(row: ScheduleRow) -> object:
    """Return the values that must not change between a pump's read and its write."""
    return row.cursor, row.next_at, row.spec.rule


def _with_last_skip(row: ScheduleRow, skipped_at: datetime, reason: SkipReason) -> ScheduleRow:
    return replace(row, last_skipped_at=skipped_at, last_skip_reason=reason.value)


def _comparable_field_value(spec: ScheduleSpec, name: str) -> object:
    """Return a field's value. Tags are parsed, so that the spelling of their JSON is ignored."""
    value: object = getattr(spec, name)
    if name != "tags":
        return value
    try:
        tags: object = json.loads(spec.tags)
    except ValueError:
        return spec.tags
    return tags
