"""What the pauses of queues and job types share: their form, and a warning about resuming."""

from collections.abc import Iterator, Mapping
from datetime import datetime, timedelta
from typing import Any, Final

from django import forms
from django.contrib.admin import widgets
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, pgettext_lazy

from backwave_django import monitor
from backwave_django.admin.base.actions import ActionForm
from backwave_django.core.errors import InvalidOption
lazy from backwave_django.monitor.schedules import is_global_pause_active

UNTIL_TIME_CHOICE: Final = "time"
_DATE_LABEL: Final = gettext_lazy("Date")
_TIME_LABEL: Final = gettext_lazy("Time")
PAUSE_DURATIONS: Final = {
    "30": timedelta(minutes=30),
    "60": timedelta(hours=1),
    "240": timedelta(hours=4),
    "1440": timedelta(days=1),
}


class _LabelledSplitDateTime(widgets.AdminSplitDateTime):
    """Django's date and time inputs, each with a label for screen readers."""

    def __init__(self) -> None:
        super().__init__()
        for widget, label in zip(self.widgets, (_DATE_LABEL, _TIME_LABEL), strict=True):
            widget.attrs["aria-label"] = label


class PauseForm(ActionForm):
    """The form that asks how long a pause lasts, and why."""

    length = forms.ChoiceField(
        label=pgettext_lazy("verb, followed by how long", "Pause"),
        required=False,
        choices=[
            ("", gettext_lazy("until you resume it")),
            ("30", gettext_lazy("for 30 minutes")),
            ("60", gettext_lazy("for 1 hour")),
            ("240", gettext_lazy("for 4 hours")),
            ("1440", gettext_lazy("for 1 day")),
            (UNTIL_TIME_CHOICE, gettext_lazy("until a specific time")),
        ],
    )
    until = forms.SplitDateTimeField(
        label=gettext_lazy("Until"),
        required=False,
        widget=_LabelledSplitDateTime,
        help_text=gettext_lazy("Only for “until a specific time”."),
    )

    def clean(self) -> None:
        """Ask what the user means if they have entered a time for a pause without an end."""
        if self.cleaned_data.get("until") and not self.cleaned_data.get("length"):
            text = _("You have entered an end. Choose “until a specific time”, or clear the end.")
            self.add_error("length", text)


def resolve_pause_end(values: Mapping[str, Any], *, now: datetime) -> datetime | None:
    """Return the end that a ``PauseForm`` asks for, or ``None``.

    Raises ``InvalidOption``.
    """
    length = values["length"]
    until: datetime | None = values["until"]
    if length in PAUSE_DURATIONS:
        if until is not None:
            raise InvalidOption("until", until, _("choose a duration or enter a time, not both"))
        return now + PAUSE_DURATIONS[length]
    if length != UNTIL_TIME_CHOICE:
        return None
    if until is None:
        raise InvalidOption("until", until, _("enter a date and a time"))
    return until


def warn_of_global_pause(_target: object) -> Iterator[str]:
    """Yield a warning if all queues are paused, so that resuming one thing starts no job."""
    if is_global_pause_active(monitor.database_clock()):
        yield _(
            "All queues are paused, so no job starts yet. To end that, run backwave_resume --all."
        )
