"""Pausing and resuming queues and job types."""

# Django's ``Task`` is generic only for type checkers.
from __future__ import annotations

import warnings
from datetime import datetime
from typing import Any

lazy from django.tasks.base import Task

from backwave_django.conf import get_config
from backwave_django.core import bounds
from backwave_django.core.actions import Actor
from backwave_django.core.durations import Duration, as_duration
from backwave_django.core.errors import InvalidOption
from backwave_django.core.strings import strip_invisible
from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.tasks.adapter import task_to_job_type
from backwave_django.jobs.validators import validate_instant
from backwave_django.models import Job, Queue
from backwave_django.operations.arguments import to_actor, to_time, validate_queue_name
from backwave_django.store import default_store
from backwave_django.store.opening import atomic
from backwave_django.store.pooled import releases_pooled_connection


@releases_pooled_connection
def pause(
    queue: str,
    *,
    until: datetime | Duration | None = None,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> None:
    """Pause ``queue`` until a time, for a duration, or until it is resumed.

    >>> backwave.operations.pause("default", until="2 hours", actor="maria")
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    queue = validate_queue_name(queue)
    _pause_queue(queue, until=until, actor=actor, now=now)
    default_store().warn_of_unknown_queue(queue, actor)


@releases_pooled_connection
def pause_all(
    *,
    until: datetime | Duration | None = None,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> None:
    """Pause all queues and schedules, including those that appear later.

    >>> backwave.operations.pause_all(actor="maria", reason="database upgrade")
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    _pause_queue(bounds.ALL_QUEUES, until=until, actor=actor, now=now)


@releases_pooled_connection
def resume_all(*, actor: Actor | str, reason: str = "", now: datetime | None = None) -> None:
    """End the pause of ``pause_all``.

    Queues and schedules that were paused individually stay paused.

    >>> backwave.operations.resume_all(actor="maria")
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    default_store().resume(bounds.ALL_QUEUES, actor=actor, now=now)


def _pause_queue(
    queue: str, *, until: datetime | Duration | None, actor: Actor, now: datetime
) -> None:
    default_store().pause(queue, until=_validate_pause_end(until, now=now), actor=actor, now=now)


def _validate_pause_end(until: datetime | Duration | None, *, now: datetime) -> datetime | None:
    if until is None:
        return None
    if not isinstance(until, datetime):
        until = now + as_duration(until, option="until")
    until = validate_instant("until", until)
    if until <= now:
        raise InvalidOption("until", until.isoformat(), "must be in the future")
    return until


@releases_pooled_connection
def resume(
    queue: str, *, actor: Actor | str, reason: str = "", now: datetime | None = None
) -> None:
    """Resume a paused queue.

    >>> backwave.operations.resume("default", actor="maria")
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    queue = validate_queue_name(queue, existing_rows=Queue.objects.filter(pk=queue, paused=True))
    default_store().resume(queue, actor=actor, now=now)
    default_store().warn_of_unknown_queue(queue, actor)


@releases_pooled_connection
def pause_job_type(
    name: str | JobType[..., Any] | Task[..., Any],
    *,
    until: datetime | Duration | None = None,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> bool:
    """Pause the job type ``name`` and its aliases in all queues, until ``until`` or a resume.

    Returns false if the type is already paused for longer, in which case that pause stays.
    Warns if neither this process nor a stored job has that name. The pause then still applies, so
    you can pause a type before you deploy it.

    Paused jobs are listed as delayed until the end of the pause, or until the year 9000 if it has
    no end. They get their own due times back afterwards.

    >>> backwave.operations.pause_job_type(add, actor="maria", reason="bad deploy")
    True
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    store = default_store()
    paused_until = _validate_pause_end(until, now=now)
    names = _resolve_job_name_and_aliases(name)
    if not _is_known_job_type(names[0]):
        message = f"pausing the job type {names[0]!r}, which no code or stored job has"
        warnings.warn(message, stacklevel=3)
    with atomic(get_config().database):
        changed = [
            store.pause_job_type(wire_name, until=paused_until, actor=actor, now=now)
            for wire_name in names
        ]
    return any(changed)


def _is_known_job_type(name: str) -> bool:
    jobs = Job.objects.using(get_config().database).filter(wire_name=name)
    # Jobs come first, because ``find`` may import a module that is the reason for the pause.
    return jobs.exists() or registry.find(name) is not None


@releases_pooled_connection
def resume_job_type(
    name: str | JobType[..., Any] | Task[..., Any],
    *,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> bool:
    """Resume the job type ``name`` and its aliases. Returns false if it was not paused.

    >>> backwave.operations.resume_job_type("add", actor="maria")
    False
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    store = default_store()
    with atomic(get_config().database):
        changed = [
            store.resume_job_type(wire_name, actor=actor, now=now)
            for wire_name in _resolve_job_name_and_aliases(name)
        ]
    return any(changed)


def _resolve_job_name_and_aliases(raw_name: object) -> list[str]:
    if isinstance(job_type := task_to_job_type(raw_name), JobType):
        raw_name = job_type.wire_name
    name = strip_invisible(raw_name) if isinstance(raw_name, str) else ""
    if not name or len(name) > bounds.MAX_WIRE_NAME_CHARS:
        hint = f"must be a job name of 1 to {bounds.MAX_WIRE_NAME_CHARS} characters"
        raise InvalidOption("name", raw_name, hint)
    if name.endswith("*"):
        raise InvalidOption("name", raw_name, "must name one job type, not a prefix")
    return registry.get_name_and_aliases(registry.stored_name(name))
