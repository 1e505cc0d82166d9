"""Job types: how often each runs and fails, how long that takes, and the actions on a type."""

import inspect
from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Any, Final

from django.http import HttpRequest
from django.utils.http import urlencode
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy
from msgspec.structs import replace

from backwave_django import monitor, operations
from backwave_django.admin.base.actions import (
    Action,
    ActionForm,
    ActionMessage,
    Button,
    ConfirmationDetails,
    RowActionsAdmin,
    nothing_changed_message,
)
from backwave_django.admin.base.pages import SinglePageListAdmin
from backwave_django.admin.base.pauses import PauseForm, resolve_pause_end, warn_of_global_pause
from backwave_django.admin.base.permissions import has_perm
from backwave_django.conf import get_config
from backwave_django.core.actions import Actor
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.settings.fields import format_value
from backwave_django.jobs.enqueue.limits import Limit
from backwave_django.jobs.ids import parse_id_or_none
from backwave_django.models import Job, JobType, OperatorAction
lazy from backwave_django.admin.display import charts, history
lazy from backwave_django.admin.run_form import RunJobForm, bind_form_arguments
lazy from backwave_django.monitor.call_sizes import (
    describe_call_size,
    explain_small_calls,
    read_usual_call_size,
)
lazy from backwave_django.monitor.isolation import describe_isolation
lazy from backwave_django.monitor.retention import describe_type_retention

#: The maximum number of types in the list.
MAX_SHOWN: Final = 200


def _build_run_form(*args: Any, **kwargs: Any) -> ActionForm:
    """Build a ``RunJobForm``. Naming that class in the action would load its module at startup."""
    return RunJobForm(*args, **kwargs)


def _run_job_now(
    view: monitor.JobTypeView, values: Mapping[str, Any], **actor_and_now: Any
) -> ActionMessage:
    if view.admin_runnable_job_type is None:
        return nothing_changed_message(
            _("this job type cannot be run here: its code needs schedulable=True")
        )
    call = bind_form_arguments(view.admin_runnable_job_type, values)
    handle = operations.run_job_type(view.name, call.args, call.kwargs, **actor_and_now)
    if handle.created:
        text = _("Enqueued a job of type %(type)s.") % {"type": view.name}
        return ActionMessage(text, key=str(handle.id))
    jobs = Job.objects.using(get_config().database)
    if jobs.filter(
        pk=handle.id, if_duplicate__in=["replace", "debounce"], terminal_at=None
    ).exists():
        text = _(
            "No job was added. A waiting job has the same unique key, and gets your arguments."
        )
        return ActionMessage(text, key=str(handle.id))
    message = nothing_changed_message(_("another job already has this unique key"))
    return replace(message, key=str(handle.id))


def _is_same_run(entry: OperatorAction, message: ActionMessage) -> bool:
    """Return whether a concurrent action, logged as ``entry``, enqueued the same arguments."""
    # ``message.key`` is the ID of the job that our own action has just enqueued.
    if entry.action != "run" or not message.key or entry.after["job"] == message.key:
        return False
    jobs = Job.objects.using(get_config().database)
    first, second = (
        jobs.filter(pk=job_id).values_list("payload", flat=True).first()
        for job_id in (entry.after["job"], message.key)
    )
    return first == second


def _changes_pause(entry: OperatorAction, _message: ActionMessage) -> bool:
    """Return whether a concurrent action, logged as ``entry``, paused or resumed the type."""
    return entry.action != "run"


RUN_NOW_ACTION: Final[Action[monitor.JobTypeView]] = Action(
    name="run",
    permission="run_jobtype",
    label=gettext_lazy("Run one job now"),
    effect=gettext_lazy("This enqueues one job, which is due now."),
    applies_to=lambda view: view.admin_runnable_job_type is not None,
    form=_build_run_form,
    conflicts_with=_is_same_run,
    run=_run_job_now,
)


def _pause_job_type(
    view: monitor.JobTypeView, values: Mapping[str, Any], *, actor: Actor, now: datetime
) -> ActionMessage:
    until = resolve_pause_end(values, now=now)
    if not operations.pause_job_type(view.name, until=until, actor=actor, now=now):
        return nothing_changed_message(_("the job type is already paused for longer"))
    return ActionMessage(_("Paused job type %(type)s.") % {"type": readable_job_name(view.name)})


def _resume_job_type(
    view: monitor.JobTypeView, _values: Mapping[str, Any], **actor_and_now: Any
) -> ActionMessage:
    if not operations.resume_job_type(view.name, **actor_and_now):
        return nothing_changed_message(_("the job type is not paused"))
    text = _("Resumed job type %(type)s.") % {"type": readable_job_name(view.name)}
    return ActionMessage(" ".join([text, *warn_of_global_pause(view)]))


PAUSE_ACTION: Final[Action[monitor.JobTypeView]] = Action(
    name="pause",
    permission="pause_jobtype",
    label=gettext_lazy("Pause job type"),
    effect=gettext_lazy(
        "No job of this type starts, in any queue, until the pause ends. Waiting jobs use no "
        "attempts, but their deadlines still apply. Running jobs and other types continue, and "
        "your code can still enqueue jobs."
    ),
    applies_to=lambda view: view.pause is None,
    warnings=lambda view: monitor.schedule_backlog_warnings(view.name),
    form=PauseForm,
    reason_required=True,
    conflicts_with=_changes_pause,
    run=_pause_job_type,
)
RESUME_ACTION: Final[Action[monitor.JobTypeView]] = Action(
    name="resume",
    permission="pause_jobtype",
    label=gettext_lazy("Resume job type"),
    effect=gettext_lazy("This ends the pause of this type. Its jobs keep their usual order."),
    applies_to=lambda view: view.pause is not None,
    reason_required=True,
    warnings=warn_of_global_pause,
    conflicts_with=_changes_pause,
    run=_resume_job_type,
)


