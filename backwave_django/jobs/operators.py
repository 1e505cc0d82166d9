"""Operator actions for Python code.

They find jobs, pause and limit queues, and read the system's status.
"""

import json
from datetime import datetime, timedelta
from sys import maxsize
from types import EllipsisType
from typing import Any, Literal, overload
from uuid import UUID

from django.db.models import Model

from backwave_django import api_suggestions
from backwave_django.core.bounds import MAX_CONCURRENCY_LIMIT
from backwave_django.core.durations import Duration, as_duration
from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits.keys import LimitChange, queue_key
from backwave_django.core.settings.validators import allow_none, integer_validator, validate_bool
from backwave_django.core.strings import match_ignoring_case
from backwave_django.jobs import ports
from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.enqueue.about import format_about_subject, unwrap_enum_member
from backwave_django.jobs.enqueue.owners import format_owner
from backwave_django.jobs.handles import JobHandle
from backwave_django.jobs.ids import parse_id
from backwave_django.jobs.records import JobHistory
from backwave_django.jobs.tasks.adapter import task_to_job_type
from backwave_django.jobs.validators import build_actor, check_queue, validate_instant


@overload
def find_jobs(
    *,
    limit: int | None = None,
    newest_first: bool = False,
    after: JobHandle | JobHistory | UUID | str | None = None,
    with_history: Literal[False] = False,
    **conditions: object,
) -> list[JobHandle]: ...
@overload
def find_jobs(
    *,
    limit: int | None = None,
    newest_first: bool = False,
    after: JobHandle | JobHistory | UUID | str | None = None,
    with_history: Literal[True],
    **conditions: object,
) -> list[JobHistory]: ...
@overload
def find_jobs(**conditions: Any) -> list[JobHandle]: ...
def find_jobs(
    *,
    limit: int | None = None,
    newest_first: bool = False,
    after: JobHandle | JobHistory | UUID | str | None = None,
    with_history: bool = False,
    **conditions: object,
) -> list[JobHandle] | list[JobHistory]:
    """Return the jobs that currently match all conditions.

    The conditions are those of ``backwave_requeue``: ``state``, ``type``, ``queue``, ``error``,
    ``about``, ``owner``, ``unique_key``, ``tag``, ``search``, ``since`` and so on. Each takes a
    string. ``type`` also takes a job type or task, ``about`` and ``owner`` a model instance,
    ``search`` and ``unique_key`` a number, ``dismissed`` a boolean, and ``since`` and ``until`` a
    ``datetime`` or ``timedelta``.
    A time without an offset is in UTC. In a tenant, only its own jobs are found.

    With ``limit``, ``newest_first`` or ``after``, the jobs are ordered by ID, which grows with the
    time of the enqueue. For the next page, pass the last job or its ID as ``after``, even if that
    job has been deleted. ``with_history`` returns a ``JobHistory`` in place of each handle, and
    reads them all together. Without it, reading ``state`` costs a query for each handle.

    Raises ``InvalidOption`` if you pass neither a condition nor a limit, if a condition is unknown
    or empty, or if ``about`` names different rows in several tenants.

    >>> failed = divide.enqueue(1, 0).wait(5)
    >>> [each.id for each in backwave.find_jobs(state="dead_lettered")] == [failed.id]
    True
    """
    if not conditions and limit is None:
        raise InvalidOption("conditions", conditions, 'pass at least one, such as type="mail.*"')
    condition_strings = {
        name: _condition_to_string(name, value) for name, value in conditions.items()
    }
    app_ports = ports.get_ports()
    page = _parse_page_request(limit=limit, newest_first=newest_first, after=after)
    ids = app_ports.monitor.find_jobs(condition_strings, now=app_ports.now(), page=page)
    if validate_bool(with_history, "with_history"):
        return app_ports.monitor.read_histories(ids)
    return [JobHandle(job_id) for job_id in ids]


def _parse_page_request(
    *, limit: object, newest_first: object, after: object
) -> ports.PageRequest | None:
    if isinstance(after, datetime | timedelta):
        raise InvalidOption("after", after, "must be a job or its ID: pass a time as since=")
    if isinstance(after, JobHistory):
        after = after.record.id
    elif isinstance(after, JobHandle):
        after = after.id
    page = ports.PageRequest(
        limit=None if limit is None else min(integer_validator()(limit, "limit"), maxsize),
        newest_first=validate_bool(newest_first, "newest_first"),
        after=None if after is None else parse_id(after, option="after"),
    )
    # Without any of the three arguments, the caller has not asked for a page.
    return page if any(page) else None


