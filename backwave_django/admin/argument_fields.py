"""The form field for each parameter of a job function, and the conversion of JSON arguments.

A *plain* parameter is annotated with a class, but the project's code passes it plain data, such as
a dictionary. Its value is therefore not converted to that class.
"""

import inspect
import json
from collections.abc import Callable, Container, Mapping
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag
from itertools import zip_longest
from types import NoneType, SimpleNamespace, UnionType
from typing import Any, Final, Literal, Union, get_args, get_origin, get_type_hints
from uuid import UUID

from django import forms
from django.utils.text import capfirst, normalize_newlines
from django.utils.translation import gettext as _

from backwave_django.admin.exact_values import FIELD_CLASS_BY_TYPE, InexactValue, convert_exactly
from backwave_django.core.errors import (
    InvalidOption,
    ValueDoesNotFit,
)
from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.payload.documents import read_json
lazy from backwave_django.jobs.masking.values import mask_call
lazy from backwave_django.jobs.payload.typed.annotations import describe, resolve_annotations
lazy from backwave_django.jobs.payload.typed.decimals import resolve_decimals
lazy from backwave_django.jobs.payload.typed.edits import restore_untouched
lazy from backwave_django.operations.json_arguments import convert_json_arguments

Parameter = inspect.Parameter

#: What a field returns for JSON's ``null``, because ``None`` stands for an empty field.
JSON_NULL: Final = sentinel("JSON_NULL")
_MAX_ROWS: Final = 10


class JsonField(forms.CharField):
    """A form field for JSON.

    Unlike Django's, it does not treat ``[]``, ``{}`` or null as empty. Its values must go through
    ``coerce_json_arguments``, which decides what each number is.
    """

    def clean(self, value: Any) -> Any:
        """Return the value of the JSON, or ``None`` for an empty field."""
        text = super().clean(value)
        try:
            parsed = read_json(text, option="", keeps_digits=True) if text else None
        except InvalidOption as error:
            raise forms.ValidationError(
                _("This is %(problem)s.") % {"problem": error.hint}
            ) from None
        return JSON_NULL if text and parsed is None else parsed


class TextField(forms.CharField):
    """A field for a string exactly as it was typed, with a line feed for each line break.

    A browser would remove the line breaks from a one-line input.
    """

    def __init__(self, **options: Any) -> None:
        lines = str(options.get("initial") or "").count("\n") + 1
        widget = forms.Textarea(attrs={"rows": min(lines, _MAX_ROWS), "cols": 60})
        super().__init__(strip=False, widget=widget, **options)

    def to_python(self, value: Any) -> str:
        """Return the text without the carriage returns that a browser sends."""
        return normalize_newlines(super().to_python(value) or "")

    def has_changed(self, initial: Any, data: Any) -> bool:
        """Return whether the text differs from the one that was shown."""
        return self.to_python(initial) != self.to_python(data)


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

    def has_changed(self, initial: Any, data: Any) -> bool:
        # Django would look up the initial value as if it were the text of a choice.
        chosen: str = self.to_python(data)
        return chosen != ("" if initial is None else str(initial))

    def to_python(self, value: Any) -> Any:
        if value and value not in self._values:
            with suppress(InvalidOption):
                parsed = read_json(value, option="")
                for text, member in self._values.items():
                    if isinstance(member, Enum) and member.value == parsed:
                        return text
        return super().to_python(value)


#: Only named parameters can have a field.
VARIADIC_KINDS: Final = frozenset({Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD})
_FIELD_CLASS_BY_TYPE: Final[Mapping[object, Callable[..., forms.Field]]] = {
    str: TextField,
    **FIELD_CLASS_BY_TYPE,
}
#: The values that JSON lacks, and that a form therefore shows as strings.
SHOWN_AS_TEXT: Final = Decimal | UUID | date | time | timedelta
_EXAMPLE_BY_TYPE: Final[Mapping[object, str]] = {
    date: "2027-03-01",
    datetime: "2027-03-01 14:30",
    time: "14:30",
    timedelta: "1 04:30:00",
}


