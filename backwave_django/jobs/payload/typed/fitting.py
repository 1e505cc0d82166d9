"""Fits a stored value to an annotation that a deploy has changed.

For example, a field was stored as an ``int``, and is now a ``Decimal``. The value has already been
through its validators, and one that scales, hashes or decodes it must not do so twice. Pydantic and
msgspec cannot skip validators, so the annotation is taken apart here. These libraries only check
its constraints, and convert those parts of the value whose type is no longer allowed.
"""

from collections import abc, defaultdict
from copy import deepcopy
from datetime import date, datetime
from decimal import Decimal
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, NamedTuple, NotRequired, ReadOnly, Required

from backwave_django.jobs.payload.errors import ValueRefused, at_key
from backwave_django.jobs.payload.typed.classes import COLLECTIONS, MAPPINGS
from backwave_django.jobs.payload.typed.libraries import check_constraints
from backwave_django.jobs.payload.typed.type_forms import (
    describe,
    resolve_fields,
    simplify,
    split_generic,
)

#: Takes a value and its annotation.
type Change = abc.Callable[[Any, Any], Any]

#: The class that a value gets if it is not an instance of the annotated collection.
COLLECTION_CLASSES: Final[dict[Any, Any]] = {
    **{cls: cls for cls in COLLECTIONS},
    **dict.fromkeys((abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable), list),
    abc.Set: frozenset,
    abc.MutableSet: set,
}
MAPPING_CLASSES: Final[dict[Any, Any]] = {
    **{cls: cls for cls in MAPPINGS},
    **dict.fromkeys((abc.Mapping, abc.MutableMapping, defaultdict), dict),
}
_NUMBERS: Final = frozenset({int, float, Decimal})
_INPUT_VALIDATORS: Final = frozenset({"BeforeValidator", "PlainValidator", "WrapValidator"})


class _Candidate(NamedTuple):
    """A member of a union, and the value as it was fitted to that member."""

    member: Any
    value: Any


def fits(value: Any, annotation: Any, *, pydantic_config: Any = None) -> bool:
    """Return whether an annotation allows a value as it is."""
    try:
        Fitter(None, pydantic_config=pydantic_config).fit(value, annotation)
    except ValueRefused:
        return False
    return True


class Fitter:
    """Fits values to annotations.

    ``convert`` is called for each part of a value whose type the annotation does not allow. If it
    is ``None``, such a part is refused. ``pydantic_config`` is ``None`` if msgspec converts.
    """

    def __init__(self, convert: Change | None, *, pydantic_config: Any) -> None:
        self._convert = convert
        self._config = pydantic_config
        #: Whether a part was converted without the validators that normally get its raw input.
        self.has_skipped_validators = False

    def fit(self, value: Any, annotation: Any) -> Any:
        """Return the value with as few changes as possible. Raises ``ValueRefused``."""
        annotation = simplify(annotation)
        origin, parameters = split_generic(annotation)
        if origin is Annotated:
            return self._fit_annotated(value, parameters[0], parameters[1:])
        if origin is UnionType:
            return self._fit_union(value, annotation)
        if origin in COLLECTION_CLASSES and type(value) in COLLECTIONS:
            return self._fit_collection(value, origin, parameters)
        if origin in MAPPING_CLASSES and type(value) in MAPPINGS:
            return self._fit_mapping(value, origin, parameters)
        if hasattr(origin, "__required_keys__") and type(value) is dict:
            return map_typed_dict(self.fit, value, annotation)
        if _is_instance(value, origin, parameters):
            return value
        return self._convert_without_loss(value, annotation)

    def _convert_without_loss(self, value: Any, annotation: Any) -> Any:
        if self._convert is None:
            raise ValueRefused("it has another type")
        converted = self._convert(value, annotation)
        are_numbers = {type(value), type(converted)} <= _NUMBERS
        # The float 0.1 differs from ``Decimal("0.1")``, but has the same digits, so it is accepted.
        if are_numbers and value != converted and Decimal(str(value)) != Decimal(str(converted)):
            raise ValueRefused(f"it would lose digits as a {describe(annotation)}")
        return converted

    def _fit_annotated(self, value: Any, inner: Any, metadata: tuple[Any, ...]) -> Any:
        has_validators = any(type(item).__name__ in _INPUT_VALIDATORS for item in metadata)
        if has_validators and not fits(value, inner, pydantic_config=self._config):
            self.has_skipped_validators = True
        fitted = self.fit(value, inner)
        check_constraints(fitted, metadata, pydantic_config=self._config)
        return fitted

    def _fit_union(self, value: Any, union: Any) -> Any:
        """Return a value that a member of the union allows, converting it only if none does yet.

        The library converts to a union of bare classes, such as ``int | Decimal``, in one step. A
        member such as ``list[int]`` or ``Annotated[...]`` may contain validators, so in a union
        with one of those, the value is fitted to each member here.
        """
        members = split_generic(union)[1]
        if any(fits(value, member, pydantic_config=self._config) for member in members):
            return value
        has_only_classes = all(isinstance(member, type) for member in members)
        if self._convert is None or has_only_classes:
            return self._convert_without_loss(value, union)
        candidates = []
        errors = []
        # ``None`` is tried last, so that the first error describes one of the other members.
        for member in sorted(members, key=lambda each: each is NoneType):
            try:
                candidates.append(_Candidate(member, self.fit(deepcopy(value), member)))
            except ValueRefused as error:
                errors.append(error)
        if len(candidates) > 1:
            # Several members fit, so let the library choose one. Its result is not returned,
            # because it has been through all validators again.
            chosen = self._convert(deepcopy(value), union)
            candidates = [
                each
                for each in candidates
                if fits(chosen, each.member, pydantic_config=self._config)
            ]
            # Prefer a result that equals the library's.
            candidates.sort(key=lambda each: each.value != chosen)
        if not candidates:
            raise errors[0] if errors else ValueRefused("it fits several members of its union")
        return candidates[0].value

    def _fit_collection(self, value: Any, origin: Any, parameters: tuple[Any, ...]) -> Any:
        cls = self._choose_container(value, origin, COLLECTION_CLASSES[origin])
        items = map_items(self.fit, value, origin, parameters)
        try:
            return cls(items)
        except TypeError:
            raise ValueRefused(f"its items cannot be in a {cls.__name__}") from None

    def _fit_mapping(self, value: Any, origin: Any, parameters: tuple[Any, ...]) -> Any:
        cls = self._choose_container(value, origin, MAPPING_CLASSES[origin])
        return cls(map_mapping(self._fit_key, self.fit, value, parameters))

    def _fit_key(self, key: Any, annotation: Any) -> Any:
        try:
            return self.fit(key, annotation)
        except ValueRefused:
            if self._convert is None or self._config is not None:
                raise
        # msgspec converts a string to a number only if it is a key, so try again inside a dict.
        return next(iter(self._convert({key: None}, dict[annotation, None])))

    def _choose_container(self, value: Any, origin: Any, replacement: Any) -> Any:
        """Return the class of ``value`` if the annotation allows it, or else ``replacement``."""
        if isinstance(value, origin):
            return type(value)
        if self._convert is None:
            raise ValueRefused("it has another type")
        return replacement


