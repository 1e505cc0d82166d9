"""The admin's actions on a job that waits: send its event, or end its wait.

A wait of the kind ``SNOOZE`` is what the pages call a sleep: a wait for a time.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from django import forms
from django.http import HttpRequest
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, pgettext_lazy

from backwave_django import monitor, operations
from backwave_django.admin.base.actions import (
    Action,
    ActionForm,
    ActionMessage,
    nothing_changed_message,
)
from backwave_django.admin.base.conflicts import describe_conflict, filter_changes
from backwave_django.core.errors import InvalidOption, UndecodablePayload
from backwave_django.core.strings import strip_invisible
from backwave_django.jobs.payload.values import decode_value
lazy from backwave_django.admin.jobs.detail import render_step_result
lazy from backwave_django.admin.jobs.selection import MAX_NAMED, JobSelection
lazy from backwave_django.core.lifecycle.checkpoints import WaitKind
lazy from backwave_django.jobs.payload.documents import read_json
lazy from backwave_django.monitor.redaction import collect_secrets


def _pending_wait_names(target: JobSelection, *kinds: WaitKind) -> list[str]:
    """Return the job's waits of these kinds, without events that have come or timed out."""
    waits = [wait for wait in monitor.get_open_waits(target.jobs[0]) if wait.kind in kinds]
    return [
        wait.name
        for wait in waits
        if wait.kind is WaitKind.SNOOZE or wait.name in target.awaited_events
    ]


def _find_pending_wait(target: JobSelection, typed_name: str, *kinds: WaitKind) -> str:
    """Return the name of the job's pending wait that the user typed.

    Raises ``InvalidOption`` if the job has no such wait.
    """
    names = _pending_wait_names(target, *kinds)
    for name in (typed_name, strip_invisible(typed_name)):
        if name in names:
            return name
    text = _("the job is not waiting for “%(name)s”") % {"name": typed_name}
    if names:
        text = _("the job is waiting for “%(names)s”, not for “%(name)s”")
        text %= {"name": typed_name, "names": "”, “".join(names)}
    raise InvalidOption("name", typed_name, text)


class _WaitForm(ActionForm):
    """A form about one wait of a job. If another operator has ended that wait, it says who."""

    # The browser's own message about an empty field would not offer ``null``.
    use_required_attribute = False

    def __init__(self, data: Any, *, target: JobSelection, request: HttpRequest) -> None:
        super().__init__(data, target=target, request=request)
        self._target = target
        self._request = request

    def offer_names(self, names: Sequence[str]) -> None:
        """Turn the name field into a menu of ``names``.

        A submitted name stays in it even if its wait is over, or the browser would select another.
        """
        sent = [self.data["name"]] if self.data.get("name") else []
        choices = [(name, name) for name in dict.fromkeys([*names, *sent])]
        self.fields["name"].widget = forms.Select(choices=choices)

    def clean_name(self) -> str:
        """Raise ``ValidationError`` if an operator has ended this wait, or no wait is left.

        Any other wrong name passes here. ``_find_pending_wait`` refuses it, and lists valid ones.
        """
        name: str = self.cleaned_data["name"]
        pending = _pending_wait_names(self._target, WaitKind.SNOOZE, WaitKind.EVENT)
        if name in pending:
            return name
        conflict = self._describe_earlier_decision(name)
        if not pending:
            text = _("The job is not waiting for “%(name)s”. You changed nothing.")
            self.too_late_reason = conflict or text % {"name": name}
        if problem := conflict or self.too_late_reason:
            raise forms.ValidationError(problem)
        return name

    def _describe_earlier_decision(self, name: str) -> str:
        """Return who has sent this event or ended this wait, by the audit log, or ``""``."""
        changes = filter_changes(target_kind="job", target=str(self._target.jobs[0].pk))
        for entry in changes.filter(action__in=["send_event", "end_wait"]):
            if name in {entry.after.get("event"), entry.after.get("wait")}:
                return describe_conflict(self._request, entry, now=monitor.database_clock())
        return ""


