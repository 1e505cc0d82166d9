"""The template context of the dashboard: alerts with their actions, and current activity.

``monitor.read_overview`` reads the data, and ``_DashboardBuilder`` turns it into rows, tiles and
links, leaving out what the user may not see. An alert's ``code`` names its rule, such as "paused",
and its ``about`` names its subject, such as ``("queue", "mail")``. The two decide its links.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import timedelta
from enum import IntEnum, auto
from typing import Any, Final

from django.contrib.admin.sites import AdminSite, all_sites
from django.http import HttpRequest
from django.urls import reverse
from django.utils.http import urlencode
from django.utils.translation import gettext as _
from django.utils.translation import ngettext
from msgspec import Struct

from backwave_django import monitor
from backwave_django.admin.base.pages import quote_key
from backwave_django.admin.base.permissions import (
    APP_LABEL,
    get_visible_dashboard_sections,
    has_perm,
)
from backwave_django.admin.base.visibility import can_view_all_errors
from backwave_django.admin.display import audit, cells, history
from backwave_django.admin.display.charts import recent_runs_chart
from backwave_django.conf import get_config
from backwave_django.core.lifecycle.states import JobState
from backwave_django.models import Job
from backwave_django.monitor import Alert, SystemOverview
from backwave_django.monitor.database import statement_timeout
from backwave_django.monitor.formats import format_approximate_duration, format_number
from backwave_django.monitor.health.alert_rules import (
    ALERT_RULES,
    Severity,
    get_alert_failure,
    shorten_alerts,
)
from backwave_django.monitor.health.overview import is_about_past_failure
from backwave_django.monitor.health.stall_thresholds import get_queue_max_wait
from backwave_django.monitor.health.workers import may_group_be_absent
from backwave_django.monitor.remedies import find_group_for_queue
from backwave_django.store.sql.time_limits import StatementTimeout

#: The number of alerts that are visible without a click.
MAX_ALERTS: Final = 5
#: How long jobs are due before their queue gets a note, if ``MAX_WAIT`` is not set.
_DEFAULT_BACKLOG_AGE: Final = timedelta(minutes=5)


class AlertLink(Struct, frozen=True):
    """A link under an alert.

    With ``action``, it is a button that acts on the jobs at ``url``.
    """

    label: str
    url: str
    action: str = ""


class _Urgency(IntEnum):
    """The order of the alerts. What is still happening comes first."""

    SEVERE = auto()
    OUTAGE = auto()
    RECENT_FAILURE = auto()
    PAST_FAILURE = auto()
    NOTE = auto()


class AlertRow(Struct, frozen=True):
    """One alert on the page.

    ``headline`` is its first sentence, and ``text`` is the rest.
    """

    headline: str
    text: str
    remedy: str
    bad: bool
    links: tuple[AlertLink, ...]
    #: An identifier without the changing numbers, so that a live page can recognize a new alert.
    key: str = ""
    #: The error message of the jobs that the alert is about, if the user may see it.
    message: str = ""
    has_other_messages: bool = False
    code: str = ""
    urgency: _Urgency = _Urgency.NOTE


class StatTile(Struct, frozen=True):
    """A box with one number on the dashboard.

    ``url`` is empty if the user may not follow it.
    """

    label: str
    number: object
    note: object = ""
    url: str = ""
    bad: bool = False


def dashboard_context(request: HttpRequest) -> dict[str, Any]:
    """Return the dashboard's template context.

    For a user without permissions, this reads nothing from the database.
    """
    visible_sections = get_visible_dashboard_sections(request)
    if not any(visible_sections.values()):
        return {"sees": {}}
    try:
        with statement_timeout():
            overview = monitor.read_overview(
                clock=monitor.database_clock(),
                span=history.get_requested_span(request, default="1h"),
                sensitive=can_view_all_errors(_find_admin_sites(request), request),
                show_job_types=visible_sections["jobs"],
            )
    except StatementTimeout:
        return {"sees": visible_sections, "timed_out": True}
    return {
        "sees": visible_sections,
        **_DashboardBuilder(request, overview, visible_sections).context(),
    }


def _find_admin_sites(request: HttpRequest) -> list[AdminSite]:
    """Return the admin sites whose ``JobAdmin`` may hide jobs, and so their errors, from the user.

    In the admin, that is the request's own site. A project's own page has none, so there it is
    each site with jobs that the user may enter, or all of them if the user may enter none.
    """
    name = getattr(request, "current_app", None)
    if own_site := [site for site in all_sites if site.name == name]:
        return own_site
    sites = [site for site in all_sites if site.is_registered(Job)]
    return [site for site in sites if site.has_permission(request)] or sites


def _is_about_failed_jobs(alert: Alert) -> bool:
    """Return whether jobs have ended badly. That shows in red, but passes the health check."""
    return ALERT_RULES[alert.code].severity is Severity.ERROR


def _hidden_alerts_row(alerts: Sequence[Alert]) -> AlertRow:
    text = ngettext(
        "%(count)d problem is hidden from you.",
        "%(count)d problems are hidden from you.",
        len(alerts),
    )
    advice = _("Ask somebody with more permissions to look at this page.")
    is_severe = any(alert.severe for alert in alerts)
    urgency = _Urgency.SEVERE if is_severe else _Urgency.NOTE
    headline = text % {"count": len(alerts)}
    return AlertRow(headline, advice, remedy="", bad=is_severe, links=(), urgency=urgency)


def _split_alert_rows(rows: Sequence[AlertRow]) -> tuple[list[AlertRow], list[AlertRow]]:
    """Return the rows to show at once, and those behind a click.

    Many alerts with one code do not crowd out the first alert with another.
    """
    rows = sorted(rows, key=lambda row: row.urgency)
    counts: Counter[str] = Counter()
    ranks = []
    for position, row in enumerate(rows):
        # Notes rank last. Among the others, those rank first whose code has appeared least often.
        ranks.append((row.urgency is _Urgency.NOTE, counts[row.code], position))
        counts[row.code] += 1
    shown = {position for *_rank, position in sorted(ranks)[:MAX_ALERTS]}
    return (
        [row for position, row in enumerate(rows) if position in shown],
        [row for position, row in enumerate(rows) if position not in shown],
    )


class _DashboardBuilder:
    def __init__(
        self, request: HttpRequest, overview: SystemOverview, visible_sections: dict[str, bool]
    ) -> None:
        self._request = request
        self._overview = overview
        self._visible_sections = visible_sections

    def context(self) -> dict[str, Any]:
        overview = self._overview
        clock = self._overview.clock
        visible = shorten_alerts([*filter(self._may_see_alert, overview.alerts)])
        rows = [self._build_alert_row(alert) for alert in visible]
        if hidden := [alert for alert in overview.alerts if not self._may_see_alert(alert)]:
            rows.append(_hidden_alerts_row(hidden))
        rows += self._backlog_alert_rows()
        first_rows, more_rows = _split_alert_rows(rows)
        markers = [marker for marker in overview.markers if self._visible_sections[marker.source]]
        failures_url = self._admin_url("failuregroup", "changelist")
        if has_perm(self._request, "view_workflow"):
            audit.prefetch_workflow_names(overview.actions)
        return {
            "found": overview,
            "alerts": first_rows,
            "more_alerts": more_rows,
            # No pump is running, although at least one group is expected to have one.
            "lacks_workers": not overview.pumps
            and not all(map(may_group_be_absent, get_config().groups)),
            "tiles": list(self._build_tiles()),
            **history.history_charts_context(overview.activity, markers),
            "has_quarantined": any(row.quarantined for row in overview.failures),
            "failures": [
                (
                    row,
                    f"{failures_url}#failure-{row.key}",
                    cells.relative_time_html(row.last_at, now=clock),
                )
                for row in overview.failures
                if self._visible_sections["failures"]
            ],
            "queues": [
                (
                    view,
                    self._job_list_url(queue=view.name),
                    cells.relative_time_html(view.counts.oldest_due, now=clock),
                )
                for view in overview.queues
            ],
            "running": [
                (
                    lease,
                    self._admin_url("job", "change", lease.job_id),
                    monitor.format_duration(clock - lease.acquired_at),
                    progress,
                )
                for lease, progress in overview.running
            ],
            "schedules": [
                (
                    view,
                    self._admin_url("schedule", "change", view.schedule.pk),
                    cells.relative_time_html(view.next_at, now=clock),
                    recent_runs_chart(view.runs),
                )
                for view in overview.schedules
            ],
            "actions": [
                (
                    cells.relative_time_html(entry.at, now=clock),
                    entry,
                    audit.describe_target(entry),
                    audit.describe_result(entry),
                )
                for entry in overview.actions
            ],
        }

    def _may_see_alert(self, alert: Alert) -> bool:
        audience = ALERT_RULES[alert.code].audience
        return all(has_perm(self._request, f"view_{model}") for model in audience)

    def _build_alert_row(self, alert: Alert) -> AlertRow:
        headline, stop, text = alert.text.partition(". ")
        links = tuple(self._alert_links(alert))
        # The remedy is left out if it only repeats the first link: for "failing" if that link is
        # the requeue button, and for "paused" if there is any link.
        has_button = bool(links) and (
            alert.code == "paused" or (alert.code == "failing" and links[0].action == "requeue")
        )
        messages = self._overview.error_messages.get(get_alert_failure(alert), ())
        return AlertRow(
            headline=headline + stop.rstrip(),
            text=text,
            remedy="" if has_button else alert.remedy,
            bad=alert.severe or _is_about_failed_jobs(alert),
            links=links,
            code=alert.code,
            key=f"{alert.code} {alert.about}",
            message=messages[0].text if messages else "",
            has_other_messages=len(messages) > 1,
            urgency=self._judge_urgency(alert),
        )

    def _judge_urgency(self, alert: Alert) -> _Urgency:
        if alert.severe:
            return _Urgency.SEVERE
        if alert.code in {"outage", "no_success"}:
            return _Urgency.OUTAGE
        overview = self._overview
        is_past = is_about_past_failure(alert, overview.all_failures, clock=overview.clock)
        if _is_about_failed_jobs(alert):
            # The alert that only counts further ones is about no failure, and goes last.
            return _Urgency.PAST_FAILURE if is_past or not alert.about else _Urgency.RECENT_FAILURE
        is_retrying_now = alert.code == "retrying" and alert.about and not is_past
        return _Urgency.RECENT_FAILURE if is_retrying_now else _Urgency.NOTE

    def _backlog_alert_rows(self) -> Iterator[AlertRow]:
        """Yield a note for each queue with a backlog.

        These are the queues that have no alert, but whose jobs have been due for a long time.
        """
        if not self._visible_sections["queue"]:
            return
        overview = self._overview
        text = _("Jobs in queue %(queue)s have been due for %(span)s.")
        alerted_subjects = {alert.about for alert in overview.alerts}
        for view in overview.queues:
            waited = overview.clock - (view.counts.oldest_due or overview.clock)
            # The wait needs no note if the queue's window is closed, if no pump serves the queue,
            # or if the queue has an alert.
            is_explained = (
                view.opens_at or not view.pumps or ("queue", view.name) in alerted_subjects
            )
            if is_explained or waited <= (get_queue_max_wait(view.name) or _DEFAULT_BACKLOG_AGE):
                continue
            cause = _("Its pumps have free slots. Each job's page shows what it is waiting for.")
            if view.is_full:
                cause = _("All of its pumps' slots are in use.")
            headline = text % {"queue": view.name, "span": format_approximate_duration(waited)}
            # A full queue gets the links of the alert "starved", which include the running jobs.
            links = tuple(self._queue_links("starved" if view.is_full else "", view.name))
            yield AlertRow(headline, cause, "", bad=False, links=links, key=f"due {view.name}")

    def _alert_links(self, alert: Alert) -> Iterator[AlertLink]:
        """Yield the links of an alert, the most useful one first.

        ``key`` is the subject's name, except for "jobs", where it is a query for the job list.
        """
        kind, key = alert.about or ("", "")
        if kind == "jobs":
            yield from self._job_links(alert, key)
        elif kind == "queue":
            yield from self._queue_links(alert.code, key)
        elif kind == "job_type":
            yield from self._paused_type_links(key)
        elif kind == "owner":
            jobs = f"{self._admin_url('job', 'changelist')}?{urlencode({'owner': key})}"
            yield AlertLink(_("Show jobs"), jobs)
        elif kind == "limit":
            yield from self._limit_links(alert.code, key)
        elif kind in {"pump", "group"}:
            yield AlertLink(_("Show pumps"), self._admin_url("pump", "changelist"))
        elif kind == "schedule":
            yield from self._schedule_links(alert.code, key)

    def _job_links(self, alert: Alert, query: str) -> Iterator[AlertLink]:
        jobs = f"{self._admin_url('job', 'changelist')}?{query}"
        if alert.code in {"failing", "quarantined"}:
            failure = self._overview.all_failures[get_alert_failure(alert)]
            if failure.has_nothing_to_requeue:
                if has_perm(self._request, "dismiss_job"):
                    yield AlertLink(_("Dismiss jobs…"), jobs, action="dismiss")
            elif has_perm(self._request, "requeue_job"):
                yield AlertLink(_("Requeue jobs…"), jobs, action="requeue")
        if alert.code in {"failing", "retrying", "no_success"}:
            yield from self._pause_links(get_alert_failure(alert)[0])
        yield AlertLink(_("Show jobs"), jobs)
        if self._visible_sections["failures"]:
            yield AlertLink(_("Show error messages"), self._admin_url("failuregroup", "changelist"))

    def _limit_links(self, code: str, limit: str) -> Iterator[AlertLink]:
        """Link to the limits, and before that to each key under ``limit`` that has an outage."""
        for outage in self._overview.outages:
            if (code, limit) != ("outage", outage.limit):
                continue
            if jobs := self._job_list_url(state="scheduled", limit_key=outage.key):
                yield AlertLink(_("Show jobs"), jobs)
            if has_perm(self._request, "set_limit"):
                yield AlertLink(_("Lift hold…"), self._admin_url("limit", "lift", outage.key))
        yield AlertLink(_("Show limits"), self._admin_url("limit", "changelist"))

    def _pause_links(self, name: str) -> Iterator[AlertLink]:
        """Offer to pause a job type, unless another alert says that it is paused."""
        is_paused = any(alert.about == ("job_type", name) for alert in self._overview.alerts)
        permissions = ("view_jobtype", "pause_jobtype")
        if not is_paused and all(has_perm(self._request, each) for each in permissions):
            yield AlertLink(_("Pause job type…"), self._admin_url("jobtype", "pause", name))

    def _paused_type_links(self, name: str) -> Iterator[AlertLink]:
        if has_perm(self._request, "pause_jobtype"):
            yield AlertLink(_("Resume job type…"), self._admin_url("jobtype", "resume", name))
        if jobs := self._job_list_url(state="scheduled", type=name):
            yield AlertLink(_("Show jobs"), jobs)

    def _schedule_links(self, code: str, name: str) -> Iterator[AlertLink]:
        if code == "missed" and has_perm(self._request, "trigger_schedule"):
            yield AlertLink(_("Run now…"), self._admin_url("schedule", "run", name))
            yield AlertLink(_("Acknowledge…"), self._admin_url("schedule", "acknowledge", name))
        yield AlertLink(_("Show schedule"), self._admin_url("schedule", "change", name))

    def _queue_links(self, code: str, queue: str) -> Iterator[AlertLink]:
        if code == "paused" and has_perm(self._request, "pause_queue"):
            yield AlertLink(_("Resume queue…"), self._admin_url("queue", "resume", queue))
        if jobs := self._job_list_url(state="scheduled", queue=queue):
            if (
                code == "unserved"
                and find_group_for_queue(queue) is None
                and has_perm(self._request, "move_job")
            ):
                yield AlertLink(_("Change queue…"), jobs, action="move")
            if code in {"hung", "starved"}:
                yield AlertLink(_("Show running jobs"), self._job_list_url(state="leased"))
            yield AlertLink(_("Show jobs"), jobs)

    def _build_tiles(self) -> Iterator[StatTile]:
        overview = self._overview
        slots = sum(view.pump.pool_size for view in overview.pumps)
        since = overview.activity.total.at.isoformat()
        numbers = {"count": format_number(slots), "used": format_number(overview.slots_in_use)}
        of_slots = _("of %(count)s slots")
        if overview.has_shared_calls:
            of_slots = _("in %(used)s of %(count)s slots")
        yield StatTile(
            _("Running"),
            overview.counts[JobState.LEASED],
            of_slots % numbers,
            self._job_list_url(state="leased"),
        )
        oldest = overview.oldest_due
        waiting = "" if oldest is None else monitor.format_duration(overview.clock - oldest)
        yield StatTile(
            _("Due"),
            overview.due,
            _("oldest: %(span)s") % {"span": waiting} if waiting else "",
            self._job_list_url(state="scheduled", timing="due"),
        )
        sees_failures = self._visible_sections["failures"]
        yield StatTile(
            _("Being retried"),
            overview.retrying,
            _("after a failed attempt"),
            self._admin_url("failuregroup", "changelist") if sees_failures else "",
        )
        yield StatTile(
            _("Succeeded"),
            format_number(overview.activity.total.succeeded),
            overview.activity.span.label,
            self._job_list_url(state="succeeded", since=since),
        )
        yield self._build_dead_letter_tile()
        pumps = self._admin_url("pump", "changelist") if self._visible_sections["pump"] else ""
        # Having no pump may be intended, so the tile is red only with due jobs and a severe alert.
        lacks_pumps = (
            bool(overview.due)
            and not overview.pumps
            and any(alert.severe for alert in overview.alerts)
        )
        yield StatTile(_("Pumps"), len(overview.pumps), _("running"), pumps, bad=lacks_pumps)

    def _build_dead_letter_tile(self) -> StatTile:
        """Count the dead letters, except for those that are dismissed."""
        dead = self._overview.dead_lettered
        total = self._overview.counts[JobState.DEAD_LETTERED]
        if dead.number >= total.number:
            dead = total
            note = _("in total")
            url = self._job_list_url(state="dead_lettered")
        else:
            note = _("not dismissed")
            url = self._job_list_url(state="dead_lettered", dismissed="no")
        return StatTile(_("Dead-lettered"), dead, note, url, bad=bool(dead))

    def _job_list_url(self, **conditions: str) -> str:
        """Return the URL of the filtered job list, or ``""`` if the user may not see it."""
        if not self._visible_sections["jobs"]:
            return ""
        return f"{self._admin_url('job', 'changelist')}?{urlencode(conditions)}"

    def _admin_url(self, model: str, page: str, *keys: object) -> str:
        return reverse(
            f"admin:{APP_LABEL}_{model}_{page}",
            args=[quote_key(key) for key in keys],
            current_app=getattr(self._request, "current_app", None),
        )
