"""The form that asks for the arguments of one job, built from the signature of its function.

A *plain* parameter is annotated with a class, but the project's code passes it plain data, such as
a dictionary. Its value is therefore not converted to that class.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag
from itertools import zip_longest
from types import NoneType, SimpleNamespace, UnionType
from typing import Any, Final, Literal, Union, get_args, get_origin, get_type_hints
from uuid import UUID

from django import forms
from django.utils.html import format_html
from django.utils.text import capfirst
from django.utils.translation import gettext as _

from backwave_django import monitor
from backwave_django.admin.base.actions import ActionForm
from backwave_django.core.durations import as_duration
from backwave_django.core.errors import (
    InvalidOption,
    UnserializableValue,
    UsageError,
    ValueDoesNotFit,
)
from backwave_django.core.settings.validators import validate_bool
from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.payload.documents import read_json

Parameter = inspect.Parameter

#: What a field returns for JSON's ``null``, because ``None`` stands for an empty field.
_JSON_NULL: Final = object()


class JsonField(forms.CharField):
    """A form field for JSON.

    Unlike Django's, it does not treat ``[]``, ``{}`` or null as empty.
    """

    def clean(self, value: Any) -> Any:
        """Return the value of the JSON, or ``None`` for an empty field."""
        text = super().clean(value)
        try:
            parsed = read_json(text, option="") if text else None
        except InvalidOption as error:
            raise forms.ValidationError(
                _("This is %(problem)s.") % {"problem": error.hint}
            ) from None
        return _JSON_NULL if text and parsed is None else parsed


class _DurationField(forms.DurationField):
    """A field that accepts durations such as ``30m`` as well as Django's formats."""

    def to_python(self, value: Any) -> timedelta | None:
        try:
            return as_duration(value, option="")
        except InvalidOption:
            return super().to_python(value)


class _AllowedValueField(forms.TypedChoiceField):
    """A choice among ``values``. A script may also post the value of an enum member as JSON."""

    def __init__(self, values: list[object], **options: Any) -> None:
        self._values = {str(value): value for value in values}
        choices = [(text, getattr(value, "name", text)) for text, value in self._values.items()]
        super().__init__(
            choices=[("", "-"), *choices],
            coerce=self._values.__getitem__,
            empty_value=None,
            **options,
        )

    def to_python(self, value: Any) -> Any:
        if value and value not in self._values:
            with suppress(InvalidOption):
                parsed = read_json(value, option="")
                for text, member in self._values.items():
                    if isinstance(member, Enum) and member.value == parsed:
                        return text
        return super().to_python(value)


#: The prefix that separates the fields of arguments from the field of the reason.
_ARGUMENT_FIELD_PREFIX: Final = "argument-"
#: Only named parameters can have a field.
_VARIADIC_KINDS: Final = frozenset({Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD})
_FIELD_CLASS_BY_TYPE: Final[Mapping[object, Callable[..., forms.Field]]] = {
    str: forms.CharField,
    int: forms.IntegerField,
    float: forms.FloatField,
    Decimal: forms.DecimalField,
    UUID: forms.UUIDField,
    date: forms.DateField,
    datetime: forms.DateTimeField,
    time: forms.TimeField,
    timedelta: _DurationField,
}
_EXAMPLE_BY_TYPE: Final[Mapping[object, str]] = {
    date: "2027-03-01",
    datetime: "2027-03-01 14:30",
    time: "14:30",
    timedelta: "1 04:30:00",
}


