"""The job type that walks the rows of one schedule, and the schedule as it is stored.

What is stored is an ordinary schedule of that job type. Code that lacks the schedule does not know
the type's name, and so leaves it alone.
"""

import re
from datetime import timedelta
from hashlib import blake2b
from typing import Any, Final, cast

from backwave_django.conf import get_config
from backwave_django.core.bounds import MAX_PRIORITY, MAX_WIRE_NAME_CHARS
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.schedules.row_runs import RowRun
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.core.schedules.schedule import WALK_PREFIX, CatchUp, ScheduleSpec
from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.declare.options import build_declaration
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.each.declaration import RowSchedule
from backwave_django.jobs.enqueue.enqueue import BoundOptions
from backwave_django.jobs.enqueue.owners import NOBODY
from backwave_django.jobs.ports import get_ports
from backwave_django.jobs.runtime.context import current
from backwave_django.jobs.schedule_arguments import VALIDATION_ANCHOR
from backwave_django.jobs.tags import ROW_SCHEDULE_TAG

#: No other walk is enqueued while one that polls waits for its retry, so that wait is short.
_RETRY_IF_POLLING: Final = Retry(max_attempts=10, maximum=timedelta(minutes=1))
#: The next walk of a cron expression may be a month away.
_RETRY: Final = Retry(max_attempts=30, maximum=timedelta(minutes=10))


def walk(
    follows: dict[str, str] | None = None,  # noqa: ARG001 - The admin reads it from the schedule.
    row: str | None = None,
    run: str | None = None,
) -> object:
    """Enqueue the jobs of the rows whose time has come, or only that of ``row`` for ``run``."""
    ctx = current()
    walk_type = cast("WalkType", registry.get(ctx.wire_name))
    return get_ports().operations.run_walk(walk_type.schedule.name, ctx, row=row, run=run)


class WalkType(JobType[..., Any]):
    """The job type of one schedule's walks."""

    def __init__(self, schedule: RowSchedule) -> None:
        self.schedule: Final = schedule
        earlier_names = () if schedule.given_name else schedule.job_type.aliases
        declaration = build_declaration(
            _name_walk(schedule.given_name) if schedule.given_name else None,
            aliases=[_name_walk(name) for name in earlier_names],
            priority=MAX_PRIORITY,
            owner=NOBODY,
            retry=_RETRY_IF_POLLING if schedule.options.polls else _RETRY,
            retention={"SUCCEEDED": "1 hour"},
        )
        super().__init__(walk, declaration)

    @property
    def wire_name(self) -> str:
        """The name that the walks are stored under."""
        return _name_walk(self.schedule.name)


def _name_walk(schedule_name: str) -> str:
    name = WALK_PREFIX + re.sub(r"[^A-Za-z0-9_.:-]", "_", schedule_name)
    if name == WALK_PREFIX + schedule_name and len(name) <= MAX_WIRE_NAME_CHARS:
        return name
    digest = blake2b(schedule_name.encode(), digest_size=4).hexdigest()
    return f"{name[: MAX_WIRE_NAME_CHARS - len(digest) - 1]}-{digest}"


def _with_queue(schedule: RowSchedule) -> BoundOptions[Any, Any]:
    """Return a schedule's walk type with its queue. In ``default``, it uses no vendor's rate."""
    walk_type = registry.get(_name_walk(schedule.name))
    is_served = "queue" in walk_type.overridden_by or walk_type.queue in get_config().queues
    return walk_type.options(queue=None if is_served else schedule.job_type.queue)


def build_walk_spec(schedule: RowSchedule) -> ScheduleSpec:
    """Return the schedule to store. Raises ``UsageError`` if its job or dates are invalid."""
    schedule.encode_sample_call()
    rule = schedule.rule_in(schedule.zone_name())
    options = schedule.options
    if options.polls:  # From this start, it looks just as each minute begins.
        rule = ScheduleRule(every_seconds=float(options.timing.look), start_at=VALIDATION_ANCHOR)
    return (
        _with_queue(schedule)
        .s(follows=schedule.describe())
        .schedule_spec(
            schedule.name, rule=rule, catch_up=CatchUp.COALESCE, no_overlap=options.polls
        )
    )


def build_stand_in(schedule: RowSchedule, pk: object, run: RowRun) -> NewJob:
    """Return a job that builds the job of one row again, and so fails alone if that raises."""
    caller = _with_queue(schedule).options(
        priority=0, max_attempts=1, tags={ROW_SCHEDULE_TAG: schedule.name}
    )
    return caller.new_job((), {"row": str(pk), "run": run.encode()}, include_carried_values=False)
