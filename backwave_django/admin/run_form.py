"""The forms that ask for the arguments of one job, built from the signature of its function."""

import inspect
from collections.abc import Iterator, Mapping
from typing import Any, Final

from django import forms
from django.utils.translation import gettext as _

from backwave_django import monitor
from backwave_django.admin.argument_fields import (
    JSON_NULL,
    TextField,
    accepts_none,
    build_argument_fields,
    coerce_json_arguments,
)
from backwave_django.admin.base.actions import ActionForm
from backwave_django.core.errors import UnserializableValue, UsageError
from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.runtime.injection import VARIADIC_KINDS

#: The prefix that separates the fields of arguments from the field of the reason.
_ARGUMENT_FIELD_PREFIX: Final = "argument-"
#: Hidden fields that list parameter names when the form is shown again. The first has the secrets
#: that the user has typed, and must retype. The second has the strings whose leading or trailing
#: whitespace the user has been warned of.
_TYPED_SECRETS_FIELD: Final = "typed_secrets"
_NOTED_WHITESPACE_FIELD: Final = "noted_whitespace"
#: The cleaned value of a field that gives no argument, so that a default or a stored value applies.
UNCHANGED: Final = sentinel("UNCHANGED")


class ArgumentsForm(ActionForm):
    """A form that asks for the arguments of one job, and for a reason.

    An untouched field gives the parameter's default, or ``None`` if there is no default. A default
    that was shown and then cleared gives ``None`` if that is allowed, or else an empty string.
    """

    def __init__(self, data: Any, **kwargs: Any) -> None:
        super().__init__(data, **kwargs)
        #: The arguments that the user edits, as they are stored. Their objects keep their classes.
        self.stored_arguments: dict[str, object] = {}

    def add_argument_fields(
        self, job_type: JobType[..., Any], fields: Mapping[str, forms.Field]
    ) -> None:
        """Add the fields for the parameters of ``job_type``."""
        self._job_type = job_type
        # Take the reason out and add it again, so that it comes after the arguments.
        reason = self.fields.pop("reason")
        self.fields |= {_ARGUMENT_FIELD_PREFIX + name: field for name, field in fields.items()}
        self.fields["reason"] = reason

    def clean(self) -> None:
        """Turn the value of each valid field into the argument that the job gets."""
        for name, field in self.iter_arguments():
            if field.name in self.cleaned_data:
                try:
                    self.cleaned_data[field.name] = self.clean_argument(name, field)
                except forms.ValidationError as error:
                    self.add_error(field.name, error)

    def clean_argument(self, name: str, field: forms.BoundField) -> object:
        """Return the argument for a field, or ``UNCHANGED``. Raises ``ValidationError``."""
        value = self.cleaned_data[field.name]
        # A secret is blank when the form is shown again. If it is sent like that, the job must not
        # silently run without the secret that the user had typed.
        if not field.data and name in self._read_names(_TYPED_SECRETS_FIELD):
            raise forms.ValidationError(_describe_forgotten_secret())
        has_default = (
            self._job_type.parameters.signature.parameters[name].default
            is not inspect.Parameter.empty
        )
        if has_default and self.is_untouched(field):
            return UNCHANGED
        if value is None or (value == "" and isinstance(field.field, TextField)):
            return self._clean_empty_argument(name, field)
        if isinstance(field.field, TextField) and value != value.strip():
            self._point_out_whitespace(name)
        arguments = {name: None if value is JSON_NULL else value}
        stored = {name: self.stored_arguments[name]} if name in self.stored_arguments else {}
        value = coerce_json_arguments(
            self._job_type, arguments, stored=((), stored), on_notes=self.notes.extend
        )[name]
        if self._job_type.batch and name == self._job_type.parameters.ordered[0] and value == []:
            raise forms.ValidationError(_("Enter at least one item."))
        return value

    def is_untouched(self, field: forms.BoundField) -> bool:
        """Return whether a field was not submitted, or still has the value that was shown."""
        if field.field.widget.value_omitted_from_data(self.data, self.files, field.html_name):
            return True
        # The initial value of a bound field is as it was shown: without microseconds, for example.
        return not field.field.has_changed(field.initial, field.data)

    def _clean_empty_argument(self, name: str, field: forms.BoundField) -> str | None:
        """Return ``None`` or ``""`` for an empty field, or raise if its parameter takes neither."""
        if accepts_none(self._job_type, name):
            return None
        if isinstance(field.field, TextField):
            return ""
        if name in self.stored_arguments:
            raise forms.ValidationError(field.field.error_messages["required"])
        text = _("Enter a value. The default is %(default)s.")
        raise forms.ValidationError(text, params={"default": field.initial})

    def _point_out_whitespace(self, name: str) -> None:
        """Refuse surrounding whitespace the first time, because it may be a mistake in pasting."""
        noted = self._read_names(_NOTED_WHITESPACE_FIELD)
        self._remember_name(_NOTED_WHITESPACE_FIELD, name)
        if name not in noted:
            raise forms.ValidationError(
                _(
                    "This text begins or ends with whitespace. Remove it, or send the form again "
                    "to keep it."
                )
            )

    def prepare_to_show_again(self) -> None:
        """Ask again for the secrets that were typed, because the page never shows them."""
        # Keep the earlier warnings about whitespace, so that the user gets each only once.
        for name in self._read_names(_NOTED_WHITESPACE_FIELD):
            self._remember_name(_NOTED_WHITESPACE_FIELD, name)
        for name, field in self.iter_arguments():
            was_typed = field.data or name in self._read_names(_TYPED_SECRETS_FIELD)
            if was_typed and isinstance(field.field.widget, forms.PasswordInput):
                self._remember_name(_TYPED_SECRETS_FIELD, name)
                if field.data:
                    self.add_error(field.name, _describe_forgotten_secret())

    def iter_arguments(self) -> Iterator[tuple[str, forms.BoundField]]:
        """Yield the name of each parameter with its field."""
        for name in self.fields:
            if name.startswith(_ARGUMENT_FIELD_PREFIX):
                yield name.removeprefix(_ARGUMENT_FIELD_PREFIX), self[name]

    def _read_names(self, hidden_field: str) -> list[str]:
        """Return the parameter names that the browser has sent back in a hidden field."""
        return str(self.data.get(hidden_field, "")).split()

    def _remember_name(self, hidden_field: str, name: str) -> None:
        """Add a parameter name to a hidden field of the page that is rendered next."""
        self.hidden[hidden_field] = " ".join(
            sorted({name, *self.hidden.get(hidden_field, "").split()})
        )

    def field_name_for_error(self, error: UsageError) -> str:
        """Return the name of the form field whose argument caused ``error``, or ``""``."""
        if isinstance(error, UnserializableValue):
            fields = (field for name, field in self.iter_arguments() if repr(name) in error.path)
            return next((field.name for field in fields), "")
        return super().field_name_for_error(error)


class RunJobForm(ArgumentsForm):
    """The form of "Run one job now"."""

    def __init__(self, data: Any, *, target: monitor.JobTypeView, **kwargs: Any) -> None:
        super().__init__(data, target=target, **kwargs)
        if (job_type := target.admin_runnable_job_type) is not None:
            self.add_argument_fields(job_type, build_argument_fields(job_type))


def _describe_forgotten_secret() -> str:
    return _("Enter this secret again. To run the job without it, go back and open a new form.")


def bind_form_arguments(
    job_type: JobType[..., Any], values: Mapping[str, Any]
) -> inspect.BoundArguments:
    """Return the values of a ``RunJobForm`` as arguments for the job function."""
    signature = job_type.parameters.signature
    arguments = {}
    for name, parameter in signature.parameters.items():
        if parameter.kind in VARIADIC_KINDS:
            continue
        if (value := values[_ARGUMENT_FIELD_PREFIX + name]) is not UNCHANGED:
            arguments[name] = value
        elif parameter.kind is inspect.Parameter.POSITIONAL_ONLY:  # A later one may need its place.
            arguments[name] = parameter.default
    return inspect.BoundArguments(signature, arguments)
