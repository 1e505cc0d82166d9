"""Schedules: when each runs, and how its last runs ended."""

from __future__ import annotations

from datetime import datetime
from typing import Any, Final

from django.http import HttpRequest
from django.utils.html import format_html
from django.utils.translation import gettext_lazy

from backwave_django import monitor
from backwave_django.admin.base.actions import About, ActingAdmin
from backwave_django.admin.base.pages import OnePageAdmin
from backwave_django.admin.base.permissions import has_perm, sees_sensitive
from backwave_django.admin.display import cells
from backwave_django.admin.schedules.actions import ACTIONS, ADD

IN_CODE: Final = gettext_lazy("This schedule is defined in code. Change it there.")


class ScheduleAdmin(OnePageAdmin, ActingAdmin):
    """A list of schedules, and a page for each."""

    row_actions = ACTIONS
    adds = ADD
    kind = "schedule"

    def get_target(
        self, request: HttpRequest, key: str, *, clock: datetime
    ) -> monitor.ScheduleView | None:
        """Return a schedule, paused and retired ones included."""
        return monitor.schedule_view(key, clock=clock)

    def about(self, target: monitor.ScheduleView, *, clock: datetime) -> About:
        """Describe a schedule for the confirmation page: its status and when it runs."""
        from backwave_django.admin.schedules.pages import row_of  # noqa: PLC0415

        row = row_of(target, clock=clock)
        code_note = [IN_CODE] if target.of_code else []
        return About(target.schedule, [row.badge, f"{row.rule or '-'} · {row.raw}", *code_note])

    def get_list_context(self, request: HttpRequest, *, clock: datetime) -> dict[str, Any]:
        """Return the template context, with a row for each schedule.

        If there are too many schedules, it has only some of them.
        """
        from backwave_django.admin.display.charts import day_chart  # noqa: PLC0415
        from backwave_django.admin.schedules.pages import row_of  # noqa: PLC0415
        from backwave_django.monitor.schedules import MAX_FURTHER  # noqa: PLC0415

        first_name = request.GET.get("from", "").strip()
        views = monitor.schedule_views(clock=clock, begin=first_name)
        is_partial_list = bool(first_name) or (
            len(views) >= MAX_FURTHER and self.get_queryset(request)[len(views) :].exists()
        )
        return {
            "begin": first_name,
            "is_part": is_partial_list,
            "rows": [(row_of(view, clock=clock), self.row_url(view.schedule.pk)) for view in views],
            "chart": None if is_partial_list else day_chart(views, clock=clock),
            "may_add": self.has_add_permission(request),
        }

    def details(
        self, request: HttpRequest, target: monitor.ScheduleView, *, clock: datetime
    ) -> dict[str, Any]:
        """Return the context of a schedule's page, with its next and its last runs."""
        from backwave_django.admin.schedules.pages import page_context  # noqa: PLC0415

        name = target.schedule.name
        return {
            **page_context(target, clock=clock, sees_arguments=sees_sensitive(request)),
            "title": name,
            "runs": [self._run(run, clock) for run in target.runs],
            "in_code": IN_CODE if target.of_code else "",
            "buttons": self.buttons(request, target, target.schedule),
            "back": self.url("changelist"),
            "sees_jobs": has_perm(request, "view_job"),
        }

    def _run(self, run: monitor.Run, clock: datetime) -> tuple[object, object, object]:
        url = self.url("change", run.id, model="job")
        link = format_html('<a href="{}">{}</a>', url, cells.exact(run.scheduled_for))
        return link, cells.state_badge(run.state), cells.instant(run.terminal_at, now=clock)
