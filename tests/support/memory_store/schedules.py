"""Schedules: reading them, enqueueing their runs, and changes by code and by operators."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from backwave_django.core.actions import ActionResult, ScheduleActionResult
from backwave_django.core.schedules import transitions as rows
from backwave_django.core.schedules.schedule import (
    EnqueueRunsResult,
    ScheduledRunResult,
    ScheduledRunStatus,
    SchedulePage,
    UnfinishedJob,
)
from tests.support.memory_store.enqueueing import enqueue
from tests.support.memory_store.rows import ActionRow
from tests.support.memory_store.tables import UNFINISHED_STATES

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from datetime import datetime
    from uuid import UUID

    from backwave_django.core.actions import Actor
    from backwave_django.core.schedules.schedule import (
        DueSchedulesQuery,
        ScheduleDecision,
        ScheduleRow,
        ScheduleSpec,
        ScheduleSyncResult,
    )
    from tests.support.memory_store.tables import Tables

_GONE = (ActionResult.GONE, "")


def load_due_schedules(tables: Tables, query: DueSchedulesQuery, *, now: datetime) -> SchedulePage:
    """Return a page of due schedules; see the contract."""
    until = query.until or now
    active = [row for row in tables.schedules.values() if row.is_active]
    run_times = sorted((row.next_at, row.name) for row in active if row.next_at is not None)
    due = [
        tables.schedules[name]
        for at, name in run_times
        if at <= until and (query.after is None or (at, name) > query.after)
    ]
    page = [row for row in due if not row.problem or row.spec.wire_name in query.known]
    full = len(page) >= query.limit
    return SchedulePage(
        schedules=tuple(page[: query.limit]),
        full=full,
        clock=tables.clock(),
        next_at=None if full else next((at for at, _name in run_times if at > until), None),
        has_non_runtime_schedules=query.after is None and any(not row.shape for row in active),
    )


def save_runtime_schedule(
    tables: Tables,
    spec: ScheduleSpec,
    *,
    owner: str,
    is_job_owner_inherited: bool = False,
    now: datetime,
) -> ScheduleActionResult:
    """Save a schedule that code creates at run time; see the contract."""
    updated, result = rows.apply_runtime_save(
        tables.schedules.get(spec.name),
        spec,
        owner=owner,
        is_job_owner_inherited=is_job_owner_inherited,
        now=now,
    )
    if updated is not None:
        tables.schedules[spec.name] = updated
    return result


def delete_runtime_schedule(tables: Tables, name: str, *, owner: str) -> ScheduleActionResult:
    """Delete a schedule that code has created at run time; see the contract."""
    answer = rows.ownership_check_result(tables.schedules.get(name), name, owner=owner)
    if answer.result is ActionResult.DONE:
        del tables.schedules[name]
    return answer


def load_schedules(tables: Tables, *, after: str, limit: int) -> SchedulePage:
    """Return the next schedules to check for edits; see the contract."""
    unsaved = (row.name for row in tables.schedules.values() if row.is_active and not row.shape)
    names = sorted(name for name in unsaved if name > after)
    return SchedulePage(
        schedules=tuple(tables.schedules[name] for name in names[:limit]),
        full=len(names[:limit]) == limit,
        clock=tables.clock(),
    )


def enqueue_runs(
    tables: Tables, decisions: Sequence[ScheduleDecision], *, now: datetime
) -> EnqueueRunsResult:
    """Apply decisions; see the contract."""
    results = tuple(_apply_decision(tables, decision, now=now) for decision in decisions)
    return EnqueueRunsResult(rows=results, clock=tables.clock())


def declare_schedules(
    tables: Tables,
    specs: Sequence[ScheduleSpec],
    *,
    owner: str,
    only_missing: bool,
    now: datetime,
    aliases: Mapping[str, Sequence[str]] | None = None,
) -> tuple[ScheduleSyncResult, ...]:
    """Bring schedules in line with their declarations; see the contract."""
    changed, results = rows.sync_declared_schedules(
        tables.schedules, specs, owner=owner, only_missing=only_missing, now=now, aliases=aliases
    )
    new_names = rows.find_renamed_schedules(tables.schedules, changed, aliases)
    for job in (job for state in UNFINISHED_STATES for job in tables.by_state[state].values()):
        if job.new.schedule in new_names:
            job.new = replace(job.new, schedule=new_names[job.new.schedule])
    tables.schedules.update(changed)
    return tuple(results)


class ScheduleActions:
    """The operator actions on schedules, for one actor at one instant."""

    def __init__(self, tables: Tables, *, actor: Actor, now: datetime) -> None:
        self._tables = tables
        self._actor = actor
        self._now = now

    def save(self, spec: ScheduleSpec) -> ScheduleActionResult:
        """Make or change a schedule that belongs to the database."""
        row = self._tables.schedules.get(spec.name)
        updated, result, detail = rows.apply_edit(row, spec, now=self._now)
        if updated is not None:
            self._tables.schedules[spec.name] = updated
        action = "create" if row is None else "change"
        after = rows.to_audit_values(updated or row)
        return self._audit_and_build_result(
            action, spec.name, rows.to_audit_values(row), after, (result, detail)
        )

    def delete(self, name: str) -> ScheduleActionResult:
        """Delete a schedule."""
        row = self._tables.schedules.get(name)
        if row is None:
            return self._audit_and_build_result("delete", name, {}, {}, _GONE)
        result, detail = rows.delete_check_result(row)
        if result is ActionResult.DONE:
            del self._tables.schedules[name]
        after = rows.to_audit_values(self._tables.schedules.get(name))
        return self._audit_and_build_result(
            "delete", name, rows.to_audit_values(row), after, (result, detail)
        )

    def trigger(self, name: str) -> ScheduleActionResult:
        """Enqueue one manual run."""
        row = self._tables.schedules.get(name)
        if row is None:
            return self._audit_and_build_result("trigger", name, {}, {}, _GONE)
        result, detail = rows.trigger_check_result(
            row, overlaps=bool(_list_unfinished_jobs(self._tables, name))
        )
        if result is not ActionResult.DONE:
            return self._audit_and_build_result("trigger", name, {}, {}, (result, detail))
        job_id = _enqueue_run(self._tables, row, scheduled_time=None, now=self._now)
        self._tables.schedules[name] = replace(row, missed_at=None)
        self._audit_and_build_result("trigger", name, {}, {"job": str(job_id)}, (result, detail))
        return ScheduleActionResult(name=name, result=result, job_id=job_id)

    def pause(self, name: str) -> ScheduleActionResult:
        """Stop a schedule from enqueueing runs."""
        return self._apply_transition("pause", name)

    def resume(self, name: str) -> ScheduleActionResult:
        """Let a paused schedule enqueue runs again, starting from now."""
        return self._apply_transition("resume", name)

    def acknowledge(self, name: str) -> ScheduleActionResult:
        """Clear the alert about a skipped run."""
        return self._apply_transition("acknowledge", name)

    def _apply_transition(self, action: str, name: str) -> ScheduleActionResult:
        row = self._tables.schedules.get(name)
        if row is None:
            return self._audit_and_build_result(action, name, {}, {}, _GONE)
        change = rows.pause(row) if action == "pause" else rows.resume(row, now=self._now)
        updated, result, detail = (
            rows.acknowledge_missed_run(row) if action == "acknowledge" else change
        )
        if updated is not None:
            self._tables.schedules[name] = updated
        enabled = self._tables.schedules[name].enabled
        audit_values = {"enabled": row.enabled}, {"enabled": enabled}
        return self._audit_and_build_result(action, name, *audit_values, (result, detail))

    def _audit_and_build_result(
        self,
        action: str,
        name: str,
        before: Mapping[str, object],
        after: Mapping[str, object],
        outcome: tuple[ActionResult, str],
    ) -> ScheduleActionResult:
        (result, detail), actor = outcome, self._actor
        row = ActionRow(
            self._now,
            actor.name,
            actor.source,
            actor.user_id,
            action,
            "schedule",
            name,
            actor.reason,
            before,
            after,
            result.value,
        )
        self._tables.actions.append(row)
        return ScheduleActionResult(name=name, result=result, detail=detail)


def _apply_decision(
    tables: Tables, decision: ScheduleDecision, *, now: datetime
) -> ScheduledRunResult:
    name = decision.name
    row = None if name in tables.held_schedules else tables.schedules.get(name)
    updated, result = rows.apply_decision(
        row,
        decision,
        unfinished=_list_unfinished_jobs(tables, name),
        taken=_is_run_enqueued(tables, name, decision.scheduled_time),
        closed_owners=tables.closed_owners,
    )
    if updated is None:
        return ScheduledRunResult(name, result)
    tables.schedules[name] = updated
    if result is not ScheduledRunStatus.ENQUEUED:
        return ScheduledRunResult(name, result)
    return ScheduledRunResult(
        name, result, _enqueue_run(tables, updated, scheduled_time=decision.scheduled_time, now=now)
    )


def _enqueue_run(
    tables: Tables, row: ScheduleRow, *, scheduled_time: datetime | None, now: datetime
) -> UUID:
    job_id = tables.ids()
    unfinished = _list_unfinished_jobs(tables, row.name)
    enqueue(
        tables, [row.job(job_id, scheduled_time=scheduled_time, now=now, unfinished=unfinished)]
    )
    return job_id


def _list_unfinished_jobs(tables: Tables, name: str) -> list[UnfinishedJob]:
    return [
        UnfinishedJob(name, job.new.id, job.new.scheduled_for, job.created_at)
        for state in UNFINISHED_STATES
        for job in tables.by_state[state].values()
        if job.new.schedule == name
    ]


def _is_run_enqueued(tables: Tables, name: str, scheduled_time: datetime | None) -> bool:
    return scheduled_time is not None and any(
        (job.new.schedule, job.new.scheduled_for) == (name, scheduled_time)
        for job in tables.jobs.values()
    )
