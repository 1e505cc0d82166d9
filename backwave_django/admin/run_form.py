"""The form that asks for the arguments of one job, built from the signature of its function."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from itertools import zip_longest
from types import NoneType, SimpleNamespace, UnionType
from typing import Any, Final, Literal, Union, get_args, get_origin, get_type_hints
from uuid import UUID

from django import forms
from django.utils.text import capfirst
from django.utils.translation import gettext as _

from backwave_django import monitor
from backwave_django.admin.base.actions import ActionForm
from backwave_django.core.durations import as_duration
from backwave_django.core.errors import InvalidOption, UnserializableValue, UsageError
from backwave_django.core.settings.validators import flag
from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.payload.documents import read_json

Parameter = inspect.Parameter

#: What a field returns for JSON's ``null``, because ``None`` stands for an empty field.
_NULL: Final = object()


class JsonField(forms.CharField):
    """A form field for JSON. Unlike Django's, it does not treat ``[]``, ``{}`` or null as empty."""

    def clean(self, value: Any) -> Any:
        """Return the value of the JSON, or ``None`` for an empty field."""
        text = super().clean(value)
        try:
            found = read_json(text, option="") if text else None
        except InvalidOption as error:
            raise forms.ValidationError(
                _("This is %(problem)s.") % {"problem": error.hint}
            ) from None
        return _NULL if text and found is None else found


class _DurationField(forms.DurationField):
    """A field that accepts durations such as ``30m`` as well as Django's formats."""

    def to_python(self, value: Any) -> timedelta | None:
        try:
            return as_duration(value, option="")
        except InvalidOption:
            return super().to_python(value)


