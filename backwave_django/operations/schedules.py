"""Operator actions on schedules."""

# Django's ``Task`` is generic only for type checkers.
from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from typing import Any

from django.db import transaction
lazy from django.tasks.base import Task

from backwave_django.conf import get_config
from backwave_django.core import bounds
from backwave_django.core.actions import OWNER_CLOSED, ActionResult, Actor, ScheduleActionResult
from backwave_django.core.schedules.schedule import ScheduleSpec
from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.tasks.adapter import task_to_job_type
from backwave_django.jobs.validators import check_key
from backwave_django.operations.arguments import (
    create_audit_log_entry,
    run_in_write_transaction,
    to_actor,
    to_time,
)
from backwave_django.store import default_store
from backwave_django.store.pooled import releases_pooled_connection
lazy from backwave_django.operations.closed_owners import find_jobs_of_closed_owners


@releases_pooled_connection
def pause_schedule(
    name: str | JobType[..., Any] | Task[..., Any],
    *,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> ScheduleActionResult:
    """Pause a schedule until it is resumed.

    ``name`` may be the job type or task that the schedule is named after. The ``result`` of the
    response is ``done``, ``refused`` with the reason in ``detail``, or ``gone``, which is logged.

    >>> backwave.save_schedule("sum", every="1 hour", job=add.s(1, 2))
    >>> backwave.operations.pause_schedule("sum", actor="maria").result
    <ActionResult.DONE: 'done'>
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    return _act_on_schedule(default_store().pause_schedule, name, actor=actor, now=now)


@releases_pooled_connection
def resume_schedule(
    name: str | JobType[..., Any] | Task[..., Any],
    *,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> ScheduleActionResult:
    """Resume a paused schedule from now on. The response is as for ``pause_schedule``.

    >>> backwave.save_schedule("sum", every="1 hour", job=add.s(1, 2))
    >>> backwave.operations.resume_schedule("sum", actor="maria").result
    <ActionResult.REFUSED: 'refused'>
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    return _act_on_schedule(default_store().resume_schedule, name, actor=actor, now=now)


@releases_pooled_connection
def trigger_schedule(
    name: str | JobType[..., Any] | Task[..., Any],
    *,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> ScheduleActionResult:
    """Enqueue one job of a schedule, due now. The next runs do not change.

    The response is as for ``pause_schedule``, and has the ``job_id``.

    The schedule's page reads all stored runs that were started this way. If you need many thousands
    of them, enqueue the job directly instead.

    >>> backwave.save_schedule("sum", every="1 hour", job=add.s(1, 2))
    >>> backwave.operations.trigger_schedule("sum", actor="maria").result
    <ActionResult.DONE: 'done'>
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    return _act_on_schedule(_trigger_unless_owner_is_closed, name, actor=actor, now=now)


def _trigger_unless_owner_is_closed(
    name: str, *, actor: Actor, now: datetime
) -> ScheduleActionResult:
    def trigger() -> ScheduleActionResult:
        # Only the job shows its owner, because a schedule follows the code of its job type.
        answer = default_store().trigger_schedule(name, actor=actor, now=now)
        if answer.job_id is None or not find_jobs_of_closed_owners([answer.job_id]):
            return answer
        transaction.set_rollback(True, using=get_config().database)
        return ScheduleActionResult(name=name, result=ActionResult.REFUSED, detail=OWNER_CLOSED)

    answer = run_in_write_transaction(trigger)
    if answer.detail == OWNER_CLOSED:  # The rollback has also undone the entry in the audit log.
        entry = {"target": name, "result": answer.result.value}
        create_audit_log_entry("trigger", "schedule", actor, at=now, **entry)
    return answer


def _act_on_schedule(
    apply_action: Callable[..., ScheduleActionResult], name: object, *, actor: Actor, now: datetime
) -> ScheduleActionResult:
    if isinstance(job_type := task_to_job_type(name), JobType):
        name = job_type.wire_name
    answer = apply_action(name, actor=actor, now=now)
    default_store().warn_of_unknown_schedule(answer, actor)
    return answer


@releases_pooled_connection
def acknowledge_schedule(
    name: str, *, actor: Actor | str, reason: str = "", now: datetime | None = None
) -> ScheduleActionResult:
    """End the alert about a run that a schedule has skipped."""
    actor = to_actor(actor, reason)
    now = to_time(now)
    return default_store().acknowledge_schedule(name, actor=actor, now=now)


@releases_pooled_connection
def save_schedule(
    spec: ScheduleSpec, *, actor: Actor | str, reason: str = "", now: datetime | None = None
) -> ScheduleActionResult:
    """Create or change a schedule that code does not declare."""
    check_key("name", spec.name, max_chars=bounds.MAX_SCHEDULE_CHARS)
    actor = to_actor(actor, reason)
    now = to_time(now)
    return default_store().save_schedule(spec, actor=actor, now=now)


@releases_pooled_connection
def delete_schedule(
    name: str, *, actor: Actor | str, reason: str = "", now: datetime | None = None
) -> ScheduleActionResult:
    """Delete a schedule that code does not declare, or that is retired. Its jobs remain."""
    actor = to_actor(actor, reason)
    now = to_time(now)
    return default_store().delete_schedule(name, actor=actor, now=now)
