"""Finished jobs that lose their group's retention, because no group lists their queue any more."""

from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Final

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES
from backwave_django.core.lifecycle.type_retention import NO_PERIOD
from backwave_django.models import Job
from backwave_django.monitor.retention import read_job_periods_before_migrate
from backwave_django.store.opening import connection
from backwave_django.store.reads.job_order import HAS_ENDED

#: A job that has outlived the project's retention by this much has had a longer one so far.
_PURGE_LAG: Final = timedelta(days=1)


def find_queues_losing_retention(*, now: datetime) -> dict[str, timedelta]:
    """Return the unserved queues whose jobs may be deleted sooner than before, and at what age.

    The old settings are unknown. So a queue counts if its jobs have already been kept for longer,
    or if some group keeps jobs for longer, as the queue's own group does after a rename.
    """
    config = get_config()
    ages = dict[str, timedelta]()
    if Job._meta.db_table not in connection().introspection.table_names():  # noqa: SLF001 - public in Django
        return ages
    rules = read_job_periods_before_migrate().rules
    for state in TERMINAL_JOB_STATES:
        if (cutoff := config.retention.purge_cutoff(state, now=now)) is None:
            continue
        cutoffs = [
            config.retention.purge_cutoff(state, queue=each, now=now) for each in config.queues
        ]
        # Jobs that ended before a cutoff are deleted. A cutoff of ``None`` keeps them forever.
        is_longer_in_a_group = any(each is None or each < cutoff for each in cutoffs)
        # The jobs of a type with its own period lose nothing.
        own_types = [
            key.wire_name for key, rule in rules.items() if key.state == state and rule != NO_PERIOD
        ]
        for queue, oldest in _iter_oldest_job_of_each_unserved_queue(state, other_than=own_types):
            if is_longer_in_a_group or oldest < cutoff - _PURGE_LAG:
                ages[queue] = min(now - cutoff, ages.get(queue, timedelta.max))
    return ages


def _iter_oldest_job_of_each_unserved_queue(
    state: str, *, other_than: list[str]
) -> Iterator[tuple[str, datetime]]:
    """Yield each unserved queue with the end of its oldest job in ``state``.

    Jobs of the types ``other_than`` don't count. The search skips from queue to queue in an index.
    """
    jobs = Job.objects.using(get_config().database).filter(HAS_ENDED, state=state)
    rows = jobs.order_by("queue", "terminal_at").values_list("queue", "terminal_at")
    queue = ""
    while row := rows.filter(queue__gt=queue).first():
        queue, _ended_at = row
        if queue in get_config().queues:
            continue
        other_jobs = rows.filter(queue=queue).exclude(wire_name__in=other_than)
        if ended_at := other_jobs.values_list("terminal_at", flat=True).first():
            yield queue, ended_at