class RunJobForm(ActionForm):
    """The form that asks for the arguments of one job, and for a reason.

    For an empty field, the job gets the parameter's default, or ``None`` if there is no default.
    """

    def __init__(self, data: Any, *, target: monitor.JobTypeView, **kwargs: Any) -> None:
        from backwave_django.operations.json_arguments import find_plain_parameters  # noqa: PLC0415

        super().__init__(data, target=target, **kwargs)
        if target.admin_runnable_job_type is not None:
            self._job_type = target.admin_runnable_job_type
            reason = self.fields.pop("reason")
            self.fields |= {
                _ARGUMENT_FIELD_PREFIX + name: field
                for name, field in _build_argument_fields(target.admin_runnable_job_type).items()
            }
            self.fields["reason"] = reason
            self._plain = find_plain_parameters(self._job_type)
            for name, note in self._plain.items():
                field = self.fields[_ARGUMENT_FIELD_PREFIX + name]
                field.help_text = format_html("{} {}", field.help_text, note)

    def clean(self) -> None:
        """Convert the value of each JSON field to the type of its job parameter."""
        for name, field in self.fields.items():
            key = name.removeprefix(_ARGUMENT_FIELD_PREFIX)
            value = self.cleaned_data.get(name)
            if isinstance(value, Enum) and key in self._plain:
                self.notes.append(self._plain[key])
            elif isinstance(field, JsonField) and value is not None and value is not _JSON_NULL:
                try:
                    self.cleaned_data[name] = coerce_json_arguments(
                        self._job_type, {key: value}, plain=self._plain, on_notes=self.notes.extend
                    )[key]
                except forms.ValidationError as error:
                    self.add_error(name, error)

    def field_name_for_error(self, error: UsageError) -> str:
        """Return the name of the form field whose argument caused ``error``, or ``""``."""
        if isinstance(error, UnserializableValue):
            names = (name.removeprefix(_ARGUMENT_FIELD_PREFIX) for name in self.fields)
            return next(
                (_ARGUMENT_FIELD_PREFIX + name for name in names if repr(name) in error.path), ""
            )
        return super().field_name_for_error(error)


def bind_form_arguments(
    job_type: JobType[..., Any], values: Mapping[str, Any]
) -> inspect.BoundArguments:
    """Return the values of a ``RunJobForm`` as arguments for the job function."""
    signature = job_type.parameters.signature
    arguments = {
        name: None if value is _JSON_NULL else value
        for name, parameter in signature.parameters.items()
        if parameter.kind not in _VARIADIC_KINDS
        # An empty field is left out, so that the default applies, unless there is no default.
        for value in [values[_ARGUMENT_FIELD_PREFIX + name]]
        if value is not None or parameter.default is Parameter.empty
    }
    return inspect.BoundArguments(signature, arguments)


def coerce_json_arguments(
    job_type: JobType[..., Any],
    arguments: Any,
    *,
    stored: Any = ((), {}),
    plain: Mapping[str, str] | None = None,
    on_notes: Callable[[list[str]], None] = lambda _notes: None,
) -> Any:
    """Convert a JSON list or object of arguments to the types that the job function declares.

    Raises ``ValidationError`` for a value that is not of its type. Whether the function takes these
    arguments at all is checked later. If they were edited, ``stored`` has the positional and the
    named arguments from before, whose classes they keep. ``plain`` has the parameters that stay
    plain data, and ``on_notes`` gets what the operator should know about the conversion.
    """
    from backwave_django.jobs.payload.typed.edits import restore_untouched  # noqa: PLC0415
    from backwave_django.operations.json_arguments import convert_json_arguments  # noqa: PLC0415

    namespace = getattr(inspect.unwrap(job_type), "__globals__", {})
    parameters = job_type.parameters.signature.parameters

    def convert(name: str, value: object) -> object:
        parameter = parameters.get(name)
        if parameter is None or parameter.kind in _VARIADIC_KINDS or value is parameter.default:
            return value
        annotation, may_be_none = _resolve_parameter_type(parameter, namespace)
        try:
            return None if value is None and may_be_none else _convert_argument(value, annotation)
        except (forms.ValidationError, InvalidOption):
            message = _("The argument %(name)s must be of type %(kind)s.")
            params = {"name": name, "kind": inspect.formatannotation(annotation)}
            raise forms.ValidationError(message, params=params) from None

    given: Any
    if isinstance(arguments, list):
        # Surplus arguments get the name "", which no parameter has, so they stay as they are.
        named = zip_longest(job_type.parameters.ordered[: len(arguments)], arguments, fillvalue="")
        given = tuple(convert(name, value) for name, value in named), {}
    elif isinstance(arguments, dict):
        given = (), {name: convert(name, value) for name, value in arguments.items()}
    else:
        return arguments
    try:
        (args, kwargs), notes = convert_json_arguments(
            job_type, restore_untouched(stored, given), plain=plain or {}, stored=stored
        )
    except ValueDoesNotFit as error:
        raise forms.ValidationError(f"{capfirst(error.problem)}.") from None
    on_notes(notes)
    return list(args) if isinstance(arguments, list) else kwargs


