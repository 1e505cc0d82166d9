"""The outages that are under way, and the jobs that wait for their end.

The outages of the keys of one pattern, such as ``vendor:*``, are shown together.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, Final, NamedTuple

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from backwave_django.conf import get_config
from backwave_django.core.limits.keys import JOINED_KEYS_RANGE, job_limit_keys
from backwave_django.jobs.declare.registry import declared_limits
from backwave_django.models.queue import Hold
from backwave_django.monitor.formats import format_instant
from backwave_django.monitor.limits import is_in_outage_condition
from backwave_django.monitor.stats.counts import COUNT_LIMIT, CappedCount
from backwave_django.monitor.waiting_keys import KEYED_JOBS_SQL, list_queues_with_keyed_jobs
from backwave_django.store import default_store
from backwave_django.store.sql.statements import Statement

#: The number of limits whose waiting jobs are counted.
_MAX_COUNTED: Final = 10


class _CountRow(NamedTuple):
    queue: str
    limit_key: str
    number: int


_COUNT_JOBS_IN_KEY_RANGE: Final = Statement(
    "SELECT c.queue, c.limit_key, count(*) AS number FROM (SELECT j.queue, j.limit_key"  # noqa: S608 - constants
    + KEYED_JOBS_SQL
    + " AND j.queue {any:queues} AND j.limit_key BETWEEN %(first)s AND %(last)s"
    + f" ORDER BY j.queue, j.limit_key LIMIT {COUNT_LIMIT}) c GROUP BY c.queue, c.limit_key",
    _CountRow,
)


class LimitOutage(NamedTuple):
    """The oldest outage among the keys of a declared ``limit``, which may be a pattern."""

    limit: str
    key: str
    began_at: datetime
    #: How many other keys of the limit have an outage.
    other_count: int
    #: The scheduled jobs with ``key``, by queue. It is empty if they were not counted.
    waiting: Mapping[str, CappedCount] = frozendict()


def group_outages(outages: Iterable[tuple[str, Any]]) -> list[LimitOutage]:
    """Return one outage per declared limit, given each key and its start, the oldest first."""
    declared = declared_limits().limits
    by_limit = defaultdict(list)
    for key, began_at in outages:
        limit = next(declared.iter_matching_keys(key), key)
        by_limit[limit].append((key, began_at))
    return [
        LimitOutage(limit, key, began_at, len(others))
        for limit, ((key, began_at), *others) in by_limit.items()
    ]


def read_outages(*, clock: datetime) -> Sequence[LimitOutage]:
    """Return the outages that are under way, however recent, with their waiting jobs."""
    holds = Hold.objects.using(get_config().database).filter(is_in_outage_condition(clock))
    rows = holds.order_by("outage_began_at", "key").values_list("key", "outage_began_at")
    outages = group_outages(rows)
    counts = _count_waiting_jobs([outage.key for outage in outages[:_MAX_COUNTED]])
    return [outage._replace(waiting=counts.get(outage.key, {})) for outage in outages]


def _count_waiting_jobs(keys: Sequence[str]) -> dict[str, dict[str, CappedCount]]:
    """Count the scheduled jobs of each limit key, by queue, up to ``COUNT_LIMIT`` per query."""
    if not keys or not (queues := list_queues_with_keyed_jobs()):
        return {}

    def count_range(first: str, last: str) -> tuple[Sequence[_CountRow], bool]:
        parameters = {"queues": queues, "first": first, "last": last}
        rows = default_store().executor.fetch(_COUNT_JOBS_IN_KEY_RANGE, parameters)
        return rows, sum(row.number for row in rows) >= COUNT_LIMIT

    # A job with several keys stores them as one string, in which any of them may match.
    joined, has_more_joined = count_range(*JOINED_KEYS_RANGE)
    counts = {}
    for key in keys:
        own, has_more = count_range(key, key)
        by_queue: Counter[str] = Counter()
        for row in (*own, *joined):
            if key in job_limit_keys(row.limit_key):
                by_queue[row.queue] += row.number
        counts[key] = {
            queue: CappedCount(number, more=has_more or has_more_joined)
            for queue, number in by_queue.items()
        }
    return counts


def describe_outage(outage: LimitOutage, *, clock: datetime, queue: str | None = None) -> str:
    """Say since when an outage lasts, and how many jobs wait in ``queue``, or in all queues."""
    text = _("Jobs with the limit key %(key)s report an outage. It began %(at)s.")
    sentences = [text % {"key": outage.key, "at": format_instant(outage.began_at, now=clock)}]
    counts = [count for name, count in outage.waiting.items() if queue in {None, name}]
    if number := sum(count.number for count in counts):
        text = ngettext(
            "%(count)s job with this key is waiting.",
            "%(count)s jobs with this key are waiting.",
            number,
        )
        total = CappedCount(number, more=any(count.more for count in counts))
        sentences.append(text % {"count": total})
    if outage.other_count:
        text = ngettext(
            "%(count)d more key of %(pattern)s has an outage.",
            "%(count)d more keys of %(pattern)s have an outage.",
            outage.other_count,
        )
        sentences.append(text % {"count": outage.other_count, "pattern": outage.limit})
    return " ".join(sentences)
