"""Schedules: when each runs, and how its last runs ended."""

from datetime import datetime
from typing import Any, Final

from django.http import HttpRequest
from django.utils.html import format_html
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from backwave_django import monitor
from backwave_django.admin.base.actions import ConfirmationDetails, RowActionsAdmin
from backwave_django.admin.base.conflicts import filter_changes
from backwave_django.admin.base.pages import SinglePageListAdmin
from backwave_django.admin.base.permissions import can_view_sensitive_data, has_perm
from backwave_django.admin.display import cells
from backwave_django.admin.schedules.actions import ACTIONS, ADD_SCHEDULE_ACTION
from backwave_django.monitor.formats import format_instant
lazy from backwave_django.admin.display.charts import upcoming_runs_chart
lazy from backwave_django.admin.schedules.pages import build_schedule_row, schedule_page_context
lazy from backwave_django.monitor.schedules import MAX_EXTRA_SCHEDULES

DEFINED_IN_CODE_NOTE: Final = gettext_lazy("This schedule is defined in code. Change it there.")
_WALKS_SHOWN: Final = 3
_ROW_JOBS_SHOWN: Final = 10


class ScheduleAdmin(SinglePageListAdmin, RowActionsAdmin):
    """A list of schedules, and a page for each."""

    row_actions = ACTIONS
    add_action = ADD_SCHEDULE_ACTION
    audit_target_kind = "schedule"

    def get_target(
        self, request: HttpRequest, key: str, *, clock: datetime
    ) -> monitor.ScheduleView | None:
        """Return a schedule, paused and retired ones included."""
        return monitor.read_schedule_view(key, clock=clock)

    def describe_target(
        self, target: monitor.ScheduleView, *, clock: datetime
    ) -> ConfirmationDetails:
        """Describe a schedule for the confirmation page: its status and when it runs."""
        row = build_schedule_row(target, clock=clock)
        code_note = [DEFINED_IN_CODE_NOTE] if target.is_defined_in_code else []
        return ConfirmationDetails(
            target.schedule, [row.badge, f"{row.rule or '-'} · {row.raw}", *code_note]
        )

    def get_list_context(self, request: HttpRequest, *, clock: datetime) -> dict[str, Any]:
        """Return the template context, with a row for each schedule.

        If there are too many schedules, it has only some of them.
        """
        first_name = request.GET.get("from", "").strip()
        views = monitor.read_schedule_views(clock=clock, begin=first_name)
        # The list is partial if it starts at a name, or if the table has more rows than were read.
        is_partial_list = bool(first_name) or (
            len(views) >= MAX_EXTRA_SCHEDULES and self.get_queryset(request)[len(views) :].exists()
        )
        return {
            "begin": first_name,
            "is_part": is_partial_list,
            "rows": [
                (build_schedule_row(view, clock=clock), self.row_url(view.schedule.pk))
                for view in views
            ],
            "chart": None if is_partial_list else upcoming_runs_chart(views, clock=clock),
            "may_add": self.has_add_permission(request),
        }

    def get_detail_context(
        self, request: HttpRequest, target: monitor.ScheduleView, *, clock: datetime
    ) -> dict[str, Any]:
        """Return the context of a schedule's page, with its next and its last runs."""
        name = target.schedule.name
        manual_runs = monitor.read_manual_runs(target.schedule)
        own_runs = target.walks if target.follows else target.runs
        runs = sorted([*manual_runs, *own_runs], key=lambda run: run.scheduled_for, reverse=True)
        walks: list[monitor.ScheduledRun] = []
        if target.follows:
            walks, runs = runs[:_WALKS_SHOWN], list(target.runs[:_ROW_JOBS_SHOWN])
        return {
            **schedule_page_context(
                target, clock=clock, sees_arguments=can_view_sensitive_data(request)
            ),
            "title": name,
            "runs": [(*self._build_run_row(run, clock), run in manual_runs) for run in runs],
            "walks": [(*self._build_run_row(run, clock), run in manual_runs) for run in walks],
            "pause": _describe_pause(request, target, clock=clock),
            "in_code": DEFINED_IN_CODE_NOTE if target.is_defined_in_code else "",
            "buttons": self.get_action_buttons(request, target, target.schedule),
            "back": self.url("changelist"),
            "sees_jobs": has_perm(request, "view_job"),
        }

    def _build_run_row(
        self, run: monitor.ScheduledRun, clock: datetime
    ) -> tuple[object, object, object]:
        url = self.url("change", run.id, model="job")
        link = format_html('<a href="{}">{}</a>', url, cells.format_exact_time(run.scheduled_for))
        return (
            link,
            cells.state_badge(run.state),
            cells.relative_time_html(run.terminal_at, now=clock),
        )


def _describe_pause(request: HttpRequest, view: monitor.ScheduleView, *, clock: datetime) -> str:
    """Return who has paused a schedule and why, if the user may read the audit log."""
    if view.schedule.enabled or not has_perm(request, "view_operatoraction"):
        return ""
    changes = filter_changes(target_kind="schedule", target=view.schedule.name)
    entry = changes.filter(action__in=["pause", "resume"]).first()
    if entry is None or entry.action != "pause":
        return ""
    params = {"who": entry.actor_name, "when": format_instant(entry.at, now=clock)}
    sentences = [_("%(who)s paused it %(when)s.") % params]
    if entry.reason:
        sentences.append(_("Reason: “%(reason)s”.") % {"reason": entry.reason})
    return " ".join(sentences)
