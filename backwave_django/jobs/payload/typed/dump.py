"""Replaces the typed values in a value with ``StoredObject``, or refuses them.

The JSON codec cannot write a typed value, but it can write a ``StoredObject``, which has the path
of the class and the content.

Each field is stored with a checksum of its annotation, which shows ``load`` whether a deploy has
changed that annotation.
"""

from collections import deque
from contextlib import suppress
from copy import deepcopy
from datetime import datetime, time, timezone
from enum import Enum
from math import isinf
from typing import Any, Final

from django.db.models import Choices
from django.utils.safestring import SafeString
from msgspec import Struct

from backwave_django.core.errors import PayloadTooLarge
from backwave_django.core.lifecycle.observers import OutcomeEvent
from backwave_django.jobs.payload.codec import check_depth
from backwave_django.jobs.payload.documents import WrittenFloat
from backwave_django.jobs.payload.errors import (
    SizeLimitExceeded,
    ValueRefused,
    at_key,
    unsupported_type_error,
)
from backwave_django.jobs.payload.extended_types import ObjectFields, StoredObject
from backwave_django.jobs.payload.typed import classes
from backwave_django.jobs.payload.typed.layouts import Field, Layout, State, find_layout
from backwave_django.jobs.payload.typed.libraries import (
    convert_with_pydantic,
    serialize_with_pydantic,
)

#: The bytes that are counted for every value: one character, and a comma or bracket after it.
_VALUE_BYTES: Final = 2
#: The fewest bytes that a ``StoredObject`` takes as JSON, and how many levels of nesting it counts
#: as.
_OBJECT_BYTES: Final = 30
_OBJECT_DEPTH: Final = 3
_NOT_SERIALIZED: Final = sentinel("_NOT_SERIALIZED")


def dump(
    value: object, *, wire_name: str | None, where: str, limit: int, keeps_choices: bool = False
) -> Any:
    """Return ``value`` in a form that the codec can write, if typed values were the obstacle.

    Outside typed values, members of Django's choices are left to the codec, unless
    ``keeps_choices``. Raises ``UnserializableValue`` and ``PayloadTooLarge``.
    """
    try:
        return _Dumper(wire_name, limit=limit, keeps_choices=keeps_choices).dump(value, None, 0)
    except ValueRefused as error:
        raise error.error(where) from None
    except RecursionError:
        raise ValueRefused("it is nested too deeply", "pass a flatter value").error(where) from None
    except SizeLimitExceeded as overflow:
        raise PayloadTooLarge(where, limit + overflow.excess, limit) from None


