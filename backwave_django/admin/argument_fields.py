"""Form fields in which an operator types the arguments of a job.

The "Run one job now" form gets a field per parameter from ``build_argument_fields``, which chooses
it by the annotation. The form of a schedule has one ``JsonField`` for all arguments. Both forms
convert their values to the declared types with ``coerce_json_arguments``.
"""

import inspect
import json
from collections.abc import Callable, Container, Mapping
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag
from types import NoneType
from typing import Annotated, Any, Final, Literal
from uuid import UUID

from django import forms
from django.utils.text import capfirst, normalize_newlines
from django.utils.translation import gettext as _

from backwave_django.core.errors import InvalidOption, ValueDoesNotFit
from backwave_django.jobs.declare.job_type import JobType, get_typed_arguments
from backwave_django.jobs.payload.annotations import resolve_annotations
from backwave_django.jobs.payload.documents import read_json, read_json_arguments
lazy from backwave_django.jobs.masking.values import mask_call
lazy from backwave_django.jobs.payload.typed.scalars import FIELD_CLASS_BY_TYPE
lazy from backwave_django.jobs.payload.typed.type_forms import describe, iter_members, split_generic

Parameter = inspect.Parameter

#: What a field returns for JSON's ``null``, because ``None`` stands for an empty field.
JSON_NULL: Final = sentinel("JSON_NULL")
_MAX_ROWS: Final = 10


class JsonField(forms.CharField):
    """A form field for JSON.

    Unlike Django's, it does not treat ``[]``, ``{}`` or null as empty. Its values must go through
    ``coerce_json_arguments``, which gives each number the type that its parameter declares.
    """

    def clean(self, value: Any) -> Any:
        """Return the value of the JSON, or ``None`` for an empty field."""
        text = super().clean(value)
        try:
            # Only the error's hint is shown, so the option needs no name.
            parsed = read_json_arguments(text, option="") if text else None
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
        """Return the text of the choice that was posted, as that text or as a member's JSON."""
        if value and value not in self._values:
            with suppress(InvalidOption):
                parsed = read_json(value, option="")
                for text, member in self._values.items():
                    if isinstance(member, Enum) and member.value == parsed:
                        return text
        return super().to_python(value)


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
    untouched: Container[str | int] = (),
    on_notes: Callable[[list[str]], None] = lambda _notes: None,
) -> Any:
    """Convert a JSON list or object of arguments to the types that the job function declares.

    Raises ``ValidationError`` for a value that is not of its type. Whether the function takes these
    arguments at all is checked later. ``on_notes`` gets what the operator should know about the
    conversion. If existing arguments are being edited, ``stored`` has them as ``(args, kwargs)``.
    Those whose names or positions are in ``untouched`` then stay as they are.
    """
    if not isinstance(arguments, list | dict):
        return arguments
    given = (tuple(arguments), {}) if isinstance(arguments, list) else ((), arguments)
    typed = get_typed_arguments(job_type)
    try:
        (args, kwargs), notes = typed.load_typed_in(given, stored=stored, untouched=untouched)
    except ValueDoesNotFit as error:
        raise forms.ValidationError(f"{capfirst(error.problem)}.") from None
    on_notes(notes)
    return list(args) if isinstance(arguments, list) else kwargs


def build_argument_fields(job_type: JobType[..., Any]) -> dict[str, forms.Field]:
    """Return a field for each named parameter. One that shows its default has it as ``initial``."""
    fields = {name: _build_argument_field(job_type, name) for name in job_type.parameters.names}
    for name, field in fields.items():
        # A default that masking would change contains a secret, so the form must not show it.
        call = {name: field.initial}
        if isinstance(field.initial, str) and mask_call(job_type.wire_name, (), call)[1] != call:
            field.initial = None  # An empty field stands for the default.
        if name in job_type.secret:
            field.initial = None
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
    return text + " " + _("Default: %(default)s") % {"default": shown}


def _list_types(annotation: Any) -> list[Any]:
    """Return the types that an annotation allows, without their constraints."""
    types = []
    for member in iter_members(annotation):
        origin, parameters = split_generic(member)
        types += _list_types(parameters[0]) if origin is Annotated else [member]
    return types


def accepts_none(job_type: JobType[..., Any], name: str) -> bool:
    """Return whether the annotation of a job function's parameter allows ``None``."""
    return NoneType in _list_types(resolve_annotations(job_type).get(name, Any))


def _list_allowed_values(annotation: object, *, takes_enums: bool) -> list[object]:
    """Return the values of a ``Literal`` or the members of an enum. Other types have none."""
    if takes_enums and isinstance(annotation, type) and issubclass(annotation, Enum):
        return [] if issubclass(annotation, Flag) else list(annotation)
    origin, parameters = split_generic(annotation)
    return list(parameters) if origin is Literal else []


def _build_argument_field(job_type: JobType[..., Any], name: str) -> forms.Field:
    """Return the most specific field for a parameter's type, or else a field for JSON.

    ``X | None`` gets the field of ``X``, except that a checkbox cannot stand for ``None``.
    """
    types = _list_types(resolve_annotations(job_type).get(name, Any))
    may_be_none = NoneType in types
    others = [each for each in types if each is not NoneType]
    only_type = others[0] if len(others) == 1 else Any
    default = job_type.parameters.signature.parameters[name].default
    has_default = default is not Parameter.empty
    options: dict[str, Any] = {
        "label": capfirst(name.replace("_", " ")),
        "required": not (has_default or may_be_none),
        "initial": default if has_default else None,
    }
    if name not in job_type.secret:  # A menu or a checkbox would show what was chosen.
        # Celery's and Django's tasks take no typed values, such as enum members.
        takes_enums = job_type._takes_typed_values  # noqa: SLF001 - not for users
        if allowed := _list_allowed_values(only_type, takes_enums=takes_enums):
            return _AllowedValueField(allowed, **options)
        if only_type is bool and not may_be_none:
            # Django would refuse a required checkbox that is not ticked.
            return forms.BooleanField(**{**options, "required": False})
    cls = split_generic(only_type)[0]
    if cls is str:
        return TextField(**options)
    if cls in _EXAMPLE_BY_TYPE:
        options["help_text"] = _("For example: %(value)s") % {"value": _EXAMPLE_BY_TYPE[cls]}
    if cls in FIELD_CLASS_BY_TYPE:
        return FIELD_CLASS_BY_TYPE[cls](**options)
    # The default may have secrets or not be JSON, so only the help text shows it, masked.
    options |= {"initial": None, "help_text": _describe_json_parameter(job_type, name)}
    return JsonField(widget=forms.Textarea(attrs={"rows": 3, "cols": 60}), **options)
