"""Takes evaluated type annotations apart, and describes them as text.

These helpers hide the differences between the forms that an annotation can take, such as aliases,
``Annotated``, unions, and the generics of ``typing`` and of Pydantic.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import InitVar
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    LiteralString,
    NotRequired,
    ReadOnly,
    Required,
    TypeVar,
    Union,
    get_args,
    get_origin,
)

from backwave_django.jobs.payload.annotations import resolve_annotations

#: The attributes in which Pydantic and msgspec keep the constraints of a field.
_CONSTRAINTS: Final = (
    *("gt", "ge", "lt", "le", "multiple_of", "max_digits", "decimal_places"),
    *("min_length", "max_length", "pattern", "tz"),
)


def join_union(members: Sequence[Any]) -> Any:
    """Return the union of these types, or the only one."""
    return Union[*members]


def iter_narrower_types(annotation: Any) -> Iterator[Any]:
    """Yield what a union may have been before a deploy widened it.

    These are each member alone, and the union without that member.
    """
    origin, parameters = split_generic(unwrap_alias(annotation))
    if origin is Annotated:
        yield from (Annotated[each, *parameters[1:]] for each in iter_narrower_types(parameters[0]))
    elif origin is UnionType:
        for member in parameters:
            yield member
            yield join_union([other for other in parameters if other is not member])


def unwrap_alias(annotation: Any) -> Any:
    """Return the type behind a ``type`` statement, a ``NewType`` or a type variable."""
    if isinstance(annotation, TypeVar):
        return annotation.__bound__ or Any
    if type(annotation).__name__ == "TypeAliasType":  # from typing or typing_extensions
        try:
            return annotation.__value__
        except NameError, ImportError:  # Only type checkers can resolve it.
            return Any
    return getattr(annotation, "__supertype__", annotation)


def simplify(annotation: Any) -> Any:
    """Return what an annotation stands for, without aliases and qualifiers such as ``ReadOnly``."""
    origin, parameters = split_generic(annotation)
    if (target := unwrap_alias(origin)) is not origin:
        return simplify(_substitute(target, origin, parameters))
    if origin in {Final, NotRequired, ReadOnly, Required}:
        return simplify(parameters[0]) if parameters else Any
    if isinstance(annotation, InitVar):
        return simplify(annotation.type)
    if annotation is LiteralString:
        return str
    return NoneType if annotation is None else unfreeze(annotation)


def unfreeze(cls: Any) -> Any:
    """Return the real class for one that freezegun has put in place of ``date`` or ``datetime``."""
    is_fake = isinstance(cls, type) and cls.__module__ == "freezegun.api"
    return cls.__bases__[0] if is_fake else cls


def iter_members(annotation: Any) -> Iterator[Any]:
    """Yield the simplified members of a union, or else the simplified annotation itself."""
    annotation = simplify(annotation)
    if get_origin(annotation) is not UnionType:
        yield annotation
        return
    for member in get_args(annotation):
        yield from iter_members(member)


def resolve_fields(annotation: Any) -> dict[str, Any]:
    """Return the annotations in a class, with the types that ``Page[Item]`` gives its variables."""
    cls, parameters = split_generic(annotation)
    fields = resolve_annotations(cls)
    return {name: _substitute(field, cls, parameters) for name, field in fields.items()}


def _substitute(annotation: Any, generic: Any, parameters: tuple[Any, ...]) -> Any:
    """Return an annotation with ``parameters`` in place of the type variables of ``generic``."""
    if not parameters:
        return annotation
    types = dict(zip(generic.__parameters__, parameters, strict=False))
    if isinstance(annotation, TypeVar):
        return types.get(annotation, annotation)
    variables = () if isinstance(annotation, type) else getattr(annotation, "__parameters__", ())
    if not variables:
        return annotation
    return annotation[tuple(types.get(variable, variable) for variable in variables)]


def split_generic(annotation: Any) -> tuple[Any, tuple[Any, ...]]:
    """Split ``Page[Item]`` into ``Page`` and ``(Item,)``. Other types have no parameters."""
    generic = getattr(annotation, "__dict__", {}).get("__pydantic_generic_metadata__")
    if generic and generic["origin"]:
        return generic["origin"], generic["args"]
    return get_origin(annotation) or annotation, get_args(annotation)


def iter_classes(annotation: Any, aliases: tuple[Any, ...] = ()) -> Iterator[type]:
    """Yield the classes that an annotation names. ``aliases`` are those being expanded."""
    origin, parameters = split_generic(annotation)
    if origin is Literal:
        yield from map(type, parameters)
        return
    if (target := unwrap_alias(origin)) is not origin and origin not in aliases:
        yield from iter_classes(target, (*aliases, origin))
    elif isinstance(origin, type):
        yield origin
        if parameters and isinstance(annotation, type):  # Pydantic makes a class of Page[Item].
            yield annotation
    for parameter in parameters[:1] if origin is Annotated else parameters:
        yield from iter_classes(parameter, aliases)


def describe(annotation: Any, aliases: tuple[Any, ...] = (), *, is_stored: bool = False) -> str:
    """Return an annotation as text, with its constraints but without module names.

    Checksums and manifests depend on the text with ``is_stored``, so that must never change.
    ``aliases`` are those being expanded.
    """
    if (target := unwrap_alias(annotation)) is not annotation and annotation not in aliases:
        return describe(target, (*aliases, annotation), is_stored=is_stored)
    if annotation in (None, NoneType) and not is_stored:
        return "None"
    origin, parameters = split_generic(annotation)
    if origin is Annotated:
        limits = (f"{name}={limit}" for name, limit in iter_constraints(parameters[1:]))
        return " ".join([describe(parameters[0], aliases, is_stored=is_stored), *limits])
    if origin is Literal:
        return " | ".join(sorted(map(repr, parameters)))
    parts = [describe(parameter, aliases, is_stored=is_stored) for parameter in parameters]
    if origin is UnionType:
        return " | ".join(sorted(parts) if is_stored else parts)
    name = getattr(origin, "__name__", "...")
    return f"{name}[{', '.join(parts)}]" if parts else name


def iter_constraints(metadata: Iterable[Any]) -> Iterator[tuple[str, Any]]:
    """Yield the name and the limit of each constraint in the metadata of ``Annotated``."""
    for item in metadata:
        yield from iter_constraints(getattr(item, "metadata", ()))
        for name in _CONSTRAINTS:
            if (limit := getattr(item, name, None)) is not None:
                yield name, limit