class _Dumper:
    """Walks through one value, and counts a lower bound of its size on the way.

    In each method, ``expected`` has the classes in the annotation of the field that holds the
    value. It is ``None`` if the value is not inside a field.
    """

    def __init__(self, wire_name: str | None, *, limit: int, keeps_choices: bool) -> None:
        self._finder = classes.ClassFinder(wire_name)
        self._bytes_left = limit
        self._keeps_choices = keeps_choices

    def dump(self, value: Any, expected: tuple[type, ...] | None, depth: int) -> Any:
        """Return ``value`` with each typed value in it replaced by a ``StoredObject``.

        Inside a field, more is replaced, such as sets, paths and dicts with other keys than
        strings. Outside, these are left to the codec, which treats them as in any other argument.
        """
        self._spend(_VALUE_BYTES)
        # ``ObjectFields`` is the dict in which an upcast gets an object's fields.
        cls: Any = dict if type(value) is ObjectFields else type(value)
        # The decoder makes these floats, and Pydantic passes one on to a field of any type.
        if cls is WrittenFloat:
            return float(value)
        # In tests, freezegun replaces dates and datetimes with classes of its own.
        if cls in classes.SCALARS or cls.__module__ == "freezegun.api":
            return value if expected is None else _dump_scalar(value)
        check_depth(depth)
        if cls is list or cls is tuple:
            items = enumerate(value)
            return cls([at_key(n, self.dump, item, expected, depth + 1) for n, item in items])
        if cls is dict and _is_plain_dict(value, is_in_field=expected is not None):
            return {key: at_key(key, self.dump, value[key], expected, depth + 1) for key in value}
        is_plain_choice = issubclass(cls, Choices) and not self._keeps_choices
        # A dict only gets here if the codec cannot take its keys, so it is stored as an object too.
        is_typed = cls in {dict, frozendict} or (
            classes.is_typed_class(cls) and not is_plain_choice
        )
        # The codec writes or refuses these values itself. Inside a field, other classes such as
        # sets and paths are stored as objects.
        if not is_typed and (expected is None or cls is OutcomeEvent or _becomes_str(cls)):
            return value
        self._spend(_OBJECT_BYTES)
        return self._dump_object(value, expected or (), depth + _OBJECT_DEPTH)

    def _spend(self, least_bytes: int) -> None:
        self._bytes_left -= least_bytes
        if self._bytes_left < 0:
            raise SizeLimitExceeded(-self._bytes_left)

    def _dump_object(self, value: Any, expected: tuple[type, ...], depth: int) -> StoredObject:
        """Store an enum member, an object with fields, a wrapped value, a mapping or a secret."""
        cls: Any = type(value)
        # ``unwrap`` reduces a set, a path or the like to the plain value that rebuilds it.
        unwrap = classes.find_unwrapper(cls)
        layout = find_layout(cls)
        is_named_tuple = layout and issubclass(cls, tuple)
        if not (unwrap or is_named_tuple or cls in classes.MAPPINGS or classes.is_typed_class(cls)):
            raise unsupported_type_error(cls)
        path, *parameters = self._finder.name(cls, expected)
        stored = StoredObject(path, parameters=parameters)
        if issubclass(cls, Enum):
            # Loading goes by the name. It falls back on the value if the member has been renamed,
            # or has no name. A value that is no string or integer is stored only in the last case.
            stored.member = value.name if value.name in cls.__members__ else _name_flags(value)
            is_simple = type(value.value) in {str, int}
            stored.value = value.value if is_simple or not stored.member else stored.member
        elif layout:
            self._dump_state(value, layout, stored, depth)
        elif unwrap:
            stored.value = self._dump_wrapped(value, unwrap(value), expected, depth)
        elif cls in classes.MAPPINGS:
            stored.items = [
                [at_key(key, self.dump, each, expected, depth + 1) for each in (key, item)]
                for key, item in value.items()
            ]
        else:  # Only Pydantic's secrets, such as ``SecretStr``, are left.
            stored.secret = self.dump(value.get_secret_value(), expected, depth)
        return stored

    def _dump_wrapped(
        self, value: Any, content: Any, expected: tuple[type, ...], depth: int
    ) -> Any:
        """Dump a set, a path or the like as ``content``, from which its constructor rebuilds it."""
        dumped = self.dump(content, expected, depth)
        if isinstance(value, set | frozenset):  # A schedule needs the same text in each process.
            return sorted(dumped, key=repr)
        with suppress(ValueError, LookupError):
            # The constructor must give an equal value back. It would lose the ``maxlen`` of a
            # deque.
            if type(value)(content) == value and not (isinstance(value, deque) and value.maxlen):
                return dumped
        raise ValueRefused(f"this {type(value).__name__} would not come back the same")

    def _dump_state(self, value: Any, layout: Layout, stored: StoredObject, depth: int) -> None:
        """Fill ``stored`` with the fields of ``value``, their checksums and other attributes."""
        state = layout.read(value)
        checksums = []
        stored.fields = {}
        stored.unset = state.unset
        for name, item in state.fields.items():
            if (field := layout.fields.get(name)) is None:  # The class does not declare it.
                stored.fields[name] = at_key(name, self.dump, item, (), depth)
                continue
            try:
                stored.fields[name], checksum = at_key(
                    name, self._dump_field, item, field, layout, depth
                )
                if checksum:
                    checksums += [checksum]
            except ValueRefused:
                # A default such as msgspec.UNSET comes back without being stored.
                if not (_is_sentinel(item) and _is_default(item, field, state)):
                    raise
        stored.types = " ".join(checksums)
        stored.attributes = self.dump(state.attributes, (), depth)
        if isinstance(value, Struct) and hasattr(value, "__post_init__"):
            _check_post_init_changes_nothing(layout, state)

    def _dump_field(self, item: Any, field: Field, layout: Layout, depth: int) -> tuple[Any, str]:
        """Return a field's value and its checksum, which is empty if Pydantic has serialized it."""
        try:
            dumped = self.dump(item, field.classes, depth)
        except ValueRefused:
            if (data := _serialize_custom_type(item, field, layout)) is _NOT_SERIALIZED:
                raise
            return data, ""
        # The codec would turn a subclass of ``str`` into a plain string, which Pydantic may avoid.
        if layout.pydantic_config is not None and _has_str_subclass(item):
            data = _serialize_custom_type(item, field, layout)
            if data is not _NOT_SERIALIZED:
                return data, ""
        return dumped, field.checksum


