"""The form of a schedule that belongs to the database, not to code."""

from datetime import datetime
from typing import Any, Final

from django import forms
from django.conf import settings
from django.http import HttpRequest
from django.utils.timezone import override as override_timezone
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, pgettext_lazy

from backwave_django import monitor
from backwave_django.admin.argument_fields import JsonField, coerce_json_arguments
from backwave_django.admin.base.actions import ActionForm
from backwave_django.admin.base.permissions import can_view_sensitive_data
from backwave_django.admin.schedules.job_types import schedulable_types
from backwave_django.core import bounds
from backwave_django.core.cron import MAX_EXPRESSION_CHARS, load_timezone, normalize_timezone_name
from backwave_django.core.errors import InvalidOption, UnknownJobType, UsageError
from backwave_django.core.strings import match_ignoring_case
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.payload.extended_types import MASK
lazy from backwave_django.admin.schedules import arguments as saved
lazy from backwave_django.admin.schedules.arguments import render_masked_arguments

#: The form's field for each option that an error can name, where the two names differ.
_FIELD_BY_OPTION: Final = {"": "arguments", "job": "arguments", "job name": "wire_name"}
_MAX_DATE_CHARS: Final = 64


class ScheduleForm(ActionForm):
    """The form of a schedule: its job type, its arguments, and when it runs."""

    name = forms.CharField(label=gettext_lazy("Name"), max_length=bounds.MAX_SCHEDULE_CHARS)
    wire_name = forms.ChoiceField(
        label=gettext_lazy("Job type"),
        help_text=gettext_lazy("Your code declares these job types with schedulable=True."),
    )
    arguments = JsonField(
        label=gettext_lazy("Arguments"),
        widget=forms.Textarea(attrs={"rows": 4, "cols": 60}),
        initial="{}",
        help_text=gettext_lazy(
            'JSON: an object of named arguments, such as {"days": 30}, or a list.'
        ),
    )
    cron = forms.CharField(
        label=gettext_lazy("Cron expression"),
        required=False,
        max_length=MAX_EXPRESSION_CHARS,
        help_text=gettext_lazy(
            "Minute, hour, day of month, month, day of week. If you restrict both days, the "
            "schedule runs when either matches; if one of them starts with *, both must match."
        ),
    )
    every = forms.CharField(
        label=gettext_lazy("Or an interval"),
        required=False,
        max_length=32,
        help_text=gettext_lazy("At least one second: 90, 15m, 4h, 1d."),
    )
    timezone = forms.CharField(
        label=gettext_lazy("Time zone"),
        max_length=64,
        help_text=gettext_lazy(
            "The time zone of the cron expression, the start, the end and any times in the "
            "arguments, as an IANA name such as Europe/Zurich."
        ),
    )
    start_at = forms.CharField(
        label=pgettext_lazy("a schedule's first time", "Start"),
        required=False,
        max_length=_MAX_DATE_CHARS,
        help_text=gettext_lazy(
            "Optional: 2027-01-08, or 2027-01-08 09:00. An interval runs at its start, and counts "
            "from there."
        ),
    )
    end_at = forms.CharField(
        label=pgettext_lazy("a schedule's last time", "End"),
        required=False,
        max_length=_MAX_DATE_CHARS,
        help_text=gettext_lazy("Optional: the last day or time at which the schedule may run."),
    )
    catch_up = forms.ChoiceField(
        label=gettext_lazy("Missed runs"),
        choices=[
            ("coalesce", gettext_lazy("make up for them with one job")),
            ("skip", gettext_lazy("skip them")),
        ],
    )
    no_overlap = forms.BooleanField(
        label=gettext_lazy("Skip if unfinished"),
        required=False,
        help_text=gettext_lazy("Skip a run while an earlier job of the schedule is unfinished."),
    )
    queue = forms.CharField(
        label=gettext_lazy("Queue"),
        required=False,
        max_length=bounds.MAX_QUEUE_CHARS,
        help_text=gettext_lazy("Leave it empty to use the queue of the job type."),
    )
    priority = forms.IntegerField(
        label=gettext_lazy("Priority"),
        required=False,
        help_text=gettext_lazy(
            "From -100 to 100; higher runs first. Leave it empty to use the priority of the job "
            "type."
        ),
    )

    def __init__(
        self, data: Any, *, target: monitor.ScheduleView | None, request: HttpRequest
    ) -> None:
        super().__init__(data, target=target, request=request)
        self._target = target
        choice = self.fields["wire_name"]
        assert isinstance(choice, forms.ChoiceField)
        choice.choices = [(name, name) for name in schedulable_types()]
        if target is not None:
            self.fields["name"].disabled = True
            stored_type = target.schedule.wire_name
            if stored_type not in schedulable_types():
                label = _("%(type)s (no longer schedulable)") % {"type": stored_type}
                choice.choices = [
                    (stored_type, label),
                    *((name, name) for name in schedulable_types()),
                ]
            if not can_view_sensitive_data(request):
                # Users who may not see the arguments leave them as they are.
                del self.fields["arguments"]
            elif MASK in self.initial["arguments"]:
                note = _("Leave %(mask)s as it is to keep the secret.") % {"mask": MASK}
                self.fields["arguments"].help_text = f"{self.fields['arguments'].help_text} {note}"

    def get_initial_values(self, target: monitor.ScheduleView | None) -> dict[str, Any]:
        """Return the schedule's values as the initial values of the fields."""
        if target is None:
            return {"timezone": settings.TIME_ZONE}
        row = target.schedule
        every = row.every_seconds
        # The job type's own values are shown as empty fields, so that they follow a new type.
        job_type = registry.find(row.wire_name) if row.wire_name in schedulable_types() else None
        return {
            "name": row.name,
            "wire_name": row.wire_name,
            "arguments": render_masked_arguments(row),
            "cron": row.cron or "",
            # The number of seconds is shown without trailing zeros: "90", not "90.000000".
            "every": "" if every is None else f"{every:.6f}".rstrip("0").rstrip("."),
            "timezone": row.timezone,
            "start_at": _format_local_time(row.start_at, row.timezone),
            "end_at": _format_local_time(row.end_at, row.timezone),
            "catch_up": row.catch_up,
            "no_overlap": row.no_overlap,
            "queue": "" if job_type and row.queue == job_type.queue else row.queue,
            "priority": "" if job_type and row.priority == job_type.priority else row.priority,
        }

    def field_name_for_error(self, error: UsageError) -> str:
        """Return the name of the field that an error is about.

        The default is ``arguments``.
        """
        if isinstance(error, UnknownJobType):
            return "wire_name"
        option = super().field_name_for_error(error)
        return _FIELD_BY_OPTION.get(option, option)

    def _convert_arguments(self) -> object:
        """Return the arguments with their secrets, and with the types that the job declares."""
        wire_name = self.cleaned_data["wire_name"]
        job_type = registry.get(wire_name)
        arguments = self.cleaned_data["arguments"]
        stored: object = (), {}
        untouched: set[str | int] = set()
        if self._target is not None:
            if job_type is registry.find(self._target.schedule.wire_name):
                stored = saved.read_stored_call(self._target.schedule)
                untouched = saved.find_unchanged_arguments(arguments, self._target.schedule)
            arguments = saved.restore_masked_arguments(arguments, self._target.schedule)
        try:
            zone = load_timezone(normalize_timezone_name(self.cleaned_data.get("timezone", "UTC")))
        except InvalidOption:
            zone = None  # Saving the schedule reports this.
        with override_timezone(zone):
            return coerce_json_arguments(
                job_type, arguments, stored=stored, untouched=untouched, on_notes=self.notes.extend
            )

    def clean(self) -> None:
        """Convert the arguments. If the type is no longer schedulable, refuse changes to them."""
        wire_name = self.cleaned_data.get("wire_name")
        if wire_name is None:
            return
        if wire_name in schedulable_types():
            if "arguments" in self.cleaned_data:
                try:
                    self.cleaned_data["arguments"] = self._convert_arguments()
                except forms.ValidationError as error:
                    self.add_error("arguments", error)
            return
        text = _("This job type is no longer schedulable, so you can only change when it runs.")
        for name in {"arguments", "queue", "priority"}.intersection(self.changed_data):
            self.add_error(name, text)

    def clean_queue(self) -> str:
        """Refuse a queue that nothing uses, unless the schedule has it already."""
        queue: str = self.cleaned_data["queue"]
        if queue in {"", self.initial.get("queue")}:
            return queue
        in_use = monitor.queues_in_use()
        if known_queue := match_ignoring_case(queue, in_use):
            return known_queue
        message = _("No group serves this queue. Use one of: %(queues)s.")
        raise forms.ValidationError(message, params={"queues": ", ".join(sorted(in_use)[:20])})


def _format_local_time(instant: datetime | None, zone: str) -> str:
    """Return a start or an end for the form. It has an offset only if it would be ambiguous."""
    if instant is None:
        return ""
    try:
        local = instant.astimezone(load_timezone(zone))
    except InvalidOption, OverflowError:  # a zone, or a date in it, that this machine lacks
        return instant.isoformat(" ")
    # ``fold`` marks the second occurrence of a local time, after the clocks were set back.
    return (local if local.fold else local.replace(tzinfo=None)).isoformat(" ")