def _convert_argument(value: Any, annotation: Any) -> object:
    origin = get_origin(annotation) or annotation
    type_args = get_args(annotation)
    if origin is bool:
        return validate_bool(str(value), "")
    if origin is list and isinstance(value, list):
        return [_convert_argument(item, type_args[0]) for item in value] if type_args else value
    if type(value) is origin or (origin is Literal and value in type_args):
        return value
    if origin in _FIELD_CLASS_BY_TYPE and isinstance(value, str | int | float):
        return _FIELD_CLASS_BY_TYPE[origin]().clean(str(value))
    if origin in {*_FIELD_CLASS_BY_TYPE, list, dict, Literal}:
        raise forms.ValidationError("")
    return value  # JSON has no form for the other types, so only the job function can judge


def _build_argument_fields(job_type: JobType[..., Any]) -> dict[str, forms.Field]:
    from backwave_django.jobs.masking.values import mask_call  # noqa: PLC0415

    namespace = getattr(inspect.unwrap(job_type), "__globals__", {})
    parameters = job_type.parameters.signature.parameters.values()
    fields = {
        parameter.name: _build_argument_field(
            parameter,
            *_resolve_parameter_type(parameter, namespace),
            takes_enums=job_type._takes_typed_values,  # noqa: SLF001 - not for users
        )
        for parameter in parameters
        if parameter.kind not in _VARIADIC_KINDS
    }
    for name, field in fields.items():
        default = field.initial
        # A default that masking would change contains a secret, so the form must not show it.
        call = {name: default}
        if (
            isinstance(default, str)
            and mask_call(job_type.wire_name, (), {name: default})[1] != call
        ):
            field.initial = None  # An empty field stands for the default.
        if name in job_type.secret and type(field) is forms.CharField:
            field.widget = forms.PasswordInput(attrs={"autocomplete": "new-password"})
    return fields


def _resolve_parameter_type(parameter: Parameter, namespace: dict[str, Any]) -> tuple[object, bool]:
    """Return the type of an argument, if one is known, and whether it may be ``None``."""
    # Each annotation is resolved on its own, so that one that fails does not affect the others.
    holder = SimpleNamespace(__annotations__={"it": parameter.annotation})
    try:
        annotation = get_type_hints(holder, globalns=namespace)["it"]
    except Exception:  # a name that only type checkers know, or something that is not a type
        return None, False
    if get_origin(annotation) not in {Union, UnionType}:
        return annotation, False
    non_none_types = [member for member in get_args(annotation) if member is not NoneType]
    may_be_none = len(non_none_types) < len(get_args(annotation))
    only_type = non_none_types[0] if len(non_none_types) == 1 else None
    return only_type, may_be_none


def _list_allowed_values(annotation: object, *, takes_enums: bool) -> list[object]:
    """Return the values of a ``Literal`` or the members of an enum. Other types have none."""
    if takes_enums and isinstance(annotation, type) and issubclass(annotation, Enum):
        return [] if issubclass(annotation, Flag) else list(annotation)
    return list(get_args(annotation)) if get_origin(annotation) is Literal else []


def _build_argument_field(
    parameter: Parameter,
    annotation: object,
    may_be_none: bool,  # noqa: FBT001
    *,
    takes_enums: bool,
) -> forms.Field:
    has_default = parameter.default is not Parameter.empty
    options: dict[str, Any] = {
        "label": capfirst(parameter.name.replace("_", " ")),
        "required": not (has_default or may_be_none),
        "initial": parameter.default if has_default else None,
    }
    if allowed := _list_allowed_values(annotation, takes_enums=takes_enums):
        return _AllowedValueField(allowed, **options)
    if annotation is bool and not may_be_none:
        return forms.BooleanField(**{**options, "required": False})
    if annotation in _EXAMPLE_BY_TYPE:
        options["help_text"] = _("For example: %(value)s") % {"value": _EXAMPLE_BY_TYPE[annotation]}
    if annotation is str and not options["required"]:
        return forms.CharField(empty_value=None, **options)
    if annotation in _FIELD_CLASS_BY_TYPE:
        return _FIELD_CLASS_BY_TYPE[annotation](**options)
    options["help_text"] = _('JSON: "text", 42, [1, 2] or {"name": "value"}')
    widget = forms.Textarea(attrs={"rows": 3, "cols": 60})
    return JsonField(widget=widget, **{**options, "initial": None})
