"""The admin's actions on a job that waits: send its event, or end its wait."""

from collections.abc import Mapping
from typing import Any, Final

from django import forms
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from backwave_django import monitor, operations
from backwave_django.admin.base.actions import Action, ActionForm, ActionMessage, unchanged
from backwave_django.admin.jobs.selection import JobSelection
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.checkpoints import WaitKind
from backwave_django.core.texts import trim
from backwave_django.jobs.payload.documents import read_json


def _awaited(chosen: JobSelection, *kinds: WaitKind) -> list[str]:
    return [wait.name for wait in monitor.waits_of(chosen.jobs[0]) if wait.kind in kinds]


def _find(chosen: JobSelection, typed: str, *kinds: WaitKind) -> str:
    """Return the name of the job's current wait that ``typed`` names, or raise InvalidOption."""
    names = _awaited(chosen, *kinds)
    for name in (typed, trim(typed)):
        if name in names:
            return name
    text = _("the job does not wait for “%(name)s” now") % {"name": typed}
    if names:
        text = _("the job does not wait for “%(name)s” now, but for “%(names)s”")
        text %= {"name": typed, "names": "”, “".join(names)}
    raise InvalidOption("name", typed, text)


class EventForm(ActionForm):
    """The form that asks for the name and the value of the event to send."""

    name = forms.CharField(label=gettext_lazy("Event"), strip=False)
    value = forms.CharField(
        label=gettext_lazy("Value"),
        required=False,
        help_text=gettext_lazy('Optional. JSON, such as true, false, 42 or "a text".'),
    )

    def __init__(self, data: Any, *, target: JobSelection, **about: Any) -> None:
        super().__init__(data, target=target, **about)
        if len(names := _awaited(target, WaitKind.EVENT)) > 1:
            self.fields["name"].widget = forms.Select(choices=[(name, name) for name in names])

    def values_of(self, target: JobSelection) -> dict[str, Any]:
        """Return the first event that the job is waiting for, as the initial name."""
        return {"name": next(iter(_awaited(target, WaitKind.EVENT)), "")}


class EndWaitForm(ActionForm):
    """The form that asks which sleep, or which wait for an event, to end."""

    name = forms.CharField(label=gettext_lazy("Wait"), strip=False)

    def __init__(self, data: Any, *, target: JobSelection, **about: Any) -> None:
        super().__init__(data, target=target, **about)
        names = _awaited(target, WaitKind.SNOOZE, WaitKind.EVENT)
        self.fields["name"].widget = forms.Select(choices=[(name, name) for name in names])


def _send_event(chosen: JobSelection, values: Mapping[str, Any], **by: Any) -> ActionMessage:
    name = _find(chosen, values["name"], WaitKind.EVENT)
    value = read_json(values["value"], option="value") if values["value"] else None
    answer = operations.send_event(chosen.jobs[0].pk, name, value, **by)
    if not answer.result.changed:
        return unchanged(answer.detail or _("the job no longer exists"))
    return ActionMessage(_("Sent the event “%(name)s”.") % {"name": name})


def _end_wait(chosen: JobSelection, values: Mapping[str, Any], **by: Any) -> ActionMessage:
    name = _find(chosen, values["name"], WaitKind.SNOOZE, WaitKind.EVENT)
    answer = operations.end_wait(chosen.jobs[0].pk, name, **by)
    if not answer.result.changed:
        return unchanged(answer.detail or _("the job no longer exists"))
    return ActionMessage(_("Ended the wait “%(name)s”. The job is due now.") % {"name": name})


SEND_EVENT: Final[Action[JobSelection]] = Action(
    name="send_event",
    run=_send_event,
    applies_to=lambda chosen: bool(_awaited(chosen, WaitKind.EVENT)),
    permission="send_job_event",
    label=gettext_lazy("Send event"),
    effect=gettext_lazy("The job continues with this value. You cannot send the event again."),
    form=EventForm,
)
END_WAIT: Final[Action[JobSelection]] = Action(
    name="end_wait",
    run=_end_wait,
    applies_to=lambda chosen: bool(_awaited(chosen, WaitKind.SNOOZE, WaitKind.EVENT)),
    permission="end_job_wait",
    label=gettext_lazy("End wait"),
    effect=gettext_lazy(
        "A sleep ends now. A wait for an event times out now, and you cannot send that event later."
    ),
    form=EndWaitForm,
)
