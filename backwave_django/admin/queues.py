"""The Queues page, and its actions: pause, resume, limit and set a window."""

from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Any, Final

from django import forms
from django.http import HttpRequest
from django.utils.http import urlencode
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, pgettext_lazy

from backwave_django import monitor, operations
from backwave_django.admin.base.actions import (
    Action,
    ActionForm,
    ActionMessage,
    ConfirmationDetails,
    RowActionsAdmin,
    nothing_changed_message,
)
from backwave_django.admin.base.pages import SinglePageListAdmin
from backwave_django.admin.base.pauses import PauseForm, resolve_pause_end, warn_of_global_pause
from backwave_django.admin.base.permissions import has_perm
from backwave_django.admin.display import cells
from backwave_django.admin.limits import SET_QUEUE_LIMIT_ACTION
from backwave_django.core import bounds
from backwave_django.core.actions import Actor
from backwave_django.core.limits.windows import Window
from backwave_django.models import Queue
lazy from backwave_django.admin.display import history
lazy from backwave_django.admin.display.charts import attempts_sparkline
lazy from backwave_django.monitor.outages import describe_outage, read_outages


class WindowForm(ActionForm):
    """The form that asks for the hours in which a queue is open, and for a reason."""

    window = forms.CharField(
        label=pgettext_lazy("the hours in which a queue runs", "Window"),
        required=False,
        max_length=bounds.MAX_WINDOW_CHARS,
        widget=forms.TextInput(attrs={"class": "vTextField"}),
        help_text=gettext_lazy(
            "Local times and a time zone: 20:00-06:00 Europe/Zurich, or "
            "Mon-Fri 08:00-12:00; Sat 09:00-11:00 UTC, or always. Leave it empty to use the "
            "window from the settings."
        ),
    )

    def get_initial_values(self, target: monitor.QueueView) -> dict[str, Any]:
        """Return the form's initial value: the window that an operator has set, if any."""
        return {"window": "" if target.queue_row is None else target.queue_row.window or ""}


def _pause_queue(
    queue: monitor.QueueView, values: Mapping[str, Any], *, actor: Actor, now: datetime
) -> ActionMessage:
    until = resolve_pause_end(values, now=now)
    operations.pause(queue.name, until=until, actor=actor, now=now)
    # ``pause`` returns nothing, so read the row to see whether a longer pause has prevailed.
    row = monitor.read_queue_view(queue.name, clock=now).queue_row
    if row is not None and row.paused_until != until:
        return nothing_changed_message(_("the queue is already paused for longer"))
    return ActionMessage(_("Paused queue %(queue)s.") % {"queue": queue.name})


def _resume_queue(
    queue: monitor.QueueView, _values: Mapping[str, Any], **actor_and_now: Any
) -> ActionMessage:
    if not queue.has_own_pause:
        return nothing_changed_message(_("the queue has no pause of its own"))
    operations.resume(queue.name, **actor_and_now)
    text = _("Resumed queue %(queue)s.") % {"queue": queue.name}
    return ActionMessage(" ".join([text, *_warn_of_other_obstacles(queue)]))


def _warn_of_other_obstacles(queue: monitor.QueueView) -> Iterator[str]:
    """Yield what keeps the jobs of a queue from starting after its own pause has ended."""
    if queue.name != bounds.ALL_QUEUES:
        yield from warn_of_global_pause(queue)
    if queue.window is not None and queue.opens_at is not None:
        yield monitor.describe_closed_window(
            queue.name, queue.window, queue.opens_at, clock=queue.clock
        )


def _set_queue_window(
    queue: monitor.QueueView, values: Mapping[str, Any], **actor_and_now: Any
) -> ActionMessage:
    window = values["window"].strip() or None
    stored = queue.queue_row.window if queue.queue_row else None
    normalized = None if window is None else str(Window.parse(window))
    if stored == normalized:
        return nothing_changed_message(_("this window is already set"))
    operations.open_queue(queue.name, window, **actor_and_now)
    return ActionMessage(_("Changed the window of queue %(queue)s.") % {"queue": queue.name})


ACTIONS: Final[tuple[Action[monitor.QueueView], ...]] = (
    Action(
        name="pause",
        permission="pause_queue",
        label=gettext_lazy("Pause queue"),
        effect=gettext_lazy(
            "No job in this queue starts until the pause ends. Running jobs continue, and your "
            "code can still enqueue jobs."
        ),
        applies_to=lambda queue: not queue.has_own_pause,
        form=PauseForm,
        reason_required=True,
        run=_pause_queue,
    ),
    Action(
        name="resume",
        permission="pause_queue",
        label=gettext_lazy("Resume queue"),
        effect=gettext_lazy("This ends the pause of this queue. Its limits still apply."),
        warnings=_warn_of_other_obstacles,
        applies_to=lambda queue: queue.has_own_pause,
        reason_required=True,
        run=_resume_queue,
    ),
    SET_QUEUE_LIMIT_ACTION,
    Action(
        name="window",
        permission="change_queue_limit",
        label=gettext_lazy("Set window"),
        effect=gettext_lazy(
            "Outside its window, no job in this queue starts. Running jobs continue, and your "
            "code can still enqueue jobs."
        ),
        form=WindowForm,
        reason_required=True,
        run=_set_queue_window,
    ),
)


