"""Reads the annotations of job functions and classes."""

import inspect
import sys
from annotationlib import Format, get_annotations
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from types import SimpleNamespace, UnionType
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

#: The attributes in which Pydantic and msgspec keep the constraints of a field.
_CONSTRAINTS: Final = (
    *("gt", "ge", "lt", "le", "multiple_of", "max_digits", "decimal_places"),
    *("min_length", "max_length", "pattern", "tz"),
)


@lru_cache(maxsize=4096)
def resolve_annotations(owner: Any) -> dict[str, Any]:
    """Return the annotations of a function or a class, including inherited ones.

    An annotation that only type checkers can resolve becomes ``Any``.
    """
    if not isinstance(owner, type):
        function = inspect.unwrap(owner)
        return _resolve_each(function, getattr(function, "__globals__", {}))
    annotations: dict[str, Any] = {}
    for base in reversed(owner.__mro__):
        module_names = getattr(sys.modules.get(base.__module__), "__dict__", {})
        annotations |= _resolve_each(base, {**vars(base), base.__name__: base, **module_names})
    return annotations


def _resolve_each(owner: Any, namespace: dict[str, Any]) -> dict[str, Any]:
    def resolve(annotation: object) -> Any:
        # ``get_type_hints`` fails as a whole for one bad annotation, so it gets one at a time.
        holder = SimpleNamespace(__annotations__={"it": annotation})
        try:
            # With separate locals, typing does not reuse what a name meant in another module.
            return get_type_hints(holder, namespace, {}, include_extras=True)["it"]
        except Exception:  # An annotation can be any expression.
            return Any

    annotations = get_annotations(owner, format=Format.FORWARDREF)
    return {name: resolve(annotation) for name, annotation in annotations.items()}


def is_union(annotation: Any) -> bool:
    """Return whether an annotation is a union, in either spelling."""
    return get_origin(annotation) in {Union, UnionType}


def join_union(members: Sequence[Any]) -> Any:
    """Return the union of these types, or the only one."""
    return Union[*members]


def iter_narrower_types(annotation: Any) -> Iterator[Any]:
    """Yield what a union may have been before it was widened: each member, and all but one."""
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
        except NameError:
            return Any
    return getattr(annotation, "__supertype__", annotation)


def split_generic(annotation: Any) -> tuple[Any, tuple[Any, ...]]:
    """Split ``Page[Item]`` into ``Page`` and ``(Item,)``. Other types have no parameters."""
    generic = getattr(annotation, "__dict__", {}).get("__pydantic_generic_metadata__")
    if generic and generic["origin"]:
        return generic["origin"], generic["args"]
    origin = UnionType if is_union(annotation) else get_origin(annotation)
    return origin or annotation, get_args(annotation)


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


def describe(annotation: Any, aliases: tuple[Any, ...] = ()) -> str:
    """Return an annotation as text that is the same in each process.

    The text has its constraints, but no module names. ``aliases`` are those being expanded.
    """
    if (target := unwrap_alias(annotation)) is not annotation and annotation not in aliases:
        return describe(target, (*aliases, annotation))
    origin, parameters = split_generic(annotation)
    if origin is Annotated:
        limits = (f"{name}={limit}" for name, limit in iter_constraints(parameters[1:]))
        return " ".join([describe(parameters[0], aliases), *limits])
    if origin is Literal:
        return " | ".join(sorted(map(repr, parameters)))
    parts = [describe(parameter, aliases) for parameter in parameters]
    if origin is UnionType:
        return " | ".join(sorted(parts))
    name = getattr(origin, "__name__", "...")
    return f"{name}[{', '.join(parts)}]" if parts else name


def iter_constraints(metadata: Iterable[Any]) -> Iterator[tuple[str, Any]]:
    """Yield the name and the limit of each constraint in the metadata of ``Annotated``."""
    for item in metadata:
        yield from iter_constraints(getattr(item, "metadata", ()))
        for name in _CONSTRAINTS:
            if (limit := getattr(item, name, None)) is not None:
                yield name, limit
