"""The job types whose attempts keep going wrong without a success.

Such a run of failed attempts is a *streak*, and a long one raises the ``no_success`` alert. Streaks
are read from the ``AttemptCount`` table, because successful jobs may be deleted at once. That table
counts by periods of 5 minutes, so the length of a streak is known only to within half of that.

An operator *silences* a failure by acknowledging it, which lasts until the job type's next success.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from functools import cache
from typing import Final, NamedTuple

from django.db.models import Count, Exists, F, OuterRef, Q, QuerySet
from django.utils.http import urlencode
from django.utils.translation import gettext as _

from backwave_django.conf import get_config
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.lifecycle.attempt_counts import ALL_TIME, COUNT_PERIOD
from backwave_django.core.lifecycle.outcomes import FAILURE_KINDS, OutcomeKind
from backwave_django.jobs.records import Alert
from backwave_django.models import AttemptCount, FailureGroup
from backwave_django.monitor import remedies
from backwave_django.monitor.failures import FailureGroupSummary
from backwave_django.monitor.formats import format_approximate_duration
from backwave_django.monitor.health.alert_rules import new_alert
from backwave_django.monitor.stats.counts import COUNT_LIMIT
from backwave_django.store import default_store
from backwave_django.store.sql.statements import Statement

#: How long a job type must go without a success.
_MIN_DURATION: Final = timedelta(minutes=10)
#: How far back attempts are read. This covers two of the longest default retry delays.
_LOOKBACK: Final = timedelta(hours=3)
#: Jobs that have ended count only for this long, and only if attempts failed in several periods.
#: Otherwise, a single burst of dead letters would be a streak.
_ENDED_JOBS_LOOKBACK: Final = timedelta(minutes=30)
_MIN_PERIODS_WITH_ENDED_JOBS: Final = 3
_BAD_KINDS: Final = sorted(kind.value for kind in (*FAILURE_KINDS, OutcomeKind.RELEASED))

# ``count(failed_at)`` leaves out the jobs that have ended without ever failing, or are dismissed.
_COUNT_JOBS_ENDED_AFTER_FAILURE: Final = Statement(
    " UNION ALL ".join(
        "SELECT wire_name, count(failed_at) AS number FROM (SELECT wire_name,"  # noqa: S608 - constants
        " CASE WHEN dismissed_ending = terminal_at THEN NULL ELSE failed_at END AS failed_at"
        f" FROM {{job}} WHERE state = '{state}' AND state IN {{terminal}}"
        f" AND terminal_at >= %(since)s ORDER BY terminal_at DESC LIMIT {COUNT_LIMIT}) AS ended"
        " GROUP BY wire_name"
        for state in ("dead_lettered", "expired", "cancelled")
    )
)


class FailureStreak(NamedTuple):
    """The failures of a job type, and the periods in which it has failed since its last success.

    The oldest period comes first, and may be the one of that success.
    """

    failures: Sequence[FailureGroupSummary]
    periods: Sequence[datetime]


def read_failure_streaks(
    failures: Sequence[FailureGroupSummary], *, clock: datetime
) -> dict[str, FailureStreak]:
    """Return the job types that have an unsilenced failure and no known success after it.

    ``failures`` are summaries of the jobs that have failed. A type is a candidate if one of its
    failures is unacknowledged, or is recent. Its attempt counts then show whether it has recovered.
    """
    unacknowledged = {row.wire_name for row in failures if not row.is_acknowledged}
    # A failure whose jobs have all expired is not in ``failures``, but still has its own row.
    recent_failures = FailureGroup.objects.using(get_config().database).filter(
        last_at__gte=clock - _LOOKBACK
    )
    counts = AttemptCount.objects.using(get_config().database).filter(
        Q(wire_name__in=unacknowledged) | Q(wire_name__in=recent_failures.values("wire_name")),
        period__range=(clock - _LOOKBACK, clock),
    )
    rows = counts.values_list("wire_name", "period").annotate(
        successes=Count("kind", filter=Q(kind=OutcomeKind.SUCCEEDED.value)),
        errors=Count("kind", filter=Q(kind__in=_BAD_KINDS)),
    )
    periods_by_type: defaultdict[str, list[datetime]] = defaultdict(list)
    # These are the job types with no known success after their last error.
    unrecovered = set(unacknowledged)
    for name, period, successes, errors in rows.order_by("period"):
        if successes:
            # A success ends the streak. Errors in the same period may have come after it, so they
            # begin the next streak, which counts once a later period has errors and no success.
            periods_by_type[name] = [period] if errors else []
            unrecovered.discard(name)
        elif errors:
            periods_by_type[name].append(period)
            unrecovered.add(name)
    # An acknowledgement may no longer silence a failure, so check that for the types that fail now.
    failing_now = [name for name in unrecovered if periods_by_type[name]]
    unsilenced = _find_unsilenced_failures(recent_failures.filter(wire_name__in=failing_now))
    failures_by_type = defaultdict(list)
    for row in failures:
        if not row.is_acknowledged or row.key in unsilenced:
            failures_by_type[row.wire_name].append(row)
    return {
        name: FailureStreak(failures_by_type[name], periods_by_type[name])
        for name in sorted(unrecovered & {*unacknowledged, *unsilenced.values()})
    }


def _find_unsilenced_failures(failures: QuerySet[FailureGroup]) -> dict[str, str]:
    """Return the job type of each failure that no acknowledgement silences, by the failure's key.

    An acknowledgement lasts only until the type's next success. Otherwise, acknowledging an
    occasional error would hide a later outage with the same error.
    """
    later_successes = AttemptCount.objects.filter(
        period__gt=OuterRef("acknowledged_at"),
        wire_name=OuterRef("wire_name"),
        kind=OutcomeKind.SUCCEEDED.value,
    )
    unsilenced = failures.filter(
        Q(acknowledged_at=None) | Q(back_at__gt=F("acknowledged_at")) | Exists(later_successes)
    )
    return {str(key): name for key, name in unsilenced.values_list("pk", "wire_name")}


def no_success_alerts(
    streaks: Mapping[str, FailureStreak], *, paused: Collection[str], clock: datetime
) -> Iterator[Alert]:
    """Yield an alert for each job type of which several jobs have kept failing for a while."""
    since = clock - _ENDED_JOBS_LOOKBACK
    count_ended_jobs = cache(_count_jobs_ended_after_failure)
    for name, streak in streaks.items():
        if name in paused:
            continue
        recent = [period for period in streak.periods if period >= since]
        # Either the retries of several jobs keep failing, or several jobs have ended after failures
        # that were spread over a long enough time.
        if _do_retries_keep_failing(streak, clock) or (
            len(recent) >= _MIN_PERIODS_WITH_ENDED_JOBS
            and _estimate_duration(recent, clock) >= _MIN_DURATION
            and count_ended_jobs(recent[0])[name] > 1
        ):
            yield _build_alert(name, streak, clock)


def _do_retries_keep_failing(streak: FailureStreak, clock: datetime) -> bool:
    """Return whether several jobs are being retried, and have been failing for long enough."""
    # The attempts of old dead letters do not show how long the other jobs have been failing. So
    # count only the periods after the last dead letter, or those that are recent anyway.
    dead_at = max(filter(None, (row.last_dead_at for row in streak.failures)), default=ALL_TIME)
    # "Recent" reaches two periods beyond ``_MIN_DURATION``, so that a period old enough to show
    # that duration is among them.
    since = min(dead_at, clock - _MIN_DURATION - 2 * COUNT_PERIOD)
    # The streak's periods include those in which a pump only released a job. After the last
    # failure, that is an ordinary deploy, so stop there. Repeated releases count as failures.
    failed_at = max((row.last_at for row in streak.failures), default=clock)
    periods = [period for period in streak.periods if since < period <= failed_at]
    return (
        sum(row.retrying.number for row in streak.failures) > 1
        and len(periods) > 1
        and _estimate_duration(periods, clock) >= _MIN_DURATION
    )


def _estimate_duration(periods: Sequence[datetime], clock: datetime) -> timedelta:
    """Return the time since the middle of the first period."""
    return clock - periods[0] - COUNT_PERIOD / 2


def _count_jobs_ended_after_failure(since: datetime) -> Counter[str]:
    counts: Counter[str] = Counter()
    rows = default_store().executor.fetch(_COUNT_JOBS_ENDED_AFTER_FAILURE, {"since": since})
    for name, number in rows:
        counts[name] += number
    return counts


def _build_alert(name: str, streak: FailureStreak, clock: datetime) -> Alert:
    span = format_approximate_duration(_estimate_duration(streak.periods, clock))
    text = _("Jobs of %(type)s keep failing. None has succeeded in about the last %(span)s.")
    text %= {"type": readable_job_name(name), "span": span}
    if streak.failures:
        error = max(streak.failures, key=lambda row: row.last_at).error.rpartition(".")[2]
        text += " " + _("Last error: %(error)s.") % {"error": error}
    remedy = _("Fix the cause. To save the jobs' attempts meanwhile, pause their type: %(command)s")
    remedy %= {"command": remedies.format_manage_command("backwave_pause", "--type", name)}
    return new_alert("no_success", text, remedy, ("jobs", urlencode({"type": name})))
