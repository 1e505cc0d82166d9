"""Gives the numbers in typed JSON all their digits, wherever an annotation says ``Decimal``."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from decimal import Decimal, InvalidOperation
from types import UnionType
from typing import Annotated, Any, is_typeddict

from backwave_django.jobs.payload.documents import WrittenFloat
from backwave_django.jobs.payload.typed.annotations import (
    resolve_annotations,
    split_generic,
    unwrap_alias,
)
from backwave_django.jobs.payload.typed.classes import is_typed_class
from backwave_django.jobs.payload.typed.json_keys import map_keys_to_fields


def resolve_decimals(value: Any, *annotations: Any) -> Any:
    """Return JSON with a ``Decimal`` where only that fits one of the ``annotations``.

    Any other ``WrittenFloat`` becomes a plain float.
    """
    # With repeats, nested unions of classes would double the work at each level.
    members = list({id(member): member for member in _iter_members(annotations)}.values())
    if type(value) is list:
        return [
            resolve_decimals(item, *_iter_item_annotations(members, index))
            for index, item in enumerate(value)
        ]
    if type(value) is dict:
        return {
            key: resolve_decimals(item, *_iter_value_annotations(members, key))
            for key, item in value.items()
        }
    plain = float(value) if isinstance(value, WrittenFloat) else value
    # A form shows a stored decimal as a string.
    if Decimal in members and type(plain) in {float, int, str} and type(plain) not in members:
        with suppress(InvalidOperation):
            number = Decimal(value.text if isinstance(value, WrittenFloat) else str(value))
            return number if number.is_finite() else plain
    return plain


def _iter_members(annotations: Iterable[Any]) -> Iterator[Any]:
    """Yield the types that the annotations allow, without unions, aliases and constraints."""
    for annotation in annotations:
        origin, parameters = split_generic(annotation)
        if (target := unwrap_alias(annotation)) is not annotation:
            yield from _iter_members([target])
        elif origin is UnionType:
            yield from _iter_members(parameters)
        elif origin is Annotated:
            yield from _iter_members(parameters[:1])
        else:
            yield annotation


def _iter_item_annotations(members: Iterable[Any], index: int) -> Iterator[Any]:
    for origin, parameters in map(split_generic, members):
        if origin is tuple and ... not in parameters:
            yield from parameters[index : index + 1]
        elif _is_subclass(origin, Iterable) and not _is_subclass(origin, Mapping):
            yield from parameters[:1]


def _iter_value_annotations(members: Iterable[Any], key: str) -> Iterator[Any]:
    for origin, parameters in map(split_generic, members):
        if is_typeddict(origin) or (isinstance(origin, type) and is_typed_class(origin)):
            yield resolve_annotations(origin).get(map_keys_to_fields(origin).get(key, ""), Any)
        elif _is_subclass(origin, Mapping):
            yield from parameters[1:]


def _is_subclass(origin: Any, base: type) -> bool:
    return isinstance(origin, type) and issubclass(origin, base)