def coerce_json_arguments(
    job_type: JobType[..., Any],
    arguments: Any,
    *,
    stored: Any = ((), {}),
    unchanged: Container[str | int] = (),
    plain: Mapping[str, str] | None = None,
    on_notes: Callable[[list[str]], None] = lambda _notes: None,
) -> Any:
    """Convert a JSON list or object of arguments to the types that the job function declares.

    Raises ``ValidationError`` for a value that is not of its type. Whether the function takes these
    arguments at all is checked later. If they were edited, ``stored`` has the positional and the
    named arguments from before, whose classes they keep, and ``unchanged`` has the names or
    positions of those that were left alone. ``plain`` has the parameters that stay plain data, and
    ``on_notes`` gets what the operator should know about the conversion.
    """
    parameters = job_type.parameters.signature.parameters
    annotations = resolve_annotations(job_type)

    def convert(name: str, value: object, *, key: str | int) -> object:
        parameter = parameters.get(name)
        if parameter is None or parameter.kind in VARIADIC_KINDS:
            return resolve_decimals(value)
        if key in unchanged or value is parameter.default:
            return resolve_decimals(value)
        annotation = annotations.get(name, Any)
        value = resolve_decimals(value, Any if name in (plain or {}) else annotation)
        try:
            return convert_exactly(value, annotation)
        except InexactValue:
            message = _("The argument %(name)s must be of type %(kind)s.")
            params = {"name": name, "kind": describe(annotation)}
            raise forms.ValidationError(message, params=params) from None

    given: Any
    if isinstance(arguments, list):
        # Surplus arguments get the name "", which no parameter has, so they stay as they are.
        named = zip_longest(job_type.parameters.ordered[: len(arguments)], arguments, fillvalue="")
        given = tuple(convert(*pair, key=index) for index, pair in enumerate(named)), {}
    elif isinstance(arguments, dict):
        given = (), {name: convert(name, value, key=name) for name, value in arguments.items()}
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


def build_argument_fields(job_type: JobType[..., Any]) -> dict[str, forms.Field]:
    """Return a field for each named parameter. One that shows its default has it as ``initial``."""
    namespace = getattr(inspect.unwrap(job_type), "__globals__", {})
    parameters = job_type.parameters.signature.parameters.values()
    fields = {
        parameter.name: _build_argument_field(
            parameter,
            *_resolve_parameter_type(parameter, namespace),
            takes_enums=job_type._takes_typed_values,  # noqa: SLF001 - not for users
        )
        for parameter in parameters
        if parameter.kind not in VARIADIC_KINDS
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
        if isinstance(field, JsonField):
            field.help_text = _describe_json_parameter(job_type, name)
        if name in job_type.secret and isinstance(field, TextField):
            field.widget = forms.PasswordInput(attrs={"autocomplete": "new-password"})
    return fields


def _describe_json_parameter(job_type: JobType[..., Any], name: str) -> str:
    """Return the help text of a JSON field: the parameter's type, and its masked default."""
    annotation = resolve_annotations(job_type).get(name, Any)
    text = _('JSON, such as "text", 42, [1, 2] or {"name": "value"}.')
    if annotation is not Any:
        text = _("JSON for the type %(kind)s.") % {"kind": describe(annotation)}
    default = job_type.parameters.signature.parameters[name].default
    if default is Parameter.empty:
        return text
    try:
        plain = json.loads(json.dumps(default))
    except TypeError, ValueError:  # Its repr() may have secrets, which masking would not find.
        shown = f"{type(default).__name__}(…)"
    else:
        masked = mask_call(job_type.wire_name, (), {name: plain})[1][name]
        shown = json.dumps(masked, ensure_ascii=False)
    return f"{text} {_('Default: %(default)s') % {'default': shown}}"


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


def accepts_none(job_type: JobType[..., Any], name: str) -> bool:
    """Return whether the annotation of a job function's parameter allows ``None``."""
    namespace = getattr(inspect.unwrap(job_type), "__globals__", {})
    return _resolve_parameter_type(job_type.parameters.signature.parameters[name], namespace)[1]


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
    if annotation in _FIELD_CLASS_BY_TYPE:
        return _FIELD_CLASS_BY_TYPE[annotation](**options)
    widget = forms.Textarea(attrs={"rows": 3, "cols": 60})
    options["initial"] = None
    return JsonField(widget=widget, **options)