def map_items(change: Change, value: Any, origin: Any, parameters: tuple[Any, ...]) -> list[Any]:
    """Return ``change`` of each item of a collection and its type. Raises ``ValueRefused``."""
    if origin is not tuple or not parameters or parameters[-1] is ...:
        # All items have one type, except in a tuple of fixed length.
        parameters = (parameters[:1] or (Any,)) * len(value)
    if len(parameters) != len(value):
        raise ValueRefused(f"it has {len(value)} items instead of {len(parameters)}")
    pairs = enumerate(zip(value, parameters, strict=True))
    return [at_key(index, change, *pair) for index, pair in pairs]


def map_mapping(
    change_key: Change, change: Change, value: Any, parameters: tuple[Any, ...]
) -> dict[Any, Any]:
    """Return a mapping with each key and value changed for its type. Raises ``ValueRefused``."""
    # A parameter that the annotation leaves out counts as ``Any``.
    key_type, item_type = (*parameters, Any, Any)[:2]
    changed = {
        at_key(key, change_key, key, key_type): at_key(key, change, item, item_type)
        for key, item in value.items()
    }
    if len(changed) < len(value):
        raise ValueRefused(f"two of its keys are the same {describe(key_type)}")
    return changed


def map_typed_dict(change: Change, value: dict[Any, Any], annotation: Any) -> dict[Any, Any]:
    """Return ``change`` of each value of a ``TypedDict`` and its type. Raises ``ValueRefused``."""
    cls = split_generic(annotation)[0]
    types = resolve_fields(annotation)
    for name in sorted(types.keys() - value.keys()):
        if _is_required(types[name], by_default=name in cls.__required_keys__):
            raise ValueRefused(f"{cls.__name__} needs the key {name!r}, which is missing")
    return {key: at_key(key, change, value[key], types.get(key, Any)) for key in value}


def _is_required(annotation: Any, *, by_default: bool) -> bool:
    """Return whether a key of a ``TypedDict`` is required.

    ``by_default`` is Python's own answer, which misses ``Required`` and ``NotRequired`` if the
    annotation was written as a string.
    """
    origin, parameters = split_generic(annotation)
    if origin in {Annotated, ReadOnly}:
        return _is_required(parameters[0], by_default=by_default)
    return origin is Required or (by_default and origin is not NotRequired)


def _is_instance(value: Any, origin: Any, parameters: tuple[Any, ...]) -> bool:
    if origin is Literal:
        return any(type(each) is type(value) and each == value for each in parameters)
    if (origin is int and type(value) is bool) or (origin is date and type(value) is datetime):
        return False  # The libraries tell these subclasses from their bases.
    return origin is Any or origin in type(value).__mro__
