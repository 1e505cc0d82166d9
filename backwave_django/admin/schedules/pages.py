"""The context of one schedule, for the list and for its own page."""

from collections.abc import Iterator
from datetime import datetime
from typing import Any, Final

from django.utils.functional import Promise
from django.utils.html import format_html
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext, pgettext
from msgspec import Struct

from backwave_django import monitor
from backwave_django.admin.display import cells
from backwave_django.admin.display.charts import Chart, recent_runs_chart
from backwave_django.admin.schedules import rows
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.cron import load_timezone
from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits.keys import job_limit_keys
from backwave_django.core.schedules.schedule import SkipReason
from backwave_django.monitor import ScheduleView, redaction, remedies
from backwave_django.monitor.formats import format_number

#: The CSS class and the icon for each status. A retired schedule is no longer declared in code.
_STATUS_BADGES: Final = {
    "active": ("pulse-live", "▶"),
    "paused": ("paused", "‖"),
    "retired": ("retired", "■"),
    "ended": ("retired", "■"),
    "error": ("pulse-halted", "✖"),
    "overdue": ("pulse-late", "◐"),
    "failing": ("pulse-halted", "✖"),
}
_SKIP_REASON_LABELS: Final[dict[str, Promise]] = {
    SkipReason.MISSED: gettext_lazy("no pump enqueued it in time"),
    SkipReason.CHANGED: gettext_lazy("the rule was changed while it was due"),
    SkipReason.OVERLAP: gettext_lazy("an earlier job had not finished"),
    SkipReason.OWNER_CLOSED: gettext_lazy("the owner of its jobs was closed"),
}


class ScheduleListRow(Struct, frozen=True):
    """One row of the admin's list of schedules, formatted for display."""

    name: str
    wire_name: str
    queue: str
    #: The rule in words, and as it was written, such as a cron expression.
    rule: str
    raw: str
    badge: object
    notes: tuple[str, ...]
    next_at: object
    runs: Chart | None
    last: object
    skipped: str


def build_schedule_row(view: ScheduleView, *, clock: datetime) -> ScheduleListRow:
    """Return the list row of a schedule."""
    row = view.schedule
    zone = rows.describe_zone(view) if view.follows else row.timezone
    next_at = _format_next_run(view.next_at, row.timezone, clock=clock)
    if view.follows and row.no_overlap and view.next_at:  # The stored rule is that of its walks.
        next_at = _("differs by row")
    return ScheduleListRow(
        name=row.name,
        wire_name=view.follows.get("job", row.wire_name),
        queue=row.queue,
        rule=view.rule,
        raw=f"{view.raw} {zone}" if row.cron or "cron" in view.follows else view.raw,
        badge=cells.badge(*_STATUS_BADGES[view.status], view.label),
        notes=tuple(_status_notes(view)),
        next_at=next_at,
        runs=recent_runs_chart(view.runs),
        last=cells.state_badge(view.runs[0].state) if view.runs else cells.EMPTY_CELL,
        skipped=_describe_skipped_runs(view),
    )


def schedule_page_context(
    view: ScheduleView, *, clock: datetime, sees_arguments: bool
) -> dict[str, Any]:
    """Return the template context of a schedule's page."""
    row = view.schedule
    list_row = build_schedule_row(view, clock=clock)
    if sees_arguments:
        arguments = redaction.render_masked_arguments(row.payload, row.wire_name)
    else:
        arguments = redaction.render_types_without_values(row.payload)
    return {
        "row": list_row,
        "view": view,
        # A schedule that keeps up often has one waiting run.
        "waiting": monitor.describe_waiting_runs(row.name, at_least=2 if view.next_at else 1),
        "badge": list_row.badge,
        "facts": tuple(_schedule_summary_fields(view, clock)),
        "row_counts": tuple(rows.iter_count_fields(view, clock=clock)) if view.follows else (),
        "row_links": rows.build_job_queries(view) if view.follows else (),
        "polls": bool(view.follows) and row.no_overlap,
        "next_runs": [
            (
                cells.relative_time_html(run_at, now=clock),
                *_format_in_schedule_and_user_zones(run_at, row.timezone),
            )
            for run_at in monitor.next_runs(view, clock=clock)
        ],
        "arguments": arguments,
        "sees_arguments": sees_arguments,
    }


