"""Counts the jobs that a failure has kept in line until their deadlines passed."""

from collections.abc import Sequence

from backwave_django.conf import get_config
from backwave_django.models import Job
from backwave_django.monitor.failures import FailureGroupSummary
from backwave_django.monitor.jobs.lines import EXPIRED_IN_LINE, stopped_by_condition
from backwave_django.monitor.stats.counts import COUNT_LIMIT, CappedCount
from backwave_django.store.dismissals import IS_DISMISSED


def count_expired_in_line(rows: Sequence[FailureGroupSummary]) -> dict[str, CappedCount]:
    """Count, by each failure's key, the jobs that have expired in line behind its dead letters."""
    rows = [row for row in rows if row.has_unacknowledged_dead_jobs]
    if not rows:
        return {}
    since = min(row.first_at for row in rows)
    expired = Job.objects.using(get_config().database).filter(
        EXPIRED_IN_LINE, ~IS_DISMISSED, terminal_at__gte=since
    )
    if not expired.exists():
        return {}
    counts = {}
    for row in rows:
        behind = expired.filter(stopped_by_condition(f"{row.wire_name}:{row.fingerprint}"))
        number = behind[: COUNT_LIMIT + 1].count()
        counts[row.key] = CappedCount(min(number, COUNT_LIMIT), more=number > COUNT_LIMIT)
    return counts
