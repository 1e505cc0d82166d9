"""Queries for the test harness: the waiting jobs, and the next time at which anything is due.

The harness moves its virtual clock from one such time to the next. The queries that it runs at each
of them are plain SQL, because the ORM would take longer than the database.
"""

from collections.abc import Collection, Iterator
from datetime import datetime
from typing import Final, NamedTuple

from django.db.models import Q

from backwave_django.conf import get_config
from backwave_django.core.bounds import UNTIL_RESUMED
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.limits.keys import queue_and_limit_keys
from backwave_django.core.schedules.schedule import WALK_PREFIX
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.records import JobRecord
from backwave_django.models import Job, Schedule
from backwave_django.monitor.blockers import BlockerFinder
from backwave_django.monitor.jobs.records import to_job_record
from backwave_django.monitor.schedules import list_schedule_shapes
from backwave_django.store.opening import DjangoExecutor
from backwave_django.store.schedules.rows import IS_ACTIVE_SQL
from backwave_django.store.sql.statements import Statement


class _TimeRow(NamedTuple):
    at: datetime | None


class _JobKindRow(NamedTuple):
    wire_name: str
    queue: str
    limit_key: str | None


class _QueueRow(NamedTuple):
    queue: str
    is_of_schedule: bool


_SELECT_NEXT_TIMES: Final = Statement(
    """
SELECT min(due_at) AS at FROM {job}
  WHERE state = 'scheduled' AND due_at > %(after)s AND due_at < %(never)s
UNION ALL SELECT min(deadline) FROM {job} WHERE state = 'scheduled' AND deadline > %(after)s
UNION ALL SELECT min(expires_at) FROM {lease} WHERE expires_at > %(after)s
UNION ALL SELECT min(paused_until) FROM {queue} WHERE paused AND paused_until > %(after)s
UNION ALL SELECT min(paused_until) FROM {type_pause} WHERE paused_until > %(after)s
UNION ALL SELECT (SELECT next_at FROM {schedule} s
  WHERE {is_active} AND next_at > %(after)s AND wire_name NOT LIKE %(walks)s
    AND (%(are_all_chosen)s OR name {any:chosen} OR wire_name {any:chosen})
  ORDER BY next_at LIMIT 1)
""".replace("{is_active}", IS_ACTIVE_SQL),
    _TimeRow,
)
_SELECT_KINDS_OF_DUE_JOBS: Final = Statement(
    "SELECT DISTINCT wire_name, queue, limit_key FROM {job}"
    " WHERE state = 'scheduled' AND due_at <= %(now)s",
    _JobKindRow,
)
# Only schedules from save_schedule() have a ``shape``. There may be very many, so this skips them.
_SELECT_QUEUES_IN_USE: Final = Statement(
    """
SELECT DISTINCT queue, {false} AS is_of_schedule FROM {job} WHERE state = 'scheduled'
UNION ALL SELECT DISTINCT queue, {true} FROM {schedule} WHERE shape = ''
""",
    _QueueRow,
)


def find_next_due_time(
    *, after: datetime, using: str, schedules: Collection[str] | None = None
) -> datetime | None:
    """Return the first time after ``after`` at which a pump may have work, or ``None``.

    That is a due time, a deadline, a lease's expiry, a scheduled run or the end of a pause. For a
    waiting job, it is also the end of whatever blocks it.

    If ``schedules`` is given, only schedules with these names or job names count.
    """
    executor = DjangoExecutor(using)
    parameters = {
        "after": after,
        "never": UNTIL_RESUMED,
        "walks": f"{WALK_PREFIX}%",  # The harness walks without jobs, at the times of the rows.
        "are_all_chosen": schedules is None,
        "chosen": list(schedules or ()),
    }
    instants = [row.at for row in executor.fetch(_SELECT_NEXT_TIMES, parameters)]
    due_jobs = executor.fetch(_SELECT_KINDS_OF_DUE_JOBS, {"now": after})
    instants += _iter_unblock_times(due_jobs, after=after)
    return min((instant for instant in instants if instant is not None), default=None)


def _iter_unblock_times(
    due_jobs: list[_JobKindRow], *, after: datetime
) -> Iterator[datetime | None]:
    """Yield the end of each blocker of these due jobs, or ``None`` if it has no known end."""
    kinds = [
        (wire_name, queue, queue_and_limit_keys(queue, limit_key))
        for wire_name, queue, limit_key in due_jobs
    ]
    finder = BlockerFinder(
        queues={queue for _name, queue, _keys in kinds},
        keys={key for _name, _queue, keys in kinds for key in keys},
        clock=after,
    )
    for wire_name, queue, keys in kinds:
        yield from (
            each.ends_at for each in finder.find(wire_name=wire_name, queue=queue, keys=keys)
        )


def find_queues_to_serve(*, using: str) -> tuple[str, ...]:
    """Return every queue that a group serves, or that a job type, job or schedule names."""
    config = get_config()
    served = [queue for group in config.groups.values() for queue in group.queues]
    job_type_queues = sorted(registry.queues())
    executor = DjangoExecutor(using)
    in_use = executor.fetch(_SELECT_QUEUES_IN_USE, {})
    job_queues = sorted(row.queue for row in in_use if not row.is_of_schedule)
    # The statement skips the schedules from ``save_schedule``, so those are read separately.
    schedule_queues = sorted(
        [row.queue for row in in_use if row.is_of_schedule]
        + [row.queue for row in list_schedule_shapes(using=using)]
    )
    return tuple(
        dict.fromkeys(filter(None, [*served, *job_type_queues, *job_queues, *schedule_queues]))
    )


def list_waiting_jobs(wire_name: str | None, *, using: str) -> list[JobRecord]:
    """Return the scheduled and awaiting jobs, by due time and then by priority.

    If ``wire_name`` is given, only jobs of that type are returned.
    """
    rows = Job.objects.using(using).filter(state__in=(JobState.SCHEDULED, JobState.AWAITING))
    if wire_name is not None:
        rows = rows.filter(wire_name=wire_name)
    return [to_job_record(job) for job in rows.order_by("due_at", "priority", "pk")]


def has_schedule(name: str, *, using: str) -> bool:
    """Return whether ``name`` is the name of a stored schedule, or the job name of its job."""
    return Schedule.objects.using(using).filter(Q(name=name) | Q(wire_name=name)).exists()


def first_schedule_names(*, using: str) -> list[str]:
    """Return the names of the first 50 stored schedules."""
    return list(Schedule.objects.using(using).order_by("name").values_list("name", flat=True)[:50])