def _condition_to_string(name: str, value: object) -> str:
    if hint := api_suggestions.find_suggestion(name, api_suggestions.FIND_JOBS_SUGGESTIONS):
        raise InvalidOption(name, value, hint)
    if name == "type" and isinstance(job_type := task_to_job_type(value), JobType):
        return job_type.wire_name
    if name in {"search", "unique_key"} and type(value) is int:
        return str(value)
    if name == "dismissed" and isinstance(value, bool):
        return "yes" if value else "no"
    if name == "about" and isinstance(value, Model):
        return format_about_subject(value)
    if name == "owner" and not isinstance(value, str):
        return format_owner(value)
    if name in {"since", "until"} and isinstance(value, timedelta):
        value = ports.get_ports().now() - as_duration(value, option=name)
    if name in {"since", "until"} and isinstance(value, datetime):
        return validate_instant(name, value).isoformat()
    if isinstance(value, str | UUID):
        return str(unwrap_enum_member(value) if name in {"about", "owner"} else value)
    advice = 'pass "name=value"' if name == "tag" else "pass one, or leave the condition out"
    raise InvalidOption(name, value, f"must be a string: {advice}")


def status() -> dict[str, Any]:
    """Return the health of the system as a dictionary, as ``backwave_status --format json`` does.

    >>> backwave.status()["healthy"]
    True
    """
    app_ports = ports.get_ports()
    json_status: dict[str, Any] = json.loads(
        json.dumps(app_ports.monitor.status(clock=app_ports.now()))
    )
    return json_status


class QueueHandle:
    """A queue to pause, resume or limit.

    ``actor`` is your name for the audit log. The methods raise ``InvalidOption`` for a queue
    that no group, job type or waiting job has.

    >>> backwave.QueueHandle("default").pause(until=3600, actor="maria")
    >>> handle = add.enqueue(1, 2)
    >>> harness.run_until_idle(), harness.advance(hours=2)
    (0, 1)
    """

    __slots__ = ("name",)

    def __init__(self, name: str) -> None:
        self.name = check_queue(name)

    def __repr__(self) -> str:
        return f"<QueueHandle {self.name}>"

    def pause(
        self, *, until: datetime | Duration | None = None, actor: str, reason: str = ""
    ) -> None:
        """Pause the queue until a time, for a duration, or until ``resume`` is called.

        If the queue is already paused for longer, that pause stays.
        """
        app_ports = ports.get_ports()
        if until is not None and not isinstance(until, datetime):
            until = app_ports.now() + as_duration(until, option="until")
        audit_actor = build_actor(actor, reason)
        app_ports.operations.pause(
            self._resolve_queue_name(), until=until, actor=audit_actor, now=app_ports.now()
        )

    def resume(self, *, actor: str, reason: str = "") -> None:
        """Let jobs of this queue start again, no matter who paused it."""
        app_ports = ports.get_ports()
        app_ports.operations.resume(
            self._resolve_queue_name(), actor=build_actor(actor, reason), now=app_ports.now()
        )

    def set_limit(
        self,
        number: int | EllipsisType | None = ...,
        *,
        rate: str | EllipsisType | None = ...,
        strict: bool | EllipsisType = ...,
        actor: str,
        reason: str = "",
    ) -> None:
        """Set the queue's concurrency limit, its rate limit or both.

        A value that you leave out does not change. With ``None``, the settings apply again.
        ``strict`` says whether the rate is strict, as for ``Limit``. A rate that is strict in the
        settings stays strict.
        """
        change: LimitChange = {}
        if number is not ...:
            change["number"] = allow_none(
                integer_validator(minimum=0, maximum=MAX_CONCURRENCY_LIMIT)
            )(number, "number")
        if rate is not ...:
            change["rate"] = rate
        if strict is not ...:
            change["strict"] = validate_bool(strict, "strict")
        if not change:
            raise InvalidOption("number", number, "pass a number, a rate=, or both")
        key = queue_key(self._resolve_queue_name())
        audit_actor = build_actor(actor, reason)
        app_ports = ports.get_ports()
        app_ports.operations.set_limit(key, actor=audit_actor, now=app_ports.now(), **change)

    def _resolve_queue_name(self) -> str:
        queues = ports.get_ports().monitor.queue_names()
        queue = match_ignoring_case(self.name, queues)
        if queue is None:
            raise InvalidOption("queue", self.name, f"must be one of {', '.join(sorted(queues))}")
        return queue
