"""Changes to the row of a schedule. A store locks a row, calls these, and writes the result."""

import json
from collections.abc import Mapping, Sequence
from datetime import datetime
from hashlib import sha256

from msgspec.structs import replace

from backwave_django.core.actions import ActionResult, ScheduleAnswer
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
    """Return a schedule's row after a pump's ``decision`` (``None``: unchanged), and the result.

    ``overlaps`` is true if a job of the schedule is unfinished. ``taken`` is true if the scheduled
    time already has a job.
    """
    if row is None or not row.is_active or _compared(row) != _compared(decision.seen):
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
        if decision.tick is None:
            moved = replace(moved, missed_at=decision.skipped_at)
    if decision.tick is None or taken:
        return moved, RunResult.NOTED
    if row.spec.no_overlap and overlaps:
        moved = replace(moved, skipped=moved.skipped + 1)
        return _note_skip(moved, decision.tick, SkipReason.OVERLAP), RunResult.OVERLAPPED
    return replace(moved, missed_at=None), RunResult.MINTED


def apply_declaration(
    row: ScheduleRow | None, spec: ScheduleSpec, *, owner: str, now: datetime
) -> tuple[ScheduleRow | None, DeclareRow]:
    """Return a schedule's row as code declares it (``None``: unchanged), and what happened."""
    if row is None:
        made = ScheduleRow(spec=spec, owner=owner, created_at=now)
        return restart(made, now=now), DeclareRow(spec.name, DeclareResult.CREATED)
    if row.owner != owner:
        return None, DeclareRow(spec.name, DeclareResult.REFUSED, whose(row))
    differs = differences(row, spec)
    if not differs:
        return None, DeclareRow(spec.name, DeclareResult.UNCHANGED)
    if row.retired_at is None:
        moved = _change(row, spec, now=now)
    else:
        moved = restart(replace(row, spec=spec, retired_at=None, missed_at=None), now=now)
    return moved, DeclareRow(spec.name, DeclareResult.UPDATED, ", ".join(differs))


def apply_save(
    row: ScheduleRow | None, spec: ScheduleSpec, *, owner: str, now: datetime
) -> tuple[ScheduleRow | None, ScheduleAnswer]:
    """Return a schedule's row as saved at run time (``None``: unchanged), and the answer."""
    answer = check_owner(row, spec.name, owner=owner)
    if answer.result is ActionResult.REFUSED:
        return None, answer
    moved, _declared = apply_declaration(row, spec, owner=owner, now=now)
    return moved and replace(moved, shape=_shape(spec)), replace(answer, result=ActionResult.DONE)


def check_owner(row: ScheduleRow | None, name: str, *, owner: str) -> ScheduleAnswer:
    """Return an answer that is ``done`` only if the schedule exists and belongs to ``owner``."""
    if row is None:
        return ScheduleAnswer(name=name, result=ActionResult.GONE)
    if row.owner != owner:
        return ScheduleAnswer(name=name, result=ActionResult.REFUSED, detail=whose(row))
    return ScheduleAnswer(name=name, result=ActionResult.DONE)


def whose(row: ScheduleRow) -> str:
    """Return a phrase that says who owns a schedule."""
    return "an operator created it" if row.owner is None else f"it belongs to {row.owner!r}"


def renamed(
    rows: Mapping[str, ScheduleRow],
    changed: Mapping[str, ScheduleRow],
    aliases: Mapping[str, Sequence[str]] | None,
) -> dict[str, str]:
    """Return the new names of the schedules that ``declare`` has renamed, by their old names."""
    return {
        old: name
        for name in changed.keys() - rows.keys()
        for old in (aliases or {}).get(name, ())
        if old in changed and changed[old].retired_at is not None
    }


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

    ``rows`` has the stored schedules that ``specs`` name or ``owner`` owns. With ``only_missing``,
    these stay unchanged, and a row that differs is ``DRIFTED``. A schedule without a row takes over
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
    """Return the row after an operator's edit (``None`` if refused), the result and the reason."""
    if row is None:
        made = ScheduleRow(spec=spec, created_at=now)
        return restart(made, now=now), ActionResult.DONE, ""
    if row.owner is not None:
        return None, ActionResult.REFUSED, "the schedule is declared in code: change it there"
    return _change(row, spec, now=now), ActionResult.DONE, ""


def acknowledge(row: ScheduleRow) -> tuple[ScheduleRow | None, ActionResult, str]:
    """Return the row without its missed-run alert (``None`` if it has none), result and reason."""
    if row.missed_at is None:
        return None, ActionResult.REFUSED, "the schedule has no skipped run to acknowledge"
    return replace(row, missed_at=None), ActionResult.DONE, ""


def pause(row: ScheduleRow) -> tuple[ScheduleRow | None, ActionResult, str]:
    """Return the paused schedule's row (``None`` if refused), the result and the reason."""
    if row.retired_at is not None:
        return None, ActionResult.REFUSED, "the schedule is retired"
    if not row.enabled:
        return None, ActionResult.REFUSED, "the schedule is already paused"
    return replace(row, enabled=False), ActionResult.DONE, ""


def resume(row: ScheduleRow, *, now: datetime) -> tuple[ScheduleRow | None, ActionResult, str]:
    """Return the schedule's row resumed from ``now`` (``None`` if refused), result and reason."""
    if row.retired_at is not None:
        return None, ActionResult.REFUSED, "the schedule is retired"
    if row.enabled:
        return None, ActionResult.REFUSED, "the schedule is not paused"
    return restart(replace(row, enabled=True), now=now), ActionResult.DONE, ""


def triggerable(row: ScheduleRow, *, overlaps: bool) -> tuple[ActionResult, str]:
    """Return whether an operator may trigger the schedule now, and if not, the reason."""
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
    """Return whether a schedule may be deleted, and if not, why: code still declares it."""
    if row.owner is not None and row.retired_at is None and not row.shape:
        return ActionResult.REFUSED, "the schedule is declared in code: remove it there"
    return ActionResult.DONE, ""


def restart(row: ScheduleRow, *, now: datetime) -> ScheduleRow:
    """Return the row planned from ``now``, without missed runs. A bad rule sets ``problem``."""
    try:
        next_at = first_plan(row.spec.rule, created_at=row.created_at, now=now)
    except (ValueError, OverflowError) as error:
        return replace(row, cursor=now, next_at=None, problem=str(error))
    return replace(row, cursor=now, next_at=next_at, problem="")


def view(row: ScheduleRow | None) -> Mapping[str, object]:
    """Return a schedule's values as the operator log records them, or none without a ``row``."""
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


def _change(row: ScheduleRow, spec: ScheduleSpec, *, now: datetime) -> ScheduleRow:
    """Return the schedule's row with ``spec``. A new rule starts now, and skips a due run."""
    moved = replace(row, spec=spec)
    if row.spec.rule == spec.rule:
        return moved
    if row.enabled and row.next_at is not None and row.next_at <= now:
        moved = replace(moved, skipped=row.skipped + 1, missed_at=row.next_at)
        moved = _note_skip(moved, row.next_at, SkipReason.CHANGED)
    return restart(moved, now=now)


def _shape(spec: ScheduleSpec) -> str:
    call = json.loads(spec.payload)
    arguments = len(call.get("args", ())), sorted(call.get("kwargs", ()))
    parts = json.dumps([spec.wire_name, spec.payload_version, spec.queue, arguments])
    return sha256(parts.encode()).hexdigest()[:16]


def _compared(row: ScheduleRow) -> object:
    """Return the schedule's values that must not change between a pump's read and its write."""
    return row.cursor, row.next_at, row.spec.rule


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
