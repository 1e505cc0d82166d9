"""The run form, filled in with the arguments of a failed job.

Only the fields that the user has changed become corrections. All other arguments keep their stored
values, which a field may be unable to show exactly.

An argument with anything masked in it is never shown, and must be typed again. Otherwise, a user
could have a secret sent to an address of their own, by changing only that address.
"""

import json
from typing import Any, override
from uuid import UUID

from django import forms
from django.http import HttpRequest
from django.utils.text import normalize_newlines
from django.utils.translation import gettext as _

from backwave_django import monitor
from backwave_django.admin.argument_fields import JsonField, build_argument_fields
from backwave_django.admin.base.conflicts import describe_conflict, filter_changes
from backwave_django.admin.jobs.selection import JobSelection
from backwave_django.admin.run_form import UNCHANGED, ArgumentsForm
from backwave_django.admin.unshown_values import restore_unshown_values
from backwave_django.conf import get_config
from backwave_django.core.lifecycle.states import JobState
from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.masking.values import mask_call, name_positional_arguments
from backwave_django.jobs.payload.codec import OBJECT_DECODER, decode_call
from backwave_django.jobs.payload.extended_types import MASK
from backwave_django.models import Job
from backwave_django.operations.corrections import (
    CorrectionRefused,
    check_can_be_corrected,
    may_repeat_work,
    read_stored_call,
)
from backwave_django.store.dismissals import get_dismissal


class CorrectionForm(ArgumentsForm):
    """The form whose cleaned ``arguments`` are those that the user has changed."""

    def __init__(self, data: Any, *, target: JobSelection, request: HttpRequest) -> None:
        super().__init__(data, target=target, request=request)
        #: The arguments that the form shows, with objects as plain data.
        self._shown: dict[str, object] = {}
        try:
            self._add_fields_of_job(target.job_ids[0])
        except CorrectionRefused as refusal:
            self.too_late_reason = _("This job cannot be corrected: %(why)s.") % {"why": refusal}
            changes = filter_changes(target_kind="job", target=str(target.job_ids[0]))
            if self.is_bound and (entry := changes.filter(action="correct").first()):
                conflict = describe_conflict(request, entry, now=monitor.database_clock())
                self.too_late_reason = f"{conflict} {self.too_late_reason}"

    def _add_fields_of_job(self, job_id: UUID) -> None:
        """Add the fields with the job's arguments. Raises ``CorrectionRefused``."""
        job = Job.objects.using(get_config().database).filter(pk=job_id).first()
        if job is None:
            raise CorrectionRefused(_("the job no longer exists"))
        check_can_be_corrected(job, JobState(job.state), get_dismissal(job))
        job_type, call = read_stored_call(job)
        if not job_type.schedulable:
            raise CorrectionRefused(_("its code needs schedulable=True"))
        payload = job_type.encode(*call)  # Unlike the stored one, it has been upcast.
        fields = build_argument_fields(job_type)
        # An argument that was encrypted stays hidden, even if it is no longer declared as a secret.
        masked = _find_masked_names(job_type, payload) | _find_masked_names(job_type, job.payload)
        given = name_positional_arguments(job_type.wire_name, call.args) | call.kwargs
        empty = {name: given[name] for name in masked & given.keys() if given[name] in (None, "")}
        masked -= empty.keys()
        if masked - fields.keys():
            raise CorrectionRefused(_("it has a secret for which this form has no field"))
        stored = _decode_by_name(job_type, payload, tagged_decoder=OBJECT_DECODER) | empty
        for name, value in (_decode_by_name(job_type, payload) | empty).items():
            if name in masked:
                _ask_again(fields[name])
            elif name in fields:
                _fill_in(fields[name], value)
                self._shown[name] = value
                self.stored_arguments[name] = stored[name]
        self.add_argument_fields(job_type, fields)
        if may_repeat_work(job):
            self._add_repeat_work_field()

    def _add_repeat_work_field(self) -> None:
        self.fields["repeat_work"] = forms.BooleanField(
            label=_("Repeat work"),
            help_text=_(
                "The failed job has saved steps, or has started with at_most_once. The new job "
                "starts from the beginning, so it may repeat emails and payments."
            ),
        )
        self.fields["reason"] = self.fields.pop("reason")

    @override
    def clean(self) -> None:
        """Collect the changed arguments, of which there must be at least one."""
        if self.too_late_reason:
            raise forms.ValidationError(self.too_late_reason)
        super().clean()
        if self.errors:
            return
        values = {name: self.cleaned_data[field.name] for name, field in self.iter_arguments()}
        changed = {name: value for name, value in values.items() if value is not UNCHANGED}
        if not changed:
            text = _("Change at least one argument. To run the job as it is, requeue it.")
            raise forms.ValidationError(text)
        self.cleaned_data["arguments"] = changed

    @override
    def clean_argument(self, name: str, field: forms.BoundField) -> object:
        if name in self._shown and (self.is_untouched(field) or _has_shown_text(field)):
            return UNCHANGED
        if MASK in str(field.data):
            raise forms.ValidationError(_("Type the real value in place of the asterisks."))
        if name in self._shown and isinstance(field.field, JsonField):
            self.cleaned_data[field.name] = restore_unshown_values(
                self.cleaned_data[field.name], json.loads(field.initial), self._shown[name]
            )
        return super().clean_argument(name, field)


def _decode_by_name(job_type: JobType[..., Any], payload: str, **options: Any) -> dict[str, object]:
    args, kwargs = decode_call(payload, **options)
    return name_positional_arguments(job_type.wire_name, args) | kwargs


def _find_masked_names(job_type: JobType[..., Any], payload: str) -> set[str]:
    """Return the arguments in which a job's page masks anything."""
    arguments = _decode_by_name(job_type, payload)
    _args, masked = mask_call(job_type.wire_name, (), arguments)
    return {name for name in masked if MASK in repr(masked[name])}


def _ask_again(field: forms.Field) -> None:
    field.initial = None
    field.required = True
    note = _("This argument is or contains a secret. Type all of it again.")
    field.help_text = f"{note} {field.help_text}".strip()


def _fill_in(field: forms.Field, value: object) -> None:
    field.required = False  # The stored value may be empty.
    field.initial = value
    if isinstance(field, JsonField):
        field.initial = json.dumps(value, ensure_ascii=False, default=str)


def _has_shown_text(field: forms.BoundField) -> bool:
    """Return whether a field's text is as it was shown, even if that parses to another value."""
    shown = field.field.widget.format_value(field.field.prepare_value(field.initial))
    return isinstance(shown, str) and normalize_newlines(shown) == normalize_newlines(field.data)
