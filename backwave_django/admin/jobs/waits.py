"""The admin's actions on a job that waits: send its event, or end its wait.

A wait of the kind ``SNOOZE`` is what the pages call a sleep: a wait for a time.
"""

import json
from collections.abc import Mapping
from typing import Any, Final

from django import forms
from django.http import HttpRequest
from django.utils.text import capfirst
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from backwave_django import monitor, operations
from backwave_django.admin.base.actions import (
    Action,
    ActionForm,
    ActionMessage,
    nothing_changed_message,
)
from backwave_django.admin.base.conflicts import describe_conflict, filter_changes
from backwave_django.admin.jobs.selection import JobSelection
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.checkpoints import WaitKind
from backwave_django.core.strings import strip_invisible
from backwave_django.jobs.payload.documents import read_json


def _pending_wait_names(target: JobSelection, *kinds: WaitKind) -> list[str]:
    return [wait.name for wait in monitor.get_open_waits(target.jobs[0]) if wait.kind in kinds]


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
    """A form about one wait of a job, which tells a latecomer who has ended that wait."""

    # The browser's own message about an empty field would not offer ``null``.
    use_required_attribute = False

    def __init__(self, data: Any, *, target: JobSelection, request: HttpRequest) -> None:
        super().__init__(data, target=target, request=request)
        self._target = target
        self._request = request

    def clean_name(self) -> str:
        """Raise ``ValidationError`` if an operator has already decided this wait."""
        name: str = self.cleaned_data["name"]
        if name not in _pending_wait_names(self._target, WaitKind.SNOOZE, WaitKind.EVENT):
            changes = filter_changes(target_kind="job", target=str(self._target.jobs[0].pk))
            for entry in changes.filter(action__in=["send_event", "end_wait"]):
                if name in {entry.after.get("event"), entry.after.get("wait")}:
                    text = describe_conflict(self._request, entry, now=monitor.database_clock())
                    raise forms.ValidationError(text)
        return name


class SendEventForm(_WaitForm):
    """The form that asks for the name and the value of the event to send."""

    name = forms.CharField(label=gettext_lazy("Event"), strip=False)
    value = forms.CharField(
        label=gettext_lazy("Value"),
        help_text=gettext_lazy('JSON, such as true, false, 42 or "text".'),
        error_messages={
            "required": gettext_lazy("Enter the value that the job gets. To send none, type null.")
        },
    )

    def __init__(self, data: Any, *, target: JobSelection, **kwargs: Any) -> None:
        super().__init__(data, target=target, **kwargs)
        if len(names := _pending_wait_names(target, WaitKind.EVENT)) > 1:
            self.fields["name"].widget = forms.Select(choices=[(name, name) for name in names])

    def get_initial_values(self, target: JobSelection) -> dict[str, Any]:
        """Return the first event that the job is waiting for, as the initial name."""
        return {"name": next(iter(_pending_wait_names(target, WaitKind.EVENT)), "")}

    def clean_value(self) -> object:
        """Return the value of the JSON. For plain text, the error says how to write it."""
        text: str = self.cleaned_data["value"]
        try:
            return read_json(text, option="value")
        except InvalidOption as error:
            if text.startswith(("{", "[", '"')):
                raise forms.ValidationError(f"{capfirst(error.hint)}.") from None
            advice = _(
                "To send text, put it in quotes: %(text)s. For yes or no, type true or false."
            )
            raise forms.ValidationError(
                advice, params={"text": json.dumps(text, ensure_ascii=False)}
            ) from None


class EndWaitForm(_WaitForm):
    """The form that asks which sleep, or which wait for an event, to end."""

    name = forms.CharField(label=gettext_lazy("Wait"), strip=False)

    def __init__(self, data: Any, *, target: JobSelection, **kwargs: Any) -> None:
        super().__init__(data, target=target, **kwargs)
        names = _pending_wait_names(target, WaitKind.SNOOZE, WaitKind.EVENT)
        self.fields["name"].widget = forms.Select(choices=[(name, name) for name in names])


def _send_event(
    target: JobSelection, values: Mapping[str, Any], **actor_and_now: Any
) -> ActionMessage:
    name = _find_pending_wait(target, values["name"], WaitKind.EVENT)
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