def _becomes_str(cls: type) -> bool:
    """Return whether a class is a subclass of ``str`` that the codec stores as a plain string."""
    return issubclass(cls, str) and cls not in {str, SafeString} and not issubclass(cls, Enum)


def _has_str_subclass(value: object) -> bool:
    return any(map(_becomes_str, classes.iter_item_classes(value)))


def _is_plain_dict(value: dict[Any, Any], *, is_in_field: bool) -> bool:
    """Return whether a dict's keys are left to the codec, which takes only strings.

    Inside a field, any other key makes the dict an object. Outside, only a typed key does, which
    means a member of an enum other than Django's choices.
    """
    key_types = set(map(type, value))
    if is_in_field:
        return key_types <= {str}
    return not any(issubclass(cls, Enum) and not issubclass(cls, Choices) for cls in key_types)


def _dump_scalar(value: Any) -> Any:
    """Convert the two scalars that need it in a field: infinity, and a time in a Pydantic zone."""
    if type(value) is float and isinf(value):
        return StoredObject("float", value=str(value))
    if isinstance(value, datetime | time) and type(value.tzinfo).__name__ == "TzInfo":
        offset = value.utcoffset()  # Pydantic's zones are fixed offsets, so nothing is lost.
        return value if offset is None else value.replace(tzinfo=timezone(offset))
    return value


def _name_flags(value: Any) -> str:
    """Return the names in a combination of flags, or ``""`` if it has bits without a name."""
    names = (value.name or "").split("|")
    return value.name if all(name in type(value).__members__ for name in names) else ""


def _is_sentinel(value: object) -> bool:
    """Return whether a value is equal only to itself, as ``msgspec.UNSET`` is."""
    return type(value) is sentinel or type(value).__eq__ is object.__eq__


def _is_default(value: object, field: Field, state: State) -> bool:
    return field.make_default is not None and value is field.make_default(state.fields)


def _serialize_custom_type(value: Any, field: Field, layout: Layout) -> Any:
    """Return a field as Pydantic serializes it, or ``_NOT_SERIALIZED`` if that loses data."""
    # A field that may hold typed values does not qualify. Inside Pydantic's JSON, their secrets
    # would not be masked, and their classes could not change safely.
    is_custom = not any(map(classes.is_typed_class, field.classes)) and Any not in field.classes
    config = layout.pydantic_config
    if config is not None and is_custom and type(value) is not sentinel:
        with suppress(Exception):  # Serializers and validators are the project's code.
            data = serialize_with_pydantic(value, field.annotation, config=config)
            if _is_same(convert_with_pydantic(data, field.annotation, config=config), value):
                return data
    return _NOT_SERIALIZED


def _is_same(first: Any, second: Any) -> bool:
    """Return whether two values are equal and of the same type, also in their items."""
    if type(first) is not type(second) or first != second:
        return False
    if isinstance(first, dict):
        return all(map(_is_same, first.items(), second.items(), strict=False))
    return not isinstance(first, list | tuple) or all(map(_is_same, first, second, strict=False))


def _check_post_init_changes_nothing(layout: Layout, state: State) -> None:
    """Refuse a msgspec struct whose ``__post_init__``, which loading runs again, would alter it."""
    hint = "let it accept its own results unchanged, or use a dataclass"
    try:
        again = layout.read(layout.restore(deepcopy(state))).fields
    except Exception as error:  # This is the project's code.
        problem = f"its __post_init__ raises {type(error).__name__} when it runs again"
        raise ValueRefused(problem, hint) from error
    for name, item in state.fields.items():
        if not _is_same(again[name], item):
            raise ValueRefused(f"its __post_init__ changes the field {name!r} each time", hint)