class JobTypeAdmin(SinglePageListAdmin, RowActionsAdmin):
    """The admin pages for job types: a list with statistics, and a detail page for each type."""

    row_actions = (PAUSE_ACTION, RESUME_ACTION, RUN_NOW_ACTION)
    audit_target_kind = "job_type"

    def get_list_context(self, request: HttpRequest, *, clock: datetime) -> dict[str, Any]:
        """Return a row for each job type.

        Paused types and failing types come first.
        """
        span = history.get_requested_span(request)
        views = monitor.read_job_type_views(clock=clock, span=span)
        rows = [
            (
                view,
                self.row_url(view.name),
                history.format_attempt_stats(view.history.total),
                charts.attempts_sparkline(view.history),
                list(_list_short_notes(view)),
                [
                    Button(
                        action.label, self.url(action.name, view.name), view.name, destructive=False
                    )
                    for action in self.row_actions
                    if action.applies_to(view) and self.has_action_permission(request, action)
                ],
            )
            for view in views[:MAX_SHOWN]
        ]
        return {
            "rows": rows,
            "left_out": len(views) - len(rows),
            **history.time_span_links_context(span),
        }

    def get_target(
        self, request: HttpRequest, key: str, *, clock: datetime
    ) -> monitor.JobTypeView | None:
        """Return the job type ``key`` with its statistics, or ``None`` if it is unknown."""
        return monitor.read_job_type_view(
            key, clock=clock, span=history.get_requested_span(request)
        )

    def describe_target(
        self, target: monitor.JobTypeView, *, clock: datetime
    ) -> ConfirmationDetails:
        """Describe a job type for the confirmation page.

        The description has the summary of its docstring and its queue.
        """
        return ConfirmationDetails(
            JobType(pk=target.name),
            [*_describe_job_type(target), *_describe_pause(target, clock=clock)],
        )

    def get_detail_context(
        self, request: HttpRequest, target: monitor.JobTypeView, *, clock: datetime
    ) -> dict[str, Any]:
        """Return the template context of a job type's page: its description and charts."""
        query = urlencode({"type": target.name})
        jobs_url = f"{self.url('changelist', model='job')}?{query}"
        description = _describe_job_type(target)
        queue = target.declared.queue if target.declared else ""
        description.append(describe_type_retention(target.name, queue=queue))
        if target.declared and not RUN_NOW_ACTION.applies_to(target):
            description.append(
                _("To run or correct its jobs in the admin, declare it with schedulable=True.")
            )
        notes = [
            *_describe_pause(target, clock=clock),
            *describe_isolation(target.name, clock=clock),
        ]
        if target.declared and (size := read_usual_call_size(target.declared)):
            description.append(_("It runs %(size)s.") % {"size": describe_call_size(size)})
            notes += explain_small_calls(target.declared, size)
        return {
            "title": readable_job_name(target.name),
            "description": description,
            "notes": notes,
            **history.history_charts_context(target.history),
            "buttons": self.get_action_buttons(request, target, JobType(pk=target.name)),
            "jobs_url": jobs_url if has_perm(request, "view_job") else "",
            "back": self.url("changelist"),
        }

    def url_after_action(self, request: HttpRequest, key: str) -> str:
        """Return the URL of the job that was enqueued, if the user may see it."""
        # After "Run one job now", the key is the new job's ID. Otherwise, it is the type's name.
        if parse_id_or_none(key) is not None and has_perm(request, "view_job"):
            return self.url("change", key, model="job")
        return super().url_after_action(request, key)


def _list_short_notes(view: monitor.JobTypeView) -> Iterator[str]:
    has_run = view.history.total.succeeded > 0
    if has_run and view.declared and (size := read_usual_call_size(view.declared)):
        yield describe_call_size(size)
    if RUN_NOW_ACTION.applies_to(view):
        yield _("can be run from the admin")


def _describe_pause(view: monitor.JobTypeView, *, clock: datetime) -> list[str]:
    if view.pause is None:
        return []
    return [
        " ".join(
            [
                monitor.describe_pause(view.pause, clock=clock),
                *monitor.describe_jobs_held_by_type_pause(view.name),
            ]
        )
    ]


def _describe_job_type(view: monitor.JobTypeView) -> list[str]:
    job_type = view.declared
    if job_type is None:
        return [_("This job type is only declared in other processes.")]
    docstring = inspect.getdoc(job_type)
    queue = _("Jobs of this type go to queue %(queue)s.") % {"queue": job_type.queue}
    overridden = [
        _(
            '%(option)s is %(value)s. Set by BACKWAVE["JOB_OPTIONS"]["%(key)s"], which overrides '
            "the code."
        )
        % {"option": option, "value": _format_option(job_type.option(option)), "key": key}
        for option, key in job_type.overridden_by.items()
    ]
    summary = docstring.split("\n\n")[:1] if docstring else []
    return [*summary, queue, *overridden]


def _format_option(value: object) -> str:
    if isinstance(value, Limit):
        return f"{value.numbers} ({value.key})"
    if isinstance(value, tuple):
        return f"[{', '.join(map(_format_option, value))}]"
    if isinstance(value, type):
        return value.__qualname__
    return format_value(value)
