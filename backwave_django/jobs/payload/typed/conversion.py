"""Has Pydantic or msgspec convert a value to an annotated type.

Errors name the field, but never its value, which may be a secret.
"""

import re
from collections.abc import Mapping, Sequence
from inspect import signature
from types import GenericAlias, NoneType, UnionType
from typing import Annotated, Any, is_typeddict

import msgspec
from django.db.models.enums import ChoicesType

from backwave_django.jobs.payload.errors import ValueRefused, at_key, format_path_segment
from backwave_django.jobs.payload.typed.annotations import (
    describe,
    iter_classes,
    resolve_annotations,
    split_generic,
    unwrap_alias,
)
from backwave_django.jobs.payload.typed.classes import (
    find_unwrapper,
    is_secret_class,
    is_typed_class,
)
from backwave_django.jobs.payload.typed.layouts import find_layout, is_pydantic_class


def names_typed_class(annotation: Any) -> bool:
    """Return whether an annotation has a dataclass, an enum, a struct or a model in it."""
    return any(map(is_typed_class, iter_classes(annotation)))


def needs_conversion(annotation: Any) -> bool:
    """Return whether JSON is converted for a parameter with this annotation.

    Django's choices arrive as their values, which JSON can already express, except in a tuple.
    """
    classes = set(iter_classes(annotation))
    return any(
        tuple in classes or not isinstance(cls, ChoicesType)
        for cls in filter(is_typed_class, classes)
    )


def lacks_annotated_class(value: Any, annotation: Any) -> bool:
    """Return whether a value is plain data, although its annotation allows only typed values."""
    origin, parameters = split_generic(unwrap_alias(annotation))
    if origin is UnionType:
        members = (member for member in parameters if member is not NoneType)
        return all(lacks_annotated_class(value, member) for member in members)
    if origin is Annotated:
        return lacks_annotated_class(value, parameters[0])
    if origin in {list, Sequence, dict, Mapping} and parameters and type(value) in {list, dict}:
        items = value.values() if type(value) is dict else value
        return any(lacks_annotated_class(item, parameters[-1]) for item in items)
    is_plain = type(value) in {dict, str, int}
    return is_plain and names_typed_class(origin) and not isinstance(origin, ChoicesType)


def convert(value: Any, annotation: Any) -> Any:
    """Return ``value`` as the annotated type. Raises ``ValueRefused``.

    Unions and containers are taken apart here, because msgspec supports no unions of dataclasses.
    """
    annotation = unwrap_alias(annotation)
    origin, parameters = split_generic(annotation)
    if origin is UnionType:
        return _convert_to_union(value, parameters)
    if origin is Annotated and names_typed_class(annotation):
        return convert(value, parameters[0])
    if origin in {list, Sequence} and parameters and type(value) is list:
        return [at_key(index, convert, item, parameters[0]) for index, item in enumerate(value)]
    if origin in {dict, Mapping} and parameters[:1] == (str,) and type(value) is dict:
        return {key: at_key(key, convert, item, parameters[1]) for key, item in value.items()}
    if origin in type(value).__mro__ and is_typed_class(origin):
        return value
    converted = _convert_with_library(value, annotation)
    # The libraries drop the keys that a TypedDict does not declare.
    return {**value, **converted} if is_typeddict(origin) else converted


def _convert_to_union(value: Any, members: tuple[Any, ...]) -> Any:
    """Convert to the first member that fits. Plain data stays plain if a member allows that."""
    errors = []
    for member in sorted(
        members, key=lambda each: (each is not type(value), names_typed_class(each))
    ):
        try:
            return convert(value, member)
        except ValueRefused as error:
            errors.append((member, error))
    # The error of a class says the most, because it names a field.
    raise min(errors, key=lambda pair: (not names_typed_class(pair[0]), pair[0] is NoneType))[1]


def _convert_with_library(value: Any, annotation: Any) -> Any:
    if any(map(is_pydantic_class, iter_classes(annotation))):
        return convert_with_pydantic(value, annotation, config={})
    if isinstance(annotation, type) and find_layout(annotation) and type(value) is dict:
        # msgspec would drop a misspelled field, and expect the renamed fields of a struct.
        annotations = resolve_annotations(annotation)
        for name in value.keys() - annotations.keys():
            raise ValueRefused(f"{annotation.__name__} has no field {name!r}")
        fields = {
            name: at_key(name, convert, item, annotations[name]) for name, item in value.items()
        }
        try:
            return annotation(**fields)
        except (TypeError, ValueError) as error:
            raise ValueRefused(str(error)) from None
    try:
        return msgspec.convert(value, annotation, dec_hook=_convert_custom_type, str_keys=True)
    except (msgspec.ValidationError, TypeError, NameError) as error:
        problem = re.sub(r"(?s)(Invalid (?:enum )?value) .*?( - at `\$.*)?$", r"\1\2", str(error))
        raise ValueRefused(f"it is not a valid {describe(annotation)} ({problem})") from None


def _convert_custom_type(cls: type, value: Any) -> Any:
    if isinstance(value, cls):
        return value
    if is_pydantic_class(cls) or is_secret_class(cls):
        return convert_with_pydantic(value, cls, config={})
    return cls(value) if any(map(find_unwrapper, (cls, *cls.__subclasses__()))) else value


def convert_with_pydantic(value: Any, annotation: Any, *, config: Any) -> Any:
    """Return ``value`` as the annotated type. Raises ``ValueRefused``."""
    from pydantic import ValidationError  # noqa: PLC0415

    validate = _build_list_adapter(annotation, config).validate_python
    # Fields are stored and shown by name. Before 2.11, Pydantic only takes their aliases.
    options = {"by_name": True} if "by_name" in signature(validate).parameters else {}
    try:
        return validate([value], strict=False, **options)[0]
    except ValidationError as error:
        first = error.errors()[0]
        refusal = ValueRefused(f"it is not valid ({first['msg']})")
        refusal.steps += map(format_path_segment, first["loc"][:0:-1])
        raise refusal from None


def serialize_with_pydantic(value: Any, annotation: Any, *, config: Any) -> Any:
    """Return a value of a custom Pydantic type as JSON data."""
    adapter = _build_list_adapter(annotation, config)
    return adapter.dump_python([value], mode="json", round_trip=True, warnings=False)[0]


def _build_list_adapter(annotation: Any, config: Any) -> Any:
    """Return an adapter for a list of the type, because that of a model takes no ``config``."""
    from pydantic import TypeAdapter  # noqa: PLC0415

    list_type: Any = GenericAlias(list, annotation)
    return TypeAdapter(list_type, config=config)
