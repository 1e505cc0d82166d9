"""What people may do to a queue: pause and resume it, limit it, and give it a window."""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final

from django import forms
from django.contrib.admin import widgets
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from backwave_django import operations
from backwave_django.admin.actions import Action, ActionForm, Told
from backwave_django.admin.limit_actions import SET_FOR_QUEUE
from backwave_django.core import bounds
from backwave_django.core.errors import InvalidOption

if TYPE_CHECKING:
    from collections.abc import Mapping
    from datetime import datetime

    from backwave_django.core.contract import Actor
    from backwave_django.monitor import QueueView

UNTIL_TIME: Final = "time"
_DATE: Final = gettext_lazy("Date")
_TIME: Final = gettext_lazy("Time")
SPANS: Final = {
    "30": timedelta(minutes=30),
    "60": timedelta(hours=1),
    "240": timedelta(hours=4),
    "1440": timedelta(days=1),
}


class _DateAndTime(widgets.AdminSplitDateTime):
    """Django's two fields, with a label for each."""

    def __init__(self) -> None:
        super().__init__()
        for part, label in zip(self.widgets, (_DATE, _TIME), strict=True):
            part.attrs["aria-label"] = label


class PauseForm(ActionForm):
    """How long a queue is paused, and why."""

    length = forms.ChoiceField(
        label=gettext_lazy("Pause"),
        required=False,
        choices=[
            ("", gettext_lazy("until you resume it")),
            ("30", gettext_lazy("for 30 minutes")),
            ("60", gettext_lazy("for 1 hour")),
            ("240", gettext_lazy("for 4 hours")),
            ("1440", gettext_lazy("for 1 day")),
            (UNTIL_TIME, gettext_lazy("until a time")),
        ],
    )
    until = forms.SplitDateTimeField(
        label=gettext_lazy("Until"),
        required=False,
        widget=_DateAndTime,
        help_text=gettext_lazy("Only for “until a time”."),
    )


class WindowForm(ActionForm):
    """When a queue is served, and why."""

    window = forms.CharField(
        label=gettext_lazy("Window"),
        required=False,
        max_length=bounds.MAX_WINDOW_CHARS,
        widget=forms.TextInput(attrs={"class": "vTextField"}),
        help_text=gettext_lazy(
            "Local times and a time zone: 20:00-06:00 Europe/Zurich, or "
            "Mon-Fri 08:00-12:00; Sat 09:00-11:00 UTC, or always. Leave it empty to use the "
            "window from the settings."
        ),
    )

    def values_of(self, target: QueueView) -> dict[str, Any]:
        """Return the window that an operator chose."""
        return {"window": "" if target.switches is None else target.switches.window or ""}


def _pause(queue: QueueView, values: Mapping[str, Any], *, actor: Actor, now: datetime) -> Told:
    length = values["length"]
    until = now + SPANS[length] if length in SPANS else None
    if until is not None and values["until"] is not None:
        raise InvalidOption("until", until, _("choose a length or enter a time, not both"))
    if length == UNTIL_TIME or values["until"] is not None:
        until = values["until"]
        if until is None:
            raise InvalidOption("until", until, _("enter a date and a time"))
    operations.pause(queue.name, until=until, actor=actor, now=now)
    return Told(_("Paused queue %(queue)s.") % {"queue": queue.name})


def _resume(queue: QueueView, _values: Mapping[str, Any], **by: Any) -> Told:
    operations.resume(queue.name, **by)
    return Told(_("Resumed queue %(queue)s.") % {"queue": queue.name})


def _open(queue: QueueView, values: Mapping[str, Any], **by: Any) -> Told:
    operations.open_queue(queue.name, values["window"].strip() or None, **by)
    return Told(_("Changed the window of queue %(queue)s.") % {"queue": queue.name})


ACTIONS: Final[tuple[Action[QueueView], ...]] = (
    Action(
        name="pause",
        permission="pause_queue",
        label=gettext_lazy("Pause queue"),
        effect=gettext_lazy(
            "No job of this queue starts until the pause ends. Running jobs continue, and your "
            "code can still enqueue jobs."
        ),
        applies_to=lambda queue: not queue.paused,
        form=PauseForm,
        reason_required=True,
        run=_pause,
    ),
    Action(
        name="resume",
        permission="pause_queue",
        label=gettext_lazy("Resume queue"),
        effect=gettext_lazy("Jobs of this queue start again immediately."),
        applies_to=lambda queue: queue.paused,
        reason_required=True,
        run=_resume,
    ),
    SET_FOR_QUEUE,
    Action(
        name="window",
        permission="change_queue_limit",
        label=gettext_lazy("Set window"),
        effect=gettext_lazy(
            "Outside its window, no job of this queue starts. Running jobs continue, and your "
            "code can still enqueue jobs."
        ),
        form=WindowForm,
        reason_required=True,
        run=_open,
    ),
)
