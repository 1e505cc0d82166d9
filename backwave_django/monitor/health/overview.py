"""The state of the whole system, for the overview page and for ``backwave.status()``.

It is read in a bounded number of bounded statements.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, Final, NamedTuple

from django.db.models import OuterRef, Subquery
from django.utils.translation import ngettext

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.states import JobState
from backwave_django.jobs.records import Alert, JobProgress
from backwave_django.models import Job, Lease, OperatorAction
from backwave_django.monitor.failure_messages import FailureMessageGroup, read_failure_messages
from backwave_django.monitor.failures import FailureGroupSummary
from backwave_django.monitor.health.alert_rules import get_alert_failure, shorten_alerts
from backwave_django.monitor.health.alerts import (
    RECENT_FAILURE_WINDOW,
    compute_alerts,
    read_alert_inputs,
)
from backwave_django.monitor.health.holds import add_recent_outages
from backwave_django.monitor.jobs.records import get_job_progress
from backwave_django.monitor.outages import LimitOutage, read_outages
from backwave_django.monitor.pumps import PumpView, group_health, redact_pump_errors
from backwave_django.monitor.queues import QueueView, sort_queues_by_urgency
from backwave_django.monitor.schedules import ScheduleView
from backwave_django.monitor.stats.attempts import (
    HOUR,
    AttemptHistory,
    TimeSpan,
    count_attempts_since,
    read_attempt_history,
)
from backwave_django.monitor.stats.counts import CappedCount, count_jobs_by_state

#: The maximum number of rows in each list of the overview.
MAX_ROWS_PER_LIST: Final = 5
#: The number of recent operator actions that are searched for the chart's markers.
MAX_ACTIONS: Final = 50
#: The number of a failure's newest jobs among which its alert quotes the most common message.
_JOBS_PER_MESSAGE: Final = 20

type FailuresByCause = Mapping[tuple[str, str], FailureGroupSummary]


class ChartMarker(NamedTuple):
    """An event to mark on the admin's activity chart, such as a pause or a pump's start."""

    at: datetime
    text: str
    #: Where the text is from: ``log`` or ``pump``.
    source: str = "log"


class SystemOverview(NamedTuple):
    """The state of the whole system. Each list is cut to its first rows."""

    clock: datetime
    #: These include the outages that are too recent to be reported.
    alerts: tuple[Alert, ...]
    outages: Sequence[LimitOutage]
    counts: Mapping[JobState, CappedCount]
    activity: AttemptHistory
    markers: Sequence[ChartMarker]
    slots_in_use: int
    has_shared_calls: bool
    due: CappedCount
    oldest_due: datetime | None
    #: The jobs whose last attempt failed, and that will run again or are running.
    retrying: CappedCount
    failures: Sequence[FailureGroupSummary]
    #: The dead letters that nobody has dismissed.
    dead_lettered: CappedCount
    #: All failures, and the error messages of those with an alert, by job name and fingerprint.
    all_failures: FailuresByCause
    error_messages: Mapping[tuple[str, str], Sequence[FailureMessageGroup]]
    queues: Sequence[QueueView]
    pumps: Sequence[PumpView]
    running: Sequence[tuple[Lease, JobProgress | None]]
    schedules: Sequence[ScheduleView]
    actions: Sequence[OperatorAction]


def read_overview(
    *, clock: datetime, span: TimeSpan = HOUR, sensitive: bool = True, show_job_types: bool = True
) -> SystemOverview:
    """Return the state of the whole system at ``clock``, the database's time.

    Without ``sensitive``, the errors of pumps and jobs are not quoted. Without ``show_job_types``,
    alerts about queues name no job types.
    """
    alias = get_config().database
    counts = count_jobs_by_state()
    inputs = read_alert_inputs(clock=clock)._replace(
        show_job_types=show_job_types, may_have_expired_jobs=bool(counts[JobState.EXPIRED])
    )
    if not sensitive:
        redact_pump_errors(inputs.pumps)
    active_schedules = [view for view in inputs.schedules if view.next_at is not None]
    oldest_due_times = (view.counts.oldest_due for view in inputs.queues)
    audit_log = OperatorAction.objects.using(alias).filter(part_of__isnull=True)
    actions = list(audit_log.order_by("-id")[:MAX_ACTIONS])
    activity = read_attempt_history(span, clock=clock)
    failures = {(row.wire_name, row.fingerprint): row for row in inputs.failing}
    # A display keeps only the first alerts with each code, so those that are over come last.
    problems = sorted(
        compute_alerts(clock=clock, inputs=inputs),
        key=lambda alert: is_about_past_failure(alert, failures, clock=clock),
    )
    outages = read_outages(clock=clock) if inputs.has_holds else ()
    markers = sorted(_iter_chart_markers(actions, inputs.pumps, since=activity.total.at))
    active_schedules.sort(key=lambda view: view.next_at or clock)
    return SystemOverview(
        clock=clock,
        alerts=tuple(add_recent_outages(problems, outages, clock=clock)),
        outages=outages,
        counts=counts,
        activity=activity,
        markers=markers[-MAX_ROWS_PER_LIST:],
        slots_in_use=sum(view.counts.running.number for view in inputs.queues),
        has_shared_calls=any(view.counts.followers for view in inputs.queues),
        due=_add_counts([view.counts.due for view in inputs.queues]),
        retrying=_add_counts([row.retrying for row in inputs.failing]),
        error_messages=_read_error_messages(problems, inputs.failing) if sensitive else {},
        all_failures=failures,
        dead_lettered=_add_counts([row.dead_lettered for row in inputs.failing]),
        oldest_due=min(filter(None, oldest_due_times), default=None),
        failures=sorted(inputs.failing, key=lambda row: row.is_acknowledged)[:MAX_ROWS_PER_LIST],
        queues=sort_queues_by_urgency(inputs.queues)[:MAX_ROWS_PER_LIST],
        pumps=[view for view in inputs.pumps if view.is_claiming],
        running=_read_longest_running_leases(alias),
        schedules=active_schedules[:MAX_ROWS_PER_LIST],
        actions=actions[:MAX_ROWS_PER_LIST],
    )


def is_about_past_failure(alert: Alert, failures: FailuresByCause, *, clock: datetime) -> bool:
    """Return whether an alert is about a failure that no job has had for a while."""
    failure = failures.get(get_alert_failure(alert))
    return failure is not None and clock - failure.last_at >= RECENT_FAILURE_WINDOW


def _add_counts(counts: Sequence[CappedCount]) -> CappedCount:
    return CappedCount(
        sum(count.number for count in counts), more=any(count.more for count in counts)
    )


def _read_error_messages(
    alerts: Sequence[Alert], all_failures: Sequence[FailureGroupSummary]
) -> dict[tuple[str, str], list[FailureMessageGroup]]:
    alerted = set(map(get_alert_failure, shorten_alerts(alerts)))
    failures = [row for row in all_failures if (row.wire_name, row.fingerprint) in alerted]
    if not failures:
        return {}
    messages = read_failure_messages(failures, max_jobs_per_group=_JOBS_PER_MESSAGE)
    return {(row.wire_name, row.fingerprint): messages[row.key] for row in failures}


def _iter_chart_markers(
    actions: Sequence[OperatorAction], pumps: Sequence[PumpView], *, since: datetime
) -> Iterator[ChartMarker]:
    """Yield a chart marker for each action on a queue, and for pump starts.

    Pump starts usually indicate a deploy.
    """
    for action in actions:
        if action.target_kind == "queue" and action.at >= since:
            yield ChartMarker(action.at, str(action))
    starts = Counter(view.pump.started_at.replace(second=0, microsecond=0) for view in pumps)
    for minute, count in starts.items():
        if minute >= since:
            text = ngettext("%(count)d pump started", "%(count)d pumps started", count)
            yield ChartMarker(minute, text % {"count": count}, "pump")


def _read_longest_running_leases(alias: str) -> list[tuple[Lease, JobProgress | None]]:
    """Return the oldest leases with their jobs' progress.

    Each lease also has its job's ``wire_name``, which is ``None`` without a job.
    """
    job = Job.objects.filter(pk=OuterRef("job_id"))
    leases = (
        Lease.objects.using(alias)
        .filter(leader=None)
        .defer("log", "stack")
        .annotate(
            wire_name=Subquery(job.values("wire_name")),
            earlier_progress=Subquery(job.values("progress")),
        )
    )
    # The unsaved job only carries the stored progress.
    return [
        (lease, get_job_progress(Job(progress=lease.earlier_progress), lease=lease))
        for lease in leases.order_by("acquired_at")[:MAX_ROWS_PER_LIST]
    ]


def status(*, clock: datetime) -> dict[str, Any]:
    """Return alerts, queues, pumps and job counts, as values that JSON can hold."""
    inputs = read_alert_inputs(clock=clock)
    problems = compute_alerts(clock=clock, inputs=inputs)
    pumps = inputs.pumps
    return {
        "healthy": not any(alert.severe for alert in problems),
        "alerts": [alert._asdict() for alert in problems],
        "queues": [_queue_to_json(view) for view in inputs.queues],
        "groups": group_health(pumps),
        "pumps": [_pump_to_json(view) for view in pumps],
        "attempts_last_hour": count_attempts_since(clock - timedelta(hours=1)),
        "jobs": {state: count._asdict() for state, count in count_jobs_by_state().items()},
    }


def _queue_to_json(view: QueueView) -> dict[str, object]:
    counts = view.counts
    return {
        "name": view.name,
        "paused": view.paused,
        "limit": view.limit.number,
        "rate": view.limit.rate and str(view.limit.rate),
        "next_token": view.next_start_at and view.next_start_at.isoformat(),
        "window": view.window,
        "opens_at": view.opens_at and view.opens_at.isoformat(),
        "set_by": dict(view.setting_sources),
        "running": counts.running_jobs._asdict(),
        "due": counts.due._asdict(),
        "later": counts.later._asdict(),
        "oldest_due": counts.oldest_due and counts.oldest_due.isoformat(),
        "pumps": len(view.pumps),
    }


def _pump_to_json(view: PumpView) -> dict[str, object]:
    pump = view.pump
    return {
        "id": str(pump.pk),
        "group": pump.group,
        "hostname": pump.hostname,
        "pid": pump.pid,
        "version": pump.version,
        "queues": pump.queues,
        "pulse": view.liveness,
        "silent_seconds": view.silent_for.total_seconds(),
        "executing": pump.executing,
        "slots": pump.pool_size,
        "settings": pump.settings or {},
    }
