"""Converts a value to its annotation: what an operator has typed, or what an upcast has returned.

Unions and containers are taken apart here, because msgspec supports no unions of dataclasses. Each
Pydantic class goes to Pydantic as a whole, and msgspec gets what remains.

A value is *typed in* if a person has entered it, as in the admin.

A number in the input may be a ``WrittenFloat``, which remembers its digits in case it is meant as a
``Decimal``. Wherever data is kept unconverted, ``drop_digits`` turns those into plain floats.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from decimal import Decimal
from enum import Enum
from functools import cached_property
from inspect import Signature
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, NamedTuple, is_protocol

from backwave_django.jobs.payload.annotations import get_function_parameters
from backwave_django.jobs.payload.documents import WrittenFloat, drop_digits
from backwave_django.jobs.payload.errors import ValueRefused, at_key
from backwave_django.jobs.payload.extended_types import CLASS_KEY
from backwave_django.jobs.payload.typed.classes import (
    COLLECTIONS,
    MAPPINGS,
    SCALARS,
    has_typed_value,
    is_typed_class,
    names_typed_class,
)
from backwave_django.jobs.payload.typed.fitting import (
    COLLECTION_CLASSES,
    MAPPING_CLASSES,
    fits,
    map_items,
    map_mapping,
    map_typed_dict,
)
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
    check_all_constraints,
    check_constraints,
    convert_with_msgspec,
    convert_with_pydantic,
)
from backwave_django.jobs.payload.typed.scalars import SPELLED_TYPES, read_scalar
from backwave_django.jobs.payload.typed.type_forms import (
    describe,
    iter_classes,
    iter_members,
    join_union,
    resolve_fields,
    simplify,
    split_generic,
)

_DEFAULT_CONFIG: Final[dict[str, Any]] = {}
#: The containers that the codec can store outside the fields of a class.
_ARGUMENT_CONTAINERS: Final = frozenset({list, tuple, dict, frozendict})


class _Attempt(NamedTuple):
    """The result of trying one ``member`` of a union. It keeps ``value``, and its ID, alive."""

    value: Any
    member: Any
    result: Any
    notes: set[str]


class Converter:
    """Converts values. ``notes`` collects what the person who typed them should know.

    By default, the rules are those of Pydantic and msgspec. ``is_typed_in`` is for an argument that
    a person has entered, and changes two things outside the fields of classes. Spellings such as
    ``"Yes"`` for ``True`` are accepted. And a value whose annotated type cannot be stored as an
    argument, such as a set, is checked against that type, but stays JSON data, with a note.

    With ``is_dry_run``, a dict is not turned into a dataclass or a struct. The converter only finds
    out whether it has the fields for one.
    """

    def __init__(self, *, is_typed_in: bool = False, is_dry_run: bool = False) -> None:
        self.notes: set[str] = set()
        self._is_typed_in = is_typed_in
        self._is_dry_run = is_dry_run
        # The results of ``try_member``, by the ID of the value. Without this cache, each level of
        # nested unions would double the work.
        self._attempts: defaultdict[int, list[_Attempt]] = defaultdict(list)

    @cached_property
    def _dry_run(self) -> Converter:
        return Converter(is_dry_run=True)

    def convert(self, value: Any, annotation: Any) -> Any:
        """Return ``value`` as the annotated type. Raises ``ValueRefused``."""
        annotation = simplify(annotation)
        origin, parameters = split_generic(annotation)
        if origin is UnionType:
            return self._convert_to_union(value, annotation)
        if origin is Annotated:
            return self._convert_to_annotated(value, annotation)
        if origin in COLLECTION_CLASSES and type(value) in COLLECTIONS:
            items = map_items(self.convert, value, origin, parameters)
            return self._build_container(COLLECTION_CLASSES[origin], items, origin)
        if origin in MAPPING_CLASSES and type(value) in MAPPINGS:
            items_by_key = self._convert_mapping(value, parameters)
            return self._build_container(MAPPING_CLASSES[origin], items_by_key, origin)
        if hasattr(origin, "__required_keys__") and type(value) is dict:  # a ``TypedDict``
            return map_typed_dict(self.convert, value, annotation)
        if self._is_typed_in:
            return self._convert_typed_in(value, annotation)
        return self._convert_whole(value, annotation)

    def _convert_mapping(self, value: Any, parameters: tuple[Any, ...]) -> dict[Any, Any]:
        """Convert keys and values. Typed-in keys stay as written if the results can't be stored."""
        converted = map_mapping(self._convert_key, self.convert, value, parameters)
        is_storable = all(isinstance(key, str) or has_typed_value(key) for key in converted)
        if self._is_typed_in and not is_storable:
            self.notes.add(
                "the job gets strings as keys, because an argument cannot have keys of type "
                f"{describe(parameters[0])}"
            )
            return dict(zip(value, converted.values(), strict=True))
        return converted

    def _convert_key(self, key: Any, annotation: Any) -> Any:
        with suppress(ValueRefused):
            return self.convert(key, annotation)
        # msgspec converts a string to a number only if it is a key.
        return next(iter(convert_with_msgspec({key: None}, dict[annotation, Any])))

    def _build_container(self, cls: Any, items: Any, origin: Any) -> Any:
        """Return ``cls(items)``, or ``items`` if a typed-in argument cannot be an ``origin``."""
        if self._is_typed_in and not (cls in _ARGUMENT_CONTAINERS and issubclass(cls, origin)):
            self._note_substitute(items, origin)
            return items
        try:
            return cls(items)
        except TypeError:
            raise ValueRefused(f"its items cannot be in a {cls.__name__}") from None

    def _convert_typed_in(self, value: Any, annotation: Any) -> Any:
        """Convert a part of an argument that is neither a union nor a container."""
        origin = split_generic(annotation)[0]
        if origin in SPELLED_TYPES:
            if (converted := read_scalar(value, origin)) is None:
                raise _build_type_error(annotation)
            return converted
        if origin is Any or is_protocol(origin):
            return drop_digits(value)
        if origin in COLLECTION_CLASSES or origin in MAPPING_CLASSES:
            raise _build_type_error(annotation)
        # Anything else, such as a dataclass, follows the default rules. If the result cannot be
        # stored as an argument, the conversion has only served as a check.
        strict = Converter()
        converted = strict.convert(value, annotation)
        self.notes |= strict.notes
        cls: Any = type(converted)
        if cls in SCALARS or is_typed_class(cls):
            return converted
        plain = drop_digits(value)
        if type(plain) is not cls:
            self._note_substitute(plain, annotation)
        return plain

    def _note_substitute(self, value: Any, annotation: Any) -> None:
        self.notes.add(
            f"the job gets a {type(value).__name__}, because an argument cannot be of type "
            f"{describe(annotation)}"
        )

    def _convert_whole(self, value: Any, annotation: Any) -> Any:
        """Convert a value that ``convert`` does not take apart, by the default rules."""
        origin = split_generic(annotation)[0]
        if origin is Decimal and type(value) is WrittenFloat:
            return Decimal(value.text)
        if origin in type(value).__mro__ and is_typed_class(origin):
            return value
        if origin is Literal:
            return _convert_to_literal(drop_digits(value), annotation)
        if _names_pydantic_class(annotation) or hasattr(origin, "__get_pydantic_core_schema__"):
            return self._convert_with_pydantic(value, annotation)
        if isinstance(origin, type) and is_typed_class(origin) and find_layout(origin):
            if type(value) is dict:
                return self._build_object(value, annotation)
            if not hasattr(origin, "__struct_fields__"):  # A struct may be written as an array.
                raise _build_type_error(annotation)
        return self._call_library(convert_with_msgspec, drop_digits(value), annotation)

    def _convert_to_annotated(self, value: Any, annotation: Any) -> Any:
        """Convert to the ``T`` of ``Annotated[T, ...]``, and check the constraints after it.

        Raw data for a Pydantic class goes to Pydantic together with that metadata.
        """
        inner, *metadata = split_generic(annotation)[1]
        if _names_pydantic_class(inner) and not has_typed_value(value):
            with suppress(UnsupportedByPydantic):
                return self._convert_with_pydantic(value, annotation)
        converted = self.convert(value, inner)
        if self._is_typed_in:
            check_all_constraints(converted, metadata)
        else:
            check_constraints(converted, metadata, pydantic_config=None)
        return converted

    def _convert_with_pydantic(self, value: Any, annotation: Any) -> Any:
        if fits(value, annotation, pydantic_config=_DEFAULT_CONFIG):
            return drop_digits(value)
        return self._call_library(convert_with_pydantic, value, annotation)

    def _call_library(self, convert: Callable[[Any, Any], Any], value: Any, annotation: Any) -> Any:
        """Convert with msgspec or Pydantic, and refuse or note the keys that match no field."""
        converted = convert(copy_without_class_keys(value, annotation), annotation)
        self.notes.update(check_keys(value, converted))
        return converted

    def _build_object(self, value: dict[str, Any], annotation: Any) -> Any:
        """Create a dataclass or a struct from a dict. A dry run only binds its arguments."""
        cls = split_generic(annotation)[0]
        annotations = resolve_fields(annotation)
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
        build = Signature(get_function_parameters(cls)).bind if self._is_dry_run else cls
        try:
            return build(**fields)
        except (TypeError, ValueError) as error:
            raise ValueRefused(str(error)) from None

    def _convert_to_union(self, value: Any, union: Any) -> Any:
        """Choose a member of a union, and convert the value to it.

        The members are preferred in this order:

        1. The class that the value names itself.
        2. A member that the value already fits, so that plain data stays plain.
        3. A plain member that takes the value by the default rules.
        4. A typed class.
        5. For a typed-in value, a plain member with a lenient spelling, such as "Yes" for a bool.
        """
        # ``None`` is tried last, so that a refusal describes one of the other members.
        members = sorted(iter_members(union), key=lambda each: each is NoneType)
        # ``T | None`` leaves nothing to choose.
        if self._is_typed_in and members[1:] == [NoneType]:
            return None if value is None else self.convert(value, members[0])
        typed = list(filter(names_typed_class, members))
        plain = [member for member in members if member not in typed]
        # The admin shows an object with the name of its class. If that name is still there, it
        # decides.
        label = value.get(CLASS_KEY) if type(value) is dict else None
        if named := [member for member in typed if get_class_name(member) == label]:
            return self._convert_to_first(value, named)
        config = _DEFAULT_CONFIG if _names_pydantic_class(union) else None
        if fitting := [each for each in members if fits(value, each, pydantic_config=config)]:
            if not self._is_typed_in:
                return drop_digits(value)
            with suppress(ValueRefused):  # It may break a constraint.
                return self._convert_to_first(value, fitting)
        if not typed:
            return self._convert_to_plain(value, plain)
        if exact := [member for member in plain if self._is_exact(value, member)]:
            with suppress(ValueRefused):
                return self._convert_to_first(value, exact)
        try:
            return self._choose_class(value, union, typed)
        except ValueRefused:
            if self._is_typed_in and plain:
                with suppress(ValueRefused):
                    return self._convert_to_first(value, plain)
            raise

    def _is_exact(self, value: Any, member: Any) -> bool:
        """Return whether a union's member takes a value without the lenient ``is_typed_in``."""
        if not self._is_typed_in:
            return True
        return not isinstance(self._dry_run.try_member(value, member).result, ValueRefused)

    def _convert_to_plain(self, value: Any, members: list[Any]) -> Any:
        """Convert to a union without typed classes. Members that need no leniency come first."""
        ranked = sorted(members, key=lambda member: not self._is_exact(value, member))
        try:
            return self._convert_to_first(value, ranked)
        except ValueRefused as refusal:
            # Keep a refusal that points to a part of the value, or is about the only real member.
            # Any other would mention just one member, so it is replaced by one that names all.
            if refusal.steps or members[1:] == [NoneType]:
                raise
        raise _build_type_error(join_union(members))

    def _choose_class(self, value: Any, union: Any, typed: list[Any]) -> Any:
        """Convert to one of the ``typed`` members: Pydantic's choice, or the first that works."""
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
        """Convert to the first member that takes the value, or raise the first one's refusal."""
        refusals = []
        for index, member in enumerate(members):
            _value, _member, result, notes = self.try_member(value, member)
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
        attempts = self._attempts[id(value)]
        for attempt in attempts:
            if attempt.member == member:
                return attempt
        # Collect this member's notes separately, because they count only if it is chosen.
        outer_notes, self.notes = self.notes, set()
        try:
            result = self.convert(value, member)
        except ValueRefused as refusal:
            result = refusal.with_traceback(None)
        attempts.append(attempt := _Attempt(value, member, result, self.notes))
        self.notes = outer_notes
        return attempt

    def _note_alternatives(self, value: Any, chosen: Any, others: Iterable[Any]) -> None:
        for other in others:
            if not isinstance(self._dry_run.try_member(value, other).result, ValueRefused):
                self.notes.add(f"{describe(chosen)} was chosen, but {describe(other)} fits too")


def _convert_to_literal(value: Any, annotation: Any) -> Any:
    """Return the allowed value that equals ``value``, or else the enum member that has it."""
    if fits(value, annotation):
        return value
    for allowed in split_generic(annotation)[1]:
        if isinstance(allowed, Enum) and fits(value, Literal[allowed.value]):
            return allowed
    raise _build_type_error(annotation)


def _build_type_error(annotation: Any) -> ValueRefused:
    return ValueRefused(f"it must be of type {describe(annotation)}")


def _names_pydantic_class(annotation: Any) -> bool:
    return any(map(is_pydantic_class, iter_classes(annotation)))


def _find_accidental_match(value: Any, chosen: Any) -> ValueRefused | None:
    """Return a refusal if a union's model has taken none of the keys in ``value``.

    A model whose fields all have defaults would otherwise win whenever the keys are misspelled.
    """
    is_empty = getattr(chosen, "model_fields_set", None) == set()
    return next(map(ValueRefused, check_keys(value, chosen)), None) if is_empty else None