def _status_notes(view: ScheduleView) -> Iterator[str]:
    if view.problem:
        yield view.problem
    # A schedule that is paused although it is enabled falls under the pause of everything.
    if view.status is monitor.ScheduleStatus.PAUSED and view.schedule.enabled:
        text = _("All queues and schedules are paused. To resume them, run: %(command)s")
        yield text % {"command": remedies.format_manage_command("backwave_resume") + " --all"}
    if view.status is monitor.ScheduleStatus.OVERDUE:
        yield _("The last scheduled run did not start. Start a pump that knows this job type.")
    if view.status is monitor.ScheduleStatus.FAILING:
        stuck = _("The last walk has failed or is still waiting, so rows get no runs.")
        yield stuck if view.is_walk_stuck else _("The last scheduled runs failed.")
    if view.missed_at is not None and view.follows:
        text = _("Rows missed their runs, most recently at %(at)s.")
        yield text % {"at": cells.format_exact_time(view.missed_at)}
    elif view.missed_at is not None:
        yield _("The run scheduled for %(at)s was skipped.") % {
            "at": cells.format_exact_time(view.missed_at)
        }
    if view.drift:
        text = _("Differs from the code (%(what)s). Run migrate to update the schedule.")
        yield text % {"what": ", ".join(view.drift)}


def _rule_fields(view: ScheduleView) -> Iterator[tuple[str, object]]:
    row = view.schedule
    yield _("Rule"), f"{view.rule or '-'} · {view.raw}"
    yield _("Time zone"), row.timezone
    for label, instant in (
        (pgettext("a schedule's first time", "Start"), row.start_at),
        (pgettext("a schedule's last time", "End"), row.end_at),
    ):
        if instant is not None:
            yield label, _format_in_schedule_and_user_zones(instant, row.timezone)[0]
    yield _("Job type"), readable_job_name(row.wire_name)
    yield _("Queue"), row.queue
    yield _("Priority"), row.priority
    yield _("Missed runs"), row.get_catch_up_display()
    overlap = _("skip if unfinished")
    yield _("Overlap"), overlap if row.no_overlap else _("allowed")
    yield _("Skipped"), _describe_skipped_runs(view)


def _schedule_summary_fields(view: ScheduleView, clock: datetime) -> Iterator[tuple[str, object]]:
    row = view.schedule
    yield from rows.iter_rule_fields(view) if view.follows else _rule_fields(view)
    if view.is_defined_in_code:
        # Only a schedule that code has saved at run time has a ``shape``.
        yield _("Saved by") if row.shape else _("Declared in code by"), row.owner
    yield _("Created"), cells.relative_time_html(row.created_at, now=clock)
    if row.retired_at is not None:
        yield _("Retired"), cells.relative_time_html(row.retired_at, now=clock)
    for limit_key in job_limit_keys(row.limit_key):
        yield _("Limit key"), limit_key
    if row.share:
        yield pgettext("a group of jobs that takes turns with others", "Share"), row.share
    if row.about:
        yield _("About"), row.about
    if row.job_owner:
        yield _("Owner of its jobs"), row.job_owner


def _describe_skipped_runs(view: ScheduleView) -> str:
    row = view.schedule
    if not row.skipped or row.last_skipped_at is None:
        return cells.EMPTY_CELL
    text = ngettext("%(count)s run", "%(count)s runs", row.skipped)
    reason = _SKIP_REASON_LABELS.get(row.last_skip_reason or "", "")
    if view.follows and row.last_skip_reason == SkipReason.MISSED:
        reason = _("no worker started it in time")
    params = {
        "count": format_number(row.skipped),
        "at": cells.format_exact_time(row.last_skipped_at),
        "why": reason,
    }
    return (text + _(" (last: %(at)s, %(why)s)")) % params


def _format_next_run(moment: datetime | None, zone: str, *, clock: datetime) -> object:
    if moment is None:
        return cells.EMPTY_CELL
    in_schedule_zone, _in_user_zone = _format_in_schedule_and_user_zones(moment, zone)
    return format_html(
        '{}<div class="bw-note">{}</div>',
        cells.relative_time_html(moment, now=clock),
        in_schedule_zone,
    )


def _format_in_schedule_and_user_zones(moment: datetime, zone: str) -> tuple[str, str]:
    """Return an instant in the schedule's time zone, and in the user's."""
    try:
        in_schedule_zone = moment.astimezone(load_timezone(zone))
    except InvalidOption, OverflowError:  # a zone, or a date in it, that this machine lacks
        in_schedule_zone = moment
    return f"{in_schedule_zone:%Y-%m-%d %H:%M:%S %Z}", cells.format_exact_time(moment)
