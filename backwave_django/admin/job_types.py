"""Job types: how often each runs and fails, how long that takes, and a form that runs one job."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

from django.http import HttpRequest
from django.utils.http import urlencode
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from backwave_django import monitor, operations
from backwave_django.admin.base.actions import About, ActingAdmin, Action, ActionMessage, unchanged
from backwave_django.admin.base.pages import OnePageAdmin
from backwave_django.admin.base.permissions import has_perm
from backwave_django.admin.run_form import RunForm, call_of
from backwave_django.core.settings.fields import format_value
from backwave_django.jobs.enqueue.limits import Limit
from backwave_django.jobs.ids import as_id
from backwave_django.models import JobType

#: The maximum number of types in the list.
MAX_SHOWN: Final = 200


def _run(view: monitor.TypeView, values: Mapping[str, Any], **by: Any) -> ActionMessage:
    if view.runnable is None:
        return unchanged(_("this job type cannot be run here: its code needs schedulable=True"))
    call = call_of(view.runnable, values)
    job_id = operations.run_job_type(view.name, call.args, call.kwargs, **by)
    return ActionMessage(
        _("Enqueued a job of type %(type)s.") % {"type": view.name}, key=str(job_id)
    )


RUN: Final[Action[monitor.TypeView]] = Action(
    name="run",
    permission="run_jobtype",
    label=gettext_lazy("Run one job now"),
    effect=gettext_lazy("This enqueues one job, which is due now."),
    applies_to=lambda view: view.runnable is not None,
    form=RunForm,
    run=_run,
)


class JobTypeAdmin(OnePageAdmin, ActingAdmin):
    """The admin of job types: a list with statistics, and a detail page for each type."""

    row_actions = (RUN,)
    kind = "job_type"

    def get_list_context(self, request: HttpRequest, *, clock: datetime) -> dict[str, Any]:
        """Return a row for each job type. Types with the most failures come first."""
        from backwave_django.admin.display import charts, history  # noqa: PLC0415

        span = history.chosen_span(request)
        views = monitor.type_views(clock=clock, span=span)
        rows = [
            (
                view,
                self.row_url(view.name),
                history.figures(view.history.total),
                charts.attempts_chart(view.history),
            )
            for view in views[:MAX_SHOWN]
        ]
        return {"rows": rows, "left_out": len(views) - len(rows), **history.span_context(span)}

    def get_target(
        self, request: HttpRequest, key: str, *, clock: datetime
    ) -> monitor.TypeView | None:
        """Return the job type ``key`` with its statistics, or ``None`` if it is unknown."""
        from backwave_django.admin.display import history  # noqa: PLC0415

        return monitor.type_view(key, clock=clock, span=history.chosen_span(request))

    def about(self, target: monitor.TypeView, *, clock: datetime) -> About:
        """Describe a job type for the confirmation page: its docstring's summary and its queue."""
        return About(JobType(pk=target.name), [*_description(target)])

    def details(
        self, request: HttpRequest, target: monitor.TypeView, *, clock: datetime
    ) -> dict[str, Any]:
        """Return the template context of a job type's page: its description and charts."""
        from backwave_django.admin.display import history  # noqa: PLC0415

        query = urlencode({"type": target.name})
        jobs = f"{self.url('changelist', model='job')}?{query}"
        return {
            "title": target.name,
            "description": _description(target),
            **history.context(target.history),
            "buttons": self.buttons(request, target, JobType(pk=target.name)),
            "jobs_url": jobs if has_perm(request, "view_job") else "",
            "back": self.url("changelist"),
        }

    def url_after(self, request: HttpRequest, key: str) -> str:
        """Return the URL of the job that was enqueued, if the user may see it."""
        if as_id(key) is not None and has_perm(request, "view_job"):
            return self.url("change", key, model="job")
        return super().url_after(request, key)


def _description(view: monitor.TypeView) -> list[str]:
    known = view.declared
    if known is None:
        return [_("Only other processes know this job type.")]
    text = inspect.getdoc(known) or ""
    queue = _("Jobs of this type go to queue %(queue)s.") % {"queue": known.queue}
    overridden = [
        _('%(option)s is %(value)s. Set by BACKWAVE["JOB_OPTIONS"]["%(key)s"], over the code.')
        % {"option": option, "value": _format_option(known.option(option)), "key": key}
        for option, key in known.set_by.items()
    ]
    return [*text.split("\n\n")[:1], queue, *overridden]


def _format_option(value: object) -> str:
    if isinstance(value, Limit):
        return f"{value.numbers} ({value.key})"
    if isinstance(value, tuple):
        return f"[{', '.join(map(_format_option, value))}]"
    if isinstance(value, type):
        return value.__qualname__
    return format_value(value)