class QueueAdmin(SinglePageListAdmin, RowActionsAdmin):
    """A list of queues, and a page of charts for each."""

    row_actions = ACTIONS
    audit_target_kind = "queue"

    def get_list_context(self, request: HttpRequest, *, clock: datetime) -> dict[str, Any]:
        """Return the template context: the queues, most delayed first, and the waiting shares."""
        views = monitor.sort_queues_by_urgency(monitor.read_queue_views(clock=clock))
        last_hour = monitor.read_attempt_histories(monitor.SPANS["1h"], clock=clock, by="queue")
        outages = self._describe_outages_by_queue(request, clock=clock)
        rows = [
            (
                view,
                attempts_sparkline(last_hour[view.name]),
                self.url("change", view.name),
                _describe_queue_restrictions(view),
                outages.get(view.name, ()),
                cells.relative_time_html(view.counts.oldest_due, now=clock),
                self.get_action_buttons(request, view, Queue(pk=view.name)),
            )
            for view in views
        ]
        waiting = monitor.read_waiting_shares([view.name for view in views], now=clock)
        shares = [(share, cells.relative_time_html(share.due_at, now=clock)) for share in waiting]
        return {
            "queues": rows,
            "shares": shares,
            "is_full": any(view.is_full for view in views),
            "sees_jobs": has_perm(request, "view_job"),
        }

    def _describe_outages_by_queue(
        self, request: HttpRequest, *, clock: datetime
    ) -> dict[str, list[tuple[str, str]]]:
        """Return the outages for which each queue's jobs wait, each as a text and the jobs' URL."""
        notes: dict[str, list[tuple[str, str]]] = {}
        for outage in read_outages(clock=clock):
            for queue in outage.waiting:
                text = _("Some jobs are waiting for an outage to end.")
                url = ""
                if has_perm(request, "view_limit"):
                    text = describe_outage(outage, clock=clock, queue=queue)
                    if has_perm(request, "view_job"):
                        query = {"state": "scheduled", "queue": queue, "limit_key": outage.key}
                        url = f"{self.url('changelist', model='job')}?{urlencode(query)}"
                notes.setdefault(queue, []).append((text, url))
        return notes

    def get_target(self, request: HttpRequest, key: str, *, clock: datetime) -> monitor.QueueView:
        """Return a queue. Every name is valid, even before the queue's first job."""
        return monitor.read_queue_view(key, clock=clock)

    def row_url(self, key: object) -> str:
        """Return the URL of the list, because users return to the list after an action."""
        return self.url("changelist")

    def get_detail_context(
        self, request: HttpRequest, target: monitor.QueueView, *, clock: datetime
    ) -> dict[str, Any]:
        """Return the template context of a queue's page: its state and its charts."""
        queue_history = monitor.read_attempt_history(
            history.get_requested_span(request), clock=clock, queue=target.name
        )
        outages = self._describe_outages_by_queue(request, clock=clock)
        jobs_url = f"{self.url('changelist', model='job')}?{urlencode({'queue': target.name})}"
        return {
            "title": target.name,
            "description": [
                *self.describe_target(target, clock=clock).facts,
                *(text for text, _url in outages.get(target.name, ())),
            ],
            **history.history_charts_context(queue_history),
            "buttons": self.get_action_buttons(request, target, Queue(pk=target.name)),
            "jobs_url": jobs_url if has_perm(request, "view_job") else "",
            "back": self.url("changelist"),
        }

    def describe_target(self, target: monitor.QueueView, *, clock: datetime) -> ConfirmationDetails:
        """Describe a queue for the confirmation page: job counts, pause, window and limits."""
        counts = _("%(due)s due, %(running)s running") % {
            "due": target.counts.due,
            "running": target.counts.running_jobs,
        }
        return ConfirmationDetails(
            Queue(pk=target.name), [counts, *_describe_queue_restrictions(target)]
        )


def _describe_queue_restrictions(view: monitor.QueueView) -> list[str]:
    clock = view.clock
    notes = []
    if view.global_pause is not None:
        notes.append(monitor.describe_pause(view.global_pause, clock=clock))
    if view.has_own_pause and view.queue_row is not None:
        notes.append(monitor.describe_pause(view.queue_row, clock=clock))
    if view.window is not None and view.opens_at is not None:
        notes.append(
            monitor.describe_closed_window(view.name, view.window, view.opens_at, clock=clock)
        )
    elif view.window is not None:
        notes.append(_("Window: %(window)s.") % {"window": view.window})
    if view.counts.of_paused_types:
        notes.append(_("Jobs of paused types: %(count)s.") % {"count": view.counts.of_paused_types})
    return [*notes, *monitor.describe_limits(view.limit)]
