"""Converts and checks values with Pydantic and msgspec, and raises ``ValueRefused`` for failures.

Errors name the field, but never its value, which may be a secret.
"""

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from importlib.util import find_spec
from types import GenericAlias
from typing import Annotated, Any, Final

import msgspec
lazy from pydantic import (
    BeforeValidator,
    Field,
    PlainValidator,
    PydanticUserError,
    TypeAdapter,
    ValidationError,
    WrapValidator,
)

from backwave_django.jobs.payload.errors import ValueRefused, format_path_segment
from backwave_django.jobs.payload.typed.classes import find_unwrapper, is_secret_class
from backwave_django.jobs.payload.typed.layouts import is_pydantic_class
from backwave_django.jobs.payload.typed.type_forms import describe, iter_constraints

_MAX_CACHED_VALIDATORS: Final = 1024
#: An empty Pydantic config. It is one object, because validators are cached by its ``id()``.
_NO_CONFIG: Final[dict[str, Any]] = {}
#: Pydantic's validators, by the ``id()`` of an annotation and a config. Equality would not do,
#: because ``A | B`` equals ``B | A``, although the order can decide which class a value gets. Each
#: entry also holds both objects, so that their IDs are not reused.
_validators: Final[dict[tuple[int, int], tuple[Callable[..., Any], object, object]]] = {}


class UnsupportedByPydantic(ValueRefused):
    """Pydantic cannot validate an annotation, for example because it names a struct."""


def convert_with_msgspec(value: Any, annotation: Any) -> Any:
    """Return ``value`` as the annotated type. Raises ``ValueRefused``."""
    try:
        return msgspec.convert(value, annotation, dec_hook=_convert_custom_type, str_keys=True)
    except (msgspec.ValidationError, TypeError, NameError) as error:
        # Remove the value from a message such as "Invalid enum value 'x' - at `$.kind`", but keep
        # the path.
        problem = re.sub(r"(?s)(Invalid (?:enum )?value) .*?( - at `\$.*)?$", r"\1\2", str(error))
        raise ValueRefused(f"it is not a valid {describe(annotation)} ({problem})") from None


def _convert_custom_type(cls: type, value: Any) -> Any:
    """Convert a value to a class that msgspec does not support, or else return it unchanged."""
    if isinstance(value, cls):
        return value
    if is_pydantic_class(cls) or is_secret_class(cls):
        return convert_with_pydantic(value, cls)
    if issubclass(cls, str) and isinstance(value, str):
        return cls(value)
    # Classes such as paths and IP addresses are built from one plain value. Subclasses count
    # because an annotation says ``Path``, while ``find_unwrapper`` knows only ``PosixPath`` or
    # ``WindowsPath``.
    return cls(value) if any(map(find_unwrapper, (cls, *cls.__subclasses__()))) else value


def convert_with_pydantic(value: Any, annotation: Any, *, config: Any = None) -> Any:
    """Return ``value`` as the annotated type. Raises ``ValueRefused``."""
    try:
        # The value is validated as the only item of a list, because Pydantic accepts a ``config``
        # for a list of models, but not for a model itself.
        return _get_list_validator(annotation, config)([value])[0]
    except PydanticUserError as error:
        problem = f"Pydantic cannot validate {describe(annotation)} ({error.code})"
        raise UnsupportedByPydantic(problem) from error
    except ValidationError as error:
        first = error.errors()[0]
        refusal = ValueRefused(f"it is not valid ({first['msg']})")
        # ``steps`` has the innermost part of the path first. So reverse Pydantic's location, and
        # drop its first item, which is the index in our own list.
        refusal.steps += map(format_path_segment, first["loc"][:0:-1])
        raise refusal from None


def add_field_validators(annotation: Any, *, owner: Any, name: str) -> Any:
    """Return a field's annotation with each ``@field_validator`` that gets the field's input.

    The field can then be converted alone, without building the model that is its ``owner``.
    """
    classes = {"before": BeforeValidator, "plain": PlainValidator, "wrap": WrapValidator}
    declared = owner.__pydantic_decorators__
    validators = [
        classes[decorator.info.mode](decorator.func)
        for decorator in (declared.validators | declared.field_validators).values()
        if decorator.info.mode in classes and {name, "*"}.intersection(decorator.info.fields)
    ]
    return Annotated[annotation, *validators] if validators else annotation


def has_model_input_validator(cls: Any) -> bool:
    """Return whether a Pydantic class has a ``@model_validator`` that gets its input."""
    declared = cls.__pydantic_decorators__
    decorators = (declared.root_validators | declared.model_validators).values()
    return any(decorator.info.mode != "after" for decorator in decorators)


def _get_list_validator(annotation: Any, config: Any) -> Callable[..., Any]:
    key = id(annotation), id(config)
    if (entry := _validators.get(key)) is None:
        validate = _build_list_adapter(annotation, config).validate_python
        if len(_validators) >= _MAX_CACHED_VALIDATORS:
            _validators.clear()
        # Fields are stored and shown by their names, not by their aliases.
        entry = _validators[key] = partial(validate, strict=False, by_name=True), annotation, config
    return entry[0]


def serialize_with_pydantic(value: Any, annotation: Any, *, config: Any) -> Any:
    """Return a value of a custom Pydantic type as JSON data."""
    adapter = _build_list_adapter(annotation, config)
    return adapter.dump_python([value], mode="json", round_trip=True, warnings=False)[0]


def is_serialized_form(data: Any, value: Any, annotation: Any, *, config: Any) -> bool:
    """Return whether Pydantic serializes ``value`` as ``data``. A set may have any order."""
    with suppress(Exception):  # Serializers are the project's code.
        serialized = serialize_with_pydantic(value, annotation, config=config)
        return _sort_lists(serialized) == _sort_lists(data)
    return False


def _sort_lists(data: object) -> object:
    if isinstance(data, dict):
        return {key: _sort_lists(item) for key, item in data.items()}
    return sorted(map(_sort_lists, data), key=repr) if isinstance(data, list) else data


def _build_list_adapter(annotation: Any, config: Any) -> Any:
    """Return an adapter for a list of the type, because that of a model takes no ``config``."""
    list_type: Any = GenericAlias(list, annotation)
    return TypeAdapter(list_type, config=config)


def check_constraints(value: Any, metadata: Sequence[Any], *, pydantic_config: Any) -> None:
    """Raise ``ValueRefused`` if a value breaks a constraint in ``Annotated``. No validator runs.

    msgspec checks its constraints if ``pydantic_config`` is ``None``, and otherwise Pydantic does.
    """
    if value is None:
        return
    cls: Any = type(value)
    if pydantic_config is None:
        own = [item for item in metadata if isinstance(item, msgspec.Meta)]
        if any(iter_constraints(own)):
            convert_with_msgspec(value, Annotated[cls, *own])
    elif limits := tuple(iter_constraints(m for m in metadata if not isinstance(m, msgspec.Meta))):
        convert_with_pydantic(value, _constrain(cls, limits), config=pydantic_config)


def check_all_constraints(value: Any, metadata: Sequence[Any]) -> None:
    """Check input that a person has typed against the constraints of both libraries.

    Pydantic's are checked only if it is installed.
    """
    check_constraints(value, metadata, pydantic_config=None)
    if any(iter_constraints(metadata)) and find_spec("pydantic"):
        check_constraints(value, metadata, pydantic_config=_NO_CONFIG)


@lru_cache(maxsize=_MAX_CACHED_VALIDATORS)
def _constrain(cls: Any, limits: tuple[tuple[str, Any], ...]) -> Any:
    return Annotated[cls, Field(**dict(limits))]
