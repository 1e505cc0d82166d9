"""Converts JSON and the results of upcasts to annotated types, as each class's library would.

Pydantic gets every annotation that names one of its classes. The others are taken apart here,
because msgspec supports no unions of dataclasses.

A *typed* class is a dataclass, an enum, a msgspec struct or a Pydantic model. Anything else is
*plain*.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from inspect import signature
from types import NoneType, UnionType
from typing import Annotated, Any, Final, NamedTuple, is_typeddict

from django.db.models.enums import ChoicesType

from backwave_django.jobs.payload.errors import ValueRefused, at_key
from backwave_django.jobs.payload.extended_types import CLASS_KEY
from backwave_django.jobs.payload.typed.annotations import (
    describe,
    iter_classes,
    join_union,
    resolve_annotations,
    split_generic,
    unwrap_alias,
)
from backwave_django.jobs.payload.typed.classes import (
    SCALARS,
    has_typed_value,
    is_typed_class,
)
from backwave_django.jobs.payload.typed.fitting import fits
from backwave_django.jobs.payload.typed.json_keys import (
    check_keys,
    copy_without_class_keys,
    get_class_name,
    map_keys_to_fields,
    remove_labels,
)
from backwave_django.jobs.payload.typed.layouts import find_layout, is_pydantic_class
from backwave_django.jobs.payload.typed.libraries import (
    UnsupportedByPydantic,
    check_constraints,
    convert_with_msgspec,
    convert_with_pydantic,
)

_DEFAULT_CONFIG: Final[dict[str, Any]] = {}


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
    # In a container, look at the items: by position in a tuple of fixed length, and at both the
    # values and the keys of a dict.
    if parameters and not names_typed_class(origin) and type(value) in {list, tuple, dict}:
        if origin is tuple and parameters[-1] is not ...:
            return any(map(lacks_annotated_class, value, parameters, strict=False))
        if type(value) is dict and any(
            lacks_annotated_class(v, parameters[-1]) for v in value.values()
        ):
            return True
        return any(lacks_annotated_class(item, parameters[0]) for item in value)
    is_plain = type(value) in {dict, list, tuple, str, int, float}
    return is_plain and names_typed_class(origin) and not isinstance(origin, ChoicesType)


def _names_pydantic_class(annotation: Any) -> bool:
    return any(map(is_pydantic_class, iter_classes(annotation)))


def _find_accidental_match(value: Any, chosen: Any) -> ValueRefused | None:
    """Return a refusal if a union's model has taken none of the keys in ``value``.

    A model whose fields all have defaults would otherwise win whenever the keys are misspelled.
    """
    is_empty = getattr(chosen, "model_fields_set", None) == set()
    return next(map(ValueRefused, check_keys(value, chosen)), None) if is_empty else None


class _Attempt(NamedTuple):
    """The result of trying one member of a union. It keeps its ``inputs``, and their IDs, alive."""

    inputs: tuple[Any, Any]
    result: Any
    notes: set[str]


class Converter:
    """Converts values. ``notes`` collects what the person who typed them should know.

    A dry run only finds out whether a value has the fields of a dataclass or a struct.
    """

    def __init__(self, *, is_dry_run: bool = False) -> None:
        self.notes: set[str] = set()
        self._is_dry_run = is_dry_run
        # The results of ``try_member``, by the IDs of the value and the member. Without this cache,
        # each level of nested unions would double the work.
        self._attempts: dict[tuple[int, int], _Attempt] = {}

    @cached_property
    def _dry_run(self) -> Converter:
        return Converter(is_dry_run=True)

    def convert(self, value: Any, annotation: Any) -> Any:
        """Return ``value`` as the annotated type. Raises ``ValueRefused``."""
        annotation = unwrap_alias(annotation)
        origin, parameters = split_generic(annotation)
        if origin is UnionType:
            return self._convert_to_union(value, annotation)
        if origin is Annotated and names_typed_class(annotation):
            return self._convert_to_annotated(value, annotation)
        if origin in {list, Sequence} and parameters and type(value) is list:
            return [at_key(n, self.convert, item, parameters[0]) for n, item in enumerate(value)]
        if origin in {dict, Mapping} and parameters[:1] == (str,) and type(value) is dict:
            return {key: at_key(key, self.convert, value[key], parameters[1]) for key in value}
        if origin in type(value).__mro__ and is_typed_class(origin):
            return value
        return self._convert_whole(value, annotation)

    def _convert_whole(self, value: Any, annotation: Any) -> Any:
        if _names_pydantic_class(annotation):
            return self._convert_with_pydantic(value, annotation)
        if isinstance(annotation, type) and find_layout(annotation) and type(value) is dict:
            return self._build_object(value, annotation)
        if not names_typed_class(annotation):
            converted = convert_with_msgspec(value, annotation)
            # msgspec drops the keys that a TypedDict does not declare.
            return (
                {**value, **converted} if is_typeddict(split_generic(annotation)[0]) else converted
            )
        return self._call_library(convert_with_msgspec, value, annotation)

    def _convert_to_annotated(self, value: Any, annotation: Any) -> Any:
        inner, *metadata = split_generic(annotation)[1]
        if _names_pydantic_class(inner) and not has_typed_value(value):
            with suppress(UnsupportedByPydantic):
                return self._convert_with_pydantic(value, annotation)
        converted = self.convert(value, inner)
        check_constraints(converted, metadata, pydantic_config=None)
        return converted

    def _convert_with_pydantic(self, value: Any, annotation: Any) -> Any:
        if fits(value, annotation, pydantic_config=_DEFAULT_CONFIG):
            return value
        return self._call_library(convert_with_pydantic, value, annotation)

    def _call_library(self, convert: Callable[[Any, Any], Any], value: Any, annotation: Any) -> Any:
        converted = convert(copy_without_class_keys(value, annotation), annotation)
        self.notes.update(check_keys(value, converted))
        return converted

    def _build_object(self, value: dict[str, Any], cls: Any) -> Any:
        annotations = resolve_annotations(cls)
        names = map_keys_to_fields(cls)
        data = remove_labels(value, cls)
        if unknown := data.keys() - names.keys():
            raise ValueRefused(f"{cls.__name__} has no field {unknown.pop()!r}")
        fields = {
            names[key]: at_key(key, self.convert, item, annotations[names[key]])
            for key, item in data.items()
        }
        if len(fields) < len(data):
            raise ValueRefused(f"it has a field of {cls.__name__} under two names")
        try:
            return signature(cls).bind(**fields) if self._is_dry_run else cls(**fields)
        except (TypeError, ValueError) as error:
            raise ValueRefused(str(error)) from None

    def _convert_to_union(self, value: Any, union: Any) -> Any:
        """Keep plain data plain if a member allows that. Otherwise choose one of the classes."""
        members = split_generic(union)[1]
        typed = list(filter(names_typed_class, members))
        plain = [member for member in members if member not in typed]
        # The admin shows an object with the name of its class. If that name is still there, it
        # decides.
        label = value.get(CLASS_KEY) if type(value) is dict else None
        if named := [member for member in typed if get_class_name(member) == label]:
            return self._convert_to_first(value, named)
        if fits(
            value, union, pydantic_config=_DEFAULT_CONFIG if _names_pydantic_class(union) else None
        ):
            return value
        if len(plain) > 1 and type(value) in SCALARS:
            with suppress(ValueRefused):
                return convert_with_msgspec(value, join_union(plain))
        if not typed:
            # ``None`` is tried last, so that a refusal describes one of the other members.
            return self._convert_to_first(value, sorted(plain, key=lambda each: each is NoneType))
        if plain:
            with suppress(ValueRefused):
                return self._convert_to_first(value, plain)
        return self._choose_class(value, union, typed)

    def _choose_class(self, value: Any, union: Any, typed: list[Any]) -> Any:
        if len(typed) > 1 and (models := list(filter(_names_pydantic_class, typed))):
            with suppress(UnsupportedByPydantic):
                return self._let_pydantic_choose(value, union)
            if len(models) < len(typed):  # It can still choose among its own classes.
                # Replace Pydantic's classes by one union of them, in the place of the first.
                typed[typed.index(models[0])] = join_union(models)
                typed = [member for member in typed if member not in models[1:]]
        return self._convert_to_first(value, typed)

    def _let_pydantic_choose(self, value: Any, union: Any) -> Any:
        chosen = self._call_library(convert_with_pydantic, value, union)
        if refusal := _find_accidental_match(value, chosen):
            raise refusal
        return chosen

    def _convert_to_first(self, value: Any, members: list[Any]) -> Any:
        refusals = []
        for index, member in enumerate(members):
            _inputs, result, notes = self.try_member(value, member)
            if len(members) > 1:
                result = _find_accidental_match(value, result) or result
            if not isinstance(result, ValueRefused):
                self.notes |= notes
                if not self._is_dry_run and names_typed_class(member):
                    self._note_alternatives(value, member, members[index + 1 :])
                return result
            refusals.append(result)
        refusal = ValueRefused(refusals[0].problem, refusals[0].hint)
        refusal.steps += refusals[0].steps  # Callers extend the path, so they get a copy.
        raise refusal

    def try_member(self, value: Any, member: Any) -> _Attempt:
        """Convert a value to one member of a union. The result may be a ``ValueRefused``."""
        key = id(value), id(member)
        if key not in self._attempts:
            outer_notes, self.notes = self.notes, set()
            try:
                result = self.convert(value, member)
            except ValueRefused as refusal:
                result = refusal.with_traceback(None)
            self._attempts[key] = _Attempt((value, member), result, self.notes)
            self.notes = outer_notes
        return self._attempts[key]

    def _note_alternatives(self, value: Any, chosen: Any, others: list[Any]) -> None:
        for other in others:
            if not isinstance(self._dry_run.try_member(value, other).result, ValueRefused):
                self.notes.add(f"{describe(chosen)} was chosen, but {describe(other)} fits too")