class SendEventForm(_WaitForm):
    """The form that asks for the name of the event to send, and for a choice or else a value."""

    name = forms.CharField(label=gettext_lazy("Event"), strip=False)
    choice = forms.CharField(
        label=gettext_lazy("Answer"), required=False, strip=False, widget=forms.RadioSelect
    )
    value = forms.CharField(
        label=gettext_lazy("Value"),
        required=False,
        help_text=gettext_lazy(
            "JSON. The job's code decides what the value means, so ask its developers if in doubt."
        ),
    )

    def __init__(self, data: Any, *, target: JobSelection, **kwargs: Any) -> None:
        super().__init__(data, target=target, **kwargs)
        names = target.awaited_events
        all_choices = monitor.read_event_choices(target.jobs[0]) if names else {}
        self._choices = {name: all_choices[name] for name in names if name in all_choices}
        if len(names) > 1:
            self.offer_names(names)
        self.fields["choice"].widget.choices = [
            (label, label if len(names) == 1 else f"{name}: {label}")
            for name, choices in self._choices.items()
            for label in choices
        ]
        if not self._choices:
            del self.fields["choice"]
        # If every event has choices, the user never types a value.
        if len(self._choices) == len(names):
            del self.fields["value"]

    def get_initial_values(self, target: JobSelection) -> dict[str, Any]:
        """Return the first event that the job is waiting for, as the initial name."""
        return {"name": next(iter(target.awaited_events), "")}

    def clean(self) -> None:
        """Put what the job gets into ``value``, from the field that belongs to the event."""
        if self.errors:
            return
        try:
            name = _find_pending_wait(self._target, self.cleaned_data["name"], WaitKind.EVENT)
        except InvalidOption as error:
            self.add_usage_error(error)
            return
        self.cleaned_data["name"] = name
        if name in self._choices:
            self.cleaned_data["value"] = self._read_choice(self._choices[name])
        else:
            self.cleaned_data["value"] = self._read_value()

    def _read_choice(self, choices: Mapping[str, str]) -> object:
        label = self.cleaned_data["choice"]
        if label not in choices or self.cleaned_data.get("value"):
            text = _("This event takes only one of these: %s.") % ", ".join(choices)
            raise forms.ValidationError({"choice": text})
        try:
            return decode_value(
                choices[label], wire_name=self._target.jobs[0].wire_name, where=label
            )
        except UndecodablePayload as error:
            raise forms.ValidationError({"choice": str(error)}) from None

    def _read_value(self) -> object:
        """Parse the JSON. Errors give no sample value, because only the job knows its meaning."""
        if not (text := self.cleaned_data["value"]):
            problem = _("Enter the value that the job gets. To send none, type null.")
            raise forms.ValidationError({"value": problem})
        try:
            return read_json(text, option="value")
        except InvalidOption as error:
            problem = _("This is %(problem)s. JSON has text in double quotes.")
            raise forms.ValidationError({"value": problem % {"problem": error.hint}}) from None


class EndWaitForm(_WaitForm):
    """The form that asks which sleep, or which wait for an event, to end."""

    name = forms.CharField(
        label=pgettext_lazy("noun: a job's sleep or wait for an event", "Wait"), strip=False
    )

    def __init__(self, data: Any, *, target: JobSelection, **kwargs: Any) -> None:
        super().__init__(data, target=target, **kwargs)
        self.offer_names(_pending_wait_names(target, WaitKind.SNOOZE, WaitKind.EVENT))


def _describe_received_events(target: JobSelection) -> Iterator[str]:
    """Yield the events that the job has already got, with their values if the user may see them."""
    job = target.jobs[0]
    steps = monitor.read_saved_steps(job, clock=monitor.database_clock()).steps
    received = [step for step in steps if step.is_wait and step.result]
    for step in received[-MAX_NAMED:]:
        params = {"name": step.name, "status": step.status}
        if target.sees_arguments:
            params["value"] = render_step_result(step, collect_secrets(job, steps)) or "null"
            yield _("The event “%(name)s” was %(status)s, with the value %(value)s.") % params
        else:
            yield _("The event “%(name)s” was %(status)s.") % params


def _send_event(
    target: JobSelection, values: Mapping[str, Any], **actor_and_now: Any
) -> ActionMessage:
    name = values["name"]
    job_result = operations.send_event(target.jobs[0].pk, name, values["value"], **actor_and_now)
    if not job_result.result.changed:
        return nothing_changed_message(job_result.detail or _("the job no longer exists"))
    return ActionMessage(_("Sent the event “%(name)s”.") % {"name": name})


def _end_wait(
    target: JobSelection, values: Mapping[str, Any], **actor_and_now: Any
) -> ActionMessage:
    name = _find_pending_wait(target, values["name"], WaitKind.SNOOZE, WaitKind.EVENT)
    job_result = operations.end_wait(target.jobs[0].pk, name, **actor_and_now)
    if not job_result.result.changed:
        return nothing_changed_message(job_result.detail or _("the job no longer exists"))
    return ActionMessage(_("Ended the wait “%(name)s”. The job is due now.") % {"name": name})


SEND_EVENT: Final[Action[JobSelection]] = Action(
    name="send_event",
    run=_send_event,
    applies_to=lambda chosen: bool(_pending_wait_names(chosen, WaitKind.EVENT)),
    permission="send_job_event",
    label=gettext_lazy("Send event"),
    effect=gettext_lazy("The job continues with this value. You cannot send the event again."),
    form=SendEventForm,
    warnings=_describe_received_events,
)
END_WAIT: Final[Action[JobSelection]] = Action(
    name="end_wait",
    run=_end_wait,
    applies_to=lambda chosen: bool(_pending_wait_names(chosen, WaitKind.SNOOZE, WaitKind.EVENT)),
    permission="end_job_wait",
    label=gettext_lazy("End wait"),
    effect=gettext_lazy(
        "A sleep ends now. A wait for an event times out now, and you cannot send that event later."
    ),
    form=EndWaitForm,
)
