"""Matches the keys of a JSON object to the fields of the class that it is converted to.

Such JSON comes from an operator or an upcast. Pydantic and msgspec drop unknown keys silently, so a
misspelt field would go unnoticed. The admin also shows each object with a ``"$class"`` key, which
must be removed again.
"""

from collections.abc import Iterator
from functools import lru_cache
from typing import Any

import msgspec

from backwave_django.jobs.payload.annotations import resolve_annotations
from backwave_django.jobs.payload.errors import ValueRefused
from backwave_django.jobs.payload.extended_types import CLASS_KEY, MASK
from backwave_django.jobs.payload.typed.classes import add_field_classes
from backwave_django.jobs.payload.typed.layouts import find_layout, is_pydantic_class
from backwave_django.jobs.payload.typed.type_forms import iter_classes, split_generic


@lru_cache(maxsize=4096)
def map_keys_to_fields(cls: Any) -> dict[str, str]:
    """Return the name of the field for each key that a class takes."""
    keys = {name: name for name in resolve_annotations(cls)}
    if issubclass(cls, msgspec.Struct):
        keys |= {field.encode_name: field.name for field in msgspec.structs.fields(cls)}
    for name, field in getattr(cls, "__pydantic_fields__", {}).items():
        alias = field.validation_alias or name
        # An alias is a string, an ``AliasPath`` whose first item is the key, or ``AliasChoices`` of
        # these.
        for choice in getattr(alias, "choices", [alias]):
            keys[getattr(choice, "path", [choice])[0]] = name
    return keys


def get_class_name(cls: Any) -> str:
    """Return the name under which the admin shows a class."""
    return getattr(split_generic(cls)[0], "__name__", "")


def remove_labels(data: dict[str, Any], cls: Any) -> dict[str, Any]:
    """Return an object without the keys that name its class, such as the tag of a struct.

    Raises ``ValueRefused`` if they name another class.
    """
    labels: dict[str, object] = {CLASS_KEY: get_class_name(cls)}
    if issubclass(cls, msgspec.Struct) and (config := cls.__struct_config__).tag_field:
        labels[config.tag_field] = config.tag
    for key, label in labels.items():
        if data.get(key, label) != label:
            raise ValueRefused(f"its {key!r} is not {label!r}")
    return {key: item for key, item in data.items() if key not in labels}


def copy_without_class_keys(data: Any, annotation: Any) -> Any:
    """Return a copy of JSON data without the names that the admin adds to an annotation's classes.

    A key that names something else may be the user's own data.
    """
    if type(data) is list:
        return [copy_without_class_keys(item, annotation) for item in data]
    if type(data) is not dict:
        return data
    copy = {key: copy_without_class_keys(item, annotation) for key, item in data.items()}
    if CLASS_KEY in copy:
        classes = add_field_classes(list(iter_classes(annotation)))
        if copy[CLASS_KEY] in map(get_class_name, classes):
            del copy[CLASS_KEY]
    return copy


def note_pasted_text(value: Any) -> Iterator[str]:
    """Yield a note for the operator about each piece of text that was copied from the admin.

    The admin shows asterisks for secrets, and adds the name of its class to each object. Neither
    is meant to reach a job.
    """
    cls: Any = type(value)
    items: Any = value if cls in {list, tuple} else ()
    if cls is str and MASK in value:
        yield f"the job gets {MASK!r}, not the value that was masked"
    elif cls is dict:
        items = value.values()
        if CLASS_KEY in value:
            yield f"an object with {CLASS_KEY!r} stays a dict, and keeps that key"
    elif layout := find_layout(cls):
        items = (getattr(value, name, None) for name in layout.fields)
    for item in items:
        yield from note_pasted_text(item)


def check_keys(data: Any, converted: Any, *, is_in_model: bool = False) -> Iterator[str]:
    """Raise ``ValueRefused`` for a key of ``data`` that is not a field in ``converted``.

    A Pydantic class has its own setting for such keys, so this yields a note for them instead.
    """
    cls: Any = type(converted)
    pairs: list[tuple[Any, Any]] = []
    if getattr(cls, "__pydantic_root_model__", False):
        pairs = [(data, converted.root)]
        is_in_model = True
    elif type(data) is dict and (layout := find_layout(cls)):
        fields = map_keys_to_fields(cls)
        is_in_model = is_in_model or is_pydantic_class(cls)
        for key, item in remove_labels(data, cls).items():
            if key in fields:
                pairs.append((item, getattr(converted, fields[key], None)))
            elif not is_in_model:
                raise ValueRefused(f"{cls.__name__} has no field {key!r}")
            elif not layout.allows_extra_fields:
                yield f"{cls.__name__} has no field {key!r}"
    else:
        pairs = _pair_items(data, converted)
    for pair in pairs:
        yield from check_keys(*pair, is_in_model=is_in_model)


def _pair_items(data: Any, converted: Any) -> list[tuple[Any, Any]]:
    """Return each item of a JSON list or object with what it has become."""
    if type(data) is dict and isinstance(converted, dict):
        if data.keys() & converted.keys():
            return [(item, converted.get(key)) for key, item in data.items()]
        return list(zip(data.values(), converted.values(), strict=False))  # Its keys have changed.
    if type(data) is not list or not isinstance(converted, list | tuple | set | frozenset):
        return []
    if isinstance(converted, set | frozenset) and len(set(map(type, converted))) > 1:
        return []  # Without an order, nothing tells which class an item has got.
    return list(zip(data, converted, strict=False))
