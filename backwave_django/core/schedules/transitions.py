"""Changes to the row of a schedule. A store locks a row, calls these, and writes the result."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from datetime import datetime

from msgspec.structs import replace

from backwave_django.core.actions import ActionResult
from backwave_django.core.schedules.rules import first_plan
from backwave_django.core.schedules.schedule import (
    Decision,
    DeclareResult,
    DeclareRow,
    RunResult,
    ScheduleRow,
    ScheduleSpec,
    SkipReason,
)


def apply_decision(
    row: ScheduleRow | None, decision: Decision, *, overlaps: bool, taken: bool
) -> tuple[ScheduleRow | None, RunResult]:
    """Apply a decision to a locked row. Return the new row, or ``None`` to leave it alone.

    ``overlaps`` is true if a job of the schedule is unfinished. ``taken`` is true if the scheduled
    time already has a job.
    """
    if row is None or not row.is_active or not _as_seen(row, decision.seen):
        return None, RunResult.STALE
    moved = replace(
        row,
        cursor=decision.cursor,
        next_at=decision.next_at,
        problem=decision.problem,
        skipped=row.skipped + decision.skipped,
    )
    if decision.skipped_at is not None:
        moved = _note_skip(moved, decision.skipped_at, SkipReason.MISSED)
    if decision.tick is None or taken:
        return moved, RunResult.NOTED
    if row.spec.no_overlap and overlaps:
        moved = replace(moved, skipped=moved.skipped + 1)
        return _note_skip(moved, decision.tick, SkipReason.OVERLAP), RunResult.OVERLAPPED
    return moved, RunResult.MINTED


def apply_declaration(
    row: ScheduleRow | None, spec: ScheduleSpec, *, owner: str, now: datetime
) -> tuple[ScheduleRow | None, DeclareRow]:
    """Apply a declaration to a row. Return the new row, or ``None`` to leave it alone."""
    if row is None:
        made = ScheduleRow(spec=spec, owner=owner, created_at=now)
        return restart(made, now=now), DeclareRow(spec.name, DeclareResult.CREATED)
    if row.owner != owner:
        whose = "an operator created it" if row.owner is None else f"it belongs to {row.owner!r}"
        return None, DeclareRow(spec.name, DeclareResult.REFUSED, whose)
    differs = differences(row, spec)
    if not differs:
        return None, DeclareRow(spec.name, DeclareResult.UNCHANGED)
    moved = replace(row, spec=spec, retired_at=None)
    if row.spec.rule != spec.rule or row.retired_at is not None:
        moved = restart(moved, now=now)
    return moved, DeclareRow(spec.name, DeclareResult.UPDATED, ", ".join(differs))


def declare(
    rows: Mapping[str, ScheduleRow],
    specs: Sequence[ScheduleSpec],
    *,
    owner: str,
    only_missing: bool,
    now: datetime,
    aliases: Mapping[str, Sequence[str]] | None = None,
) -> tuple[dict[str, ScheduleRow], list[DeclareRow]]:
    """Compare an owner's schedules with ``specs``. Return the rows to write, and the answers.

    ``rows`` are those that the specs name and those of the owner. With ``only_missing``, rows that
    exist stay as they are, and one that differs is ``DRIFTED``. A schedule without a row takes over
    the row of an earlier name in ``aliases``. So a renamed schedule stays paused, and no run is
    lost or repeated.
    """
    changed: dict[str, ScheduleRow] = {}
    answers: list[DeclareRow] = []
    kept = {spec.name for spec in specs}
    dropped = {
        name: row
        for name, row in rows.items()
        if row.owner == owner and row.retired_at is None and name not in kept
    }
    for spec in specs:
        earlier = (dropped[name] for name in (aliases or {}).get(spec.name, ()) if name in dropped)
        stored = rows.get(spec.name) or next(earlier, None)
        moved, answer = apply_declaration(stored, spec, owner=owner, now=now)
        if only_missing and answer.result is DeclareResult.UPDATED:
            moved, answer = None, replace(answer, result=DeclareResult.DRIFTED)
        answers.append(answer)
        if moved is not None:
            changed[spec.name] = moved
    if not only_missing:
        for name, row in sorted(dropped.items()):
            changed[name] = replace(row, retired_at=now)
            answers.append(DeclareRow(name, DeclareResult.RETIRED))
    return changed, answers


def differences(row: ScheduleRow, spec: ScheduleSpec) -> list[str]:
    """Return the names of the fields in which a row and its declaration differ."""
    found = [
        name
        for name in ScheduleSpec.__struct_fields__
        if _comparable(row.spec, name) != _comparable(spec, name)
    ]
    return [*found, "retired"] if row.retired_at is not None else found


def apply_edit(
    row: ScheduleRow | None, spec: ScheduleSpec, *, now: datetime
) -> tuple[ScheduleRow | None, ActionResult, str]:
    """Create or change a schedule for an operator. Return the new row, or ``None``."""
    if row is None:
        made = ScheduleRow(spec=spec, created_at=now)
        return restart(made, now=now), ActionResult.DONE, ""
    if row.owner is not None:
        return None, ActionResult.REFUSED, "the schedule is declared in code: change it there"
    moved = replace(row, spec=spec)
    return (
        restart(moved, now=now) if row.spec.rule != spec.rule else moved,
        ActionResult.DONE,
        "",
    )


def pause(row: ScheduleRow) -> tuple[ScheduleRow | None, ActionResult, str]:
    """Stop a schedule from enqueueing jobs."""
    if row.retired_at is not None:
        return None, ActionResult.REFUSED, "the schedule is retired"
    if not row.enabled:
        return None, ActionResult.REFUSED, "the schedule is already paused"
    return replace(row, enabled=False), ActionResult.DONE, ""


def resume(row: ScheduleRow, *, now: datetime) -> tuple[ScheduleRow | None, ActionResult, str]:
    """Restart a paused schedule from now."""
    if row.retired_at is not None:
        return None, ActionResult.REFUSED, "the schedule is retired"
    if row.enabled:
        return None, ActionResult.REFUSED, "the schedule is not paused"
    return restart(replace(row, enabled=True), now=now), ActionResult.DONE, ""


def triggerable(row: ScheduleRow, *, overlaps: bool) -> tuple[ActionResult, str]:
    """Return whether a job may be made by hand."""
    if row.retired_at is not None:
        return ActionResult.REFUSED, "the schedule is retired"
    try:
        row.spec.check()
    except ValueError as error:
        return ActionResult.REFUSED, str(error)
    if row.spec.no_overlap and overlaps:
        return ActionResult.CONFLICT, "an earlier job of the schedule is still running"
    return ActionResult.DONE, ""


def deletable(row: ScheduleRow) -> tuple[ActionResult, str]:
    """Return whether a schedule may be deleted. Pumps would recreate one that code declares."""
    if row.owner is not None and row.retired_at is None:
        return ActionResult.REFUSED, "the schedule is declared in code: remove it there"
    return ActionResult.DONE, ""


def restart(row: ScheduleRow, *, now: datetime) -> ScheduleRow:
    """Restart from now, with no missed runs. An invalid rule is recorded as a problem."""
    try:
        next_at = first_plan(row.spec.rule, created_at=row.created_at, now=now)
    except (ValueError, OverflowError) as error:
        return replace(row, cursor=now, next_at=None, problem=str(error))
    return replace(row, cursor=now, next_at=next_at, problem="")


def view(row: ScheduleRow | None) -> Mapping[str, object]:
    """Return the audited values of a schedule that an operator creates, changes or deletes."""
    if row is None:
        return {}
    spec = row.spec
    return {
        "cron": spec.rule.cron,
        "every_seconds": spec.rule.every_seconds,
        "timezone": spec.rule.timezone,
        "wire_name": spec.wire_name,
        "queue": spec.queue,
        "priority": spec.priority,
        "catch_up": str(spec.catch_up),
        "no_overlap": spec.no_overlap,
        "enabled": row.enabled,
    }


def _as_seen(row: ScheduleRow, seen: ScheduleRow) -> bool:
    """Return whether the row is still as a pump saw it when it decided."""
    return (row.cursor, row.next_at, row.spec.rule) == (
        seen.cursor,
        seen.next_at,
        seen.spec.rule,
    )


def _note_skip(row: ScheduleRow, tick: datetime, reason: SkipReason) -> ScheduleRow:
    return replace(row, last_skipped_at=tick, last_skip_reason=reason.value)


def _comparable(spec: ScheduleSpec, name: str) -> object:
    value: object = getattr(spec, name)
    if name != "tags":
        return value
    try:
        found: object = json.loads(spec.tags)
    except ValueError:
        return spec.tags
    return found