#: The prefix that separates the fields of arguments from the field of the reason.
_PREFIX: Final = "argument-"
#: Only named parameters can have a field.
_UNNAMED: Final = frozenset({Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD})
_FIELDS: Final[Mapping[object, Callable[..., forms.Field]]] = {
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
_EXAMPLES: Final[Mapping[object, str]] = {
    date: "2027-03-01",
    datetime: "2027-03-01 14:30",
    time: "14:30",
    timedelta: "1 04:30:00",
}


class RunForm(ActionForm):
    """The form that asks for the arguments of one job, and for a reason.

    For an empty field, the job gets the parameter's default, or ``None`` if there is no default.
    """

    def __init__(self, data: Any, *, target: monitor.TypeView, **about: Any) -> None:
        super().__init__(data, target=target, **about)
        if target.runnable is not None:
            self._job_type = target.runnable
            reason = self.fields.pop("reason")
            self.fields |= {_PREFIX + name: each for name, each in _fields(target.runnable).items()}
            self.fields["reason"] = reason

    def clean(self) -> None:
        """Check the value of each JSON field against the type of its job parameter."""
        for name, field in self.fields.items():
            value = self.cleaned_data.get(name)
            if isinstance(field, JsonField) and value is not None and value is not _NULL:
                key = name.removeprefix(_PREFIX)
                try:
                    self.cleaned_data[name] = typed_arguments(self._job_type, {key: value})[key]
                except forms.ValidationError as error:
                    self.add_error(name, error)

    def field_of(self, error: UsageError) -> str:
        """Return the name of the form field whose argument caused ``error``, or ``""``."""
        if isinstance(error, UnserializableValue):
            names = (name.removeprefix(_PREFIX) for name in self.fields)
            return next((_PREFIX + name for name in names if repr(name) in error.path), "")
        return super().field_of(error)


def call_of(job_type: JobType[..., Any], values: Mapping[str, Any]) -> inspect.BoundArguments:
    """Return the values of a ``RunForm`` as arguments for the job function."""
    signature = job_type.parameters.signature
    given = {
        name: None if value is _NULL else value
        for name, parameter in signature.parameters.items()
        if parameter.kind not in _UNNAMED
        for value in [values[_PREFIX + name]]
        if value is not None or parameter.default is Parameter.empty
    }
    return inspect.BoundArguments(signature, given)


def typed_arguments(job_type: JobType[..., Any], arguments: Any) -> Any:
    """Convert a JSON list or object of arguments to the types that the job function declares.

    Raises ``ValidationError`` for a value that is not of its type. Whether the function takes these
    arguments at all is checked later.
    """
    names = getattr(inspect.unwrap(job_type), "__globals__", {})
    parameters = job_type.parameters.signature.parameters

    def typed(name: str, value: object) -> object:
        parameter = parameters.get(name)
        if parameter is None or parameter.kind in _UNNAMED or value is parameter.default:
            return value
        kind, may_be_none = _kind_of(parameter, names)
        try:
            return None if value is None and may_be_none else _convert_argument(value, kind)
        except (forms.ValidationError, InvalidOption):
            message = _("The argument %(name)s must be of type %(kind)s.")
            words = {"name": name, "kind": inspect.formatannotation(kind)}
            raise forms.ValidationError(message, params=words) from None

    if isinstance(arguments, list):
        named = zip_longest(job_type.parameters.ordered[: len(arguments)], arguments, fillvalue="")
        return [typed(name, value) for name, value in named]
    if isinstance(arguments, dict):
        return {name: typed(name, value) for name, value in arguments.items()}
    return arguments


def _convert_argument(value: Any, kind: Any) -> object:
    origin, inner = get_origin(kind) or kind, get_args(kind)
    if origin is bool:
        return flag(str(value), "")
    if origin is list and isinstance(value, list):
        return [_convert_argument(item, inner[0]) for item in value] if inner else value
    if type(value) is origin or (origin is Literal and value in inner):
        return value
    if origin in _FIELDS and isinstance(value, str | int | float):
        return _FIELDS[origin]().clean(str(value))
    if origin in {*_FIELDS, list, dict, Literal}:
        raise forms.ValidationError("")
    return value  # JSON has no form for the other types, so only the job function can judge


def _fields(job_type: JobType[..., Any]) -> dict[str, forms.Field]:
    names = getattr(inspect.unwrap(job_type), "__globals__", {})
    parameters = job_type.parameters.signature.parameters.values()
    return {
        parameter.name: _field(parameter, *_kind_of(parameter, names))
        for parameter in parameters
        if parameter.kind not in _UNNAMED
    }


def _kind_of(parameter: Parameter, names: dict[str, Any]) -> tuple[object, bool]:
    """Return the type of an argument, if one is known, and whether it may be ``None``."""
    alone = SimpleNamespace(__annotations__={"it": parameter.annotation})
    try:
        kind = get_type_hints(alone, globalns=names)["it"]
    except Exception:  # a name that only type checkers know, or something that is not a type
        return None, False
    if get_origin(kind) not in {Union, UnionType}:
        return kind, False
    others = [each for each in get_args(kind) if each is not NoneType]
    return others[0] if len(others) == 1 else None, len(others) < len(get_args(kind))


def _field(parameter: Parameter, kind: object, may_be_none: bool) -> forms.Field:  # noqa: FBT001
    has_default = parameter.default is not Parameter.empty
    options: dict[str, Any] = {
        "label": capfirst(parameter.name.replace("_", " ")),
        "required": not (has_default or may_be_none),
        "initial": parameter.default if has_default else None,
    }
    if get_origin(kind) is Literal:
        values = {str(value): value for value in get_args(kind)}
        choices = [("", "-"), *((text, text) for text in values)]
        return forms.TypedChoiceField(
            choices=choices, coerce=values.__getitem__, empty_value=None, **options
        )
    if kind is bool and not may_be_none:
        return forms.BooleanField(**{**options, "required": False})
    if kind in _EXAMPLES:
        options["help_text"] = _("For example: %(value)s") % {"value": _EXAMPLES[kind]}
    if kind is str and not options["required"]:
        return forms.CharField(empty_value=None, **options)
    if kind in _FIELDS:
        return _FIELDS[kind](**options)
    options["help_text"] = _('JSON: "text", 42, [1, 2] or {"name": "value"}')
    widget = forms.Textarea(attrs={"rows": 3, "cols": 60})
    return JsonField(widget=widget, **{**options, "initial": None})
